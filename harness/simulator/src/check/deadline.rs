//! Checks that each operation of a simulated client ends by its deadline (invariant I11).
//!
//! The checker does not wait for a client to hang. After each input, it computes when the client
//! has to act next, and requires a timer no later than that:
//!
//! | the client is | it has to act by the end of |
//! | --- | --- |
//! | acquiring | its attempt, or its pause before the next one |
//! | holding | its lease |
//! | releasing | the time that a release may take |
//!
//! A *poller* is a waiter that gets no notifications, and so asks the nodes whether it is its turn.
//! Times other than `now` are nanoseconds on the client's clock.

use redlatch_core::Lease;

use crate::check::limits::{CONNECT_ALLOWANCE, ROUNDING_SLACK};
use crate::check::operation::Operation;
use crate::check::{Checker, ClientView, Invariant, format_ms};
use crate::clock::{SECOND, TrueTime};

/// How long a node keeps a poller's queue position after its last poll.
const POSITION_LIFETIME: u64 = 6 * SECOND;

impl Checker {
    /// Checks that the operation is not overdue, and that the timer `wake_at` fires in time.
    pub(super) fn check_deadline(
        &mut self,
        client: usize,
        now: TrueTime,
        client_time: u64,
        lease: Option<&Lease>,
        wake_at: Option<u64>,
    ) {
        let view = &self.clients[client];
        let operation = view.operation;
        let Some(deadline) = view.deadline(client_time, lease) else { return };

        let is_overdue = client_time >= deadline;
        let wakes_too_late = wake_at.is_none_or(|wake_at| wake_at > deadline);
        if is_overdue || wakes_too_late {
            self.violate(Invariant::Termination, now, Some(client), || {
                let left = format_ms(deadline.saturating_sub(client_time));
                let timer = describe_timer(client_time, wake_at);
                format!("c{client} is {operation:?}, must be done in {left}, {timer}")
            });
        }
    }
}

impl ClientView {
    /// Returns by when the client has to act; `None` if it waits for nothing.
    fn deadline(&self, client_time: u64, lease: Option<&Lease>) -> Option<u64> {
        let deadline = match self.operation {
            // A lease that was seen to expire and a cancelled acquire have to end at once, without
            // a timer. `observe_state` has separate checks for them.
            Operation::None | Operation::SeenOver | Operation::Cancelled => return None,
            Operation::Acquiring { began, due, .. } => {
                let end_of_wait = began.saturating_add(self.limits.wait);
                if self.limits.must_connect {
                    self.connecting_acquire_deadline(client_time, end_of_wait)
                } else {
                    self.acquire_deadline(due, end_of_wait) + ROUNDING_SLACK
                }
            }
            // A holder that reports no lease is overdue already.
            Operation::Held { .. } => lease.map_or(0, |lease| lease.valid_until.as_nanos()),
            Operation::Releasing { due, .. } => due + ROUNDING_SLACK,
        };
        Some(deadline)
    }

    /// Returns the deadline of an acquire whose current attempt or pause ends at `due`.
    ///
    /// A poller makes no attempt until its turn, so it may sleep beyond `due`. But it has to wake
    /// before its position expires, and when the application stops waiting:
    ///
    /// ```text
    /// polled_at      due               deadline         end_of_wait
    /// |--------------|-----------------|----------------|
    /// |<----- POSITION_LIFETIME ------>|
    /// ```
    fn acquire_deadline(&self, due: u64, end_of_wait: u64) -> u64 {
        let Some(polled_at) = self.attempt.polled_at else { return due };

        let next_poll = end_of_wait.min(polled_at + POSITION_LIFETIME);
        due.max(next_poll)
    }

    /// Returns the deadline of an acquire that may have to connect.
    ///
    /// An attempt without a connection sends nothing, so the checker has to assume that one begins
    /// right now. The earlier of two limits applies:
    ///
    /// ```text
    /// client_time |-- attempt and pause (max_delay) --| next_attempt
    /// end_of_wait |-- one last attempt (ttl) --| end_of_last_attempt
    /// ```
    fn connecting_acquire_deadline(&self, client_time: u64, end_of_wait: u64) -> u64 {
        let end_of_last_attempt = end_of_wait.saturating_add(self.limits.ttl + ROUNDING_SLACK);

        let mut max_delay = self.limits.max_delay;
        let is_poller = self.attempt.polled_at.is_some();
        if is_poller {
            max_delay = max_delay.max(POSITION_LIFETIME);
        }
        let next_attempt = client_time + max_delay;

        // A client that may not retry gets extra time, so that a slow connect does not fail it.
        let connect_allowance = if self.limits.tries_once { CONNECT_ALLOWANCE } else { 0 };
        end_of_last_attempt.min(next_attempt) + connect_allowance
    }
}

fn describe_timer(client_time: u64, wake_at: Option<u64>) -> String {
    match wake_at {
        Some(at) => {
            format!("and wants to be woken in {}", format_ms(at.saturating_sub(client_time)))
        }
        None => "and does not want to be woken".to_owned(),
    }
}
