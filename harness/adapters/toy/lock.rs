//! A plain Redlock client in which bugs can be planted.

use std::collections::{HashMap, HashSet};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use redis::{Client, Cmd, Connection, FromRedisValue, RedisResult};
use serde::Deserialize;

/// The longest pause between two attempts.
const RETRY_MS: u64 = 30;
const ACQUIRE: &str = "return redis.call('SET', KEYS[1], ARGV[1], 'NX', 'PX', ARGV[2]) and 1 or 0";
/// The second copy of this command deletes what the first one has set.
const TOGGLE: &str =
    "if redis.call('GET', KEYS[1]) == ARGV[1] then redis.call('DEL', KEYS[1]) return 0 end
                      return redis.call('SET', KEYS[1], ARGV[1], 'NX', 'PX', ARGV[2]) and 1 or 0";
const EXTEND: &str =
    "return redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('PEXPIRE', KEYS[1], ARGV[2]) or 0";
const RELEASE: &str =
    "return redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('DEL', KEYS[1]) or 0";

/// No script, but the command.
const DELETE: &str = "DEL";

/// What can be wrong. Each is a mistake that somebody made, or could have made.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, Hash)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Bug {
    /// One vote is a majority.
    OneNode,
    /// Half of the nodes are a majority.
    Half,
    /// Only the nodes that answer count.
    MajorityOfAnswers,
    /// A majority and one more is needed.
    OneVoteTooMany,
    /// Every node has to grant the lock.
    AllNodes,
    /// Acquiring overwrites the key of another client.
    Overwrite,
    /// Releasing deletes the key of another client.
    DeleteAny,
    /// A new connection deletes the keys that the client knows, because it may have left them.
    DeleteOnConnect,
    /// Acquiring a lock twice with the same token releases it.
    Toggle,
    /// The key never expires.
    NoTtl,
    /// The validity is not reduced by the drift of clocks.
    NoDriftMargin,
    /// The validity is counted from the last reply, not from the first request.
    ValidityFromReply,
    /// The validity of a lock that took longer than its ttl becomes negative, and so very long.
    EndlessValidity,
    /// An extension counts however few nodes confirm it.
    BlindExtension,
    /// A node may take as long as it likes.
    NoTimeout,
    /// A connection that broke is not replaced.
    NoReconnect,
    /// Scripts are loaded once, and NOSCRIPT is an error.
    NoRetryOnNoscript,
    /// Claims `cleanup`, but does not remove the keys of a failed attempt.
    NoCleanup,
    /// Claims `cleanup`, but removes the keys of a failed attempt only once, however late its
    /// commands arrive.
    DropLateReplies,
    /// Claims `guard`, but counts the votes of nodes that have lost their data.
    NoGuard,
    /// Claims `fence`, but each client counts on its own.
    OwnFences,
    /// Claims `fence`, but takes the time of any node for one.
    FenceFromNodeClock,
}

/// A client of some nodes.
pub(crate) struct Redlock {
    nodes: Vec<Node>,
    bugs: HashSet<Bug>,
    /// How many locks were asked for: part of their tokens.
    count: u64,
}

struct Node {
    client: Client,
    connection: Option<Connection>,
    was_connected: bool,
    /// The longest time for one command.
    timeout: Option<Duration>,
    bugs: HashSet<Bug>,
    /// Scripts that were loaded, with their hashes.
    hashes: HashMap<String, String>,
    /// The keys that it has used.
    keys: HashSet<String>,
}

/// A lock that was granted.
pub(crate) struct Lock {
    resource: String,
    token: String,
}

/// Why a lock was not granted.
pub(crate) enum Failure {
    /// Another client has it.
    Contended,
    /// Too few nodes answer.
    Unavailable,
}

impl Redlock {
    pub(crate) fn new(
        urls: Vec<String>,
        timeout: Duration,
        bugs: &HashSet<Bug>,
    ) -> RedisResult<Self> {
        let node = |url| {
            let timeout = (!bugs.contains(&Bug::NoTimeout)).then_some(timeout);
            let (client, bugs) = (Client::open(url)?, bugs.clone());
            Ok(Node {
                client,
                connection: None,
                was_connected: false,
                timeout,
                bugs,
                hashes: HashMap::new(),
                keys: HashSet::new(),
            })
        };
        let nodes = urls.into_iter().map(node).collect::<RedisResult<_>>()?;
        Ok(Self { nodes, bugs: bugs.clone(), count: 0 })
    }

    fn has(&self, bug: Bug) -> bool {
        self.bugs.contains(&bug)
    }

    pub(crate) fn acquire(
        &mut self,
        resource: &str,
        ttl: Duration,
        wait: Duration,
    ) -> Result<(Lock, Duration, Option<u64>), Failure> {
        let until = Instant::now() + wait;
        loop {
            self.count += 1;
            let token = format!("toy-{}-{}", std::process::id(), self.count);
            let lock = Lock { resource: resource.to_owned(), token };
            let begin = Instant::now();
            let replies =
                self.run(if self.has(Bug::Toggle) { TOGGLE } else { ACQUIRE }, &lock, ttl);
            let validity = self.validity(begin, ttl);
            if self.is_granted(&replies) && !validity.is_zero() {
                return Ok((lock, validity, self.fence()));
            }
            if !self.has(Bug::NoCleanup) {
                self.run(RELEASE, &lock, ttl);
            }
            if Instant::now() >= until {
                let answers = replies.iter().flatten().count();
                let is_outage = answers <= self.nodes.len() / 2;
                return Err(if is_outage { Failure::Unavailable } else { Failure::Contended });
            }
            // Different for each client, so that they do not split the votes again and again.
            // A timed wait of the standard library, which a faked clock would keep from ending.
            thread::park_timeout(Duration::from_millis(1 + now_ns() / 1_000 % RETRY_MS));
        }
    }

