//! Combines the commands that are queued for one write into [batches](redlatch_core::wire::batch).
//!
//! Batching adds no delay. Commands are queued one by one, and right before a write, the batchable
//! commands at the end of the queue are rewritten as a single script call.

use redis::Value;
use redlatch_core::wire::BATCH;
use redlatch_core::wire::batch::{Kind, MAX_LEN, MIN_LEN, REFUSALS};
use tokio::sync::oneshot;

use super::Progress;
use super::resp::{put_array, put_bulk, put_number};

/// After the server rejects a batch, the next few would-be batches are sent as single commands.
/// These constants are the initial and the maximum number of batches to skip.
///
/// The backoff doubles each time, so a client whose batches are always rejected seldom tries one.
const MIN_BACKOFF: u32 = 4;
const MAX_BACKOFF: u32 = 1 << 16;

/// Commands, encoded as the parts of a batch.
#[derive(Default)]
pub(crate) struct Parts {
    letters: Vec<u8>,
    keys: Vec<u8>,
    key_count: usize,
    args: Vec<u8>,
    arg_count: usize,
}

impl Parts {
    /// Adds a command, if it can be batched.
    pub(crate) fn push(&mut self, command: &[&[u8]]) {
        let Some(kind) = Kind::of(command) else { return };
        self.letters.push(kind.letter);
        kind.keys_of(command).for_each(|key| put_bulk(&mut self.keys, key));
        kind.args_of(command).for_each(|arg| put_bulk(&mut self.args, arg));
        self.key_count += kind.keys;
        self.arg_count += kind.arg_count();
    }

    /// Removes all commands, but keeps the allocations.
    pub(crate) fn clear(&mut self) {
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

#[derive(Default)]
pub(super) struct Batcher {
    pub(super) is_allowed: bool,
    /// Set while `shards::allow_batches` waits for a burst: at least `MIN_LEN` batchable commands
    /// in one write. The key of the burst's first command is sent here.
    pub(super) on_burst: Option<oneshot::Sender<Vec<u8>>>,
    /// The open batch: the batchable commands at the end of the unsent bytes.
    last: Parts,
    /// The offset of `last` in the unsent bytes.
    start: usize,
    /// The server lacks the batch script, so the next batch sends its source (`EVAL`).
    sends_source: bool,
    backoff_left: u32,
    last_backoff: u32,
}

impl Batcher {
    pub(super) const fn len(&self) -> usize {
        self.last.letters.len()
    }

    pub(super) const fn is_full(&self) -> bool {
        self.len() == MAX_LEN
    }

    /// Records a command that begins at offset `start` of the unsent bytes.
    pub(super) fn add(&mut self, start: usize, parts: &Parts) {
        if self.last.is_empty() {
            self.start = start;
        }
        if self.is_allowed || self.on_burst.is_some() {
            self.last.append(parts);
        }
    }

    /// Closes the open batch, and replaces its commands in `unsent` with one script call. Returns
    /// the number of commands replaced.
    ///
    /// Returns `None` and leaves `unsent` unchanged if there are fewer than `MIN_LEN` commands, or
    /// if batching is not allowed or is backing off.
    pub(super) fn close(&mut self, unsent: &mut Vec<u8>) -> Option<usize> {
        let len = self.len();
        let is_worth_it = len >= MIN_LEN && self.is_allowed && self.backoff_left == 0;
        if is_worth_it {
            let head =
                if self.sends_source { ["EVAL", BATCH.text] } else { ["EVALSHA", BATCH.sha1] };
            self.sends_source = false;

            unsent.truncate(self.start);
            self.last.encode(head, unsent);
        } else if len >= MIN_LEN {
            self.backoff_left = self.backoff_left.saturating_sub(1);
            if let Some(sender) = self.on_burst.take() {
                let _gone = sender.send(self.last.first_key().unwrap_or_default());
            }
        }

        self.last.clear();
        is_worth_it.then_some(len)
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
