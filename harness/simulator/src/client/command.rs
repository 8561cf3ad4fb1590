//! Decodes the real Rust client's commands for the simulator's network, and encodes the replies as
//! Redlatch's scripts on a real Redis would return them.
//!
//! The simulator's replies have no room for details such as the node's time. A node therefore
//! writes these details into the [`Command`], which comes back with the reply. The client receives
//! RESP bytes that are encoded from both the reply and the `Command`.
//!
//! Simulated nodes know only the operations on a lock. Other commands, such as authentication or a
//! subscription, do not depend on a node's state, so their RESP bytes are computed here.

use redlatch_core::internal::names::{JOIN, TURN};
use redlatch_core::internal::wire::batch;
use redlatch_core::{Op, Reply, Standing, Token};
use redlatch_node::internal::{correct_proposal, encode};
use redlatch_node::{Node, Value, WallMillis, no_listener};

use crate::client::variation::BYSTANDER;
use crate::history::RequestKind;
use crate::system::{Request, asked, is_poll};

/// The status codes of the scripts.
const ACCEPTED: i64 = 1;
const REJECTED: i64 = 0;
/// The value that a script returns in place of a ttl if there is no remaining time to report.
const NO_TTL: i64 = -1;

/// A Redis command of the client, as it travels to a simulated node and back with the reply.
#[derive(Clone, Copy, Debug)]
pub struct Command {
    /// The number of the connection on which the client has sent the command.
    pub(super) connection: u32,
    /// The command's sequence number on its connection.
    pub(super) number: u32,
    pub(super) kind: Kind,
    /// The node's wall clock when it ran this lock command; `None` until then.
    pub(super) time: Option<WallMillis>,
    /// Whether the node replaced the client's timestamp with its own time.
    is_corrected: bool,
    /// The client's status in the node's queue, such as how many waiters are ahead of it; `None`
    /// unless the client polls.
    pub(super) standing: Option<Standing>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    /// A script that acts on the lock.
    Lock(Op),
    /// A command that changes no lock, such as authentication or a subscription. The token only
    /// identifies the client's latest acquire.
    Connect(Token),
}

impl Command {
    /// Creates a command that no node has run yet.
    pub(super) const fn new(connection: u32, number: u32, kind: Kind) -> Self {
        Self { connection, number, kind, time: None, is_corrected: false, standing: None }
    }
}

impl Request for Command {
    fn asked(&self) -> RequestKind {
        match self.kind {
            Kind::Lock(op) => asked(&op),
            Kind::Connect(_) => RequestKind::Connect,
        }
    }

    fn token(&self) -> Token {
        match self.kind {
            Kind::Lock(op) => op.token(),
            Kind::Connect(token) => token,
        }
    }

    fn connection(&self) -> u32 {
        self.connection
    }

    fn with_correct_proposal(self, now: WallMillis) -> Self {
        match self.kind {
            Kind::Lock(op) => {
                // The simulator calls this just before a node runs the command, so `now` is also
                // the time that the node reports.
                let corrected = correct_proposal(now, op);
                let is_corrected = corrected != op;
                Self { kind: Kind::Lock(corrected), time: Some(now), is_corrected, ..self }
            }
            Kind::Connect(_) => self,
        }
    }

    fn is_poll(&self) -> bool {
        matches!(&self.kind, Kind::Lock(op) if is_poll(op))
    }

    fn is_repair(&self) -> bool {
        matches!(self.kind, Kind::Lock(Op::Repair { .. }))
    }
}

/// A command of the client.
pub(super) enum Decoded {
    /// An operation on the lock under test.
    Lock(Op),
    /// Any other command. `answer` holds the RESP bytes that Redis would send back.
    Other { answer: Vec<u8> },
}

/// Whether a server has cached the client's scripts, so that it can run them by their SHA.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ScriptCache {
    Empty,
    Loaded,
}

