//! Decodes the Redis commands that the real Rust client sends in the simulator.
//!
//! Simulated nodes know only the operations on a lock. The answer to any other command, such as a
//! login or a subscription, does not depend on their state, so it is worked out here.

use redlatch_core::Op;
use redlatch_node::{Command, Node, Value, no_listener};

use super::batching::BYSTANDER;
use super::encoding::ACCEPTED;

/// A command of the client.
pub(super) enum Decoded {
    /// An operation on the lock under test.
    Lock(Op),
    /// Any other command, and the bytes that Redis would answer.
    Other { answer: Vec<u8> },
}

/// Whether a server knows the client's scripts, so that it can run them by their hash.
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
    if let Ok(Command::Op { op, .. }) = Command::parse(args) {
        return Decoded::Lock(op);
    }

    // An empty node can answer the rest. Each server needs a run id of its own, other than 0.
    let run_id = node as u64 + 1;
    let any_time = 0;
    let answer = Node::new(run_id).execute(any_time, args, &mut no_listener);
    Decoded::Other { answer: answer.encode() }
}

/// Returns the answer to a command that needs no node.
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
