//! Waiting in the queues that nodes keep (R18).

use core::num::NonZeroU64;
use core::time::Duration;

use crate::quorum::{NodeId, NodeSet, Quorum, Tally};

/// A waiter's position in the queue that each node keeps for a lock: the wall clock time at which
/// it started waiting, in milliseconds.
///
/// The client that has waited longest comes first. Clock skew affects only fairness.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueuePosition {
    since: NonZeroU64,
    waiting: Option<Waiting>,
}

/// Tells a node how a client waits for a lock.
///
/// A release command also updates the client's entry in the node's queue, so a
/// [`Session`](crate::Session) sends this mode with its releases. The `u16` in a variant is a
/// duration: the mode applies for that many milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Waiting {
    /// The client has subscribed. The node treats it as a poller if notifications cannot reach it.
    Listens(u16),
    /// The client peeks at its position now and then.
    Polls(u16),
    /// The client waits without joining the queue, for example because its lock has several keys. A
    /// writer that waits in this way still keeps new readers out.
    Outside(u16),
    /// The client is not waiting, however many attempts it has made.
    Leaves,
}

/// A poller's status in the queue of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Standing {
    /// The node would accept the poller's acquire.
    Turn,
    /// The poller is queued.
    Behind {
        /// How many waiters are ahead of the poller. The node may stop counting after 100.
        ahead: u32,
        /// The remaining ttl of the holder's key, or of the next waiter's reservation.
        remaining: Option<Duration>,
    },
    /// The poller must rejoin with another release: its queue entry is missing, or the key has
    /// expired and was not handed over.
    Join,
}

impl QueuePosition {
    /// Creates the position of a waiter that started waiting `millis` milliseconds after the Unix
    /// epoch.
    #[must_use]
    pub const fn since_millis(millis: u64) -> Self {
        let since = match NonZeroU64::new(millis) {
            Some(millis) => millis,
            None => NonZeroU64::MIN,
        };
        Self { since, waiting: None }
    }

    /// Returns the position in milliseconds since the Unix epoch.
    #[must_use]
    pub const fn as_millis(self) -> u64 {
        self.since.get()
    }
}

/// For Redlatch's own drivers and models.
#[doc(hidden)]
impl QueuePosition {
    /// Returns this position with the given waiting mode.
    #[must_use]
    pub const fn of(self, waiting: Waiting) -> Self {
        Self { waiting: Some(waiting), ..self }
    }

    /// Returns the waiting mode that was set with `of`. If it is `None`, the client waits as a
    /// listener.
    #[must_use]
    pub const fn waiting(self) -> Option<Waiting> {
        self.waiting
    }
}

/// Tracks which nodes have queued a waiter, and which have notified it.
///
/// These are hints, not votes. At worst they start an attempt that fails, or delay an attempt for
/// as long as the retry policy allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Notifications {
    /// Nodes that notified this waiter since the latest attempt began. They have reserved the key
    /// for it.
    notified: NodeSet,
    /// Nodes that confirmed since the latest attempt began that this waiter is in their queue.
    queued: NodeSet,
    /// Nodes whose latest release put this waiter into their queue. Each needs another release to
    /// remove the waiter.
    sent_to: NodeSet,
    /// Set if notifications have triggered the latest attempt. If that attempt fails, further
    /// notifications do not trigger the next one, so they can never keep a waiter spinning.
    is_ignored: bool,
}

impl Notifications {
    pub(crate) const NEW: Self = Self {
        notified: NodeSet::EMPTY,
        queued: NodeSet::EMPTY,
        sent_to: NodeSet::EMPTY,
        is_ignored: false,
    };

    /// Resets the state at the end of a wait, and returns the old state.
    pub(crate) const fn take(&mut self) -> Self {
        core::mem::replace(self, Self::NEW)
    }

    /// Records the start of an attempt.
    pub(crate) fn on_attempt(&mut self, quorum: Quorum) {
        *self = Self { is_ignored: self.is_our_turn(quorum), sent_to: self.sent_to, ..Self::NEW };
    }

    /// Records that the attempt failed. Keeps only the notifications from nodes that rejected the
    /// attempt, because only these nodes can have reserved the key for this waiter since the
    /// attempt reached them.
    pub(crate) const fn on_failed(&mut self, tally: &Tally) {
        self.notified = self.notified.intersection(tally.rejected);
    }

    pub(crate) const fn on_notified(&mut self, node: NodeId) {
        self.notified.insert(node);
    }

    /// Records that a release was handed out for `node`. With a `position`, the release joins the
    /// node's queue; without one, it leaves the queue.
    pub(crate) const fn on_release(&mut self, node: NodeId, position: Option<QueuePosition>) {
        match position {
            Some(_) => self.sent_to.insert(node),
            None => self.sent_to.remove(node),
        }
    }

    /// Returns the nodes that may have this waiter in their queue.
    pub(crate) const fn sent_to(&self) -> NodeSet {
        self.sent_to
    }

    /// Records that a node accepted a release. If the release had a position, the node has queued
    /// this waiter.
    pub(crate) const fn on_released(&mut self, node: NodeId) {
        if self.sent_to.contains(node) {
            self.queued.insert(node);
        }
    }

    /// Returns `true` if any node has reserved the key for this waiter.
    pub(crate) const fn is_notified(&self) -> bool {
        !self.notified.is_empty()
    }

    /// Returns `true` if a majority has reserved the key for this waiter, unless `is_ignored` is
    /// set.
    pub(crate) const fn is_our_turn(&self, quorum: Quorum) -> bool {
        !self.is_ignored && self.notified.len() >= quorum.majority()
    }

    /// Returns `true` if a majority will notify this waiter, so that an earlier retry is of little
    /// use. Returns `false` while `is_ignored` is set.
    pub(crate) const fn is_queued(&self, quorum: Quorum) -> bool {
        !self.is_ignored && self.queued.len() >= quorum.majority()
    }
}
