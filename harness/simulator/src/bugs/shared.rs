//! Lists the bugs that can be planted in reader-writer locks, to test that the harness finds them.
//!
//! `system::shared` implements them. A bug has two entries, `a` and `b`, if both the simulator and
//! the model checker must find it.

use super::Planted;
use super::registry::{Place, PlantedBug, SYNCHRONOUS, bug};
use crate::check::Invariant;
use crate::model::{only_readers, poller_and_reader, reader_and_writer};
use crate::system::shared::SharedBug;

/// A bug, and how the harness finds it.
struct Entry {
    id: &'static str,
    description: &'static str,
    bug: SharedBug,
    found_by: Invariant,
    place: Place,
}

const BUGS: &[Entry] = &[
    Entry {
        id: "W1",
        description: "a reader takes the key of a writer",
        bug: SharedBug::JoinsWriter,
        found_by: Invariant::Mutex,
        place: SYNCHRONOUS,
    },
    Entry {
        id: "W2",
        description: "the first reader that leaves frees the key",
        bug: SharedBug::FirstReleaseFrees,
        found_by: Invariant::Mutex,
        place: SYNCHRONOUS,
    },
    Entry {
        id: "W3",
        description: "the key expires with its first reader",
        bug: SharedBug::FirstReaderSetsExpiry,
        found_by: Invariant::LeaseSound,
        place: SYNCHRONOUS,
    },
    Entry {
        id: "W4",
        description: "a reader does not learn the last fence",
        bug: SharedBug::FenceOfItsOwn,
        found_by: Invariant::FenceOrder,
        place: SYNCHRONOUS,
    },
    Entry {
        id: "W5a",
        description: "a reader does not raise the number",
        bug: SharedBug::FenceOfWriter,
        found_by: Invariant::FenceOrder,
        place: SYNCHRONOUS,
    },
    Entry {
        id: "W5b",
        description: "a reader does not raise the number",
        bug: SharedBug::FenceOfWriter,
        found_by: Invariant::FenceUnique,
        place: Place::Model(reader_and_writer),
    },
    Entry {
        id: "W6a",
        description: "each reader raises the number",
        bug: SharedBug::EachReaderRaises,
        found_by: Invariant::HoldOrder,
        place: SYNCHRONOUS,
    },
    Entry {
        id: "W6b",
        description: "each reader raises the number",
        bug: SharedBug::EachReaderRaises,
        found_by: Invariant::HoldOrder,
        place: Place::Model(only_readers),
    },
    Entry {
        id: "W7a",
        description: "a poller that joins the queue deletes the key",
        bug: SharedBug::PollDeletes,
        found_by: Invariant::Witness,
        place: SYNCHRONOUS,
    },
    Entry {
        id: "W7b",
        description: "a poller that joins the queue deletes the key",
        bug: SharedBug::PollDeletes,
        found_by: Invariant::Witness,
        place: Place::Model(poller_and_reader),
    },
];

/// Describes these bugs. A `Planted` system cannot contain them, so the runner uses `find`.
pub(super) fn bugs() -> Vec<PlantedBug> {
    let mut bugs = Vec::new();
    for entry in BUGS {
        bugs.push(bug(entry.id, entry.description, Planted::NONE, entry.found_by, entry.place));
    }
    bugs
}

/// Returns the bug that has this id.
pub(super) fn find(id: &str) -> Option<SharedBug> {
    let entry = BUGS.iter().find(|entry| entry.id == id)?;
    Some(entry.bug)
}
