//! The record of a run as the judge's rules see it, with the delays that they have to allow for.
//!
//! Three things make a correct client look slow. Its reports take time to reach the harness. A
//! fault may pause its process. And the machine may stall.

use std::ops::{Deref, Range};
use std::time::Duration;

use super::{MIN_STALL, PIPE};
use crate::live::record::Record;
use crate::live::scale::Scale;

/// A record, and the scale of the tolerances that apply to it.
pub(in crate::live) struct ScaledRecord<'a> {
    record: &'a Record,
    /// The factor by which the run multiplied its times, for example on a slow machine.
    pub(super) scale: Scale,
    /// Whether the keys show which client owns them.
    pub(in crate::live) knows_owners: bool,
    /// Whether the run's faults are failures of whole nodes, which affect all clients alike.
    pub(in crate::live) has_failed_nodes: bool,
    /// When each client was killed, if at all. Cached, because `Record::killed` scans all events.
    kills: Vec<Option<Duration>>,
}

impl<'a> ScaledRecord<'a> {
    pub(in crate::live) fn new(record: &'a Record, scale: Scale) -> Self {
        let clients = record.acquires.iter().map(|acquire| acquire.client + 1).max().unwrap_or(0);
        let kills = (0..clients).map(|client| record.killed(client)).collect();
        Self { record, scale, knows_owners: true, has_failed_nodes: false, kills }
    }

    /// Wraps `record`, a modified copy of this record, with the same scale and flags.
    pub(super) fn for_other<'b>(&self, record: &'b Record) -> ScaledRecord<'b> {
        let Self { scale, knows_owners, has_failed_nodes, .. } = *self;
        ScaledRecord { knows_owners, has_failed_nodes, ..ScaledRecord::new(record, scale) }
    }

    /// Like [`Record::killed`], but cached. `client` must have an acquire in the record.
    pub(super) fn killed(&self, client: usize) -> Option<Duration> {
        self.kills[client]
    }

    /// Returns how long a client's report may take to reach the harness.
    pub(super) fn report_delay(&self) -> Duration {
        self.scale.of(PIPE)
    }

    /// Sums the stalls within `span`.
    pub(super) fn stall_time(&self, span: Range<Duration>) -> Duration {
        total_overlap(self.stalls.iter(), &span)
    }

    /// Sums the stalls within `span` that are longer than the scaled `MIN_STALL`. Shorter stalls
    /// are negligible compared with this run's timeouts.
    pub(super) fn long_stall_time(&self, span: Range<Duration>) -> Duration {
        let min_length = self.scale.of(MIN_STALL);
        let long_stalls = self.stalls.iter().filter(|stall| stall.end - stall.start > min_length);
        total_overlap(long_stalls, &span)
    }

    /// Sums the time within `span` in which `client` was paused or the machine stalled.
    pub(super) fn suspended_time(&self, client: usize, span: Range<Duration>) -> Duration {
        total_overlap(self.pauses_of(client), &span) + self.stall_time(span)
    }
}

impl Deref for ScaledRecord<'_> {
    type Target = Record;

    fn deref(&self) -> &Record {
        self.record
    }
}

/// Sums the parts of `spans` that lie in `window`.
fn total_overlap<'a>(
    spans: impl Iterator<Item = &'a Range<Duration>>,
    window: &Range<Duration>,
) -> Duration {
    spans.map(|span| span.end.min(window.end).saturating_sub(span.start.max(window.start))).sum()
}
