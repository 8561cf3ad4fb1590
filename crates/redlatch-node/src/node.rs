//! A node with any number of resources.

use std::collections::HashMap;
use std::time::Duration;

use redlatch_core::internal::names::{ALONE, JOIN, TURN};
use redlatch_core::internal::wire::{MARKER, batch};
use redlatch_core::{Fence, Op, Reply, Standing, Token, Ttl};

use crate::cell::{self, Key, WallMillis, correct_proposal, fence_expiry};
use crate::command::{Command, GuardArgs, Value, wants_hints};
use crate::guard::Guard;
use crate::no_listener;
use crate::queue::{Notify, WaitQueue};
use crate::readers::Readers;

/// The maximum number of waiters in one queue. Further waiters are not queued, and have to poll.
///
/// A script scans only the first `MAX_STEPS` waiters. This capacity is larger, so that the model
/// shows the effect of that scan limit.
const WAITERS: usize = 128;
/// The maximum number of readers of one lock. Further readers wait.
const READERS: usize = 256;

/// The uptime of a node that has no start. It exceeds any ttl, so that no client doubts the node
/// (R23), whatever its clock shows.
const ENDLESS_UPTIME_SECONDS: u64 = 2 * Ttl::LIMIT.millis() / 1_000;

const LOADING: &str = "LOADING Redis is loading the dataset in memory";

type Cell = cell::Cell<WAITERS>;

/// A model of a Redis server, limited to the behavior that Redlatch's clients can observe.
///
/// A clone is a snapshot, such as the one that a server loads after a crash: see
/// [`restart_at`](Self::restart_at).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    run_id: u64,
    /// `None` if the node has always been running.
    start: Option<Start>,
    /// The restart guards. Each application has its own, stored under the name of its marker key.
    guards: Keys<Guard>,
    locks: Keys<Key>,
    /// Fences, each with its expiry.
    fences: Keys<(u64, WallMillis)>,
    queues: Keys<WaitQueue<WAITERS>>,
    readers: Keys<Readers<READERS>>,
    /// Whether the node has a policy `volatile-*`, and a limit on its memory.
    may_evict: bool,
    /// The copies of jobs' marks, each under the name of its lock key.
    copies: Keys<Key>,
}

/// The start of a server process, and the snapshot that it has loaded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Start {
    at: WallMillis,
    /// `None` if loading takes no time, so that a backward clock jump cannot begin it.
    loads_until: Option<WallMillis>,
    keys_loaded: usize,
    keys_expired: usize,
}

/// Redis keys of one type. Each value carries its own expiry.
type Keys<T> = HashMap<Box<[u8]>, T>;

impl Node {
    /// Creates an empty node whose process has this `run_id`, which must not be 0. The node has
    /// always been running, so no client suspects it of having lost a lock.
    #[must_use]
    pub fn new(run_id: u64) -> Self {
        Self {
            run_id,
            start: None,
            guards: Keys::new(),
            locks: Keys::new(),
            fences: Keys::new(),
            queues: Keys::new(),
            readers: Keys::new(),
            may_evict: false,
            copies: Keys::new(),
        }
    }

    /// Makes the node a cache, on which a job's mark gets a copy. To evict a lock key, delete it
    /// with [`set_key`](Self::set_key).
    #[doc(hidden)]
    pub const fn allow_eviction(&mut self) {
        self.may_evict = true;
    }

    /// Gives the node another `run_id`, as each start of a Redis process does. Its uptime goes on;
    /// [`restart_at`](Self::restart_at) resets that too.
    pub fn restart(&mut self, run_id: u64) {
        self.run_id = run_id;
    }

    /// Starts another server process at `now`, which loads the node's data as its snapshot. For the
    /// time of `loading`, it replies `LOADING` to all but `INFO` and a connection's setup.
    ///
    /// To restart without data, [`flush`](Self::flush) the node first. To lose only the latest
    /// changes, restart an earlier clone.
    pub fn restart_at(&mut self, now: WallMillis, run_id: u64, loading: Duration) {
        let locks = self.locks.values().map(|key| key.expires_at);
        let expiries = locks.chain(self.fences.values().map(|(_, expires_at)| *expires_at));
        let keys_expired = expiries.filter(|at| *at < now).count();
        let own_keys = self.fences.len() + self.queues.len() + self.readers.len();
        let keys_loaded = self.locks.len() + own_keys + self.guards.len() - keys_expired;

        let loading_ms = u64::try_from(loading.as_millis()).unwrap_or(u64::MAX);
        let loads_until = (loading_ms > 0).then(|| now.saturating_add(loading_ms));
        self.start = Some(Start { at: now, loads_until, keys_loaded, keys_expired });
        self.run_id = run_id;
    }

