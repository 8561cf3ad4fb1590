//! Decides how long an acquire stays in the backlog if no slot in the window becomes free.

use std::time::Duration;

use redlatch_core::{Config, Instant, NodeList};
use redlatch_types::Options;

/// The deadlines of an acquire in the backlog. They apply to its first attempt, and to each retry.
pub(super) struct QueueDeadlines {
    /// The latest time at which the call can start, and still finish one attempt within its wait.
    urgent_at: Instant,
    /// If the call is still queued at this time, and there is an outage, the call fails. A command
    /// would only wait in the socket, ahead of the renewals.
    fails_in_outage_at: Instant,
    /// The end of the call's wait, or of the default wait if the call makes only one attempt.
    ends_at: Instant,
    /// When the call began, and for how long a grace has postponed it. `None` if the call has a
    /// deadline that no grace postpones.
    postponed: Option<(Instant, Duration)>,
    /// When a job's attempt must have begun, whatever its wait.
    begin_by: Instant,
    /// When to call [`is_over`](Self::is_over) again.
    pub(super) check_at: Instant,
}

impl QueueDeadlines {
    /// Deadlines that never elapse, for a lock that is not being acquired.
    pub(super) const ENDLESS: Self = Self {
        urgent_at: Instant::MAX,
        fails_in_outage_at: Instant::MAX,
        ends_at: Instant::MAX,
        postponed: None,
        begin_by: Instant::MAX,
        check_at: Instant::MAX,
    };

    /// Creates the deadlines of a job's further attempt, which stays queued until `at`.
    pub(super) const fn until(at: Instant) -> Self {
        Self { urgent_at: at, ends_at: at, check_at: at, ..Self::ENDLESS }
    }

    pub(super) fn new(options: &Options, since: Instant, config: &Config) -> Self {
        let node_timeout = config.node_timeout();
        let wait = if options.max_wait().is_zero() { Options::WAIT } else { options.max_wait() };
        let outage_wait = options.terms().map(|terms| terms.outage_wait()).unwrap_or_default();
        let wait = wait.max(outage_wait);
        let urgent_at = since.saturating_add(wait - node_timeout.min(wait / 2));

        // While the nodes are merely busy, a call stays queued for its whole wait. During an
        // outage, it stays only as long as its attempts would have taken.
        let in_outage = match options.attempts() {
            _ if !options.can_wait() => node_timeout.max(outage_wait),
            Some(attempts) => {
                let (_, delay) = config.retry().delays();
                let retries = node_timeout.saturating_add(delay).saturating_mul(attempts.get() - 1);
                node_timeout.saturating_add(retries)
            }
            None => wait,
        };
        let fails_in_outage_at = since.saturating_add(in_outage.min(wait));

        let begin_within = options.terms().map_or(Duration::MAX, |terms| terms.begin_within());
        let begin_by = since.saturating_add(begin_within);
        Self {
            urgent_at,
            fails_in_outage_at,
            ends_at: since.saturating_add(wait),
            postponed: options.deadline().is_none().then_some((since, Duration::ZERO)),
            begin_by,
            check_at: urgent_at.min(fails_in_outage_at).min(begin_by),
        }
    }

    /// Moves the deadlines, because a grace does not count against the wait (R23). Returns by how
    /// much they have moved in total.
    pub(super) fn postpone(&mut self, now: Instant, list: &NodeList) -> Duration {
        let Some((since, total)) = &mut self.postponed else { return Duration::ZERO };
        let time = list.postponement(now, now.saturating_duration_since(*since));
        let added = time.saturating_sub(*total);
        *total += added;

        for at in [&mut self.urgent_at, &mut self.fails_in_outage_at, &mut self.ends_at] {
            *at = at.saturating_add(added);
        }
        *total
    }

    /// Returns the time until the call should start.
    pub(super) const fn time_left(&self, now: Instant) -> Duration {
        self.urgent_at.saturating_duration_since(now)
    }

    pub(super) fn is_urgent(&self, now: Instant) -> bool {
        now >= self.urgent_at
    }

    /// Returns `true` if the call may not stay queued any longer. `outage_at` is the earliest time
    /// at which the client can detect an outage.
    pub(super) fn is_over(&mut self, now: Instant, outage_at: Instant) -> bool {
        let over_at = self.fails_in_outage_at.max(outage_at).min(self.ends_at).min(self.begin_by);
        self.check_at = if self.is_urgent(now) { over_at } else { over_at.min(self.urgent_at) };
        now >= over_at
    }
}
