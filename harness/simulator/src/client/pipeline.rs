//! The unanswered commands of one connection to a simulated Redis server.
//!
//! Redis answers each command once, and in order. But the simulator can repeat a reply, lose it, or
//! report that the command has failed. `Pipeline` numbers the commands, and decides what the client
//! would see on a real connection in each case.

use std::cmp::Ordering;
use std::collections::VecDeque;

use redlatch_core::Reply;

use super::command::{Command, Kind};

#[derive(Default)]
pub(super) struct Pipeline {
    /// One entry for each unanswered command, oldest first.
    pending: VecDeque<Pending>,
    /// The sequence number of the first command in `pending`.
    next_to_answer: u32,
}

/// A command that waits for the simulator's reply.
pub(super) enum Pending {
    /// A command that acts on the lock. Its answer follows from the reply.
    Lock,
    /// Any other command. The reply only decides when the client gets this answer.
    Other { answer: Vec<u8> },
    /// A member of a batch. The client gets all answers together, after the last one.
    InBatch { is_last: bool },
}

/// A server's reaction to a reply of the simulator.
pub(super) enum Reaction {
    Answer,
    Ignore,
    CloseConnection,
}

impl Pipeline {
    /// Adds a command, and returns its sequence number.
    pub(super) fn push(&mut self, command: Pending) -> u32 {
        let sequence_number = self.next_to_answer + self.pending.len() as u32;
        self.pending.push_back(command);
        sequence_number
    }

    /// Removes the oldest command.
    pub(super) fn pop(&mut self) -> Option<Pending> {
        let oldest = self.pending.pop_front()?;
        self.next_to_answer += 1;
        Some(oldest)
    }

    pub(super) fn reaction_to(&self, command: &Command, reply: &Reply) -> Reaction {
        let has_failed = *reply == Reply::Unknown;

        match command.number.cmp(&self.next_to_answer) {
            // A proxy has repeated the command, but the client expects only one answer.
            Ordering::Less => Reaction::Ignore,
            // An earlier reply is missing, and a connection cannot skip an answer.
            Ordering::Greater => Reaction::CloseConnection,
            Ordering::Equal if has_failed => self.reaction_to_failure(command),
            Ordering::Equal => Reaction::Answer,
        }
    }

    /// A failure normally means that the server has died or restarted. To test errors too, half of
    /// the lock commands outside of batches are answered with an error instead.
    fn reaction_to_failure(&self, command: &Command) -> Reaction {
        let is_in_batch = matches!(self.pending.front(), Some(Pending::InBatch { .. }));
        let is_single_lock_command = matches!(command.kind, Kind::Lock(_)) && !is_in_batch;

        if is_single_lock_command && command.number.is_multiple_of(2) {
            Reaction::Answer
        } else {
            Reaction::CloseConnection
        }
    }
}
