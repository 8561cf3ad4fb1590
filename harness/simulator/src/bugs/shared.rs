//! Shared locks with a planted bug.

use super::Planted;
use super::registry::{PlantedBug, SYNCHRONOUS, bug};
use crate::check::Invariant;
use crate::session::Sessions;
use crate::shared::{Shared, SharedBug};

#[rustfmt::skip]
const BUGS: [(&str, &str, SharedBug, Invariant); 4] = {
    use Invariant::*;
    use SharedBug::*;
    [
        ("W1", "a reader takes the key of a writer", JoinsWriter, Mutex),
        ("W2", "the first reader that leaves frees the key", FirstReleaseFrees, Mutex),
        ("W3", "the key expires with its first reader", FirstReaderSetsExpiry, LeaseSound),
        ("W4", "a reader does not learn the last fence", FenceOfItsOwn, FenceOrder),
    ]
};

pub(super) fn bugs() -> [PlantedBug; 4] {
    BUGS.map(|(id, text, _, found_by)| bug(id, text, Planted::NONE, found_by, SYNCHRONOUS))
}

/// Returns the readers and writers with the bug that has this id.
pub(super) fn with_bug(id: &str) -> Option<Shared<Sessions>> {
    let &(_, _, bug, _) = BUGS.iter().find(|(other, ..)| *other == id)?;
    Some(Shared { clients: Sessions::default(), bug: Some(bug) })
}
