//! Plants bugs in a correct lock by changing the replies and notifications that it gets.
//!
//! A bug can change what a reply says, or which commands it counts for. A *round* is the commands
//! that the lock sends to all nodes at once. A *seal* is a second round, which raises the nodes to
//! one fence if they answered the acquire with different ones. [`LockBug`] describes each bug.

use redlatch_core::{CommandId, Fence, Instant, MAX_NODES, NodeId, NodeSet, Op, Reply};

use super::PlantedLock;
use crate::bugs::LockBug;

impl PlantedLock {
    /// Passes the reply to the command `id` to the lock. The bug may drop it, or count it for other
    /// commands.
    pub(super) fn handle_reply(&mut self, now: Instant, id: CommandId, op: &Op, reply: Reply) {
        let reply = self.distort_reply(id, op, reply);
        let is_of_latest_round = self.round.contains(id);
        let is_extension = matches!(op, Op::Extend { .. });

        match (self.bug, reply) {
            (LockBug::AnyReply, _) => self.count_for_latest_round(now, id, reply),
            (LockBug::AnyExtension, _) if is_extension => {
                self.count_for_latest_round(now, id, reply);
            }
            (LockBug::HalfIsEnough, Reply::Accepted { .. }) if is_of_latest_round => {
                self.count_first_acceptance_twice(now, id, reply);
            }
            (LockBug::DuplicateYes, Reply::Accepted { .. }) if is_of_latest_round => {
                self.count_duplicate_for_other_node(now, id, reply);
            }
            (LockBug::ExtendedFromReply, Reply::Accepted { .. }) if is_extension => {
                self.count_for_extension_sent_now(now, id.node(), reply);
                self.deliver(now, id, reply);
            }
            (LockBug::OneExtendsAll, Reply::Accepted { .. })
                if is_extension && is_of_latest_round =>
            {
                self.count_for_all_nodes(now, reply);
                self.deliver(now, id, reply);
            }
            (
                LockBug::LargestFence | LockBug::SmallestFence,
                Reply::Accepted { fence: Some(fence) },
            ) if is_of_latest_round => self.grant_without_seal(now, id.node(), fence),
            (LockBug::NoRefusals, Reply::Rejected { .. }) if self.is_acquiring() => {
                // The lock never learns of the rejection.
            }
            (LockBug::OneByOne, _) => {
                // Make way for the command to the next node.
                self.acquire_queue.commands.retain(|command| command.id != id);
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
            (
                LockBug::AnySeal | LockBug::AnySealOfLatecomers,
                Op::Seal { fence: requested, .. },
                Reply::Accepted { .. },
            ) => Reply::Accepted { fence: Some(*requested) },
            (
                LockBug::AnySealOfLatecomers,
                Op::Acquire { .. },
                Reply::Accepted { fence: Some(fence) },
            ) => Reply::Accepted { fence: Some(self.cap_below_seal(fence)) },
            _ => reply,
        }
    }

    /// Caps the fence of a node that answers after the seal was sent, so that the lock seals this
    /// node too, instead of choosing a larger fence. During a seal of 7, an answer of 9 becomes 6.
    fn cap_below_seal(&self, fence: Fence) -> Fence {
        let Some(sealed) = self.round.fence else { return fence };
        let Some(cap) = Fence::new(sealed.get() - 1) else { return fence };
        fence.min(cap)
    }

    fn deliver(&mut self, now: Instant, id: CommandId, reply: Reply) {
        self.client.lock.handle_reply(now, id, reply);
    }

    /// Counts a reply for its node's command in the latest round, even if it answers an older one.
    fn count_for_latest_round(&mut self, now: Instant, id: CommandId, reply: Reply) {
        let latest_id = self.round.id_for(id.node()).unwrap_or(id);
        self.deliver(now, latest_id, reply);
    }

    /// Counts the first acceptance for a second node too, so that the lock needs one vote less.
    fn count_first_acceptance_twice(&mut self, now: Instant, id: CommandId, reply: Reply) {
        let is_first = self.round.accepted.is_empty();
        self.round.accepted.insert(id.node());

        self.deliver(now, id, reply);
        if is_first && let Some(other_id) = self.round.first_unaccepted() {
            self.deliver(now, other_id, reply);
        }
    }

    /// Counts a node's second acceptance for a node that has not accepted.
    fn count_duplicate_for_other_node(&mut self, now: Instant, mut id: CommandId, reply: Reply) {
        let is_duplicate = self.round.accepted.contains(id.node());
        if is_duplicate && let Some(other_id) = self.round.first_unaccepted() {
            id = other_id;
        }

        self.round.accepted.insert(id.node());
        self.deliver(now, id, reply);
    }

    fn count_for_all_nodes(&mut self, now: Instant, reply: Reply) {
        for id in self.round.ids() {
            self.client.lock.handle_reply(now, id, reply);
        }
    }

    /// Passes `reply` to the lock as if it answered an extension that was sent just now.
    fn count_for_extension_sent_now(&mut self, now: Instant, node: NodeId, reply: Reply) {
        // To get the id of such a command, let a copy of the lock fail its round and extend again.
        let mut copy = self.client.lock;
        for id in self.round.ids() {
            copy.handle_reply(now, id, Reply::Unknown);
        }
        let _ = copy.extend(now);

        while let Some(command) = copy.poll_command() {
            if command.id.node() == node {
                self.deliver(now, command.id, reply);
            }
        }
    }

    /// Holds acceptances back until they are a majority, and then delivers them all with the same
    /// fence, so that the lock sees no need for a seal.
    fn grant_without_seal(&mut self, now: Instant, node: NodeId, fence: Fence) {
        let chosen = match self.round.fence {
            None => fence,
            Some(earlier) if self.bug == LockBug::LargestFence => earlier.max(fence),
            Some(earlier) => earlier.min(fence),
        };
        self.round.fence = Some(chosen);

        self.round.accepted.insert(node);
        if self.round.accepted.len() < self.config().quorum().majority() {
            return;
        }

        for id in self.round.ids() {
            if self.round.accepted.contains(id.node()) {
                self.client.lock.handle_reply(now, id, Reply::Accepted { fence: Some(chosen) });
            }
        }
    }

    /// Applies the bug after the lock has handled a notification from `node`.
    pub(super) fn after_notification(&mut self, now: Instant, node: usize) {
        if self.bug == LockBug::NotifiedIsYes && self.is_acquiring() {
            let acquire_id = NodeId::new(node).and_then(|node| self.round.id_for(node));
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
