//! A node's data for one resource, and how Redlatch's scripts change it.

use std::time::Duration;

use redlatch_core::internal::names;
use redlatch_core::{Fence, Op, Proposal, QueuePosition, Reply, Token};

use crate::queue::{Nonce, Notify, Role, WaitQueue};

/// Milliseconds on a node's wall clock, by which Redis expires keys. It may drift and jump.
pub type WallMillis = u64;

/// How long a free key stays reserved for the next waiter, in milliseconds (R18).
pub const RESERVATION_MS: u64 = names::RESERVATION_MS;

/// A node's data for one resource, with room for `W` waiters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Cell<const W: usize = 6> {
    /// The lock key.
    pub key: Option<Key>,
    /// The latest fence; 0 if there is none.
    pub fence: u64,
    /// Clients that wait for the lock.
    pub queue: WaitQueue<W>,
}

/// The value of the lock key, and when it expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Key {
    /// The owner's token, or a [`reservation`] for the next waiter.
    pub token: Token,
    /// The key exists until the wall clock has passed this time: Redis expires a key when
    /// `now > expires_at`.
    pub expires_at: WallMillis,
}

impl Key {
    /// Returns `true` if this key makes the acquire `op` fail. The caller must have checked that
    /// the key has not expired.
    pub(crate) fn rejects(&self, now: WallMillis, op: &Op) -> bool {
        // R22: a holder's repair may overwrite a key that is only reserved for a waiter.
        let overwrites = matches!(op, Op::Repair { .. }) && is_reservation(&self.token);
        self.keeps_out(now, &op.token()) && !overwrites
    }

    /// Returns `true` if this key prevents an acquire with `token`. Does not check whether the key
    /// has expired.
    pub(crate) fn keeps_out(&self, now: WallMillis, token: &Token) -> bool {
        // A reservation lasts `RESERVATION_MS`. If more than that is left, the clock must have been
        // set back since the reservation was made, so ignore the reservation.
        let is_stale = is_reservation(&self.token) && self.expires_at > now + RESERVATION_MS;
        // R18: a waiter may take a key that is reserved for it.
        self.token != *token && self.token != reservation(&token.nonce()) && !is_stale
    }
}

impl<const W: usize> Cell<W> {
    /// Returns the token in the key, unless the key has expired.
    #[must_use]
    pub fn owner(&self, now: WallMillis) -> Option<Token> {
        self.key.filter(|key| now <= key.expires_at).map(|key| key.token)
    }

    /// Runs `op` on this resource alone; see [`apply`].
    pub fn apply(&mut self, now: WallMillis, op: &Op, notify: Notify<'_>) -> Reply {
        apply(std::slice::from_mut(self), now, op, notify)
    }

    /// Deletes the fence once its retention has passed, as Redis does by expiring the fence key
    /// (R15).
    ///
    /// A fence is a timestamp in microseconds, and is kept for `retention` milliseconds after that
    /// time. [`apply`] leaves this step to its callers.
    pub fn expire_fence(&mut self, now: WallMillis, retention: u64) {
        if now > fence_expiry(self.fence, retention) {
            self.fence = 0;
        }
    }

    pub(crate) fn expire(&mut self, now: WallMillis) {
        if self.owner(now).is_none() {
            self.key = None;
        }
        self.queue.expire(now);
    }

    fn set(&mut self, token: Token, expires_at: WallMillis) {
        self.key = Some(Key { token, expires_at });
    }

    /// Returns the key's remaining ttl in milliseconds, like `PTTL`, or 0 if there is no key.
    pub(crate) fn remaining(&self, now: WallMillis) -> u64 {
        self.key.map_or(0, |key| key.expires_at.saturating_sub(now))
    }

    /// Deletes the key if it holds `token` or the token of an earlier attempt. Returns `true` if a
    /// key was deleted.
    pub(crate) fn undo(&mut self, token: &Token) -> bool {
        self.key.take_if(|key| is_released_by(&key.token, token)).is_some()
    }

    /// Adds a waiter to the queue or removes it, and returns the result of [`WaitQueue::join`].
    ///
    /// If the waiter becomes first in the queue while the key is reserved for a poller, this also
    /// deletes that reservation, so that [`hand_over`](Self::hand_over) can reserve the key anew.
    /// Waiters that join concurrently can reach each node in a different order. Moving the
    /// reservation makes all nodes choose the same waiter.
    pub(crate) fn join(
        &mut self,
        now: WallMillis,
        token: &Token,
        position: Option<QueuePosition>,
    ) -> (bool, bool) {
        let (is_queued, was_queued) =
            self.queue.join(now, position, Role::of(token), token.nonce());
        if is_queued
            && let Some(owner) = self.owner(now).filter(is_reservation)
            && self.queue.move_reservation(now, &owner.nonce(), &token.nonce())
        {
            self.key = None;
        }
        (is_queued, was_queued)
    }

    /// If the key is free, reserves it for the first waiter that polls or can be notified (R18).
    pub(crate) fn hand_over(&mut self, now: WallMillis, notify: Notify<'_>) {
        if self.key.is_none()
            && let Some(next) = self.queue.next(now, notify)
        {
            self.set(reservation(&next), now + RESERVATION_MS);
        }
    }
}

pub(crate) const fn reply(is_done: bool) -> Reply {
    if is_done {
        Reply::Accepted { fence: None }
    } else {
        Reply::Rejected { remaining: None, fence: None }
    }
}

