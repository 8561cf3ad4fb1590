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

use redlatch_core::Lease;

use crate::check::limits::{CONNECT_ALLOWANCE, Limits, ROUNDING_SLACK};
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
            // No deadline applies in these states. In `SeenOver` and `Cancelled`, the operation has
            // to end immediately, without a timer, and `observe_state` checks that separately.
            Operation::None | Operation::SeenOver | Operation::Cancelled => return None,
            Operation::Acquiring { began, .. } if self.limits.must_connect => {
                self.estimate_acquire_deadline(client_time, began)
            }
            Operation::Acquiring { began, due, .. } => match self.next_poll_due(began) {
                // A poller makes no attempt until its turn, so it may sleep until its next poll.
                Some(poll_due) => due.max(poll_due) + ROUNDING_SLACK,
                None => due + ROUNDING_SLACK,
            },
            Operation::Held { .. } => match lease {
                Some(lease) => lease.valid_until.as_nanos(),
                // A holder without a lease has no time left.
                None => client_time,
            },
            Operation::Releasing { due, .. } => due + ROUNDING_SLACK,
        };
        Some(deadline)
    }

    /// Returns the time by which a poller has to wake up, or `None` if the client is not polling.
    /// `began` is the start of the acquire.
    fn next_poll_due(&self, began: u64) -> Option<u64> {
        let position_expires = self.attempt.polled_at? + POSITION_LIFETIME;
        let wait_deadline = (began + self.outages.extra_wait).saturating_add(self.limits.max_wait);
        Some(position_expires.min(wait_deadline))
    }

    /// Returns the latest possible deadline of a client that may have to connect. The exact one is
    /// unknown, because an attempt without a connection sends nothing that the checker could see.
    fn estimate_acquire_deadline(&self, client_time: u64, began: u64) -> u64 {
        let Limits { max_delay, max_wait, ttl, tries_once, .. } = self.limits;

        // At worst, the client begins its longest sleep right now.
        let is_poller = self.attempt.polled_at.is_some();
        let longest_sleep = if is_poller { max_delay.max(POSITION_LIFETIME) } else { max_delay };
        let sleep_ends = client_time + longest_sleep;

        // But the whole acquire may only take `max_wait`, plus a ttl for one last attempt.
        let longest_acquire = max_wait.saturating_add(ttl + ROUNDING_SLACK);
        let acquire_ends = began.saturating_add(longest_acquire);

        // A client with a single attempt gets extra time, so that a slow connect does not fail it.
        let extra_time = if tries_once { CONNECT_ALLOWANCE } else { 0 };
        sleep_ends.min(acquire_ends) + extra_time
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
