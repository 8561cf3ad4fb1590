//! The retry policy: exponential backoff, with jitter that is derived from the attempt's token.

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
    /// Set by `spread_attempts`. A retry delay is then shortened if necessary, so that the last
    /// attempt still begins before the wait ends.
    spread: Option<Spread>,
}

/// Whether a platform counts the requests of a call whose attempts are spread over its wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Spread {
    Metered,
    Unmetered,
}

/// The deadline of the first attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum First {
    /// The first attempt gets its full time, however short the wait.
    InFull,
    /// The first attempt ends with the wait, like all later attempts.
    WithTheWait,
}

/// The backoff picks a random delay below a ceiling that doubles with each attempt. The ceiling
/// starts from at least this value, so that it grows even if the minimum delay is zero.
const CEILING_MIN_NANOS: u64 = 1_000_000;
/// The longest delay between a queued waiter's retries. It has to retry, because a queue expires a
/// minute after the last waiter joined it.
const QUEUED_MAX_NANOS: u64 = 30_000_000_000;
/// A queued waiter's delay between retries is up to this many times the policy's maximum delay. It
/// can be long, because such a waiter retries only in case a notification is lost.
const QUEUED_FACTOR: u64 = 5;
/// How long before the end of the wait the final attempt begins, if a call makes only a few
/// attempts. A shorter margin leaves a distant node no time to connect and reply. A longer margin
/// makes it less likely that an outage is over by then.
pub(crate) const LAST_ATTEMPT_NANOS: u64 = 500_000_000;

impl Retry {
    /// The default for the shortest delay before the next attempt: a few round trips.
    pub const MIN_DELAY: Duration = Duration::from_millis(10);
    /// The default for the longest delay before the next attempt, which the clients in the Redis
    /// documentation use too.
    pub const MAX_DELAY: Duration = Duration::from_millis(200);

    /// How many attempts are free by default: enough to resolve a split vote among a dozen clients.
    pub const FREE_ATTEMPTS: u8 = 8;

    /// Creates a policy with one attempt, which is retried only after a split vote.
    #[must_use]
    pub const fn never() -> Self {
        Self::attempts(NonZeroU32::MIN)
    }

