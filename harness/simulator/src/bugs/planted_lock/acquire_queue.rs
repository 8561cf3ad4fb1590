//! The planted bug `OneByOne`, with which a lock asks one node after the other.
//!
//! The correct lock sends its acquires to all nodes at once. The bug puts them into a queue, and
//! sends only the head. A reply removes the head, so that the next node is asked. With any other
//! bug, the queue stays empty.

use redlatch_core::{Command, CommandId};

use super::round::Round;
use crate::system::{CoreRequest, Outbox};

/// The unanswered acquires of the latest attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct AcquireQueue(Round);

impl AcquireQueue {
    pub(super) const EMPTY: Self = Self(Round::EMPTY);

    /// Adds an acquire, and forgets those of earlier attempts.
    pub(super) fn push(&mut self, acquire: Command) {
        self.0.record(acquire);
    }

    pub(super) fn remove(&mut self, id: CommandId) {
        self.0.commands.retain(|command| command.id != id);
    }

    pub(super) fn head(&self) -> Option<Command> {
        self.0.commands.first().copied()
    }

    /// Sends the head, unless it is the acquire that is already `in_flight`.
    pub(super) fn send_head_if_new(
        &self,
        in_flight: Option<Command>,
        out: &mut Outbox<CoreRequest>,
    ) {
        if let Some(head) = self.head()
            && Some(head) != in_flight
        {
            out.command(&head);
        }
    }

    pub(super) const fn as_round(&self) -> &Round {
        &self.0
    }
}
