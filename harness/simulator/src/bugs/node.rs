//! A node whose scripts have a planted bug, to test that the harness finds the bug.
//!
//! A [`Cell`] is the correct model of one lock on one node: its key, its fence number and its queue
//! of waiters. [`PlantedNode`] changes a cell before or after a script runs, or answers in its
//! place. A *reservation* is a key that a node keeps for the next waiter.

use redlatch_core::{Fence, Op, Reply, Token};
use redlatch_node::{Cell, Key, Notify, WallMillis, is_reservation, no_listener, reservation};

use super::Planted;
use super::registry::{
    KEEP_ALL_REQUESTS, Place, PlantedBug, SYNCHRONOUS, bug, faulty_nodes, fencing, one_client,
    queueing, unique,
};
use crate::check::Invariant;
use crate::model::Bounds;
use crate::system::{CoreRequest, Node};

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
pub(super) const BUGS: &[PlantedBug] = {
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
            node(N::SealDoesNotCompare), FenceUnique, Model(|| fencing(KEEP_ALL_REQUESTS, [0; 5]))),
        bug("M23", "a new owner does not raise the number",
            node(N::AcquireDoesNotRaise), FenceUnique,
            Model(|| fencing(KEEP_ALL_REQUESTS, [0; 5]))),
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
            Model(|| Bounds { queues: true, ..fencing(KEEP_ALL_REQUESTS, [0; 5]) })),
        bug("Q7", "a release reserves a key that another client holds",
            node(N::ReservesWhatIsHeld), Witness, Model(queueing)),
        unique("X2", "the fence number is written when the key goes",
            node(N::FenceIsWrittenLate), FenceWitness, SYNCHRONOUS),
        unique("X9", "acquire rejects the owner of the key, for a while",
            node(N::AcquireRejectsOwner), Progress, SYNCHRONOUS),
    ]
};

const fn node(bug: NodeBug) -> Planted {
    Planted::node(bug)
}

/// The shipped model of a node, with a bug in one operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct PlantedNode {
    bug: NodeBug,
    cell: Cell,
    /// The fence that [`NodeBug::FenceIsWrittenLate`] has stored.
    written: u64,
}

impl PlantedNode {
    pub(super) fn new(bug: NodeBug) -> Self {
        Self { bug, cell: Cell::default(), written: 0 }
    }

    /// Runs a faulty script in place of the correct one; `None` if the bug has none for `op`.
    fn run_faulty_script(&mut self, now: WallMillis, op: &Op) -> Option<Reply> {
        let cell = &mut self.cell;
        let owner = cell.owner(now);
        let is_owner = owner == Some(op.token());
        let has_reservation = owner == Some(reservation(&op.token().nonce()));

        match (self.bug, *op) {
            (NodeBug::AcquireRejectsOwner, Op::Acquire { .. }) if is_owner => {
                Some(Reply::Rejected { remaining: None, fence: None })
            }
            (NodeBug::ReservationIsYes, Op::Acquire { .. }) if has_reservation => {
                Some(Reply::Accepted { fence: Fence::new(cell.fence) })
            }

            (NodeBug::SealDoesNotCompare, Op::Seal { fence, .. }) => {
                cell.fence = cell.fence.max(fence.get());
                Some(Reply::Accepted { fence: Fence::new(cell.fence) })
            }
            (NodeBug::SealStoresNothing, Op::Seal { fence, .. }) if is_owner => {
                Some(Reply::Accepted { fence: Some(fence) })
            }

            (NodeBug::ExtendDoesNotCompare, Op::Extend { ttl, .. }) if owner.is_some() => {
                let key = cell.key.as_mut()?;
                key.expires_at = key.expires_at.max(now + u64::from(ttl.as_millis()));
                Some(Reply::Accepted { fence: None })
            }
            (NodeBug::ExtendShortens, Op::Extend { token, ttl }) if is_owner => {
                cell.key = Some(Key { token, expires_at: now + u64::from(ttl.as_millis()) });
                Some(Reply::Accepted { fence: None })
            }

            (NodeBug::ReleaseDoesNotCompare, Op::Release { .. }) => {
                cell.key = None;
                Some(Reply::Accepted { fence: None })
            }
            (NodeBug::ReleaseKeepsTheKey, Op::Release { .. }) => {
                let key = cell.key;
                let reply = cell.apply(now, op, &mut no_listener);
                cell.key = key;
                Some(reply)
            }
            _ => None,
        }
    }

