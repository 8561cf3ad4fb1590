//! The command budget of one lock.

use crate::command::{CommandId, Kind};
use crate::lease::Token;
use crate::quorum::NodeSet;

/// How many commands a lock has sent, and may send.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Budget {
    pub(crate) max: u32,
    pub(crate) used: u32,
    /// The latest token that was released. `sent_to` has the nodes that were sent a release since
    /// they last accepted the token.
    released: Option<Token>,
    sent_to: NodeSet,
}

impl Budget {
    pub(crate) const UNLIMITED: Self =
        Self { max: u32::MAX, used: 0, released: None, sent_to: NodeSet::EMPTY };

    /// Counts a command, or returns `false` if it is a repeated release that can be skipped.
    pub(crate) fn allows(&mut self, id: &CommandId, is_acquiring: bool) -> bool {
        if self.max == u32::MAX || matches!(id.kind, Kind::Extend | Kind::Repair) {
            return true;
        }

        if id.kind == Kind::Release {
            // Reset `sent_to` only for a newer token. An older token is released again only on a
            // single node, after that node has accepted it late.
            if self.released.is_none_or(|released| released.attempt() < id.token.attempt()) {
                self.released = Some(id.token);
                self.sent_to = NodeSet::EMPTY;
            }

            let skips_duplicates = is_acquiring || self.is_used_up();
            if self.sent_to.contains(id.node) && skips_duplicates {
                return false;
            }
            self.sent_to.insert(id.node);
        }

        self.used = self.used.saturating_add(1);
        true
    }

    /// R6: a node that has accepted the token after its release needs another release.
    pub(crate) fn accepted(&mut self, id: &CommandId) {
        if id.kind != Kind::Release {
            self.sent_to.remove(id.node);
        }
    }

    /// Allows one more release to each node. Call this when the next release has different
    /// arguments, and so is no duplicate.
    pub(crate) const fn forget_releases(&mut self) {
        self.sent_to = NodeSet::EMPTY;
    }

    /// Returns how many commands remain after reserving one attempt, or `None` without a limit.
    pub(crate) fn spare(&self, nodes: usize) -> Option<u32> {
        if self.max == u32::MAX {
            return None;
        }
        Some(self.max.saturating_sub(self.used).saturating_sub(3 * nodes as u32))
    }

    pub(crate) const fn is_used_up(&self) -> bool {
        self.used >= self.max
    }

    /// Returns `true` if the budget covers an acquire, a seal and a release on each node.
    pub(crate) const fn has_room_for_attempt(&self, nodes: usize) -> bool {
        self.used.saturating_add(3 * nodes as u32) <= self.max
    }
}
