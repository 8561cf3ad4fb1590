//! All locks of a client, with their timers and the calls that wait for room. A
//! [turn](Scheduler::turn) carries out what their sessions ask for.

use std::collections::{BTreeSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};

use redlatch_core::Instant;
use redlatch_types::Resources;
use rustc_hash::FxHashMap;

use super::lock::ManagedLock;
use super::request::{Outbox, Results};
use crate::clock;
use crate::node::{LockId, Message, Socket};

/// How many locks without an owner may wait for late replies and ask silent nodes again. Beyond
/// that, the keys on silent nodes expire.
const MAX_LINGERING: usize = 4_096;
/// After a turn with more locks, their callers come back together, and should share one write.
const SMALL_TURN: usize = 4;

pub(super) struct Scheduler {
    /// Boxed, because a growing map moves its values, and keeps room for many more.
    locks: FxHashMap<LockId, Box<ManagedLock>>,
    last_id: LockId,
    /// Locks that have changed since the last turn.
    changed: Vec<LockId>,
    timers: BTreeSet<(Instant, LockId)>,
    outbox: Outbox,
    /// Locks that are not lingering.
    active: usize,
    lingering: usize,
    /// Leases that a call has taken out, to mark a job or to go on with other options.
    pub(super) detached_leases: usize,
    backlog: Backlog,
    /// The number of locks that the latest non-empty turn settled.
    last_turn: usize,
}

