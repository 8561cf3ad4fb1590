//! Faults that work on every node, because they need only commands.
//!
//! These methods of `dyn Node` connect directly to the Redis server, bypassing the proxies, and
//! block until it replies. The faults fail on a user's own server, unless it is declared
//! disposable.

use std::thread;
use std::time::{Duration, Instant};

use redis::{FromRedisValue, IntoConnectionInfo, Value};

use super::{Ability, Node, NodeError, ask};
use crate::live::{PATIENCE, POLL_INTERVAL};

/// The timeout of [`Node::command`](trait.Node.html#method.command). It is half of `PATIENCE`, so
/// that a hung command fails with its own error before a surrounding wait times out.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);

/// How many times [`evict`](trait.Node.html#method.evict) may lower `maxmemory` before it fails.
/// Evicting one key takes a few such steps, and a node has few keys.
const MAX_EVICTION_STEPS: usize = 200;

/// The database number that stands for the database in the node's URL.
const URL_DATABASE: u32 = 0;

/// A script that subtracts `ARGV[1]` milliseconds from the ttl of every key in every database, and
/// deletes the keys that have no time left. A jump of the wall clock has the same effect.
const SHIFT_EXPIRIES: &str = "
    local by = tonumber(ARGV[1])
    for database in string.gmatch(redis.call('INFO', 'keyspace'), 'db(%d+):') do
        redis.call('SELECT', database)
        for _, key in ipairs(redis.call('KEYS', '*')) do
            local left = redis.call('PTTL', key)
            if left >= 0 then
                if left > by then redis.call('PEXPIRE', key, left - by) else redis.call('DEL', key) end
            end
        end
    end
    return redis.status_reply('OK')";

/// When a node writes to disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fsync {
    /// After each write, before the node replies (`appendfsync always`).
    Always,
    /// Once a second.
    EverySecond,
    /// When the operating system flushes its cache (`appendfsync no`).
    Never,
    /// There is no append-only file.
    Off,
}

/// The `maxmemory-policy`: which keys a node evicts when it runs out of memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Eviction {
    /// Evicts nothing, and rejects writes (`noeviction`).
    Refuse,
    /// Evicts the keys that expire first, which are usually locks (`volatile-ttl`).
    SoonestExpiry,
    /// Evicts random keys (`allkeys-random`).
    Random,
}

impl Eviction {
    const fn policy(self) -> &'static str {
        match self {
            Self::Refuse => "noeviction",
            Self::SoonestExpiry => "volatile-ttl",
            Self::Random => "allkeys-random",
        }
    }
}

