//! The application that uses the real Rust client in the simulator, for one lock at a time.
//!
//! The simulator expects a state machine that takes inputs and reports [`Event`]s, but the client
//! has async methods and a [`Guard`]. `Application` starts a call for each input, polls it, and
//! reports its result as an event.
//!
//! The checker also needs information that these results lack: each retry, and the time and cause
//! of a failure. `observe` takes it from the events of the state machine inside the client.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use redlatch::{Error, Guard, Options, Redlatch};
use redlatch_core::{Cause, Event, Fence, Instant, Lease, Loss, NodeSet, Released, Tally, Token};

use super::machine::Machine;
use super::servers::Servers;
use super::variation::ReleaseStyle;
use super::{Bug, Command};
use crate::system::Outbox;

/// The name that every client locks. The simulator maps it to the client's resource.
const RESOURCE: &str = "resource";

/// A pending call of one of the client's async methods.
type Call<T> = Pin<Box<dyn Future<Output = T>>>;

#[derive(Default)]
pub(super) struct Application {
    state: State,
    /// The simulator's token for the latest grant. `observe` sets it before the guard arrives.
    token: Option<Token>,
    bug: Option<Bug>,
    /// How long a lease lasts: the ttl, less the margin for clock drift.
    validity: Duration,
    /// With [`Bug::ForgottenRelease`], the calls that should have been dropped.
    forgotten: Vec<Call<Result<Guard, Error>>>,
    /// With [`Bug::LateRenewal`], the lease end to report: the time of the latest extension's
    /// reply, plus `validity`.
    wrong_lease_end: Option<Instant>,
}

#[derive(Default)]
enum State {
    #[default]
    Idle,
    Acquiring {
        call: Call<Result<Guard, Error>>,
        /// Whether `observe` has already reported that the acquire failed. The call keeps running
        /// after that, to look up which client holds the lock.
        is_failure_reported: bool,
    },
    Holding {
        guard: Arc<Guard>,
        /// Finishes when the lock is lost.
        lost: Call<Loss>,
        extension: Option<Call<Result<(), Error>>>,
    },
    Releasing {
        call: Call<Result<(), Error>>,
        lease: Lease,
    },
}

/// The result of a call that has finished.
enum Outcome {
    Acquired(Arc<Guard>),
    AcquireFailed { is_failure_reported: bool },
    Lost(Loss),
    ExtensionEnded(Result<(), Error>),
    ReleaseEnded { result: Result<(), Error>, lease: Lease },
}

impl State {
    /// Polls the calls that are pending in this state.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Outcome> {
        match self {
            Self::Idle => Poll::Pending,
            Self::Acquiring { call, is_failure_reported } => {
                let outcome = match ready!(call.as_mut().poll(cx)) {
                    Ok(guard) => Outcome::Acquired(Arc::new(guard)),
                    Err(_) => Outcome::AcquireFailed { is_failure_reported: *is_failure_reported },
                };
                Poll::Ready(outcome)
            }
            Self::Holding { lost, extension, .. } => {
                if let Poll::Ready(loss) = lost.as_mut().poll(cx) {
                    return Poll::Ready(Outcome::Lost(loss));
                }

                let Some(call) = extension else { return Poll::Pending };
                let result = ready!(call.as_mut().poll(cx));
                *extension = None;
                Poll::Ready(Outcome::ExtensionEnded(result))
            }
            Self::Releasing { call, lease } => {
                let result = ready!(call.as_mut().poll(cx));
                Poll::Ready(Outcome::ReleaseEnded { result, lease: *lease })
            }
        }
    }
}

impl Application {
    pub(super) fn new(bug: Option<Bug>, validity: Duration) -> Self {
        Self { bug, validity, ..Self::default() }
    }

    pub(super) fn acquire(&mut self, redlatch: Redlatch, options: Options) {
        let call = Box::pin(async move { redlatch.acquire(RESOURCE, options).await });
        self.state = State::Acquiring { call, is_failure_reported: false };
    }

    pub(super) fn extend(&mut self) {
        if let State::Holding { guard, extension, .. } = &mut self.state {
            let guard = guard.clone();
            *extension = Some(Box::pin(async move { guard.extend().await }));
        }
    }

    /// Releases the lock, or cancels the acquire.
    pub(super) fn release(&mut self, now: Instant, style: ReleaseStyle, out: &mut Outbox<Command>) {
        let lease = self.lease(now);
        match std::mem::replace(&mut self.state, State::Idle) {
            State::Acquiring { call, is_failure_reported } => {
                // Dropping the future cancels the acquire.
                if self.bug == Some(Bug::ForgottenRelease) {
                    self.forgotten.push(call);
                } else {
                    drop(call);
                }

                if !is_failure_reported {
                    out.tell(Event::Failed { cause: Cause::Cancelled, tally: NO_TALLY });
                }
            }
            State::Holding { guard, lost, extension } => {
                drop(lost);
                drop(extension);

                // The extension, dropped above, held the only other reference, so `into_inner`
                // succeeds.
                let mut guard = Arc::into_inner(guard);
                if style == ReleaseStyle::Explicit
                    && let Some(lease) = lease
                    && let Some(guard) = guard.take()
                {
                    self.state = State::Releasing { call: Box::pin(guard.release()), lease };
                } else {
                    // The style is `DropGuard`, or the lease has expired. The client releases in
                    // the background, so the application is done immediately.
                    drop(guard);
                    out.tell(Event::Released(Released::Confirmed));
                }
            }
            unchanged @ (State::Idle | State::Releasing { .. }) => self.state = unchanged,
        }
    }

