//! The scenarios. Each has one fault, the guarantees that must hold under it, and the symptom that
//! users would notice.
//!
//! A scenario has two jobs. Before a run, it draws a `Plan` from a seed. After the run, it decides
//! which of the judge's findings count against the client, given the abilities that the client
//! claims.
//!
//! `live --list` and the scorecard take their scenarios from `SCENARIOS`.

mod builder;
mod demands;
mod faults;
mod planning;
mod record;
mod table;

use std::fmt;

use fastrand::Rng;
use serde::{Deserialize, Serialize};

use self::builder::FaultBuilder;
use crate::check::{Invariant, Invariants};
use crate::live::adapter::Ability as Cap;
use crate::live::finding::{Finding, Problem};
use crate::live::node;
use crate::live::plan::{Fault, First};

#[cfg(feature = "proptest")]
pub(super) use faults::{DOUBLE_SPEED_PPM, DRIFT_PPM, HALF_SPEED_PPM};
pub(super) use table::RANDOM;
pub use table::SCENARIOS;

pub(crate) use super::pace::Pace;

/// The minimum ttl in scenarios where nodes hang. Some libraries wait a fixed time for each node,
/// such as 500 ms. The ttl has to exceed that time, or they would fail just for being slow.
const HUNG_TTL_MS: u32 = 2_000;

/// The shortest time for which a client holds a lock.
pub(super) const MIN_HOLD_MS: u32 = 5;

/// A named fault, and the guarantees that a client must keep under it.
#[derive(Clone, Copy)]
pub struct Scenario {
    /// The scenario's name, such as `node-hung`.
    pub name: &'static str,
    /// A planted bug of the `toy` adapter that the scenario must find as one of these problems.
    pub canary: (&'static str, &'static [Problem]),
    /// The kind of the scenario's fault.
    pub group: Group,
    /// A description of the fault.
    pub fault: &'static str,
    /// A description of the guarantees.
    pub holds: &'static str,
    /// The symptom that users would notice if a lock fails this scenario.
    pub notice: &'static str,
    /// Which assumption of locks the scenario breaks.
    pub breaks: Breaks,
    /// The abilities that the scenario requires of the nodes.
    pub needs: &'static [node::Ability],
    nodes: NodeCount,
    /// Whether locks must still be granted during the fault, because a majority is healthy.
    pub needs_progress: bool,
    /// Whether no lock can be granted during the fault, because no client reaches a majority of
    /// nodes.
    pub is_outage: bool,
    /// Whether even fencing tokens may fail, because nodes lose data and also have wrong clocks or
    /// evict keys. Only `adjusted_to` sets this, for a plan that combines such faults.
    breaks_fences: bool,
    /// Whether exclusion must hold without a restart guard, although a node loses its data. Only
    /// `adjusted_to` sets this, for a plan that has a `survivable_restart`.
    needs_exclusion: bool,
    /// The checks that the scenario adds to its faults.
    pub(super) focus: Focus,
    timing: Timing,
    /// How client 0 uses its locks. Faults that have to hit a holder always target that client.
    targeted_client: First,
    /// Generates the faults of a plan.
    draw_faults: fn(&FaultBuilder, &mut Rng) -> Vec<Fault>,
}

/// The numbers of nodes on which a scenario can run.
#[derive(Clone, Copy)]
enum NodeCount {
    AtLeast(u8),
    /// Also allows a single node, for which the scenario's fault is an outage.
    OneOrAtLeast(u8),
    /// Two or more. With an odd number, one node is left out.
    Even,
}

/// The kind of a scenario's fault, by which `--faults` selects scenarios.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Group {
    /// No fault.
    None,
    /// Nodes crash, hang or reject writes.
    Node,
    /// Messages are delayed, lost, duplicated or blocked.
    Network,
    /// Nodes restart or lose data.
    Data,
    /// Clocks of nodes or clients are wrong.
    Clock,
    /// Clients are killed or paused.
    Client,
}

impl Group {
    /// Every kind.
    pub const ALL: [Self; 6] =
        [Self::None, Self::Node, Self::Network, Self::Data, Self::Clock, Self::Client];

    /// Returns the group's name, as used by `--faults`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Node => "node",
            Self::Network => "network",
            Self::Data => "data",
            Self::Clock => "clock",
            Self::Client => "client",
        }
    }
}

impl fmt::Display for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Which assumption of locks a scenario breaks, which determines the guarantees that a client must
/// still keep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Breaks {
    /// No assumption is broken, so all guarantees must hold.
    Nothing,
    /// Nodes lose data. A client with a restart guard must keep all guarantees. Other clients
    /// need not keep mutual exclusion, except in the `survivable_restart` of an unguarded plan.
    Memory,
    /// Keys disappear before their ttl ends, through wrong clocks or eviction. No client can
    /// guarantee mutual exclusion, but fencing must still work.
    Keys,
}

/// The behaviour that a scenario tests on real servers, besides the faults of its plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Focus {
    /// Nothing but the faults.
    Faults,
    /// Examines each command that the client sends: could it harm the next holder if the network
    /// delayed it? A plain `DEL` could, for example.
    Commands,
    /// The clients start while most nodes are unreachable.
    Start,
    /// Tests whether a lease ends before its keys expire. For that, the first locks that are
    /// granted under the faults are held until they expire.
    Validity,
    /// Several faults at random times, of which some may hit no client.
    Mixture,
}

