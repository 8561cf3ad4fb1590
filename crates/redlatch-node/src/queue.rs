//! The queue of clients that wait for a resource.
//!
//! A client joins by sending a release with a queue position. When a release frees the key, the
//! node *reserves* it briefly for the first waiter. A *listener* is notified of its turn through
//! Pub/Sub. A *poller* has to ask for its position, with a read-only *peek*.

use std::hash::{Hash, Hasher};

use redlatch_core::internal::Waiting;
use redlatch_core::internal::names::{self, MAX_STEPS, PLACE_MS, RESERVATION_MS};
use redlatch_core::{QueuePosition, Token};

use crate::WallMillis;

/// How long a queue is kept after the last waiter joined it.
pub const QUEUE_MS: u64 = names::QUEUE_MS;

/// The random bytes of one `acquire` call, which identify a waiter. The first half identifies the
/// waiter's client.
pub type Nonce = [u8; 16];

/// Sends a notification to a waiter, as `PUBLISH` does.
pub type Notify<'a> = &'a mut dyn FnMut(&Nonce) -> Notified;

/// The result of a notification.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Notified {
    /// The waiter's client is subscribed, so the key is reserved for the waiter.
    Delivered,
    /// The client is gone, so its waiters leave the queue.
    NoListener,
    /// The waiter stays in the queue and the next waiter is tried. Redis never does this; a model
    /// checker uses it to try waiters in any order.
    Skipped,
}

/// A [`Notify`] for nodes without subscribers.
pub const fn no_listener(_: &Nonce) -> Notified {
    Notified::NoListener
}

/// The waiters for one lock, in order. Models a sorted set in Redis, but has room for only `W`
/// members: a full queue drops new waiters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WaitQueue<const W: usize> {
    /// The members, then empty slots.
    members: [Option<Member>; W],
    /// The queue exists until the wall clock has passed this time.
    expires_at: WallMillis,
}

/// A member of a queue. The derived order sorts all waiters before the `Unused` markers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Member {
    Waiter(Waiter),
    /// Marks a client that was notified of a reservation, but has not used it yet and may never do
    /// so. The client's listeners get no further reservation while this marker exists.
    Unused(Client),
}

/// A waiting client. The queue is sorted by the derived `Ord`, so the order of the fields matters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Waiter {
    since: u64,
    pub(crate) role: Role,
    polls: bool,
    pub(crate) nonce: Nonce,
    /// For a poller, its queue position expires once the wall clock has passed this time. For a
    /// listener, this is 0 and unused.
    until: WallMillis,
}

impl Waiter {
    pub(crate) fn poller(
        position: QueuePosition,
        role: Role,
        nonce: Nonce,
        until: WallMillis,
    ) -> Self {
        Self { since: position.as_millis(), role, polls: true, nonce, until }
    }

    /// Returns when the waiter's queue position expires, if the waiter polls.
    pub(crate) fn deadline(&self) -> Option<WallMillis> {
        self.polls.then_some(self.until)
    }

    fn has_expired(&self, now: WallMillis) -> bool {
        self.polls && now > self.until
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Role {
    Writer,
    Reader,
}

impl Role {
    pub(crate) const fn of(token: &Token) -> Self {
        if token.is_shared() { Self::Reader } else { Self::Writer }
    }
}

/// Identifies a client. It is the first half of each of the client's nonces.
type Client = [u8; 8];

impl<const W: usize> Default for WaitQueue<W> {
    fn default() -> Self {
        Self { members: [None; W], expires_at: 0 }
    }
}

/// Leaves `expires_at` out of the hash. A model checker never advances time far enough for a queue
/// to expire.
impl<const W: usize> Hash for WaitQueue<W> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.members.iter().flatten().for_each(|member| member.hash(state));
    }
}

impl<const W: usize> WaitQueue<W> {
    /// Returns the number of waiters.
    #[must_use]
    pub fn len(&self, now: WallMillis) -> usize {
        if now > self.expires_at {
            0
        } else {
            self.waiters().filter(|it| !it.has_expired(now)).count()
        }
    }

