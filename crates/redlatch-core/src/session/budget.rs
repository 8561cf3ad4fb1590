//! The limit on the commands of one lock.

use crate::command::{CommandId, Kind};
use crate::lease::Token;
use crate::quorum::NodeSet;

/// How many commands a lock has cost, and may cost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Budget {
    pub(crate) max: u32,
    pub(crate) used: u32,
    /// The latest token that was released. `asked` has the nodes that were sent a release since
    /// they last accepted the token.
    released: Option<Token>,
    asked: NodeSet,
}

impl Budget {
    pub(crate) const UNLIMITED: Self =
        Self { max: u32::MAX, used: 0, released: None, asked: NodeSet::EMPTY };

    /// Counts a command, or returns `false` if it is a release that can be left out.
    pub(crate) fn allows(&mut self, id: &CommandId, is_acquiring: bool) -> bool {
        if self.max == u32::MAX || matches!(id.kind, Kind::Extend | Kind::Repair) {
            return true;
        }

        if id.kind == Kind::Release {
            // Only a newer token resets `asked`. An older one follows one node's late acceptance.
            if self.released.is_none_or(|released| released.attempt() < id.token.attempt()) {
                self.released = Some(id.token);
                self.asked = NodeSet::EMPTY;
            }

            let skips_repeats = is_acquiring || self.is_used_up();
            if self.asked.contains(id.node) && skips_repeats {
                return false;
            }
            self.asked.insert(id.node);
        }

        self.used = self.used.saturating_add(1);
        true
    }

    /// R6: a node that has accepted the token after its release has to be asked again.
    pub(crate) fn accepted(&mut self, id: &CommandId) {
        if id.kind != Kind::Release {
            self.asked.remove(id.node);
        }
    }

    /// Stops treating the next release to each node as a repetition, because its content differs.
    pub(crate) const fn forget_releases(&mut self) {
        self.asked = NodeSet::EMPTY;
    }

    /// How many commands are left besides those of one attempt. `None` without a limit.
    pub(crate) fn spare(&self, nodes: usize) -> Option<u32> {
        if self.max == u32::MAX {
            return None;
        }
        Some(self.max.saturating_sub(self.used).saturating_sub(3 * nodes as u32))
    }

    pub(crate) const fn is_used_up(&self) -> bool {
        self.used >= self.max
    }

    /// An attempt asks each node for the lock, perhaps to seal it, and to release it.
    pub(crate) const fn has_room_for_attempt(&self, nodes: usize) -> bool {
        self.used.saturating_add(3 * nodes as u32) <= self.max
    }
}