    fn is_loading(&self, now: WallMillis) -> bool {
        self.start.and_then(|start| start.loads_until).is_some_and(|until| now < until)
    }

    /// Deletes all data, as `FLUSHALL` does.
    pub fn flush(&mut self) {
        *self = Self { start: self.start, may_evict: self.may_evict, ..Self::new(self.run_id) };
    }

    /// Returns the value and the expiry of a lock key.
    #[must_use]
    pub fn key(&self, now: WallMillis, name: &[u8]) -> Option<Key> {
        self.locks.get(name).copied().filter(|key| now <= key.expires_at)
    }

    /// Writes or deletes a lock key, regardless of who holds the lock.
    pub fn set_key(&mut self, name: &[u8], key: Option<Key>) {
        store(&mut self.locks, name, key);
    }

    /// Returns `true` if the node is quarantined at `now`. Each key prefix has its own restart
    /// guard; this checks the guard for the empty prefix.
    #[must_use]
    pub fn is_quarantined(&self, now: WallMillis) -> bool {
        let guard = self.guards.get(MARKER).copied().unwrap_or_default();
        guard.is_quarantined(now, self.run_id)
    }

    fn guard(&mut self, marker: &[u8]) -> &mut Guard {
        self.guards.entry(marker.into()).or_default()
    }

    /// Parses and runs one Redis command.
    ///
    /// `notify` stands in for `PUBLISH`. A release calls it for one waiter after another, until a
    /// notification is delivered.
    pub fn execute(&mut self, now: WallMillis, args: &[&[u8]], notify: Notify<'_>) -> Value {
        if self.is_loading(now) && Command::parse(args).is_err() {
            return Value::Error(LOADING.to_owned());
        }
        if let [b"MGET", names @ ..] = args {
            let token = |key: Key| Value::Bytes(key.token.to_hex().into());
            let values = names.iter().map(|name| self.key(now, name).map_or(Value::Nil, token));
            return Value::Array(values.collect());
        }
        if let Some(members) = batch::split(args) {
            let replies: Vec<_> = members.map(|it| self.run_in_batch(now, it, notify)).collect();
            if replies.is_empty() {
                return Value::Bytes(format!("{:040x}", self.run_id).into());
            }
            return Value::Array(replies);
        }
        match Command::parse(args) {
            Ok(command) if wants_hints(args) => self.run_with_hints(now, &command, notify),
            Ok(command) => self.run(now, &command, notify),
            Err(text) => Value::Error(text.to_owned()),
        }
    }

    /// Runs one command of a batch. A batch handles only the common cases, such as acquiring a free
    /// key. In any other case the reply is `ALONE`, which tells the client to send the command
    /// separately.
    fn run_in_batch(
        &mut self,
        now: WallMillis,
        member: batch::Member<'_>,
        notify: Notify<'_>,
    ) -> Value {
        let args: Vec<&[u8]> = member.alone().collect();
        let Ok(command) = Command::parse(&args) else { return Value::Int(ALONE) };
        if let Command::Op { op, names, own_keys, guard, .. } = &command
            && let Op::Acquire { ttl, .. } | Op::Repair { ttl, .. } = op
        {
            let proposal = if let Op::Acquire { proposal, .. } = op { *proposal } else { None };
            let run_id = self.run_id;
            let may_vote = guard.is_none_or(|GuardArgs { marker, ttl_max_ms }| {
                ttl.millis() <= ttl_max_ms
                    && self.guard(marker).check(now, run_id, ttl_max_ms).is_ok()
            });
            let held = names.first().and_then(|name| self.key(now, name));
            if may_vote && held.is_some_and(|key| key.rejects(now, op)) {
                return self.run_with_hints(now, &command, notify);
            }
            let stored = own_keys.first().map_or(0, |fence| self.read_fence(now, fence));
            let is_fast_path = may_vote
                && held.is_none()
                && proposal.is_none_or(|proposal| stored < proposal.fence().get())
                && correct_proposal(now, *op) == *op;
            if !is_fast_path {
                return Value::Int(ALONE);
            }
        }
        let Value::Array(mut encoded) = self.run(now, &command, notify) else {
            return Value::Int(ALONE);
        };
        encoded.swap_remove(0)
    }

