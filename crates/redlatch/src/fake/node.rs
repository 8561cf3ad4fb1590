//! Connects the client to a node in memory.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use redis::{Cmd, ErrorKind, RedisError, RedisResult};
use redlatch_core::NodeId;
use redlatch_node::internal::reservation;
use redlatch_node::{Notified, Notify, Value, WallMillis};

use super::Cluster;
use crate::clock;
use crate::node::{Channel, script};
use crate::sync::lock;

/// A connection to one node.
#[derive(Clone)]
pub(super) struct FakeNode {
    pub(super) cluster: Arc<Cluster>,
    pub(super) index: usize,
}

impl Channel for FakeNode {
    fn send(&self, command: Arc<Cmd>) -> BoxFuture<'static, RedisResult<redis::Value>> {
        let this = self.clone();
        Box::pin(async move { this.execute(&command) })
    }
}

impl FakeNode {
    fn execute(&self, cmd: &Cmd) -> RedisResult<redis::Value> {
        let notify: Notify<'_> = &mut |nonce| {
            let hex = reservation(nonce).to_hex();
            let id = NodeId::new(self.index);
            match id.is_some_and(|id| self.cluster.notify(id, &hex[..2 * nonce.len()])) {
                true => Notified::Delivered,
                false => Notified::NoListener,
            }
        };

        let args = script::args(cmd);
        let reply = lock(&self.cluster.nodes).execute(now(), self.index, &args, notify);
        convert(reply.map_err(error)?)
    }
}

/// Reads the clock of the nodes.
pub(super) fn now() -> WallMillis {
    clock::now().as_nanos() / 1_000_000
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