/// Corrects the fence that an acquire proposes (R15). The proposal is a timestamp: if it is more
/// than `PROPOSAL_TOLERANCE_US` from the node's time, `now`, it is replaced with that time.
///
/// [`apply`] leaves this step to its callers, so that a model checker can try fences without
/// clocks.
#[must_use]
pub fn correct_proposal(now: WallMillis, mut op: Op) -> Op {
    if let Op::Acquire { proposal: Some(proposal), .. } = &mut op {
        let micros = now * 1_000;
        if proposal.fence().get().abs_diff(micros) > names::PROPOSAL_TOLERANCE_US {
            *proposal = Proposal::from_unix_micros(micros).unwrap_or(*proposal);
        }
    }
    op
}

/// Runs `op` atomically on resources that are locked together, as the scripts do. If a release
/// reserves a key for a listening waiter, `notify` is called for that waiter.
pub fn apply<const W: usize>(
    cells: &mut [Cell<W>],
    now: WallMillis,
    op: &Op,
    notify: Notify<'_>,
) -> Reply {
    if let Op::Peek { .. } = op {
        return reply(true);
    }
    for cell in &mut *cells {
        cell.expire(now);
    }
    let is_held_by = |token| cells.iter().all(|cell| cell.owner(now) == Some(token));
    match *op {
        Op::Acquire { ttl, proposal, .. } => {
            let proposal = proposal.map_or(0, |proposal| proposal.fence().get());
            acquire(cells, now, op, ttl.millis(), proposal)
        }
        Op::Repair { ttl, .. } => acquire(cells, now, op, ttl.millis(), 0),
        Op::Seal { token, fence } if is_held_by(token) => {
            Reply::Accepted { fence: Fence::new(raise_fences(cells, fence.get())) }
        }
        Op::Extend { token, ttl, .. } if is_held_by(token) => {
            for key in cells.iter_mut().filter_map(|cell| cell.key.as_mut()) {
                key.expires_at = key.expires_at.max(now + ttl.millis());
            }
            Reply::Accepted { fence: None }
        }
        Op::Seal { .. } | Op::Extend { .. } | Op::Peek { .. } => reply(false),
        Op::Mark { token, ttl, is_fill } => reply(cells.iter_mut().all(|cell| {
            let owner = cell.owner(now);
            let is_stored = owner == (!is_fill).then_some(token);
            if is_stored {
                cell.set(token.done(), now + ttl.millis());
            }
            is_stored || !is_fill && owner == Some(token.done())
        })),
        Op::Replace { token, old } => {
            let keys = cells.iter_mut().filter_map(|cell| cell.key.as_mut());
            let mut is_replaced = false;
            for key in keys.filter(|key| old.matches(Some(key.token))) {
                key.token = token;
                is_replaced = true;
            }
            reply(is_replaced)
        }
        Op::Release { token, position } => {
            let mut is_done = true;
            for cell in cells {
                let is_deleted = cell.undo(&token);
                is_done &= cell.join(now, &token, position).0 || is_deleted;
                cell.hand_over(now, notify);
            }
            reply(is_done)
        }
    }
}

/// Runs an acquire. A `proposal` of 0 means that the client wants no fence, in which case the
/// script neither reads nor reports fences.
fn acquire<const W: usize>(
    cells: &mut [Cell<W>],
    now: WallMillis,
    op: &Op,
    ttl: u64,
    proposal: u64,
) -> Reply {
    let token = op.token();
    let mine = cells.iter().filter(|cell| cell.owner(now) == Some(token)).count();
    let taken = |cell: &&Cell<W>| cell.key.is_some_and(|key| key.rejects(now, op));
    let remaining = cells.iter().filter(taken).map(|cell| cell.remaining(now)).max();
    let is_mine = mine == cells.len();
    let latest = cells.iter().map(|cell| cell.fence).max().unwrap_or(0);
    if remaining.is_some() || (mine > 0 && !is_mine) {
        return Reply::Rejected {
            remaining: Some(Duration::from_millis(remaining.unwrap_or(0))),
            fence: Fence::new(latest).filter(|_| proposal > 0),
        };
    }
    let fence = match proposal {
        0 => None,
        _ if is_mine && latest > 0 => Fence::new(latest),
        // R15: each new owner gets a higher fence.
        _ => Fence::new(raise_fences(cells, proposal.max(latest + 1))),
    };
    if !is_mine {
        for cell in cells {
            cell.set(token, now + ttl);
        }
    }
    Reply::Accepted { fence }
}

/// Returns when `fence` expires. A fence is a timestamp in microseconds, and the node keeps it for
/// `retention` milliseconds after that time.
pub(crate) const fn fence_expiry(fence: u64, retention: u64) -> WallMillis {
    (fence / 1_000).saturating_add(retention)
}

/// Sets every cell's fence to the same value, and returns that value. It is the largest of `fence`
/// and the cells' current fences.
fn raise_fences<const W: usize>(cells: &mut [Cell<W>], fence: u64) -> u64 {
    let fence = cells.iter().map(|cell| cell.fence).fold(fence, u64::max);
    for cell in cells {
        cell.fence = fence;
    }
    fence
}

/// Returns the token that reserves a key for the waiter with this nonce. Its attempt number is 0,
/// which no real attempt has, so no client owns a reserved key.
#[must_use]
pub const fn reservation(nonce: &Nonce) -> Token {
    Token::new(*nonce, 0)
}

/// Returns `true` if `token` only reserves a key for a waiter.
#[must_use]
pub const fn is_reservation(token: &Token) -> bool {
    token.attempt() == 0
}

/// Returns `true` if a release of the token `released` deletes a key that holds the token `owner`.
/// The nonces must be equal, and `owner` must be from the same attempt or an earlier one.
pub(crate) fn is_released_by(owner: &Token, released: &Token) -> bool {
    owner.nonce() == released.nonce() && owner.attempt() <= released.attempt()
}
