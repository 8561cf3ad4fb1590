//! Lists the bugs that can be planted around a correct lock, to test that the harness finds them.
//!
//! Each bug removes something that the protocol relies on, such as the quarantine. In the
//! simulator, the bug is a wrong [`Environment`]. In the model checker, it is in the [`Bounds`].

use super::models::{ALL_REDUCTIONS, ONE_NODE_FAR_AHEAD, crashing, fencing};
use super::registry::Place::Model;
use super::registry::{ASYNCHRONOUS_SIMULATION, Entry, SYNCHRONOUS_SIMULATION, bug};
use crate::check::Invariant;
use crate::model::{Bounds, Keep};
use crate::system::Environment;

pub(super) const BUGS: &[Entry] = &[
    bug("M11", "a node that forgot votes at once")
        .found_by(Invariant::Witness, Model(|| Bounds { quarantine_ticks: 0, ..crashing() })),
    // A lease in this model is valid for two ticks, so a quarantine of one tick is too short.
    bug("M12", "quarantine ends a tick early")
        .found_by(Invariant::Witness, Model(|| Bounds { quarantine_ticks: 1, ..crashing() })),
    bug("M22", "fence numbers do not survive a crash")
        .found_by(Invariant::FenceOrder, Model(crash_loses_fences)),
    bug("X3", "the resource accepts old fences")
        .in_environment(Environment { rejects_old_fences: false, ..Environment::CORRECT })
        .found_only_by(Invariant::Resource, ASYNCHRONOUS_SIMULATION),
    bug("X11", "quarantine is half as long as it should be")
        .in_environment(Environment { quarantine_percent: 50, ..Environment::CORRECT })
        .found_by(Invariant::Witness, SYNCHRONOUS_SIMULATION),
    bug("X13", "nodes trust the clocks of clients")
        .in_environment(Environment { corrects_times: false, ..Environment::CORRECT })
        .found_by(Invariant::FenceOrder, ASYNCHRONOUS_SIMULATION),
];

fn crash_loses_fences() -> Bounds {
    Bounds { crashes: 1, keep: Keep::Nothing, ..fencing(ALL_REDUCTIONS, ONE_NODE_FAR_AHEAD) }
}
