//! A planted bug's record of a *round*: the commands that a lock sends to all nodes at once.
//!
//! The lock matches replies to commands by id, so a bug needs these ids to forge a reply.

use redlatch_core::{Command, CommandId, Fence, NodeId, NodeSet};

/// The commands of one round, and what the bug has noted about their replies.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Round {
    pub(super) commands: Vec<Command>,
    /// The nodes that have accepted their command.
    pub(super) accepted: NodeSet,
    /// The fence with which the bug lets this attempt succeed; `None` until it has chosen one.
    pub(super) fence_to_grant: Option<Fence>,
}

impl Round {
    pub(super) const EMPTY: Self =
        Self { commands: Vec::new(), accepted: NodeSet::EMPTY, fence_to_grant: None };

    /// Adds `command`. If it begins another round, the recorded one is forgotten.
    pub(super) fn record(&mut self, command: Command) {
        if self.is_other_round(command.id) {
            *self = Self::EMPTY;
        }
        self.commands.push(command);
    }

    /// Whether a round is recorded, and `id` belongs to a different one.
    pub(super) fn is_other_round(&self, id: CommandId) -> bool {
        self.commands.first().is_some_and(|recorded| recorded.id.round() != id.round())
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = CommandId> {
        self.commands.iter().map(|command| command.id)
    }

    pub(super) fn contains(&self, id: CommandId) -> bool {
        self.ids().any(|recorded| recorded == id)
    }

    /// Returns the id of the command that was sent to `node`.
    pub(super) fn id_for(&self, node: NodeId) -> Option<CommandId> {
        self.ids().find(|id| id.node() == node)
    }

    /// Returns the id of the first command that its node has not accepted.
    pub(super) fn first_unaccepted(&self) -> Option<CommandId> {
        self.ids().find(|id| !self.accepted.contains(id.node()))
    }
}
