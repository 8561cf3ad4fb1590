//! The simulator's two sources of seeded randomness.
//!
//! `Dice` is an ordinary generator, and draws plans. During a run, each event instead gets its
//! own 64 random bits, its *fate*, by hashing the seed with the event's identity. These bits are
//! split into four *parts*, one for each independent choice, such as a message's delay or loss.
//! `RandomBits` and `RandomPart` wrap the functions `fate`, `part` and `happens` as methods.

/// The increment of SplitMix64: 2^64 divided by the golden ratio.
const GOLDEN: u64 = 0x9E37_79B9_7F4A_7C15;
/// An arbitrary constant that makes the output of `Dice` differ from other uses of the same seed.
const DICE_SALT: u64 = 0x5EED_D1CE;
const PART_BITS: u32 = 16;

/// Mixes the bits of `word`, with the finaliser of SplitMix64.
pub(crate) const fn mix(word: u64) -> u64 {
    let word = (word ^ (word >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let word = (word ^ (word >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    word ^ (word >> 31)
}

/// Returns 64 random bits for event number `index` in the series of events that `stream`
/// identifies.
///
/// The result does not depend on earlier calls, so deleting a fault from a plan leaves the random
/// choices for other events unchanged.
pub(crate) const fn fate(seed: u64, stream: u64, index: u64) -> u64 {
    let stream_seed = mix(seed ^ stream.wrapping_mul(GOLDEN));
    mix(stream_seed.wrapping_add(index.wrapping_mul(GOLDEN)))
}

/// Splits `fate` into four 16-bit parts, and scales the one at `index` to `0..limit`.
pub(crate) const fn part(fate: u64, index: u32, limit: u64) -> u64 {
    let fraction = (fate >> (PART_BITS * index)) as u16;
    (fraction as u64 * limit) >> PART_BITS
}

/// Returns true with a probability of `permille` in 1,000, using the `index`-th part of `fate`.
pub(crate) const fn happens(fate: u64, index: u32, permille: u16) -> bool {
    part(fate, index, 1_000) < permille as u64
}

/// The random bits of one event: its [`fate`], with methods for making choices.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RandomBits(u64);

impl RandomBits {
    /// Returns the bits of event number `index` in the series of events that `stream` identifies.
    pub(crate) const fn new(seed: u64, stream: u64, index: u64) -> Self {
        Self(fate(seed, stream, index))
    }

    /// Returns the four parts. Choices that use different parts are independent.
    pub(crate) const fn split(self) -> [RandomPart; 4] {
        let bits = self.0;
        [
            RandomPart { bits, index: 0 },
            RandomPart { bits, index: 1 },
            RandomPart { bits, index: 2 },
            RandomPart { bits, index: 3 },
        ]
    }

    /// Returns a number in `0..limit`, for an event with only one choice. It uses the first part.
    pub(crate) const fn below(self, limit: u64) -> u64 {
        part(self.0, 0, limit)
    }

    /// Derives fresh bits, for an event that needs more than four choices.
    pub(crate) const fn remix(self) -> Self {
        Self(mix(self.0))
    }

    pub(crate) const fn as_u64(self) -> u64 {
        self.0
    }
}

/// The randomness for one choice.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RandomPart {
    bits: u64,
    index: u32,
}

impl RandomPart {
    /// Returns a number in `0..limit`.
    pub(crate) const fn below(self, limit: u64) -> u64 {
        part(self.bits, self.index, limit)
    }

    /// Returns a number from 50% to 150% of `average`.
    pub(crate) const fn around(self, average: u64) -> u64 {
        average / 2 + self.below(average)
    }

    /// Returns true with a probability of `permille` in 1,000.
    pub(crate) const fn chance(self, permille: u16) -> bool {
        happens(self.bits, self.index, permille)
    }

    /// Returns true with a probability of 1 in `count`.
    pub(crate) const fn one_in(self, count: u64) -> bool {
        self.below(count) == 0
    }
}

/// A stream of random numbers for drawing plans. It is never used for the events of a run.
#[derive(Clone, Debug)]
pub struct Dice(u64);

impl Dice {
    /// Creates a stream from `seed`.
    #[must_use]
    pub const fn new(seed: u64) -> Self {
        Self(mix(seed ^ DICE_SALT))
    }

    /// Returns the next 64 bits.
    pub const fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(GOLDEN);
        mix(self.0)
    }

    /// Returns a number in `low..=high`.
    pub const fn between(&mut self, low: u64, high: u64) -> u64 {
        let span = high.saturating_sub(low).saturating_add(1);
        // Treat the 64 bits as a fraction below 1, and multiply `span` by it.
        low + ((self.next() as u128 * span as u128) >> 64) as u64
    }

    /// Returns true with a probability of `permille` in 1,000.
    pub const fn chance(&mut self, permille: u64) -> bool {
        self.between(0, 999) < permille
    }

    /// Returns one of `choices`, which must not be empty.
    pub const fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.between(0, choices.len() as u64 - 1) as usize]
    }
}
