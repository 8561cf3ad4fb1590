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
pub(crate) mod fault;
pub(crate) mod json;
pub(crate) mod shape;
mod simpler;
#[cfg(feature = "proptest")]
pub(crate) mod strategy;

use std::fmt;

use serde::{Deserialize, Serialize};

pub(crate) use assume::{CLOCK_ORDER_GAP_MS, FENCE_RETENTION_MS};
use fault::Tier;
pub use fault::{Direction, Fault, FaultKind, Keep, Target};
use json::{check_version, from_hex, to_hex};
use shape::MAX_FAULTS;
pub use shape::{Clocks, Network, Older, ResourceMode, Retries, Shape, Work};
pub(crate) use shape::{MAX_CLIENTS, MAX_NODES, MAX_RESOURCES, Sizes};
pub(crate) use simpler::simpler;
#[cfg(feature = "proptest")]
pub use strategy::{Plans, plans};

/// The version of the JSON form.
const VERSION: u32 = 1;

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
    pub const ALL: [Self; 3] = [Self::Synchronous, Self::Lossy, Self::Asynchronous];

    /// Returns the profile's name, as in JSON.
    #[must_use]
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
    /// The version of the JSON format, which must be 1.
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
        Sizes::DRAWN.draw(seed, profile)
    }

    /// Returns the plan as indented JSON.
    #[must_use]
    pub fn to_json_pretty(&self) -> String {
        serde_json::to_string_pretty(self).unwrap_or_default()
    }

    /// Parses a plan that [`Plan::to_json_pretty`] wrote.
    ///
    /// # Errors
    /// [`PlanError`] for another version, an unknown field, or an invalid plan.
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
        plan.validate()?;
        Ok(plan)
    }

    /// Checks that the simulator can run the plan, and that its faults stay within its profile.
    ///
    /// # Errors
    /// [`PlanError`] with the reason if the plan is invalid.
    pub fn validate(&self) -> Result<(), PlanError> {
        self.shape.validate()?;

        let faults = self.faults.len();
        if faults > MAX_FAULTS {
            return Err(PlanError::new(format!("{faults} faults; at most {MAX_FAULTS}")));
        }
        self.faults.iter().try_for_each(|fault| Tier::Simulator.check(fault.kind))?;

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

impl PlanError {
    /// Creates an error with this text.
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
