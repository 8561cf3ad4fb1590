//! Combines the commands that are queued for one write into
//! [batches](redlatch_core::internal::wire::batch).
//!
//! Batching adds no delay. Commands are queued one by one, and right before a write, the batchable
//! commands at the end of the queue are rewritten as one script call for each [`route`]. That keeps
//! the order of the commands for each resource.

use std::collections::VecDeque;

use redis::Value;
use redlatch_core::internal::wire::BATCH;
use redlatch_core::internal::wire::batch::{Kind, MAX_LEN, MIN_LEN, REFUSALS, route};
use tokio::sync::oneshot;

use super::Progress;
use super::resp::{put_array, put_bulk, put_number};

/// After the server rejects a batch, the next few would-be batches are sent as single commands.
/// These constants are the initial and the maximum number of batches to skip.
///
/// The backoff doubles each time, so a client whose batches are always rejected seldom tries one.
const MIN_BACKOFF: u32 = 4;
const MAX_BACKOFF: u32 = 1 << 16;

/// Commands with the same route, encoded as the parts of a batch.
#[derive(Default)]
pub(crate) struct Parts {
    route: Vec<u8>,
    letters: Vec<u8>,
    keys: Vec<u8>,
    key_count: usize,
    args: Vec<u8>,
    arg_count: usize,
}

impl Parts {
    /// Adds the first command, if it can be batched. `prefix_len` is the length of the key prefix.
    pub(crate) fn push(&mut self, command: &[&[u8]], prefix_len: usize) {
        let Some(kind) = Kind::of(command) else { return };
        let key = kind.keys_of(command).next().unwrap_or_default();
        self.route.extend_from_slice(route(key, prefix_len));
        self.letters.push(kind.letter);
        kind.keys_of(command).for_each(|key| put_bulk(&mut self.keys, key));
        kind.args_of(command).for_each(|arg| put_bulk(&mut self.args, arg));
        self.key_count += kind.keys;
        self.arg_count += kind.arg_count();
    }

    /// Removes all commands, but keeps the allocations.
    pub(crate) fn clear(&mut self) {
        self.route.clear();
        self.letters.clear();
        self.keys.clear();
        self.args.clear();
        self.key_count = 0;
        self.arg_count = 0;
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.letters.is_empty()
    }

    fn first_key(&self) -> Option<Vec<u8>> {
        let key = redis::Parser::new().parse_value(&self.keys[..]).ok()?;
        redis::from_redis_value(key).ok()
    }

    fn append(&mut self, other: &Self) {
        self.letters.extend_from_slice(&other.letters);
        self.keys.extend_from_slice(&other.keys);
        self.args.extend_from_slice(&other.args);
        self.key_count += other.key_count;
        self.arg_count += other.arg_count;
    }

    fn encode(&self, [name, script]: [&str; 2], out: &mut Vec<u8>) {
        put_array(out, 4 + self.key_count + self.arg_count);
        put_bulk(out, name.as_bytes());
        put_bulk(out, script.as_bytes());
        put_number(out, self.key_count);
        out.extend_from_slice(&self.keys);
        put_bulk(out, &self.letters);
        out.extend_from_slice(&self.args);
    }
}

/// The open commands that have the same route.
#[derive(Default)]
struct Group {
    parts: Parts,
    /// The index of each command among all open commands.
    indices: Vec<usize>,
    /// The commands as they are sent alone. Incomplete once they are enough for a batch.
    alone: Vec<u8>,
}

impl Group {
    const fn is_batch(&self) -> bool {
        self.indices.len() >= MIN_LEN
    }

    /// Empties the group for commands with this route, but keeps the allocations.
    fn reset(&mut self, route: &[u8]) {
        self.parts.clear();
        self.parts.route.extend_from_slice(route);
        self.indices.clear();
        self.alone.clear();
    }
}

#[derive(Default)]
pub(super) struct Batcher {
    pub(super) is_allowed: bool,
    /// Set while `shards::allow_batches` waits for a burst: enough commands for a batch in one
    /// write. The key of the first of these commands is sent here.
    pub(super) on_burst: Option<oneshot::Sender<Vec<u8>>>,
    /// The number of *open* commands: the batchable commands at the end of the unsent bytes.
    len: usize,
    /// The first `routes` groups contain the open commands. The others only keep their allocations.
    groups: Vec<Group>,
    routes: usize,
    /// The offset of the first open command in the unsent bytes.
    start: usize,
    /// The server lacks the batch script, so the next batch sends its source (`EVAL`).
    sends_source: bool,
    backoff_left: u32,
    last_backoff: u32,
}

