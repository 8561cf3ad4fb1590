//! Lists the bugs that can be planted in reader-writer locks, to test that the harness finds them.
//!
//! `system::shared` implements the bugs. A bug has two entries, `a` and `b`, if both the simulator
//! and the model checker must find it. In the descriptions, "the number" is a node's latest fence.

use super::registry::Place::Model;
use super::registry::{Entry, SYNCHRONOUS_SIMULATION, bug};
use crate::check::Invariant;
use crate::model::{only_readers, poller_and_reader, reader_and_writer};
use crate::system::shared::SharedBug;

pub(super) const BUGS: &[Entry] = &[
    bug("W1", "a reader takes the key of a writer")
        .in_shared_lock(SharedBug::JoinsWriter)
        .found_by(Invariant::Mutex, SYNCHRONOUS_SIMULATION),
    bug("W2", "the first reader that leaves frees the key")
        .in_shared_lock(SharedBug::FirstReleaseFrees)
        .found_by(Invariant::Mutex, SYNCHRONOUS_SIMULATION),
    bug("W3", "the key expires with its first reader")
        .in_shared_lock(SharedBug::FirstReaderSetsExpiry)
        .found_by(Invariant::LeaseSound, SYNCHRONOUS_SIMULATION),
    bug("W4", "a reader does not learn the last fence")
        .in_shared_lock(SharedBug::FenceOfItsOwn)
        .found_by(Invariant::FenceOrder, SYNCHRONOUS_SIMULATION),
    bug("W5a", "a reader does not raise the number")
        .in_shared_lock(SharedBug::FenceOfWriter)
        .found_by(Invariant::FenceOrder, SYNCHRONOUS_SIMULATION),
    bug("W5b", "a reader does not raise the number")
        .in_shared_lock(SharedBug::FenceOfWriter)
        .found_by(Invariant::FenceUnique, Model(reader_and_writer)),
    bug("W6a", "each reader raises the number")
        .in_shared_lock(SharedBug::EachReaderRaises)
        .found_by(Invariant::HoldOrder, SYNCHRONOUS_SIMULATION),
    bug("W6b", "each reader raises the number")
        .in_shared_lock(SharedBug::EachReaderRaises)
        .found_by(Invariant::HoldOrder, Model(only_readers)),
    bug("W7a", "a poller that joins the queue deletes the key")
        .in_shared_lock(SharedBug::PollDeletes)
        .found_by(Invariant::Witness, SYNCHRONOUS_SIMULATION),
    bug("W7b", "a poller that joins the queue deletes the key")
        .in_shared_lock(SharedBug::PollDeletes)
        .found_by(Invariant::Witness, Model(poller_and_reader)),
];
