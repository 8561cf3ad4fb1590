//! The scenarios: one fault each, what must hold under it, and what its users would notice.
//!
//! The table below is what `live --list`, the scorecard and `docs/live.md` are made of.

mod demands;
mod record;
mod table;

use std::fmt::{self, Write as _};

use fastrand::Rng;
use serde::{Deserialize, Serialize};

use crate::check::{Invariant, Invariants};
use crate::live::adapter::Ability as Cap;
use crate::live::judge::{Finding, PATIENCE, Problem};
use crate::live::node::Ability;
use crate::live::plan::{Cue, Fault, First, Plan, Shape, VERSION, Work};
use crate::plan::{FaultKind, Target};

#[cfg(feature = "proptest")]
pub(super) use table::DRIFT_PPM;
pub(super) use table::RANDOM;
pub use table::SCENARIOS;

pub use super::pace::Pace;

/// Locks this long outlive the timeout of a library that does not let its users set one, such as
/// 500 ms: to be slow is no failure.
const HUNG_TTL_MS: u32 = 2_000;

/// A fault with a name.
#[derive(Clone, Copy)]
pub struct Scenario {
    /// Its name.
    pub name: &'static str,
    /// A bug of the adapter `toy` that it has to find, and as which problem.
    pub canary: (&'static str, Problem),
    /// The kind of its fault.
    pub group: Group,
    /// A description of the fault.
    pub fault: &'static str,
    /// A description of the guarantees.
    pub holds: &'static str,
    /// The symptom for users of a lock that fails it.
    pub notice: &'static str,
    /// Which assumption of locks it breaks.
    pub breaks: Breaks,
    /// The abilities that it needs of nodes.
    pub needs: &'static [Ability],
    /// How many nodes must be there at least.
    min_nodes: u8,
    /// Whether it also fits a single node, for which its fault is an outage.
    fits_one: bool,
    /// Whether the number of nodes has to be even.
    even: bool,
    /// Whether locks must be granted while the fault lasts, because a majority of nodes is well.
    pub goes_on: bool,
    /// Whether no lock can be granted while it lasts, because no client reaches a majority of
    /// nodes.
    pub is_outage: bool,
    /// Whether nodes lose data while their clocks disagree. Then not even fences hold.
    breaks_fences: bool,
    pub(super) focus: Focus,
    timing: Timing,
    first: First,
    draw: fn(&Stage, &mut Rng) -> Vec<Fault>,
}

/// The kind of a scenario's fault: what `--faults` picks from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Group {
    /// None at all.
    None,
    /// Nodes die or stand still.
    Node,
    /// Messages are late, lost, doubled, or do not pass.
    Network,
    /// Nodes forget.
    Data,
    /// Clocks of nodes are wrong.
    Clock,
    /// Clients die or stand still.
    Client,
}

impl Group {
    /// Every kind.
    pub const ALL: [Self; 6] =
        [Self::None, Self::Node, Self::Network, Self::Data, Self::Clock, Self::Client];

    /// Its name.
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

/// Which assumption of locks a scenario breaks, and therefore what may be demanded under it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Breaks {
    /// None: everything must hold.
    Nothing,
    /// Nodes keep what they said. Everything must hold where the client guards against that; where
    /// not, nobody can promise exclusion.
    Memory,
    /// Nodes keep a key for as long as they said: their clocks are wrong, or they drop it before.
    /// Nobody can promise exclusion; fences must hold.
    Keys,
}

/// The behaviour that a scenario tests on real servers, besides the faults of its plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Focus {
    Faults,
    /// Whether each command would be safe if it were late.
    Commands,
    /// The clients start while most nodes are out of their reach.
    Start,
    /// Whether a lease ends before its keys do: the first locks under the faults are held to their
    /// end.
    Validity,
    /// Several faults at random times, of which some may meet no client.
    Mixture,
}

/// How long locks live, and how long nodes may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Timing {
    /// As in most scenarios.
    Usual,
    /// No lock is held until it expires: a wait for that would hide a client that stalls.
    ShortHolds,
    /// Nodes may take twice as long.
    SlowNodes,
    /// An acquire gives up after one attempt, long before the keys expire that it may have left,
    /// and the client rests.
    ShortWait,
    /// Locks live for so long that the drift of clocks can be measured.
    LongLocks,
    /// Locks outlive the restart of a node, also on a busy machine.
    Restart,
    /// Locks live for [`HUNG_TTL_MS`].
    HungNodes,
}

/// The parameters for drawing a scenario.
#[derive(Clone, Copy, Debug)]
struct Stage {
    shape: Shape,
    /// The duration of a lasting fault.
    lasts_ms: u32,
}

