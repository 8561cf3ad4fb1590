//! Plays the Redis servers for the real Rust client in the simulator.
//!
//! The client writes the Redis protocol to simulated sockets. `Connections` parses each command,
//! and passes it to the simulator, which decides when a node runs it and when the reply arrives.
//! The reply is then written back to the socket.
//!
//! A *batch* is one script call that carries several commands. Its members travel one by one here,
//! so other commands can run between them, unlike on a real node.

use std::collections::VecDeque;
use std::time::Duration;

use redlatch_core::names::ALONE;
use redlatch_core::wire::batch;
use redlatch_core::{Instant, Op, Reply, Token};
use redlatch_node::{Node, Nonce, Value, no_listener, reservation, resp};

use super::encoding::{ACCEPTED, encode_in_batch, encode_reply};
use super::machine::{Machine, ServerEnd};
use super::tokens::Tokens;
use super::{Bug, Command, Kind};
use crate::system::Outbox;

/// An unrelated resource, whose releases only serve to fill batches. Nodes accept them all.
pub(super) const BYSTANDER: &str = "bystander";

/// The idle time after which a server closes a connection that has no subscription.
const MAX_IDLE: Duration = Duration::from_secs(60);
/// Every nth connection finds the node's script cache empty, as after a restart.
const NO_SCRIPTS_EVERY: u32 = 4;
/// Every nth connection accepts only [`NARROW_BYTES`] at a time, to test partial writes.
const NARROW_EVERY: u32 = 8;
const NARROW_BYTES: usize = 100;
/// The number of hexadecimal digits at the start of a token that identify its client.
const CLIENT_DIGITS: usize = 16;
const NONCE_DIGITS: usize = 32;

/// All connections of one client.
#[derive(Default)]
pub(super) struct Connections {
    /// How many nodes are a majority.
    majority: u32,
    bug: Option<Bug>,
    /// The latest answer to an acquire, for [`Bug::SwappedAnswers`].
    latest_acquire_answer: Option<Vec<u8>>,
    /// A planted bug: each command of a batch gets the answer to the one before it.
    pub(super) shifts_batches: bool,
    open: Vec<Connection>,
    /// How many connections have been opened.
    opened_count: u32,
    /// Whether the client got the latest answer.
    pub(super) got_answer: bool,
    pub(super) tokens: Tokens,
}

struct Connection {
    number: u32,
    node: usize,
    socket: ServerEnd,
    /// Bytes that are not a complete command yet.
    input: Vec<u8>,
    /// One entry for each unanswered command, oldest first.
    pending: VecDeque<Pending>,
    /// The sequence number of the oldest command in `pending`.
    oldest_pending: u32,
    is_subscribed: bool,
    used_at: Instant,
    /// Whether the node has the scripts of the client.
    has_scripts: bool,
    /// The answers so far to the commands of a batch.
    batch_answers: Vec<Value>,
}

/// A command that waits for the simulator's reply.
enum Pending {
    Single { prepared_answer: Vec<u8> },
    InBatch { is_last: bool },
}

/// A command as the client has sent it.
struct Parsed {
    kind: Kind,
    /// The answer to a command that changes no lock. It is empty for a lock command, whose answer
    /// depends on the node's reply.
    prepared_answer: Vec<u8>,
}

impl Connections {
    pub(super) fn new(majority: usize, bug: Option<Bug>) -> Self {
        Self { majority: majority as u32, bug, ..Self::default() }
    }

    /// Closes connections that the client has not used for a while.
    pub(super) fn close_idle(&mut self, now: Instant) {
        self.open.retain(|connection| {
            let idle = now.saturating_duration_since(connection.used_at);
            connection.is_subscribed || idle < MAX_IDLE
        });
    }

    /// Receives what the client has sent, and passes it on. Returns whether the client can send
    /// more now.
    pub(super) fn receive(
        &mut self,
        now: Instant,
        machine: &Machine,
        out: &mut Outbox<Command>,
    ) -> bool {
        for socket in machine.take_opened() {
            self.opened_count += 1;
            self.open.push(Connection::new(self.opened_count, socket, now));
        }

        let mut was_any_full = false;
        for connection in &mut self.open {
            was_any_full |= connection.read_socket(now);
            connection.forward_input(&mut self.tokens, out);
        }

        self.open.retain(|connection| !connection.socket.is_closed());
        was_any_full
    }

