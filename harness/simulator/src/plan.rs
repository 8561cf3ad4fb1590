//! Fault plans, which describe a simulated run as data.
//!
//! A [`Plan`] is a seed, a [`Shape`] (the numbers of nodes and clients, the lock's configuration,
//! and the behaviour of the network, the clocks and the workers) and a list of [`Fault`]s. It is
//! drawn from a seed ([`Plan::draw`]) or by proptest (`plans`, feature `proptest`), printed by
//! `Display`, and stored as versioned JSON. Runs are deterministic: equal plans give equal runs.
//!
//! Every choice that the plan leaves open is a hash of the seed and the event's identity. For
//! example, whether and when the second acquire of client 1 reaches node 2 is drawn independently
//! of the rest of the plan. Deleting one part of a plan therefore leaves the other choices
//! unchanged. So a plan can be shrunk by deleting irrelevant parts, and a replay survives unrelated
//! changes.

mod assume;
mod draw;
mod fault;
mod shape;
mod simpler;
#[cfg(feature = "proptest")]
mod strategy;

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub(crate) use assume::{CLOCK_ORDER_GAP_MS, FENCE_RETENTION_MS};
pub use fault::{Direction, Effect, Fault, FaultKind, Keep, Target, Tier};
pub use shape::{
    Clocks, MAX_CLIENTS, MAX_NODES, MAX_RESOURCES, Network, Older, ResourceMode, Retries, Shape,
    Sizes, Work,
};
pub(crate) use simpler::simpler;
#[cfg(feature = "proptest")]
pub use strategy::{PlanTree, Plans, Shrinker, plans};

/// The version of the JSON form.
#[doc(hidden)]
pub const VERSION: u32 = 1;

/// Determines which assumptions a plan's faults may break, and therefore which invariants are
/// checked.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum Profile {
    /// Faults stay within the protocol's assumptions: clocks drift within the allowance, and a node
    /// that loses data has a restart guard. All invariants are checked, except that some of those
    /// about fences are skipped if nodes may lose their fence numbers.
    #[default]
    Synchronous,
    /// Nodes lose keys and have no restart guard. The fences of grants that are far apart in time
    /// are still in order, because fences are derived from the clocks.
    Lossy,
    /// Clocks jump, stop and race, and nodes also lose data. If nodes keep their fence numbers,
    /// the invariants about the resource and about fences (except I5) still hold.
    Asynchronous,
}

impl Profile {
    /// Every profile.
    #[doc(hidden)]
    pub const ALL: [Self; 3] = [Self::Synchronous, Self::Lossy, Self::Asynchronous];

    /// Returns the profile's name, as in JSON.
    #[must_use]
    #[doc(hidden)]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Synchronous => "synchronous",
            Self::Lossy => "lossy",
            Self::Asynchronous => "asynchronous",
        }
    }
}

impl fmt::Display for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl std::str::FromStr for Profile {
    type Err = PlanError;

    fn from_str(name: &str) -> Result<Self, PlanError> {
        Self::ALL.into_iter().find(|profile| profile.name() == name).ok_or_else(|| {
            PlanError::new(format!(
                "unknown profile {name:?}: use synchronous, lossy or asynchronous"
            ))
        })
    }
}

/// The description of one simulated run: a world and its faults.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    /// The version of the JSON format, which must be [`VERSION`].
    pub version: u32,
    /// The seed of every random choice; in JSON a hexadecimal string.
    #[serde(serialize_with = "to_hex", deserialize_with = "from_hex")]
    pub seed: u64,
    /// The profile, which decides which invariants are checked.
    pub profile: Profile,
    /// The parameters of the world.
    pub shape: Shape,
    /// The faults, in no particular order.
    pub faults: Vec<Fault>,
}

impl Plan {
    /// Creates a small plan in which two clients contend without faults, as a base for handwritten
    /// plans.
    #[must_use]
    pub fn calm(seed: u64, profile: Profile) -> Self {
        Self { version: VERSION, seed, profile, shape: Shape::calm(), faults: Vec::new() }
    }

    /// Draws a plan from `seed`. Each seed selects its own kinds of fault, numbers of nodes and
    /// clients, and network quality (swarm testing), so that unusual combinations occur often.
    #[must_use]
    pub fn draw(seed: u64, profile: Profile) -> Self {
        Self::draw_sized(seed, profile, Sizes::DRAWN)
    }

    /// Draws a plan from `seed`, with the numbers of nodes and clients that `sizes` fixes.
    #[must_use]
    #[doc(hidden)]
    pub fn draw_sized(seed: u64, profile: Profile, sizes: Sizes) -> Self {
        // `redraw` overwrites every field, so any plan will do as a start.
        let mut plan = Self::calm(seed, profile);
        plan.redraw(seed, profile, sizes);
        plan
    }

    /// Replaces this plan with the one drawn from `seed`, reusing its allocation.
    #[doc(hidden)]
    pub fn redraw(&mut self, seed: u64, profile: Profile, sizes: Sizes) {
        draw::draw(self, seed, profile, sizes);
    }

    /// Returns the plan as one line of JSON.
    #[must_use]
    #[doc(hidden)]
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    /// Returns the plan as indented JSON.
    #[must_use]
    #[doc(hidden)]
    pub fn to_json_pretty(&self) -> String {
        serde_json::to_string_pretty(self).unwrap_or_default()
    }

