//! Decides how long an acquire stays in the backlog if no slot in the window becomes free.

use redlatch_core::{Config, Instant};
use redlatch_types::Options;

/// The deadlines of an acquire in the backlog. They apply to its first attempt, and to each retry.
pub(super) struct QueueDeadlines {
    /// The latest time at which the call can start, and still finish one attempt within its wait.
    start_by: Instant,
    /// If the call is still queued at this time, and there is an outage, the call fails.
    fail_at: Instant,
    /// When to recompute the [next step](Self::next_step).
    pub(super) check_at: Instant,
}

pub(super) enum Step {
    Stay,
    /// Start the call although no slot is free.
    Start,
    /// Fail the call without sending another command. During an outage, that command would only
    /// wait in the socket, ahead of the renewals.
    Fail,
}

impl QueueDeadlines {
    /// Returns the time until the call has to start.
    pub(super) const fn time_left(&self, now: Instant) -> std::time::Duration {
        self.start_by.saturating_duration_since(now)
    }

    /// Deadlines that never elapse, for a lock that is not being acquired.
    pub(super) const ENDLESS: Self =
        Self { start_by: Instant::MAX, fail_at: Instant::MAX, check_at: Instant::MAX };

    pub(super) fn new(options: &Options, since: Instant, config: &Config) -> Self {
        let node_timeout = config.node_timeout();
        let wait = if options.max_wait().is_zero() { Options::WAIT } else { options.max_wait() };
        let start_by = since.saturating_add(wait - node_timeout.min(wait / 2));

        // While the nodes are merely busy, a call stays queued until `start_by`. During an outage,
        // it stays only as long as its attempts would have taken.
        let in_outage = match options.attempts() {
            _ if !options.can_wait() => node_timeout,
            Some(attempts) => {
                let (_, delay) = config.retry().delays();
                let retries = node_timeout.saturating_add(delay).saturating_mul(attempts.get() - 1);
                node_timeout.saturating_add(retries)
            }
            None => wait,
        };
        let fail_at = since.saturating_add(in_outage.min(wait));
        Self { start_by, fail_at, check_at: start_by.min(fail_at) }
    }

    /// Decides what the queued call does next. `outage_at` is the earliest time at which the client
    /// can detect an outage.
    pub(super) fn next_step(&mut self, now: Instant, outage_at: Instant) -> Step {
        if now < outage_at {
            self.check_at = self.start_by.min(outage_at);
            if now < self.start_by { Step::Stay } else { Step::Start }
        } else {
            self.check_at = self.fail_at;
            if now < self.fail_at { Step::Stay } else { Step::Fail }
        }
    }
}