impl Batcher {
    pub(super) const fn len(&self) -> usize {
        self.len
    }

    pub(super) const fn is_full(&self) -> bool {
        self.len() == MAX_LEN
    }

    /// Records a `command` that begins at offset `start` of the unsent bytes.
    pub(super) fn add(&mut self, start: usize, command: &[u8], parts: &Parts) {
        if !self.is_allowed && self.on_burst.is_none() {
            return;
        }
        if self.len == 0 {
            self.start = start;
        }

        let index = self.len;
        self.len += 1;

        let group = self.group_for(&parts.route);
        group.parts.append(parts);
        group.indices.push(index);
        if !group.is_batch() {
            group.alone.extend_from_slice(command);
        }
    }

    fn group_for(&mut self, route: &[u8]) -> &mut Group {
        let known = self.groups[..self.routes].iter().position(|it| it.parts.route == route);
        if let Some(known) = known {
            return &mut self.groups[known];
        }

        if self.routes == self.groups.len() {
            self.groups.push(Group::default());
        }
        let group = &mut self.groups[self.routes];
        group.reset(route);
        self.routes += 1;
        group
    }

    /// Replaces the open commands in `unsent` with batches, for each route that has at least
    /// `MIN_LEN` of them. Changes nothing if batching is not allowed or is backing off.
    ///
    /// `recipients` ends with one entry for each open command, and is rearranged likewise. `join`
    /// makes the recipient of a batch from those of its commands.
    pub(super) fn close<R>(
        &mut self,
        unsent: &mut Vec<u8>,
        recipients: &mut VecDeque<R>,
        join: fn(Vec<R>) -> R,
    ) {
        if let Some(first) = self.groups[..self.routes].iter().find(|it| it.is_batch()) {
            if self.is_allowed && self.backoff_left == 0 {
                self.rewrite(unsent, recipients, join);
            } else {
                self.backoff_left = self.backoff_left.saturating_sub(1);
                if let Some(sender) = self.on_burst.take() {
                    let _gone = sender.send(first.parts.first_key().unwrap_or_default());
                }
            }
        }

        self.len = 0;
        self.routes = 0;
    }

    fn rewrite<R>(
        &mut self,
        unsent: &mut Vec<u8>,
        recipients: &mut VecDeque<R>,
        join: fn(Vec<R>) -> R,
    ) {
        let mut open: Vec<_> = recipients.drain(recipients.len() - self.len..).map(Some).collect();
        unsent.truncate(self.start);

        for group in &self.groups[..self.routes] {
            let members = group.indices.iter().filter_map(|index| open[*index].take());
            if !group.is_batch() {
                unsent.extend_from_slice(&group.alone);
                recipients.extend(members);
                continue;
            }

            let head =
                if self.sends_source { ["EVAL", BATCH.text] } else { ["EVALSHA", BATCH.sha1] };
            self.sends_source = false;
            group.parts.encode(head, unsent);
            recipients.push_back(join(members.collect()));
        }
    }

    /// Parses the reply to a batch of `len` commands. Returns the progress of each command.
    #[expect(clippy::wildcard_enum_match_arm, reason = "all other answers are unexpected")]
    pub(super) fn handle_reply(&mut self, reply: Value, len: usize) -> Vec<Progress> {
        let code = match &reply {
            Value::Array(replies) if replies.len() == len => {
                self.last_backoff = 0;
                let progress = |reply: &Value| match reply {
                    Value::Int(reply) => Progress::Batched(*reply),
                    Value::Array(_) => Progress::Replied(Ok(reply.clone())),
                    _ => Progress::BatchFailed { may_have_run: true },
                };
                return replies.iter().map(progress).collect();
            }
            Value::ServerError(error) => error.code(),
            _ => "",
        };

        // Several batches may be in flight, and they all fail together. Double the backoff only for
        // the first failure, which finds `backoff_left` at 0.
        if code == "NOSCRIPT" {
            self.sends_source = true;
        } else if self.backoff_left == 0 {
            self.last_backoff = (2 * self.last_backoff).clamp(MIN_BACKOFF, MAX_BACKOFF);
            self.backoff_left = self.last_backoff;
        }

        let may_have_run = !REFUSALS.contains(&code);
        (0..len).map(|_| Progress::BatchFailed { may_have_run }).collect()
    }
}
