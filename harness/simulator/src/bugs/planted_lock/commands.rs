//! Plants bugs in a correct lock by changing or withholding the commands that it sends to nodes.
//!
//! [`LockBug`] describes each bug. A bug that later forges replies records the commands here,
//! because it needs their ids.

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
        let node = command.id.node();

        match (self.bug, &mut command.op) {
            (LockBug::NeverReleases, Op::Release { .. }) => return None,
            // The queue sends the command when the node before it has answered.
            (LockBug::OneByOne, Op::Acquire { .. }) => {
                self.acquire_queue.push(command);
                return None;
            }

            // The validity is how long the client relies on its keys, so no margin is left.
            (LockBug::NoDriftMargin, Op::Acquire { ttl, .. } | Op::Extend { ttl, .. }) => {
                *ttl = Ttl::new(self.config().validity()).unwrap_or(*ttl);
            }
            (LockBug::ShortFirstExtension, Op::Extend { .. }) => {
                self.halve_ttl_if_first_extension(&mut command);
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

            (LockBug::NoUndo, op) => self.spoil_undo(op),
            (LockBug::NoUndoAtOneNode, op) if self.is_spare_node(node) => self.spoil_undo(op),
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
            ) => self.latest_attempt.record(command),
            (
                LockBug::ExtendedFromReply | LockBug::OneExtendsAll | LockBug::AnyExtension,
                Op::Extend { .. },
            ) => self.latest_extension.record(command),
            (LockBug::AnySealOfLatecomers, Op::Seal { fence, .. }) => self.note_seal(fence),
            // Stop the lock's clock, so that no reply seems late.
            (LockBug::LateMajority, Op::Acquire { .. }) => {
                self.clock_stopped_at.get_or_insert(now);
            }
            _ => {}
        }
    }

    /// Makes `op` useless if it is an *undo*: the release of a key that a failed attempt has set.
    fn spoil_undo(&self, op: &mut Op) {
        let Op::Release { token, position } = op else { return };
        let was_granted = self.granted_token == Some(*token);
        if was_granted {
            return;
        }

        // The node rejects an unknown token, so the key stays, although the lock considers it gone.
        *token = Token::new(UNKNOWN_NONCE, 0);
        // A release with a position would put the unknown client into the node's queue.
        *position = None;
    }

    /// Whether `node` is the first of three or more, so that the others are still a majority.
    fn is_spare_node(&self, node: NodeId) -> bool {
        node.index() == 0 && self.config().quorum().nodes().len() > 2
    }
}