    fn run_with_hints(
        &mut self,
        now: WallMillis,
        command: &Command<'_>,
        notify: Notify<'_>,
    ) -> Value {
        let Command::Op { op: op @ (Op::Acquire { .. } | Op::Repair { .. }), names, .. } = command
        else {
            return self.run(now, command, notify);
        };
        let token = op.token();
        let mut keys = names.iter().filter_map(|name| self.key(now, name));
        let is_reader = |name: &&[u8]| {
            let mut readers =
                self.readers.get(*name).into_iter().flat_map(|readers| readers.iter(now));
            !token.is_shared() || readers.any(|reader| reader.token == token)
        };
        let had_token =
            keys.clone().any(|key| key.token == token.in_key()) && names.iter().all(is_reader);
        // Find the key that rejects the acquire, so that the hint can identify its holder. For a
        // reader's acquire, take the key whatever its value is.
        let holder = keys.find(|key| token.is_shared() || key.rejects(now, op));
        let mut encoded = self.run(now, command, notify);
        if let Value::Array(items) = &mut encoded {
            match items.first() {
                Some(Value::Int(1)) => {
                    items.resize(3, Value::Int(0));
                    items.push(Value::Int(had_token.into()));
                }
                Some(Value::Int(0)) => {
                    let head = holder.and_then(|key| key.token.nonce().first_chunk().copied());
                    items.push(Value::Int(u32::from_be_bytes(head.unwrap_or_default()).into()));
                }
                Some(_) | None => {}
            }
        }
        encoded
    }

    /// Runs one command like [`execute`](Self::execute), but without hints in the reply.
    pub fn run(&mut self, now: WallMillis, command: &Command<'_>, notify: Notify<'_>) -> Value {
        if self.is_loading(now) && !matches!(command, Command::Info | Command::Prepare) {
            return Value::Error(LOADING.to_owned());
        }

        match command {
            Command::Op { op, names, own_keys, retention_ms, guard } => {
                if let Op::Acquire { ttl, .. } | Op::Repair { ttl, .. } = op
                    && let Some(GuardArgs { marker, ttl_max_ms }) = *guard
                {
                    if ttl.millis() > ttl_max_ms {
                        let text = "REDLATCH the ttl is longer than the restart guard";
                        return Value::Error(text.to_owned());
                    }
                    let run_id = self.run_id;
                    if let Err(reply) = self.guard(marker).check(now, run_id, ttl_max_ms) {
                        return encode(op, &reply, None);
                    }
                }
                let corrected = correct_proposal(now, *op);
                let (reply, standing) = match (op, &**names, &**own_keys) {
                    (Op::Extend { .. } | Op::Mark { .. } | Op::Replace { .. }, [name], [_copy]) => {
                        (self.apply_with_copy(now, op, name), None)
                    }
                    _ => self.apply(now, &corrected, names, own_keys, *retention_ms, notify),
                };
                if let (Some(standing), [name]) = (standing, &**names) {
                    let left = self.key(now, name).map_or(-1, |key| signed(key.expires_at - now));
                    return Value::ints([1, encode_standing(standing), left]);
                }
                // Include the node's time in the reply if the proposal had to be corrected, or if
                // the command was rejected. The client's own clock may be wrong.
                let reports_time = corrected != *op || matches!(reply, Reply::Rejected { .. });
                encode(op, &reply, reports_time.then_some(now))
            }
            Command::Inspect { names, fences } => self.inspect(now, names, fences),
            Command::DeclareFresh { marker } => {
                let run_id = self.run_id;
                Value::ints([i64::from(self.guard(marker).declare_fresh(run_id))])
            }
            Command::SetIfFree { name, .. } if self.read_key(now, name).is_some() => Value::Nil,
            Command::SetIfFree { name, token, ttl_ms } => {
                let expires_at = now.saturating_add(*ttl_ms);
                self.set_key(name, Some(Key { token: *token, expires_at }));
                Value::Status("OK")
            }
            Command::TimeToLive { name } => {
                let key = self.read_key(now, name);
                Value::Int(key.map_or(-2, |key| signed(key.expires_at - now)))
            }
            Command::Info => Value::Bytes(self.info(now).into_bytes()),
            Command::Ping => Value::Status("PONG"),
            Command::Prepare => Value::Status("OK"),
        }
    }

