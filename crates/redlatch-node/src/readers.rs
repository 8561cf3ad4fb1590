//! The readers of a shared lock (R19).

use std::hash::{Hash, Hasher};
use std::time::Duration;

use redlatch_core::internal::{Waiting, names};
use redlatch_core::{Fence, Op, Proposal, QueuePosition, Reply, Standing, Token};

use crate::cell::{
    Cell, Key, RESERVATION_MS, WallMillis, is_released_by, is_reservation, reply, reservation,
};
use crate::queue::{Notified, Notify, Role, Waiter};

/// A waiting writer blocks new readers. This is the longest time for which the block lasts after
/// the writer last reported that it is waiting, in milliseconds.
pub const WANTED_MS: u64 = names::PLACE_MS;

/// The readers of a lock, which a node stores beside its [`Cell`]. Unlike Redis, the model rejects
/// more than `R` readers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Readers<const R: usize> {
    /// Readers, and reservations for readers.
    entries: [Option<Key>; R],
    readers_blocked_until: Option<WallMillis>,
    /// The latest fence that a reader has stored. 0 if there is none, or if a writer has sealed its
    /// own fence since.
    pub(crate) fence: u64,
}

impl<const R: usize> Default for Readers<R> {
    fn default() -> Self {
        Self { entries: [None; R], readers_blocked_until: None, fence: 0 }
    }
}

impl<const R: usize> Hash for Readers<R> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.entries.iter().flatten().for_each(|entry| entry.hash(state));
        (self.readers_blocked_until, self.fence).hash(state);
    }
}