impl Scheduler {
    pub(super) fn new(outbox: Outbox) -> Self {
        Self {
            locks: FxHashMap::default(),
            last_id: 0,
            changed: Vec::new(),
            timers: BTreeSet::new(),
            outbox,
            active: 0,
            lingering: 0,
            detached_leases: 0,
            backlog: Backlog::default(),
            last_turn: 0,
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &ManagedLock> {
        self.locks.values().map(Box::as_ref)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.locks.is_empty()
    }

    /// Whether all locks are over, or only wait for late replies.
    pub(super) const fn is_idle(&self) -> bool {
        self.active == 0 && self.detached_leases == 0
    }

    /// Whether more calls are likely to follow at once, so that a write should wait for them.
    pub(super) fn is_busy(&self) -> bool {
        self.backlog.is_busy() || self.last_turn > SMALL_TURN
    }

    pub(super) fn next_timer(&self) -> Option<Instant> {
        self.timers.first().map(|(at, _)| *at)
    }

    pub(super) fn add(&mut self, create: impl FnOnce(LockId) -> ManagedLock) -> LockId {
        self.last_id += 1;
        self.active += 1;
        let id = self.last_id;
        let lock = Box::new(create(id));
        self.backlog.join(lock.line, id);
        self.locks.insert(id, lock);
        self.changed.push(id);
        id
    }

    /// Changes one lock. Returns `None` if it is gone.
    pub(super) fn change<T>(
        &mut self,
        id: LockId,
        change: impl FnOnce(&mut ManagedLock) -> T,
    ) -> Option<T> {
        let result = change(self.locks.get_mut(&id)?);
        self.backlog.push(id);
        self.changed.push(id);
        Some(result)
    }

    /// Changes each lock. `change` returns whether it has left a call that has to be started.
    pub(super) fn change_all(&mut self, mut change: impl FnMut(&mut ManagedLock) -> bool) {
        for (id, lock) in &mut self.locks {
            if change(lock) {
                self.backlog.push(*id);
            }
            self.changed.push(*id);
        }
    }

    /// Drops all locks, which tells their callers and guards that the client is closed.
    pub(super) fn clear(&mut self) {
        self.active = 0;
        self.detached_leases = 0;
        self.locks.clear();
        drop(self.take_output());
    }

    /// Returns the results that no caller has got yet, and the sockets with commands that were not
    /// written yet.
    pub(super) fn take_output(&mut self) -> (Results, Vec<Socket>) {
        (std::mem::take(&mut self.outbox.results), std::mem::take(&mut self.outbox.unsent))
    }

    pub(super) fn handle(&mut self, message: Message) {
        let id = match message {
            Message::Request(lock, id, progress) => {
                let Some(managed) = self.locks.get_mut(&lock) else { return };
                managed.handle_progress(&id, progress, &mut self.outbox);
                // R6: drain after each answer, or a second late answer would overwrite the release
                // that the first has caused. The commands are still written together.
                managed.drain(self.active, &mut self.outbox);
                lock
            }
            Message::Notified { lock, node } => {
                let Some(managed) = self.locks.get_mut(&lock) else { return };
                managed.handle_notified(node);
                lock
            }
            Message::Subscribed => {
                self.locks.values_mut().for_each(|lock| lock.handle_subscribed());
                return self.changed.extend(self.locks.keys());
            }
        };
        self.changed.push(id);
    }

    pub(super) fn handle_timers(&mut self, now: Instant) {
        let due = self.timers.iter().take_while(|(at, _)| *at <= now);
        let due: Vec<_> = due.map(|(_, id)| *id).collect();
        for id in due {
            if let Some(lock) = self.locks.get_mut(&id) {
                lock.handle_timeout(now);
            }
            self.changed.push(id);
        }
    }

    /// Starts the calls for which there is room, settles all locks that have changed, and queues
    /// their commands for the next write.
    pub(super) fn turn(&mut self) {
        self.start_calls();
        let mut changed = std::mem::take(&mut self.changed);
        changed.sort_unstable();
        changed.dedup();
        if !changed.is_empty() {
            self.last_turn = changed.len();
        }
        changed.drain(..).for_each(|id| self.settle(id));
        self.changed = changed;
        // Finished commands may have made room for calls in the backlog.
        self.start_calls();
    }

    fn start_calls(&mut self) {
        while let Some(id) = self.backlog.pop() {
            if let Some(lock) = self.locks.get_mut(&id) {
                // A session keeps only one event. The call could replace one that was not reported
                // yet, and the caller that waits for it would get no result.
                lock.drain(self.active, &mut self.outbox);
                // R1: the lease counts from this instant. Read it before the commands leave, but
                // after the backlog, whose delay would use up their deadlines.
                lock.start(clock::now());
                self.settle(id);
            }
        }
    }

    /// Carries out what the session of a lock asks for, and removes the lock if it is over.
    fn settle(&mut self, id: LockId) {
        let Some(lock) = self.locks.get_mut(&id) else { return };
        lock.drain(self.active, &mut self.outbox);
        if !lock.is_acquiring()
            && let Some(line) = lock.line.take()
        {
            self.backlog.leave(line, id);
        }
        let is_quiet = lock.is_quiet();
        let mut is_over = is_quiet && lock.session.is_over();
        if is_quiet && !lock.is_lingering {
            lock.is_lingering = true;
            // A lock whose release no majority has confirmed stays, so that shutdown can name it.
            is_over |= self.lingering >= MAX_LINGERING && !lock.is_unreleased();
            self.lingering += 1;
            self.active -= 1;
        }
        if lock.is_lingering {
            lock.report_cleanup();
        }
        let (timer, load) =
            if is_over { (None, Load::None) } else { (lock.timeout(), lock.load()) };
        if timer != lock.timer {
            if let Some(old) = std::mem::replace(&mut lock.timer, timer) {
                self.timers.remove(&(old, id));
            }
            self.timers.extend(timer.map(|at| (at, id)));
        }
        self.backlog.change_load(std::mem::replace(&mut lock.counted, load), load);
        if is_over {
            self.lingering -= 1;
            self.locks.remove(&id);
        }
    }
}

/// The sum of all [`Load`]s at which new calls wait in the backlog: 512 calls, which a node answers
/// in 10 ms.
const MAX_LOAD: usize = 512 * Load::Majority as usize;
/// The maximum number of local waiters for one lock that contact the nodes. The others join the
/// nodes' queues as these leave, early enough to keep their queue positions.
const MAX_ASKING: usize = 16;

/// The weight of a lock, by how many nodes owe it an answer. A minority counts a little, so that
/// slow nodes cannot fall behind without limit.
#[derive(Clone, Copy)]
pub(crate) enum Load {
    None = 0,
    Minority = 1,
    Majority = 16,
}

/// Calls that wait in the client, while the nodes are busy or behind other waiters for one lock.
/// Each entry belongs to a future or a guard of the application, which bounds their number.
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

    /// Whether enough requests are pending to make larger batches worthwhile.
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
