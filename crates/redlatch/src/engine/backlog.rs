//! The calls that are queued in the client for backpressure. [`redlatch_core::internal::load`] has
//! the rules.
//!
//! The queues need no size limit: each entry belongs to a future or a guard that the application
//! holds.

use std::collections::{BTreeSet, VecDeque};

use redlatch_core::internal::load::{Link, Slot, Window};
use redlatch_types::Votes;

use crate::clock;
use crate::node::LockId;
use crate::recorder::WindowMetrics;

/// The maximum number of extensions and releases in flight.
///
/// The limit must exceed the largest window, which is the maximum number of acquires in flight.
/// Otherwise, releasing the locks of one full window would reach the limit, and no new acquire
/// starts while the limit is reached. With a much higher limit, commands would time out on a slow
/// link.
const MAX_HOLDERS: usize = 600;
/// When many calls of one client wait for the same lock, only this many contact the nodes.
///
/// The others wait in the client, and move up as earlier waiters leave. They don't lose their queue
/// positions: they join the nodes' queues early enough, and a position also counts the time that
/// the call has waited in the client.
const MAX_ACTIVE_WAITERS: usize = 16;

/// The calls that wait until the nodes, or one shard of a cluster, have capacity.
pub(super) struct Backlog {
    pub(super) window: Window<LockId>,
    /// The replies to the latest attempt that ran into an outage.
    pub(super) outage_votes: Option<Votes>,
    /// The locks that may have an extension or a release to start.
    pub(super) holders: VecDeque<LockId>,
    /// How many extensions and releases are in flight.
    pub(super) busy_holders: usize,
    metrics: WindowMetrics,
}

/// The acquires of this client that wait for the same lock, in order of arrival. Each entry is the
/// queue's key, which is a hash of the resources, and the waiter's id.
#[derive(Default)]
pub(super) struct LocalQueues(BTreeSet<(u64, LockId)>);

impl Backlog {
    pub(super) fn new(metrics: WindowMetrics) -> Self {
        let window = Window::new(Link::Sockets);
        Self { window, outage_votes: None, holders: VecDeque::new(), busy_holders: 0, metrics }
    }

    pub(super) fn record_metrics(&mut self) {
        self.metrics.record(self.window.policy().limit(), self.window.queue_len());
    }

    /// Returns the next lock whose call may start, with a slot if the call is an acquire.
    /// Extensions and releases go first, because their leases are running out.
    pub(super) fn pop(&mut self) -> Option<(LockId, Option<Slot>)> {
        if self.is_full() {
            return None;
        }

        let holder = self.holders.pop_front().map(|lock| (lock, None));
        if holder.is_some() || !self.window.has_queue() {
            return holder;
        }
        self.window.pop(clock::now()).map(|(lock, slot)| (lock, Some(slot)))
    }

    /// Returns `true` while `MAX_HOLDERS` extensions and releases are in flight. The backlog then
    /// admits no more calls.
    pub(super) const fn is_full(&self) -> bool {
        self.busy_holders >= MAX_HOLDERS
    }

    /// Returns the number of attempts, extensions and releases in flight.
    pub(super) const fn in_flight(&self) -> usize {
        self.busy_holders + self.window.in_flight() as usize
    }
}

impl LocalQueues {
    /// Adds a waiter. Returns `true` if it may contact the nodes.
    pub(super) fn join(&mut self, queue_key: u64, lock: LockId) -> bool {
        let has_room = self.last_active(queue_key).is_none();
        self.0.insert((queue_key, lock));
        has_room
    }

    /// Removes a waiter. If that lets another waiter start to contact the nodes, returns that
    /// waiter.
    pub(super) fn leave(&mut self, queue_key: u64, lock: LockId) -> Option<LockId> {
        self.0.remove(&(queue_key, lock));
        self.last_active(queue_key).filter(|last| lock < *last)
    }

    fn last_active(&self, queue_key: u64) -> Option<LockId> {
        self.0
            .range((queue_key, 0)..=(queue_key, LockId::MAX))
            .nth(MAX_ACTIVE_WAITERS - 1)
            .map(|(_, lock)| *lock)
    }
}

#[cfg(test)]
mod tests {
    use redlatch_core::Instant;
    use redlatch_core::internal::load::{Lane, Wanted};

    use crate::recorder::{ClientMetrics, LockMetrics};

    #[test]
    fn a_holder_does_not_wait_for_a_burst_of_acquires() {
        let metrics = LockMetrics::acquiring(&ClientMetrics::new(Vec::new()), Instant::ZERO, true);
        let mut backlog = super::Backlog::new(metrics.of_window());
        let wanted = Wanted { lock: 0, is_shared: false };
        backlog.window.push(Instant::ZERO, Lane::First, wanted, Default::default(), 2);
        backlog.holders.push_back(1);

        let order = [(); 3].map(|()| backlog.pop().map(|(lock, _)| lock));
        assert_eq!(order, [Some(1), Some(2), None]);
    }
}
