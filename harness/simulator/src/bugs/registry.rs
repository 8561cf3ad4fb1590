//! Describes planted bugs, and where the harness looks for them.
//!
//! A planted bug is a deliberate mistake that the harness must find, in one of two *places*: the
//! model checker tries every interleaving within small [`Bounds`], and the simulator runs random
//! plans of faults. The neighbouring files list the bugs, with one `Entry` for each.

use super::Planted;
use crate::check::Invariant;
use crate::model::Bounds;
use crate::plan::Profile;
use crate::system::session::SessionBug;
use crate::system::shared::SharedBug;

/// A bug, and how the harness finds it.
#[derive(Clone, Copy, Debug)]
pub struct PlantedBug {
    /// The id, such as `M01`. The [module](super) explains the letters.
    pub id: &'static str,
    /// A description in one line.
    pub description: &'static str,
    /// The system that has the bug; [`Planted::NONE`] for a bug in sessions, in reader-writer locks
    /// or in the bounds of a model, which this type cannot express.
    pub system: Planted,
    /// The invariant that finds it.
    pub found_by: Invariant,
    /// Whether other invariants may find the bug too.
    pub seen: Seen,
    /// Where the harness looks for the bug.
    pub place: Place,
}

/// How many invariants find a bug, of those that are checked in its [`Place`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seen {
    /// Only the expected invariant finds the bug; all others pass.
    Once,
    /// The expected invariant finds the bug, and others may too.
    Often,
}

/// The cheapest search that finds a bug.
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

/// A row in a table of bugs: a [`PlantedBug`] whose system can be of any type.
#[derive(Clone, Copy)]
pub(super) struct Entry {
    pub(super) id: &'static str,
    description: &'static str,
    pub(super) system: FaultySystem,
    pub(super) found_by: Invariant,
    seen: Seen,
    pub(super) place: Place,
}

/// The system that has a bug.
#[derive(Clone, Copy)]
pub(super) enum FaultySystem {
    /// An exclusive lock, its nodes and their environment.
    Exclusive(Planted),
    /// A reader-writer lock.
    Shared(SharedBug),
    /// A session: the layer around a lock that cleans up after it, and explains its errors.
    Session(SessionBug),
}

impl Entry {
    pub(super) const fn to_public(self) -> PlantedBug {
        let Self { id, description, found_by, seen, place, .. } = self;
        let system = match self.system {
            FaultySystem::Exclusive(system) => system,
            FaultySystem::Shared(_) | FaultySystem::Session(_) => Planted::NONE,
        };
        PlantedBug { id, description, system, found_by, seen, place }
    }
}

/// Describes a bug that `found_by` finds, and that other invariants may find too.
pub(super) const fn bug(
    id: &'static str,
    description: &'static str,
    system: FaultySystem,
    found_by: Invariant,
    place: Place,
) -> Entry {
    Entry { id, description, system, found_by, seen: Seen::Often, place }
}

/// Describes a bug that `found_by` finds, and that all other invariants must miss in `place`.
pub(super) const fn unique(
    id: &'static str,
    description: &'static str,
    system: FaultySystem,
    found_by: Invariant,
    place: Place,
) -> Entry {
    Entry { id, description, system, found_by, seen: Seen::Once, place }
}

/// The number of plans in which the simulator looks for a bug.
const SEEDS: u64 = 5_000;
/// Plans in which all assumptions hold, so that every invariant is checked.
pub(super) const SYNCHRONOUS: Place = Place::Simulator(Profile::Synchronous, SEEDS);
/// Plans that break the assumptions about clocks and keys, so that only fences protect a resource.
pub(super) const ASYNCHRONOUS: Place = Place::Simulator(Profile::Asynchronous, SEEDS);