    /// Polls the pending call, and reports its result as an event. Returns whether a call finished.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        machine: &Machine,
        servers: &Servers,
        out: &mut Outbox<Command>,
    ) -> bool {
        for event in machine.take_events() {
            self.observe(event, now, servers, out);
        }

        let held_lease = self.lease(now);
        let Poll::Ready(outcome) = self.state.poll(cx) else { return false };
        if let Some(event) = self.finish_call(outcome, now, held_lease) {
            out.tell(event);
        }
        true
    }

    /// Moves to the state that follows `outcome`, and returns the event to report, if any.
    /// `held_lease` is what the guard reported just before.
    fn finish_call(
        &mut self,
        outcome: Outcome,
        now: Instant,
        held_lease: Option<Lease>,
    ) -> Option<Event> {
        match outcome {
            Outcome::Acquired(guard) => {
                let lost = Box::pin(guard.lost());
                self.state = State::Holding { guard, lost, extension: None };
                self.lease(now).map(Event::Granted)
            }
            Outcome::AcquireFailed { is_failure_reported } => {
                self.state = State::Idle;
                // Usually `observe` has reported the failure already, with its real cause.
                if is_failure_reported {
                    return None;
                }
                Some(Event::Failed { cause: Cause::NoQuorum, tally: NO_TALLY })
            }
            Outcome::Lost(loss) => {
                self.state = State::Idle;
                let lease = held_lease.or_else(|| self.expired_lease(now))?;
                Some(Event::Lost { lease, loss })
            }
            Outcome::ExtensionEnded(result) => extension_event(&result, held_lease?),
            Outcome::ReleaseEnded { result, lease } => {
                self.state = State::Idle;
                Some(release_event(&result, lease, now))
            }
        }
    }

    /// Handles an event of the client's state machine, which a real application would not see.
    fn observe(
        &mut self,
        event: Event,
        now: Instant,
        servers: &Servers,
        out: &mut Outbox<Command>,
    ) {
        match (event, &mut self.state) {
            (Event::Granted(lease), _) => {
                self.token = servers.tokens.translate(&lease.token);
                self.wrong_lease_end = None;
            }
            (Event::Extended(_), _) if self.bug == Some(Bug::LateRenewal) => {
                self.wrong_lease_end = Some(now.saturating_add(self.validity));
            }
            // Report the cause as `NoQuorum` until the client has subscribed to notifications. The
            // client may retry early when the subscription completes. If the cause were
            // `Contended`, the checker would expect the client to pause instead.
            (Event::Retrying { at, tally, .. }, State::Acquiring { .. })
                if !servers.is_subscribed() =>
            {
                out.tell(Event::Retrying { at, cause: Cause::NoQuorum, tally });
            }
            (Event::Retrying { .. }, State::Acquiring { .. }) => out.tell(event),
            (Event::Failed { .. }, State::Acquiring { is_failure_reported, .. }) => {
                *is_failure_reported = true;
                out.tell(event);
            }
            _ => {}
        }
    }

    /// Returns the lease according to the guard; `None` if the lock is not held, or has expired.
    pub(super) fn lease(&self, now: Instant) -> Option<Lease> {
        let State::Holding { guard, .. } = &self.state else { return None };
        let remaining = guard.remaining();
        if remaining.is_zero() {
            return None;
        }

        let token = self.token?;
        let fence = guard.fence().and_then(Fence::new);
        let valid_until = self.wrong_lease_end.unwrap_or(now.saturating_add(remaining));
        Some(Lease { token, fence, valid_until })
    }

    /// Returns a placeholder lease for `Event::Lost`, for when the guard no longer reports a lease.
    fn expired_lease(&self, now: Instant) -> Option<Lease> {
        Some(Lease { token: self.token?, fence: None, valid_until: now })
    }

    pub(super) const fn is_idle(&self) -> bool {
        matches!(self.state, State::Idle)
    }
}

const fn extension_event(result: &Result<(), Error>, lease: Lease) -> Option<Event> {
    match result {
        Ok(()) => Some(Event::Extended(lease)),
        Err(Error::AtRisk { .. }) => Some(Event::AtRisk { lease, tally: NO_TALLY }),
        // The lock is lost. Report nothing here: the loss is reported when `Guard::lost` finishes.
        Err(_) => None,
    }
}

const fn release_event(result: &Result<(), Error>, lease: Lease, now: Instant) -> Event {
    match result {
        // Treat `Rejected` as success. If a proxy repeats the release, the second copy finds the
        // keys already gone, and the nodes reject it.
        Ok(()) | Err(Error::Lost { loss: Loss::Rejected, .. }) => {
            Event::Released(Released::Confirmed)
        }
        Err(Error::Lost { loss, .. }) => Event::Lost { lease, loss: *loss },
        Err(_) => Event::Released(Released::Unconfirmed { expires_at: now }),
    }
}

/// An empty tally, since the client does not expose tallies to applications.
const NO_TALLY: Tally = Tally {
    accepted: NodeSet::EMPTY,
    rejected: NodeSet::EMPTY,
    unknown: NodeSet::EMPTY,
    quarantined: NodeSet::EMPTY,
};
