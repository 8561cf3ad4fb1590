//! When to renew a lease, and how long a hold may last.

use core::num::NonZeroU64;
use core::time::Duration;

use crate::time::{Instant, nanos};

/// Automatic renewal, which is opt-in (R14).
///
/// ```
/// use core::time::Duration;
/// use redlatch_core::Renewal;
///
/// let renewal = Renewal::up_to(Duration::from_hours(1));
/// assert_eq!(renewal.max_hold(), Duration::from_hours(1));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Renewal {
    max_hold_nanos: NonZeroU64,
}

impl Renewal {
    /// Renews a granted lease until it has been held for `max_hold`. Then the lease ends, as
    /// [`Loss::MaxHold`](crate::Loss::MaxHold), even if the nodes would keep it for longer. A zero
    /// `max_hold` counts as a nanosecond, and `Duration::MAX` sets no limit.
    #[must_use]
    pub const fn up_to(max_hold: Duration) -> Self {
        match NonZeroU64::new(nanos(max_hold)) {
            Some(max_hold_nanos) => Self { max_hold_nanos },
            None => Self { max_hold_nanos: NonZeroU64::MIN },
        }
    }

    pub(crate) const fn max_hold_nanos(&self) -> u64 {
        self.max_hold_nanos.get()
    }

    /// Returns the maximum time from grant to loss.
    #[must_use]
    pub const fn max_hold(&self) -> Duration {
        Duration::from_nanos(self.max_hold_nanos.get())
    }
}

/// The extra renewals with which the winner of a job shows other replicas that it is alive. The
/// usual renewals would not do, because they can be hours apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Heartbeats {
    /// Every 5 s. A replica watches for 15 s, so it sees a winner that is cut off for half of that.
    Steady,
    /// Every 10 s, until they have cost 12 commands. In a Worker that uses REST, each command is
    /// one of the 50 requests of its invocation, and the winner needs some to mark the job as done.
    Metered,
}

impl Heartbeats {
    /// Returns `true` if heartbeats may send this many commands in all.
    pub(crate) const fn allow(self, commands: usize) -> bool {
        matches!(self, Self::Steady) || commands <= 12
    }

    /// Returns when the next heartbeat is due. `renewed_at` is when the latest extension that a
    /// majority has accepted was sent.
    ///
    /// An overdue heartbeat is retried after a fifth of the interval. The delay then grows to the
    /// whole interval, because each failure logs a warning, and an outage may last for hours.
    pub(crate) fn next_at(self, now: Instant, renewed_at: Instant) -> Instant {
        let interval = nanos(Duration::from_secs(match self {
            Self::Steady => 5,
            Self::Metered => 10,
        }));

        let silence = now.nanos_since(renewed_at);
        let delay = interval.checked_sub(silence).unwrap_or(silence / 8);
        now.plus_nanos(delay.clamp(interval / 5, interval))
    }
}

/// Returns `true` if a job's heartbeat that is due `at` may be sent `now`, with another job's.
///
/// It moves by at most a second, or a metered winner would soon have spent its heartbeats. And it
/// stays 3.3 s after the previous one, or a replica could not tell it from a clock's error.
#[cfg(feature = "alloc")]
pub(crate) const fn may_hasten(now: Instant, renewed_at: Instant, at: Instant) -> bool {
    at.nanos_since(now) <= nanos(Duration::from_secs(1))
        && now.nanos_since(renewed_at) >= nanos(Duration::from_millis(3_300))
}

/// Returns when to renew a lease that is valid for `validity_nanos`: after a third of that time.
/// Two thirds remain for retries.
pub(crate) fn renew_at(now: Instant, valid_until: Instant, validity_nanos: u64) -> Instant {
    due_at(valid_until, validity_nanos).max(now.plus_nanos(min_step(validity_nanos)))
}

/// Returns when the next renewal is due after one at `renewed_at`.
pub(crate) const fn after(renewed_at: Instant, validity_nanos: u64) -> Instant {
    due_at(renewed_at.plus_nanos(validity_nanos), validity_nanos)
}

/// Returns when a third of a lease's validity has passed.
pub(crate) const fn due_at(valid_until: Instant, validity_nanos: u64) -> Instant {
    // A validity is at most 100 years, so doubling it does not overflow.
    valid_until.minus_nanos(validity_nanos * 2 / 3)
}

/// Returns when to retry a failed extension: after a quarter of the remaining validity, so that
/// retries become more frequent as the deadline nears.
pub(crate) fn try_again_at(now: Instant, valid_until: Instant, validity_nanos: u64) -> Instant {
    let left = valid_until.as_nanos().saturating_sub(now.as_nanos());
    now.plus_nanos((left / 4).max(min_step(validity_nanos)))
}

/// Returns the minimum delay before a renewal or the retry of an extension, so that the timer
/// starts at most 64 extensions per validity period.
const fn min_step(validity_nanos: u64) -> u64 {
    validity_nanos / 64
}
