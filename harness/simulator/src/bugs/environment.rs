//! Lists the bugs that can be planted around a correct lock, to test that the harness finds them.
//!
//! Each takes away something that the protocol relies on, such as the *quarantine*: the time for
//! which a restarted node does not vote, because it may have forgotten a lock. In the simulator the
//! bug is a wrong [`Environment`]. In the model checker it lies in the [`Bounds`].

use super::Planted;
use super::models::{ALL_REDUCTIONS, ONE_NODE_FAR_AHEAD, crashing, fencing};
use super::registry::{ASYNCHRONOUS, Entry, FaultySystem, Place, SYNCHRONOUS, bug, unique};
use crate::check::Invariant;
use crate::model::{Bounds, Keep};
use crate::system::Environment;

/// Each row has an id, a description, the faulty system, the invariant that must find the bug, and
/// where to look: in a small model, or in the simulator. No other invariant finds a `unique` bug.
#[rustfmt::skip]
pub(super) const BUGS: &[Entry] = {
    use Invariant::*;
    use Place::Model;
    &[
        bug("M11", "a node that forgot votes at once",
            CORRECT_SYSTEM, Witness, Model(|| Bounds { quarantine_ticks: 0, ..crashing() })),
        // A lease of this model is valid for two ticks.
        bug("M12", "quarantine ends a tick early",
            CORRECT_SYSTEM, Witness, Model(|| Bounds { quarantine_ticks: 1, ..crashing() })),
        bug("M22", "fence numbers do not survive a crash",
            CORRECT_SYSTEM, FenceOrder, Model(crash_loses_fences)),
        unique("X3", "the resource accepts old fences",
            OPEN_RESOURCE, Resource, ASYNCHRONOUS),
        bug("X11", "quarantine is half as long as it should be",
            SHORT_QUARANTINE, Witness, SYNCHRONOUS),
        bug("X13", "nodes trust the clocks of clients",
            TRUSTED_CLIENTS, FenceOrder, ASYNCHRONOUS),
    ]
};

/// The system for bugs that lie in the bounds of a model.
const CORRECT_SYSTEM: FaultySystem = system_in(Environment::CORRECT);

const OPEN_RESOURCE: FaultySystem =
    system_in(Environment { rejects_old_fences: false, ..Environment::CORRECT });
const TRUSTED_CLIENTS: FaultySystem =
    system_in(Environment { corrects_times: false, ..Environment::CORRECT });
const SHORT_QUARANTINE: FaultySystem =
    system_in(Environment { quarantine_percent: 50, ..Environment::CORRECT });

const fn system_in(environment: Environment) -> FaultySystem {
    FaultySystem::Exclusive(Planted { environment, ..Planted::NONE })
}

fn crash_loses_fences() -> Bounds {
    Bounds { crashes: 1, keep: Keep::Nothing, ..fencing(ALL_REDUCTIONS, ONE_NODE_FAR_AHEAD) }
}
