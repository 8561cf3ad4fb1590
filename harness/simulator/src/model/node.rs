//! One Redis node of the model: its data, its clock, and whether it votes.

use std::time::Duration;

use redlatch_core::internal::Waiting;
use redlatch_core::{Op, Proposal, QueuePosition, Reply, Token, Ttl};
use redlatch_node::internal::{Cell, is_reservation, reservation};
use redlatch_node::{Key, Nonce, Notified, WallMillis, no_listener};

use super::bounds::{FOREVER, Keep, MARGIN_MS, MAX_CLIENTS, TICK_MS};
use super::dissect::{Dissector, NODE_EPOCH, TimeFrame};
use crate::system::{CoreRequest, ModelNode};

/// The queue position of every waiter that listens for notifications. All of them have the same
/// position, so the model can choose which waiter to notify first.
pub(crate) const LISTENER_POSITION: QueuePosition = QueuePosition::since_millis(1);
/// The queue position of a poller. Its queue entry has a lifetime of 0 ms, so it expires on the
/// node's next tick. That tick may come before or after any command.
pub(crate) const POLLER_POSITION: QueuePosition = LISTENER_POSITION.of(Waiting::Polls(0));

/// A `max_age` so large that a node's instants are never merged for being old.
const UNLIMITED_AGE: u64 = u64::MAX / 2;
/// A client outside the model, which held the lock before the search begins.
pub(crate) const FOREIGN_CLIENT: u8 = u8::MAX;
const FOREIGN_NONCE: Nonce = [FOREIGN_CLIENT; 16];

/// The waiter that receives a node's notification.
///
/// A release notifies the queued waiters in order until it finds a subscriber, and reserves the key
/// for that waiter. The model does not track subscriptions, so the search tries each possibility.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Subscriber {
    /// No waiter is subscribed, or the request notifies no waiter.
    Absent,
    /// The n-th waiter that the node tries to notify, counted from 1.
    AtTurn(u8),
}

impl Subscriber {
    /// All possibilities, sorted by the number of waiters that they need. Each client queues at
    /// most once, so a node has at most `MAX_CLIENTS` waiters.
    pub(crate) const ALL: [Self; MAX_CLIENTS + 1] =
        [Self::Absent, Self::AtTurn(1), Self::AtTurn(2), Self::AtTurn(3)];
}

/// The stage of a key's lifetime on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KeyStatus {
    Absent,
    /// The key cannot have expired yet on any clock within the drift bounds.
    Guaranteed,
    MayExpire,
}

/// The state of a node. Its wall clock advances until the key may expire, and then stops. The key
/// stays until a step of the model removes it, which covers arbitrarily slow clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NodeState<Node> {
    cell: Node,
    clock: WallMillis,
    /// The ticks until the node votes again; 0 if it is not in quarantine.
    quarantine: u8,
}

impl<Node: ModelNode> NodeState<Node> {
    /// Creates a node without a key, whose fence number is `fence` and whose queue holds `waiters`.
    pub(crate) fn new(cell: Node, fence: u64, waiters: &[Nonce]) -> Self {
        let mut node = Self { cell, clock: NODE_EPOCH, quarantine: 0 };

        // Only a request can set the fence number, so simulate an earlier holder: acquire with
        // `fence` as the proposal, and then drop the key. A `fence` of 0 is not a valid proposal,
        // and leaves the node unchanged.
        if let Ok(proposal) = Proposal::from_unix_micros(fence)
            && let Ok(ttl) = Ttl::from_millis(1)
        {
            let token = Token::new(FOREIGN_NONCE, 1);
            let acquire = Op::Acquire { token, ttl, proposal: Some(proposal) };
            let _ = node.cell.apply(node.clock, &request(&acquire), &mut no_listener);
            node.cell.drop_key();
        }

        // Queue each waiter by sending a release that carries a position. Skip all notifications,
        // so that the release does not reserve the free key.
        for nonce in waiters {
            let join_queue =
                Op::Release { token: reservation(nonce), position: Some(LISTENER_POSITION) };
            let _ = node.cell.apply(node.clock, &request(&join_queue), &mut |_| Notified::Skipped);
        }
        node
    }

    pub(crate) fn has_waiters(&self) -> bool {
        self.cell.has_waiters()
    }

    /// Returns the token in the lock key, if there is a key.
    pub(crate) fn owner(&self) -> Option<Token> {
        self.cell.owner(self.clock)
    }

    /// Returns `true` if the node keeps the key for `token`, alone or among readers.
    pub(crate) fn has(&self, token: &Token) -> bool {
        self.cell.has(self.clock, token)
    }

    pub(crate) fn fence(&self) -> u64 {
        self.cell.fence()
    }

