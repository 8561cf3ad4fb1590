//! Encodes the replies of simulated nodes as Redlatch's scripts on a real Redis would return them.
//!
//! The simulator decides each [`Reply`], and the real client parses the bytes. A command either
//! runs alone, or as a member of a *batch*: one script call that carries several commands.

use redlatch_core::names::{JOIN, TURN};
use redlatch_core::wire::batch;
use redlatch_core::{Op, Reply, Standing};
use redlatch_node::{Value, encode};

use super::command::{Command, Kind};

/// The status codes of the scripts.
pub(super) const ACCEPTED: i64 = 1;
const REJECTED: i64 = 0;
/// A script's answer if there is no remaining time to report.
const NO_TTL: i64 = -1;

/// Returns the answer of a script that ran alone.
pub(super) fn encode_reply(command: &Command, op: &Op, reply: &Reply) -> Vec<u8> {
    if *reply == Reply::Unknown {
        return b"-ERR the script was stopped\r\n".to_vec();
    }
    // Only a waiter that polls gets a standing: its place in the queue.
    if let Some(standing) = command.standing {
        return encode_standing(standing).encode();
    }

    // A node reports its clock if it has corrected the client's timestamp, and with a rejection.
    let reports_time = command.is_corrected || matches!(reply, Reply::Rejected { .. });
    let node_time = if reports_time { command.time } else { None };
    encode(op, reply, node_time).encode()
}

/// Returns the answer to a member of a batch, or `None` if the client must send it again alone.
///
/// Unlike a real node, the simulated one has already run such a member, so it then runs twice.
pub(super) fn encode_in_batch(command: &Command, reply: &Reply) -> Option<Value> {
    // The other members are releases of unrelated locks, which only fill the batch.
    let Kind::Lock(op) = command.kind else { return Some(Value::Int(ACCEPTED)) };

    // Only a rejected acquire gets a full answer.
    if let (Op::Acquire { .. }, Reply::Rejected { .. }) = (op, reply) {
        return Some(encode(&op, reply, command.time));
    }

    // Any other reply has to fit into a status code, which has no room for the node's clock.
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

/// Returns the answer to a waiter that asks for its place in the queue.
fn encode_standing(standing: Standing) -> Value {
    // The fields are the status, the number of waiters ahead or a code, and the key's ttl.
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
