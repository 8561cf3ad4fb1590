//! The readers of a shared lock (R19).

use std::hash::{Hash, Hasher};
use std::time::Duration;

use redlatch_core::wire::names;
use redlatch_core::{Fence, Op, QueuePosition, Reply, Token};

use crate::cell::{
    Cell, Key, RESERVATION_MS, WallMillis, apply_except, is_released_by, is_reservation,
    reservation,
};
use crate::queue::{Notified, Notify, Role};

/// How long new readers are kept out after a writer has last asked. Edge workers ask every 5 s.
pub const WANTED_MS: u64 = names::WANTED_MS;

const ACCEPTED: Reply = Reply::Accepted { fence: None };
const REJECTED: Reply = Reply::Rejected { remaining: None, fence: None };

/// The readers of a lock, which a node stores beside its [`Cell`]. Unlike Redis, it rejects
/// more than `R` readers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Readers<const R: usize> {
    /// Readers, and reservations for readers.
    entries: [Option<Key>; R],
    wanted_until: Option<WallMillis>,
}

impl<const R: usize> Default for Readers<R> {
    fn default() -> Self {
        Self { entries: [None; R], wanted_until: None }
    }
}

impl<const R: usize> Hash for Readers<R> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.entries.iter().flatten().for_each(|entry| entry.hash(state));
        self.wanted_until.hash(state);
    }
}

impl<const R: usize> Readers<R> {
    /// Returns the readers and reservations that have not expired. They count only while the key
    /// holds [`Token::READERS`].
    pub fn iter(&self, now: WallMillis) -> impl Iterator<Item = Key> {
        self.entries.iter().flatten().copied().filter(move |entry| now <= entry.expires_at)
    }

    /// Runs the `op` of a reader or of a writer.
    pub fn apply<const W: usize>(
        &mut self,
        cell: &mut Cell<W>,
        now: WallMillis,
        op: &Op,
        notify: Notify<'_>,
    ) -> Reply {
        cell.expire(now);
        let (token, is_read) = (op.token(), cell.owner(now) == Some(Token::READERS));
        if !token.is_shared() {
            if let Op::Release { position, .. } = op {
                self.note_writer(cell, now, token, position.is_some());
            }
            let except = self.wanted(now).map(|_| Role::Reader);
            return apply_except(std::slice::from_mut(cell), now, op, except, notify);
        }
        self.remove(|entry| !is_read || entry.expires_at < now);
        match (*op, self.entries.iter_mut().flatten().find(|entry| entry.token == token)) {
            (Op::Acquire { ttl, proposal, .. }, entry) => {
                let reader = Key { token, expires_at: now + ttl.millis() };
                if entry.is_none()
                    && let Err(left) = self.admit(cell, now, reader)
                {
                    let fence = proposal.and(Fence::new(cell.fence));
                    return Reply::Rejected { remaining: Some(Duration::from_millis(left)), fence };
                }
                if let Some(proposal) = proposal.filter(|_| cell.fence == 0) {
                    cell.fence = proposal.fence().get();
                }
                cell.queue.leave(&token.nonce());
                while !is_read && let Some(nonce) = cell.queue.pop_reader() {
                    if notify(&nonce) == Notified::Delivered {
                        self.insert(Key {
                            token: reservation(&nonce),
                            expires_at: now + RESERVATION_MS,
                        });
                    }
                }
                cell.key = self.key(now);
                Reply::Accepted { fence: proposal.and(Fence::new(cell.fence)) }
            }
            (Op::Seal { fence, .. }, Some(_)) => {
                cell.fence = cell.fence.max(fence.get());
                Reply::Accepted { fence: Fence::new(cell.fence) }
            }
            (Op::Extend { ttl, .. }, Some(entry)) => {
                entry.expires_at = entry.expires_at.max(now + ttl.millis());
                cell.key = self.key(now);
                ACCEPTED
            }
            (Op::Seal { .. } | Op::Extend { .. }, None) => REJECTED,
            (Op::Release { position, .. }, _) => self.release(cell, now, token, position, notify),
        }
    }

    /// A writer that goes on waiting keeps new readers out. One that polls shows this by a second
    /// attempt.
    fn note_writer<const W: usize>(
        &mut self,
        cell: &Cell<W>,
        now: WallMillis,
        token: Token,
        waits: bool,
    ) {
        let (owner, leaves) = (cell.owner(now), !waits && cell.queue.contains(&token.nonce()));
        if leaves || owner.is_some_and(|owner| is_released_by(&owner, &token)) {
            self.wanted_until = None;
        } else if owner == Some(Token::READERS) && (waits || token.attempt() > 1) {
            self.wanted_until = Some(now + WANTED_MS);
        }
    }

    /// For how long new readers are still kept out.
    fn wanted(&self, now: WallMillis) -> Option<u64> {
        self.wanted_until?.checked_sub(now).filter(|left| *left <= WANTED_MS)
    }

    /// Fails with the time after which to ask again.
    fn admit<const W: usize>(
        &mut self,
        cell: &Cell<W>,
        now: WallMillis,
        reader: Key,
    ) -> Result<(), u64> {
        let (own, owner, left) =
            (reservation(&reader.token.nonce()), cell.owner(now), cell.remaining(now));
        if owner != Some(own) && !self.remove(|entry| entry.token == own) {
            let is_open = |owner| {
                owner == Token::READERS || (is_reservation(&owner) && left > RESERVATION_MS)
            };
            match (owner, self.wanted(now)) {
                (None, Some(wanted)) => return Err(wanted),
                (Some(owner), wanted) if wanted.is_some() || !is_open(owner) => return Err(left),
                _ => {}
            }
        }
        if self.insert(reader) { Ok(()) } else { Err(left) }
    }

    fn release<const W: usize>(
        &mut self,
        cell: &mut Cell<W>,
        now: WallMillis,
        token: Token,
        position: Option<QueuePosition>,
        notify: Notify<'_>,
    ) -> Reply {
        let was_reserved = cell.owner(now) == Some(reservation(&token.nonce()));
        let was_in = self.remove(|entry| is_released_by(&entry.token, &token));
        if was_reserved || cell.owner(now) == Some(Token::READERS) {
            cell.key = self.key(now);
        }
        match position {
            Some(position) => cell.queue.join(now, position, Role::Reader, token.nonce()),
            None => cell.queue.leave(&token.nonce()),
        }
        cell.hand_over(now, self.wanted(now).map(|_| Role::Reader), notify);
        if was_reserved || was_in || position.is_some() { ACCEPTED } else { REJECTED }
    }

    /// The key lasts as long as its last reader. Redis cannot set an expiry of `now`.
    fn key(&self, now: WallMillis) -> Option<Key> {
        let expires_at = self.iter(now).map(|entry| entry.expires_at).max()?.max(now + 1);
        Some(Key { token: Token::READERS, expires_at })
    }

    fn insert(&mut self, entry: Key) -> bool {
        self.entries
            .iter_mut()
            .find(|slot| slot.is_none())
            .map(|slot| *slot = Some(entry))
            .is_some()
    }

    fn remove(&mut self, is_meant: impl Fn(&Key) -> bool) -> bool {
        self.entries.iter_mut().filter_map(|slot| slot.take_if(|entry| is_meant(entry))).count() > 0
    }
}
