//! Describes planted bugs, and where the harness looks for them.
//!
//! The harness must find each bug in one of two *places*: the model checker tries every
//! interleaving within small [`Bounds`], and the simulator runs random plans of faults. The
//! neighbouring files list the bugs, with one `Entry` for each.

use super::{LockBug, NodeBug, Planted};
use crate::check::Invariant;
use crate::model::{Bounds, RepairBug, RepairModel, RestartBug, RestartModel};
use crate::plan::Profile;
use crate::system::Environment;
use crate::system::session::SessionBug;
use crate::system::shared::SharedBug;

/// A row in a table of bugs: a bug, and how the harness finds it.
#[derive(Clone, Copy, Debug)]
pub struct Entry {
    /// The id, such as `M01`. The module `bugs` explains the letters.
    pub id: &'static str,
    /// A description in one line.
    pub description: &'static str,
    pub(super) system: FaultySystem,
    /// The invariant that finds the bug.
    pub found_by: Invariant,
    /// Whether other invariants may find the bug too.
    pub seen: Seen,
    /// Where the harness looks for the bug.
    pub place: Place,
}

/// How many of the invariants that are checked in a bug's [`Place`] find the bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seen {
    /// Only the expected invariant finds the bug; all others pass.
    Once,
    /// The expected invariant finds the bug, and others may too.
    Often,
}

/// Where the harness looks for a bug: the model checker or the simulator, whichever finds it more
/// cheaply.
#[derive(Clone, Copy, Debug)]
pub enum Place {
    /// The exhaustive model, within these bounds.
    Model(fn() -> Bounds),
    /// The simulator, with the profile of the plans and the number of seeds.
    Simulator(Profile, u64),
}

impl Place {
    /// Returns the name of this place in a report.
    #[must_use]
    pub const fn tier(&self) -> &'static str {
        match self {
            Self::Model(_) => "model",
            Self::Simulator(..) => "sim",
        }
    }
}

/// The system that has a bug.
#[derive(Clone, Copy, Debug)]
pub(super) enum FaultySystem {
    /// An exclusive lock, its nodes and their environment.
    Exclusive(Planted),
    /// A reader-writer lock.
    Shared(SharedBug),
    /// A session: the layer around a lock that cleans up the lock's keys and explains its errors.
    Session(SessionBug),
    /// A bug in the repair of a renewed lock, and the model that supplies the nodes and the
    /// holder's opponent, if any: a rival, or an operator who revokes the lock.
    Repair(RepairModel, RepairBug),
    /// A bug in how a driver handles a restart, and the model whose promise it breaks.
    Restart(RestartModel, RestartBug),
}

/// Starts building an entry. Its system is correct until one of the `in_` methods plants a bug.
/// Call at most one of these methods, because each replaces the whole system.
pub(super) const fn bug(id: &'static str, description: &'static str) -> EntryBuilder {
    EntryBuilder { id, description, system: FaultySystem::Exclusive(Planted::NONE) }
}

/// An entry that does not yet specify how its bug is found.
#[derive(Clone, Copy)]
pub(super) struct EntryBuilder {
    id: &'static str,
    description: &'static str,
    system: FaultySystem,
}

impl EntryBuilder {
    pub(super) const fn in_lock(self, bug: LockBug) -> Self {
        Self { system: FaultySystem::Exclusive(Planted::lock(bug)), ..self }
    }

    pub(super) const fn in_nodes(self, bug: NodeBug) -> Self {
        Self { system: FaultySystem::Exclusive(Planted::node(bug)), ..self }
    }

    pub(super) const fn in_lock_and_nodes(self, lock: LockBug, node: NodeBug) -> Self {
        Self { system: FaultySystem::Exclusive(Planted { lock, node, ..Planted::NONE }), ..self }
    }

    pub(super) const fn in_environment(self, environment: Environment) -> Self {
        Self { system: FaultySystem::Exclusive(Planted { environment, ..Planted::NONE }), ..self }
    }

    pub(super) const fn in_shared_lock(self, bug: SharedBug) -> Self {
        Self { system: FaultySystem::Shared(bug), ..self }
    }

    pub(super) const fn in_session(self, bug: SessionBug) -> Self {
        Self { system: FaultySystem::Session(bug), ..self }
    }

    pub(super) const fn in_repair(self, model: RepairModel, bug: RepairBug) -> Self {
        Self { system: FaultySystem::Repair(model, bug), ..self }
    }

    pub(super) const fn in_restart(self, model: RestartModel, bug: RestartBug) -> Self {
        Self { system: FaultySystem::Restart(model, bug), ..self }
    }

    /// Requires that `invariant` finds the bug in `place`. Other invariants may find it too.
    pub(super) const fn found_by(self, invariant: Invariant, place: Place) -> Entry {
        let Self { id, description, system } = self;
        Entry { id, description, system, found_by: invariant, seen: Seen::Often, place }
    }

    /// Requires that `invariant` finds the bug in `place`, and that no other invariant does.
    pub(super) const fn found_only_by(self, invariant: Invariant, place: Place) -> Entry {
        Entry { seen: Seen::Once, ..self.found_by(invariant, place) }
    }
}

/// The number of plans in which the simulator looks for a bug.
const SEEDS: u64 = 5_000;
/// Plans that keep the assumptions about clocks and keys, so that any invariant can be checked.
pub(super) const SYNCHRONOUS_SIMULATION: Place = Place::Simulator(Profile::Synchronous, SEEDS);
/// Plans that break the assumptions about clocks and keys, so that only fences protect a resource.
pub(super) const ASYNCHRONOUS_SIMULATION: Place = Place::Simulator(Profile::Asynchronous, SEEDS);
