//! Test plans for a lock client, on real servers or [in the simulator](Plan::simulated).
//!
//! A [`Plan`] has a scenario, a seed, the numbers of nodes, clients and resources, a workload, and
//! faults. It is stored as versioned JSON.
//!
//! A run has three phases: before, during and after the faults. In each, the clients acquire, hold
//! and release locks. Faults that have to hit a certain step of a client always target client 0.

mod simulated;

use std::fmt;
use std::time::Duration;

use redlatch_simulator::internal::{Tier, check_version, from_hex, to_hex};
use serde::{Deserialize, Serialize};

use super::count;
use crate::plan::{FaultKind, Keep, PlanError, Target};

/// For how long a client without a restart guard may grant no lock after a restart, as Redlatch
/// does.
pub(crate) const RESTART_PAUSE: Duration = redlatch_core::internal::restarts::GRACE;
/// The version of the JSON form.
pub(crate) const VERSION: u32 = 1;
/// The maximum length of a run, before scaling. Most runs take two seconds.
pub(super) const MAX_RUN: Duration = Duration::from_mins(3);
/// The lower bound for clock drift in calculations: a clock that runs at a tenth of the true speed.
/// The calculations divide by the clock's speed, so that speed must not be zero.
pub(super) const MIN_RATE_PPM: i32 = -900_000;
/// The speed of a true clock, in parts per million.
pub(super) const TRUE_SPEED_PPM: f64 = 1e6;

/// One run of a scenario.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    /// The version of the format, which must be 1.
    pub version: u32,
    /// The name of the scenario that generated the plan.
    pub scenario: String,
    /// The seed that generated the plan. In JSON, it is a hexadecimal string.
    #[serde(serialize_with = "to_hex", deserialize_with = "from_hex")]
    pub seed: u64,
    /// The sizes and timeouts of the run.
    pub shape: Shape,
    /// The workload.
    pub work: Work,
    /// The faults and their targets.
    pub faults: Vec<Fault>,
    /// Whether the clients run without their restart guard, even if they have one.
    #[serde(default, rename = "unguarded", skip_serializing_if = "std::ops::Not::not")]
    pub is_unguarded: bool,
}

/// The numbers of nodes, clients and resources in a run, and its ttl and timeouts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Shape {
    /// The number of nodes.
    pub nodes: u8,
    /// The number of client processes.
    pub clients: u8,
    /// The number of resources that the clients contend for.
    pub resources: u8,
    /// The ttl of each lock.
    pub ttl_ms: u32,
    /// How long an acquire may wait for a lock that another client holds.
    pub wait_ms: u32,
    /// The timeout for one node's reply.
    pub node_timeout_ms: u32,
}

/// The workload that each client runs, one lock at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Work {
    /// The shortest and the longest time for which a lock is held.
    pub hold_ms: (u32, u32),
    /// The shortest and the longest pause before the next acquire.
    pub rest_ms: (u32, u32),
    /// How many locks in 1,000 are extended.
    pub extend_permille: u16,
    /// How many locks in 1,000 are held until they are lost.
    pub lapse_permille: u16,
    /// The behavior of client 0, which may differ from the other clients' behavior.
    pub first: First,
    /// The length of the phase before the faults, which starts once every client has had a lock.
    pub before_ms: u32,
    /// The minimum length of the fault phase. It lasts longer if a fault has not ended yet.
    pub during_ms: u32,
    /// How long the workload continues after the faults have ended.
    pub after_ms: u32,
}

/// The behavior of client 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum First {
    /// Client 0 behaves like the other clients.
    #[default]
    Alike,
    /// Client 0 locks only the first resource, and holds it for most of its lease.
    Slow,
    /// Client 0 locks only the first resource, and holds it beyond its lease.
    Careless,
}

/// A fault, its target, and its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Fault {
    /// The step of the run that triggers the fault.
    #[serde(default)]
    pub when: Cue,
    /// The delay from the trigger to the start of the fault.
    pub at_ms: u32,
    /// The duration of the fault. Some kinds ignore it, such as a flush or a clock jump.
    pub for_ms: u32,
    /// The node, client or link that the fault hits, or all of them.
    #[serde(alias = "who")]
    pub target: Target,
    /// The kind of failure, such as a crash or a delay.
    pub kind: FaultKind,
}

