//! Request budgets for nodes where each command is an HTTP request.
//!
//! Cloudflare's free plan allows an invocation 50 subrequests. A waiter that used them up could
//! neither do its work nor release its lock. See "Subrequests" in
//! <https://developers.cloudflare.com/workers/platform/limits/>.
//!
//! Requests that count toward this limit are called *metered*. Commands on an open TCP connection
//! are not metered, and neither are requests outside of Workers. If requests are not metered, a
//! longer wait gets a larger budget, and a waiter for a lock or a permit has none at first: see
//! [`UNMETERED_WAIT`].

use core::num::NonZeroU32;
use core::time::Duration;

use redlatch_core::Retry;
use redlatch_core::internal::settings::{MAX_POLL_DELAY, MAX_REQUESTS, UNMETERED_WAIT, WAIT};

/// How many extra requests a call gets for each second that its wait exceeds [`WAIT`], up to
/// [`UNMETERED_WAIT`], if requests are not metered.
const REQUESTS_PER_SECOND: u32 = 8;
/// The cap on the result of [`extra`], so that adding it to other budgets cannot overflow.
const MAX_EXTRA: u32 = 1 << 30;

/// Returns how many requests a call may make in addition to [`MAX_REQUESTS`], or `None` if the call
/// is limited to that default. `delay` is the shortest delay between attempts, if the application
/// has set one.
pub(crate) fn extra(
    wait: Duration,
    nodes: u32,
    delay: Option<Duration>,
    is_metered: bool,
) -> Option<u32> {
    match delay {
        Some(delay) => Some((for_delay(wait, nodes, delay, false) - MAX_REQUESTS).min(MAX_EXTRA)),
        None if is_metered => None,
        None => {
            let seconds = wait.min(UNMETERED_WAIT).as_secs().saturating_sub(WAIT.as_secs());
            Some(REQUESTS_PER_SECOND * seconds as u32)
        }
    }
}

/// Returns retries that are spread evenly over `wait`, and the maximum number of commands,
/// including cleanup.
///
/// `others` is the number of requests that the call needs for other purposes. Unless `max_attempts`
/// is set, the attempts use all the rest of the budget. A waiter with a queue position spends those
/// requests on peeks at the lock instead of attempts.
pub(crate) fn spread(
    wait: Duration,
    nodes: u32,
    max_attempts: Option<NonZeroU32>,
    others: u32,
    is_metered: bool,
) -> (Retry, u32) {
    // If the call makes a single attempt, don't spread retries over the wait. Even such a call
    // retries after a split vote, and that retry must not be delayed.
    if wait.is_zero() || max_attempts == Some(NonZeroU32::MIN) {
        return (Retry::never(), MAX_REQUESTS.saturating_sub(others));
    }

    let extra = extra(wait, nodes, None, is_metered).unwrap_or(0);
    let budget = (MAX_REQUESTS + extra).saturating_sub(others);
    let attempts = max_attempts.unwrap_or_else(|| attempts(wait, nodes, budget));
    let retry = redlatch_core::internal::spread_attempts(wait, attempts, is_metered);

    // An unmetered call gets commands only for the attempts after `UNMETERED_WAIT`.
    let free_seconds = if is_metered { 0 } else { UNMETERED_WAIT.as_secs() };
    let free = u64::from(attempts.get() - 1) * free_seconds / wait.as_secs().max(1);
    let charged = u64::from(attempts.get()).saturating_sub(free).max(2) as u32;
    let commands = commands(charged.min(attempts.get()), nodes);
    (retry, commands.max(MAX_REQUESTS.saturating_sub(others)))
}

/// Returns the command budget for a call whose `delay` between attempts was set by the application.
/// `is_counted` means that the application has also set the number of attempts, in which case the
/// budget is unlimited (`u32::MAX`).
pub(crate) fn for_delay(wait: Duration, nodes: u32, delay: Duration, is_counted: bool) -> u32 {
    let attempts = u32::try_from(millis(wait) / millis(delay).max(1) + 1).unwrap_or(u32::MAX);
    if is_counted { u32::MAX } else { commands(attempts, nodes).max(MAX_REQUESTS) }
}

/// Returns the command budget for `attempts`: an acquire and a release per node for each attempt,
/// plus one command per node in case the last attempt has to seal a fence.
const fn commands(attempts: u32, nodes: u32) -> u32 {
    attempts.saturating_mul(2 * nodes).saturating_add(nodes)
}

/// Returns how many attempts fit into the `budget`, but at least one per [`MAX_POLL_DELAY`].
fn attempts(wait: Duration, nodes: u32, budget: u32) -> NonZeroU32 {
    let affordable = budget.saturating_sub(nodes) / (2 * nodes);
    let useful =
        u32::try_from(wait.as_secs().div_ceil(MAX_POLL_DELAY.as_secs())).unwrap_or(u32::MAX);
    NonZeroU32::new(affordable.max(useful)).unwrap_or(NonZeroU32::MIN)
}

/// Returns the default node timeout over HTTP: a third of the ttl, between 50 ms and 1.5 s.
///
/// It has to cover a first request to another continent, which takes four round trips of 250 ms: to
/// connect, for TLS, to learn that the node lacks the script, and to send its source.
pub(crate) fn node_timeout(ttl: Duration) -> Duration {
    Duration::from_millis((millis(ttl) / 3).clamp(50, 1_500))
}

/// Returns whole milliseconds, rounded down.
fn millis(time: Duration) -> u64 {
    time.as_secs().saturating_mul(1_000).saturating_add(time.subsec_millis().into())
}
