//! Plants bugs in a correct lock by changing or withholding the commands that it sends to nodes.
//!
//! [`LockBug`] describes each bug. A *round* is the commands that go to all nodes at once. A bug
//! that later forges replies records the round here, because it needs the ids of its commands.

use redlatch_core::{Command, Instant, NodeId, Op, Token, Ttl};

use super::PlantedLock;
use crate::bugs::LockBug;

/// A nonce that belongs to no client.
const UNKNOWN_NONCE: [u8; 16] = [u8::MAX; 16];

impl PlantedLock {
    /// Returns the command to send instead of `command`, or `None` to send nothing now.
    pub(super) fn distort_command(
        &mut self,
        now: Instant,
        mut command: Command,
    ) -> Option<Command> {
        self.note_command(now, command);
        let id = command.id;

        match (self.bug, &mut command.op) {
            (LockBug::NeverReleases, Op::Release { .. }) => return None,
            // `input` sends the queued command when the node before it has answered.
            (LockBug::OneByOne, Op::Acquire { .. }) => {
                self.acquire_queue.record(command);
                return None;
            }

            // The validity is how long the client relies on its keys, so no margin is left.
            (LockBug::NoDriftMargin, Op::Acquire { ttl, .. } | Op::Extend { ttl, .. }) => {
                *ttl = Ttl::new(self.config().validity()).unwrap_or(*ttl);
            }
            // `first_extension` is empty until the first round of extensions, and then keeps it.
            (LockBug::ShortFirstExtension, Op::Extend { ttl, .. })
                if !self.first_extension.is_other_round(id) =>
            {
                let half_ttl_ms = u64::from(ttl.as_millis() / 2);
                *ttl = Ttl::from_millis(half_ttl_ms).unwrap_or(*ttl);
                self.first_extension.record(command);
            }

            (
                LockBug::SameToken,
                Op::Acquire { token, .. }
                | Op::Seal { token, .. }
                | Op::Extend { token, .. }
                | Op::Release { token, .. },
            ) => {
                let first_token = *self.first_token.get_or_insert(*token);
                *token = first_token;
            }
            // The node rejects the release of an unknown token, so the key stays, although the lock
            // considers it gone.
            (LockBug::NoUndo | LockBug::NoUndoAtOneNode, Op::Release { token, position })
                if self.leaves_key_behind(id.node(), *token) =>
            {
                *token = Token::new(UNKNOWN_NONCE, 0);
                // A release with a position would put the unknown client into the node's queue.
                *position = None;
            }
            _ => {}
        }

        Some(command)
    }

    /// Records what the bug needs to know about `command` when the replies arrive.
    fn note_command(&mut self, now: Instant, command: Command) {
        match (self.bug, command.op) {
            (
                LockBug::HalfIsEnough
                | LockBug::AnyReply
                | LockBug::DuplicateYes
                | LockBug::LargestFence
                | LockBug::SmallestFence
                | LockBug::AnySealOfLatecomers
                | LockBug::NotifiedIsYes,
                Op::Acquire { .. },
            ) => self.round.record(command),
            (
                LockBug::ExtendedFromReply | LockBug::OneExtendsAll | LockBug::AnyExtension,
                Op::Extend { .. },
            ) => self.round.record(command),
            // A seal raises the nodes to one fence. The bug keeps that fence, whatever they answer.
            (LockBug::AnySealOfLatecomers, Op::Seal { fence, .. }) => {
                self.round.fence_to_grant = self.round.fence_to_grant.max(Some(fence));
            }
            // Stop the lock's clock, so that no reply seems late.
            (LockBug::LateMajority, Op::Acquire { .. }) => {
                self.clock_stopped_at.get_or_insert(now);
            }
            _ => {}
        }
    }

    /// Whether `NoUndo` or `NoUndoAtOneNode` fails to release `token` on `node`.
    fn leaves_key_behind(&self, node: NodeId, token: Token) -> bool {
        // Both bugs affect only the keys of failed attempts.
        let was_granted = self.granted_token == Some(token);
        if was_granted {
            return false;
        }
        if self.bug == LockBug::NoUndo {
            return true;
        }

        // With only two nodes, one key that stays would block the lock.
        let has_spare_node = self.config().quorum().nodes().len() > 2;
        node.index() == 0 && has_spare_node
    }
}
