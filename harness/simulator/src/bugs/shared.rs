//! Lists the bugs that can be planted in reader-writer locks, to test that the harness finds them.
//!
//! `system::shared` implements them. A bug has two entries, `a` and `b`, if both the simulator and
//! the model checker must find it. "The number" is a node's latest fence, and a *poller* is a
//! waiter that asks the nodes for its turn.

use super::registry::{Entry, FaultySystem, Place, SYNCHRONOUS, bug};
use crate::check::Invariant;
use crate::model::{only_readers, poller_and_reader, reader_and_writer};
use crate::system::shared::SharedBug;

/// Each row has an id, a description, the faulty system, the invariant that must find the bug, and
/// where to look. `SYNCHRONOUS` is the simulator, with faults that the lock must tolerate.
#[rustfmt::skip]
pub(super) const BUGS: &[Entry] = {
    use FaultySystem::Shared;
    use Invariant::*;
    &[
        bug("W1", "a reader takes the key of a writer",
            Shared(SharedBug::JoinsWriter), Mutex, SYNCHRONOUS),
        bug("W2", "the first reader that leaves frees the key",
            Shared(SharedBug::FirstReleaseFrees), Mutex, SYNCHRONOUS),
        bug("W3", "the key expires with its first reader",
            Shared(SharedBug::FirstReaderSetsExpiry), LeaseSound, SYNCHRONOUS),
        bug("W4", "a reader does not learn the last fence",
            Shared(SharedBug::FenceOfItsOwn), FenceOrder, SYNCHRONOUS),
        bug("W5a", "a reader does not raise the number",
            Shared(SharedBug::FenceOfWriter), FenceOrder, SYNCHRONOUS),
        bug("W5b", "a reader does not raise the number",
            Shared(SharedBug::FenceOfWriter), FenceUnique, Place::Model(reader_and_writer)),
        bug("W6a", "each reader raises the number",
            Shared(SharedBug::EachReaderRaises), HoldOrder, SYNCHRONOUS),
        bug("W6b", "each reader raises the number",
            Shared(SharedBug::EachReaderRaises), HoldOrder, Place::Model(only_readers)),
        bug("W7a", "a poller that joins the queue deletes the key",
            Shared(SharedBug::PollDeletes), Witness, SYNCHRONOUS),
        bug("W7b", "a poller that joins the queue deletes the key",
            Shared(SharedBug::PollDeletes), Witness, Place::Model(poller_and_reader)),
    ]
};
