//! The deadlines and counts that the checker holds a simulated client to.
//!
//! They follow from the client's settings in the plan, its [`Shape`]. The arithmetic duplicates the
//! lock's on purpose, so that a mistake in the lock does not hide itself.

use redlatch_core::Retry;

use crate::plan::Shape;

/// The extra nanoseconds that a release, or an acquire with a single attempt, may wait for a new
/// connection.
pub(super) const CONNECT_ALLOWANCE: u64 = 1_500_000_000;

/// The tolerance for times that the lock has rounded to milliseconds.
pub(super) const ROUNDING_SLACK: u64 = NANOS_PER_MILLI;

/// The number of node timeouts within which a release has to end.
const RELEASE_TIMEOUTS: u64 = 2;
const NANOS_PER_MILLI: u64 = 1_000_000;
const PARTS_PER_MILLION: u128 = 1_000_000;
/// The part of the margin for drift that does not grow with the ttl.
const FIXED_MARGIN: u64 = 2 * NANOS_PER_MILLI;
/// When a client learns that the nodes will notify it, it may sleep longer than the retry delay
/// that it has announced. This is the maximum factor.
const QUEUED_DELAY_FACTOR: u64 = 6;

/// The limits of one client. Times are in nanoseconds, computed independently of the core.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Limits {
    /// How long a client may rely on an acceptance, counted from when it sent the command.
    pub(super) validity: u64,
    pub(super) ttl: u64,
    /// Whether requests may have to wait for a connection.
    pub(super) must_connect: bool,
    /// The shortest wait after an attempt that found the lock taken.
    pub(super) min_delay: u64,
    /// The longest wait between two attempts.
    pub(super) max_delay: u64,
    /// The application's limit on attempts, plus `Retry::FREE_ATTEMPTS`. Free attempts, such as
    /// those that end in a split vote, do not count towards the application's limit.
    pub(super) max_attempts: u32,
    /// How long an acquire may retry; `u64::MAX` for no limit.
    pub(super) max_wait: u64,
    /// Whether the application has asked for one attempt, or for a wait of 0.
    pub(super) tries_once: bool,
    pub(super) node_timeout: u64,
    pub(super) max_release_time: u64,
    /// How long the client renews a lock; `u64::MAX` if it does not renew.
    pub(super) max_hold: u64,
    /// The number of nodes that the client uses, starting from node 0.
    pub(super) nodes: usize,
    pub(super) majority: usize,
}

impl Limits {
    pub(super) fn of(shape: &Shape, must_connect: bool) -> Self {
        let nanos = |millis: u32| u64::from(millis) * NANOS_PER_MILLI;
        let ttl = nanos(shape.ttl_ms);
        let drift = (u128::from(ttl) * u128::from(shape.drift_ppm)).div_ceil(PARTS_PER_MILLION);

        let mut max_delay = nanos(shape.retries.delay_max_ms.max(shape.retries.delay_min_ms));
        if shape.queues {
            max_delay *= QUEUED_DELAY_FACTOR;
        }
        if must_connect {
            // Allow one more ttl: without a connection, a whole attempt can pass before the checker
            // sees a request.
            max_delay += ttl;
        }

        let node_timeout = nanos(shape.node_timeout_ms);
        let connect_allowance = if must_connect { CONNECT_ALLOWANCE } else { 0 };

        Self {
            validity: ttl.saturating_sub(drift as u64 + FIXED_MARGIN),
            ttl,
            must_connect,
            min_delay: nanos(shape.retries.delay_min_ms),
            max_delay,
            max_attempts: shape.retries.max_attempts.saturating_add(Retry::FREE_ATTEMPTS.into()),
            max_wait: shape.retries.wait_ms.map_or(u64::MAX, nanos),
            tries_once: shape.retries.max_attempts == 1 || shape.retries.wait_ms == Some(0),
            node_timeout,
            max_release_time: node_timeout * RELEASE_TIMEOUTS + connect_allowance,
            max_hold: shape.renewal_ms.map_or(u64::MAX, nanos),
            nodes: shape.nodes.into(),
            majority: shape.majority(),
        }
    }
}
