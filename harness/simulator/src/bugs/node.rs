//! Lists the bugs that can be planted in a node's scripts, to test that the harness finds them.
//!
//! `planted_node` implements them. A *seal* is the second round of an acquire, which raises the
//! nodes to one fence. A *reservation* is a key that a node keeps for the next waiter.
//! `models` describes the small worlds in which the model checker looks for the bugs.

use super::Planted;
use super::models::{
    FENCES_AT_ZERO, KEEP_ALL_REQUESTS, faulty_nodes, fencing, one_client, queueing,
};
use super::registry::{Entry, FaultySystem, Place, SYNCHRONOUS, bug, unique};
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
    /// No operation raises the fence, once there is one.
    FenceNeverRises,
    /// Seal raises the fence for any client.
    SealDoesNotCompare,
    /// Seal reports the new fence, and does not store it.
    SealStoresNothing,
    /// Extend prolongs the key for any client.
    ExtendDoesNotCompare,
    /// Extend sets the ttl even if that shortens it. This is harmless as long as all commands ask
    /// for the same ttl.
    ExtendShortens,
    /// Extend creates the key if it has expired.
    ExtendCreates,
    /// Release deletes the key for any client.
    ReleaseDoesNotCompare,
    /// Release reports that the key is deleted, and keeps it.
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
    /// A client that joins the queue deletes the key of its owner.
    QueueingDeletes,
    /// Release reserves the key for the next waiter, even if another client owns it.
    ReservesWhatIsHeld,
}

/// Each row has an id, a description, the faulty system, the invariant that must find the bug, and
/// where to look: in a small model, or in the simulator. No other invariant finds a `unique` bug.
#[rustfmt::skip]
pub(super) const BUGS: &[Entry] = {
    use Invariant::*;
    use NodeBug as N;
    use Place::*;
    &[
        bug("M05", "acquire overwrites", node(N::AcquireOverwrites), Witness, Model(faulty_nodes)),
        unique("M06", "release does not compare",
            node(N::ReleaseDoesNotCompare), Witness, Model(faulty_nodes)),
        bug("M15", "extend does not compare",
            node(N::ExtendDoesNotCompare), Witness,
            Model(|| Bounds { extensions: 1, ..faulty_nodes() })),
        unique("M20", "seal does not compare",
            node(N::SealDoesNotCompare), FenceUnique,
            Model(|| fencing(KEEP_ALL_REQUESTS, FENCES_AT_ZERO))),
        bug("M23", "a new owner does not raise the number",
            node(N::AcquireDoesNotRaise), FenceUnique,
            Model(|| fencing(KEEP_ALL_REQUESTS, FENCES_AT_ZERO))),
        bug("L2", "acquire rejects the owner of the key",
            node(N::AcquireRejectsOwner), Progress,
            Model(|| Bounds { requests_twice: 1, ..one_client(Invariant::Progress) })),
        bug("Q2", "a client is told that it has the key that is reserved for it",
            node(N::ReservationIsYes), Witness, Model(queueing)),
        bug("Q3", "a client that joins the queue deletes the key",
            node(N::QueueingDeletes), Witness, SYNCHRONOUS),
        bug("Q4", "the reservation of a key never expires",
            node(N::ReservationForever), NoGhost, SYNCHRONOUS),
        bug("Q5", "the fence is not raised when a reserved key is taken",
            node(N::ReservationDoesNotRaise), FenceUnique,
            Model(|| Bounds { queues: true, ..fencing(KEEP_ALL_REQUESTS, FENCES_AT_ZERO) })),
        bug("Q7", "a release reserves a key that another client holds",
            node(N::ReservesWhatIsHeld), Witness, Model(queueing)),
        unique("X2", "the fence number is written when the key goes",
            node(N::FenceIsWrittenLate), FenceWitness, SYNCHRONOUS),
        unique("X9", "acquire rejects the owner of the key, for a while",
            node(N::AcquireRejectsOwner), Progress, SYNCHRONOUS),
    ]
};

const fn node(bug: NodeBug) -> FaultySystem {
    FaultySystem::Exclusive(Planted::node(bug))
}
