//! Planted bugs with which a lock gets the duration of an extension wrong.
//!
//! The correct lock asks each node for the full ttl. It counts the new validity from when it sent
//! the command, and reads that time from the `CommandId` that comes back with the reply.

use redlatch_core::{Command, CommandId, Instant, NodeId, Op, Reply, Ttl};

use super::PlantedLock;

impl PlantedLock {
    /// Halves the ttl in `command` and records it, if it belongs to the lock's first extension.
    pub(super) fn halve_ttl_if_first_extension(&mut self, command: &mut Command) {
        let round = command.id.round();
        let first_round = self.first_extension.number().unwrap_or(round);

        if round == first_round
            && let Op::Extend { ttl, .. } = &mut command.op
        {
            let half_ttl_ms = u64::from(ttl.as_millis() / 2);
            *ttl = Ttl::from_millis(half_ttl_ms).unwrap_or(*ttl);
            self.first_extension.record(*command);
        }
    }

    /// Delivers the acceptance of an extension so that its validity counts from `now`.
    pub(super) fn deliver_extension_as_if_sent_now(
        &mut self,
        now: Instant,
        id: CommandId,
        reply: Reply,
    ) {
        // The forged id makes the lease too long, but only the real id counts as a vote.
        if let Some(forged_id) = self.forge_id_of_new_extension(now, id.node()) {
            self.deliver(now, forged_id, reply);
        }
        self.deliver(now, id, reply);
    }

    /// Returns the id that an extension would have if the lock sent it to `node` right `now`.
    ///
    /// Only a lock can make ids, so a copy of the lock does. The real lock accepts any id with its
    /// token, and counts the validity from the time in that id.
    fn forge_id_of_new_extension(&self, now: Instant, node: NodeId) -> Option<CommandId> {
        // A lock runs one extension at a time, so the current one has to fail first.
        let mut copy = self.client.lock;
        for id in self.latest_extension.ids() {
            copy.handle_reply(now, id, Reply::Unknown);
        }
        // This fails only if the lease is over, and then there is nothing to prolong.
        let _ = copy.extend(now);

        std::iter::from_fn(|| copy.poll_command())
            .map(|command| command.id)
            .find(|id| id.node() == node)
    }
}
