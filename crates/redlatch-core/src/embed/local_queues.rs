//! An endpoint's local queue of waiters for each key.
//!
//! Only the first waiter contacts the nodes. A release reserves the key briefly for the next
//! waiter. If hundreds of waiters polled the nodes, each would be asleep between two polls during
//! its reservation, and miss it.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;

use super::ids::LockId;

#[derive(Default)]
pub(super) struct LocalQueues {
    by_key: BTreeMap<String, LocalQueue>,
}

#[derive(Default)]
struct LocalQueue {
    /// The waiters in order of arrival, because lock ids increase.
    waiters: BTreeSet<LockId>,
    /// Whether the latest attempt for this key found the lock held, or acquired it.
    is_held: bool,
}

impl LocalQueues {
    /// Appends `lock` to the queue for `key`. Returns `true` if it is the first waiter.
    pub(super) fn enter(&mut self, key: &str, lock: LockId) -> bool {
        let queue = self.by_key.entry(key.into()).or_default();
        queue.waiters.insert(lock);
        queue.waiters.len() == 1
    }

    /// Removes `lock` from its queue. If it was the first waiter, returns the next one.
    pub(super) fn leave(&mut self, key: &str, lock: LockId) -> Option<LockId> {
        let waiters = &mut self.by_key.get_mut(key)?.waiters;
        let was_first = waiters.first() == Some(&lock);
        waiters.remove(&lock);

        let first = waiters.first().copied();
        if first.is_none() {
            self.by_key.remove(key);
        }
        if was_first { first } else { None }
    }

    pub(super) fn first(&self, key: &str) -> Option<LockId> {
        self.by_key.get(key)?.waiters.first().copied()
    }

    pub(super) fn set_held(&mut self, key: &str, is_held: bool) {
        if let Some(queue) = self.by_key.get_mut(key) {
            queue.is_held = is_held;
        }
    }

    pub(super) fn is_held(&self, key: &str) -> bool {
        self.by_key.get(key).is_some_and(|queue| queue.is_held)
    }
}
