//! The servers' ends of a client's connections. They speak the Redis protocol with the client, and
//! pass each command to the simulator, which decides when it arrives and when its answer does.

use std::collections::VecDeque;
use std::time::Duration;

use redlatch_core::names::{ALONE, JOIN, TURN};
use redlatch_core::wire::batch;
use redlatch_core::{Instant, Op, Reply, Standing, Token};
use redlatch_node::{Node, Nonce, Value, encode, no_listener, reservation, resp};

use super::machine::{self, Machine};
use super::{Bug, Command, Kind};
use crate::system::Outbox;

/// A resource that the simulator does not know. Nodes accept each release of it.
pub(super) const BYSTANDER: &str = "bystander";

/// After so long without a command, a server closes a connection, unless the client has subscribed
/// on it.
const MAX_IDLE: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Connections {
    /// How many nodes are a majority.
    majority: u32,
    bug: Option<Bug>,
    /// The latest answer to an acquire, for [`Bug::SwappedAnswers`].
    latest: Option<Vec<u8>>,
    /// A planted bug: each command of a batch gets the answer to the one before it.
    pub(super) shifts_batches: bool,
    open: Vec<Connection>,
    /// How many connections have been opened.
    count: u32,
    /// Whether the client got the latest answer.
    pub(super) got_answer: bool,
    pub(super) tokens: Tokens,
}

struct Connection {
    number: u32,
    node: usize,
    client: machine::Connection,
    /// Bytes that are not a complete command yet.
    input: Vec<u8>,
    /// Commands whose answers the client has not got.
    pending: VecDeque<Answer>,
    /// The number of the first of them.
    first: u32,
    is_subscribed: bool,
    used_at: Instant,
    /// Whether the node has the scripts of the client.
    has_scripts: bool,
    /// The answers so far to the commands of a batch.
    batch: Vec<Value>,
}

