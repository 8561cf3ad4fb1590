//! How often to ask nodes of which each command is an HTTP request.

use core::num::NonZeroU32;
use core::time::Duration;

use redlatch_core::Retry;

/// The free plan of Cloudflare Workers has 50 requests for each call of a Worker, and its work
/// needs some, too.
const MAX_REQUESTS: u32 = 40;
/// A long wait is worth more requests: a lock that was released should not stay free for minutes.
const MAX_DELAY_SECS: u64 = 5;

/// Attempts that are evenly spread over the `wait` of an acquire, and the most commands that it may
/// cost, clean-up included. By default there are as many as [`MAX_REQUESTS`] allow.
pub(crate) fn spread(wait: Duration, nodes: u32, max_attempts: Option<NonZeroU32>) -> (Retry, u32) {
    if wait.is_zero() {
        return (Retry::never(), MAX_REQUESTS);
    }
    // Each attempt asks every node for the lock and to release it.
    let attempts = max_attempts.unwrap_or_else(|| attempts(wait, nodes, 2));
    let delay = wait / attempts.get();
    let retry = Retry::within(wait).with_max_attempts(attempts).with_delays(delay, delay);
    let commands = attempts.get().saturating_mul(2 * nodes).saturating_add(nodes);
    (retry, commands.max(MAX_REQUESTS))
}

/// How many attempts fit into [`MAX_REQUESTS`] if each costs every node so many `requests`.
pub(crate) fn attempts(wait: Duration, nodes: u32, requests: u32) -> NonZeroU32 {
    // The last one may also have to seal a fence.
    let affordable = MAX_REQUESTS.saturating_sub(nodes) / (requests * nodes);
    let useful = u32::try_from(wait.as_secs().div_ceil(MAX_DELAY_SECS)).unwrap_or(u32::MAX);
    NonZeroU32::new(affordable.max(useful)).unwrap_or(NonZeroU32::MIN)
}

/// Whether an error with this code denies access for good: one of a node, or of its proxy.
#[cfg(feature = "npm")]
pub(crate) fn is_denied(code: &[u8]) -> bool {
    matches!(code, b"HTTP_401" | b"HTTP_403") || redlatch_core::wire::is_denied(code)
}
