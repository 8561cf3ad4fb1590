//! One connection between the real Rust client and a simulated Redis server.
//!
//! `Connection` splits the client's bytes into commands, numbers them, and passes them to the
//! simulator. Redis answers in order, so each command waits in a queue for the simulator's reply.
//!
//! A *batch* is one script call that carries several commands. Its members travel one by one here,
//! so other commands can run between them, unlike on a real node.

use std::collections::VecDeque;
use std::time::Duration;

use redlatch_core::wire::batch;
use redlatch_core::{Instant, Reply, Token};
use redlatch_node::{Value, resp};

use super::command::{Command, Kind};
use super::decoding::{Decoded, ScriptCache, decode};
use super::machine::ServerEnd;
use super::tokens::Tokens;
use crate::system::Outbox;

/// The idle time after which a server closes a connection that has no subscription.
const MAX_IDLE: Duration = Duration::from_secs(60);
/// Every nth connection finds the node's script cache empty, as after a restart.
const NO_SCRIPTS_EVERY: u32 = 4;
/// Every nth connection accepts only [`NARROW_BYTES`] at a time, to test partial writes.
const NARROW_EVERY: u32 = 8;
const NARROW_BYTES: usize = 100;

/// The server's side of a connection.
pub(super) struct Connection {
    /// Counts the client's connections, from 1. `Command::number` counts within a connection.
    pub(super) number: u32,
    pub(super) node: usize,
    pub(super) socket: ServerEnd,
    /// Bytes that are not a complete command yet.
    input: Vec<u8>,
    /// One entry for each unanswered command, oldest first.
    pending: VecDeque<Pending>,
    /// The sequence number of the oldest command in `pending`.
    oldest_pending: u32,
    pub(super) is_subscribed: bool,
    used_at: Instant,
    scripts: ScriptCache,
    /// The answers so far to the commands of a batch.
    pub(super) batch_answers: Vec<Value>,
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

impl Connection {
    pub(super) fn new(number: u32, socket: ServerEnd, now: Instant) -> Self {
        // The address of node 2 is `n2:6379`.
        let digits = socket.address().trim_start_matches('n').split(':').next();
        let node = digits.and_then(|digits| digits.parse().ok()).unwrap_or_default();
        let has_no_scripts = number.is_multiple_of(NO_SCRIPTS_EVERY);

        Self {
            number,
            node,
            socket,
            input: Vec::new(),
            pending: VecDeque::new(),
            oldest_pending: 0,
            is_subscribed: false,
            used_at: now,
            scripts: if has_no_scripts { ScriptCache::Empty } else { ScriptCache::Loaded },
            batch_answers: Vec::new(),
        }
    }

    /// Whether the server closes the connection for being idle.
    pub(super) fn has_timed_out(&self, now: Instant) -> bool {
        let idle = now.saturating_duration_since(self.used_at);
        !self.is_subscribed && idle >= MAX_IDLE
    }

    pub(super) const fn has_answered(&self, command: &Command) -> bool {
        command.number < self.oldest_pending
    }

    pub(super) fn take_oldest_pending(&mut self) -> Option<Pending> {
        let pending = self.pending.pop_front()?;
        self.oldest_pending += 1;
        Some(pending)
    }

    /// Whether the client sees the connection close, instead of getting this reply.
    pub(super) fn is_broken_by(&self, command: &Command, reply: &Reply) -> bool {
        // A connection cannot skip the answer to an earlier command.
        if command.number > self.oldest_pending {
            return true;
        }
        if *reply != Reply::Unknown {
            return false;
        }

        // The command has failed, which normally means that the server has died or restarted. To
        // test errors too, half of the lock commands outside of batches get an error instead.
        let is_in_batch = matches!(self.pending.front(), Some(Pending::InBatch { .. }));
        let is_single_script = matches!(command.kind, Kind::Lock(_)) && !is_in_batch;
        let answers_with_error = is_single_script && command.number.is_multiple_of(2);
        !answers_with_error
    }

    /// Sends an answer to the client, and notes if it confirms a subscription.
    pub(super) fn send_answer(&mut self, answer: &[u8]) {
        self.socket.send(answer);
        self.is_subscribed |= confirms_subscription(answer);
    }

    /// Moves the client's bytes to `input`. Returns whether the socket's buffer was full.
    pub(super) fn read_socket(&mut self, now: Instant) -> bool {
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
    pub(super) fn forward_input(&mut self, tokens: &mut Tokens, out: &mut Outbox<Command>) {
        let input = std::mem::take(&mut self.input);
        let mut rest = &input[..];
        while let Ok(Some(frame)) = resp::frame(&mut rest) {
            let args = resp::arguments(frame).unwrap_or_default();
            self.forward_command(&args, tokens, out);
        }
        self.input = rest.to_vec();
    }

    /// Passes one Redis command to the simulator; for a batch, each of its members.
    fn forward_command(&mut self, args: &[&[u8]], tokens: &mut Tokens, out: &mut Outbox<Command>) {
        // Redis caches a script that it gets in full.
        if matches!(args, [b"EVAL", ..]) {
            self.scripts = ScriptCache::Loaded;
        }

        let members = self.batch_members(args);
        if members.is_empty() {
            let decoded = decode(args, self.node, self.scripts);
            let kind = translate(&decoded, tokens);
            let pending = match decoded {
                Decoded::Lock(_) => Pending::Lock,
                Decoded::Other { answer } => Pending::Other { answer },
            };
            self.send_to_node(kind, pending, out);
            return;
        }

        for (index, member) in members.iter().enumerate() {
            let decoded = decode(member, self.node, self.scripts);
            let kind = translate(&decoded, tokens);
            let is_last = index + 1 == members.len();
            self.send_to_node(kind, Pending::InBatch { is_last }, out);
        }
    }

    /// Returns the arguments that each member of a batch would have alone. The list is empty if
    /// `args` is no batch, or if the node lacks the script, so that the whole call gets `NOSCRIPT`.
    fn batch_members<'a>(&self, args: &'a [&'a [u8]]) -> Vec<Vec<&'a [u8]>> {
        if self.scripts == ScriptCache::Empty {
            return Vec::new();
        }
        let Some(members) = batch::split(args) else { return Vec::new() };
        members.map(|member| member.alone().collect()).collect()
    }

    /// Numbers a command, queues it for its reply, and hands it to the simulator's network.
    fn send_to_node(&mut self, kind: Kind, pending: Pending, out: &mut Outbox<Command>) {
        let sequence_number = self.oldest_pending + self.pending.len() as u32;
        self.pending.push_back(pending);
        out.send(self.node, Command::new(self.number, sequence_number, kind));
    }
}

/// Gives a command the token by which the simulator knows its acquire.
fn translate(command: &Decoded, tokens: &mut Tokens) -> Kind {
    match command {
        Decoded::Lock(op) => Kind::Lock(tokens.translate_op(*op)),
        Decoded::Other { .. } => {
            // The command has no token of its own, but the simulator needs one for each request.
            // `Connect` stands for any command that changes no lock, and 0 for no attempt.
            let latest_acquire = tokens.latest().unwrap_or_default();
            Kind::Connect(Token::new(latest_acquire, 0))
        }
    }
}

/// Whether this answers `SUBSCRIBE`. No other answer names the channel.
fn confirms_subscription(answer: &[u8]) -> bool {
    let channel = b":notify:";
    answer.windows(channel.len()).any(|part| part == channel)
}
