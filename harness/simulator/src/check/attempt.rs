//! Checks that a simulated client retries only as often as it may (invariants I11 and I13).
//!
//! The checker sees only requests, so an attempt begins with the first request for its token.
//! Between two attempts the client backs off, unless a node notifies it.
//!
//! ```text
//! began                                                began + max_wait
//! |- attempt 1 -|- backoff -|- attempt 2 -|- backoff -|- attempt 3 -|
//! ```
//!
//! An attempt takes at most a ttl. Only the first may outlast `max_wait`, the application's limit.

use std::mem;

use redlatch_core::{Cause, NodeId, NodeSet, Token};

use crate::check::limits::{Limits, ROUNDING_SLACK};
use crate::check::operation::Operation;
use crate::check::promises::Promises;
use crate::check::{Answer, Checker, ClientView, Invariant, format_ms};
use crate::clock::TrueTime;
use crate::history::{RequestKind, TokenName};

/// The checker's view of one attempt, and of the lease that it may lead to.
#[derive(Debug, Default)]
pub(super) struct Attempt {
    /// `None` until the process has made an attempt.
    pub(super) token: Option<Token>,
    /// How long each node has promised to keep the attempt's key.
    pub(super) promises: Promises,
    /// The time until which a reader waits for all nodes to accept, so that it learns the fence of
    /// the other readers. After this time, a majority is enough.
    pub(super) awaits_all_nodes_until: u64,
    /// Whether the client has sent a seal: a second round, which raises the nodes to one fence.
    pub(super) has_sealed: bool,
    /// When the client last polled a node's queue; `None` if it has not polled during this attempt.
    pub(super) polled_at: Option<u64>,
    /// The nodes whose restart the client has learnt of since this attempt began.
    pub(super) restarted: NodeSet,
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
        // Ignore the request if its acquire has already ended. That can happen if the request had
        // to wait for a connection.
        let Operation::Acquiring { began, attempts, .. } = view.operation else { return };
        if mem::take(&mut view.outages.repeats_attempt) {
            let due = client_time + view.limits.ttl;
            view.operation = Operation::Acquiring { began, attempts, due };
            return;
        }

        let number = attempts + 1;
        let waited = (client_time - began).saturating_sub(view.outages.extra_wait);

        let due = client_time + max_attempt_time(&view.limits, number, waited);
        view.operation = Operation::Acquiring { began, attempts: number, due };

        if !is_attempt_allowed(&view.limits, number, waited) {
            self.violate(Invariant::Termination, now, Some(client), || {
                let waited = format_ms(waited);
                format!("c{client} began attempt {number} of one acquire after {waited}")
            });
        }
    }

    /// Records that a client without notifications joins a node's queue, or polls for its turn.
    pub(crate) fn observe_poll(&mut self, client: usize, client_time: u64, token: &Token) {
        let attempt = &mut self.clients[client].attempt;
        if attempt.token == Some(*token) {
            attempt.polled_at = Some(client_time);
        }
    }

    // Two things force an acquire to stop (I11). The client may have a *budget*, a maximum number
    // of commands per acquire, and use it up. Or nodes may *deny access*, for example because the
    // password is wrong. Retrying does not help against a denial, so an acquire must end as soon as
    // the remaining nodes cannot form a majority.

    /// Sets the maximum number of commands that the client may send for one acquire.
    pub(crate) fn set_max_commands(&mut self, client: usize, max_commands: u32) {
        self.clients[client].session.max_commands = Some(max_commands);
    }

    /// Charges a command with `token` to its acquire, and checks that the acquire stays within
    /// `max_commands`.
    pub(super) fn charge_to_budget(&mut self, client: usize, now: TrueTime, token: &Token) {
        let view = &mut self.clients[client];
        // Charge only the latest acquire. An earlier one may still be cleaning up.
        if TokenName::of(token).acquire != view.latest_acquire {
            return;
        }

        view.session.commands += 1;
        let commands = view.session.commands;
        if view.session.max_commands.is_some_and(|max_commands| commands > max_commands) {
            self.violate(Invariant::Termination, now, Some(client), || {
                format!("c{client} sends command {commands} of one acquire")
            });
        }
    }

    /// Checks that no acquire continues after denials have ruled out a majority.
    pub(super) fn check_denied_acquire_has_ended(&mut self, client: usize, now: TrueTime) {
        let view = &self.clients[client];
        // An acquire in its overtime makes no attempt unless a majority has granted access again.
        if !matches!(view.operation, Operation::Acquiring { .. }) || view.outages.is_in_overtime() {
            return;
        }

        let accessible_nodes = view.limits.nodes - view.session.denied.len();
        if accessible_nodes < view.limits.majority {
            self.violate(Invariant::Termination, now, Some(client), || {
                format!("c{client} goes on to acquire, though most nodes deny access")
            });
        }
    }
}