/// The trigger of a fault. Timing varies on real machines, so clients signal when they reach the
/// step that a fault targets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Cue {
    /// The fault phase begins.
    #[default]
    Start,
    /// Client 0 is about to acquire the first resource, and waits until the fault has begun.
    Asking,
    /// Client 0 has been granted the lock that it requested after `Asking`.
    Granted,
}

impl Plan {
    /// Serializes the plan as indented JSON.
    #[must_use]
    pub fn to_json_pretty(&self) -> String {
        serde_json::to_string_pretty(self).unwrap_or_default()
    }

    /// Parses a plan in the format of [`Plan::to_json_pretty`].
    ///
    /// # Errors
    /// [`PlanError`] for another version, an unknown field, or a plan that cannot be run.
    pub fn from_json(json: &str) -> Result<Self, PlanError> {
        let plan: Self = serde_json::from_str(json).map_err(|e| PlanError::new(e.to_string()))?;
        check_version(plan.version, VERSION)?;

        let Shape { nodes, clients, resources, .. } = plan.shape;
        if nodes == 0 || clients == 0 || resources == 0 {
            return Err(PlanError::new("the plan has no nodes, clients or resources"));
        }
        for fault in &plan.faults {
            Tier::Live.check(fault.kind)?;
            check_target(fault.target, nodes, clients)?;
            check_kind(fault.kind, fault.target)?;
        }
        Ok(plan)
    }

    /// Returns whether the plan has a fault of this kind.
    #[must_use]
    pub fn has(&self, kind: FaultKind) -> bool {
        self.faults.iter().any(|fault| fault.kind == kind)
    }

    pub(super) fn ttl(&self) -> Duration {
        Duration::from_millis(self.shape.ttl_ms.into())
    }

    /// Returns the maximum lifetime of a key. A slow clock keeps a key for longer than its ttl.
    pub(super) fn max_key_lifetime(&self) -> Duration {
        let is_node =
            |target: Target| (0..self.shape.nodes).any(|node| target.is_node(node.into()));
        let slowest_ppm = self.clock_rates(is_node).min().unwrap_or(0).clamp(MIN_RATE_PPM, 0);

        let speed_ppm = TRUE_SPEED_PPM + f64::from(slowest_ppm);
        self.ttl().mul_f64(TRUE_SPEED_PPM / speed_ppm)
    }

    /// Returns how much faster than true time this client's clock runs, in parts per million.
    pub(super) fn client_rate(&self, client: usize) -> i32 {
        self.clock_rates(|target| target.is_client(client)).next().unwrap_or(0)
    }

    /// Returns `true` if the plan gives clients faked wall clocks.
    pub(super) fn has_skew(&self) -> bool {
        self.faults.iter().any(|fault| matches!(fault.kind, FaultKind::WallSkew { .. }))
    }

    /// Returns how far this client's wall clock is ahead.
    pub(super) fn client_skew_us(&self, client: usize) -> i64 {
        let faults = self.faults.iter().filter(|fault| fault.target.is_client(client));
        faults.fold(0, |sum, fault| {
            let FaultKind::WallSkew { by_us } = fault.kind else { return sum };
            sum.saturating_add(by_us)
        })
    }

    /// Returns the clock drift, in parts per million, of each `Rate` fault whose target satisfies
    /// `is_chosen`.
    fn clock_rates(&self, is_chosen: impl Fn(Target) -> bool) -> impl Iterator<Item = i32> {
        let chosen = self.faults.iter().filter(move |fault| is_chosen(fault.target));
        chosen.filter_map(|fault| {
            let FaultKind::Rate { ppm } = fault.kind else { return None };
            Some(ppm)
        })
    }

    /// Returns for how long a client may delay its acquires, because a node has restarted.
    pub(crate) fn restart_pause(&self) -> Duration {
        let restarts =
            |it: &Fault| matches!(it.kind, FaultKind::Crash { .. } | FaultKind::Failover);
        if self.is_unguarded && self.faults.iter().any(restarts) {
            RESTART_PAUSE
        } else {
            Duration::ZERO
        }
    }

    /// Returns the index of the restart that the clients have to survive without a restart guard.
    ///
    /// That is possible if just one of three or more nodes restarts empty, and no other fault keeps
    /// a rival from seeing the holder's key on the remaining nodes.
    pub(crate) fn survivable_restart(&self) -> Option<usize> {
        let mut faults =
            self.faults.iter().enumerate().filter(|(_, fault)| fault.kind != FaultKind::OccupyKey);
        let (index, fault) = faults.next()?;

        let wipes_holders_node = fault.kind == FaultKind::Crash { keep: Keep::Nothing }
            && fault.target == Target::Node(0)
            && fault.when == Cue::Granted;
        let spares_other_nodes = self.shape.nodes >= 3 && faults.next().is_none();
        (self.is_unguarded && wipes_holders_node && spares_other_nodes).then_some(index)
    }

