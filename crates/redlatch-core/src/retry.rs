//! When to try again: a policy that is data, and a jitter that is a function of the attempt.

use core::num::NonZeroU32;
use core::time::Duration;

use crate::lease::Token;
use crate::time::{Instant, nanos};

/// How long, and how often, an `acquire` tries. It is always bounded: by a number of attempts, by a
/// total time, or by both (R13).
///
/// ```
/// use core::{num::NonZeroU32, time::Duration};
/// use redlatch_core::Retry;
///
/// let patient = Retry::within(Duration::from_secs(10));
/// let both = patient.with_max_attempts(NonZeroU32::new(20).unwrap());
/// assert_ne!(patient, both);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Retry {
    max_attempts: u32,
    free_attempts: u8,
    wait_nanos: u64,
    min_delay_nanos: u64,
    max_delay_nanos: u64,
    first: First,
    is_exact: bool,
    /// Whether a delay ends early if the last attempt would otherwise miss the wait.
    covers_wait: bool,
}

/// When the first attempt ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum First {
    /// When its time is over, however short the wait.
    InFull,
    /// With the wait, as all others do.
    WithTheWait,
}

/// The lowest initial ceiling for delays, so that they grow even if the minimum delay is zero.
const CEILING_MIN_NANOS: u64 = 1_000_000;
/// A waiter that is in queues asks again at least this often, because a queue that no waiter joins
/// expires after a minute.
const QUEUED_MAX_NANOS: u64 = 30_000_000_000;
/// How many times longer a queued waiter sleeps. It retries only in case a notification is lost.
const QUEUED_FACTOR: u64 = 5;
/// How long before the end of a wait the last of a few attempts begins. With less, a distant node
/// has no time to connect and reply. With more, the attempt misses the end of more outages.
pub(crate) const LAST_ATTEMPT_NANOS: u64 = 500_000_000;

impl Retry {
    /// The default for the shortest delay before the next attempt: a few round trips.
    pub const MIN_DELAY: Duration = Duration::from_millis(10);
    /// The default for the longest delay before the next attempt, which the clients in the Redis
    /// documentation use too.
    pub const MAX_DELAY: Duration = Duration::from_millis(200);

    /// How many attempts are free by default: enough to settle a split vote among a dozen clients.
    pub const FREE_ATTEMPTS: u8 = 8;

    /// One attempt, which is repeated only if the vote was split.
    #[must_use]
    pub const fn never() -> Self {
        Self::attempts(NonZeroU32::MIN)
    }

    /// At most `max_attempts` attempts, however long they take.
    #[must_use]
    pub const fn attempts(max_attempts: NonZeroU32) -> Self {
        Self {
            max_attempts: max_attempts.get(),
            free_attempts: Self::FREE_ATTEMPTS,
            wait_nanos: u64::MAX,
            min_delay_nanos: nanos(Self::MIN_DELAY),
            max_delay_nanos: nanos(Self::MAX_DELAY),
            first: First::InFull,
            is_exact: false,
            covers_wait: false,
        }
    }

    /// As many attempts as fit into `wait`. The first attempt is made in any case and gets its full
    /// time; every later one ends when the wait ends. While a burst holds back the first attempt in
    /// an `Endpoint`, only an outage uses up the wait.
    #[must_use]
    pub const fn within(wait: Duration) -> Self {
        Self { wait_nanos: nanos(wait), ..Self::attempts(NonZeroU32::MAX) }
    }

    /// The same, with a first attempt that ends when the wait ends, too: nothing is granted after
    /// it. The wait counts from the call, also in an `Endpoint` that holds the call back.
    ///
    /// ```
    /// use core::time::Duration;
    /// use redlatch_core::Retry;
    ///
    /// let wait = Duration::from_millis(20);
    /// assert_ne!(Retry::within(wait).ending_in_time(), Retry::within(wait));
    /// ```
    #[must_use]
    pub const fn ending_in_time(self) -> Self {
        Self { first: First::WithTheWait, ..self }
    }

