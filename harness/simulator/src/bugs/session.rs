//! Lists the bugs that can be planted in sessions, to test that the simulator finds them.
//!
//! `system::session` implements the bugs. Exactly one invariant finds each of them.

use super::registry::{Entry, SYNCHRONOUS_SIMULATION, bug};
use crate::check::Invariant;
use crate::system::session::SessionBug;

pub(super) const BUGS: &[Entry] = &[
    bug("S1", "a session does not wait for late replies")
        .in_session(SessionBug::EndsWhenIdle)
        .found_only_by(Invariant::NoGhost, SYNCHRONOUS_SIMULATION),
    bug("S2", "answers to an earlier question explain an event")
        .in_session(SessionBug::EarlierAnswers)
        .found_only_by(Invariant::Api, SYNCHRONOUS_SIMULATION),
    bug("S3", "an extension revives a lease whose end was seen")
        .in_session(SessionBug::Revived)
        .found_only_by(Invariant::Api, SYNCHRONOUS_SIMULATION),
    bug("S4", "a plurality says who holds a lock")
        .in_session(SessionBug::Plurality)
        .found_only_by(Invariant::Api, SYNCHRONOUS_SIMULATION),
    bug("S5", "an acquire is given up when one node denies access")
        .in_session(SessionBug::OneDenial)
        .found_only_by(Invariant::Api, SYNCHRONOUS_SIMULATION),
    bug("S6", "an acquire goes on when most nodes deny access")
        .in_session(SessionBug::NoDenial)
        .found_only_by(Invariant::Termination, SYNCHRONOUS_SIMULATION),
    bug("S7", "releases are repeated whatever they cost")
        .in_session(SessionBug::CostlyReleases)
        .found_only_by(Invariant::Termination, SYNCHRONOUS_SIMULATION),
    bug("S8", "a release that fails is not repeated")
        .in_session(SessionBug::OneRelease)
        .found_only_by(Invariant::NoGhost, SYNCHRONOUS_SIMULATION),
    bug("S9", "one rejection makes an outage a busy lock")
        .in_session(SessionBug::OneRejection)
        .found_only_by(Invariant::Api, SYNCHRONOUS_SIMULATION),
];
