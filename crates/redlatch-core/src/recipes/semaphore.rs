//! Each permit of a semaphore is a lock. Waiters queue for one more lock, the turn, and only its
//! holder waits for a permit.
//!
//! The holder of the turn waits in the queues of all permits, so the nodes reserve the next free
//! one for it. Over HTTP that would cost too many requests, so it polls for a free permit instead,
//! and a new call that finds the turn taken gives its permit back and queues.

use core::time::Duration;

use crate::settings::{MAX_POLL_DELAY, Refusal};
use crate::time::nanos;
use crate::wire::Dialect;

pub const MAX_PERMITS: usize = 100;
pub const PERMITS_OUT_OF_RANGE: Refusal = "a semaphore has 1 to 100 permits";
/// The ttl of the lock on the turn.
pub const TURN_TTL: Duration = Duration::from_secs(10);
/// Over HTTP, the turn lasts for a whole wait of up to this length, which saves its renewals.
pub const MAX_TURN_TTL: Duration = Duration::from_secs(30);
/// How long the nodes remember the number of permits.
pub const COUNT_RETENTION: Duration = Duration::from_secs(86_400);

/// A new call keeps its permit if so many others are free for the waiters. Otherwise all calls
/// would have to pass the turn one by one, and its queue would never end.
pub const SPARE_PERMITS: usize = 2;
/// The requests that a client saves, while it waits for the turn, to look for a free permit.
pub const MIN_LOOKS: u32 = 5;
/// With fewer rounds in its budget, a lock can repeat its releases, but not its attempt.
pub const SECOND_ATTEMPT_ROUNDS: u32 = 5;
const MIN_PAUSE: Duration = Duration::from_millis(50);

pub const fn check_permits(permits: usize) -> Result<(), Refusal> {
    if matches!(permits, 1..=MAX_PERMITS) { Ok(()) } else { Err(PERMITS_OUT_OF_RANGE) }
}

/// The ttl of a turn that should last for `unrenewed`. It must not exceed a restart guard.
#[must_use]
pub fn turn_ttl(dialect: Dialect, unrenewed: Duration) -> Duration {
    let ttl =
        Duration::from_millis(nanos(unrenewed).div_ceil(1_000_000)).clamp(TURN_TTL, MAX_TURN_TTL);
    match dialect {
        Dialect::Scripts { restart_guard: Some(max_ttl), .. } => ttl.min(max_ttl.as_duration()),
        Dialect::Scripts { .. } | Dialect::Plain { .. } => ttl,
    }
}

/// The numbers of the permits, in the order in which a call tries them. Calls begin at different
/// ones, so that most find a free one at once.
pub fn order(permits: usize, random: usize) -> impl Iterator<Item = usize> {
    (0..permits).map(move |offset| (random % permits + offset) % permits + 1)
}

/// The pause before the next look of a client that has `had_turn` for some time, waits for `left`
/// more, and can afford so many `looks`.
#[must_use]
pub fn pause(looks: u32, had_turn: Duration, left: Duration) -> Duration {
    // Pauses that double from here on reach the end of the wait.
    let least = nanos(left) / ((1 << looks.clamp(1, 32)) - 1);
    let pause = least.max(nanos(had_turn) / 4).max(nanos(MIN_PAUSE));
    Duration::from_nanos(pause.min(nanos(MAX_POLL_DELAY)).min(nanos(left)))
}