/// Decodes the arguments of a command for the node with index `node`.
pub(super) fn decode(args: &[&[u8]], node: usize, scripts: ScriptCache) -> Decoded {
    if let Some(answer) = fixed_answer(args, scripts) {
        return Decoded::Other { answer };
    }
    if let Ok(redlatch_node::internal::Command::Op { op, .. }) =
        redlatch_node::internal::Command::parse(args)
    {
        return Decoded::Lock(op);
    }

    // Run any other command on a fresh, empty node to get its RESP bytes. Each server needs its own
    // nonzero run id, or the client would conclude that one server is listed twice.
    let run_id = node as u64 + 1;
    let any_time = 0;
    let answer = Node::new(run_id).execute(any_time, args, &mut no_listener);
    Decoded::Other { answer: answer.encode() }
}

/// Returns the RESP bytes for a command whose result is fixed; `None` if a node has to run the
/// command.
fn fixed_answer(args: &[&[u8]], scripts: ScriptCache) -> Option<Vec<u8>> {
    match args {
        [b"SUBSCRIBE", channel] => {
            let subscriptions = Value::Int(1);
            Some(Value::encode_push("subscribe", channel, &subscriptions))
        }
        [b"EVALSHA", ..] if scripts == ScriptCache::Empty => {
            Some(b"-NOSCRIPT No matching script. Please use EVAL.\r\n".to_vec())
        }
        // The release of an unrelated lock, which only serves to fill a batch.
        [b"EVALSHA" | b"EVAL", _script, _key_count, key, ..] if *key == BYSTANDER.as_bytes() => {
            Some(Value::ints([ACCEPTED]).encode())
        }
        _ => None,
    }
}

/// Encodes `reply` as the RESP bytes that the script for `op` returns when it runs outside of a
/// batch.
pub(super) fn encode_reply(command: &Command, op: &Op, reply: &Reply) -> Vec<u8> {
    if *reply == Reply::Unknown {
        return b"-ERR the script was stopped\r\n".to_vec();
    }
    // Only a waiter that polls gets a standing: its status in the queue.
    if let Some(standing) = command.standing {
        return encode_standing(standing).encode();
    }

    // A node includes its time if it has corrected the client's timestamp, or if it rejects the
    // command.
    let reports_time = command.is_corrected || matches!(reply, Reply::Rejected { .. });
    let node_time = if reports_time { command.time } else { None };
    encode(op, reply, node_time).encode()
}

/// Encodes `reply` as one element of a batch's RESP array. Returns `None` if the client must resend
/// the command outside of a batch.
///
/// A real node would not have run a command that it tells the client to resend. The simulated node
/// already has, so the command runs twice.
pub(super) fn encode_in_batch(command: &Command, reply: &Reply) -> Option<Value> {
    // A member that is not a lock command is the release of an unrelated lock, which only fills the
    // batch. Accept it.
    let Kind::Lock(op) = command.kind else { return Some(Value::Int(ACCEPTED)) };

    // Only a rejected acquire is encoded in full, as it would be outside of a batch.
    if op.takes_key() && matches!(reply, Reply::Rejected { .. }) {
        return Some(encode(&op, reply, command.time));
    }

    // Any other reply has to fit into a status code. If the node has corrected the command's
    // timestamp, it must also report its time. That does not fit, so the client has to resend the
    // command.
    if command.is_corrected {
        return None;
    }
    // Look for a code from which the client would decode exactly this reply.
    for code in [ACCEPTED, REJECTED] {
        if batch::decode(&op, code) == Some(*reply) {
            return Some(Value::Int(code));
        }
    }
    None
}

/// Encodes the RESP value that tells a polling waiter its place in the queue.
fn encode_standing(standing: Standing) -> Value {
    // The fields are the status, the number of waiters ahead (or `TURN` or `JOIN`), and the key's
    // ttl.
    let fields = if let Standing::Behind { ahead, remaining } = standing {
        let remaining_ms = remaining.map_or(NO_TTL, |left| left.as_millis() as i64);
        [ACCEPTED, ahead.into(), remaining_ms]
    } else if standing == Standing::Turn {
        [ACCEPTED, TURN, NO_TTL]
    } else {
        // The waiter is not in the queue, and has to join it.
        [ACCEPTED, JOIN, NO_TTL]
    };
    Value::ints(fields)
}
