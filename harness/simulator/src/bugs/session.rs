//! Lists the bugs that can be planted in sessions, to test that the simulator finds them.
//!
//! A session is the layer around the lock that cleans up after an acquire, and explains its errors.
//! `system::session` implements the bugs. Exactly one invariant finds each of them.

use super::Planted;
use super::registry::{PlantedBug, SYNCHRONOUS, unique};
use crate::check::Invariant;
use crate::system::session::SessionBug;

/// A bug, and how the harness finds it.
struct Entry {
    id: &'static str,
    description: &'static str,
    bug: SessionBug,
    found_by: Invariant,
}

const BUGS: &[Entry] = &[
    Entry {
        id: "S1",
        description: "a session does not wait for late replies",
        bug: SessionBug::EndsWhenIdle,
        found_by: Invariant::NoGhost,
    },
    Entry {
        id: "S2",
        description: "answers to an earlier question explain an event",
        bug: SessionBug::EarlierAnswers,
        found_by: Invariant::Api,
    },
    Entry {
        id: "S3",
        description: "an extension revives a lease whose end was seen",
        bug: SessionBug::Revived,
        found_by: Invariant::Api,
    },
    Entry {
        id: "S4",
        description: "a plurality says who holds a lock",
        bug: SessionBug::Plurality,
        found_by: Invariant::Api,
    },
    Entry {
        id: "S5",
        description: "an acquire is given up when one node denies access",
        bug: SessionBug::OneDenial,
        found_by: Invariant::Api,
    },
    Entry {
        id: "S6",
        description: "an acquire goes on when most nodes deny access",
        bug: SessionBug::NoDenial,
        found_by: Invariant::Termination,
    },
    Entry {
        id: "S7",
        description: "releases are repeated whatever they cost",
        bug: SessionBug::CostlyReleases,
        found_by: Invariant::Termination,
    },
    Entry {
        id: "S8",
        description: "a release that fails is not repeated",
        bug: SessionBug::OneRelease,
        found_by: Invariant::NoGhost,
    },
];

/// Describes these bugs. A `Planted` system cannot contain them, so the runner uses `find`.
pub(super) fn bugs() -> Vec<PlantedBug> {
    let mut bugs = Vec::new();
    for entry in BUGS {
        bugs.push(unique(entry.id, entry.description, Planted::NONE, entry.found_by, SYNCHRONOUS));
    }
    bugs
}

/// Returns the bug that has this id.
pub(super) fn find(id: &str) -> Option<SessionBug> {
    let entry = BUGS.iter().find(|entry| entry.id == id)?;
    Some(entry.bug)
}
