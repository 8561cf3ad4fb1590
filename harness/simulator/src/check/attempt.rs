//! Checks that a simulated client retries only as often as it may (invariants I11 and I13).
//!
//! An acquire consists of *attempts*, each with a new token. The checker sees only requests, so an
//! attempt begins with the first request for its token. Between two attempts the client backs off,
//! unless a node *notifies* it that the lock is free.
//!
//! ```text
//! began                                                began + max_wait
//! |- attempt 1 -|- backoff -|- attempt 2 -|- backoff -|- attempt 3 -|
//! ```
//!
//! An attempt takes at most a ttl. Only the first may outlast `max_wait`, the application's limit.
//!
//! Times other than `now` are nanoseconds on the client's clock.

use redlatch_core::Token;

use crate::check::limits::{Limits, ROUNDING_SLACK};
use crate::check::operation::Operation;
use crate::check::promises::Promises;
use crate::check::{Checker, ClientView, Invariant, format_ms};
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

        view.attempt = Attempt {
            token: Some(*token),
            awaits_all_nodes_until: view.end_of_wait_for_all_nodes(client_time),
            ..Attempt::default()
        };
        view.backoff.end_pause(client_time, view.is_handling_notification);

        if view.backoff.was_cut_short_twice() {
            self.violate(Invariant::Api, now, Some(client), || {
                format!("c{client} begins one attempt after the other, at every notification")
            });
        } else {
            self.count_attempt(client, now, client_time);
        }
    }

    /// Sets the deadline of a new attempt, and checks that the retry policy allows it.
    fn count_attempt(&mut self, client: usize, now: TrueTime, client_time: u64) {
        let view = &mut self.clients[client];
        // A request that waited for a connection can leave after its acquire has ended.
        let Operation::Acquiring { began, attempts, .. } = view.operation else { return };
        let number = attempts + 1;
        let waited = client_time - began;

        let due = client_time + max_attempt_time(&view.limits, number, waited);
        view.operation = Operation::Acquiring { began, attempts: number, due };

        if !is_attempt_allowed(&view.limits, number, waited) {
            self.violate(Invariant::Termination, now, Some(client), || {
                let waited = format_ms(waited);
                format!("c{client} began attempt {number} of one acquire after {waited}")
            });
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
}

/// Returns how long attempt `number` may take, if the acquire has already `waited`.
fn max_attempt_time(limits: &Limits, number: u32, waited: u64) -> u64 {
    let wait_left = limits.max_wait.saturating_sub(waited);
    if number == 1 { limits.ttl } else { limits.ttl.min(wait_left) }
}

/// Whether an acquire may begin attempt `number`, counted from 1, after it has `waited`.
fn is_attempt_allowed(limits: &Limits, number: u32, waited: u64) -> bool {
    if number > limits.max_attempts {
        return false;
    }

    // The first attempt is made however short the wait is. If it is the only one, and times out
    // while the client connects, it may be repeated once.
    let guaranteed_attempts = if limits.must_connect && limits.tries_once { 2 } else { 1 };
    number <= guaranteed_attempts || waited <= limits.max_wait.saturating_add(ROUNDING_SLACK)
}
