//! Lists the bugs that can be planted in sessions, to test that the simulator finds them.
//!
//! A session is the layer around the lock that cleans up after an acquire, and explains its errors.
//! `system::session` implements the bugs. Exactly one invariant finds each of them.

use super::registry::{Entry, FaultySystem, SYNCHRONOUS, unique};
use crate::check::Invariant;
use crate::system::session::SessionBug;

/// Each row has an id, a description, the faulty system, the invariant that must find the bug, and
/// where to look. `SYNCHRONOUS` is the simulator, with faults that the lock must tolerate.
#[rustfmt::skip]
pub(super) const BUGS: &[Entry] = {
    use FaultySystem::Session;
    use Invariant::*;
    &[
        unique("S1", "a session does not wait for late replies",
            Session(SessionBug::EndsWhenIdle), NoGhost, SYNCHRONOUS),
        unique("S2", "answers to an earlier question explain an event",
            Session(SessionBug::EarlierAnswers), Api, SYNCHRONOUS),
        unique("S3", "an extension revives a lease whose end was seen",
            Session(SessionBug::Revived), Api, SYNCHRONOUS),
        unique("S4", "a plurality says who holds a lock",
            Session(SessionBug::Plurality), Api, SYNCHRONOUS),
        unique("S5", "an acquire is given up when one node denies access",
            Session(SessionBug::OneDenial), Api, SYNCHRONOUS),
        unique("S6", "an acquire goes on when most nodes deny access",
            Session(SessionBug::NoDenial), Termination, SYNCHRONOUS),
        unique("S7", "releases are repeated whatever they cost",
            Session(SessionBug::CostlyReleases), Termination, SYNCHRONOUS),
        unique("S8", "a release that fails is not repeated",
            Session(SessionBug::OneRelease), NoGhost, SYNCHRONOUS),
    ]
};
