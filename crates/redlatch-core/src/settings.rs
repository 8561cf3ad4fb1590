//! The defaults of all clients, and the settings that they refuse.

use core::time::Duration;

use crate::config::Config;
use crate::lease::Ttl;
pub use crate::lease::{DRIFT_PPM, MIN_MARGIN};
use crate::renewal::Renewal;
use crate::wire::{Compare, Dialect};

/// How long an acquire waits for a lock that another client holds.
pub const WAIT: Duration = Duration::from_secs(10);
/// After this time, a client logs once that work without a hold limit still has its lock.
pub const LONG_HOLD: Duration = Duration::from_hours(1);
/// The message that follows the lock's name after [`LONG_HOLD`].
pub const HELD_LONG: &str =
    "has been held for an hour, and is renewed for as long as its work runs";
/// The default timeout for a command that is not a vote on a lock, such as one that inspects a key.
pub const ASK_TIMEOUT: Duration = Duration::from_secs(1);
/// A client replaces a connection that leads to a replica, because a new connection may reach the
/// primary. It does so at most this often for each node.
pub const REPLICA_PAUSE: Duration = Duration::from_secs(1);
/// A timer that fires this late shows that the clock was frozen, as a Cloudflare Worker's clock is
/// during computation.
// As a defence against Spectre, Cloudflare advances `Date.now` and `performance.now` only after
// I/O:
// <https://developers.cloudflare.com/workers/runtime-apis/performance>
pub const LATE_TIMER: Duration = Duration::from_millis(50);
/// The maximum time that a Cloudflare Worker's HTTP request may compute, with its clock frozen.
// This is the limit on "CPU time" in <https://developers.cloudflare.com/workers/platform/limits/>.
pub const MAX_COMPUTATION: Duration = Duration::from_mins(5);

/// The request budget of one call, if each command is an HTTP request. The free plan of Cloudflare
/// Workers allows 50 subrequests per invocation, and the application needs some too.
// See "Subrequests" in <https://developers.cloudflare.com/workers/platform/limits/>.
pub const MAX_REQUESTS: u32 = 40;
/// The maximum poll interval. A long wait is allowed more requests rather than longer intervals,
/// because a released lock should not stay unused for minutes.
pub const MAX_POLL_DELAY: Duration = Duration::from_secs(5);
/// If no platform counts its requests, a waiter over HTTP has no budget for this long.
///
/// Keeping a turn takes a few commands a second, and a standby in `lead` waits for hours. Without
/// this limit, the standby would multiply the bill from a provider that charges for each command.
pub const UNMETERED_WAIT: Duration = Duration::from_mins(2);

const MIN_FENCE_RETENTION_SECS: u64 = 60;

/// The reason why a setting is invalid.
pub type Refusal = &'static str;

/// Chooses the dialect that a client uses with its nodes.
pub fn dialect(
    is_plain: bool,
    restart_guard: Option<Duration>,
    fence_retention: Option<Duration>,
) -> Result<Dialect, Refusal> {
    if is_plain {
        return match (restart_guard, fence_retention) {
            (Some(_), _) => Err("the plain dialect has no restart guard"),
            (None, Some(_)) => Err("the plain dialect has no fences to retain"),
            (None, None) => Ok(Dialect::Plain { compare: Compare::Script }),
        };
    }
    let Ok(restart_guard) = restart_guard.map(Ttl::new).transpose() else {
        return Err("the restart guard must be 1 ms to 100 years, in whole milliseconds");
    };
    let fence_retention = fence_retention.unwrap_or(Dialect::FENCE_RETENTION);
    check_fence_retention(fence_retention)?;
    Ok(Dialect::Scripts { restart_guard, fence_retention })
}

pub(crate) const fn check_fence_retention(retention: Duration) -> Result<(), Refusal> {
    if retention.as_secs() < MIN_FENCE_RETENTION_SECS {
        return Err("the fence retention must be a minute or longer");
    }
    Ok(())
}

/// The error for a ttl that exceeds the restart guard. The guard is how long a restarted node is
/// kept from voting. With a longer ttl, a node could lose the lock's key in a restart, and vote
/// again while the lock is still held (R16).
pub const ABOVE_GUARD: Refusal = "the ttl is longer than the restart guard";

/// Returns the restart guard of a dialect, if it has one.
#[must_use]
pub fn restart_guard(dialect: Dialect) -> Option<Duration> {
    let Dialect::Scripts { restart_guard, .. } = dialect else { return None };
    restart_guard.map(Ttl::as_duration)
}

/// Refuses a lock or an extension whose `ttl` [exceeds the restart guard](ABOVE_GUARD).
pub fn check_ttl(dialect: Dialect, ttl: Ttl) -> Result<(), Refusal> {
    let is_above = restart_guard(dialect).is_some_and(|guard| ttl.as_duration() > guard);
    if is_above { Err(ABOVE_GUARD) } else { Ok(()) }
}

/// Returns a policy that renews a lock for up to `max_hold`. Rejects zero, which users may mistake
/// for "no limit".
pub fn renewal(max_hold: Duration) -> Result<Renewal, Refusal> {
    if max_hold.is_zero() {
        return Err("the longest hold must be at least 1 ms");
    }
    Ok(Renewal::up_to(max_hold))
}

/// Renews a lock for as long as its work runs, which is the default if the application has set no
/// hold limit. The lock's session then reports a [long hold](LONG_HOLD).
#[must_use]
pub const fn for_work(config: Config) -> Config {
    config.with_renewal(Renewal::up_to(Duration::MAX)).reporting_long_hold()
}