impl dyn Node + '_ {
    /// Runs one command over a fresh direct connection and returns its reply.
    ///
    /// # Errors
    ///
    /// If the node rejects the command, or does not reply within 5 s.
    pub fn command(&self, args: &[&str]) -> Result<Value, NodeError> {
        self.query(args)
    }

    /// Like `command`, but converts the reply to `T`.
    pub fn query<T: FromRedisValue>(&self, args: &[&str]) -> Result<T, NodeError> {
        let what = args.first().copied().unwrap_or("an empty command");
        ask(self.url(), args, COMMAND_TIMEOUT)
            .map_err(|error| NodeError::failed(self.name(), what, error))
    }

    /// Like `query`, but in `database`. 0 selects the database in the node's URL.
    pub(in crate::live) fn query_in<T: FromRedisValue>(
        &self,
        database: u32,
        args: &[&str],
    ) -> Result<T, NodeError> {
        if database == URL_DATABASE {
            return self.query(args);
        }

        let reply = self.url().into_connection_info().and_then(|server| {
            let settings = server.redis_settings().clone().set_db(database.into());
            ask(server.set_redis_settings(settings), args, COMMAND_TIMEOUT)
        });
        reply.map_err(|error| NodeError::failed(self.name(), args[0], error))
    }

    /// Returns the server's wall-clock time, since the Unix epoch.
    pub fn clock(&self) -> Result<Duration, NodeError> {
        let (seconds, micros): (u64, u64) = self.query(&["TIME"])?;
        Ok(Duration::from_secs(seconds) + Duration::from_micros(micros))
    }

    /// Deletes all keys on the node, with `FLUSHALL`.
    pub fn flush(&self) -> Result<(), NodeError> {
        self.run_admin_command(&["FLUSHALL", "SYNC"])
    }

    /// Empties the node's script cache, with `SCRIPT FLUSH`.
    pub fn flush_scripts(&self) -> Result<(), NodeError> {
        self.run_admin_command(&["SCRIPT", "FLUSH", "SYNC"])
    }

    /// Sets the node's fsync policy.
    pub fn set_fsync(&self, fsync: Fsync) -> Result<(), NodeError> {
        for (name, value) in fsync.settings() {
            self.run_admin_command(&["CONFIG", "SET", name, value])?;
        }
        self.wait_for_rewrite()?;

        // Call `remember` only after the rewrite, instead of using `set_config`. `remember` records
        // the current length of the append-only file as the part that survives a simulated power
        // loss, so the file has to be complete.
        for (name, value) in fsync.settings() {
            self.remember(name, value);
        }
        Ok(())
    }

    /// Sets the node's `maxmemory` and eviction policy. `None` removes the limit.
    pub fn limit_memory(&self, bytes: Option<u64>, eviction: Eviction) -> Result<(), NodeError> {
        self.set_config("maxmemory-policy", eviction.policy())?;
        // To Redis, 0 means no limit.
        self.set_config("maxmemory", &bytes.unwrap_or(0).to_string())
    }

    /// Lowers `maxmemory` until the server has evicted all of `keys`, then removes the limit.
    ///
    /// Returns the total number of evicted keys, which can include others that expire soon.
    pub fn evict(&self, keys: &[&str]) -> Result<u64, NodeError> {
        self.evict_by(Eviction::SoonestExpiry.policy(), URL_DATABASE, keys)
    }

    /// Like `evict`, but with any `maxmemory-policy` and in any database.
    pub(in crate::live) fn evict_by(
        &self,
        policy: &str,
        database: u32,
        keys: &[&str],
    ) -> Result<u64, NodeError> {
        let before = self.eviction_count()?;
        self.set_config("maxmemory-policy", policy)?;

        let lowered = self.lower_limit_until_evicted(database, keys);
        // Restore Redis's defaults for `maxmemory` and its policy, even if the eviction failed.
        self.limit_memory(None, Eviction::Refuse)?;
        lowered?;

        Ok(self.eviction_count()? - before)
    }

    /// Shifts all expiries, as if the wall clock had jumped ahead by `by_ms` (back, if negative).
    ///
    /// This works on any server, but does not change the result of `TIME`.
    pub fn jump(&self, by_ms: i64) -> Result<(), NodeError> {
        self.run_admin_command(&["EVAL", SHIFT_EXPIRIES, "0", &by_ms.to_string()])
    }

    /// Waits for the background rewrite with which Redis creates its append-only file.
    fn wait_for_rewrite(&self) -> Result<(), NodeError> {
        let deadline = Instant::now() + PATIENCE;
        while self.is_rewriting()? {
            if Instant::now() > deadline {
                let what = "begin an append-only file";
                return Err(NodeError::failed(self.name(), what, "it takes too long"));
            }
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    fn is_rewriting(&self) -> Result<bool, NodeError> {
        let is_set = |name| self.statistic("persistence", name).map(|value| value != 0);
        Ok(is_set("aof_rewrite_in_progress")? || is_set("aof_rewrite_scheduled")?)
    }

    /// Changes a setting, both now and for later restarts.
    fn set_config(&self, name: &str, value: &str) -> Result<(), NodeError> {
        self.run_admin_command(&["CONFIG", "SET", name, value])?;
        self.remember(name, value);
        Ok(())
    }

    /// Runs a command that affects the whole server, if the harness may change that server.
    fn run_admin_command(&self, args: &[&str]) -> Result<(), NodeError> {
        if !self.can(Ability::Command) {
            let why = "the harness may not change this server; `--disposable` allows it";
            return Err(NodeError::unable(self.name(), Ability::Command, why));
        }
        self.query::<Value>(args).map(drop)
    }

    /// Lowers `maxmemory` in small steps until `keys` are gone, to evict few other keys.
    fn lower_limit_until_evicted(&self, database: u32, keys: &[&str]) -> Result<(), NodeError> {
        let exists_command = [&["EXISTS"], keys].concat();
        // With more samples, Redis is more likely to find the keys that expire first.
        self.set_config("maxmemory-samples", "64")?;

        let mut evicted_before = self.eviction_count()?;
        let mut step_bytes = 1;
        for _ in 0..MAX_EVICTION_STEPS {
            let remaining_keys: u64 = self.query_in(database, &exists_command)?;
            if remaining_keys == 0 {
                return Ok(());
            }

            let used = self.statistic("memory", "used_memory")?;
            // Keep `maxmemory` above 0, which to Redis would mean no limit.
            let limit = used.saturating_sub(step_bytes).max(1);
            self.set_config("maxmemory", &limit.to_string())?;

            // Double the step until a key is evicted, and then start again at 1 byte. The memory
            // use of connections varies, so a `maxmemory` just below the last `used_memory` may
            // evict nothing.
            let evicted = self.eviction_count()?;
            step_bytes = if evicted == evicted_before { step_bytes.saturating_mul(2) } else { 1 };
            evicted_before = evicted;
        }

        let why =
            format!("{MAX_EVICTION_STEPS} evictions did not meet them; do they expire at all?");
        Err(NodeError::failed(self.name(), "evict keys", why))
    }

    fn eviction_count(&self) -> Result<u64, NodeError> {
        self.statistic("stats", "evicted_keys")
    }

    /// Reads a number from a section of `INFO`.
    fn statistic(&self, section: &str, name: &str) -> Result<u64, NodeError> {
        let info: String = self.query(&["INFO", section])?;
        let value = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        let number = value.and_then(|value| value.trim().parse().ok());
        number.ok_or_else(|| {
            NodeError::failed(self.name(), "INFO", format!("it does not tell {name}"))
        })
    }
}