impl Stage {
    /// A fault that begins when its time has come, and lasts.
    const fn fault(&self, when: Cue, target: Target, kind: FaultKind) -> Fault {
        Fault { when, at_ms: 0, for_ms: self.lasts_ms, target, kind }
    }

    /// A fault that is long enough to tell a timeout from none, and too short for any call to count
    /// as hung.
    const fn outage(&self, target: Target, kind: FaultKind) -> Fault {
        let for_ms = self.shape.ttl_ms * 3 / 4 + PATIENCE.as_millis() as u32;
        Fault { for_ms, ..self.fault(Cue::Start, target, kind) }
    }

    /// A fault of a node that begins with the others, more or less, and lasts.
    fn lasting(&self, rng: &mut Rng, node: u8, kind: FaultKind) -> Fault {
        let at_ms = rng.u32(0..=self.shape.ttl_ms / 8);
        Fault { at_ms, ..self.fault(Cue::Start, Target::Node(node), kind) }
    }

    /// One fault for each node of a majority, of which node 0 is one.
    fn majority(&self, fault: impl FnMut(u8) -> Fault) -> Vec<Fault> {
        (0..=self.shape.nodes / 2).map(fault).collect()
    }

    /// Lets another program occupy the key until only a bare majority of nodes is free, so that a
    /// holder needs every vote it has.
    fn no_vote_to_spare(&self) -> Vec<Fault> {
        let nodes = self.shape.nodes / 2 + 1..self.shape.nodes;
        nodes
            .map(|node| self.fault(Cue::Asking, Target::Node(node), FaultKind::OccupyKey))
            .collect()
    }

    /// A fault of node 0 when the holder needs it.
    fn at_grant(&self, rng: &mut Rng, kind: FaultKind) -> Vec<Fault> {
        let mut faults = self.no_vote_to_spare();
        let fault = self.fault(Cue::Granted, Target::Node(0), kind);
        faults.push(Fault { at_ms: rng.u32(1..=10), for_ms: 0, ..fault });
        faults
    }

    /// A fault of the next command of client 0 that takes the lock, on a majority of nodes.
    fn at_asking(&self, for_ms: u32, kind: FaultKind) -> Vec<Fault> {
        self.majority(|node| Fault {
            for_ms,
            ..self.fault(Cue::Asking, Target::Link(0, node), kind)
        })
    }

    /// The clocks of a majority of nodes run at another rate.
    fn clocks(&self, for_ms: u32, ppm: i32) -> Vec<Fault> {
        let kind = FaultKind::Rate { ppm };
        self.majority(|node| Fault { for_ms, ..self.fault(Cue::Start, Target::Node(node), kind) })
    }
}

/// How many of everything there are to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sizes {
    /// How many nodes.
    pub nodes: u8,
    /// How many clients.
    pub clients: u8,
    /// How long things take.
    pub pace: Pace,
}

/// The table of all scenarios, as it stands in `docs/live.md`.
#[must_use]
pub fn table() -> String {
    let mut out = String::from("| scenario | kind | what happens |\n");
    out.push_str("| --- | --- | --- |\n");
    for Scenario { name, group, fault, .. } in SCENARIOS {
        let _ = writeln!(out, "| `{name}` | {group} | {fault} |");
    }
    out
}

