//! The queue of clients that wait for a resource.

use std::hash::{Hash, Hasher};

use redlatch_core::QueuePosition;
use redlatch_core::wire::names::{self, MAX_STEPS};

use crate::WallMillis;

/// How long a queue is kept after the last waiter joined it.
pub const QUEUE_MS: u64 = names::QUEUE_MS;

/// The random bytes of one `acquire` call, which name a waiter. The first half names its client.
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
    /// The waiter stays in the queue and the next one is asked. Redis never does this; a model
    /// checker uses it to try waiters in any order.
    Skipped,
}

/// A [`Notify`] for nodes without subscribers.
pub const fn no_listener(_: &Nonce) -> Notified {
    Notified::NoListener
}

/// Members of the sorted set in Redis, in their order, with room for `W`. A full queue drops new
/// waiters, which then poll.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WaitQueue<const W: usize> {
    /// The members, then empty slots.
    members: [Option<Member>; W],
    /// The queue exists until the wall clock has passed this.
    expires_at: WallMillis,
}

/// A member of a queue. Waiters come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Member {
    /// A client that waits, in the order of the time since when it does.
    Waiter(QueuePosition, Role, Nonce),
    /// A client that has not used its latest reservation yet, if it ever will.
    Unused(Client),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Role {
    Writer,
    Reader,
}

/// The first half of a nonce.
type Client = [u8; 8];

impl<const W: usize> Default for WaitQueue<W> {
    fn default() -> Self {
        Self { members: [None; W], expires_at: 0 }
    }
}

/// Leaves out the expiry, which is far beyond what a model checker explores.
impl<const W: usize> Hash for WaitQueue<W> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.members.iter().flatten().for_each(|member| member.hash(state));
    }
}

impl<const W: usize> WaitQueue<W> {
    /// The number of waiters.
    #[must_use]
    pub fn len(&self, now: WallMillis) -> usize {
        let is_waiter = |member: &&Member| matches!(member, Member::Waiter(..));
        if now > self.expires_at {
            0
        } else {
            self.members.iter().flatten().filter(is_waiter).count()
        }
    }

    /// Whether nothing is stored, expired or not.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.members.iter().all(Option::is_none)
    }

    pub(crate) fn expire(&mut self, now: WallMillis) {
        if now > self.expires_at && self.expires_at > 0 {
            *self = Self::default();
        }
    }

    /// A client joins the queue, or stays at its position.
    pub(crate) fn join(
        &mut self,
        now: WallMillis,
        position: QueuePosition,
        role: Role,
        nonce: Nonce,
    ) {
        self.remove(|member| *member == Member::Unused(client(&nonce)));
        if !self.contains(&nonce) {
            self.insert(Member::Waiter(position, role, nonce));
        }
        self.expires_at = now + QUEUE_MS;
    }

    /// A client leaves the queue. It may have used its reservation.
    pub(crate) fn leave(&mut self, nonce: &Nonce) {
        self.remove(|member| is_waiter(member, nonce));
        self.remove(|member| *member == Member::Unused(client(nonce)));
    }

    /// Removes and returns the first waiter that can be notified. Removes those before it: their
    /// clients are gone, or did not use their latest reservation.
    pub(crate) fn next(&mut self, except: Option<Role>, notify: Notify<'_>) -> Option<Nonce> {
        let mut skipped = 0;
        for _ in 0..MAX_STEPS {
            let Some(Member::Waiter(_, role, nonce)) = self.members.get(skipped).copied().flatten()
            else {
                return None;
            };
            if except == Some(role) {
                skipped += 1;
                continue;
            }
            let unused = Member::Unused(client(&nonce));
            let is_new = !self.members.contains(&Some(unused));
            match if is_new { notify(&nonce) } else { Notified::NoListener } {
                Notified::Skipped => skipped += 1,
                notified @ (Notified::Delivered | Notified::NoListener) => {
                    self.remove(|member| is_waiter(member, &nonce));
                    if is_new {
                        self.insert(unused);
                    }
                    if notified == Notified::Delivered {
                        return Some(nonce);
                    }
                }
            }
        }
        None
    }

    pub(crate) fn contains(&self, nonce: &Nonce) -> bool {
        self.members.iter().flatten().any(|member| is_waiter(member, nonce))
    }

    pub(crate) fn pop_reader(&mut self) -> Option<Nonce> {
        let nonce = self.members.iter().flatten().find_map(|member| match member {
            Member::Waiter(_, Role::Reader, nonce) => Some(*nonce),
            Member::Waiter(..) | Member::Unused(_) => None,
        })?;
        self.remove(|member| is_waiter(member, &nonce));
        Some(nonce)
    }

    fn insert(&mut self, member: Member) {
        let index = self.members.iter().flatten().take_while(|other| **other < member).count();
        if self.members.last().is_some_and(Option::is_none) {
            self.members[index..].rotate_right(1);
            self.members[index] = Some(member);
        }
    }

    fn remove(&mut self, is_wanted: impl Fn(&Member) -> bool) {
        if let Some(index) =
            self.members.iter().position(|slot| slot.as_ref().is_some_and(&is_wanted))
        {
            self.members[index] = None;
            self.members[index..].rotate_left(1);
        }
    }
}

fn client(nonce: &Nonce) -> Client {
    nonce.first_chunk().copied().unwrap_or_default()
}

fn is_waiter(member: &Member, nonce: &Nonce) -> bool {
    matches!(member, Member::Waiter(.., other) if other == nonce)
}
