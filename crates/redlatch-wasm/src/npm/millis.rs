//! Milliseconds of JavaScript. One copy of each conversion keeps the module small.

use core::time::Duration;

const NANOS_PER_MILLI: f64 = 1e6;

/// To the nearest nanosecond. Saturates, and `NaN` is 0.
#[inline(never)]
pub(super) fn duration(millis: f64) -> Duration {
    Duration::from_nanos((millis * NANOS_PER_MILLI + 0.5) as u64)
}

#[inline(never)]
pub(super) fn millis(duration: Duration) -> f64 {
    duration.as_secs() as f64 * 1e3 + f64::from(duration.subsec_nanos()) / NANOS_PER_MILLI
}
