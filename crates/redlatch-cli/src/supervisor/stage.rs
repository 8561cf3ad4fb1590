//! Schedules the shutdown of the supervised command: SIGTERM, then SIGKILL after a *grace* period.
//!
//! The command should be gone before another client can get the lock. So if the lease is not
//! renewed, SIGTERM is sent one *stop margin* before the lease ends. With the defaults:
//!
//! ```text
//!  0 s  the last successful renewal, for a ttl of 30 s
//! 10 s  the next renewal is due, and keeps failing
//! 20 s  SIGTERM, because only the stop margin of 10 s is left
//! 30 s  SIGKILL, after the grace period of 10 s; the lease ends
//! ```
//!
//! After a loss by a restart, rivals wait for only 6 s. SIGKILL then comes after at most 5 s,
//! unless the lock's keys on other nodes keep them out.

use std::future::{pending, poll_fn};
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::Duration;

use redlatch::{Guard, Loss};
use tokio::time::{Instant, sleep, sleep_until};

use crate::config::Settings;

/// The default time between SIGTERM and SIGKILL, if it fits the lease. `docker stop` has the same
/// default.
const DEFAULT_GRACE: Duration = Duration::from_secs(10);

/// Limits the stop margin to a third of the ttl. The lock is renewed when two thirds are left, so
/// the remaining time never falls to the stop margin while renewals succeed.
const MAX_MARGIN_DIVISOR: u32 = 3;

/// How long the lock may be held, and when the command has to be stopped before it is lost.
#[derive(Clone, Copy)]
pub(crate) struct Limits {
    /// The time after the grant at which the lock is no longer renewed.
    pub(super) max_hold: Duration,
    /// The time between SIGTERM and SIGKILL.
    pub(super) grace: Duration,
    /// The remaining lease time at which the command gets SIGTERM.
    pub(crate) stop_margin: Duration,
}

impl Limits {
    /// Computes the limits. The grace period comes from the flag, or else from the settings.
    ///
    /// If the user chooses a grace period longer than the maximum stop margin, SIGKILL comes after
    /// the lease has ended.
    pub(crate) fn new(
        settings: &Settings,
        grace_flag: Option<Duration>,
        max_hold: Duration,
    ) -> Self {
        let max_margin = settings.ttl().min(max_hold) / MAX_MARGIN_DIVISOR;
        let grace = grace_flag.or(settings.grace).unwrap_or(DEFAULT_GRACE.min(max_margin));
        Self { max_hold, grace, stop_margin: grace.min(max_margin) }
    }
}

/// How far the supervisor has gone in stopping the processes.
///
/// In the last two stages, `loss` says why the lock is being lost. It is `None` if the lock is
/// still held, and the processes are stopped because of a signal or a failed service.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    Running,
    /// SIGTERM was sent.
    Terminated {
        loss: Option<Loss>,
        kill_at: Instant,
    },
    /// SIGKILL was sent.
    Killed {
        loss: Option<Loss>,
    },
}

impl Stage {
    /// Begins the grace period for processes that are stopped although the lock is still held.
    pub(super) fn terminated_while_held(limits: Limits) -> Self {
        Self::Terminated { loss: None, kill_at: Instant::now() + limits.grace }
    }

    /// Returns why the lock is being lost, or `None` while it is safely held.
    pub(super) fn loss(self) -> Option<Loss> {
        match self {
            Self::Running => None,
            Self::Terminated { loss, .. } | Self::Killed { loss } => loss,
        }
    }

