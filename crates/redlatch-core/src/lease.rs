//! Tokens, fences, and how long a promise is valid. All validity arithmetic lives here.

use core::fmt;
use core::num::NonZeroU64;
use core::time::Duration;

use crate::names;
use crate::quorum::{MAX_NODES, Quorum};
use crate::time::{Instant, nanos};

/// The default [`Drift`], in parts per million of the ttl.
pub const DRIFT_PPM: u32 = 10_000;
/// The fixed part of each drift margin: one tick of a node's clock (Redis expires by whole
/// milliseconds) plus one tick of the holder's timer.
pub const MIN_MARGIN: Duration = Duration::from_millis(2);

const NANOS_PER_MILLI: u64 = 1_000_000;

/// The value that identifies the holder of a lock: 16 random bytes of one `acquire` call and the
/// number of the attempt, so that no two attempts ever share a token (R3).
///
/// On the wire it is 40 lowercase hexadecimal digits. Anyone who has it can release the lock, so
/// `Debug` hides it; only [`Token::to_hex`] shows it.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Token {
    nonce: [u8; 16],
    attempt: u32,
}

impl Token {
    /// The length of a token on the wire, in bytes.
    pub const HEX_LEN: usize = names::TOKEN_DIGITS;

    /// The value of the lock key while readers hold the lock (R19). All other clients see it as
    /// locked.
    pub const READERS: Self = Self::new([u8::MAX; 16], mark(names::READERS_MARK));
    /// The maximum number of attempts with one nonce. The first of the attempt number's eight
    /// hexadecimal digits is reserved: it marks readers' tokens and special values such as `DONE`.
    pub(crate) const MAX_ATTEMPTS: u32 = 0x0FFF_FFFF;
    const SHARED: u32 = mark(names::READER_DIGIT) << 28;
    const RESERVED: u32 = mark(names::RESERVED_MARK);
    const DONE: u32 = mark(names::DONE_MARK);
    const REVOKED: u32 = mark(names::REVOKED_MARK);

    /// Creates the token of one attempt.
    #[must_use]
    pub const fn new(nonce: [u8; 16], attempt: u32) -> Self {
        Self { nonce, attempt }
    }

    /// Returns the reader's token for this attempt (R19).
    #[must_use]
    pub const fn shared(self) -> Self {
        Self { attempt: self.attempt & Self::MAX_ATTEMPTS | Self::SHARED, ..self }
    }

    /// Returns `true` if this is a reader's token.
    #[must_use]
    pub const fn is_shared(&self) -> bool {
        self.attempt & !Self::MAX_ATTEMPTS == Self::SHARED
    }

    /// Returns the value of the lock key while this token holds the lock.
    #[must_use]
    pub const fn in_key(self) -> Self {
        if self.is_shared() { Self::READERS } else { self }
    }

    /// Creates the token with which an operator revokes a lock. Its attempt number is a reserved
    /// value, so it never equals the token of a real attempt.
    #[must_use]
    pub const fn revoking(nonce: [u8; 16]) -> Self {
        Self { nonce, attempt: Self::REVOKED }
    }

    /// Returns `true` if this token marks a revoked lock.
    #[must_use]
    pub const fn is_revoked(&self) -> bool {
        self.attempt == Self::REVOKED
    }

    /// Returns the token that replaces this token when its holder has finished a job that runs
    /// once.
    #[must_use]
    pub const fn done(self) -> Self {
        Self { attempt: Self::DONE, ..self }
    }

    /// Returns `true` if this token only marks a job as done.
    #[must_use]
    pub const fn is_done(&self) -> bool {
        self.attempt == Self::DONE
    }

    /// Returns `true` if this token only reserves the key for a waiter (R18).
    pub(crate) const fn is_reserved(&self) -> bool {
        self.attempt == Self::RESERVED
    }

    /// Returns the random bytes that all attempts of one `acquire` call share.
    #[must_use]
    pub const fn nonce(&self) -> [u8; 16] {
        self.nonce
    }

    /// Returns the attempt number.
    #[must_use]
    pub const fn attempt(&self) -> u32 {
        self.attempt
    }

    /// Returns `true` if this is the token of a writer's or a reader's first attempt.
    #[must_use]
    pub const fn is_first_attempt(&self) -> bool {
        self.attempt == 1 || self.attempt == Self::SHARED | 1
    }

