//! Plays the Redis servers for the real Rust client in the simulator.
//!
//! The client writes the Redis protocol to simulated sockets. `Servers` accepts its connections,
//! and passes each command to the simulator, which decides when a node runs it. The simulator's
//! *reply* is then encoded as an *answer*: the bytes that Redis would send.
//!
//! A *batch* is one script call that carries several commands, and gets one array of answers.

use redlatch_core::names::ALONE;
use redlatch_core::{Instant, Op, Reply};
use redlatch_node::{Nonce, Value, reservation};

use super::Bug;
use super::command::{Command, Kind};
use super::connection::{Connection, Pending};
use super::encoding::{encode_in_batch, encode_reply};
use super::machine::Machine;
use super::tokens::Tokens;
use crate::system::Outbox;

/// The number of hexadecimal digits at the start of a token that identify its client.
const CLIENT_DIGITS: usize = 16;
/// The number of digits at the start of a token that identify its acquire.
const NONCE_DIGITS: usize = 32;

/// The servers' side of all connections of one client.
#[derive(Default)]
pub(super) struct Servers {
    /// How many nodes are a majority.
    majority: u32,
    bug: Option<Bug>,
    /// The latest answer to an acquire, for [`Bug::SwappedAnswers`].
    latest_acquire_answer: Option<Vec<u8>>,
    /// A planted bug: each command of a batch gets the answer to the one before it.
    pub(super) shifts_batches: bool,
    connections: Vec<Connection>,
    /// How many connections have been opened.
    opened_count: u32,
    /// Whether the simulator's latest reply was passed on to the client.
    pub(super) was_reply_delivered: bool,
    pub(super) tokens: Tokens,
}

impl Servers {
    pub(super) fn new(majority: usize, bug: Option<Bug>) -> Self {
        Self { majority: majority as u32, bug, ..Self::default() }
    }

    /// Closes connections that the client has not used for a while.
    pub(super) fn close_idle(&mut self, now: Instant) {
        self.connections.retain(|connection| !connection.has_timed_out(now));
    }

    /// Receives what the client has sent, and passes it on. Returns whether a socket was full, so
    /// that the client may have more to send.
    pub(super) fn receive(
        &mut self,
        now: Instant,
        machine: &Machine,
        out: &mut Outbox<Command>,
    ) -> bool {
        for socket in machine.take_opened() {
            self.opened_count += 1;
            self.connections.push(Connection::new(self.opened_count, socket, now));
        }

        let mut was_any_full = false;
        for connection in &mut self.connections {
            was_any_full |= connection.read_socket(now);
            connection.forward_input(&mut self.tokens, out);
        }

        self.connections.retain(|connection| !connection.socket.is_closed());
        was_any_full
    }

    /// Passes a node's reply to the client, or closes the connection if the node has failed or an
    /// earlier reply is missing.
    pub(super) fn answer(&mut self, command: &Command, reply: &Reply) {
        self.was_reply_delivered = false;
        let index =
            self.connections.iter().position(|connection| connection.number == command.connection);
        let Some(index) = index else { return };
        let connection = &self.connections[index];

        // A proxy has repeated the command, but the client expects only one answer.
        if connection.has_answered(command) {
            return;
        }
        if connection.is_broken_by(command, reply) {
            self.connections.remove(index);
            return;
        }

        // The two checks have ruled out earlier and later commands, so this is the oldest pending.
        self.answer_oldest_pending(index, command, reply);
    }

    /// Answers `command`, which is next in line on the connection at `index`.
    fn answer_oldest_pending(&mut self, index: usize, command: &Command, reply: &Reply) {
        let connection = &mut self.connections[index];
        let Some(pending) = connection.take_oldest_pending() else { return };

        match pending {
            Pending::Lock => {
                let Kind::Lock(op) = command.kind else { return };
                let answer = self.apply_bug(&op, encode_reply(command, &op, reply));
                self.connections[index].send_answer(&answer);
                self.was_reply_delivered = true;
            }
            Pending::Other { answer } => {
                connection.send_answer(&answer);
                self.was_reply_delivered = true;
            }
            Pending::InBatch { is_last } => {
                // `ALONE` tells the client to send the command again, outside of a batch.
                let answer = encode_in_batch(command, reply);
                self.was_reply_delivered = answer.is_some();
                connection.batch_answers.push(answer.unwrap_or(Value::Int(ALONE)));
                if is_last {
                    self.send_batch_answers(index);
                }
            }
        }
    }

    /// Returns `answer`, unless the planted bug swaps it for that of the previous acquire.
    fn apply_bug(&mut self, op: &Op, answer: Vec<u8>) -> Vec<u8> {
        if self.bug != Some(Bug::SwappedAnswers) || !matches!(op, Op::Acquire { .. }) {
            return answer;
        }

        let previous = self.latest_acquire_answer.replace(answer.clone());
        previous.unwrap_or(answer)
    }

    /// Sends the collected answers of a batch as one array, on the connection at `index`.
    fn send_batch_answers(&mut self, index: usize) {
        let connection = &mut self.connections[index];
        let mut answers = std::mem::take(&mut connection.batch_answers);
        if self.shifts_batches {
            answers.rotate_right(1);
        }
        connection.socket.send(&Value::Array(answers).encode());
    }

    /// Whether the client knows that a majority of nodes will notify it.
    pub(super) fn is_subscribed(&self) -> bool {
        // A node counts once, even if it has several connections.
        let mut node_bits = 0_u8;
        for connection in &self.connections {
            if connection.is_subscribed {
                node_bits |= 1 << connection.node;
            }
        }
        node_bits.count_ones() >= self.majority
    }

    /// Publishes a node's notification on the client's subscribed connections to that node.
    pub(super) fn notify(&self, node: usize, nonce: &Nonce) {
        let Some(client_nonce) = self.tokens.client_nonce(nonce) else { return };
        // A node reserves the key for the waiter with a token. The start of that token names the
        // client's channel, and a longer part of it is the message.
        let hex = reservation(&client_nonce).to_hex();
        let channel = [b"redlatch:notify:", &hex[..CLIENT_DIGITS]].concat();
        let waiter = Value::Bytes(hex[..NONCE_DIGITS].to_vec());
        let message = Value::encode_push("message", &channel, &waiter);

        for connection in &self.connections {
            if connection.node == node && connection.is_subscribed {
                connection.socket.send(&message);
            }
        }
    }
}