/// The answer that the client gets for a command.
enum Answer {
    /// The reply of the node, or else these bytes if the command changes no lock.
    Own(Vec<u8>),
    /// A part of the answer to a batch. Its commands travel one by one, so more can come between
    /// them than on a real node.
    InBatch { is_last: bool },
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
        for client in machine.take_opened() {
            let node = client.address().trim_start_matches('n').split(':').next();
            let node = node.and_then(|number| number.parse().ok()).unwrap_or_default();
            self.count += 1;
            self.open.push(Connection {
                number: self.count,
                node,
                client,
                input: Vec::new(),
                pending: VecDeque::new(),
                first: 0,
                is_subscribed: false,
                used_at: now,
                // Now and then a node has been restarted, or was never used.
                has_scripts: !self.count.is_multiple_of(4),
                batch: Vec::new(),
            });
        }
        let mut was_full = false;
        for connection in &mut self.open {
            // Some take a few bytes at a time.
            let room = if connection.number % 8 == 0 { 100 } else { usize::MAX };
            let received = connection.client.receive(room);
            was_full |= received.len() == room;
            if !received.is_empty() {
                connection.used_at = now;
            }
            connection.input.extend(received);
            connection.forward(&mut self.tokens, out);
        }
        self.open.retain(|connection| !connection.client.is_closed());
        was_full
    }

    /// Takes the answer of a node.
    pub(super) fn answer(&mut self, command: &Command, reply: &Reply) {
        self.got_answer = false;
        let index = self.open.iter().position(|it| it.number == command.connection);
        let Some(index) = index else { return };
        let connection = &mut self.open[index];
        if command.number < connection.first {
            // A proxy has repeated the command.
            return;
        }
        let own = match connection.pending.front() {
            Some(Answer::Own(bytes)) => bytes.clone(),
            Some(&Answer::InBatch { is_last }) => {
                return self.answer_in_batch(index, command, reply, is_last);
            }
            None => Vec::new(),
        };
        let is_stopped = matches!(command.kind, Kind::Lock(_)) && command.number.is_multiple_of(2);
        let answer = match (command.kind, reply) {
            (_, Reply::Unknown) if is_stopped => b"-ERR the script was stopped\r\n".to_vec(),
            (Kind::Lock(op), reply) => {
                let tells_time = command.is_corrected || matches!(reply, Reply::Rejected { .. });
                let plain = || encode(&op, reply, command.time.filter(|_| tells_time));
                command.standing.map_or_else(plain, encode_standing).encode()
            }
            (Kind::Connect(_), _) => own,
        };
        // A server that stops or restarts loses its connections.
        let is_closed = *reply == Reply::Unknown && !is_stopped;
        if is_closed || command.number > connection.first {
            return drop(self.open.remove(index));
        }
        let answer = match (self.bug, command.kind) {
            (Some(Bug::SwappedAnswers), Kind::Lock(Op::Acquire { .. })) => {
                self.latest.replace(answer.clone()).unwrap_or(answer)
            }
            _ => answer,
        };
        connection.client.send(&answer);
        // Only the answer to `SUBSCRIBE` names the channel.
        connection.is_subscribed |= answer.windows(8).any(|part| part == b":notify:");
        connection.pending.pop_front();
        connection.first += 1;
        self.got_answer = true;
    }

    fn answer_in_batch(&mut self, index: usize, command: &Command, reply: &Reply, is_last: bool) {
        let connection = &mut self.open[index];
        if *reply == Reply::Unknown || command.number > connection.first {
            return drop(self.open.remove(index));
        }
        let answer = match (command.kind, reply) {
            (Kind::Lock(op @ Op::Acquire { .. }), Reply::Rejected { .. }) => {
                Some(encode(&op, reply, command.time))
            }
            // The simulated node has also run an unusual command, so it gets that one twice.
            (Kind::Lock(_), _) if command.is_corrected => None,
            (Kind::Lock(op), _) => [1, 0]
                .into_iter()
                .find(|it| batch::decode(&op, *it) == Some(*reply))
                .map(Value::Int),
            (Kind::Connect(_), _) => Some(Value::Int(1)),
        };
        self.got_answer = answer.is_some();
        connection.batch.push(answer.unwrap_or(Value::Int(ALONE)));
        if is_last {
            let mut answers = std::mem::take(&mut connection.batch);
            answers.rotate_right(self.shifts_batches.into());
            connection.client.send(&Value::Array(answers).encode());
        }
        connection.pending.pop_front();
        connection.first += 1;
    }

    /// Whether the client knows that a majority of nodes will notify it.
    pub(super) fn is_subscribed(&self) -> bool {
        let subscribed = self.open.iter().filter(|connection| connection.is_subscribed);
        let nodes = subscribed.fold(0_u8, |nodes, connection| nodes | 1 << connection.node);
        nodes.count_ones() >= self.majority
    }

    /// Takes a notification of a node.
    pub(super) fn notify(&self, node: usize, nonce: &Nonce) {
        let Some(own) = self.tokens.own(nonce) else { return };
        let hex = reservation(&own).to_hex();
        let channel = [b"redlatch:notify:", &hex[..16]].concat();
        let message = Value::encode_push("message", &channel, &Value::Bytes(hex[..32].to_vec()));
        for connection in &self.open {
            if connection.node == node && connection.is_subscribed {
                connection.client.send(&message);
            }
        }
    }
}

impl Connection {
    /// Passes all complete commands on.
    fn forward(&mut self, tokens: &mut Tokens, out: &mut Outbox<Command>) {
        let input = std::mem::take(&mut self.input);
        let mut rest = &input[..];
        while let Ok(Some(frame)) = resp::frame(&mut rest) {
            let args = resp::arguments(frame).unwrap_or_default();
            self.has_scripts |= args.first() == Some(&&b"EVAL"[..]);
            let members = batch::split(&args).filter(|_| self.has_scripts);
            let mut members = members.into_iter().flatten().peekable();
            if members.peek().is_none() {
                let (kind, answer) = self.understand(&args, tokens);
                self.send(kind, Answer::Own(answer), out);
            }
            while let Some(member) = members.next() {
                let (kind, _) = self.understand(&member.alone().collect::<Vec<_>>(), tokens);
                self.send(kind, Answer::InBatch { is_last: members.peek().is_none() }, out);
            }
        }
        self.input = rest.to_vec();
    }

