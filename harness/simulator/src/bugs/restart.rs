//! Lists the bugs that can be planted in the doubt about a restarted node (R23 in
//! `docs/protocol.md`), one for each part of the rule.
//!
//! `model::restart` implements them.

use super::registry::Place::Model;
use super::registry::{Entry, bug};
use crate::check::Invariant;
use crate::model::RestartBug;
use crate::model::RestartModel::{Grace, Veto};

pub(super) const BUGS: &[Entry] = &[
    bug("D1", "a holder's key does not veto a majority that needs a restarted node")
        .in_restart(Veto, RestartBug::NoVeto)
        .found_by(Invariant::Mutex, Model(|| Veto.bounds())),
    bug("D2", "a restarted node counts before its holders can learn of the restart")
        .in_restart(Grace, RestartBug::NoGrace)
        .found_by(Invariant::Mutex, Model(|| Grace.bounds())),
    bug("D3", "an attempt counts a vote from before the restart")
        .in_restart(Grace, RestartBug::KeepsVote)
        .found_by(Invariant::Mutex, Model(|| Grace.bounds())),
    bug("D4", "a holder does not renew early after a restart")
        .in_restart(Grace, RestartBug::NoEarlyRenewal)
        .found_by(Invariant::Mutex, Model(|| Grace.bounds())),
];