    /// Returns the token as nodes store it.
    #[must_use]
    pub const fn to_hex(&self) -> [u8; Self::HEX_LEN] {
        let mut hex = [0; Self::HEX_LEN];
        self.write_hex(&mut hex);
        hex
    }

    /// Writes the token into `hex`, which has room for it.
    pub(crate) const fn write_hex(&self, hex: &mut [u8]) {
        let (groups, _) = hex.as_chunks_mut();
        let (nonce, _) = self.nonce.as_chunks();
        let mut at = 0;
        while at < groups.len() && at <= nonce.len() {
            let number =
                if at < nonce.len() { u32::from_be_bytes(nonce[at]) } else { self.attempt };
            groups[at] = hex_digits(number);
            at += 1;
        }
    }

    /// Parses the output of [`Token::to_hex`].
    ///
    /// # Errors
    /// [`TokenError`] for anything but 40 lowercase hexadecimal digits.
    pub fn from_hex(hex: &[u8]) -> Result<Self, TokenError> {
        let hex: &[u8; Self::HEX_LEN] = hex.try_into().map_err(|_| TokenError)?;
        let mut bytes = [0; 20];
        for (byte, &[high, low]) in bytes.iter_mut().zip(hex.as_chunks().0) {
            *byte = digit(high)? << 4 | digit(low)?;
        }
        let mut nonce = [0; 16];
        let mut attempt = [0; 4];
        nonce.copy_from_slice(&bytes[..16]);
        attempt.copy_from_slice(&bytes[16..]);
        Ok(Self { nonce, attempt: u32::from_be_bytes(attempt) })
    }
}

const fn mark(digits: &str) -> u32 {
    match u32::from_str_radix(digits, 16) {
        Ok(number) => number,
        Err(_) => panic!("a mark has up to eight hexadecimal digits"),
    }
}

/// Formats `number` as eight hexadecimal digits. They are computed in parallel, each in one byte of
/// a `u64`. A loop over the digits would make a lock cycle on five nodes a quarter slower.
const fn hex_digits(number: u32) -> [u8; 8] {
    const ONES: u64 = 0x0101_0101_0101_0101;
    let mut digits = number as u64;
    digits = (digits << 16 | digits) & 0x0000_FFFF_0000_FFFF;
    digits = (digits << 8 | digits) & 0x00FF_00FF_00FF_00FF;
    digits = (digits << 4 | digits) & (15 * ONES);
    // Adding 6 to a digit of 10 or more sets its fifth bit, which marks a letter.
    let letters = (digits + 6 * ONES) >> 4 & ONES;
    (digits + b'0' as u64 * ONES + letters * (b'a' - b'0' - 10) as u64).to_be_bytes()
}

const fn digit(byte: u8) -> Result<u8, TokenError> {
    match byte {
        b'0'..=b'9' => Ok(byte - b'0'),
        b'a'..=b'f' => Ok(byte - b'a' + 10),
        _ => Err(TokenError),
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Token(..attempt {})", self.attempt)
    }
}

/// The bytes are not a token of this library.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct TokenError;

impl fmt::Display for TokenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a token has {} lowercase hexadecimal digits", Token::HEX_LEN)
    }
}

impl core::error::Error for TokenError {}

/// A fencing token. It is larger than the fence of every grant that completed before this lock was
/// requested, and is never issued twice (R15). The exception is that readers of a shared lock can
/// have the same fence (R19).
///
/// A resource that rejects a fence lower than the highest it has seen is safe from a holder that
/// acts after its lease has ended. Fences stay below 2^53, so that Lua and JavaScript hold them
/// exactly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Fence(NonZeroU64);

impl Fence {
    /// The largest fence, 2^53 − 1.
    pub const MAX: u64 = (1 << 53) - 1;

    /// Returns the fence with this number, or `None` for 0 and above [`Fence::MAX`].
    #[must_use]
    pub const fn new(number: u64) -> Option<Self> {
        match NonZeroU64::new(number) {
            Some(number) if number.get() <= Self::MAX => Some(Self(number)),
            _ => None,
        }
    }

    /// Returns the fence as a number.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0.get()
    }
}