    /// Passes a node's reply to the client, or closes the connection if the node has failed.
    pub(super) fn answer(&mut self, command: &Command, reply: &Reply) {
        self.got_answer = false;
        let index = self.open.iter().position(|open| open.number == command.connection);
        let Some(index) = index else { return };
        let connection = &mut self.open[index];

        // A proxy has repeated the command, but the client expects only one answer.
        if command.number < connection.oldest_pending {
            return;
        }
        if connection.is_broken_by(command, reply) {
            self.open.remove(index);
            return;
        }

        // The simulator replies only to commands that were sent, so this one is the oldest.
        let Some(pending) = connection.pending.pop_front() else { return };
        connection.oldest_pending += 1;

        match pending {
            Pending::Single { prepared_answer } => {
                let answer = match command.kind {
                    Kind::Lock(op) => self.apply_bug(&op, encode_reply(command, &op, reply)),
                    Kind::Connect(_) => prepared_answer,
                };
                self.open[index].send_answer(&answer);
                self.got_answer = true;
            }
            Pending::InBatch { is_last } => {
                // `ALONE` tells the client to send the command again, outside of a batch.
                let answer = encode_in_batch(command, reply);
                self.got_answer = answer.is_some();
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

    fn send_batch_answers(&mut self, index: usize) {
        let connection = &mut self.open[index];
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
        for connection in &self.open {
            if connection.is_subscribed {
                node_bits |= 1 << connection.node;
            }
        }
        node_bits.count_ones() >= self.majority
    }

    /// Publishes a node's notification on the client's subscribed connections to that node.
    pub(super) fn notify(&self, node: usize, nonce: &Nonce) {
        let Some(client_nonce) = self.tokens.client_nonce(nonce) else { return };
        let hex = reservation(&client_nonce).to_hex();
        let channel = [b"redlatch:notify:", &hex[..CLIENT_DIGITS]].concat();
        let waiter = Value::Bytes(hex[..NONCE_DIGITS].to_vec());
        let message = Value::encode_push("message", &channel, &waiter);

        for connection in &self.open {
            if connection.node == node && connection.is_subscribed {
                connection.socket.send(&message);
            }
        }
    }
}

impl Connection {
    fn new(number: u32, socket: ServerEnd, now: Instant) -> Self {
        // The address of node 2 is `n2:6379`.
        let digits = socket.address().trim_start_matches('n').split(':').next();
        let node = digits.and_then(|digits| digits.parse().ok()).unwrap_or_default();

        Self {
            number,
            node,
            socket,
            input: Vec::new(),
            pending: VecDeque::new(),
            oldest_pending: 0,
            is_subscribed: false,
            used_at: now,
            has_scripts: !number.is_multiple_of(NO_SCRIPTS_EVERY),
            batch_answers: Vec::new(),
        }
    }

    /// Whether the client sees the connection close, instead of getting this reply.
    fn is_broken_by(&self, command: &Command, reply: &Reply) -> bool {
        // A connection cannot skip the answer to an earlier command.
        if command.number > self.oldest_pending {
            return true;
        }
        if *reply != Reply::Unknown {
            return false;
        }

        // To test both kinds of failure, every other script that fails alone answers with an error.
        // Otherwise the server has died or restarted.
        let is_in_batch = matches!(self.pending.front(), Some(Pending::InBatch { .. }));
        let is_single_script = matches!(command.kind, Kind::Lock(_)) && !is_in_batch;
        let answers_with_error = is_single_script && command.number.is_multiple_of(2);
        !answers_with_error
    }

    fn send_answer(&mut self, answer: &[u8]) {
        self.socket.send(answer);
        self.is_subscribed |= confirms_subscription(answer);
    }

    /// Moves the client's bytes to `input`. Returns whether the socket's buffer was full.
    fn read_socket(&mut self, now: Instant) -> bool {
        let is_narrow = self.number.is_multiple_of(NARROW_EVERY);
        let capacity = if is_narrow { NARROW_BYTES } else { usize::MAX };

        let received = self.socket.receive(capacity);
        if !received.is_empty() {
            self.used_at = now;
        }

        self.input.extend_from_slice(&received);
        received.len() == capacity
    }

    /// Passes all complete commands in `input` to the simulator.
    fn forward_input(&mut self, tokens: &mut Tokens, out: &mut Outbox<Command>) {
        let input = std::mem::take(&mut self.input);
        let mut rest = &input[..];
        while let Ok(Some(frame)) = resp::frame(&mut rest) {
            let args = resp::arguments(frame).unwrap_or_default();
            self.forward_command(&args, tokens, out);
        }
        self.input = rest.to_vec();
    }

    fn forward_command(&mut self, args: &[&[u8]], tokens: &mut Tokens, out: &mut Outbox<Command>) {
        // Redis caches a script that it gets in full.
        self.has_scripts |= matches!(args, [b"EVAL", ..]);

        let members = self.batch_members(args);
        if members.is_empty() {
            let Parsed { kind, prepared_answer } = self.parse(args, tokens);
            self.send_to_node(kind, Pending::Single { prepared_answer }, out);
            return;
        }

        for (index, member) in members.iter().enumerate() {
            let kind = self.parse(member, tokens).kind;
            let is_last = index + 1 == members.len();
            self.send_to_node(kind, Pending::InBatch { is_last }, out);
        }
    }

    /// Returns the arguments that each member of a batch would have alone. The list is empty if
    /// `args` is no batch, or if the node lacks the script to run one.
    fn batch_members<'a>(&self, args: &'a [&'a [u8]]) -> Vec<Vec<&'a [u8]>> {
        if !self.has_scripts {
            return Vec::new();
        }
        let Some(members) = batch::split(args) else { return Vec::new() };
        members.map(|member| member.alone().collect()).collect()
    }

    fn send_to_node(&mut self, kind: Kind, pending: Pending, out: &mut Outbox<Command>) {
        let connection = self.number;
        let number = self.oldest_pending + self.pending.len() as u32;
        self.pending.push_back(pending);

        let command =
            Command { connection, number, kind, time: None, is_corrected: false, standing: None };
        out.send(self.node, command);
    }

    fn parse(&self, args: &[&[u8]], tokens: &mut Tokens) -> Parsed {
        let prepared_answer = if let Some(answer) = self.fixed_answer(args) {
            answer
        } else if let Ok(redlatch_node::Command::Op { op, .. }) =
            redlatch_node::Command::parse(args)
        {
            let kind = Kind::Lock(tokens.translate_op(op));
            return Parsed { kind, prepared_answer: Vec::new() };
        } else {
            // An empty node can answer all other commands, such as a login.
            let mut empty_node = Node::new(self.node as u64 + 1);
            empty_node.execute(0, args, &mut no_listener).encode()
        };

        let latest_acquire = Token::new(tokens.latest().unwrap_or_default(), 0);
        Parsed { kind: Kind::Connect(latest_acquire), prepared_answer }
    }

    /// Returns the answer to a command that needs no node.
    fn fixed_answer(&self, args: &[&[u8]]) -> Option<Vec<u8>> {
        match args {
            [b"SUBSCRIBE", channel] => {
                let subscriptions = Value::Int(1);
                Some(Value::encode_push("subscribe", channel, &subscriptions))
            }
            [b"EVALSHA", ..] if !self.has_scripts => {
                Some(b"-NOSCRIPT No matching script. Please use EVAL.\r\n".to_vec())
            }
            [b"EVALSHA" | b"EVAL", _script, _key_count, key, ..]
                if *key == BYSTANDER.as_bytes() =>
            {
                Some(Value::ints([ACCEPTED]).encode())
            }
            _ => None,
        }
    }
}

/// Whether this answers `SUBSCRIBE`. No other answer names the channel.
fn confirms_subscription(answer: &[u8]) -> bool {
    let channel = b":notify:";
    answer.windows(channel.len()).any(|part| part == channel)
}
