//! Infers from the replies to a release whether the lease had already been lost.

use crate::command::Reply;
use crate::quorum::{MAX_NODES, NodeId, NodeSet, Quorum};
use crate::time::Instant;

/// Tracks which nodes had no key to delete when a lease was released. If too many had none, the
/// lease was lost before its release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Deletions {
    /// The end of the lease. After this time, a missing key proves nothing, because it may have
    /// expired.
    valid_until: Instant,
    /// The number of releases in flight to each node.
    in_flight: [u8; MAX_NODES],
    /// Nodes on which one of our releases may have deleted the key.
    deleted: NodeSet,
    missing: NodeSet,
}

impl Deletions {
    /// Starts tracking the release of a lease that ends at `valid_until`.
    ///
    /// The nodes `on_probation` count as missing from the start. They had lost the key and were
    /// repaired, so their key does not show that the lock was held throughout (R22).
    pub(super) const fn before(valid_until: Instant, on_probation: NodeSet) -> Self {
        let in_flight = [0; MAX_NODES];
        Self { valid_until, in_flight, deleted: NodeSet::EMPTY, missing: on_probation }
    }

    /// Records that a release was sent.
    ///
    /// If two releases to a node are in flight, one of them always finds no key, even if the lease
    /// was intact. A single rejection then proves nothing, so assume that the node had the key,
    /// unless the session waits for both replies (`waits_for_both`).
    pub(super) const fn note_sent(&mut self, node: NodeId, waits_for_both: bool) {
        let in_flight = &mut self.in_flight[node.index()];
        *in_flight = in_flight.saturating_add(1);
        if *in_flight > 1 && !waits_for_both {
            self.deleted.insert(node);
        }
    }

    /// Removes a release from those in flight, without counting it as a possible deletion.
    pub(super) const fn withdraw(&mut self, node: NodeId) {
        self.in_flight[node.index()] = self.in_flight[node.index()].saturating_sub(1);
    }

    pub(super) fn note(&mut self, now: Instant, node: NodeId, reply: &Reply) {
        self.withdraw(node);

        let had_no_key = matches!(reply, Reply::Rejected { .. }) && now < self.valid_until;
        if !had_no_key {
            self.deleted.insert(node);
        } else if self.in_flight[node.index()] == 0 && !self.deleted.contains(node) {
            self.missing.insert(node);
        }
    }

    pub(super) const fn prove_loss(&self, quorum: Quorum) -> bool {
        quorum.nodes().minus(self.missing).len() < quorum.majority()
    }

    /// Returns `true` if the pending replies could still prove a loss.
    pub(super) fn are_undecided(&self, quorum: Quorum) -> bool {
        let is_settled =
            |node: &NodeId| self.in_flight[node.index()] == 0 || self.deleted.contains(*node);
        let others = quorum.nodes().minus(self.missing).iter().filter(is_settled);
        !self.prove_loss(quorum) && others.count() < quorum.majority()
    }
}
