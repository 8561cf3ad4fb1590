//! One connection between the real Rust client and a simulated Redis server.
//!
//! `Connection` splits the client's bytes into commands, and passes them to the simulator. Each
//! command waits in a `Pipeline` for the simulator's reply, which is then encoded as the RESP bytes
//! that Redis would send. Identifiers call these bytes an `answer`.
//!
//! The members of a batch travel one by one here, so other commands can run between them, unlike on
//! a real node.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::time::Duration;

use redlatch_core::internal::names::ALONE;
use redlatch_core::internal::wire::batch;
use redlatch_core::{Instant, Op, Reply, Token};
use redlatch_node::Value;
use redlatch_node::internal::resp;

use super::Bug;
use super::command::{Command, Decoded, Kind, ScriptCache, decode, encode_in_batch, encode_reply};
use super::machine::ServerEnd;
use super::tokens::Tokens;
use crate::system::Outbox;

/// The idle time after which a server closes a connection that has no subscription.
const MAX_IDLE: Duration = Duration::from_mins(1);
/// Every nth connection finds the node's script cache empty, as after a restart.
const NO_SCRIPTS_EVERY: u32 = 4;
/// Every nth connection accepts only [`NARROW_BYTES`] at a time, to test partial writes.
const NARROW_EVERY: u32 = 8;
const NARROW_BYTES: usize = 100;

/// The server's side of a connection.
pub(super) struct Connection {
    /// The connection's number. A client's connections are numbered from 1.
    pub(super) number: u32,
    pub(super) node: usize,
    pub(super) socket: ServerEnd,
    /// Bytes that are not a complete command yet.
    input: Vec<u8>,
    pub(super) pipeline: Pipeline,
    pub(super) is_subscribed: bool,
    used_at: Instant,
    scripts: ScriptCache,
    /// The RESP values collected so far for the current batch, one for each of its commands.
    batch_answers: Vec<Value>,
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
            pipeline: Pipeline::default(),
            is_subscribed: false,
            used_at: now,
            scripts: if has_no_scripts { ScriptCache::Empty } else { ScriptCache::Loaded },
            batch_answers: Vec::new(),
        }
    }

    /// Returns `true` if the server closes the connection for being idle.
    pub(super) fn has_timed_out(&self, now: Instant) -> bool {
        let idle = now.saturating_duration_since(self.used_at);
        !self.is_subscribed && idle >= MAX_IDLE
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
        // Redis caches a script when it receives the source.
        if matches!(args, [b"EVAL", ..]) {
            self.scripts = ScriptCache::Loaded;
        }

        match self.split_batch(args) {
            Some(members) => self.forward_batch(&members, tokens, out),
            None => self.forward_single(args, tokens, out),
        }
    }

    /// If `args` is a batch that the node can run, returns the arguments of each of its members.
    fn split_batch<'a>(&self, args: &'a [&'a [u8]]) -> Option<Vec<Vec<&'a [u8]>>> {
        // Don't split the batch if the node lacks the script: the whole call gets a single
        // `NOSCRIPT` error.
        if self.scripts == ScriptCache::Empty {
            return None;
        }
        let members: Vec<Vec<_>> =
            batch::split(args)?.map(|member| member.alone().collect()).collect();
        if members.is_empty() { None } else { Some(members) }
    }

    fn forward_single(&mut self, args: &[&[u8]], tokens: &mut Tokens, out: &mut Outbox<Command>) {
        let decoded = decode(args, self.node, self.scripts);
        let kind = translate(&decoded, tokens);
        let pending = match decoded {
            Decoded::Lock(_) => Pending::Lock,
            Decoded::Other { answer } => Pending::Other { answer },
        };
        self.send_to_node(kind, pending, out);
    }

    fn forward_batch(
        &mut self,
        members: &[Vec<&[u8]>],
        tokens: &mut Tokens,
        out: &mut Outbox<Command>,
    ) {
        for (index, member) in members.iter().enumerate() {
            let decoded = decode(member, self.node, self.scripts);
            let kind = translate(&decoded, tokens);
            let is_last = index + 1 == members.len();
            self.send_to_node(kind, Pending::InBatch { is_last }, out);
        }
    }

    /// Queues a command for its reply, and hands it to the simulator's network.
    fn send_to_node(&mut self, kind: Kind, pending: Pending, out: &mut Outbox<Command>) {
        let sequence_number = self.pipeline.push(pending);
        out.send(self.node, Command::new(self.number, sequence_number, kind));
    }

    /// Sends the RESP bytes for `command`, which must be the oldest in the pipeline. Returns
    /// `false` if they do not convey `reply`, as when the client is told to resend the command
    /// outside of its batch.
    pub(super) fn answer(
        &mut self,
        command: &Command,
        reply: &Reply,
        bugs: &mut ReplyBugs,
    ) -> bool {
        let Some(pending) = self.pipeline.pop() else { return false };

        match pending {
            Pending::Lock => {
                let Kind::Lock(op) = command.kind else { return false };
                let answer = bugs.distort_answer(&op, encode_reply(command, &op, reply));
                self.send_answer(&answer);
                true
            }
            Pending::Other { answer } => {
                self.send_answer(&answer);
                true
            }
            Pending::InBatch { is_last } => {
                let answer = encode_in_batch(command, reply);
                let fits_in_batch = answer.is_some();
                // `ALONE` tells the client to send the command again, outside of a batch.
                self.batch_answers.push(answer.unwrap_or(Value::Int(ALONE)));
                if is_last {
                    self.send_batch_answers(bugs);
                }
                fits_in_batch
            }
        }
    }

    fn send_answer(&mut self, answer: &[u8]) {
        self.socket.send(answer);
        self.is_subscribed |= confirms_subscription(answer);
    }

    fn send_batch_answers(&mut self, bugs: &ReplyBugs) {
        let mut answers = std::mem::take(&mut self.batch_answers);
        bugs.distort_batch(&mut answers);
        self.socket.send(&Value::Array(answers).encode());
    }
}

