//! Checks that a simulated client retries only as often as it may (invariants I11 and I13).
//!
//! An acquire consists of *attempts*, each with a new token. The checker sees only requests, so an
//! attempt begins with the first request for its token. Between two attempts the client backs off,
//! unless a node *notifies* it that the lock is free.
//!
//! ```text
//! began                                                  began + wait
//! |- attempt 1 -|- backoff -|- attempt 2 -|- backoff -|- attempt 3 -|
//! ```
//!
//! An attempt takes at most a ttl. Only the first may outlast the application's `wait`.
//!
//! Times other than `now` are nanoseconds on the client's clock.

use redlatch_core::{Cause, Token};

use crate::check::limits::{Limits, ROUNDING_SLACK};
use crate::check::operation::Operation;
use crate::check::promises::Promises;
use crate::check::{Checker, ClientView, Invariant, Situation, format_ms};
use crate::clock::TrueTime;
use crate::history::TokenName;

/// The checker's view of one attempt, and of the lease that it may lead to.
#[derive(Debug, Default)]
pub(super) struct Attempt {
    /// `None` until the process has made an attempt.
    pub(super) token: Option<Token>,
    /// Until when each node has promised to keep the attempt's key.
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
    /// The earliest time of the next attempt without a notification; `None` for any time.
    earliest_end: Option<u64>,
    /// Whether a notification cut the latest finished pause short.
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

        // If notifications could cut every pause short, waiters could keep waking each other.
        let was_previous_cut_short = view.backoff.was_cut_short;
        view.end_backoff(client_time);
        if was_previous_cut_short && view.backoff.was_cut_short {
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
        // A request that waited for a connection can leave after its acquire has ended.
        let Operation::Acquiring { began, attempts, .. } = view.operation else { return };
        let number = attempts + 1;

        // Any attempt ends within a ttl. A retry also ends with the application's wait.
        let mut due = client_time + view.limits.ttl;
        if number > 1 {
            let end_of_wait = began.saturating_add(view.limits.wait);
            due = due.min(end_of_wait).max(client_time);
        }
        view.operation = Operation::Acquiring { began, attempts: number, due };

        let waited = client_time - began;
        if !is_attempt_allowed(&view.limits, number, waited) {
            self.violate(Invariant::Termination, now, Some(client), || {
                let waited = format_ms(waited);
                format!("c{client} began attempt {number} of one acquire after {waited}")
            });
        }
    }

    /// Records that the client waits for its next attempt, and when that may begin.
    pub(super) fn note_retry(&mut self, client: usize, client_time: u64, cause: &Cause) {
        self.cover(Situation::Retried);

        let view = &mut self.clients[client];
        view.backoff.is_waiting = true;
        view.backoff.earliest_end = None;

        // Only contention requires a pause. It may end when the holder's keys expire.
        if let Cause::Contended { retry_after } = cause {
            let mut min_pause = view.limits.min_delay;
            if let Some(until_keys_expire) = retry_after {
                min_pause = min_pause.min(until_keys_expire.as_nanos() as u64);
            }
            view.backoff.earliest_end = Some(client_time + min_pause);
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

impl Backoff {
    /// Whether an attempt at `client_time` comes before the pause is over.
    fn is_too_short(&self, client_time: u64) -> bool {
        self.earliest_end.is_some_and(|end| client_time + ROUNDING_SLACK < end)
    }
}

impl ClientView {
    /// Whether `token` is newer than all before it. On a new connection, the commands of earlier
    /// attempts may be sent late.
    fn is_new_attempt(&self, token: &Token) -> bool {
        // The names of tokens sort by their acquire, and then by their attempt.
        let name = TokenName::of(token);
        let latest_name = self.attempt.token.as_ref().map(TokenName::of);
        let is_of_current_acquire = name.acquire >= self.latest_acquire;
        is_of_current_acquire && latest_name.is_none_or(|latest| latest < name)
    }

    /// Ends the pause before an attempt, and records whether a notification has cut it short.
    fn end_backoff(&mut self, client_time: u64) {
        // Other inputs may end any pause: a client also retries once it has subscribed.
        let is_cut_short = self.is_handling_notification && self.backoff.is_too_short(client_time);
        self.backoff = Backoff { was_cut_short: is_cut_short, ..Backoff::default() };
    }

    fn begin_attempt(&mut self, client_time: u64, token: &Token) {
        self.attempt = Attempt {
            token: Some(*token),
            awaits_all_nodes_until: self.end_of_wait_for_all_nodes(client_time),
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
    // while the client connects, it may be repeated once.
    let guaranteed_attempts = if limits.must_connect && limits.tries_once { 2 } else { 1 };
    attempt <= guaranteed_attempts || waited <= limits.wait.saturating_add(ROUNDING_SLACK)
}
