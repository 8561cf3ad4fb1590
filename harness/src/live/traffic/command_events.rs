//! Turns the Redis commands of a `live` run into the events from which its report is drawn.
//!
//! The proxy between a client and a node logs up to four timestamps for each command. If a fault
//! drops the command or its reply, the later timestamps are missing:
//!
//! ```text
//! client --> proxy --> node --> proxy --> client
//!        seen     at    answered     delivered
//! ```

use std::time::Duration;

use super::Traffic;
use super::meaning::{Interpreter, Request, classify_answer};
use crate::history::{Event, Process, What};
use crate::live::proxy::{Fate, LoggedCommand};
use crate::live::record::{Acquire, client_of, history_index, nanos};

/// The harness cannot tell which part of a script's reply is a fencing token.
const NO_FENCE: u64 = 0;

impl Traffic<'_> {
    /// Returns the events of all commands that operate on a lock.
    pub(super) fn command_events(&self, acquires: &[Acquire]) -> Vec<Event> {
        let used_nodes = self.used_nodes();
        let mut events = Vec::new();
        let mut interpreter = Interpreter::new(self, acquires);

        for (message, logged) in (0..).zip(self.log) {
            if logged.node >= used_nodes {
                continue;
            }
            if let Some(request) = interpreter.interpret(logged) {
                push_round_trip(&mut events, logged, message, request);
            }
        }
        events
    }
}

/// Adds the events of one command, as far as it got: sent, run by the node, and answered.
///
/// `message` is the number by which the report connects these events.
fn push_round_trip(
    events: &mut Vec<Event>,
    logged: &LoggedCommand,
    message: u32,
    request: Request,
) {
    let client = client_of(logged.client);
    let node = Process::Node(history_index(logged.node));
    // The proxy itself sends a copy when a fault duplicates a command.
    let is_copy = logged.fate == Fate::Copied;

    let sent = What::Sent {
        message,
        node: history_index(logged.node),
        asked: request.operation,
        token: request.token_name,
        copy: is_copy.into(),
    };
    events.push(event(logged.seen, client, sent));

    let Some(answered_at) = logged.answered else {
        let dropped_at = logged.at.unwrap_or(logged.seen);
        events.push(event(dropped_at, node, What::Dropped { message, answer: false }));
        return;
    };

    let answered = classify_answer(logged.answer.as_ref());
    events.push(event(
        answered_at,
        node,
        What::Executed { message, asked: request.operation, answered, fence: NO_FENCE },
    ));

    match logged.delivered {
        Some(at) => events.push(event(at, client, What::Answer { message, answered })),
        // The client expects no answer to a copy.
        None if is_copy => {}
        None => events.push(event(answered_at, node, What::Dropped { message, answer: true })),
    }
}

pub(super) fn event(at: Duration, process: Process, what: What) -> Event {
    Event { time: nanos(at), process, what }
}
