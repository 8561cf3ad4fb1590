//! Lists the bugs that can be planted in the repair of a held lock (R22 in `docs/protocol.md`).
//!
//! `model::repair` implements them.

use super::registry::Place::Model;
use super::registry::{Entry, bug};
use crate::check::Invariant;
use crate::model::RepairBug;
use crate::model::RepairModel::{
    Alone, Guarded, Revoked, RevokedAndHandedOver, RevokedBesideStandby, Unguarded,
};

pub(super) const BUGS: &[Entry] = &[
    // The reply to a repair does not promise that the key lives for another ttl: a second repair
    // finds the first repair's token, and is accepted without extending the key.
    bug("P1", "the reply to a repair counts as a promise")
        .in_repair(Alone, RepairBug::ReplyIsPromise)
        .found_by(Invariant::Witness, Model(|| Alone.bounds())),
    bug("P2", "without probation, a repair hides that a rival has held the lock")
        .in_repair(Unguarded, RepairBug::NoProbation)
        .found_by(Invariant::Api, Model(|| Unguarded.bounds())),
    bug("P3", "without probation, a repair undoes a revocation")
        .in_repair(Revoked, RepairBug::NoProbation)
        .found_by(Invariant::Api, Model(|| Revoked.bounds())),
    bug("P4", "a revoker looks only once, and misses a repaired node")
        .in_repair(Revoked, RepairBug::RevokerLooksOnce)
        .found_by(Invariant::Api, Model(|| Revoked.bounds())),
    bug("P5", "a repair takes another client's key")
        .in_repair(Guarded, RepairBug::TakesAnyKey)
        .found_by(Invariant::Witness, Model(|| Guarded.bounds())),
    bug("P6", "a revoker replaces a standby's reservation, and misses the repair that follows")
        .in_repair(RevokedBesideStandby, RepairBug::RevokerTrustsReplaced)
        .found_by(Invariant::Api, Model(|| RevokedBesideStandby.bounds())),
    bug("P7", "an adopter counts a node on probation")
        .in_repair(RevokedAndHandedOver, RepairBug::AdopterCountsAll)
        .found_by(Invariant::Api, Model(|| RevokedAndHandedOver.bounds())),
    bug("P8", "an adopter with other addresses puts the wrong node on probation")
        .in_repair(RevokedAndHandedOver, RepairBug::AdopterGuesses)
        .found_by(Invariant::Api, Model(|| RevokedAndHandedOver.bounds())),
];
