//! Checks each grant and each access to a resource as it happens.
//!
//! The workers of the stress test report their steps here. The rules are in the simulator's
//! `judge`; this module applies them to each resource, and collects the findings.
//!
//! All clients run in one process, so the checks need no tolerance for delays in pipes or
//! scheduling.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use redlatch::Guard;
use redlatch_simulator::internal::judge::{Access, Broken, Lock, Resource, Tolerance};

use super::Finding;

/// How many findings are kept. Beyond this limit, only the first finding of each new kind is kept.
const MAX_FINDINGS: usize = 20;

/// The checker that all workers share. Its methods take resources and clients by index.
pub(super) struct Judge {
    origin: Instant,
    entries: Vec<Mutex<Entry>>,
    findings: Mutex<Findings>,
}

/// The first findings, and how many there are in total.
#[derive(Clone, Default)]
pub(super) struct Findings {
    pub(super) kept: Vec<Finding>,
    pub(super) total: u64,
}

/// The judge's state for one resource.
struct Entry {
    /// A model of the lock, which records the clients that want or hold it. Its methods send
    /// nothing to Redis.
    model: Lock,
    /// The data that the lock protects: a counter that rejects stale fencing tokens.
    protected: Resource,
}

/// A client that relies on a lock.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Holder {
    pub(super) client: usize,
    pub(super) fence: Option<u64>,
}

impl Judge {
    pub(super) fn new(resources: usize) -> Self {
        let entry = |resource| Entry {
            model: Lock::new(resource, Tolerance::default()),
            protected: Resource::default(),
        };
        let entries = (0..resources).map(|resource| Mutex::new(entry(resource))).collect();
        Self { origin: Instant::now(), entries, findings: Mutex::default() }
    }

    fn now(&self) -> Duration {
        self.origin.elapsed()
    }

    fn entry(&self, resource: usize) -> MutexGuard<'_, Entry> {
        self.entries[resource].lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that `client` is about to request the lock.
    pub(super) fn begin_acquire(&self, resource: usize, client: usize) {
        self.entry(resource).model.ask(self.now(), client);
    }

    /// Records that `client` did not get the lock.
    pub(super) fn fail_acquire(&self, resource: usize, client: usize) {
        self.entry(resource).model.reject(client);
    }

    /// Records that `client` has got the lock, and checks that grant.
    ///
    /// The judge regards the client as a holder until its lease ends or `end_hold` is called.
    pub(super) fn begin_hold(&self, resource: usize, client: usize, guard: &Guard) {
        // Give the model a view of the guard. The view always reports the guard's current validity,
        // so the judge sees later extensions and losses.
        let view = guard.view();
        let remaining_validity = Box::new(move |_now| view.remaining());
        let violations =
            self.entry(resource).model.grant(self.now(), client, guard.fence(), remaining_validity);
        self.report(violations);
    }

    /// Records that `client` has stopped relying on the lock.
    pub(super) fn end_hold(&self, resource: usize, client: usize) {
        self.entry(resource).model.give_up(client);
    }

    /// Reads the resource. Returns `None` if it rejects the fencing token.
    pub(super) fn read(&self, resource: usize, client: usize, fence: Option<u64>) -> Option<u64> {
        let Entry { model, protected } = &mut *self.entry(resource);
        let value = protected.read(fence);
        // An accepted read cannot break a rule, so only a rejected one is judged.
        if value.is_none() {
            self.report(model.judge_access(self.now(), client, fence, Access::Rejected));
        }
        value
    }

    /// Updates the resource based on an earlier read. Returns whether the write was accepted.
    pub(super) fn write(
        &self,
        resource: usize,
        client: usize,
        fence: Option<u64>,
        value_read: u64,
    ) -> bool {
        let Entry { model, protected } = &mut *self.entry(resource);
        let access = protected.write(fence, value_read);
        self.report(model.judge_access(self.now(), client, fence, access));
        access != Access::Rejected
    }

    /// Returns a client that relies on this lock now.
    pub(super) fn holder(&self, resource: usize) -> Option<Holder> {
        let (client, fence) = self.entry(resource).model.holder(self.now())?;
        Some(Holder { client, fence })
    }

    /// Adds a finding for each broken invariant.
    pub(super) fn report(&self, violations: impl IntoIterator<Item = Broken>) {
        for Broken { invariant, story } in violations {
            self.add_finding(invariant.name(), story);
        }
    }

    /// Counts a finding, and keeps it if there is room or it is the first of its kind.
    pub(super) fn add_finding(&self, kind: &str, description: String) {
        let mut findings = self.findings.lock().unwrap_or_else(PoisonError::into_inner);
        findings.total += 1;

        // Keep a new kind even beyond the limit, so that many findings of one kind cannot hide
        // another kind.
        let is_new_kind = findings.kept.iter().all(|finding| finding.what != kind);
        if findings.kept.len() < MAX_FINDINGS || is_new_kind {
            findings.kept.push(Finding { what: kind.to_owned(), story: description });
        }
    }

    pub(super) fn findings(&self) -> Findings {
        self.findings.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