    pub(crate) const fn is_quarantined(&self) -> bool {
        self.quarantine > 0
    }

    /// Returns the node after `op`, and its reply.
    ///
    /// Returns `None` if `subscriber` names the n-th waiter, but the node tries to notify fewer
    /// than n waiters.
    pub(crate) fn apply(&self, op: &Op, subscriber: Subscriber) -> Option<(Self, Reply)> {
        let mut next = *self;
        if self.is_quarantined() && op.takes_key() {
            // A quarantined node notifies no waiter. The value of `remaining` is arbitrary: a lock
            // uses it to time its retry, but the model lets a retry begin at any time.
            let reply = Reply::Quarantined { remaining: Duration::from_millis(TICK_MS) };
            return if subscriber == Subscriber::Absent { Some((next, reply)) } else { None };
        }

        let mut turns_taken = 0;
        let mut notify = |_: &Nonce| {
            turns_taken += 1;
            let is_subscribed = subscriber == Subscriber::AtTurn(turns_taken);
            if is_subscribed { Notified::Delivered } else { Notified::Skipped }
        };
        let reply = match next.cell.apply(self.clock, &request(op), &mut notify) {
            // Discard the key's remaining ttl. A lock uses it to time its retry, but the model lets
            // a retry begin at any time.
            Reply::Rejected { fence, .. } => Reply::Rejected { remaining: None, fence },
            reply @ (Reply::Accepted { .. } | Reply::Unknown | Reply::Quarantined { .. }) => reply,
        };

        match subscriber {
            Subscriber::AtTurn(turn) if turn > turns_taken => None,
            Subscriber::AtTurn(_) | Subscriber::Absent => Some((next, reply)),
        }
    }

    fn key_status(&self) -> KeyStatus {
        // Assume the fastest clock that is allowed, which is ahead by the whole margin for drift,
        // `MARGIN_MS`. Add 1 because Redis keeps a key through its last millisecond.
        let fastest_clock = self.clock + MARGIN_MS + 1;
        match self.owner() {
            None => KeyStatus::Absent,
            // No lease relies on a reservation, so it may expire at any time.
            Some(owner) if is_reservation(&owner) => KeyStatus::MayExpire,
            Some(_) if self.cell.owner(fastest_clock).is_some() => KeyStatus::Guaranteed,
            Some(_) => KeyStatus::MayExpire,
        }
    }

    /// Returns the node one tick later.
    pub(crate) fn tick(&self) -> Self {
        let mut next = *self;
        next.quarantine = match self.quarantine {
            FOREVER => FOREVER,
            ticks => ticks.saturating_sub(1),
        };
        // Stop the clock before the key's expiry time, so that only `expired` removes the key.
        if self.key_status() == KeyStatus::Guaranteed {
            next.clock += TICK_MS;
        }
        next
    }

    /// Returns the node without its key, if the key may expire now. In an untimed model, a key may
    /// always expire.
    pub(crate) fn expired(&self, is_timed: bool) -> Option<Self> {
        match self.key_status() {
            KeyStatus::Absent => None,
            KeyStatus::Guaranteed if is_timed => None,
            KeyStatus::Guaranteed | KeyStatus::MayExpire => {
                let mut next = *self;
                next.cell.drop_key();
                Some(next)
            }
        }
    }

    /// Returns the node after a crash.
    pub(crate) fn crashed(&self, keep: Keep, quarantine_ticks: u8) -> Self {
        let mut next = *self;
        match keep {
            Keep::All => {}
            Keep::Fences => next.cell.drop_key(),
            Keep::Nothing => next.cell.drop_all(),
        }
        next.quarantine = quarantine_ticks;
        next
    }

    /// Returns a canonical form of the node, with clients renamed according to `names`.
    pub(crate) fn canonical_form(&self, names: [u8; MAX_CLIENTS]) -> Vec<u64> {
        let frame = TimeFrame { epoch: NODE_EPOCH, now: self.clock, max_age: UNLIMITED_AGE };
        let mut canonical = Dissector::new(frame, names);
        self.cell.hash(&mut canonical);
        canonical.scalars.push(self.quarantine.into());
        canonical.scalars
    }
}

impl<const WAITERS: usize> NodeState<Cell<WAITERS>> {
    /// Reserves the key. The reservation may expire at any time, even under another token.
    pub(crate) const fn reserve(&mut self, token: Token) {
        self.cell.key = Some(Key { token, expires_at: self.clock });
    }
}

/// Wraps `op` in a request without an id, since nodes ignore ids.
const fn request(op: &Op) -> CoreRequest {
    CoreRequest::new(None, *op)
}
