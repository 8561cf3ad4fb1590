//! Planted bugs with which a lock counts more votes than it has got.
//!
//! The correct lock counts each node once, however often it accepts. But it knows the sender of a
//! reply only from the `CommandId`. So these bugs deliver an acceptance with another node's id.

use redlatch_core::{CommandId, Instant, Reply};

use super::PlantedLock;

impl PlantedLock {
    /// Delivers the first acceptance from a second node too, so that the lock needs one vote less.
    pub(super) fn deliver_first_acceptance_twice(
        &mut self,
        now: Instant,
        id: CommandId,
        reply: Reply,
    ) {
        let is_first = self.latest_attempt.accepted.is_empty();
        self.latest_attempt.accepted.insert(id.node());

        self.deliver(now, id, reply);
        if is_first && let Some(other_id) = self.latest_attempt.first_unaccepted() {
            self.deliver(now, other_id, reply);
        }
    }

    /// Delivers an acceptance. A duplicate seems to come from a node that has not accepted.
    pub(super) fn deliver_duplicate_from_other_node(
        &mut self,
        now: Instant,
        mut id: CommandId,
        reply: Reply,
    ) {
        let is_duplicate = self.latest_attempt.accepted.contains(id.node());
        if is_duplicate && let Some(other_id) = self.latest_attempt.first_unaccepted() {
            id = other_id;
        }

        self.latest_attempt.accepted.insert(id.node());
        self.deliver(now, id, reply);
    }

    /// Delivers one node's acceptance of the latest extension as if every node had sent it.
    pub(super) fn deliver_extension_from_all_nodes(
        &mut self,
        now: Instant,
        id: CommandId,
        reply: Reply,
    ) {
        let all_nodes = self.config().quorum().nodes();
        for forged_id in self.latest_extension.ids_for(all_nodes) {
            self.deliver(now, forged_id, reply);
        }

        // The real reply is repeated so that it comes last: a lock that has moved on to a new token
        // releases the old one only on the last node that accepted it.
        self.deliver(now, id, reply);
    }
}
