//! The judge's rule that a majority of nodes protects a lock for as long as a client relies on it.
//!
//! A *claim* is an interval in which a client certainly relied on a lock. A node *backs* the claim
//! while no other client can lock that node. A *gap* is an interval in which it certainly did not.
//! A violation needs no second holder: it is enough that there could have been one.
//!
//! ```text
//! claim     |==========================|
//! node 0         |-------- gap --------|
//! node 1                  |--- gap ----|
//! node 2
//!                         ^ violation: only 1 of 3 nodes backs the claim
//! ```

use std::time::Duration;

use super::violation;
use crate::judge::{Backing, Broken, judge_backers};
use crate::live::judge::claims::Claim;
use crate::live::judge::{Finding, SHORTEST as MIN_GAP, ScaledRecord, ms};
use crate::live::record::{Acquire, Content, Kept as KeyState};

/// The time within which the polls of a node see a key that a command has set.
const MAX_OBSERVER_DELAY: Duration = Duration::from_millis(50);

/// Finds the first moment at which `claim` certainly lacked the backing of a majority.
pub(super) fn find_missing_majority(
    record: &ScaledRecord<'_>,
    claim: &Claim<'_>,
) -> Option<Finding> {
    let Acquire { client, resource, .. } = *claim.acquire;
    let gaps = backing_gaps(record, claim);

    // The majority can only be lost at a moment when a gap begins.
    let mut gap_starts: Vec<_> = gaps.iter().map(|gap| gap.during.start).collect();
    gap_starts.sort_unstable();

    for at in gap_starts {
        let nodes: Vec<_> = (0..record.nodes).map(|node| backing_at(&gaps, node, at)).collect();
        // `judge_backers` returns a violation unless a majority is `Backing::Backs`.
        if let Some(Broken { invariant, story }) = judge_backers(resource, client, &nodes) {
            let story = format!("at {}, {story}", ms(at));
            return Some(violation(at, client, Broken { invariant, story }));
        }
    }
    None
}

/// Returns the states of the lock's key that do not back `claim`, cut to the time of the claim.
fn backing_gaps(record: &ScaledRecord<'_>, claim: &Claim<'_>) -> Vec<KeyState> {
    let mut gaps = Vec::new();
    for state in record.kept.iter().filter(|state| state.resource == claim.acquire.resource) {
        let start = state.during.start.max(claim.during.start);
        let end = state.during.end.min(claim.during.end);
        if start < end && !backs(record, state, claim.acquire.client) {
            gaps.push(KeyState { during: start..end, ..*state });
        }
    }
    gaps
}

/// Whether this state of a key prevents all clients other than `client` from locking the node.
fn backs(record: &ScaledRecord<'_>, state: &KeyState, client: usize) -> bool {
    match state.content {
        // The holder's key is gone: the node is free, kept for a waiter, or used by another
        // program.
        Content::Free | Content::Reserved { .. } | Content::Foreign => false,
        // The restart guard keeps the node from voting for any client.
        Content::Withheld => true,
        // Any key of this client keeps others out, whichever acquire set it.
        Content::Key { client: owner, .. } if owner == client => true,
        // Another client's key is harmless only if a fault has restored it, because then it blocks
        // all clients. Such a key appears long after its last command.
        Content::Key { last: last_command_at, .. } => {
            let expected_by = last_command_at + record.scale.of(MAX_OBSERVER_DELAY);
            record.restored.contains(&state.node) && expected_by < state.during.start
        }
    }
}

/// Returns how `node` backs a claim at this time. A gap that is about to end does not count.
fn backing_at(gaps: &[KeyState], node: usize, at: Duration) -> Backing {
    let mut node_gaps = gaps.iter().filter(|gap| gap.node == node);
    match node_gaps.find(|gap| gap.during.start <= at && at + MIN_GAP <= gap.during.end) {
        None => Backing::Backs,
        Some(gap) if gap.content == Content::Free => Backing::NoKey,
        Some(_) => Backing::OtherKey,
    }
}
