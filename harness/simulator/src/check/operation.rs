//! Checks that a simulated client's events and lease follow the API's contract (invariant I13).
//!
//! The checker follows each client with a small state machine, `Operation`. Each event of the
//! client's lock must be a legal transition, and the lease that the lock reports must agree with
//! these events.

use redlatch_core::{Cause, Event, Lease, Loss, Token};

use crate::check::{Checker, ClientView, Invariant, Situation};
use crate::clock::TrueTime;
use crate::history::TokenName;

/// The current operation of a client's lock, seen from outside. Times are on the client's clock.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Operation {
    /// No operation is in progress.
    #[default]
    None,
    /// An acquire is in progress.
    Acquiring {
        began: u64,
        attempts: u32,
        /// When this attempt, or the wait for the next, must be over.
        due: u64,
    },
    /// An acquire was cancelled, and has to end immediately.
    Cancelled,
    /// The lock is held.
    Held { granted: u64 },
    /// The application has seen its lease expire. The lock has to report the loss immediately.
    SeenOver,
    /// A release is in progress.
    Releasing {
        /// When the lease would have ended.
        valid_until: u64,
        /// When the release must be over.
        due: u64,
    },
}

impl Checker {
    /// Checks that `event` fits the current operation. Call it before `observe_grant`,
    /// `observe_reply` and `observe_state` for the same input.
    pub(crate) fn observe_event(
        &mut self,
        client: usize,
        now: TrueTime,
        client_time: u64,
        event: &Event,
    ) {
        let view = &mut self.clients[client];
        if let Event::Lost { lease, loss } = event
            && (*loss == Loss::Rejected || !view.attempt.restarted.is_empty())
        {
            view.late_acceptances.allow_kept_keys(lease.token);
        }

        let operation = view.operation;
        match self.apply_event(client, now, client_time, event) {
            Some(next) => self.clients[client].operation = next,
            None => self.violate(Invariant::Api, now, Some(client), || {
                format!("c{client} reports {event:?} while {operation:?}")
            }),
        }
    }

    /// Returns the operation after `event`, or `None` if the event is out of order. Also runs the
    /// checks for that kind of event, and counts it towards the run's coverage.
    fn apply_event(
        &mut self,
        client: usize,
        now: TrueTime,
        client_time: u64,
        event: &Event,
    ) -> Option<Operation> {
        let ClientView { operation, limits, .. } = self.clients[client];

        match (event, operation) {
            (Event::Granted(_), Operation::Acquiring { .. }) => {
                self.cover(Situation::Granted);
                // A seal is a second round, which raises the nodes to one fence.
                if self.clients[client].attempt.has_sealed {
                    self.cover(Situation::Sealed);
                }
                Some(Operation::Held { granted: client_time })
            }
            (Event::Retrying { cause, .. }, Operation::Acquiring { began, attempts, .. }) => {
                self.cover(Situation::Retried);
                if let Cause::Contended { .. } = cause {
                    self.cover(Situation::Contended);
                }
                self.clients[client].backoff.begin_pause(client_time, cause, limits.min_delay);
                let due = client_time + limits.max_delay;
                Some(Operation::Acquiring { began, attempts, due })
            }
            (Event::Failed { cause, .. }, Operation::Acquiring { .. }) => {
                self.cover(Situation::Failed);
                if let Cause::Contended { .. } = cause {
                    self.cover(Situation::Contended);
                }
                Some(Operation::None)
            }
            (Event::Failed { .. }, Operation::Cancelled) => {
                self.cover(Situation::Cancelled);
                Some(Operation::None)
            }
            (Event::Extended(_), Operation::Held { .. }) => {
                self.cover(Situation::Extended);
                self.clients[client].attempt.promises.note_extended(limits.validity);
                self.check_extended(client, now);
                Some(operation)
            }
            (Event::AtRisk { .. }, Operation::Held { .. }) => {
                self.cover(Situation::AtRisk);
                Some(operation)
            }
            (Event::Lost { loss, .. }, Operation::Held { granted }) => {
                self.observe_loss(client, now, client_time, granted, *loss);
                Some(Operation::None)
            }
            (Event::Lost { .. }, Operation::SeenOver) => Some(Operation::None),
            // The release came too late: the lease had ended before.
            (Event::Lost { .. }, Operation::Releasing { valid_until, .. })
                if client_time >= valid_until =>
            {
                Some(Operation::None)
            }
            (Event::Released(_), Operation::Releasing { .. }) => Some(Operation::None),
            (
                Event::Granted(_)
                | Event::Retrying { .. }
                | Event::Failed { .. }
                | Event::Extended(_)
                | Event::AtRisk { .. }
                | Event::Lost { .. }
                | Event::Released(_),
                _,
            ) => None,
        }
    }

    /// Checks that the lock has reported the loss of a lease that the application saw expire.
    pub(super) fn check_expiry_is_reported(&mut self, client: usize, now: TrueTime) {
        if matches!(self.clients[client].operation, Operation::SeenOver) {
            self.violate(Invariant::Api, now, Some(client), || {
                format!("c{client} saw the end of its lease, and its lock goes on")
            });
        }
    }

    /// Checks that the lock has reported the end of an acquire that the application cancelled.
    pub(super) fn check_cancellation_is_reported(&mut self, client: usize, now: TrueTime) {
        if matches!(self.clients[client].operation, Operation::Cancelled) {
            self.violate(Invariant::Api, now, Some(client), || {
                format!(
                    "c{client} cancelled an acquire, and its lock does not report that it ended"
                )
            });
        }
    }

    /// Checks that a lock which sends a release of `token` has stopped reporting that lease.
    pub(super) fn check_released_is_not_held(
        &mut self,
        client: usize,
        now: TrueTime,
        token: &Token,
        lease: Option<&Lease>,
    ) {
        if lease.is_some_and(|lease| lease.token == *token) {
            self.violate(Invariant::Api, now, Some(client), || {
                let token = TokenName::of(token);
                format!("c{client} sends releases for {token} while it says that it holds it")
            });
        }
    }

    /// Checks that the lock reports a `lease` if and only if its events say that it holds one.
    pub(super) fn check_lease_matches_events(
        &mut self,
        client: usize,
        now: TrueTime,
        client_time: u64,
        lease: Option<&Lease>,
    ) {
        // The checker sets `belief` at a grant, and clears it at a release or a loss.
        let granted = self.clients[client].belief.map(|belief| belief.token);
        if let Some(mismatch) = describe_mismatch(client_time, granted, lease) {
            self.violate(Invariant::Api, now, Some(client), || format!("c{client} {mismatch}"));
        }
    }
}

/// Describes how a lock's `lease` contradicts `granted`, the token that the lock holds according to
/// its events.
fn describe_mismatch(
    client_time: u64,
    granted: Option<Token>,
    lease: Option<&Lease>,
) -> Option<&'static str> {
    match (granted, lease) {
        (_, Some(lease)) if lease.valid_until.as_nanos() <= client_time => {
            Some("says that it holds the lock, after the end of its lease")
        }
        (Some(granted), Some(lease)) if granted != lease.token => {
            Some("says that it holds another token than it was granted")
        }
        (None, Some(_)) => Some("says that it holds the lock, without a grant"),
        (Some(_), None) => Some("does not hold the lock any more, without an event that says so"),
        (Some(_), Some(_)) | (None, None) => None,
    }
}