    fn send(&mut self, kind: Kind, answer: Answer, out: &mut Outbox<Command>) {
        let (connection, number) = (self.number, self.first + self.pending.len() as u32);
        self.pending.push_back(answer);
        let command =
            Command { connection, number, kind, time: None, is_corrected: false, standing: None };
        out.send(self.node, command);
    }

    /// Returns what to ask the node, and the answer if that changes no lock.
    fn understand(&mut self, args: &[&[u8]], tokens: &mut Tokens) -> (Kind, Vec<u8>) {
        let other = Kind::Connect(Token::new(tokens.latest().unwrap_or_default(), 0));
        match args {
            [b"SUBSCRIBE", channel] => {
                return (other, Value::encode_push("subscribe", channel, &Value::Int(1)));
            }
            [b"EVALSHA", ..] if !self.has_scripts => {
                return (other, b"-NOSCRIPT No matching script. Please use EVAL.\r\n".to_vec());
            }
            [b"EVALSHA" | b"EVAL", _, _, key, ..] if *key == BYSTANDER.as_bytes() => {
                return (other, Value::ints([1]).encode());
            }
            _ => {}
        }
        match redlatch_node::Command::parse(args) {
            Ok(redlatch_node::Command::Op { op, .. }) => {
                (Kind::Lock(tokens.translate_op(op)), Vec::new())
            }
            Ok(_) | Err(_) => {
                let mut node = Node::new(self.node as u64 + 1);
                (other, node.execute(0, args, &mut no_listener).encode())
            }
        }
    }
}

/// Returns the answer of a script to a poller.
fn encode_standing(standing: Standing) -> Value {
    let (place, left) = if let Standing::Behind { ahead, remaining } = standing {
        (ahead.into(), remaining.map_or(-1, |left| left.as_millis() as i64))
    } else {
        (if standing == Standing::Turn { TURN } else { JOIN }, -1)
    };
    Value::Array([1, place, left].map(Value::Int).into())
}

/// Maps the client's tokens to those of the harness, which name the client and its acquire.
#[derive(Default)]
pub(super) struct Tokens {
    /// Of each acquire of this process: the harness's nonce, and that of the client as soon as it
    /// is known.
    nonces: Vec<(Nonce, Option<Nonce>)>,
}

impl Tokens {
    /// Adds an acquire. Returns its number.
    pub(super) fn add(&mut self, nonce: Nonce) -> u64 {
        self.nonces.push((nonce, None));
        self.nonces.len() as u64 - 1
    }

    /// The harness's nonce of the latest acquire.
    pub(super) fn latest(&self) -> Option<Nonce> {
        self.nonces.last().map(|(nonce, _)| *nonce)
    }

    /// The client's nonce of an acquire.
    fn own(&self, nonce: &Nonce) -> Option<Nonce> {
        self.nonces.iter().rev().find(|(theirs, _)| theirs == nonce)?.1
    }

    /// Returns the harness's token for a token of the client.
    pub(super) fn translate(&self, token: &Token) -> Option<Token> {
        let (nonce, _) = self.nonces.get(number_in(&token.nonce()))?;
        Some(Token::new(*nonce, token.attempt()))
    }

    fn translate_op(&mut self, mut op: Op) -> Op {
        let (Op::Acquire { token, .. }
        | Op::Seal { token, .. }
        | Op::Extend { token, .. }
        | Op::Release { token, .. }) = &mut op;
        if let Some((nonce, known)) = self.nonces.get_mut(number_in(&token.nonce())) {
            *known = Some(token.nonce());
            *token = Token::new(*nonce, token.attempt());
        }
        op
    }
}

/// The number of an acquire, which is the random part of the client's nonce.
fn number_in(nonce: &Nonce) -> usize {
    nonce[11..].iter().fold(0, |number, byte| number << 8 | usize::from(*byte))
}