impl Scenario {
    /// The scenario of this name.
    #[must_use]
    pub fn named(name: &str) -> Option<&'static Self> {
        SCENARIOS.iter().find(|scenario| scenario.name == name)
    }

    /// Whether so many nodes of these abilities will do.
    #[must_use]
    pub fn is_possible(&self, abilities: &[Ability], nodes: u8) -> bool {
        self.fits(nodes) && self.needs.iter().all(|ability| abilities.contains(ability))
    }

    /// Whether it can be put to so many nodes. An even number is made of an odd one by leaving one
    /// out.
    #[must_use]
    pub const fn fits(&self, nodes: u8) -> bool {
        self.nodes_of(nodes) >= self.min_nodes || self.fits_one && nodes == 1
    }

    /// Whether its plan has all that happens in it, so that the simulator can play it.
    #[doc(hidden)]
    #[must_use]
    pub fn is_all_in_plan(&self) -> bool {
        self.focus != Focus::Start
    }

    const fn nodes_of(&self, nodes: u8) -> u8 {
        if self.even { nodes - nodes % 2 } else { nodes }
    }

    /// The run of this seed.
    #[must_use]
    pub fn plan(&self, seed: u64, sizes: Sizes) -> Plan {
        // Another stream for each scenario: what one draws says nothing about another.
        let mixed = self
            .name
            .bytes()
            .fold(seed, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01B3));
        let mut rng = Rng::with_seed(mixed);
        let Sizes { nodes, clients, pace } = sizes;
        let (ttl_ms, node_timeout_ms) = pace.times_ms();
        let wait_ms = ttl_ms * 3 / 4;
        let (ttl_ms, wait_ms, node_timeout_ms, lapse_permille) = match self.timing {
            Timing::Usual => (ttl_ms, wait_ms, node_timeout_ms, 60),
            Timing::ShortHolds => (ttl_ms, wait_ms, node_timeout_ms, 0),
            Timing::SlowNodes => (ttl_ms, wait_ms, node_timeout_ms * 2, 0),
            Timing::ShortWait => (ttl_ms, ttl_ms / 8, node_timeout_ms, 60),
            Timing::Restart => (ttl_ms.max(1_500), wait_ms, node_timeout_ms, 0),
            Timing::HungNodes => (ttl_ms.max(HUNG_TTL_MS), ttl_ms / 2, node_timeout_ms, 0),
            Timing::LongLocks => (ttl_ms.max(3_000), wait_ms, node_timeout_ms, 0),
        };
        let shape = Shape {
            nodes: self.nodes_of(nodes),
            clients,
            resources: 2,
            ttl_ms,
            wait_ms,
            node_timeout_ms,
        };
        let stage = Stage { shape, lasts_ms: ttl_ms * 3 / 2 };
        let is_short = self.timing == Timing::ShortWait;
        // The judge needs several extensions while a node fails.
        let fails_node = matches!(self.timing, Timing::ShortHolds | Timing::HungNodes);
        let work = Work {
            hold_ms: (5, ttl_ms / 8),
            rest_ms: if is_short { (ttl_ms / 20, ttl_ms / 10) } else { (1, ttl_ms / 20) },
            extend_permille: if fails_node { 600 } else { 300 },
            lapse_permille,
            first: self.first,
            before_ms: ttl_ms / 4,
            during_ms: match self.first {
                First::Alike => stage.lasts_ms,
                First::Slow | First::Careless => ttl_ms / 2,
            },
            after_ms: ttl_ms / 2,
        };
        let faults = (self.draw)(&stage, &mut rng);
        Plan { version: VERSION, scenario: self.name.to_owned(), seed, shape, work, faults }
    }

    /// Returns the guarantees that a client with these abilities has to keep.
    #[must_use]
    pub fn promised(&self, caps: &[Cap]) -> Invariants {
        let liveness = Invariants::NONE
            .with(Invariant::Progress)
            .with(Invariant::Termination)
            .with(Invariant::Api);
        let fences = liveness
            .with(Invariant::FenceUnique)
            .with(Invariant::FenceOrder)
            .with(Invariant::Resource);
        match self.breaks {
            _ if self.breaks_fences => liveness,
            Breaks::Nothing => Invariants::ALL,
            Breaks::Memory if caps.contains(&Cap::Guard) => Invariants::ALL,
            // A fencing token that the node has lost may be issued again.
            Breaks::Memory => liveness.with(Invariant::NoGhost),
            Breaks::Keys => fences,
        }
    }

    /// Whether `finding` is something that a client of these abilities has promised not to happen.
    #[must_use]
    pub fn is_broken_promise(&self, finding: &Finding, caps: &[Cap]) -> bool {
        match finding.problem {
            Problem::KeyLeft => {
                caps.contains(&Cap::Cleanup) && self.promised(caps).contains(finding.invariant)
            }
            // No lock without a fence can prevent late writes, and an unclear error breaks nothing.
            Problem::ErrorUnclear | Problem::LateWrite => false,
            Problem::Violated
            | Problem::Hung
            | Problem::Stuck
            | Problem::KeyBeyondTtl
            | Problem::LossLate => self.promised(caps).contains(finding.invariant),
        }
    }

    /// Whether `finding` is worth telling. Where keys go before their time, a lock with fences is
    /// judged by what the resource let in; where there is no fence, nothing else stands between two
    /// holders.
    #[must_use]
    pub fn is_told(&self, finding: &Finding, caps: &[Cap]) -> bool {
        match self.breaks {
            Breaks::Nothing | Breaks::Memory => true,
            Breaks::Keys => {
                self.breaks_fences
                    || self.promised(caps).contains(finding.invariant)
                    || !caps.contains(&Cap::Fence)
                        && matches!(finding.invariant, Invariant::Witness | Invariant::Mutex)
            }
        }
    }
}

impl fmt::Debug for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Scenario").field(&self.name).finish()
    }
}
