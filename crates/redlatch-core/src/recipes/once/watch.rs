//! Tells a living winner from a dead one.
//!
//! The key of a winner that has died stays until it expires, so the key proves nothing. A *sign of
//! life* is a renewal, which a replica sees as a later expiry under the same token on one node.
//! Expiries on different nodes cannot be compared, because a node may have missed a renewal. A
//! token that replaces another is a sign of life too, of a replica that has taken the job over.

use core::time::Duration;

use super::{PAUSE, SPREAD_REQUESTS};
use crate::quorum::NodeSet;
use crate::time::{Instant, nanos};

/// How long a winner may show no sign of life. This is 5 s more than the longest interval of its
/// heartbeats, which leaves time to retry a heartbeat.
pub(super) const MAX_SILENCE: Duration = Duration::from_secs(15);
/// The most commands that a watch sends. Over REST each is a request, of which a Worker has few.
const MAX_READS: u32 = 12;
/// The delay between reads doubles from [`PAUSE`] up to this, so that a short job is soon seen to
/// be done. With a shorter delay, the reads would not last for [`MAX_SILENCE`].
const MAX_DELAY: Duration = Duration::from_millis(2_500);
/// How much later an expiry must be to count as a renewal. A Worker's clock can be behind by the
/// timeout of a read, which makes a dead key seem to gain that second. The margin must stay below
/// 3.3 s, which is what a renewal gains with the shortest `recover_after`.
const MARGIN: Duration = Duration::from_millis(1_500);

/// One read of a key. The node has run it between `sent` and `received`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    pub(super) sent: Instant,
    pub(super) received: Instant,
    pub(super) remaining_nanos: u64,
}

/// The signs of life that one token has shown on one node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pulse {
    /// Of the readings since the latest renewal, the one that proves the earliest expiry. The
    /// latest reading would not do: if the replica was stalled during that read, its expiry seems
    /// so late that it hides the next renewals.
    baseline: Reading,
    /// The latest renewal came after this time. `None` if there was no renewal.
    renewed_after: Option<Instant>,
    /// When the latest renewal was seen, or else the first reading.
    pub(super) silent_since: Instant,
}

impl Pulse {
    pub(super) const fn new(first: Reading) -> Self {
        Self { baseline: first, renewed_after: None, silent_since: first.received }
    }

    pub(super) fn record(&mut self, reading: Reading, keep_nanos: u64) {
        let before = self.baseline;
        // Allow for a node's clock that runs 1 % slower than ours.
        let elapsed_at = |now: Instant| now.nanos_since(before.received) / 100 * 99;

        // With a short `keep`, a renewal gains only a third of `keep`.
        let margin = nanos(MARGIN).min(keep_nanos / 8);
        let least_elapsed = elapsed_at(reading.sent).saturating_sub(margin);
        let ends_after = |elapsed: u64| reading.remaining_nanos.saturating_add(elapsed);

        if ends_after(least_elapsed) > before.remaining_nanos {
            self.renew(reading);
        } else if ends_after(elapsed_at(reading.received)) <= before.remaining_nanos {
            self.baseline = reading;
        }
    }

    /// Records a reading which shows that the key was written after the baseline was read.
    pub(super) const fn renew(&mut self, reading: Reading) {
        *self = Self { renewed_after: Some(self.baseline.sent), ..Self::new(reading) };
    }

    pub(super) fn was_renewed_since(&self, time: Instant) -> bool {
        self.renewed_after.is_some_and(|after| after >= time)
    }

    /// Returns when the key expires, unless it is renewed.
    pub(super) const fn expires_at(&self) -> Instant {
        self.baseline.received.plus_nanos(self.baseline.remaining_nanos)
    }
}

/// The schedule of a replica that waits for a sign of life.
///
/// It reads one node at a time. Its last read goes to all of the winner's nodes, because the winner
/// may be unable to reach some of them.
#[derive(Clone, Copy, Debug)]
pub(super) struct Watch {
    until: Instant,
    /// How many commands the watch may still send. It is 0 only after the last read.
    spare_reads: u32,
}

impl Watch {
    pub(super) const fn new(silent_since: Instant) -> Self {
        Self { until: silent_since.saturating_add(MAX_SILENCE), spare_reads: MAX_READS }
    }

    pub(super) const fn is_over(&self) -> bool {
        self.spare_reads == 0
    }

    /// Charges a read of `nodes`. Returns `false` if that would leave nothing for the last read.
    pub(super) const fn try_spend(&mut self, nodes: NodeSet) -> bool {
        let reads = nodes.len() as u32;
        let is_affordable = reads < self.spare_reads;
        if is_affordable {
            self.spare_reads -= reads;
        }
        is_affordable
    }

    /// Charges the next read, and returns its delay in nanoseconds and its nodes: `next`, or
    /// `winners` if it is the last read.
    pub(super) fn next_read(
        &mut self,
        now: Instant,
        keep_nanos: u64,
        next: NodeSet,
        winners: NodeSet,
    ) -> (u64, NodeSet) {
        let left = self.until.nanos_since(now);
        let watched = nanos(MAX_SILENCE).saturating_sub(left);
        // Read twice within `keep`, or the job's mark could come and go between two reads.
        let usual = watched.clamp(nanos(PAUSE), nanos(MAX_DELAY)).min(keep_nanos / 2);

        let single_reads = self.spare_reads.saturating_sub(winners.len() as u32);
        let is_scarce = single_reads <= SPREAD_REQUESTS;
        let even = if is_scarce { left / u64::from(single_reads + 1) } else { 0 };

        let delay = usual.max(even);
        if delay < left && self.try_spend(next) {
            return (delay, next);
        }

        let nodes = winners.iter().take(self.spare_reads as usize).collect();
        self.spare_reads = 0;
        (left, nodes)
    }
}
