//! Each permit of a semaphore is a lock. Waiters queue for one more lock, the turn, and only its
//! holder looks for a free permit.

use core::time::Duration;

use crate::settings::{MAX_POLL_DELAY, Refusal};
use crate::time::nanos;
use crate::wire::Dialect;

pub const MAX_PERMITS: usize = 100;
pub const PERMITS_OUT_OF_RANGE: Refusal = "a semaphore has 1 to 100 permits";
/// The longest ttl of the lock on the turn.
pub const TURN_TTL: Duration = Duration::from_secs(10);
/// How long the nodes remember the number of permits.
pub const COUNT_RETENTION: Duration = Duration::from_secs(86_400);

/// The nodes that a call asks for free permits before it refuses or waits, if each permit that it
/// tries costs HTTP requests. One node alone may have a stale key.
pub const FIRST_LOOKS: u32 = 2;
/// The looks that a wait over HTTP can afford.
pub const HTTP_LOOKS: u32 = 5;
/// The rounds of a call besides its wait for the turn: it compares the number of permits, tries one
/// permit and undoes that, renews the turn, and takes and releases a permit.
pub const OTHER_ROUNDS: u32 = 6;
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

pub const fn check_permits(permits: usize) -> Result<(), Refusal> {
    if matches!(permits, 1..=MAX_PERMITS) { Ok(()) } else { Err(PERMITS_OUT_OF_RANGE) }
}

/// The ttl of the lock on the turn, which must not exceed a restart guard.
#[must_use]
pub fn turn_ttl(dialect: Dialect) -> Duration {
    match dialect {
        Dialect::Scripts { restart_guard: Some(max_ttl), .. } => {
            TURN_TTL.min(max_ttl.as_duration())
        }
        Dialect::Scripts { .. } | Dialect::Plain { .. } => TURN_TTL,
    }
}

/// The numbers of the permits, in the order in which a call tries them. Calls begin at different
/// ones, so that most find a free one at once.
pub fn order(permits: usize, random: usize) -> impl Iterator<Item = usize> {
    (0..permits).map(move |offset| (random % permits + offset) % permits + 1)
}

/// The pause of the client whose turn it is, after so many `looks`, if it cannot queue for all
/// permits at once. It waits for `left` more.
#[must_use]
pub fn pause(looks: u32, left: Duration, is_http: bool) -> Duration {
    let (parts, most) = if is_http {
        (HTTP_LOOKS.saturating_sub(looks), MAX_POLL_DELAY)
    } else {
        (1, LOOK_INTERVAL)
    };
    Duration::from_nanos((nanos(left) / u64::from(parts.max(1))).min(nanos(most)))
}
