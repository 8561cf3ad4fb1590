//! Human-readable durations.

use std::fmt;
use std::time::Duration;

/// A duration with few digits: `850 ms`, `4.6 s`.
pub(crate) struct Human(pub(crate) Duration);

impl Human {
    /// Rounds minutes and hours up instead of down, for a time that the reader has to wait.
    pub(crate) const fn rounded_up(time: Duration) -> Self {
        let unit = match time.as_secs() {
            0..100 => return Self(time),
            100..5_940 => 60,
            _ => 3_600,
        };
        Self(Duration::from_secs(time.as_secs().next_multiple_of(unit)))
    }
}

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