    /// Runs an `op` that has the key for the copy of a job's mark.
    fn apply_with_copy(&mut self, now: WallMillis, op: &Op, name: &[u8]) -> Reply {
        let held = self.key(now, name).map(|key| key.token);
        let is_own = held == Some(op.token());
        let is_replace = matches!(op, Op::Replace { .. });
        if matches!(op, Op::Extend { .. }) && is_own || is_replace && held.is_none() {
            self.restore(now, name);
        }

        let (reply, _) = self.apply(now, op, &[name], &[], 0, &mut no_listener);
        if is_replace && matches!(reply, Reply::Accepted { .. }) {
            self.copies.remove(name);
        } else if matches!(op, Op::Mark { .. }) && is_own && self.may_evict {
            let mark = self.key(now, name);
            store(&mut self.copies, name, mark);
        }
        reply
    }

    /// Writes a job's mark again from its copy, if there is one.
    fn restore(&mut self, now: WallMillis, name: &[u8]) {
        if let Some(&copy) = self.copies.get(name).filter(|copy| now < copy.expires_at) {
            self.set_key(name, Some(copy));
        }
    }

    /// Runs `op` on the resources that it locks together.
    fn apply(
        &mut self,
        now: WallMillis,
        op: &Op,
        names: &[&[u8]],
        own_keys: &[&[u8]],
        retention_ms: u64,
        notify: Notify<'_>,
    ) -> (Reply, Option<Standing>) {
        let (fences, queues) = match op {
            Op::Peek { .. } | Op::Mark { .. } | Op::Replace { .. } => (&[][..], own_keys),
            _ if op.token().is_shared() => own_keys.split_at_checked(1).unwrap_or_default(),
            Op::Release { .. } => (&[][..], own_keys),
            Op::Acquire { .. } | Op::Seal { .. } | Op::Extend { .. } | Op::Repair { .. } => {
                (own_keys, &[][..])
            }
        };
        let queue = |index: usize| self.queues.get(*queues.get(index)?).copied();
        let cell = |(index, name): (usize, &&[u8])| Cell {
            key: self.locks.get(*name).copied(),
            fence: fences.get(index).map_or(0, |fence| self.read_fence(now, fence)),
            queue: queue(index).unwrap_or_default(),
        };
        let mut cells: Vec<Cell> = names.iter().enumerate().map(cell).collect();
        let reply = match (names, &mut cells[..]) {
            (&[name], [cell]) if op.token().is_shared() || self.readers.contains_key(name) => {
                self.readers.entry(name.into()).or_default().apply(cell, now, op, notify)
            }
            _ => cell::apply(&mut cells, now, op, notify),
        };
        let standing = names.first().zip(cells.first()).and_then(|(name, cell)| {
            match self.readers.get(*name) {
                Some(readers) => readers.standing(cell, now, op),
                None => Readers::<0>::default().standing(cell, now, op),
            }
        });
        for (name, cell) in names.iter().zip(&cells) {
            self.set_key(name, cell.key);
            // After a writer's seal, the fence belongs to the writer. Forget the readers' fence, so
            // that the next reader raises the fence instead of sharing it.
            if let (Op::Seal { token, .. }, Reply::Accepted { .. }) = (op, reply)
                && let Some(readers) = self.readers.get_mut(*name).filter(|_| !token.is_shared())
            {
                readers.fence = 0;
            }
        }
        for (queue, cell) in queues.iter().zip(&cells) {
            store(&mut self.queues, queue, Some(cell.queue).filter(|queue| !queue.is_empty()));
        }
        if matches!(reply, Reply::Accepted { .. }) && !matches!(op, Op::Release { .. }) {
            for (fence, cell) in fences.iter().zip(&cells).filter(|(_, cell)| cell.fence > 0) {
                // While readers hold the lock, count the retention from the expiry of the lock key.
                // The fence that they share must outlive the last reader.
                let readers = cell.key.filter(|key| key.token == Token::READERS);
                let expires_at =
                    readers.map_or(0, |key| key.expires_at.saturating_add(retention_ms));
                let expires_at = expires_at.max(fence_expiry(cell.fence, retention_ms));
                store(&mut self.fences, fence, Some((cell.fence, expires_at)));
            }
        }
        (reply, standing)
    }