/// A scenario's choice of ttl and timeouts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Timing {
    /// As in most scenarios.
    Usual,
    /// No lock is held until it expires. Otherwise the other clients would have to wait for that
    /// expiry, and the judge could not tell whether they are waiting or stuck.
    ShortHolds,
    /// The node timeout is doubled.
    SlowNodes,
    /// An acquire times out after one attempt, long before any keys that it left expire. Clients
    /// also pause longer between acquires.
    ShortWait,
    /// An acquire makes one attempt, because a faked wall clock may break a client's timers.
    NoWait,
    /// Locks live for so long that the drift of clocks can be measured.
    LongLocks,
    /// Locks outlive the restart of a node, even on a busy machine.
    Restart,
    /// The ttl is at least [`HUNG_TTL_MS`].
    HungNodes,
}

/// The numbers of nodes and clients for a plan, and its pace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sizes {
    /// The number of nodes.
    pub nodes: u8,
    /// The number of clients.
    pub clients: u8,
    /// The pace, which sets the base ttl and node timeout.
    pub pace: Pace,
}

impl Scenario {
    /// Returns the scenario with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<&'static Self> {
        SCENARIOS.iter().find(|scenario| scenario.name == name)
    }

    /// Returns whether the scenario can run on `nodes` nodes that have the given `abilities`.
    #[must_use]
    pub fn is_possible(&self, abilities: &[node::Ability], nodes: u8) -> bool {
        self.fits(nodes) && self.needs.iter().all(|ability| abilities.contains(ability))
    }

    /// Returns whether the scenario can run on `nodes` nodes. A scenario that needs an even number
    /// of nodes also fits an odd number, by leaving one node unused.
    #[must_use]
    pub const fn fits(&self, nodes: u8) -> bool {
        match self.nodes {
            NodeCount::AtLeast(min) => nodes >= min,
            NodeCount::OneOrAtLeast(min) => nodes == 1 || nodes >= min,
            NodeCount::Even => nodes >= 2,
        }
    }

    /// Returns whether a plan describes the whole scenario, so that the simulator can run it. A
    /// plan cannot describe clients that start during a partition.
    #[must_use]
    pub fn is_all_in_plan(&self) -> bool {
        self.focus != Focus::Start
    }

    /// Returns the guarantees that a client with these abilities has to keep.
    #[must_use]
    pub fn promised(&self, abilities: &[Cap]) -> Invariants {
        // These invariants apply under every fault: a client must not stay stuck, hang, or grant an
        // expired lock (`Api`).
        let always = Invariants::NONE
            .with(Invariant::Progress)
            .with(Invariant::Termination)
            .with(Invariant::Api);
        // Fencing tokens are unique and ordered, so that the resource loses no update.
        let with_fencing = always
            .with(Invariant::FenceUnique)
            .with(Invariant::FenceOrder)
            .with(Invariant::Resource);

        if self.breaks_fences {
            return always;
        }
        match self.breaks {
            Breaks::Nothing => Invariants::ALL,
            Breaks::Memory if abilities.contains(&Cap::Guard) => Invariants::ALL,
            // Don't require fencing: a node that has lost its data may issue a fencing token again.
            // `NoGhost` still applies: no key may be left behind.
            Breaks::Memory if self.needs_exclusion => {
                always.with(Invariant::NoGhost).with(Invariant::Mutex)
            }
            Breaks::Memory => always.with(Invariant::NoGhost),
            Breaks::Keys => with_fencing,
        }
    }

    /// Returns whether `finding` violates a guarantee of a client with these abilities.
    #[must_use]
    pub fn is_broken_promise(&self, finding: &Finding, abilities: &[Cap]) -> bool {
        let is_promised = self.promised(abilities).contains(finding.invariant);

        // A client may leave its keys to expire, unless it claims to clean up.
        if finding.problem == Problem::KeyLeft {
            return is_promised && abilities.contains(&Cap::Cleanup);
        }
        // Neither breaks a promise: a lock cannot prevent late writes without fencing tokens, and
        // an unclear error violates no guarantee.
        is_promised && !matches!(finding.problem, Problem::ErrorUnclear | Problem::LateWrite)
    }

    /// Returns whether `finding` is worth reporting, as a violation or as a warning.
    #[must_use]
    pub fn is_reportable(&self, finding: &Finding, abilities: &[Cap]) -> bool {
        if self.promised(abilities).contains(finding.invariant) {
            return true;
        }

        match self.breaks {
            // Report it anyway: the client is not to blame, but its users should know the risk.
            Breaks::Nothing | Breaks::Memory => true,
            Breaks::Keys if self.breaks_fences => true,
            // Don't report it: keys expire early, but fencing tokens still protect the resource.
            Breaks::Keys if abilities.contains(&Cap::Fence) => false,
            // Nothing protects the resource, so warn of holders that lose their majority or
            // overlap.
            Breaks::Keys => matches!(finding.invariant, Invariant::Witness | Invariant::Mutex),
        }
    }
}

impl fmt::Debug for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Scenario").field(&self.name).finish()
    }
}