    /// Returns `true` if the queue has no members, not even expired members.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.members.iter().all(Option::is_none)
    }

    pub(crate) fn expire(&mut self, now: WallMillis) {
        if now > self.expires_at && self.expires_at > 0 {
            *self = Self::default();
        }
    }

    /// Adds a client to the queue or removes it, depending on the `position` in its release.
    ///
    /// Does not check whether a listener is really subscribed. Returns whether the client is queued
    /// now, and whether it was queued before.
    pub(crate) fn join(
        &mut self,
        now: WallMillis,
        position: Option<QueuePosition>,
        role: Role,
        nonce: Nonce,
    ) -> (bool, bool) {
        self.remove(|member| *member == Member::Unused(client(&nonce)));
        let before = self.take(&nonce);
        let waiter = position.and_then(|position| match position.waiting() {
            None | Some(Waiting::Listens(_)) => {
                let new =
                    Waiter { since: position.as_millis(), role, polls: false, nonce, until: 0 };
                Some(before.filter(|waiter| !waiter.polls).unwrap_or(new))
            }
            Some(Waiting::Polls(millis)) => {
                Some(Waiter::poller(position, role, nonce, now + u64::from(millis)))
            }
            Some(Waiting::Outside(_) | Waiting::Leaves) => None,
        });
        self.sweep(now);
        if let Some(waiter) = waiter {
            self.insert(Member::Waiter(waiter));
            self.keep(now);
        }
        (waiter.is_some(), before.is_some())
    }

    /// Removes the pollers whose queue positions have expired.
    pub(crate) fn sweep(&mut self, now: WallMillis) {
        while self
            .remove(|member| matches!(member, Member::Waiter(waiter) if waiter.has_expired(now)))
            .is_some()
        {}
    }

    pub(crate) const fn keep(&mut self, now: WallMillis) {
        self.expires_at = now + QUEUE_MS;
    }

    /// Removes a reader from the queue once it has acquired the lock. Also removes its client's
    /// `Unused` marker, because the reader may have used a reservation.
    pub(crate) fn leave(&mut self, nonce: &Nonce) {
        self.take(nonce);
        self.remove(|member| *member == Member::Unused(client(nonce)));
    }

    pub(crate) fn take(&mut self, nonce: &Nonce) -> Option<Waiter> {
        match self
            .remove(|member| matches!(member, Member::Waiter(waiter) if waiter.nonce == *nonce))?
        {
            Member::Waiter(waiter) => Some(waiter),
            Member::Unused(_) => None,
        }
    }

    /// Checks whether a reservation moves from the poller `reserved` to the waiter `first`, and
    /// returns `true` if so. It moves only if `first` is at the head of the queue.
    ///
    /// The poller stays queued. Its deadline was shortened to the end of the reservation, so this
    /// resets it to `PLACE_MS` from now.
    pub(crate) fn move_reservation(
        &mut self,
        now: WallMillis,
        reserved: &Nonce,
        first: &Nonce,
    ) -> bool {
        self.waiters().next().is_some_and(|waiter| waiter.nonce == *first)
            && self.set_deadline(reserved, now + PLACE_MS)
    }

    /// Sets the deadline of the poller with this nonce. Returns whether a deadline changed.
    fn set_deadline(&mut self, nonce: &Nonce, until: WallMillis) -> bool {
        self.members.iter_mut().flatten().any(|member| match member {
            Member::Waiter(waiter) if waiter.polls && waiter.nonce == *nonce => {
                std::mem::replace(&mut waiter.until, until) != until
            }
            Member::Waiter(_) | Member::Unused(_) => false,
        })
    }

    /// Picks the waiter that gets the next reservation: the first one that polls or can be
    /// notified.
    ///
    /// Removes the listeners ahead of that waiter. Their clients are gone, or did not use their
    /// latest reservation.
    pub(crate) fn next(&mut self, now: WallMillis, notify: Notify<'_>) -> Option<Nonce> {
        let mut skipped = 0;
        for _ in 0..MAX_STEPS {
            let Waiter { nonce, polls, .. } = self.waiters().nth(skipped)?;
            if polls {
                // Keep a poller at the head of the queue until its reservation ends, so that the
                // reservation can still move to another waiter.
                if !self.set_deadline(&nonce, now + RESERVATION_MS) {
                    self.take(&nonce);
                }
                return Some(nonce);
            }
            let unused = Member::Unused(client(&nonce));
            let is_new = !self.members.contains(&Some(unused));
            match if is_new { notify(&nonce) } else { Notified::NoListener } {
                Notified::Skipped => skipped += 1,
                Notified::NoListener => drop(self.take(&nonce)),
                Notified::Delivered => {
                    self.take(&nonce);
                    self.insert(unused);
                    return Some(nonce);
                }
            }
        }
        None
    }

    /// Returns the waiters in queue order.
    pub(crate) fn waiters(&self) -> impl Iterator<Item = Waiter> {
        self.members.iter().flatten().filter_map(|member| match member {
            Member::Waiter(waiter) => Some(*waiter),
            Member::Unused(_) => None,
        })
    }

    /// Returns the first `MAX_STEPS` waiters. One script call scans no further.
    fn visible(&self) -> impl Iterator<Item = Waiter> {
        self.waiters().take(MAX_STEPS as usize)
    }

    /// Returns the first writer among the first `MAX_STEPS` waiters.
    pub(crate) fn first_writer(&self) -> Option<Waiter> {
        self.visible().find(|waiter| waiter.role == Role::Writer)
    }

    /// Returns `true` if a writer may be waiting. A script scans only `MAX_STEPS` waiters, so if it
    /// finds that many readers, it has to assume that a writer is behind them.
    pub(crate) fn may_have_writer(&self) -> bool {
        self.first_writer().is_some() || self.visible().count() == MAX_STEPS as usize
    }

    /// Returns the readers that are ahead of all writers, up to `MAX_STEPS` of them.
    pub(crate) fn first_readers(&self) -> impl Iterator<Item = Waiter> {
        self.visible().take_while(|waiter| waiter.role == Role::Reader)
    }

    /// Counts the waiters ahead of `poller`, and also returns whether `poller` itself is queued.
    ///
    /// Two kinds of pollers are ignored: those that have expired, and the one whose nonce is in the
    /// lock key (`holder`). The latter is no longer waiting for its turn, although it stays queued
    /// until its reservation ends.
    pub(crate) fn ahead_of(
        &self,
        now: WallMillis,
        poller: &Waiter,
        holder: Option<Nonce>,
    ) -> (u32, bool) {
        let counts = |waiter: &Waiter| {
            !waiter.polls || !waiter.has_expired(now) && Some(waiter.nonce) != holder
        };
        let (mut ahead, mut has_position) = (0, None);
        for waiter in self.waiters().filter(|it| (it.since, it.role) <= (poller.since, poller.role))
        {
            if waiter.polls && waiter.nonce == poller.nonce {
                has_position = Some(counts(&waiter));
            } else if !waiter.polls || has_position.is_none() {
                // A peek carries a position, which can be later than the position stored for this
                // poller. Count listeners up to the peek's position, but count pollers only up to
                // the stored one.
                ahead += u32::from(counts(&waiter));
            }
        }
        (ahead, has_position == Some(true))
    }

    fn insert(&mut self, member: Member) {
        let index = self.members.iter().flatten().take_while(|other| **other < member).count();
        if self.members.last().is_some_and(Option::is_none) {
            self.members[index..].rotate_right(1);
            self.members[index] = Some(member);
        }
    }

    fn remove(&mut self, predicate: impl Fn(&Member) -> bool) -> Option<Member> {
        let index = self.members.iter().map_while(Option::as_ref).position(predicate)?;
        let member = self.members[index].take();
        self.members[index..].rotate_left(1);
        member
    }
}

fn client(nonce: &Nonce) -> Client {
    nonce.first_chunk().copied().unwrap_or_default()
}
