//! When a connection has last replied, so that a timeout can measure silence (R9).
//!
//! Our own [`Socket`](super::Socket) keeps that time itself. A connection of redis-rs shows only
//! the result of each command, so this module records the results, for each shard of a cluster.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, OnceLock};

use redis::{RedisError, RedisResult, Value};
use redlatch_core::Instant;
use redlatch_core::internal::silence::MAX_REORDERING;

use super::{Connection, Node};
use crate::clock;
use crate::sync::lock;

/// The replies of each shard. A single server is shard 0.
#[derive(Default)]
pub(super) struct Shards(Mutex<HashMap<usize, Replies>>);

/// A command's place among those that redis-rs has been given.
#[derive(Clone)]
pub(crate) struct Position {
    shard: usize,
    /// Unset until the command's task first runs, which may be after many later tasks.
    sequence: Arc<OnceLock<u64>>,
}

impl Position {
    pub(super) fn in_shard(shard: usize) -> Self {
        Self { shard, sequence: Arc::default() }
    }
}

/// The npm package's `peers/replies.ts` is this type's counterpart.
#[derive(Default)]
struct Replies {
    sent: u64,
    /// The highest sequence number that has its result, and its value at `checked_at`.
    ended: u64,
    ended_at_check: u64,
    checked_at: Instant,
    /// A command in flight with a lower number is lost, or is on another connection of a pool.
    lost_below: u64,
    replied_at: Instant,
}

impl Shards {
    /// Runs `command`, and records its position and its reply.
    pub(super) async fn track(
        &self,
        position: Position,
        command: impl Future<Output = RedisResult<Value>>,
    ) -> RedisResult<Value> {
        let sequence = self.with_replies(position.shard, |replies| {
            replies.sent += 1;
            *position.sequence.get_or_init(|| replies.sent)
        });

        let result = command.await;
        if result.as_ref().err().is_none_or(is_reply) {
            self.with_replies(position.shard, |replies| {
                replies.replied_at = clock::now();
                replies.ended = replies.ended.max(sequence);
                replies.check_order(replies.replied_at);
            });
        }
        result
    }

    fn replied_at(&self, position: &Position) -> Option<Instant> {
        self.with_replies(position.shard, |replies| {
            replies.check_order(clock::now());
            let is_lost = position.sequence.get().is_some_and(|it| *it < replies.lost_below);
            (!is_lost).then_some(replies.replied_at)
        })
    }

    fn with_replies<T>(&self, shard: usize, change: impl FnOnce(&mut Replies) -> T) -> T {
        change(lock(&self.0).entry(shard).or_default())
    }
}

impl Replies {
    fn check_order(&mut self, now: Instant) {
        if now >= self.checked_at.saturating_add(MAX_REORDERING) {
            self.lost_below = std::mem::replace(&mut self.ended_at_check, self.ended);
            self.checked_at = now;
        }
    }
}

/// Returns `true` if the error is a server's reply, and not a failure of the connection.
fn is_reply(error: &RedisError) -> bool {
    error.code().is_some()
}

impl Connection {
    /// Returns when the connection has last replied, or `None` if its order is unknown, or the
    /// command at `position` has been overtaken. A command on a socket needs no position.
    pub(crate) fn replied_at(&self, position: Option<&Position>) -> Option<Instant> {
        match self.socket() {
            Some(socket) => Some(socket.replied_at()),
            None => self.shards.as_ref()?.replied_at(position?),
        }
    }
}

impl Node {
    /// Returns the shard whose connection carries the commands for `key`, if that is known.
    pub(super) fn ordered_shard(&self, connection: &Connection, key: &[u8]) -> Option<usize> {
        if connection.is_cluster { Some(self.shard_of(key)).filter(|it| *it > 0) } else { Some(0) }
    }

    /// Returns when the connection for `key` has last replied, or `None` if its order is unknown.
    pub(crate) fn replied_at(&self, key: &[u8]) -> Option<Instant> {
        let connection = self.connection_if_up()?;
        let shard = self.ordered_shard(&connection, key);
        connection.replied_at(shard.map(Position::in_shard).as_ref())
    }
}

/// Returns the first key of one of our commands.
pub(super) fn key_of(command: &redis::Cmd) -> &[u8] {
    let mut args = command.args_iter().map(|arg| match arg {
        redis::Arg::Simple(bytes) => bytes,
        redis::Arg::Cursor | _ => &[],
    });
    let is_script = args.next().is_some_and(|name| name.starts_with(b"EVAL"));
    args.nth(if is_script { 2 } else { 0 }).unwrap_or_default()
}
