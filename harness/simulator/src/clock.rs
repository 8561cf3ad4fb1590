//! Clocks that drift, jump and stop.
//!
//! A [`Clock`] converts between true time and its own readings. Drift is in parts per million
//! (ppm).

/// True time, in nanoseconds since the run began. No client and no node can read it.
pub type TrueTime = u64;

/// A time or a reading that is never reached. It compares as later than all others.
pub(crate) const NEVER: u64 = u64::MAX;

// Durations in nanoseconds.
pub(crate) const MICROSECOND: u64 = 1_000;
pub(crate) const MILLISECOND: u64 = 1_000_000;
pub(crate) const SECOND: u64 = 1_000_000_000;

/// The number of fractional bits in a rate, which is a fixed-point number.
const FRACTION_BITS: u32 = 32;
const FIXED_POINT_ONE: u64 = 1 << FRACTION_BITS;
/// The rate of a correct clock, in parts per million.
const TRUE_RATE_PPM: i64 = 1_000_000;
const MAX_RATE_PPM: i64 = 100 * TRUE_RATE_PPM;
/// Readings beyond this are over a century away. `when` returns `NEVER` for them, so that no
/// arithmetic overflows.
const MAX_REACHABLE_READING: u64 = u64::MAX / 4;

/// A clock that is piecewise linear in true time.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    /// The time of the last jump or change of rate.
    since: TrueTime,
    /// The clock's reading at `since`, in nanoseconds.
    base_reading: u64,
    /// Nanoseconds on this clock per nanosecond of true time, as a fixed-point number with 32
    /// fractional bits.
    rate: u64,
    /// The reciprocal of `rate`, which saves `when` a division; 0 for a stopped clock.
    inverse: u64,
}

impl Clock {
    /// Creates a clock that reads `reading` at true time 0, and drifts by `ppm`.
    #[must_use]
    pub fn new(reading: u64, ppm: i64) -> Self {
        // `set_rate` fills in the rate and its inverse.
        let mut clock = Self { since: 0, base_reading: reading, rate: 0, inverse: 0 };
        clock.set_rate(0, ppm);
        clock
    }

    /// Reads the clock at `now`, which must not lie before its last change.
    #[must_use]
    pub const fn read(&self, now: TrueTime) -> u64 {
        let elapsed = now.saturating_sub(self.since);
        self.base_reading + ((elapsed as u128 * self.rate as u128) >> FRACTION_BITS) as u64
    }

    /// Returns the earliest true time at which the clock reads at least `reading`, or
    /// `TrueTime::MAX` if it never does. The result is never before the clock's last change.
    #[must_use]
    pub const fn when(&self, reading: u64) -> TrueTime {
        if reading <= self.base_reading {
            return self.since;
        }
        let is_stopped = self.inverse == 0;
        if is_stopped || reading > MAX_REACHABLE_READING {
            return NEVER;
        }

        // Step from the estimate to the exact nanosecond.
        let mut at = self.estimate_when(reading);
        while self.read(at) < reading {
            at += 1;
        }
        while at > self.since && self.read(at - 1) >= reading {
            at -= 1;
        }
        at
    }

    /// Returns the true time of a future `reading`, to within 1 or 2 ns.
    const fn estimate_when(&self, reading: u64) -> TrueTime {
        let guess = self.since.saturating_add(self.true_duration(reading - self.base_reading));

        // `inverse` is rounded, so correct the guess by the amount that it misses.
        let reading_at_guess = self.read(guess);
        if reading_at_guess < reading {
            guess + self.true_duration(reading - reading_at_guess)
        } else {
            guess.saturating_sub(self.true_duration(reading_at_guess - reading))
        }
    }

    /// Returns about how much true time passes while the clock advances by `nanos`.
    const fn true_duration(&self, nanos: u64) -> u64 {
        ((nanos as u128 * self.inverse as u128) >> FRACTION_BITS) as u64
    }

    /// Changes the clock's drift to `ppm`, starting at `now`. At −1,000,000 the clock stands still.
    pub fn set_rate(&mut self, now: TrueTime, ppm: i64) {
        self.base_reading = self.read(now);
        self.since = now;

        let rate_ppm = (TRUE_RATE_PPM + ppm).clamp(0, MAX_RATE_PPM).unsigned_abs();
        let one = u128::from(FIXED_POINT_ONE);
        self.rate = (one * u128::from(rate_ppm) / TRUE_RATE_PPM as u128) as u64;
        // Compute 1 / `rate`. Dividing two fixed-point numbers cancels their scale, so multiply by
        // `one` again to restore it.
        self.inverse = (one * one).checked_div(self.rate.into()).unwrap_or(0) as u64;
    }

    /// Makes the clock jump by `nanos` at `now`.
    pub const fn jump(&mut self, now: TrueTime, nanos: i64) {
        self.base_reading = self.read(now).saturating_add_signed(nanos);
        self.since = now;
    }
}

pub(crate) fn ms_to_nanos(millis: u32) -> u64 {
    u64::from(millis) * MILLISECOND
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reverse_is_exact() {
        for ppm in [-500_000, -10_000, -1, 0, 1, 777, 10_000, 2_000_000] {
            let mut clock = Clock::new(1_000, ppm);
            clock.jump(500, 1_000_000);
            for step in 0..1_000_u64 {
                let reading = 1_001_500 + step * step * 7_919;
                let at = clock.when(reading);
                assert!(clock.read(at) >= reading, "{ppm} {reading}");
                assert!(at <= 500 || clock.read(at - 1) < reading, "{ppm} {reading}");
            }
        }
    }

    #[test]
    fn a_clock_that_stands_still_reads_the_same_and_is_never_there() {
        let mut clock = Clock::new(5, 0);
        clock.set_rate(10, -1_000_000);
        assert_eq!(clock.read(1_000_000), 15);
        assert_eq!(clock.when(16), TrueTime::MAX);
    }
}
