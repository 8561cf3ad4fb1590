//! Records what the faults of `redlatch-harness rehearse` have done, for the report.
//!
//! A *round* injects all faults once, and rounds repeat until the user's program exits. All times
//! count from the start of the run.

use std::ops::Range;
use std::time::Duration;

use crate::live::count;
use crate::live::observe::Sighting;
use crate::live::plan::Fault;

/// The rounds so far.
#[derive(Default)]
pub(super) struct RoundLog {
    /// When each round began and ended.
    pub(super) spans: Vec<Range<Duration>>,
    /// How many rounds have taken effect.
    pub(super) effective_rounds: usize,
    /// The keys of the locks that faults have hit.
    pub(super) hit_keys: Vec<String>,
    /// When the first fault that can destroy a lock began. `None` until then.
    pub(super) destructive_since: Option<Duration>,
    /// When the replica replaced the first node. `None` until then.
    pub(super) failover_at: Option<Duration>,
}

impl RoundLog {
    /// Returns a sentence about the faults up to the time `end`.
    pub(super) fn describe(&self, faults: &[Fault], end: Duration) -> String {
        let (Some(last), Some(fault)) = (self.spans.last(), faults.first()) else {
            return "The servers were healthy all the time".to_owned();
        };

        let lengths = self.spans.iter().map(|span| span.end.min(end).saturating_sub(span.start));
        let total = lengths.sum::<Duration>().as_secs_f64();
        let at_the_end = match end.checked_sub(last.end) {
            Some(healthy) => {
                format!("the servers had been healthy for {:.1} s", healthy.as_secs_f64())
            }
            None => "it was still going on".to_owned(),
        };
        format!(
            "The fault ({fault}) came {} and lasted {total:.1} s in all. At the end, {at_the_end}",
            count(self.spans.len(), "time")
        )
    }

    /// Attributes the polls of the replica to node 0, which it has replaced. Drops those from
    /// before the failover, when the program could not reach the replica.
    pub(super) fn merge_replica_sightings(&self, sightings: &mut Vec<Sighting>, node_count: usize) {
        sightings.retain_mut(|sighting| {
            // The replica's index follows those of the nodes.
            if sighting.node < node_count {
                return true;
            }

            sighting.node = 0;
            let answered_at = sighting.until;
            self.failover_at.is_some_and(|failover_at| answered_at >= failover_at)
        });
    }
}
