//! Judges the claims of all clients when they are made.
//!
//! They are in one process, so what is compared was true at one moment: nothing is allowed for
//! pipes and for a busy machine.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use redlatch::Guard;

use super::Finding;
use crate::judge::{Access, Broken, Lock, Resource, Tolerance};

/// How many findings are kept. The rest are counted, except for the first of each kind.
const MAX_FINDINGS: usize = 20;

pub(super) struct Judge {
    origin: Instant,
    /// Each lock, and what it protects.
    locks: Vec<Mutex<(Lock, Resource)>>,
    /// The first findings, and how many there are in all.
    findings: Mutex<(Vec<Finding>, u64)>,
}

/// A client that relies on a lock: its number, and its fencing token.
pub(super) type Holder = (usize, Option<u64>);

impl Judge {
    pub(super) fn new(resources: usize) -> Self {
        let lock = |resource| (Lock::new(resource, Tolerance::default()), Resource::default());
        let locks = (0..resources).map(|resource| Mutex::new(lock(resource))).collect();
        Self { origin: Instant::now(), locks, findings: Mutex::default() }
    }

    fn now(&self) -> Duration {
        self.origin.elapsed()
    }

    fn lock(&self, resource: usize) -> MutexGuard<'_, (Lock, Resource)> {
        self.locks[resource].lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// `client` is about to ask for the lock.
    pub(super) fn ask(&self, resource: usize, client: usize) {
        self.lock(resource).0.ask(self.now(), client);
    }

    /// It was not granted.
    pub(super) fn reject(&self, resource: usize, client: usize) {
        self.lock(resource).0.reject(client);
    }

    /// It was granted: the client relies on it while it is valid, and until
    /// [`give_up`](Self::give_up).
    pub(super) fn grant(&self, resource: usize, client: usize, guard: &Guard) {
        let view = guard.view();
        let lease = Box::new(move |_| view.remaining());
        let broken = self.lock(resource).0.grant(self.now(), client, guard.fence(), lease);
        self.report(broken);
    }

    pub(super) fn give_up(&self, resource: usize, client: usize) {
        self.lock(resource).0.give_up(client);
    }

    /// Reads the resource; nothing if it rejects the fence.
    pub(super) fn read(&self, resource: usize, client: usize, fence: Option<u64>) -> Option<u64> {
        let (lock, protected) = &mut *self.lock(resource);
        let read = protected.read(fence);
        if read.is_none() {
            self.report(lock.judge_access(self.now(), client, fence, Access::Rejected));
        }
        read
    }

    /// Writes over what was read. Returns whether the resource accepted it.
    pub(super) fn write(
        &self,
        resource: usize,
        client: usize,
        fence: Option<u64>,
        read: u64,
    ) -> bool {
        let (lock, protected) = &mut *self.lock(resource);
        let access = protected.write(fence, read);
        self.report(lock.judge_access(self.now(), client, fence, access));
        access != Access::Rejected
    }

    /// Returns a client that relies on this lock now.
    pub(super) fn holder(&self, resource: usize) -> Option<Holder> {
        self.lock(resource).0.holder(self.now())
    }

    pub(super) fn report(&self, broken: impl IntoIterator<Item = Broken>) {
        for Broken { invariant, story } in broken {
            self.found(invariant.name(), story);
        }
    }

    pub(super) fn found(&self, what: &str, story: String) {
        let mut findings = self.findings.lock().unwrap_or_else(PoisonError::into_inner);
        findings.1 += 1;
        // Or many violations of one invariant would hide that of another.
        let is_new_kind = findings.0.iter().all(|finding| finding.what != what);
        if findings.0.len() < MAX_FINDINGS || is_new_kind {
            findings.0.push(Finding { what: what.to_owned(), story });
        }
    }

    /// Returns the first findings, and how many there are in all.
    pub(super) fn findings(&self) -> (Vec<Finding>, u64) {
        self.findings.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