impl<const R: usize> Readers<R> {
    /// Returns the readers and reservations that have not expired. The entries are valid only while
    /// the lock key holds [`Token::READERS`].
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
        let token = op.token();
        let is_readers = token.is_shared() && !matches!(op, Op::Peek { .. });
        if !is_readers && !matches!(op, Op::Release { .. }) {
            return cell.apply(now, op, notify);
        }
        cell.expire(now);
        if token.is_shared() {
            let is_read = cell.owner(now) == Some(Token::READERS);
            self.remove(|entry| !is_read || entry.expires_at < now);
        }
        match (*op, self.entries.iter_mut().flatten().find(|entry| entry.token == token)) {
            (Op::Acquire { ttl, proposal, .. }, _) => {
                let reader = Key { token, expires_at: now + ttl.millis() };
                self.acquire(cell, now, reader, proposal, notify)
            }
            (Op::Seal { fence, .. }, Some(_)) => {
                cell.fence = cell.fence.max(fence.get());
                (self.fence, cell.key) = (cell.fence, self.key(now));
                Reply::Accepted { fence: Fence::new(cell.fence) }
            }
            (Op::Extend { ttl, .. }, Some(entry)) => {
                entry.expires_at = entry.expires_at.max(now + ttl.millis());
                cell.key = self.key(now);
                reply(true)
            }
            (Op::Seal { .. } | Op::Extend { .. }, None)
            | (Op::Repair { .. } | Op::Peek { .. } | Op::Mark { .. } | Op::Replace { .. }, _) => {
                reply(false)
            }
            (Op::Release { position, .. }, _) => {
                let is_done = match token.is_shared() {
                    true => self.release_reader(cell, now, token, position),
                    false => self.release_writer(cell, now, token, position),
                };
                // Reserve a free key for the next waiter, unless readers are blocked by a writer
                // that is not in the queue. The key has to stay free for that writer, or the queued
                // readers would starve it.
                if self.readers_blocked_for(now).is_none() || cell.queue.may_have_writer() {
                    cell.hand_over(now, notify);
                }
                reply(is_done)
            }
        }
    }

    /// Tells a poller where it stands in the queue. Call this after applying `op`. Returns `None`
    /// unless `op` is a poller's join or peek.
    ///
    /// For a cell without readers, call this on `Readers::default()`.
    #[must_use]
    pub fn standing<const W: usize>(
        &self,
        cell: &Cell<W>,
        now: WallMillis,
        op: &Op,
    ) -> Option<Standing> {
        let (Op::Release { token, position: Some(position) } | Op::Peek { token, position }) = *op
        else {
            return None;
        };
        if !matches!((op, position.waiting()), (Op::Peek { .. }, _) | (_, Some(Waiting::Polls(_))))
        {
            return None;
        }

        let mut cell = *cell;
        cell.expire(now);
        let (owner, own) = (cell.owner(now), reservation(&token.nonce()));
        let poller = Waiter::poller(position, Role::of(&token), token.nonce(), now);
        let (ahead, has_position) =
            cell.queue.ahead_of(now, &poller, owner.map(|owner| owner.nonce()));
        let remaining = owner.map(|_| Duration::from_millis(cell.remaining(now)));
        let waits =
            if has_position { Standing::Behind { ahead, remaining } } else { Standing::Join };
        let may_read = self.may_read(&cell, now, &token);
        let is_reserved = self.entries.iter().flatten().any(|entry| entry.token == own);
        Some(match (owner, poller.role) {
            (Some(owner), _) if owner == own => Standing::Turn,
            (Some(Token::READERS), Role::Reader) if may_read || is_reserved => Standing::Turn,
            (Some(Token::READERS), Role::Writer) if self.readers_blocked_for(now).is_none() => {
                Standing::Join
            }
            (Some(_), _) => waits,
            (None, Role::Reader) if !may_read => waits,
            (None, _) if ahead == 0 => Standing::Turn,
            (None, _) => Standing::Join,
        })
    }

    fn acquire<const W: usize>(
        &mut self,
        cell: &mut Cell<W>,
        now: WallMillis,
        reader: Key,
        proposal: Option<Proposal>,
        notify: Notify<'_>,
    ) -> Reply {
        cell.queue.sweep(now);
        let is_in = self.entries.iter().flatten().any(|entry| entry.token == reader.token);
        if !is_in && let Err(left) = self.admit(cell, now, reader) {
            let fence = proposal.and(Fence::new(cell.fence));
            return Reply::Rejected { remaining: Some(Duration::from_millis(left)), fence };
        }
        let is_first = cell.owner(now) != Some(Token::READERS);
        if let Some(proposal) = proposal {
            cell.fence = self.fence_of_reader(cell.fence, proposal.fence().get(), is_first);
            self.fence = cell.fence;
        }
        cell.queue.leave(&reader.token.nonce());
        let writer = cell.queue.first_writer();
        if is_first || cell.queue.may_have_writer() || self.readers_blocked_for(now).is_none() {
            self.reserve_for_readers(cell, now, notify);
        }
        if let Some(writer) = writer.filter(|_| is_first) {
            let millis = writer.deadline().map_or(WANTED_MS, |until| WANTED_MS.min(until - now));
            self.block_readers(cell, now, millis);
        }
        cell.key = self.key(now);
        Reply::Accepted { fence: proposal.and(Fence::new(cell.fence)) }
    }

    /// Returns the fence for a new reader, given the `stored` fence and the current `time` in
    /// microseconds. The first reader after a writer raises the fence, and overlapping readers
    /// share it.
    fn fence_of_reader(&self, stored: u64, time: u64, is_first: bool) -> u64 {
        // The node may have restarted with an older fence. So when a reader raises the fence, or is
        // the first reader, use at least `time` rounded down to a whole second.
        let whole_second = time - time % 1_000_000;
        if stored == 0 {
            time
        } else if stored != self.fence {
            (stored + 1).max(whole_second)
        } else if is_first {
            stored.max(whole_second)
        } else {
            stored
        }
    }

    /// Adds a reader, or fails with the number of milliseconds after which the reader should retry.
    fn admit<const W: usize>(
        &mut self,
        cell: &Cell<W>,
        now: WallMillis,
        reader: Key,
    ) -> Result<(), u64> {
        let own = reservation(&reader.token.nonce());
        let left =
            cell.key.map_or(self.readers_blocked_for(now).unwrap_or(0), |_| cell.remaining(now));
        if cell.owner(now) != Some(own) && !self.remove(|entry| entry.token == own) {
            let is_taken =
                |key: Key| key.token != Token::READERS && key.keeps_out(now, &reader.token);
            if cell.key.is_some_and(is_taken) || !self.may_read(cell, now, &reader.token) {
                return Err(left);
            }
        }
        if self.insert(reader) { Ok(()) } else { Err(left) }
    }

    /// Returns `true` if no waiting writer is ahead of `reader`. A writer can block readers without
    /// being in the queue, and such a writer counts as ahead of every reader.
    fn may_read<const W: usize>(&self, cell: &Cell<W>, now: WallMillis, reader: &Token) -> bool {
        let is_ahead = || cell.queue.first_readers().any(|waiter| waiter.nonce == reader.nonce());
        self.readers_blocked_for(now).is_none() || cell.queue.may_have_writer() && is_ahead()
    }

    /// Adds reservations for the readers that are ahead of all writers.
    fn reserve_for_readers<const W: usize>(
        &mut self,
        cell: &mut Cell<W>,
        now: WallMillis,
        notify: Notify<'_>,
    ) {
        for _ in 0..cell.queue.first_readers().count() {
            let Some(reader) = cell.queue.first_readers().next() else { return };
            cell.queue.take(&reader.nonce);
            if reader.deadline().is_some() || notify(&reader.nonce) == Notified::Delivered {
                let token = reservation(&reader.nonce);
                self.remove(|entry| entry.token == token);
                self.insert(Key { token, expires_at: now + RESERVATION_MS });
            }
        }
    }

    fn release_reader<const W: usize>(
        &mut self,
        cell: &mut Cell<W>,
        now: WallMillis,
        token: Token,
        position: Option<QueuePosition>,
    ) -> bool {
        let was_reserved = cell.owner(now) == Some(reservation(&token.nonce()));
        let was_in = self.remove(|entry| is_released_by(&entry.token, &token));
        if was_reserved || cell.owner(now) == Some(Token::READERS) {
            cell.key = self.key(now);
        }
        let (is_queued, _) = cell.join(now, &token, position);

        // R22: the reservations of a failed attempt must not keep the key from a writer's repair.
        let has_failed = is_queued && was_in && cell.owner(now) == Some(Token::READERS);
        if has_failed && self.iter(now).all(|entry| is_reservation(&entry.token)) {
            self.remove(|_| true);
            cell.key = None;
        }
        is_queued || was_reserved || was_in
    }

    fn release_writer<const W: usize>(
        &mut self,
        cell: &mut Cell<W>,
        now: WallMillis,
        token: Token,
        position: Option<QueuePosition>,
    ) -> bool {
        let was_undone = cell.undo(&token);
        let (is_queued, was_queued) = cell.join(now, &token, position);
        let waits = position.and_then(|position| match position.waiting() {
            None => Some(WANTED_MS),
            Some(Waiting::Listens(millis) | Waiting::Polls(millis) | Waiting::Outside(millis)) => {
                Some(millis.into())
            }
            Some(Waiting::Leaves) => None,
        });
        // A session may wait without a queue position. So if a writer sends none, assume that it is
        // waiting once it has made a second attempt.
        let seems_to_wait = (position.is_none() && token.attempt() > 1).then_some(WANTED_MS);
        if waits.is_none() && (was_queued || was_undone) {
            // This writer has stopped waiting. Unblock readers, unless another writer is queued.
            // `first_writer` can miss a writer that is far back in the queue, but that writer
            // blocks readers again when it next joins.
            if self.readers_blocked_for(now).is_some() && cell.queue.first_writer().is_none() {
                self.readers_blocked_until = None;
            }
        } else if let Some(millis) = waits.or(seems_to_wait)
            && cell.owner(now) == Some(Token::READERS)
        {
            self.block_readers(cell, now, millis);
        }
        was_undone || is_queued
    }

    /// Blocks new readers for at least `millis`.
    fn block_readers<const W: usize>(&mut self, cell: &mut Cell<W>, now: WallMillis, millis: u64) {
        if self.readers_blocked_for(now).is_none_or(|left| millis > left) {
            self.readers_blocked_until = Some(now + millis);
            if !cell.queue.is_empty() {
                cell.queue.keep(now);
            }
        }
    }

    /// Returns how many more milliseconds new readers are blocked, or `None` if they are not
    /// blocked.
    fn readers_blocked_for(&self, now: WallMillis) -> Option<u64> {
        self.readers_blocked_until?.checked_sub(now).filter(|left| *left <= WANTED_MS)
    }

    /// Builds the lock key for the current readers, or returns `None` if there are none. The key
    /// expires with the last reader, but not before `now + 1`, because Redis cannot set an expiry
    /// of `now`.
    fn key(&self, now: WallMillis) -> Option<Key> {
        let expires_at = self.iter(now).map(|entry| entry.expires_at).max()?.max(now + 1);
        Some(Key { token: Token::READERS, expires_at })
    }

    fn insert(&mut self, entry: Key) -> bool {
        let free = self.entries.iter_mut().find(|slot| slot.is_none());
        free.map(|slot| *slot = Some(entry)).is_some()
    }

    fn remove(&mut self, predicate: impl Fn(&Key) -> bool) -> bool {
        self.entries.iter_mut().filter_map(|slot| slot.take_if(|entry| predicate(entry))).count()
            > 0
    }
}