    /// The same, with at most `max_attempts` attempts.
    #[must_use]
    pub const fn with_max_attempts(self, max_attempts: NonZeroU32) -> Self {
        Self { max_attempts: max_attempts.get(), ..self }
    }

    /// The same, with at most `free_attempts` that do not count towards the maximum. An attempt is
    /// free if some nodes accepted it and others did not, because several clients asked at the same
    /// moment and the lock may have no owner; or if the waiter made it only to [start
    /// listening](crate::Lock::handle_listening).
    #[must_use]
    pub const fn with_free_attempts(self, free_attempts: u8) -> Self {
        Self { free_attempts, ..self }
    }

    /// The same, with delays that grow from `min` to `max`. A `max` below `min` counts as `min`.
    #[must_use]
    pub const fn with_delays(self, min: Duration, max: Duration) -> Self {
        Self { min_delay_nanos: nanos(min), max_delay_nanos: nanos(max), ..self }
    }

    /// Disables free attempts and the longer delays of queued waiters, for applications that rely
    /// on the exact number of attempts and their delays.
    #[must_use]
    pub const fn exactly(self) -> Self {
        Self { is_exact: true, ..self.with_free_attempts(0) }
    }

    /// Spreads `attempts` evenly over `wait`. The last one begins shortly before the wait ends,
    /// however long the earlier ones took.
    #[doc(hidden)]
    #[must_use]
    pub fn spread(wait: Duration, attempts: NonZeroU32) -> Self {
        let delay = wait / (attempts.get() - 1).max(1);
        let retry = Self::within(wait).with_max_attempts(attempts).with_delays(delay, delay);
        Self { covers_wait: true, ..retry }
    }

    #[cfg(feature = "alloc")]
    pub(crate) const fn with_wait(self, wait: Duration) -> Self {
        Self { wait_nanos: nanos(wait), ..self }
    }

    pub(crate) const fn is_exact(&self) -> bool {
        self.is_exact
    }

    /// Whether nothing is granted after the wait.
    pub(crate) const fn ends_in_time(&self) -> bool {
        matches!(self.first, First::WithTheWait)
    }

    /// Whether there is more than one attempt, free ones aside.
    pub(crate) const fn can_wait(&self) -> bool {
        self.max_attempts > 1 && self.wait_nanos > 0
    }

    /// Whether the application relies on the timing of its attempts: the policy is exact, or the
    /// attempts run out before the wait does.
    pub(crate) const fn is_counted(&self) -> bool {
        let span = self.max_delay_nanos.saturating_mul(self.max_attempts as u64 + 1);
        self.is_exact || self.max_attempts < u32::MAX && span < self.wait_nanos
    }

    /// How long an `acquire` tries.
    #[must_use]
    pub const fn wait(&self) -> Duration {
        Duration::from_nanos(self.wait_nanos)
    }

    /// The most attempts, free ones aside.
    #[must_use]
    pub const fn max_attempts(&self) -> u32 {
        self.max_attempts
    }

    /// The shortest and the longest delay between two attempts.
    #[must_use]
    pub const fn delays(&self) -> (Duration, Duration) {
        (Duration::from_nanos(self.min_delay_nanos), Duration::from_nanos(self.max_delay_nanos))
    }

    /// When an `acquire` that began at `started` gives up.
    pub(crate) const fn give_up_at(&self, started: Instant) -> Instant {
        Instant::from_nanos(started.as_nanos().saturating_add(self.wait_nanos))
    }

    /// By when the `tries`-th attempt of an `acquire` that began at `started` is over at the
    /// latest.
    pub(crate) fn attempt_ends_by(&self, started: Instant, tries: u32) -> Instant {
        if tries == 1 && self.first == First::InFull {
            Instant::MAX
        } else {
            self.give_up_at(started)
        }
    }