    /// Parses a plan that [`Plan::to_json`] wrote.
    ///
    /// # Errors
    /// [`PlanError`] for another version, an unknown field, or an invalid plan.
    #[doc(hidden)]
    pub fn from_json(json: &str) -> Result<Self, PlanError> {
        let invalid = |error: serde_json::Error| PlanError::new(error.to_string());
        let mut value: serde_json::Value = serde_json::from_str(json).map_err(invalid)?;

        // Plans written by commit c9ff9eb have the field `fences_survive`, which is now ignored.
        let shape = value.get_mut("shape").and_then(|shape| shape.as_object_mut());
        let removed_field = shape.and_then(|shape| shape.remove("fences_survive"));
        let parsed = if removed_field.is_some() {
            serde_json::from_value(value)
        } else {
            // Parse the text instead of `value`, so that errors have line numbers.
            serde_json::from_str(json)
        };
        let plan: Self = parsed.map_err(invalid)?;

        check_version(plan.version, VERSION)?;
        plan.checked()?;
        Ok(plan)
    }

    /// Checks that the simulator can run the plan, and that its faults stay within its profile.
    ///
    /// # Errors
    /// [`PlanError`] with the reason if the plan is invalid.
    #[doc(hidden)]
    pub fn checked(&self) -> Result<(), PlanError> {
        self.shape.checked()?;

        let faults = self.faults.len();
        if faults > MAX_FAULTS {
            return Err(PlanError::new(format!("{faults} faults; at most {MAX_FAULTS}")));
        }
        self.faults.iter().try_for_each(|fault| fault.kind.check(Tier::Simulator))?;

        assume::check(self)
    }

    /// Returns `true` if a node may lose a fence number before its clock has passed that number, or
    /// while a client relies on the number.
    pub(crate) fn forgets_fences(&self) -> bool {
        assume::forgets_fences(self)
    }

    /// Returns the time of the first *rollback*, a fault that takes a node back to older data. From
    /// then on, a reader may learn an outdated fence from that node, so readers' fences may be out
    /// of order. Returns `None` if there is no rollback, or if the restart guard is long enough to
    /// make it harmless.
    pub(crate) fn first_unguarded_rollback_us(&self) -> Option<u64> {
        if assume::is_guard_long_enough(self, assume::READER_CLOCK_ORDER_GAP_MS) {
            return None;
        }

        let rollbacks = self.faults.iter().filter(|fault| assume::rolls_node_back(fault));
        rollbacks.map(|fault| fault.at_us).min()
    }

    /// Returns `true` if all clients know the same nodes. Clients with older settings may know
    /// fewer nodes.
    pub(crate) fn has_one_node_list(&self) -> bool {
        self.shape.older.is_none_or(|older| older.nodes == self.shape.nodes)
    }

    /// Returns `true` if each fence must exceed all earlier fences, however close in time the
    /// grants are.
    ///
    /// This is not the opposite of `forgets_fences`. Fences are derived from the clocks, so they
    /// stay in order even if a node loses its fence number, provided that the restart guard keeps
    /// the node from voting until the clocks have passed that number.
    pub(crate) fn keeps_fences(&self) -> bool {
        !self.forgets_fences() || assume::is_guard_long_enough(self, CLOCK_ORDER_GAP_MS)
    }
}

/// The maximum number of faults in a plan.
#[doc(hidden)]
pub const MAX_FAULTS: usize = 10_000;

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seed {:#x}, {}: {}", self.seed, self.profile, self.shape)?;

        let mut faults: Vec<&Fault> = self.faults.iter().collect();
        faults.sort_by_key(|fault| fault.at_us);
        for fault in faults {
            writeln!(f, "  {fault}")?;
        }
        Ok(())
    }
}

/// The error for an invalid plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlanError(String);

/// Checks that a plan of version `found` can be read by a program that reads version `reads`.
///
/// # Errors
/// [`PlanError`] if the versions differ.
#[doc(hidden)]
pub fn check_version(found: u32, reads: u32) -> Result<(), PlanError> {
    if found == reads {
        return Ok(());
    }
    let text = format!("the plan has version {found}; this program reads version {reads}");
    Err(PlanError::new(text))
}

impl PlanError {
    /// Creates an error with this text.
    #[doc(hidden)]
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }
}

impl fmt::Display for PlanError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for PlanError {}

/// Writes a seed as a hexadecimal string, for `serialize_with`.
///
/// # Errors
/// If the serializer fails.
#[doc(hidden)]
pub fn to_hex<S: Serializer>(seed: &u64, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&format_args!("{seed:#x}"))
}

/// Reads a seed with [`parse_seed`], for `deserialize_with`.
///
/// # Errors
/// If the text is not a seed.
#[doc(hidden)]
pub fn from_hex<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    let text = String::deserialize(deserializer)?;
    parse_seed(&text).map_err(serde::de::Error::custom)
}

/// Parses a seed: decimal, or hexadecimal after `0x`.
///
/// # Errors
/// [`PlanError`] if `text` is neither.
#[doc(hidden)]
pub fn parse_seed(text: &str) -> Result<u64, PlanError> {
    let parsed = match text.strip_prefix("0x") {
        Some(hex) => u64::from_str_radix(hex, 16),
        None => text.parse(),
    };
    parsed.map_err(|_| {
        PlanError::new(format!("{text:?} is not a seed: use a number such as 17 or 0x11"))
    })
}