    /// Changes the data, so that the correct script then does the wrong thing.
    fn before_script(&mut self, now: WallMillis, op: &Op) {
        let cell = &mut self.cell;
        let owner = cell.owner(now);
        let is_free = owner.is_none();
        let has_reservation = owner == Some(reservation(&op.token().nonce()));

        match (self.bug, *op) {
            // The script finds the lock free.
            (NodeBug::AcquireOverwrites, Op::Acquire { token, .. }) if owner != Some(token) => {
                cell.key = None;
            }
            (NodeBug::QueueingDeletes, Op::Release { position: Some(_), .. }) => cell.key = None,
            (NodeBug::ReservesWhatIsHeld, Op::Release { .. }) if !cell.queue.is_empty() => {
                cell.key = None;
            }

            // The script's increment only restores the fence.
            (NodeBug::AcquireDoesNotRaise, Op::Acquire { proposal: Some(_), .. }) if is_free => {
                cell.fence = cell.fence.saturating_sub(1);
            }
            (NodeBug::ReservationDoesNotRaise, Op::Acquire { proposal: Some(_), .. })
                if has_reservation =>
            {
                cell.fence = cell.fence.saturating_sub(1);
            }

            (NodeBug::ExtendCreates, Op::Extend { token, ttl }) if is_free => {
                cell.key = Some(Key { token, expires_at: now + u64::from(ttl.as_millis()) });
            }
            (NodeBug::FenceExpires, _) if is_free => cell.fence = 0,
            _ => {}
        }
    }

    /// Changes the data that the correct script has left, and its reply.
    fn after_script(&mut self, fence_before: u64, reply: &mut Reply) {
        match (self.bug, &mut self.cell.key, reply) {
            (NodeBug::FenceNeverRises, _, Reply::Accepted { fence: Some(fence) }) => {
                *fence = Fence::new(fence_before).unwrap_or(*fence);
                self.cell.fence = fence.get();
            }
            (NodeBug::ReservationForever, Some(key), _) if is_reservation(&key.token) => {
                key.expires_at = WallMillis::MAX;
            }
            (NodeBug::FenceIsWrittenLate, None, _) => self.written = self.cell.fence,
            _ => {}
        }
    }
}

impl Node for PlantedNode {
    type Request = CoreRequest;

    fn apply(&mut self, now: WallMillis, request: &CoreRequest, notify: Notify<'_>) -> Reply {
        if let Some(reply) = self.run_faulty_script(now, &request.op) {
            return reply;
        }

        self.before_script(now, &request.op);
        let fence_before = self.cell.fence;
        let mut reply = self.cell.apply(now, &request.op, notify);
        self.after_script(fence_before, &mut reply);
        reply
    }

    fn expire_fence(&mut self, now: WallMillis) {
        Node::expire_fence(&mut self.cell, now);
    }

    fn owner(&self, now: WallMillis) -> Option<Token> {
        self.cell.owner(now)
    }

    fn remaining_ms(&self, now: WallMillis) -> Option<u64> {
        self.cell.remaining_ms(now)
    }

    fn fence(&self) -> u64 {
        if self.bug == NodeBug::FenceIsWrittenLate { self.written } else { self.cell.fence }
    }

    fn has_waiters(&self) -> bool {
        self.cell.has_waiters()
    }

    fn drop_key(&mut self) {
        self.cell.drop_key();
        if self.bug == NodeBug::FenceIsWrittenLate {
            self.written = self.cell.fence;
        }
    }

    fn drop_all(&mut self) {
        *self = Self::new(self.bug);
    }
}
