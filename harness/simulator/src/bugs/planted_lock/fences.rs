//! Planted bugs with which a lock grants a fence that its nodes have not agreed on.
//!
//! Each node answers an acquire with a fence. If these differ, the correct lock sends a *seal*,
//! which raises the nodes to the largest one. If it then hears of a still larger fence, it starts
//! over with that. These bugs hide the differences from the lock.

use redlatch_core::{Fence, Instant, NodeId, Reply};

use super::PlantedLock;
use crate::bugs::LockBug;

impl PlantedLock {
    /// Holds acceptances back until they are a majority, and then delivers them all with the same
    /// fence, so that the lock sees no need for a seal.
    pub(super) fn deliver_with_equal_fences(&mut self, now: Instant, node: NodeId, fence: Fence) {
        let chosen = match self.latest_attempt.fence_to_grant {
            None => fence,
            Some(earlier) if self.bug == LockBug::LargestFence => earlier.max(fence),
            Some(earlier) => earlier.min(fence),
        };
        self.latest_attempt.fence_to_grant = Some(chosen);

        self.latest_attempt.accepted.insert(node);
        let accepted = self.latest_attempt.accepted;
        if accepted.len() >= self.config().quorum().majority() {
            for id in self.latest_attempt.ids_for(accepted) {
                self.deliver(now, id, Reply::Accepted { fence: Some(chosen) });
            }
        }
    }

    /// Records that the lock is sealing `fence`.
    pub(super) fn note_seal(&mut self, fence: Fence) {
        self.latest_attempt.fence_to_grant = self.latest_attempt.fence_to_grant.max(Some(fence));
    }

    /// Returns the fence that the lock hears when a node accepts an acquire with `answered`.
    ///
    /// A *latecomer* answers after the seal has begun. If the lock is sealing 7 and the latecomer
    /// answers 9, the lock hears 6. So it sends that node the seal of 7, instead of starting over.
    pub(super) fn cap_fence_of_latecomer(&self, answered: Fence) -> Fence {
        if let Some(being_sealed) = self.latest_attempt.fence_to_grant
            && let Some(just_below) = Fence::new(being_sealed.get() - 1)
        {
            return answered.min(just_below);
        }
        answered
    }
}