    /// How many attempts an `acquire` may make of which `free` were free.
    pub(crate) fn max_attempts_with(&self, free: u8) -> u32 {
        self.max_attempts.saturating_add(free.min(self.free_attempts).into())
    }

    /// When to try again after the attempt of `token`, the `tries`-th, failed; `None` when that
    /// would not be within the bounds (there is no sleep after the last try, R13).
    ///
    /// `useful` is the earliest time at which a majority could be free, as far as rejections told.
    pub(crate) fn retry_at(
        &self,
        now: Instant,
        give_up_at: Instant,
        tries: u32,
        token: &Token,
        useful: Option<Duration>,
    ) -> Option<Instant> {
        let own = self.own_delay(tries, jitter(token));
        let at = now.plus_nanos(useful_delay(own, jitter(token), useful));

        let margin = LAST_ATTEMPT_NANOS.min(self.wait_nanos / u64::from(self.max_attempts));
        let last = give_up_at.minus_nanos(margin);
        let at = if self.covers_wait && now < last { at.min(last) } else { at };
        (at < give_up_at).then_some(at)
    }

    /// Postpones `retry_at` for a waiter that a majority has queued: to the upper half of a longer
    /// delay, or to when the holder's keys expire.
    pub(crate) fn queued_at(
        &self,
        now: Instant,
        give_up_at: Instant,
        retry_at: Instant,
        token: &Token,
        useful: Option<Duration>,
    ) -> Instant {
        let latest = now.plus_nanos(QUEUED_MAX_NANOS.max(self.min_delay_nanos));
        let half = self.max_delay_nanos.saturating_mul(QUEUED_FACTOR).min(QUEUED_MAX_NANOS) / 2;
        let own = half + share(half, jitter(token));
        let at = now.plus_nanos(useful_delay(own, jitter(token), useful));
        let retry_at = retry_at.min(latest);
        if at < give_up_at && !self.is_exact { at.max(retry_at) } else { retry_at }
    }

    /// A random share of a ceiling that doubles with every try.
    fn own_delay(&self, tries: u32, jitter: u64) -> u64 {
        let first = self.min_delay_nanos.max(CEILING_MIN_NANOS);
        // `leading_zeros` limits the shift, so that it cannot overflow.
        let ceiling = first << tries.min(first.leading_zeros());
        let ceiling = ceiling.min(self.max_delay_nanos).max(self.min_delay_nanos);
        self.min_delay_nanos + share(ceiling - self.min_delay_nanos, jitter)
    }
}

/// If a majority can be free before a waiter's `own` delay ends, the waiter tries at a random time
/// in between: not before it is useful, and not together with all other waiters.
fn useful_delay(own: u64, jitter: u64, useful: Option<Duration>) -> u64 {
    match useful.map(nanos) {
        Some(useful) if useful < own => useful + share(own - useful, jitter),
        Some(_) | None => own,
    }
}

/// The part of `whole` that `jitter` picks, 0 to `whole`.
const fn share(whole: u64, jitter: u64) -> u64 {
    ((whole as u128 * jitter as u128) >> 64) as u64
}

/// Sixty-four well-mixed bits of a token. The nonce is random and the attempt counts, so this is as
/// good as a generator that is seeded with the nonce, and needs no state.
fn jitter(token: &Token) -> u64 {
    // Not `from_be_bytes`, which takes 30 operations on a 32-bit machine without a byte swap.
    let halves = token.nonce().as_chunks::<8>().0.iter().fold(0, |mixed, half| {
        split_mix(mixed ^ half.iter().fold(0, |half, byte| half << 8 | u64::from(*byte)))
    });
    split_mix(halves ^ u64::from(token.attempt()))
}

/// The finalizer of SplitMix64.
const fn split_mix(seed: u64) -> u64 {
    let mut z = seed.wrapping_add(0x9E37_79B9_7F4A_7C15);
    z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    z ^ (z >> 31)
}
