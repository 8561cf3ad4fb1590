//! Lists the bugs that can be planted in a node's scripts, to test that the harness finds them.
//!
//! `planted_node` implements them. `models` describes the small worlds in which the model checker
//! looks for the bugs.

use super::models::{
    FENCES_AT_ZERO, KEEP_ALL_REQUESTS, faulty_nodes, fencing, one_client, queueing,
};
use super::registry::Place::Model;
use super::registry::{Entry, SYNCHRONOUS_SIMULATION, bug};
use crate::check::Invariant;
use crate::model::Bounds;

/// A bug in a node's scripts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum NodeBug {
    /// No bug in the node.
    None,
    /// Acquire takes the key from its owner.
    AcquireOverwrites,
    /// Acquire does not raise the fence when the key gets a new owner.
    AcquireDoesNotRaise,
    /// Acquire rejects the owner of the key.
    AcquireRejectsOwner,
    /// No operation raises an existing fence.
    FenceNeverRises,
    /// Seal raises the fence without checking the owner.
    SealDoesNotCompare,
    /// Seal reports the new fence, but does not store it.
    SealStoresNothing,
    /// Extend resets the key's ttl without checking the owner.
    ExtendDoesNotCompare,
    /// Extend sets the ttl even if that shortens it. This is harmless as long as all commands
    /// request the same ttl.
    ExtendShortens,
    /// Extend creates the key if it has expired.
    ExtendCreates,
    /// Release deletes the key without checking the owner.
    ReleaseDoesNotCompare,
    /// Release reports that the key is deleted, but keeps it.
    ReleaseKeepsTheKey,
    /// The fence is deleted together with the key.
    FenceExpires,
    /// The fence is stored when the key is deleted, and not before.
    FenceIsWrittenLate,
    /// An acquire of a key that is reserved for the client succeeds, and changes nothing.
    ReservationIsYes,
    /// The fence is not raised when a client takes the key that is reserved for it.
    ReservationDoesNotRaise,
    /// The reservation of a key never expires.
    ReservationForever,
    /// A client that joins the queue deletes the holder's key.
    QueueingDeletes,
    /// Release reserves the key for the next waiter, even if another client owns it.
    ReservesWhatIsHeld,
}

pub(super) const BUGS: &[Entry] = &[
    bug("M05", "acquire overwrites")
        .in_nodes(NodeBug::AcquireOverwrites)
        .found_by(Invariant::Witness, Model(faulty_nodes)),
    bug("M06", "release does not compare")
        .in_nodes(NodeBug::ReleaseDoesNotCompare)
        .found_only_by(Invariant::Witness, Model(faulty_nodes)),
    bug("M15", "extend does not compare")
        .in_nodes(NodeBug::ExtendDoesNotCompare)
        .found_by(Invariant::Witness, Model(|| Bounds { extensions: 1, ..faulty_nodes() })),
    bug("M20", "seal does not compare")
        .in_nodes(NodeBug::SealDoesNotCompare)
        .found_only_by(Invariant::FenceUnique, Model(fencing_on_faulty_nodes)),
    bug("M23", "a new owner does not raise the number")
        .in_nodes(NodeBug::AcquireDoesNotRaise)
        .found_by(Invariant::FenceUnique, Model(fencing_on_faulty_nodes)),
    bug("L2", "acquire rejects the owner of the key")
        .in_nodes(NodeBug::AcquireRejectsOwner)
        .found_by(Invariant::Progress, Model(one_client_with_duplicate_request)),
    bug("Q2", "a client is told that it has the key that is reserved for it")
        .in_nodes(NodeBug::ReservationIsYes)
        .found_by(Invariant::Witness, Model(queueing)),
    bug("Q3", "a client that joins the queue deletes the key")
        .in_nodes(NodeBug::QueueingDeletes)
        .found_by(Invariant::Witness, SYNCHRONOUS_SIMULATION),
    bug("Q4", "the reservation of a key never expires")
        .in_nodes(NodeBug::ReservationForever)
        .found_by(Invariant::NoGhost, SYNCHRONOUS_SIMULATION),
    bug("Q5", "the fence is not raised when a reserved key is taken")
        .in_nodes(NodeBug::ReservationDoesNotRaise)
        .found_by(Invariant::FenceUnique, Model(fencing_with_queues)),
    bug("Q7", "a release reserves a key that another client holds")
        .in_nodes(NodeBug::ReservesWhatIsHeld)
        .found_by(Invariant::Witness, Model(queueing)),
    bug("X2", "the fence number is written when the key goes")
        .in_nodes(NodeBug::FenceIsWrittenLate)
        .found_only_by(Invariant::FenceWitness, SYNCHRONOUS_SIMULATION),
    bug("X9", "acquire rejects the owner of the key, for a while")
        .in_nodes(NodeBug::AcquireRejectsOwner)
        .found_only_by(Invariant::Progress, SYNCHRONOUS_SIMULATION),
];

fn one_client_with_duplicate_request() -> Bounds {
    Bounds { requests_twice: 1, ..one_client(Invariant::Progress) }
}

fn fencing_on_faulty_nodes() -> Bounds {
    fencing(KEEP_ALL_REQUESTS, FENCES_AT_ZERO)
}

fn fencing_with_queues() -> Bounds {
    Bounds { queues: true, ..fencing_on_faulty_nodes() }
}