    fn inspect(&mut self, now: WallMillis, names: &[&[u8]], fences: &[&[u8]]) -> Value {
        if let [name] = names
            && self.key(now, name).is_none()
        {
            self.restore(now, name);
        }
        let held: Vec<Key> = names.iter().filter_map(|name| self.read_key(now, name)).collect();
        let remaining = held.iter().map(|key| key.expires_at - now).max();
        let fence = fences.iter().map(|fence| self.read_fence(now, fence)).max();
        Value::Array(vec![
            held.first().map_or(Value::Nil, |key| Value::Bytes(key.token.to_hex().to_vec())),
            Value::Int(signed(remaining.unwrap_or(0))),
            Value::Int(signed(fence.unwrap_or(0))),
        ])
    }

    /// Reads a lock key. As in Redis, the read deletes an expired key, so a backward clock jump
    /// does not restore it.
    fn read_key(&mut self, now: WallMillis, name: &[u8]) -> Option<Key> {
        let key = self.key(now, name);
        self.set_key(name, key);
        key
    }

    fn read_fence(&self, now: WallMillis, fence: &[u8]) -> u64 {
        self.fences.get(fence).filter(|(_, expires_at)| now <= *expires_at).map_or(0, |it| it.0)
    }

    /// Returns the fields of `INFO` that clients read, from all sections.
    pub(crate) fn info(&self, now: WallMillis) -> String {
        // As in Redis, the uptime is the difference of two times that are rounded down to seconds.
        let uptime = |start: Start| (now / 1_000).saturating_sub(start.at / 1_000);
        let is_loading = self.is_loading(now);
        let loaded = self.start.filter(|_| !is_loading).unwrap_or_default();

        format!(
            "redis_version:7.2.0\r\nredis_mode:standalone\r\nrun_id:{:040x}\r\n\
             server_time_usec:{}\r\nuptime_in_seconds:{}\r\nrole:master\r\nmaxmemory:0\r\n\
             loading:{}\r\nrdb_last_load_keys_expired:{}\r\nrdb_last_load_keys_loaded:{}\r\n\
             aof_enabled:0\r\n",
            self.run_id,
            now.saturating_mul(1_000),
            self.start.map_or(ENDLESS_UPTIME_SECONDS, uptime),
            u8::from(is_loading),
            loaded.keys_expired,
            loaded.keys_loaded,
        )
    }
}

fn store<T>(keys: &mut Keys<T>, name: &[u8], value: Option<T>) {
    match value {
        Some(value) => drop(keys.insert(name.into(), value)),
        None => drop(keys.remove(name)),
    }
}

/// Encodes the reply to `op` as its script does. `time` is the node's time to include in the reply,
/// or `None` if the script does not report it.
#[must_use]
pub fn encode(op: &Op, reply: &Reply, time: Option<WallMillis>) -> Value {
    let number = |fence: &Option<Fence>| signed(fence.map_or(0, Fence::get));
    let millis = |left: &Duration| i64::try_from(left.as_millis()).unwrap_or(i64::MAX);
    match (op, reply) {
        (Op::Acquire { .. } | Op::Seal { .. } | Op::Repair { .. }, Reply::Accepted { fence }) => {
            let ints = [Some(1), Some(number(fence)), time.map(signed)];
            Value::Array(ints.into_iter().flatten().map(Value::Int).collect())
        }
        (Op::Acquire { .. } | Op::Repair { .. }, Reply::Rejected { remaining, fence }) => {
            Value::ints([
                0,
                remaining.as_ref().map_or(0, millis),
                number(fence),
                signed(time.unwrap_or(0)),
            ])
        }
        (_, Reply::Quarantined { remaining }) => Value::ints([2, millis(remaining)]),
        (_, Reply::Accepted { .. }) => Value::ints([1]),
        (_, Reply::Rejected { .. }) => Value::ints([0]),
        // A node never replies `Unknown`. Clients use it for a missing or invalid reply.
        (_, Reply::Unknown) => Value::Error("ERR no reply".to_owned()),
    }
}

fn encode_standing(standing: Standing) -> i64 {
    if let Standing::Behind { ahead, .. } = standing {
        return ahead.into();
    }
    if standing == Standing::Turn { TURN } else { JOIN }
}

/// Converts a number to the signed integer that Lua returns.
fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
