//! The judge's rule that a majority of nodes protects a lock for as long as a client relies on it.
//!
//! A *claim* is an interval in which a client certainly relied on a lock. Each node has one vote
//! for that lock, and gives it to the key's owner. The node *backs* the claim, except during a
//! *gap*: while its vote is known to be free, or given to someone else.
//!
//! ```text
//! claim     |==========================|
//! node 0         |-------- gap --------|
//! node 1                  |--- gap ----|
//! node 2
//!                         ^ violation: only 1 of 3 nodes backs the claim
//! ```
//!
//! A violation needs no second holder: it is enough that there could have been one.

use std::ops::Range;
use std::time::Duration;

use super::violation;
use crate::judge::{Backing, Broken, judge_backers};
use crate::live::judge::claims::Claim;
use crate::live::judge::{Finding, SHORTEST, ScaledRecord, ms};
use crate::live::record::{Acquire, Content, Kept};

/// The time within which the polls of a node see a key that a command has set.
const MAX_POLL_DELAY: Duration = Duration::from_millis(50);

/// A part of a claim that one node did not back.
struct Gap {
    node: usize,
    during: Range<Duration>,
    /// `NoKey` or `OtherKey`, for the message.
    reason: Backing,
}

impl Gap {
    fn covers(&self, span: &Range<Duration>) -> bool {
        self.during.start <= span.start && span.end <= self.during.end
    }
}

/// Finds the first moment at which `claim` certainly lacked the backing of a majority.
pub(super) fn find_missing_majority(
    record: &ScaledRecord<'_>,
    claim: &Claim<'_>,
) -> Option<Finding> {
    let Acquire { client, resource, .. } = *claim.acquire;
    let gaps = find_gaps(record, claim);

    // The majority can only be lost at a moment when a gap begins.
    let mut gap_starts: Vec<_> = gaps.iter().map(|gap| gap.during.start).collect();
    gap_starts.sort_unstable();

    for at in gap_starts {
        // It has to stay lost for this span. A shorter overlap of gaps may be a measuring error.
        let span = at..at + SHORTEST;
        let mut nodes = Vec::new();
        for node in 0..record.nodes {
            let gap = gaps.iter().find(|gap| gap.node == node && gap.covers(&span));
            nodes.push(gap.map_or(Backing::Backs, |gap| gap.reason));
        }

        if let Some(Broken { invariant, story }) = judge_backers(resource, client, &nodes) {
            let story = format!("at {}, {story}", ms(at));
            return Some(violation(at, client, Broken { invariant, story }));
        }
    }
    None
}

/// Returns the gaps of all nodes, from what they kept under the lock's key during `claim`.
fn find_gaps(record: &ScaledRecord<'_>, claim: &Claim<'_>) -> Vec<Gap> {
    let mut gaps = Vec::new();
    for kept in record.kept.iter().filter(|kept| kept.resource == claim.acquire.resource) {
        let start = kept.during.start.max(claim.during.start);
        let end = kept.during.end.min(claim.during.end);
        if start >= end {
            continue;
        }

        let backing = classify(record, kept, claim.acquire.client);
        if backing != Backing::Backs {
            gaps.push(Gap { node: kept.node, during: start..end, reason: backing });
        }
    }
    gaps
}

/// Decides from a node's key whether the node backs `holder`.
fn classify(record: &ScaledRecord<'_>, kept: &Kept, holder: usize) -> Backing {
    match kept.content {
        // The holder has the vote, whichever of its acquires set the key.
        Content::Key { client, .. } if client == holder => Backing::Backs,
        // Nobody can get the vote: the node grants no locks for a while after a restart.
        Content::Withheld => Backing::Backs,
        // Nobody can get the vote: the key blocks the node, but no client has won it by asking.
        Content::Key { .. } if is_restored(record, kept) => Backing::Backs,
        // The vote went to someone else: a rival, the next waiter, or another program.
        Content::Key { .. } | Content::Reserved { .. } | Content::Foreign => Backing::OtherKey,
        // Anyone can get the vote.
        Content::Free => Backing::NoKey,
    }
}

/// Whether this is an old key that a fault has brought back, as by a restart with stale data.
///
/// The record names only the nodes on which that can happen, not the keys. But a key that a client
/// sets is seen right after its command, so one that appears much later has come from the fault.
fn is_restored(record: &ScaledRecord<'_>, kept: &Kept) -> bool {
    let Content::Key { last, .. } = kept.content else { return false };
    let time_since_last_command = kept.during.start.saturating_sub(last);
    let appeared_by_itself = time_since_last_command > record.scale.of(MAX_POLL_DELAY);

    record.restored.contains(&kept.node) && appeared_by_itself
}
