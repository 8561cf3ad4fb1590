//! Waiting in the queues that nodes keep (R18).

use core::num::NonZeroU64;
use core::time::Duration;

use crate::quorum::{NodeId, NodeSet, Quorum, Tally};

/// A waiter's position in the queue that each node keeps for a lock: the wall clock time since
/// which it has waited, in milliseconds. The client that has waited longest comes first. Wrong
/// clocks cost fairness, nothing else.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueuePosition {
    since: NonZeroU64,
    waiting: Option<Waiting>,
}

/// How a client waits, as a [`Session`](crate::Session) tells a node in a release. Each number is
/// the ms for which that counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[doc(hidden)]
pub enum Waiting {
    /// The client has subscribed. The node treats it as a poller if notifications cannot reach it.
    Listens(u16),
    Polls(u16),
    /// It can have no place in the queue, but keeps new readers out.
    Outside(u16),
    /// It only asks where it stands. This release deletes nothing.
    Peeks,
    /// It does not wait, however many attempts it has made.
    Leaves,
}

/// Where a poller stands on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Standing {
    /// The node would accept its acquire.
    Turn,
    /// It has a place in the queue.
    Behind {
        /// How many waiters are ahead of the poller. The node may stop counting after 100.
        ahead: u32,
        /// How long the key of the holder, or the reservation of the next one, still lives.
        remaining: Option<Duration>,
    },
    /// It has to send a release again: its place is missing, or the key has expired and was not
    /// handed over.
    Join,
}

impl QueuePosition {
    /// The position of a waiter that has waited since this many milliseconds after the Unix epoch.
    #[must_use]
    pub const fn since_millis(millis: u64) -> Self {
        let since = match NonZeroU64::new(millis) {
            Some(millis) => millis,
            None => NonZeroU64::MIN,
        };
        Self { since, waiting: None }
    }

    /// Milliseconds after the Unix epoch.
    #[must_use]
    pub const fn as_millis(self) -> u64 {
        self.since.get()
    }

    /// The same position, of a client that waits in this way.
    #[doc(hidden)]
    #[must_use]
    pub const fn of(self, waiting: Waiting) -> Self {
        Self { waiting: Some(waiting), ..self }
    }

    /// `None` for a listener that cannot poll instead.
    #[doc(hidden)]
    #[must_use]
    pub const fn waiting(self) -> Option<Waiting> {
        self.waiting
    }
}

/// A waiter's position and notifications on each node. These are hints, not votes: at worst they
/// begin an attempt that fails, or let one begin as late as the retry policy allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Notifications {
    /// Nodes that notified this waiter since the latest attempt began: they keep the key for it.
    notified: NodeSet,
    /// Nodes that confirmed since then that this waiter is in their queue.
    queued: NodeSet,
    /// Nodes whose latest release put this waiter into their queue: they have to be asked to remove
    /// it.
    asked: NodeSet,
    /// The previous attempt followed notifications and failed nevertheless, so further ones do not
    /// end this wait. Notifications can therefore never keep a waiter spinning.
    is_ignored: bool,
}

impl Notifications {
    pub(crate) const NEW: Self = Self {
        notified: NodeSet::EMPTY,
        queued: NodeSet::EMPTY,
        asked: NodeSet::EMPTY,
        is_ignored: false,
    };

    /// Ends the wait, and returns what was known.
    pub(crate) const fn take(&mut self) -> Self {
        core::mem::replace(self, Self::NEW)
    }

    /// An attempt begins.
    pub(crate) fn on_attempt(&mut self, quorum: Quorum) {
        *self = Self { is_ignored: self.is_our_turn(quorum), asked: self.asked, ..Self::NEW };
    }

    /// The attempt failed. Only nodes that rejected it can have notified this waiter since.
    pub(crate) const fn on_failed(&mut self, tally: &Tally) {
        self.notified = self.notified.intersection(tally.rejected);
    }

    pub(crate) const fn on_notified(&mut self, node: NodeId) {
        self.notified.insert(node);
    }

    /// A release is handed out.
    pub(crate) const fn on_release(&mut self, node: NodeId, position: Option<QueuePosition>) {
        match position {
            Some(_) => self.asked.insert(node),
            None => self.asked.remove(node),
        }
    }

    /// Nodes that may have this waiter in their queue.
    pub(crate) const fn asked(&self) -> NodeSet {
        self.asked
    }

    /// A node accepted a release, and so has this waiter in its queue if the release said so.
    pub(crate) const fn on_released(&mut self, node: NodeId) {
        if self.asked.contains(node) {
            self.queued.insert(node);
        }
    }

    /// Whether some node keeps the key for this waiter.
    pub(crate) const fn is_notified(&self) -> bool {
        !self.notified.is_empty()
    }

    /// Whether a majority keeps the key for this waiter.
    pub(crate) const fn is_our_turn(&self, quorum: Quorum) -> bool {
        !self.is_ignored && self.notified.len() >= quorum.majority()
    }

    /// Whether a majority will notify this waiter, so that an earlier retry is of little use.
    pub(crate) const fn is_queued(&self, quorum: Quorum) -> bool {
        !self.is_ignored && self.queued.len() >= quorum.majority()
    }
}