impl fmt::Display for Fence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The fence that a client proposes: its wall clock.
///
/// The proposal makes all nodes reply with the same number, so that one round trip is the usual
/// case. Uniqueness and order of fences never depend on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Proposal(Fence);

impl Proposal {
    /// The largest proposal, 2^52, which leaves half of the fence range for increments.
    pub const MAX: u64 = 1 << 52;

    /// Creates a proposal from a wall clock in microseconds since 1970, which reaches
    /// [`Proposal::MAX`] in the year 2112.
    ///
    /// # Errors
    /// [`ProposalError`] for 0 and above [`Proposal::MAX`].
    pub const fn from_unix_micros(micros: u64) -> Result<Self, ProposalError> {
        match Fence::new(micros) {
            Some(fence) if micros <= Self::MAX => Ok(Self(fence)),
            _ => Err(ProposalError { micros }),
        }
    }

    /// Returns the proposed fence.
    #[must_use]
    pub const fn fence(self) -> Fence {
        self.0
    }

    /// Returns this proposal advanced by `elapsed` and raised above the largest fence that a node
    /// reported, capped at [`Proposal::MAX`].
    pub(crate) fn advanced(self, elapsed: Duration, largest_fence: u64) -> Self {
        let micros = nanos(elapsed) / 1_000;
        let number = self.0.get().saturating_add(micros).max(largest_fence.saturating_add(1));
        Self::from_unix_micros(number.min(Self::MAX)).unwrap_or(self)
    }
}

/// The wall clock cannot be proposed as a fence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ProposalError {
    micros: u64,
}

impl fmt::Display for ProposalError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the wall clock reads {} µs since 1970; a fence can be proposed from 1 to {}: \
             set the clock",
            self.micros,
            Proposal::MAX
        )
    }
}

impl core::error::Error for ProposalError {}

/// A key's time to live: 1 ms to 100 years, in whole milliseconds.
///
/// ```
/// use core::time::Duration;
/// use redlatch_core::Ttl;
///
/// assert_eq!(Ttl::new(Duration::from_secs(30))?.millis(), 30_000);
/// assert!(Ttl::new(Duration::from_micros(1_500)).is_err());
/// # Ok::<(), redlatch_core::TtlError>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ttl(u64);

impl Ttl {
    /// The longest time to live, 100 years. It is bounded because instants are 64-bit nanoseconds.
    pub const LIMIT: Self = Self(36_525 * 24 * 60 * 60 * 1000);

    /// Creates a time to live of `duration`.
    ///
    /// # Errors
    /// [`TtlError`] outside 1 ms…100 years or if `duration` is not a whole number of milliseconds.
    pub const fn new(duration: Duration) -> Result<Self, TtlError> {
        let nanos = nanos(duration);
        let millis = nanos / NANOS_PER_MILLI;
        if millis == 0 || millis > Self::LIMIT.0 || !nanos.is_multiple_of(NANOS_PER_MILLI) {
            return Err(TtlError { duration });
        }
        Ok(Self(millis))
    }

    /// Creates a time to live of `millis` milliseconds.
    ///
    /// # Errors
    /// [`TtlError`] for 0 and above [`Ttl::LIMIT`].
    pub const fn from_millis(millis: u64) -> Result<Self, TtlError> {
        Self::new(Duration::from_millis(millis))
    }

    /// Returns the ttl in milliseconds.
    #[must_use]
    pub const fn millis(self) -> u64 {
        self.0
    }

    /// Returns the ttl as a duration.
    #[must_use]
    pub const fn as_duration(self) -> Duration {
        Duration::from_millis(self.millis())
    }
}

/// The duration cannot be a ttl.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct TtlError {
    duration: Duration,
}

impl fmt::Display for TtlError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "a ttl of {:?} was asked for; it must be 1 ms to 100 years, in whole milliseconds",
            self.duration
        )
    }
}

impl core::error::Error for TtlError {}

/// The part of a ttl that is set aside for clock drift.
///
/// The margin is `ttl · rate + 2 ms`. It is safe while the combined rate error of a node's clock
/// and the holder's clock is less than `rate`; the 2 ms cover the granularity of both clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Drift {
    parts_per_million: u32,
}

