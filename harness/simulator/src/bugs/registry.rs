//! Describes planted bugs, and where the harness looks for them.
//!
//! A planted bug is a deliberate mistake that the harness must find, in one of two *tiers*: the
//! model checker tries every interleaving within small [`Bounds`], and the simulator runs random
//! plans of faults. The tables of bugs in the neighbouring files are built from these helpers.

use super::Planted;
use crate::check::Invariant;
use crate::model::{Bounds, Fences, Keep, Reductions};
use crate::plan::Profile;
use crate::system::Environment;

/// A bug, and how the harness finds it.
#[derive(Clone, Copy, Debug)]
pub struct PlantedBug {
    /// The id, such as `M01`. The [module](super) explains the letters.
    pub id: &'static str,
    /// A description in one line.
    pub description: &'static str,
    /// The system that has the bug.
    pub system: Planted,
    /// The invariant that finds it.
    pub found_by: Invariant,
    /// Whether other invariants may find the bug too.
    pub seen: Seen,
    /// The tier in which the harness looks for the bug.
    pub place: Place,
}

/// How many of the invariants that a tier checks find a bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seen {
    /// Only the expected invariant finds the bug; all others pass.
    Once,
    /// The expected invariant finds the bug, and others may too.
    Often,
}

/// The cheapest tier that shows a bug.
#[derive(Clone, Copy, Debug)]
pub enum Place {
    /// The exhaustive model, within these bounds.
    Model(fn() -> Bounds),
    /// The simulator, with the profile of the plans and the number of seeds.
    Simulator(Profile, u64),
}

impl Place {
    /// The tier's name.
    #[must_use]
    pub const fn tier(&self) -> &'static str {
        match self {
            Self::Model(_) => "model",
            Self::Simulator(..) => "sim",
        }
    }
}

/// Bugs of the environment, and of the bounds of a model.
#[rustfmt::skip]
pub(super) const ENVIRONMENT_BUGS: &[PlantedBug] = {
    use Invariant::*;
    &[
        bug("M11", "a node that forgot votes at once",
            NONE, Witness, Place::Model(|| Bounds { quarantine_ticks: 0, ..crashing() })),
        bug("M12", "quarantine ends a tick early",
            NONE, Witness, Place::Model(|| Bounds { quarantine_ticks: 1, ..crashing() })),
        bug("M22", "fence numbers do not survive a crash",
            NONE, FenceOrder,
            Place::Model(|| Bounds {
                crashes: 1, keep: Keep::Nothing, ..fencing(ALL_REDUCTIONS, [5, 1, 1, 0, 0])
            })),
        unique("X3", "the resource accepts old fences",
            OPEN_RESOURCE, Resource, ASYNCHRONOUS),
        bug("X11", "quarantine is half as long as it should be",
            SHORT_QUARANTINE, Witness, SYNCHRONOUS),
        bug("X13", "nodes trust the clocks of clients",
            TRUSTED_CLIENTS, FenceOrder, ASYNCHRONOUS),
    ]
};

/// Describes a bug that `found_by` finds, and that other invariants may find too.
pub(super) const fn bug(
    id: &'static str,
    description: &'static str,
    system: Planted,
    found_by: Invariant,
    place: Place,
) -> PlantedBug {
    PlantedBug { id, description, system, found_by, seen: Seen::Often, place }
}

/// Describes a bug that only `found_by` finds in its tier.
pub(super) const fn unique(
    id: &'static str,
    description: &'static str,
    system: Planted,
    found_by: Invariant,
    place: Place,
) -> PlantedBug {
    PlantedBug { id, description, system, found_by, seen: Seen::Once, place }
}

/// The correct system, for bugs that lie in the bounds of a model.
const NONE: Planted = Planted::NONE;

const OPEN_RESOURCE: Planted = Planted {
    environment: Environment { rejects_old_fences: false, ..Environment::CORRECT },
    ..NONE
};

const TRUSTED_CLIENTS: Planted =
    Planted { environment: Environment { corrects_times: false, ..Environment::CORRECT }, ..NONE };

const SHORT_QUARANTINE: Planted =
    Planted { environment: Environment { quarantine_percent: 50, ..Environment::CORRECT }, ..NONE };

/// The number of plans in which the simulator looks for a bug.
const SEEDS: u64 = 5_000;
/// Plans in which all assumptions hold, so that every invariant is checked.
pub(super) const SYNCHRONOUS: Place = Place::Simulator(Profile::Synchronous, SEEDS);
const ASYNCHRONOUS: Place = Place::Simulator(Profile::Asynchronous, SEEDS);

/// Reductions let the model checker skip equivalent states. Some are unsound for some bugs.
pub(super) const ALL_REDUCTIONS: Reductions = Reductions::ALL;
/// Reductions for a faulty node, on which a request without an effect now may have one later.
pub(super) const KEEP_ALL_REQUESTS: Reductions = Reductions { dead: false, ..Reductions::ALL };
/// Reductions for a faulty lock that does not treat nodes as interchangeable.
pub(super) const NO_NODE_SYMMETRY: Reductions = Reductions { nodes: false, ..Reductions::ALL };

/// Returns a model of two clients on three nodes, which the models below vary.
pub(super) fn two_clients() -> Bounds {
    Bounds::exclusion(3, 2)
}

pub(super) fn distinct_nodes() -> Bounds {
    Bounds { reductions: NO_NODE_SYMMETRY, ..two_clients() }
}

pub(super) fn faulty_nodes() -> Bounds {
    Bounds { reductions: KEEP_ALL_REQUESTS, ..two_clients() }
}

/// The first client may make a second attempt.
pub(super) fn retrying() -> Bounds {
    Bounds { tries: [2, 1, 1], ..two_clients() }
}

pub(super) fn extending(extensions: u8) -> Bounds {
    Bounds { extensions, ..distinct_nodes() }
}

pub(super) fn crashing() -> Bounds {
    Bounds { crashes: 1, ..two_clients() }
}

pub(super) fn queueing() -> Bounds {
    Bounds { queues: true, ..faulty_nodes() }
}

/// Clients ask for fences. `initial` is the fence number with which each node starts.
pub(super) fn fencing(reductions: Reductions, initial: [u64; 5]) -> Bounds {
    let fences = Fences { initial, ..Fences::COUNTED };
    Bounds { fences: Some(fences), reductions, ..Bounds::fencing(3, 2) }
}

/// A client may extend its lease after its rival was granted a larger fence.
pub(super) fn reviving() -> Bounds {
    Bounds { fences: Some(Fences::COUNTED), extensions: 1, ..two_clients() }
}

/// Returns a model of one client without rivals, to check its cleanup.
pub(super) fn one_client(invariant: Invariant) -> Bounds {
    Bounds {
        invariants: vec![invariant],
        fences: None,
        reductions: Reductions::NONE,
        ..Bounds::fencing(2, 1)
    }
}
