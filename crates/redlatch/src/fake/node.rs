//! A node in memory that behaves as the test says, or like Redis.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use redis::{Cmd, ErrorKind, RedisError, RedisResult};
use redlatch_core::names::RUN_SEPARATOR;
use redlatch_core::wire::MARK;
use redlatch_core::{Fence, NodeId, Op, Reply, Token, Ttl};
use redlatch_node::{Command, Key, Node, Notified, Value, WallMillis, reservation};

use super::{Cause, Cluster, Mode};
use crate::clock;
use crate::node::{Channel, script};
use crate::sync::lock;

/// How long restarted nodes do not vote.
const QUARANTINE_MS: i64 = 60_000;

/// The token of the other client to which the test gives a lock.
pub(super) const STRANGER: Token = Token::new([1; 16], 1);

/// A connection to one node.
#[derive(Clone)]
pub(super) struct FakeNode {
    pub(super) cluster: Arc<Cluster>,
    pub(super) index: usize,
}

impl Channel for FakeNode {
    fn send(&self, command: Arc<Cmd>) -> BoxFuture<'static, RedisResult<redis::Value>> {
        let this = self.clone();
        Box::pin(async move { this.answer(&command) })
    }
}

impl FakeNode {
    fn answer(&self, cmd: &Cmd) -> RedisResult<redis::Value> {
        let args = script::args(cmd);
        let node =
            self.cluster.nodes.get(self.index).ok_or_else(|| error("there is no such node"))?;
        let now = clock::now().as_nanos() / 1_000_000;
        let mut node = lock(node);
        convert(match Command::parse(&args) {
            Ok(command) => self.run(&mut node, now, &command)?,
            Err(_) => {
                let answer = node.execute(now, &args, &mut redlatch_node::no_listener);
                let is_mark = args.get(1) == Some(&MARK.sha1.as_bytes());
                let is_bypassed = is_mark && lock(&self.cluster.behavior).mode == Mode::Bypass;
                if is_bypassed { Value::ints([1]) } else { answer }
            }
        })
    }

    fn run(&self, node: &mut Node, now: WallMillis, command: &Command<'_>) -> RedisResult<Value> {
        if let Command::Op { guard: Some(guard), .. } = command {
            // Fake nodes never restart, so skip the quarantine.
            let fresh = Command::DeclareFresh { marker: guard.marker };
            node.run(now, &fresh, &mut redlatch_node::no_listener);
        }
        let behavior = lock(&self.cluster.behavior);
        match (behavior.mode, command) {
            (
                Mode::Fail(Cause::NoQuorum),
                Command::Op { .. } | Command::Inspect { .. } | Command::SetIfFree { .. },
            ) => {
                return Err(error("the test makes this node fail"));
            }
            (Mode::Bypass, Command::SetIfFree { name, .. }) => node.set_key(name, None),
            (_, Command::SetIfFree { name, .. }) if behavior.rejects([*name].into_iter()) => {
                return Ok(Value::Nil);
            }
            (Mode::Bypass, Command::Op { op, .. }) if op.token().is_shared() => {
                let reply = Reply::Accepted { fence: Fence::new(1) };
                return Ok(redlatch_node::encode(op, &reply, None));
            }
            (Mode::Bypass, Command::Op { op, names, .. }) => take_over(node, now, op, names),
            (mode, Command::Op { op: Op::Acquire { token, .. }, names, .. })
                if behavior.rejects(names.iter().copied()) && !holds(node, now, token, names) =>
            {
                return Ok(match mode {
                    Mode::Fail(Cause::Quarantined) => Value::ints([2, QUARANTINE_MS]),
                    // Pretend that another client holds the lock forever.
                    Mode::Redis | Mode::Bypass | Mode::Fail(_) => Value::ints([0, -1, 0, 0]),
                });
            }
            (Mode::Redis | Mode::Fail(Cause::Contended), Command::Inspect { names, .. })
                if behavior.rejects(names.iter().copied())
                    && names.iter().all(|name| node.key(now, name).is_none()) =>
            {
                // A job's lock needs a ttl, or the client would take it for foreign data.
                let is_run = names.iter().any(|name| name.contains(&RUN_SEPARATOR.as_bytes()[0]));
                let left = if is_run { Ttl::LIMIT.millis().cast_signed() } else { -1 };
                let holder = Value::Bytes(STRANGER.to_hex().to_vec());
                return Ok(Value::Array(vec![holder, Value::Int(left), Value::Int(0)]));
            }
            _ => {}
        }
        Ok(node.run(now, command, &mut |nonce| {
            let hex = reservation(nonce).to_hex();
            let id = NodeId::new(self.index);
            match id.is_some_and(|id| self.cluster.notify(id, &hex[..2 * nonce.len()])) {
                true => Notified::Delivered,
                false => Notified::NoListener,
            }
        }))
    }
}

fn holds(node: &Node, now: WallMillis, token: &Token, names: &[&[u8]]) -> bool {
    names.iter().all(|name| node.key(now, name).is_some_and(|key| key.token == *token))
}

/// Gives the lock to the client that sent `op`, so that it succeeds.
fn take_over(node: &mut Node, now: WallMillis, op: &Op, names: &[&[u8]]) {
    let (token, key) = match *op {
        Op::Acquire { token, .. } => (token, None),
        Op::Seal { token, .. } | Op::Extend { token, .. } | Op::Release { token, .. } => {
            (token, Some(Key { token, expires_at: now }))
        }
    };
    if !holds(node, now, &token, names) {
        for name in names {
            node.set_key(name, key);
        }
    }
}

fn convert(value: Value) -> RedisResult<redis::Value> {
    Ok(match value {
        Value::Nil => redis::Value::Nil,
        Value::Status("OK") => redis::Value::Okay,
        Value::Status(text) => redis::Value::SimpleString(text.to_owned()),
        Value::Int(int) => redis::Value::Int(int),
        Value::Bytes(bytes) => redis::Value::BulkString(bytes),
        Value::Array(items) => {
            redis::Value::Array(items.into_iter().map(convert).collect::<RedisResult<_>>()?)
        }
        Value::Error(text) => {
            return Err(RedisError::from((ErrorKind::Client, "the command failed", text)));
        }
    })
}

fn error(text: &'static str) -> RedisError {
    RedisError::from((ErrorKind::Client, text))
}
