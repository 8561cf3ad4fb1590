//! Says which stalls can explain a finding.
//!
//! A stall makes a correct client seem slow. So each finding gets an [`Excuse`] where it is made,
//! and `campaign` repeats a run whose longest stall can explain all of its violations.

use std::time::Duration;

use super::judge::{HANG_TOLERANCE, PIPE};
use super::scale::Scale;

/// The shortest stall that can explain a finding. Later variants are harder to excuse.
///
/// It depends on the evidence, not on the harm. A stall explains a key that is still there, but not
/// a ttl that a server has reported.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Excuse {
    /// A call has failed, perhaps by a timeout, or something came a little late.
    ShortStall,
    /// A call has hung, or a measurement was off by a good part of a ttl.
    LongStall,
    /// The client has gone on with a mistake for seconds.
    Freeze,
    /// No delay can cause it.
    Never,
}

impl Excuse {
    /// Whether a stall of this length explains the finding.
    pub(super) fn covers(self, stall: Duration, scale: Scale) -> bool {
        match self {
            // The judge allows this delay for the pipe between a client and the harness.
            Self::ShortStall => stall > scale.of(PIPE),
            // Stalls add up, and we know only the longest.
            Self::LongStall => stall > scale.of(HANG_TOLERANCE) / 10,
            // The trials that find this have fixed times.
            Self::Freeze => stall > Duration::from_secs(1),
            Self::Never => false,
        }
    }
}