    /// Returns the nodes on which a deleted key may reappear.
    pub(super) fn nodes_that_may_restore_keys(&self) -> Vec<usize> {
        let nodes = 0..usize::from(self.shape.nodes);
        nodes.filter(|node| self.faults.iter().any(|fault| fault.may_restore_key(*node))).collect()
    }
}

/// Checks that a fault's target exists in a plan with these numbers of nodes and clients.
///
/// # Errors
/// [`PlanError`] if it does not, because the fault would do nothing.
pub(crate) fn check_target(target: Target, nodes: u8, clients: u8) -> Result<(), PlanError> {
    let exists = match target {
        Target::Node(node) => node < nodes,
        Target::Client(client) => client < clients,
        Target::Link(client, node) => client < clients && node < nodes,
        Target::All => true,
    };
    if exists {
        return Ok(());
    }

    Err(PlanError::new(format!(
        "a fault targets {target}, which does not exist: the plan has {} and {}, numbered from 0. \
         Change the target, or remove the fault",
        count(nodes.into(), "node"),
        count(clients.into(), "client")
    )))
}

/// Checks that this kind of fault can affect this kind of target.
///
/// # Errors
/// [`PlanError`] if it cannot, as with a flush of a client or a pause of a link.
pub(crate) fn check_kind(kind: FaultKind, target: Target) -> Result<(), PlanError> {
    use FaultKind as Kind;

    let of_nodes = matches!(
        kind,
        Kind::Evict
            | Kind::Flush
            | Kind::Failover
            | Kind::HalfScripts { .. }
            | Kind::ForgetScripts
            | Kind::ReadOnly
            | Kind::OccupyKey
    );
    let of_processes = matches!(
        kind,
        Kind::Crash { .. }
            | Kind::Pause
            | Kind::Suspend
            | Kind::Rate { .. }
            | Kind::Jump { .. }
            | Kind::Freeze
    );

    let needed = match (kind, target) {
        (_, Target::Client(_) | Target::Link(..)) if of_nodes => "a node",
        (_, Target::Link(..)) if of_processes => "a node or a client",
        (Kind::WallSkew { .. }, Target::Node(_) | Target::Link(..)) => "a client",
        _ => return Ok(()),
    };
    Err(PlanError::new(format!(
        "the fault \"{kind}\" cannot affect {target}: change its target to {needed}"
    )))
}

impl Shape {
    /// Returns `true` if a round trip with this one-way delay takes at most two thirds of the node
    /// timeout. A correct client has to keep getting locks under such a delay.
    pub(super) const fn allows_delay(self, by_us: u32) -> bool {
        let node_timeout_us = self.node_timeout_ms as u64 * 1_000;
        let max_one_way_us = node_timeout_us / 3;
        by_us as u64 <= max_one_way_us
    }
}

impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { nodes, clients, resources, ttl_ms, wait_ms, node_timeout_ms } = self;
        write!(
            f,
            "n{nodes} k{clients} r{resources}, ttl {ttl_ms} ms, wait {wait_ms} ms, node timeout "
        )?;
        write!(f, "{node_timeout_ms} ms")
    }
}

impl Fault {
    /// Describes the fault, including its start time and duration.
    #[must_use]
    pub(crate) fn with_times(&self) -> String {
        match self.for_ms {
            0 => format!("at {} ms, {self}", self.at_ms),
            for_ms => format!("at {} ms for {for_ms} ms, {self}", self.at_ms),
        }
    }

    /// Returns `true` if this fault can bring back a key that a client has deleted from `node`.
    fn may_restore_key(&self, node: usize) -> bool {
        match (self.kind, self.target) {
            // The node runs a delayed command, whose reply the client never sees.
            (FaultKind::HoldRequest { reset: true }, Target::Link(_, linked_node)) => {
                usize::from(linked_node) == node
            }
            // The node may come back with old data.
            (FaultKind::Crash { .. } | FaultKind::Failover, target) => target.is_node(node),
            _ => false,
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.target, self.kind)
    }
}
