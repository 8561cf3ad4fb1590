//! What admission control learns from one attempt.

use core::time::Duration;

use crate::time::Instant;

/// The measurements of one attempt that had a slot.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    pub sent_at: Instant,
    /// The slots that were in use at `sent_at`, including this attempt's.
    pub in_flight: u32,
    pub node_timeout: Duration,
}