    /// Creates a policy with at most `max_attempts` attempts, however long they take. Free
    /// attempts, such as split votes, do not count.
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
            spread: None,
        }
    }

    /// Creates a policy with as many attempts as fit into `wait`.
    ///
    /// The first attempt is always made, and gets its full time; every later attempt ends when the
    /// wait ends. In a burst of calls, an `Endpoint` may queue the first attempt. The time in that
    /// queue counts towards the wait only during an outage.
    #[must_use]
    pub const fn within(wait: Duration) -> Self {
        Self { wait_nanos: nanos(wait), ..Self::attempts(NonZeroU32::MAX) }
    }

    /// Makes the first attempt end with the wait too, so that nothing is granted after the wait.
    /// The wait counts from the call, even in an `Endpoint` that holds the call back.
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

    /// Limits the policy to `max_attempts` attempts, not counting free attempts.
    #[must_use]
    pub const fn with_max_attempts(self, max_attempts: NonZeroU32) -> Self {
        Self { max_attempts: max_attempts.get(), ..self }
    }

    /// Allows up to `free_attempts` attempts that do not count towards the maximum.
    ///
    /// A failed attempt is free if some nodes accepted it and others rejected it. Several clients
    /// may then have tried concurrently, so the lock may have no owner. An attempt is also free if
    /// the waiter made it only to [start listening](crate::internal::Lock::handle_listening).
    #[must_use]
    pub const fn with_free_attempts(self, free_attempts: u8) -> Self {
        Self { free_attempts, ..self }
    }

    /// Sets the bounds of the exponential backoff. A `max` below `min` counts as `min`.
    #[doc(alias = "backoff")]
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

    #[cfg(feature = "alloc")]
    pub(crate) const fn with_wait(self, wait: Duration) -> Self {
        Self { wait_nanos: nanos(wait), ..self }
    }

    pub(crate) const fn is_exact(&self) -> bool {
        self.is_exact
    }

    pub(crate) const fn is_unmetered(&self) -> bool {
        matches!(self.spread, Some(Spread::Unmetered))
    }

    /// Returns `true` if nothing is granted after the wait.
    pub(crate) const fn ends_in_time(&self) -> bool {
        matches!(self.first, First::WithTheWait)
    }

    /// Returns `true` if the policy allows more than one attempt, not counting free attempts.
    pub(crate) const fn can_wait(&self) -> bool {
        self.max_attempts > 1 && self.wait_nanos > 0
    }

    /// Returns `true` if the application relies on the timing of its attempts: the policy is exact,
    /// or the attempts run out before the wait does.
    pub(crate) const fn is_counted(&self) -> bool {
        let span = self.max_delay_nanos.saturating_mul(self.max_attempts as u64 + 1);
        self.is_exact || self.max_attempts < u32::MAX && span < self.wait_nanos
    }

    /// Returns how long an `acquire` keeps trying.
    #[must_use]
    pub const fn wait(&self) -> Duration {
        Duration::from_nanos(self.wait_nanos)
    }

    /// Returns the maximum number of attempts, not counting free attempts.
    #[must_use]
    pub const fn max_attempts(&self) -> u32 {
        self.max_attempts
    }

    /// Returns the minimum and maximum delay between two attempts.
    #[must_use]
    pub const fn delays(&self) -> (Duration, Duration) {
        (Duration::from_nanos(self.min_delay_nanos), Duration::from_nanos(self.max_delay_nanos))
    }

    /// Returns when an `acquire` that began at `started` times out.
    pub(crate) const fn wait_deadline(&self, started: Instant) -> Instant {
        Instant::from_nanos(started.as_nanos().saturating_add(self.wait_nanos))
    }

    /// Returns the deadline of attempt number `tries` of an `acquire` that began at `started`.
    pub(crate) fn attempt_ends_by(&self, started: Instant, tries: u32) -> Instant {
        if tries == 1 && self.first == First::InFull {
            Instant::MAX
        } else {
            self.wait_deadline(started)
        }
    }

    /// Returns how many attempts an `acquire` may make in total. Each of its `free` attempts so far
    /// raises the maximum by one, up to `free_attempts`.
    pub(crate) fn max_attempts_with(&self, free: u8) -> u32 {
        self.max_attempts.saturating_add(free.min(self.free_attempts).into())
    }

    /// Returns when to retry after attempt number `tries`, with `token`, has failed. Returns `None`
    /// if that time is not before `wait_deadline`, so that the acquire fails without a useless
    /// sleep (R13).
    ///
    /// `useful` is the time until a majority could be free, according to the rejections.
    pub(crate) fn retry_at(
        &self,
        now: Instant,
        wait_deadline: Instant,
        tries: u32,
        token: &Token,
        useful: Option<Duration>,
    ) -> Option<Instant> {
        let own = self.own_delay(tries, jitter(token));
        let at = now.plus_nanos(useful_delay(own, jitter(token), useful));

        let margin = LAST_ATTEMPT_NANOS.min(self.wait_nanos / u64::from(self.max_attempts));
        let last = wait_deadline.minus_nanos(margin);
        let at = if self.spread.is_some() && now < last { at.min(last) } else { at };
        (at < wait_deadline).then_some(at)
    }

    /// Returns the postponed `retry_at` for a waiter that a majority of the nodes has queued.
    ///
    /// The new delay is random, between `limit / 2` and `limit`, where
    /// `limit = min(QUEUED_FACTOR * max_delay, QUEUED_MAX_NANOS)`. It is shorter if the holder's
    /// keys expire sooner.
    pub(crate) fn queued_at(
        &self,
        now: Instant,
        wait_deadline: Instant,
        retry_at: Instant,
        token: &Token,
        useful: Option<Duration>,
    ) -> Instant {
        let latest = now.plus_nanos(QUEUED_MAX_NANOS.max(self.min_delay_nanos));
        let half = self.max_delay_nanos.saturating_mul(QUEUED_FACTOR).min(QUEUED_MAX_NANOS) / 2;
        let own = half + share(half, jitter(token));
        let at = now.plus_nanos(useful_delay(own, jitter(token), useful));
        let retry_at = retry_at.min(latest);
        if at < wait_deadline && !self.is_exact { at.max(retry_at) } else { retry_at }
    }

    /// Returns the backoff with jitter: a random delay between the minimum delay and a ceiling. The
    /// ceiling doubles with every try, up to the maximum delay.
    fn own_delay(&self, tries: u32, jitter: u64) -> u64 {
        let first = self.min_delay_nanos.max(CEILING_MIN_NANOS);
        // `leading_zeros` limits the shift, so that it cannot overflow.
        let ceiling = first << tries.min(first.leading_zeros());
        let ceiling = ceiling.min(self.max_delay_nanos).max(self.min_delay_nanos);
        self.min_delay_nanos + share(ceiling - self.min_delay_nanos, jitter)
    }
}

/// Returns the retry delay, given the waiter's `own` backoff and the time until a majority can be
/// free (`useful`).
///
/// If `useful` is shorter, the delay is random between `useful` and `own`. A retry before `useful`
/// would fail, and the jitter keeps the waiters from all retrying together. In any other case, the
/// delay is `own`.
fn useful_delay(own: u64, jitter: u64, useful: Option<Duration>) -> u64 {
    match useful.map(nanos) {
        Some(useful) if useful < own => useful + share(own - useful, jitter),
        Some(_) | None => own,
    }
}

/// Scales `jitter` to a value from 0 to `whole`.
const fn share(whole: u64, jitter: u64) -> u64 {
    ((whole as u128 * jitter as u128) >> 64) as u64
}

/// Hashes a token to 64 well-mixed bits. The nonce is random and the attempt is a counter, so this
/// is as good as a generator that is seeded with the nonce, and needs no state.
fn jitter(token: &Token) -> u64 {
    // Fold the bytes by hand: `from_be_bytes` takes 30 operations on a 32-bit machine without a
    // byte swap instruction.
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

/// Spreads `attempts` evenly over `wait`. The last one begins shortly before the wait ends, however
/// long the earlier ones took.
///
/// Unless the call `is_metered`, its session's command budget applies only after
/// [`UNMETERED_WAIT`](crate::settings::UNMETERED_WAIT).
#[must_use]
pub fn spread_attempts(wait: Duration, attempts: NonZeroU32, is_metered: bool) -> Retry {
    let delay = wait / (attempts.get() - 1).max(1);
    let retry = Retry::within(wait).with_max_attempts(attempts).with_delays(delay, delay);
    let spread = if is_metered { Spread::Metered } else { Spread::Unmetered };
    Retry { spread: Some(spread), ..retry }
}
