//! Plays the Redis servers for the real Rust client in the simulator.
//!
//! The client writes the Redis protocol to simulated sockets. `Servers` accepts its connections,
//! and passes each command to the simulator, which decides when a node runs it.

use redlatch_core::{Instant, NodeId, NodeSet, Reply};
use redlatch_node::internal::reservation;
use redlatch_node::{Nonce, Value};

use super::Bug;
use super::command::Command;
use super::connection::{Connection, Reaction, ReplyBugs};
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
    majority: usize,
    bugs: ReplyBugs,
    connections: Vec<Connection>,
    /// How many connections have been opened.
    opened_count: u32,
    pub(super) tokens: Tokens,
}

impl Servers {
    pub(super) fn new(majority: usize, bug: Option<Bug>) -> Self {
        Self { majority, bugs: ReplyBugs::new(bug), ..Self::default() }
    }

    /// Closes the connections that have no subscription, and have been idle for `MAX_IDLE`.
    pub(super) fn close_idle(&mut self, now: Instant) {
        self.connections.retain(|connection| !connection.has_timed_out(now));
    }

    /// Accepts new connections, and passes the client's commands to the simulator. Returns whether
    /// a socket was full, so that the client may have more to send.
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

    /// Handles a node's reply, and returns whether it reaches the client.
    pub(super) fn answer(&mut self, command: &Command, reply: &Reply) -> bool {
        let index =
            self.connections.iter().position(|connection| connection.number == command.connection);
        // The connection may have been closed since the command was sent.
        let Some(index) = index else { return false };
        let connection = &mut self.connections[index];

        match connection.pipeline.reaction_to(command, reply) {
            Reaction::Answer => connection.answer(command, reply, &mut self.bugs),
            Reaction::Ignore => false,
            Reaction::CloseConnection => {
                self.connections.remove(index);
                false
            }
        }
    }

    /// Returns `true` if the client knows that a majority of nodes will notify it.
    pub(super) fn is_subscribed(&self) -> bool {
        // Collect the nodes into a set, so that a node with several subscribed connections counts
        // only once towards the majority.
        let subscribed = self.connections.iter().filter(|connection| connection.is_subscribed);
        let nodes: NodeSet =
            subscribed.filter_map(|connection| NodeId::new(connection.node)).collect();
        nodes.len() >= self.majority
    }

    /// Publishes a node's notification on the client's subscribed connections to that node.
    pub(super) fn notify(&self, node: usize, nonce: &Nonce) {
        let Some(client_nonce) = self.tokens.client_nonce(nonce) else { return };
        // A node reserves the key by storing a token for the waiter. In hex, the first
        // `CLIENT_DIGITS` digits of this token name the client's channel, and the first
        // `NONCE_DIGITS` digits are the message.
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