impl Drift {
    /// The usual allowance: 1 % of the ttl.
    pub const DEFAULT: Self = Self { parts_per_million: DRIFT_PPM };

    /// Creates a drift of `parts_per_million` of the ttl, at most 500,000 (half of the ttl).
    #[must_use]
    pub const fn from_ppm(parts_per_million: u32) -> Option<Self> {
        if parts_per_million > 500_000 {
            return None;
        }
        Some(Self { parts_per_million })
    }

    /// Returns the margin for `ttl`.
    #[must_use]
    pub const fn margin(self, ttl: Ttl) -> Duration {
        Duration::from_nanos(self.margin_nanos(ttl))
    }

    /// Returns the margin in nanoseconds. Milliseconds times parts per million are nanoseconds, so
    /// nothing is rounded. The largest product, 1.6e18, does not overflow.
    const fn margin_nanos(self, ttl: Ttl) -> u64 {
        ttl.millis() * self.parts_per_million as u64 + nanos(MIN_MARGIN)
    }

    /// Returns how long the holder may rely on a key that a node has set with `ttl`, counted from
    /// before the command was sent (R1).
    #[must_use]
    pub const fn validity(self, ttl: Ttl) -> Duration {
        Duration::from_nanos(self.validity_nanos(ttl))
    }

    pub(crate) const fn validity_nanos(self, ttl: Ttl) -> u64 {
        (ttl.millis() * NANOS_PER_MILLI).saturating_sub(self.margin_nanos(ttl))
    }

    /// Returns how long it takes, on the holder's clock, until a key with `ttl` has expired on
    /// every node.
    #[must_use]
    pub(crate) const fn expiry_nanos(self, ttl: Ttl) -> u64 {
        ttl.millis() * NANOS_PER_MILLI + self.margin_nanos(ttl)
    }
}

impl Default for Drift {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// A held lock: its token, its fence, and the end of its validity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Lease {
    /// The token that identifies the holder on the nodes.
    pub token: Token,
    /// The fence, if one was requested.
    pub fence: Option<Fence>,
    /// When the lock stops being held, unless it is extended first. No later reply revives it.
    pub valid_until: Instant,
}

impl Lease {
    /// Returns the fence as a number. Without a fence it is 0, which is lower than any fence.
    #[must_use]
    pub fn fence_number(&self) -> u64 {
        self.fence.map_or(0, Fence::get)
    }
}

/// For each node, the time until which it has promised to keep the key for the holder. It is
/// [`Instant::ZERO`] for a node that has promised nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Promises([Instant; MAX_NODES]);

impl Promises {
    pub(crate) const NONE: Self = Self([Instant::ZERO; MAX_NODES]);

    /// R1: a promise never shortens an earlier one of the same node.
    pub(crate) fn extend(&mut self, node: crate::NodeId, until: Instant) {
        let promise = &mut self.0[node.index()];
        *promise = until.max(*promise);
    }

    /// Ends the node's promise at `now`.
    pub(crate) const fn end(&mut self, node: crate::NodeId, now: Instant) {
        self.0[node.index()] = now;
    }

    pub(crate) const fn of(&self, node: crate::NodeId) -> Instant {
        self.0[node.index()]
    }

    /// Returns `true` if a majority's promises last beyond `now`.
    pub(crate) fn hold(&self, quorum: Quorum, now: Instant) -> bool {
        let nodes = &self.0[..quorum.nodes().len()];
        nodes.iter().filter(|until| now < **until).count() >= quorum.majority()
    }

    /// R1: returns the q-th largest promise, because the lock is held while a majority keeps its
    /// promise.
    pub(crate) fn valid_until(&self, quorum: Quorum) -> Instant {
        let mut sorted = self.0;
        let nodes = &mut sorted[..quorum.nodes().len()];
        sort(nodes);
        nodes[nodes.len() - quorum.majority()]
    }
}

/// Sorts one value per node, by insertion sort. The standard sort does the same for short slices.
/// But it also brings code for long slices, which would be a tenth of the state machine's size on
/// an edge worker.
pub(crate) fn sort<T: Copy + Ord>(values: &mut [T]) {
    for end in 1..values.len() {
        let mut at = end;
        while at > 0 && values[at] < values[at - 1] {
            values.swap(at, at - 1);
            at -= 1;
        }
    }
}
