//! Plants bugs in a correct lock by changing the replies and notifications that it gets.
//!
//! A bug can change what a reply says, or which commands it counts for. A *round* is the commands
//! that the lock sends to all nodes at once. A *seal* is a second round, which raises the nodes to
//! one fence if they answered the acquire with different ones. [`LockBug`] describes each bug.
//!
//! Forging a reply is easy, because the lock takes the node, the round and the time of sending from
//! the `CommandId` that comes with it. A repeated acceptance with the same id adds no vote.

use redlatch_core::{CommandId, Fence, Instant, MAX_NODES, NodeId, NodeSet, Op, Reply};

use super::PlantedLock;
use crate::bugs::LockBug;

impl PlantedLock {
    /// Passes the reply to the command `id` to the lock. The bug may change the reply, drop it, or
    /// deliver it with the ids of other commands.
    pub(super) fn handle_reply(&mut self, now: Instant, id: CommandId, op: &Op, reply: Reply) {
        let reply = self.distort_reply(id, op, reply);
        // `round` has only the kind of command that the bug is about: acquires, or extensions.
        let is_of_latest_round = self.round.contains(id);
        let is_extension = matches!(op, Op::Extend { .. });

        match (self.bug, reply) {
            (LockBug::AnyReply, _) => self.deliver_to_latest_round(now, id, reply),
            (LockBug::AnyExtension, _) if is_extension => {
                self.deliver_to_latest_round(now, id, reply);
            }
            (LockBug::HalfIsEnough, Reply::Accepted { .. }) if is_of_latest_round => {
                self.deliver_first_acceptance_twice(now, id, reply);
            }
            (LockBug::DuplicateYes, Reply::Accepted { .. }) if is_of_latest_round => {
                self.deliver_duplicate_from_other_node(now, id, reply);
            }
            (LockBug::ExtendedFromReply, Reply::Accepted { .. }) if is_extension => {
                // The forged id makes the lease too long, but only the real id counts as a vote.
                if let Some(forged_id) = self.forge_id_of_new_extension(now, id.node()) {
                    self.deliver(now, forged_id, reply);
                }
                self.deliver(now, id, reply);
            }
            (LockBug::OneExtendsAll, Reply::Accepted { .. }) if is_of_latest_round => {
                // The real reply is repeated so that it comes last: a lock that has moved on to a
                // new token releases the old one only on the last node that accepted it.
                self.deliver_from_nodes(now, self.config().quorum().nodes(), reply);
                self.deliver(now, id, reply);
            }
            (
                LockBug::LargestFence | LockBug::SmallestFence,
                Reply::Accepted { fence: Some(fence) },
            ) if is_of_latest_round => self.deliver_with_equal_fences(now, id.node(), fence),
            (LockBug::NoRefusals, Reply::Rejected { .. }) if self.is_acquiring() => {
                // The lock never learns of the rejection.
            }
            (LockBug::OneByOne, _) => {
                // The acquire for the next node moves to the head, from where `input` sends it.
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
            (LockBug::AnySeal | LockBug::AnySealOfLatecomers, _, Reply::Accepted { fence }) => {
                Reply::Accepted { fence: self.hide_larger_fence(op, fence) }
            }
            _ => reply,
        }
    }

    /// Returns the fence that the lock hears when a node accepts `op` with the fence `answered`.
    ///
    /// Suppose that the lock is sealing fence 7, and a node answers 9. A correct lock would start
    /// over with 9, so the bug hides that number.
    fn hide_larger_fence(&self, op: &Op, answered: Option<Fence>) -> Option<Fence> {
        // If the node answers the seal, the lock hears 7.
        if let Op::Seal { fence: requested, .. } = op {
            return Some(*requested);
        }

        // If the node is a latecomer that only now answers the acquire, the lock hears 6. So it
        // sends that node the seal of 7 too.
        if self.bug == LockBug::AnySealOfLatecomers
            && matches!(op, Op::Acquire { .. })
            && let Some(being_sealed) = self.round.fence_to_grant
            && let Some(just_below) = Fence::new(being_sealed.get() - 1)
        {
            return answered.map(|fence| fence.min(just_below));
        }
        answered
    }

    /// Gives `reply` to the correct lock, as the answer to the command `id`.
    fn deliver(&mut self, now: Instant, id: CommandId, reply: Reply) {
        self.client.lock.handle_reply(now, id, reply);
    }

    /// Delivers a reply as its node's answer to the latest round, even if it answers an older one.
    fn deliver_to_latest_round(&mut self, now: Instant, id: CommandId, reply: Reply) {
        let latest_id = self.round.id_for(id.node()).unwrap_or(id);
        self.deliver(now, latest_id, reply);
    }

    /// Delivers the first acceptance from a second node too, so that the lock needs one vote less.
    fn deliver_first_acceptance_twice(&mut self, now: Instant, id: CommandId, reply: Reply) {
        let is_first = self.round.accepted.is_empty();
        self.round.accepted.insert(id.node());

        self.deliver(now, id, reply);
        if is_first && let Some(other_id) = self.round.first_unaccepted() {
            self.deliver(now, other_id, reply);
        }
    }

    /// Delivers an acceptance. A duplicate seems to come from a node that has not accepted.
    fn deliver_duplicate_from_other_node(&mut self, now: Instant, mut id: CommandId, reply: Reply) {
        let is_duplicate = self.round.accepted.contains(id.node());
        if is_duplicate && let Some(other_id) = self.round.first_unaccepted() {
            id = other_id;
        }

        self.round.accepted.insert(id.node());
        self.deliver(now, id, reply);
    }

    /// Delivers `reply` as the answer of each of `nodes` to the latest round.
    fn deliver_from_nodes(&mut self, now: Instant, nodes: NodeSet, reply: Reply) {
        let ids: Vec<_> = self.round.ids().filter(|id| nodes.contains(id.node())).collect();
        for id in ids {
            self.deliver(now, id, reply);
        }
    }

    /// Returns the id that an extension would have if the lock sent it to `node` right `now`.
    ///
    /// Only a lock can make ids, so a copy of the lock does. The real lock accepts any id with its
    /// token, and counts the validity from the time in that id.
    fn forge_id_of_new_extension(&self, now: Instant, node: NodeId) -> Option<CommandId> {
        // A lock runs one extension at a time, so the current one has to fail first.
        let mut copy = self.client.lock;
        for id in self.round.ids() {
            copy.handle_reply(now, id, Reply::Unknown);
        }
        // This fails only if the lease is over, and then there is nothing to prolong.
        let _ = copy.extend(now);

        std::iter::from_fn(|| copy.poll_command())
            .map(|command| command.id)
            .find(|id| id.node() == node)
    }

    /// Holds acceptances back until they are a majority, and then delivers them all with the same
    /// fence, so that the lock sees no need for a seal.
    fn deliver_with_equal_fences(&mut self, now: Instant, node: NodeId, fence: Fence) {
        let chosen = match self.round.fence_to_grant {
            None => fence,
            Some(earlier) if self.bug == LockBug::LargestFence => earlier.max(fence),
            Some(earlier) => earlier.min(fence),
        };
        self.round.fence_to_grant = Some(chosen);

        self.round.accepted.insert(node);
        let accepted = self.round.accepted;
        if accepted.len() >= self.config().quorum().majority() {
            self.deliver_from_nodes(now, accepted, Reply::Accepted { fence: Some(chosen) });
        }
    }

    /// Applies the bug after the lock has handled a node's notification that it is its turn.
    pub(super) fn after_notification(&mut self, now: Instant, node_index: usize) {
        if self.bug == LockBug::NotifiedIsYes && self.is_acquiring() {
            let acquire_id = NodeId::new(node_index).and_then(|node| self.round.id_for(node));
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