    /// Waits until the next stage is due, and returns that stage. The caller sends the stage's
    /// signal.
    pub(super) async fn next(self, guard: &Guard, limits: Limits, held_since: Instant) -> Self {
        let coming_loss = wait_for_coming_loss(guard, limits, held_since);

        match self {
            Self::Running => Self::after_loss(coming_loss.await, guard, limits),
            // The processes were stopped while the lock was held. Kill them at the end of the grace
            // period, or earlier if the lock is about to be lost.
            Self::Terminated { loss: None, kill_at } => tokio::select! {
                loss = coming_loss => Self::Killed { loss: Some(loss) },
                () = sleep_until(kill_at) => Self::Killed { loss: None },
            },
            Self::Terminated { loss: loss @ Some(_), kill_at } => {
                tokio::select! {
                    () = sleep_until(kill_at) => {}
                    () = guard.overrun() => {}
                }
                Self::Killed { loss }
            }
            // Keep watching for a loss. Redlatch may be unable to kill another user's processes,
            // and keeps the lock while they run.
            Self::Killed { loss: None } => Self::Killed { loss: Some(coming_loss.await) },
            Self::Killed { loss: Some(_) } => pending().await,
        }
    }

    /// Returns the stage for a running command whose lock is being lost.
    fn after_loss(loss: Loss, guard: &Guard, limits: Limits) -> Self {
        // Kill without a grace period if the lease has already expired, because another holder may
        // be running. Normally redlatch gets here `stop_margin` before the expiry, but it can be
        // late if it was suspended.
        let has_missed_margin =
            loss == Loss::Expired && !limits.stop_margin.is_zero() && !guard.is_valid();
        if has_missed_margin {
            Self::Killed { loss: Some(loss) }
        } else {
            Self::Terminated { loss: Some(loss), kill_at: Instant::now() + limits.grace }
        }
    }
}

/// Waits until the command has to be stopped because the lock is being lost. Returns the reason.
async fn wait_for_coming_loss(guard: &Guard, limits: Limits, held_since: Instant) -> Loss {
    let mut lost = pin!(guard.lost());
    loop {
        let time_left = guard.remaining();
        if time_left <= limits.stop_margin {
            // Either the lease is about to expire, or the nodes have rejected a renewal, which sets
            // `time_left` to zero. Poll `lost` once to tell which. Don't await it: that would use
            // up the time that the command needs to stop.
            let reported = poll_once(lost.as_mut()).await;
            if reported == Poll::Ready(Loss::Rejected) {
                return Loss::Rejected;
            }

            return expiry_reason(held_since.elapsed() + time_left, limits);
        }

        tokio::select! {
            loss = &mut lost => return loss,
            // A renewal may extend the lease during this sleep, so the loop checks again.
            () = sleep(time_left - limits.stop_margin) => {}
        }
    }
}

/// Returns why the lease is about to end: it has reached `max_hold`, or renewals have failed.
/// `total_hold` is the time from the grant to the end of the lease.
fn expiry_reason(total_hold: Duration, limits: Limits) -> Loss {
    // Renewal stops on purpose at `max_hold`. Compare with a tolerance: `total_hold` is measured
    // from a little after the grant, so it can fall short of `max_hold`.
    let tolerance = limits.stop_margin / 2;
    let is_at_limit = total_hold >= limits.max_hold.saturating_sub(tolerance);
    if is_at_limit { Loss::MaxHold } else { Loss::Expired }
}

/// Checks whether `future` is ready, without waiting for it.
async fn poll_once<F: Future>(mut future: Pin<&mut F>) -> Poll<F::Output> {
    poll_fn(|context| Poll::Ready(future.as_mut().poll(context))).await
}

#[cfg(test)]
mod tests {
    use redlatch_tests::{Cluster, PATIENCE, new_client};

    use super::*;

    /// This is a unit test because an end-to-end test cannot time a loss to fall between two
    /// iterations of the supervisor's loop.
    #[tokio::test]
    async fn a_lock_that_was_rejected_before_the_wait_leaves_the_command_its_grace() {
        let cluster = Cluster::start(1);
        let redlatch = new_client(cluster.urls());
        let guard = redlatch.acquire("job", 10 * PATIENCE).await.expect("a free lock");
        cluster[0].command(&["DEL", "job"]);
        guard.extend().await.expect_err("the key is gone");

        let limits =
            Limits { max_hold: Duration::MAX, grace: DEFAULT_GRACE, stop_margin: DEFAULT_GRACE };
        let stage = Stage::Running.next(&guard, limits, Instant::now()).await;
        assert!(matches!(stage, Stage::Terminated { loss: Some(Loss::Rejected), .. }));
    }
}
