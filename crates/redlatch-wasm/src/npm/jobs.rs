//! The job-specific methods that JavaScript calls.
//!
//! A key is passed as its `value` and its remaining ttl, `left`: see `recipes.rs`.

use redlatch_core::internal::recipes::once::{self, Contest, Terms};
use redlatch_core::{NodeId, Op, Token, Ttl};
use wasm_bindgen::prelude::*;

use super::host::Core;
use super::imports::Output;
use super::names::Verdict;
use super::values::{duration, millis, or_negative, sighting, write, write_op};

#[wasm_bindgen]
impl Core {
    /// Returns the ttl of a job's lock: see [`once::lock_ttl`]. Pass 0 for an option that is not
    /// set. On error, writes the message to `output` and returns -1.
    pub fn job_ttl(&self, output: &Output, keep: f64, recover_after: f64, guard: f64) -> f64 {
        let optional = |ms: f64| (ms > 0.0).then(|| duration(ms));
        let ttl = once::lock_ttl(duration(keep), optional(recover_after), optional(guard));
        or_negative(ttl.map_err(|reason| write(output, &[reason.as_bytes()])).ok())
    }

    /// As [`Terms::outage_wait`]. `wait` is negative if that option is not set.
    pub fn outage_wait(&self, keep: f64, wait: f64) -> f64 {
        millis(terms(keep, wait).outage_wait())
    }

    /// As [`Terms::begin_within`].
    pub fn begin_within(&self, keep: f64, wait: f64) -> f64 {
        millis(terms(keep, wait).begin_within())
    }

    /// Returns how long a job's timer may wait for a slot, which is 0 unless it starts an attempt.
    /// Returns -1 for any other lock.
    pub fn max_queued(&self, lock: usize) -> f64 {
        let Some(driver) = self.0.lock(lock) else { return -1.0 };
        let job = driver.session();
        or_negative(job.max_queued().map(|time| time * job.is_waiting().into()))
    }

    /// As `Job::is_request_due`.
    pub fn is_request_due(&self, lock: usize) -> bool {
        self.0.lock(lock).is_some_and(|driver| driver.session().is_request_due(self.0.now()))
    }

    /// Handles a node's result of a read, which is `failure` unless that is `undefined`. Returns
    /// `true` if the other results are not needed.
    pub fn sighting(
        &self,
        lock: usize,
        read: u32,
        node: usize,
        value: &[u8],
        left: f64,
        failure: JsValue,
    ) -> bool {
        let (Some(driver), Some(node)) = (self.0.lock(lock), NodeId::new(node)) else {
            return true;
        };
        driver.handle_sighting((read, node), unless(failure, sighting(value, left)))
    }

    /// Handles a node's result of a mark, which is `failure` unless that is `undefined`.
    pub fn marked(&self, lock: usize, node: usize, is_stored: bool, failure: JsValue) {
        if let (Some(driver), Some(node)) = (self.0.lock(lock), NodeId::new(node)) {
            driver.handle_mark(node, unless(failure, is_stored));
        }
    }

    /// Returns a job's [`Verdict`]. For an obstacle, its number is added to `Blocked`.
    pub fn verdict(&self, lock: usize) -> u32 {
        match self.0.lock(lock).and_then(|driver| driver.session().verdict()) {
            None => Verdict::None as u32,
            Some(once::Verdict::Done) => Verdict::Done as u32,
            Some(once::Verdict::Running) => Verdict::Running as u32,
            Some(once::Verdict::Overloaded) => Verdict::Overloaded as u32,
            Some(once::Verdict::Blocked(obstacle)) => Verdict::Blocked as u32 + obstacle as u32,
        }
    }

    /// As [`Job::finish`](redlatch_core::internal::recipes::job::Job::finish).
    pub fn finish(&self, lock: usize, keep: f64, outlives_caller: bool) {
        if let Some(driver) = self.0.lock(lock) {
            driver.session().finish(duration(keep), outlives_caller);
        }
    }

    /// Outputs the command that stores a job's mark in the key `name`, if that key is free.
    pub fn fill(&self, output: &Output, name: &[u8], token: &[u8], keep: f64) {
        if let (Ok(token), Ok(ttl)) = (Token::from_hex(token), Ttl::new(duration(keep))) {
            write_op(output, name.to_vec(), Op::Mark { token, ttl, is_fill: true });
        }
    }

    /// Starts to find out whether a job is done, replacing any earlier such call of this `Core`.
    pub fn observe(&self) {
        self.0.contest.replace(Some(Contest::observing(self.0.now(), self.0.quorum)));
    }

    /// Records a node's key, and returns [`Contest::is_done`] as 1 or 0, or -1 if that is open.
    pub fn is_done(&self, node: usize, value: &[u8], left: f64) -> i32 {
        let mut contest = self.0.contest.borrow_mut();
        let (Some(contest), Some(node)) = (&mut *contest, NodeId::new(node)) else { return -1 };
        contest.handle_sighting(self.0.now(), node, &sighting(value, left));
        contest.is_done().map_or(-1, i32::from)
    }
}

fn terms(keep: f64, wait: f64) -> Terms {
    Terms { keep: duration(keep), wait: (wait >= 0.0).then(|| duration(wait)), ..Terms::default() }
}

fn unless<T>(failure: JsValue, value: T) -> Result<T, JsValue> {
    if failure.is_undefined() { Ok(value) } else { Err(failure) }
}
