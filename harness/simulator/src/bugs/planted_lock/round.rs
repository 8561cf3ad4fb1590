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
        let begins_new_round = self.number().is_some_and(|number| number != command.id.round());
        if begins_new_round {
            *self = Self::EMPTY;
        }
        self.commands.push(command);
    }

    /// Returns the number that the lock has given to this round; `None` if it has no commands.
    pub(super) fn number(&self) -> Option<u32> {
        self.commands.first().map(|command| command.id.round())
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

    /// Returns the ids of the commands that were sent to `nodes`.
    pub(super) fn ids_for(&self, nodes: NodeSet) -> Vec<CommandId> {
        self.ids().filter(|id| nodes.contains(id.node())).collect()
    }

    /// Returns the id of the first command that its node has not accepted.
    pub(super) fn first_unaccepted(&self) -> Option<CommandId> {
        self.ids().find(|id| !self.accepted.contains(id.node()))
    }
}
