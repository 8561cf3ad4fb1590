//! Calls that wait on our side: while the nodes are busy, or behind other waiters for one lock.
//!
//! Each entry stands for a future or a guard of the application, which is what bounds them.

use std::collections::{BTreeSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};

use redlatch_types::Resources;

use crate::node::inbox::LockId;

/// The sum of all [`Load`]s at which calls wait: 512 calls, which a node answers in 10 ms.
const MAX_LOAD: usize = 512 * Load::Majority as usize;
/// How many waiters for one lock ask the nodes. The others join the queues when these leave, early
/// enough to keep their places.
const MAX_ASKING: usize = 16;

/// The nodes that a lock waits for. Slow ones may fall behind, but not without a limit.
#[derive(Clone, Copy)]
pub(crate) enum Load {
    None = 0,
    Minority = 1,
    Majority = 16,
}

#[derive(Default)]
pub(super) struct Backlog {
    /// Extensions and releases. They come first: their leases are running out.
    calls: VecDeque<LockId>,
    acquires: VecDeque<LockId>,
    /// The waiters of each line, in the order in which they came.
    lines: BTreeSet<(u64, LockId)>,
    load: usize,
}

/// Identifies the line for these resources.
pub(super) fn line_of(resources: &Resources) -> u64 {
    let mut hasher = DefaultHasher::new();
    resources.names().for_each(|name| name.hash(&mut hasher));
    hasher.finish()
}

impl Backlog {
    pub(super) fn push(&mut self, lock: LockId) {
        self.calls.push_back(lock);
    }

    /// Returns the next lock whose call may start.
    pub(super) fn pop(&mut self) -> Option<LockId> {
        if self.load < MAX_LOAD {
            self.calls.pop_front().or_else(|| self.acquires.pop_front())
        } else {
            None
        }
    }

    /// Adds an acquire, behind the other waiters of its line if it has one.
    pub(super) fn join(&mut self, line: Option<u64>, lock: LockId) {
        if line.is_none_or(|line| self.last_asking(line).is_none()) {
            self.acquires.push_back(lock);
        }
        self.lines.extend(line.map(|line| (line, lock)));
    }

    pub(super) fn leave(&mut self, line: u64, lock: LockId) {
        self.lines.remove(&(line, lock));
        self.acquires.extend(self.last_asking(line).filter(|last| lock < *last));
    }

    fn last_asking(&self, line: u64) -> Option<LockId> {
        self.lines.range((line, 0)..=(line, LockId::MAX)).nth(MAX_ASKING - 1).map(|(_, lock)| *lock)
    }

    pub(super) const fn change_load(&mut self, old: Load, new: Load) {
        self.load = self.load + new as usize - old as usize;
    }

    /// Whether so many answers are on their way that larger batches pay.
    pub(super) const fn is_busy(&self) -> bool {
        self.load > 2 * Load::Majority as usize
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_holder_does_not_wait_for_a_burst_of_acquires() {
        let mut backlog = super::Backlog::default();
        backlog.join(None, 2);
        backlog.push(1);
        assert_eq!([(); 3].map(|()| backlog.pop()), [Some(1), Some(2), None]);
    }
}