impl ClientView {
    /// Returns `true` if a request with `token` begins a new attempt, because the token is newer
    /// than all earlier ones. An older token can still appear: on a new connection, the commands of
    /// earlier attempts may be sent late.
    fn is_new_attempt(&self, token: &Token) -> bool {
        // `TokenName` orders one client's tokens by their acquire number, and then by their attempt
        // number.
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

/// Returns `true` if an acquire may begin attempt `number`, counted from 1. `waited` is how long
/// the acquire has waited so far.
fn is_attempt_allowed(limits: &Limits, number: u32, waited: u64) -> bool {
    if number > limits.max_attempts {
        return false;
    }

    // The first attempt is always allowed, however short `max_wait` is. A client that tries only
    // once may also repeat that attempt once, if it times out while the client connects.
    let guaranteed_attempts = if limits.must_connect && limits.tries_once { 2 } else { 1 };
    number <= guaranteed_attempts || waited <= limits.max_wait.saturating_add(ROUNDING_SLACK)
}

/// The denials of access, the contention and the count of commands in a client's latest acquire.
#[derive(Debug, Default)]
pub(super) struct SessionView {
    /// The nodes that denied access in their latest reply.
    pub(super) denied: NodeSet,
    /// Whether the client has reported its latest failed attempt as contended.
    pub(super) was_contended: bool,
    /// The number of commands that the acquire has sent so far and that count towards
    /// `max_commands`.
    commands: u32,
    /// The budget: the maximum number of commands per acquire. `None` if there is no limit.
    max_commands: Option<u32>,
}

impl SessionView {
    pub(super) const fn begin_acquire(&mut self) {
        self.denied = NodeSet::EMPTY;
        self.was_contended = false;
        self.commands = 0;
    }

    pub(super) const fn has_budget(&self) -> bool {
        self.max_commands.is_some()
    }

    /// Adds `node` to `denied` or removes it, according to its latest reply. If a node denies a
    /// seal (the second round of an attempt), it is added just as if it had denied the acquire.
    pub(super) fn note_access(&mut self, node: NodeId, answer: &Answer) {
        if !answer.is_denied {
            self.denied.remove(node);
            return;
        }

        match answer.asked {
            RequestKind::Acquire if answer.is_repair => {}
            RequestKind::Acquire | RequestKind::Seal | RequestKind::Extend => {
                self.denied.insert(node)
            }
            // Ignore these denials: a node that denies only these commands may still accept an
            // acquire.
            RequestKind::Release | RequestKind::Connect => {}
        }
    }
}

/// The backoff state of one acquire.
///
/// A client that finds the lock taken has to back off. It may cut the backoff short when a node
/// notifies it that the lock is free. But it must not do so twice in a row, or waiters could keep
/// waking each other.
#[derive(Debug, Default)]
pub(super) struct Backoff {
    /// The current pause; `None` during an attempt.
    pause: Option<Pause>,
    /// The number of consecutive pauses that were cut short by a notification.
    cut_short_in_a_row: u32,
}

#[derive(Debug)]
enum Pause {
    /// The lock was taken, so the client has to wait.
    Required { until: u64 },
    /// The attempt failed for another reason, so the retry may follow immediately.
    Optional,
}

impl Backoff {
    /// Begins the backoff after an attempt that failed because of `cause`.
    pub(super) fn begin_pause(&mut self, client_time: u64, cause: &Cause, min_delay: u64) {
        let Cause::Contended { retry_after } = cause else { return self.begin_optional_pause() };

        let length = match retry_after {
            // There is no need to wait for longer than the holder's keys live.
            Some(retry_after) => min_delay.min(retry_after.as_nanos() as u64),
            None => min_delay,
        };
        self.pause = Some(Pause::Required { until: client_time + length });
    }

    pub(super) const fn begin_optional_pause(&mut self) {
        self.pause = Some(Pause::Optional);
    }

    /// Ends the backoff, because an attempt begins.
    fn end_pause(&mut self, client_time: u64, is_handling_notification: bool) {
        let is_early = match self.pause.take() {
            Some(Pause::Required { until }) => client_time + ROUNDING_SLACK < until,
            Some(Pause::Optional) | None => false,
        };

        // Count an early attempt towards `cut_short_in_a_row` only if a notification caused it.
        // Other early attempts are allowed: a client also retries as soon as it has subscribed to
        // notifications.
        if is_early && is_handling_notification {
            self.cut_short_in_a_row += 1;
        } else {
            self.cut_short_in_a_row = 0;
        }
    }

    pub(super) const fn is_pausing(&self) -> bool {
        self.pause.is_some()
    }

    const fn was_cut_short_twice(&self) -> bool {
        self.cut_short_in_a_row >= 2
    }
}
