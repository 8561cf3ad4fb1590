//! A node whose scripts have a planted bug, to test that the harness finds the bug.
//!
//! [`PlantedNode`] changes a correct [`Cell`] before or after a script runs, or replies in the
//! cell's place.

use redlatch_core::{Fence, Op, Reply, Token};
use redlatch_node::internal::{Cell, is_reservation, reservation};
use redlatch_node::{Key, Notify, WallMillis, no_listener};

use super::NodeBug;
use crate::system::{CoreRequest, Node};

/// The shipped model of a node, with a bug in one operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct PlantedNode {
    bug: NodeBug,
    cell: Cell,
    /// The fence that [`NodeBug::FenceIsWrittenLate`] shows to the checker. It is updated from
    /// `cell.fence` only while there is no key.
    late_fence: u64,
}

impl PlantedNode {
    pub(super) fn new(bug: NodeBug) -> Self {
        Self { bug, cell: Cell::default(), late_fence: 0 }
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
                key.expires_at = key.expires_at.max(now + ttl.millis());
                Some(Reply::Accepted { fence: None })
            }
            (NodeBug::ExtendShortens, Op::Extend { token, ttl }) if is_owner => {
                cell.key = Some(Key { token, expires_at: now + ttl.millis() });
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
            // Delete the key, so that the script finds the lock free.
            (NodeBug::AcquireOverwrites, Op::Acquire { token, .. }) if owner != Some(token) => {
                cell.key = None;
            }
            // A client joins the queue by sending a release with a position.
            (NodeBug::QueueingDeletes, Op::Release { position: Some(_), .. }) => cell.key = None,
            (NodeBug::ReservesWhatIsHeld, Op::Release { .. }) if !cell.queue.is_empty() => {
                cell.key = None;
            }

            // An acquire with a proposal asks for a fence. The script adds 1, so subtract 1 first.
            (NodeBug::AcquireDoesNotRaise, Op::Acquire { proposal: Some(_), .. }) if is_free => {
                cell.fence = cell.fence.saturating_sub(1);
            }
            (NodeBug::ReservationDoesNotRaise, Op::Acquire { proposal: Some(_), .. })
                if has_reservation =>
            {
                cell.fence = cell.fence.saturating_sub(1);
            }

            (NodeBug::ExtendCreates, Op::Extend { token, ttl }) if is_free => {
                cell.key = Some(Key { token, expires_at: now + ttl.millis() });
            }
            (NodeBug::FenceExpires, _) if is_free => cell.fence = 0,
            _ => {}
        }
    }

    /// Changes the data that the correct script has left, and its reply.
    fn after_script(&mut self, fence_before: u64, reply: &mut Reply) {
        match (self.bug, &mut self.cell.key, reply) {
            (NodeBug::FenceNeverRises, _, Reply::Accepted { fence: Some(fence) }) => {
                // Restore the previous fence. The very first fence is kept, because the previous
                // value, 0, is not a valid fence.
                *fence = Fence::new(fence_before).unwrap_or(*fence);
                self.cell.fence = fence.get();
            }
            (NodeBug::ReservationForever, Some(key), _) if is_reservation(&key.token) => {
                key.expires_at = WallMillis::MAX;
            }
            (NodeBug::FenceIsWrittenLate, None, _) => self.late_fence = self.cell.fence,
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
        if self.bug == NodeBug::FenceIsWrittenLate { self.late_fence } else { self.cell.fence }
    }

    fn has_waiters(&self) -> bool {
        self.cell.has_waiters()
    }

    fn drop_key(&mut self) {
        self.cell.drop_key();
        if self.bug == NodeBug::FenceIsWrittenLate {
            self.late_fence = self.cell.fence;
        }
    }

    fn drop_all(&mut self) {
        *self = Self::new(self.bug);
    }
}