/// Converts a decoded command to its `Kind`, with the simulator's token for the command's acquire.
fn translate(command: &Decoded, tokens: &mut Tokens) -> Kind {
    match command {
        Decoded::Lock(op) => Kind::Lock(tokens.translate_op(*op)),
        Decoded::Other { .. } => {
            // The command has no token, but the simulator needs one for each request. Build it from
            // the latest acquire's nonce and the attempt number 0, which means "no attempt".
            // `Connect` stands for any command that changes no lock.
            let latest_acquire = tokens.latest().unwrap_or_default();
            Kind::Connect(Token::new(latest_acquire, 0))
        }
    }
}

/// Returns `true` if the RESP bytes in `answer` confirm a `SUBSCRIBE`. The bytes for other commands
/// never contain the channel's name.
fn confirms_subscription(answer: &[u8]) -> bool {
    let channel = b":notify:";
    answer.windows(channel.len()).any(|part| part == channel)
}

/// The in-flight commands of one connection.
///
/// Redis replies to each command once, and in order. But the simulator can repeat a reply, lose it,
/// or report that the command has failed. `Pipeline` numbers the commands, and decides what the
/// client would see on a real connection in each case.
#[derive(Default)]
pub(super) struct Pipeline {
    /// One entry for each in-flight command, oldest first.
    pending: VecDeque<Pending>,
    /// The sequence number of the first command in `pending`.
    next_to_answer: u32,
}

/// A command that waits for the simulator's reply.
enum Pending {
    /// A command that acts on the lock. The client gets the simulator's reply, encoded as RESP
    /// bytes.
    Lock,
    /// Any other command. Its RESP bytes are already known, and are stored in `answer`. The
    /// simulator's reply only decides when the client gets them.
    Other { answer: Vec<u8> },
    /// A command in a batch. The client gets the RESP bytes for the whole batch at once, when the
    /// simulator has replied to its last command.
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
    fn push(&mut self, command: Pending) -> u32 {
        let sequence_number = self.next_to_answer + self.pending.len() as u32;
        self.pending.push_back(command);
        sequence_number
    }

    /// Removes the oldest command.
    fn pop(&mut self) -> Option<Pending> {
        let oldest = self.pending.pop_front()?;
        self.next_to_answer += 1;
        Some(oldest)
    }

    pub(super) fn reaction_to(&self, command: &Command, reply: &Reply) -> Reaction {
        let has_failed = *reply == Reply::Unknown;

        match command.number.cmp(&self.next_to_answer) {
            // A proxy has repeated the command, but the client expects its RESP bytes only once.
            Ordering::Less => Reaction::Ignore,
            // The reply to an earlier command is missing. Redis replies in order, so the connection
            // cannot skip that command.
            Ordering::Greater => Reaction::CloseConnection,
            Ordering::Equal if has_failed => self.reaction_to_failure(command),
            Ordering::Equal => Reaction::Answer,
        }
    }

    /// Decides how the server reacts to a failed command.
    ///
    /// A failure normally means that the server has died or restarted, so the connection is closed.
    /// To test error replies too, half of the lock commands outside of batches get an error
    /// instead.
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

/// Planted bugs that make the client match replies to the wrong commands.
///
/// The client has no switches for bugs, so the simulated servers send the wrong command's RESP
/// bytes instead.
#[derive(Default)]
pub(super) struct ReplyBugs {
    bug: Option<Bug>,
    latest_acquire_answer: Option<Vec<u8>>,
}

impl ReplyBugs {
    pub(super) fn new(bug: Option<Bug>) -> Self {
        Self { bug, latest_acquire_answer: None }
    }

    /// Returns the RESP bytes that the client gets for `op`. `answer` holds the correct bytes.
    fn distort_answer(&mut self, op: &Op, answer: Vec<u8>) -> Vec<u8> {
        if self.bug == Some(Bug::SwappedReplies) && op.takes_key() {
            let previous = self.latest_acquire_answer.replace(answer.clone());
            return previous.unwrap_or(answer);
        }
        answer
    }

    fn distort_batch(&self, answers: &mut [Value]) {
        if self.bug == Some(Bug::ShiftedBatches) {
            answers.rotate_right(1);
        }
    }
}
