//! Checks that a simulated client retries only as often as it may (invariants I11 and I13).
//!
//! An acquire consists of *attempts*, each with a new token. The checker sees only requests, so an
//! attempt begins with the first request for its token. Between two attempts the client backs off,
//! unless a node *notifies* it that the lock is free.
//!
//! Times other than `now` are nanoseconds on the client's clock.

use redlatch_core::{Cause, Token};

use crate::check::limits::{Limits, ROUNDING_SLACK};
use crate::check::operation::Operation;
use crate::check::promises::Promises;
use crate::check::{Answer, Checker, ClientView, Invariant, Situation, format_ms};
use crate::clock::TrueTime;
use crate::history::{Answered, Asked, TokenName};

/// A reader waits for all nodes during the first half of its attempt's time (R19).
const ALL_NODES_WAIT_DIVISOR: u64 = 2;

/// The checker's view of one attempt, and of the lease that it may lead to.
#[derive(Debug, Default)]
pub(super) struct Attempt {
    /// `None` until the process has made an attempt.
    pub(super) token: Option<Token>,
    pub(super) promises: Promises,
    /// Until when a reader waits for all nodes to accept. From then on, a majority is enough.
    pub(super) awaits_all_nodes_until: u64,
    /// Whether the client has sent a seal: a second round, which raises the nodes to one fence.
    pub(super) has_sealed: bool,
    /// When the client last polled a node's queue, since this attempt began.
    pub(super) polled_at: Option<u64>,
}

/// The pause between two attempts of an acquire.
#[derive(Debug, Default)]
pub(super) struct Backoff {
    /// Whether an attempt has failed, and the next one has not begun.
    pub(super) is_waiting: bool,
    /// The earliest time of the next attempt without a notification; 0 for any time.
    earliest_end: u64,
    /// Whether a notification ended the previous pause early.
    was_cut_short: bool,
}

impl Checker {
    /// Checks an acquire request, if it is the first of a new attempt.
    pub(super) fn observe_attempt(
        &mut self,
        client: usize,
        now: TrueTime,
        client_time: u64,
        token: &Token,
    ) {
        let view = &mut self.clients[client];
        if !view.is_new_attempt(token) {
            return;
        }
        view.begin_attempt(client_time, token);

        // Notifications must not cut two pauses in a row short, or waiters could spin. Other inputs
        // may: an attempt also begins when the client has subscribed to a majority of the nodes.
        let is_early = client_time + ROUNDING_SLACK < view.backoff.earliest_end;
        let is_cut_short = is_early && view.is_handling_notification;
        let is_spinning = is_cut_short && view.backoff.was_cut_short;
        view.backoff = Backoff { is_waiting: false, earliest_end: 0, was_cut_short: is_cut_short };

        if is_spinning {
            self.violate(Invariant::Api, now, Some(client), || {
                format!("c{client} begins one attempt after the other, at every notification")
            });
            return;
        }

        self.count_attempt(client, now, client_time);
    }

    /// Sets the deadline of a new attempt, and checks that the retry policy allows it.
    fn count_attempt(&mut self, client: usize, now: TrueTime, client_time: u64) {
        let view = &mut self.clients[client];
        let Operation::Acquiring { began, attempts, .. } = view.operation else { return };
        let attempt = attempts + 1;

        // Any attempt ends within a ttl. A retry also ends with the application's wait.
        let mut due = client_time + view.limits.ttl;
        if attempt > 1 {
            let end_of_wait = began.saturating_add(view.limits.wait);
            due = end_of_wait.clamp(client_time, due);
        }
        view.operation = Operation::Acquiring { began, attempts: attempt, due };

        let waited = client_time - began;
        if !is_attempt_allowed(&view.limits, attempt, waited) {
            self.violate(Invariant::Termination, now, Some(client), || {
                let waited = format_ms(waited);
                format!("c{client} began attempt {attempt} of one acquire after {waited}")
            });
        }
    }

    /// Records that the client waits for its next attempt, and when that may begin.
    pub(super) fn note_retry(&mut self, client: usize, client_time: u64, cause: &Cause) {
        self.cover(Situation::Retried);

        let view = &mut self.clients[client];
        view.backoff.is_waiting = true;
        view.backoff.earliest_end = 0;

        // Only contention requires a pause. It may end when the holder's keys expire.
        if let Cause::Contended { retry_after } = cause {
            let until_free = retry_after.map_or(u64::MAX, |delay| delay.as_nanos() as u64);
            view.backoff.earliest_end = client_time + until_free.min(view.limits.min_delay);
            self.cover(Situation::Contended);
        }
    }

    /// Records that a client without notifications joins a node's queue, or asks for its turn.
    pub(crate) fn observe_poll(&mut self, client: usize, client_time: u64, token: &Token) {
        let attempt = &mut self.clients[client].attempt;
        if attempt.token == Some(*token) {
            attempt.polled_at = Some(client_time);
        }
    }
}

impl Attempt {
    /// Ends the wait for all nodes if `answer` shows that one of them has not accepted the attempt.
    pub(super) fn note_answer(&mut self, client_time: u64, answer: &Answer) {
        let is_of_attempt = answer.asked == Asked::Acquire && self.token == Some(answer.token);
        if is_of_attempt && answer.answered != Answered::Accepted {
            self.awaits_all_nodes_until = client_time;
        }
    }
}

impl ClientView {
    /// Whether `token` is newer than all before it. On a new connection, the commands of earlier
    /// attempts may be sent late.
    fn is_new_attempt(&self, token: &Token) -> bool {
        let attempt = TokenName::of(token);
        let latest = self.attempt.token.as_ref().map(TokenName::of);
        attempt.acquire >= self.acquire && latest.is_none_or(|latest| latest < attempt)
    }

    fn begin_attempt(&mut self, client_time: u64, token: &Token) {
        let Limits { node_timeout, validity, wait, .. } = self.limits;
        let began = if let Operation::Acquiring { began, .. } = self.operation { began } else { 0 };
        let wait_left = began.saturating_add(wait).saturating_sub(client_time);
        let time_for_attempt = node_timeout.min(validity).min(wait_left);

        self.attempt = Attempt {
            token: Some(*token),
            awaits_all_nodes_until: client_time + time_for_attempt / ALL_NODES_WAIT_DIVISOR,
            ..Attempt::default()
        };
    }
}

/// Whether an acquire may begin attempt number `attempt`, counted from 1, after it has `waited`.
fn is_attempt_allowed(limits: &Limits, attempt: u32, waited: u64) -> bool {
    if attempt > limits.max_attempts {
        return false;
    }

    // The first attempt is made however short the wait is. If it is the only one, and times out
    // while the client connects, it may be repeated once (R21).
    let guaranteed_attempts = if limits.must_connect && limits.tries_once { 2 } else { 1 };
    attempt <= guaranteed_attempts || waited <= limits.wait.saturating_add(ROUNDING_SLACK)
}
