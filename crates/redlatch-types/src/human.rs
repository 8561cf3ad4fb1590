//! Human-readable durations.

use std::fmt;
use std::time::Duration;

/// A duration with few digits: `850 ms`, `4.6 s`.
pub(crate) struct Human(pub(crate) Duration);

impl fmt::Display for Human {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.as_secs() {
            0 => write!(f, "{} ms", self.0.as_millis()),
            1..100 => write!(f, "{:.1} s", self.0.as_secs_f64()),
            seconds @ 100..6_000 => write!(f, "{} min", seconds / 60),
            seconds => write!(f, "{} h", seconds / 3_600),
        }
    }
}