    /// Returns the new validity, unless the lock was lost.
    pub(crate) fn extend(&mut self, lock: &Lock, ttl: Duration) -> Option<Duration> {
        let begin = Instant::now();
        let replies = self.run(EXTEND, lock, ttl);
        let is_extended = self.is_granted(&replies) || self.has(Bug::BlindExtension);
        is_extended.then(|| self.validity(begin, ttl)).filter(|validity| !validity.is_zero())
    }

    /// Returns whether a majority of nodes still had the lock.
    pub(crate) fn release(&mut self, lock: &Lock) -> bool {
        let script = if self.has(Bug::DeleteAny) { DELETE } else { RELEASE };
        let replies = self.run(script, lock, Duration::ZERO);
        self.is_granted(&replies)
    }

    fn validity(&self, begin: Instant, ttl: Duration) -> Duration {
        if self.has(Bug::EndlessValidity) {
            return Duration::from_secs(86_400);
        }
        let elapsed = begin.elapsed();
        let elapsed = if self.has(Bug::ValidityFromReply) { Duration::ZERO } else { elapsed };
        let drift = ttl / 100 + Duration::from_millis(2);
        let drift = if self.has(Bug::NoDriftMargin) { Duration::ZERO } else { drift };
        ttl.saturating_sub(elapsed + drift)
    }

    fn is_granted(&self, replies: &[Option<u64>]) -> bool {
        let (nodes, answers) = (replies.len(), replies.iter().flatten().count());
        let needed = match () {
            () if self.has(Bug::OneNode) => 1,
            () if self.has(Bug::Half) => nodes.div_ceil(2),
            () if self.has(Bug::MajorityOfAnswers) => answers / 2 + 1,
            () if self.has(Bug::OneVoteTooMany) => nodes / 2 + 2,
            () if self.has(Bug::AllNodes) => nodes,
            () => nodes / 2 + 1,
        };
        replies.iter().filter(|reply| **reply == Some(1)).count() >= needed
    }

    fn fence(&mut self) -> Option<u64> {
        if self.has(Bug::OwnFences) {
            return Some(self.count);
        }
        let node = usize::try_from(now_ns() / 1_000).unwrap_or(0) % self.nodes.len();
        let time = self.has(Bug::FenceFromNodeClock).then(|| redis::cmd("TIME"))?;
        let (seconds, micros) = self.nodes[node].ask::<(u64, u64)>(&time).ok()?;
        Some(seconds * 1_000_000 + micros)
    }

    /// Runs a script on all nodes at the same time. Returns the reply of each that answers.
    fn run(&mut self, script: &str, lock: &Lock, ttl: Duration) -> Vec<Option<u64>> {
        thread::scope(|scope| {
            let run = |node| scope.spawn(move || Node::run(node, script, lock, ttl).ok());
            let replies: Vec<_> = self.nodes.iter_mut().map(run).collect();
            replies.into_iter().map(|reply| reply.join().ok().flatten()).collect()
        })
    }
}

impl Node {
    fn has(&self, bug: Bug) -> bool {
        self.bugs.contains(&bug)
    }

    fn run(&mut self, script: &str, lock: &Lock, ttl: Duration) -> RedisResult<u64> {
        let (key, token, ttl) = (&lock.resource, &lock.token, ttl.as_millis().to_string());
        if script == DELETE {
            return self.ask(redis::cmd(DELETE).arg(key));
        }
        let mut cmd = redis::cmd("EVAL");
        if script == ACQUIRE && self.has(Bug::Overwrite) {
            cmd.arg("redis.call('SET', KEYS[1], ARGV[1], 'PX', ARGV[2]) return 1");
        } else if script == ACQUIRE && self.has(Bug::NoTtl) {
            cmd.arg("return redis.call('SETNX', KEYS[1], ARGV[1])");
        } else if self.has(Bug::NoRetryOnNoscript) {
            if !self.hashes.contains_key(script) {
                let hash = self.ask(redis::cmd("SCRIPT").arg("LOAD").arg(script))?;
                self.hashes.insert(script.to_owned(), hash);
            }
            cmd = redis::cmd("EVALSHA");
            cmd.arg(&self.hashes[script]);
        } else {
            cmd.arg(script);
        }
        if self.has(Bug::DeleteOnConnect) && self.connection.is_none() {
            self.ask::<u64>(redis::cmd("DEL").arg(key).arg(&self.keys))?;
        }
        self.keys.insert(key.clone());
        self.ask(cmd.arg(1).arg(key).arg(token).arg(ttl))
    }

    fn ask<T: FromRedisValue>(&mut self, cmd: &Cmd) -> RedisResult<T> {
        let mut connection = match (self.connection.take(), self.timeout) {
            (Some(connection), _) => connection,
            (None, _) if self.was_connected && self.has(Bug::NoReconnect) => {
                return Err(std::io::Error::from(std::io::ErrorKind::NotConnected).into());
            }
            (None, Some(timeout)) => self.client.get_connection_with_timeout(timeout)?,
            (None, None) => self.client.get_connection()?,
        };
        self.was_connected = true;
        connection.set_read_timeout(self.timeout)?;
        let reply = cmd.query(&mut connection)?;
        self.connection = Some(connection);
        Ok(reply)
    }
}

fn now_ns() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_nanos()).unwrap_or(0)
}
