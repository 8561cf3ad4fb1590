//! Plants bugs in a correct lock by changing the replies and notifications that it gets.
//!
//! A bug can change what a reply says, or which commands it counts for: the lock takes the node and
//! the command from the `CommandId` that comes with a reply. [`LockBug`] describes each bug.

use redlatch_core::{CommandId, Instant, MAX_NODES, NodeId, NodeSet, Op, Reply};

use super::PlantedLock;
use crate::bugs::LockBug;

impl PlantedLock {
    /// Passes the reply to the command `id` to the lock. The bug may change the reply, drop it, or
    /// deliver it with the ids of other commands.
    pub(super) fn handle_reply(&mut self, now: Instant, id: CommandId, op: &Op, reply: Reply) {
        let reply = self.distort_reply(id, op, reply);
        let node = id.node();
        let answers_latest_attempt = self.latest_attempt.contains(id);
        let answers_latest_extension = self.latest_extension.contains(id);
        let is_extension = matches!(op, Op::Extend { .. });

        match (self.bug, reply) {
            // A reply to an old command counts for the latest one.
            (LockBug::AnyReply, _) => {
                let latest_id = self.latest_attempt.id_for(node).unwrap_or(id);
                self.deliver(now, latest_id, reply);
            }
            (LockBug::AnyExtension, _) if is_extension => {
                let latest_id = self.latest_extension.id_for(node).unwrap_or(id);
                self.deliver(now, latest_id, reply);
            }

            // One node's acceptance counts for others too.
            (LockBug::HalfIsEnough, Reply::Accepted { .. }) if answers_latest_attempt => {
                self.deliver_first_acceptance_twice(now, id, reply);
            }
            (LockBug::DuplicateYes, Reply::Accepted { .. }) if answers_latest_attempt => {
                self.deliver_duplicate_from_other_node(now, id, reply);
            }
            (LockBug::OneExtendsAll, Reply::Accepted { .. }) if answers_latest_extension => {
                self.deliver_extension_from_all_nodes(now, id, reply);
            }

            // The lease gets a wrong end, or a wrong fence.
            (LockBug::ExtendedFromReply, Reply::Accepted { .. }) if is_extension => {
                self.deliver_extension_as_if_sent_now(now, id, reply);
            }
            (
                LockBug::LargestFence | LockBug::SmallestFence,
                Reply::Accepted { fence: Some(fence) },
            ) if answers_latest_attempt => self.deliver_with_equal_fences(now, node, fence),

            (LockBug::NoRefusals, Reply::Rejected { .. }) if self.is_acquiring() => {
                // The lock never learns of the rejection.
            }
            (LockBug::OneByOne, _) => {
                self.acquire_queue.remove(id);
                self.deliver(now, id, reply);
            }
            _ => self.deliver(now, id, reply),
        }
    }

    /// Returns what the lock hears instead of `reply`.
    fn distort_reply(&self, id: CommandId, op: &Op, reply: Reply) -> Reply {
        match (self.bug, op, reply) {
            (LockBug::QuarantineIsYes, _, Reply::Quarantined { .. }) => {
                Reply::Accepted { fence: None }
            }
            (LockBug::RejectionIsSilence, Op::Extend { .. }, Reply::Rejected { .. }) => {
                Reply::Unknown
            }
            // The lock must not rely on an extension whose ttl the bug has halved.
            (LockBug::ShortFirstExtension, ..) if self.first_extension.contains(id) => {
                Reply::Rejected { remaining: None, fence: None }
            }
            // A seal asks a node to store a fence. The lock hears that very fence confirmed, even
            // if the node has answered with a larger one.
            (
                LockBug::AnySeal | LockBug::AnySealOfLatecomers,
                Op::Seal { fence, .. },
                Reply::Accepted { .. },
            ) => Reply::Accepted { fence: Some(*fence) },
            (LockBug::AnySealOfLatecomers, Op::Acquire { .. }, Reply::Accepted { fence }) => {
                Reply::Accepted { fence: fence.map(|fence| self.cap_fence_of_latecomer(fence)) }
            }
            _ => reply,
        }
    }

    /// Gives `reply` to the correct lock, as the answer to the command `id`.
    pub(super) fn deliver(&mut self, now: Instant, id: CommandId, reply: Reply) {
        self.client.lock.handle_reply(now, id, reply);
    }

    /// Applies the bug after the lock has handled a node's notification that it is its turn.
    pub(super) fn after_notification(&mut self, now: Instant, node_index: usize) {
        if self.bug == LockBug::NotifiedIsYes && self.is_acquiring() {
            let acquire_id =
                NodeId::new(node_index).and_then(|node| self.latest_attempt.id_for(node));
            if let Some(id) = acquire_id {
                self.deliver(now, id, Reply::Accepted { fence: None });
            }
        }

        if self.bug == LockBug::EndlessNotifications {
            // A lock that has just subscribed makes an attempt, so pretend to subscribe again.
            self.client.lock.handle_listening(now, NodeSet::EMPTY);
            self.client.lock.handle_listening(now, NodeSet::first(MAX_NODES));
        }
    }
}
