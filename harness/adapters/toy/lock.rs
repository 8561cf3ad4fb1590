//! A plain Redlock client in which bugs can be planted.

use std::collections::{HashMap, HashSet};
use std::io::Write;
use std::net::TcpStream;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use redis::{Client, Cmd, Connection, FromRedisValue, Parser, RedisError, RedisResult};

use crate::traits::{Bug, Style, Traits};

/// The maximum delay between two attempts.
const RETRY_MS: u64 = 30;
const SLOW_RETRY_MS: u64 = 200;

/// A client's request to a node.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Acquire,
    Extend,
    Release,
    /// Removes the key of a failed attempt.
    Undo,
}

impl Step {
    /// Returns `true` if the step waits for all nodes, and succeeds however long that took.
    fn accepts_expired(self, traits: &Traits) -> bool {
        match self {
            Self::Acquire => traits.has(Bug::GrantExpired),
            Self::Extend => traits.has(Bug::ExtendExpired),
            Self::Release | Self::Undo => false,
        }
    }
}

/// A Redlock client for a set of nodes.
pub(crate) struct Redlock {
    nodes: Vec<Node>,
    traits: Traits,
    /// The number of attempts so far, which is part of each token.
    count: u64,
    /// The number of attempts in which some node did not reply.
    incomplete: u64,
}

struct Node {
    client: Client,
    connection: Option<Connection>,
    /// Replaces `connection` for `Bug::StaleReply`. That bug has to read the late reply to a
    /// command that has timed out, and a redis-rs connection would skip that reply.
    socket: Option<(TcpStream, Parser)>,
    was_connected: bool,
    /// Whether the current command has no timeout.
    is_patient: bool,
    /// The error of the last command, if it failed.
    error: Option<RedisError>,
    /// The timeout of one command.
    timeout: Option<Duration>,
    traits: Traits,
    /// The loaded scripts, each with its SHA.
    hashes: HashMap<String, String>,
    /// The keys that the client has used on this node.
    keys: HashSet<String>,
}

/// A lock that was granted.
#[derive(Clone)]
pub(crate) struct Lock {
    resource: String,
    token: String,
}

/// The reason why a lock was not granted.
pub(crate) enum Failure {
    /// Another client holds the lock.
    Contended,
    /// Too few nodes replied.
    Unavailable,
}

impl Redlock {
    pub(crate) fn new(urls: Vec<String>, timeout: Duration, traits: &Traits) -> RedisResult<Self> {
        let node = |url| {
            let timeout = (!traits.has(Bug::NoTimeout)).then_some(timeout);
            let (client, traits) = (Client::open(url)?, traits.clone());
            Ok(Node {
                client,
                connection: None,
                socket: None,
                was_connected: false,
                is_patient: false,
                error: None,
                timeout,
                traits,
                hashes: HashMap::new(),
                keys: HashSet::new(),
            })
        };
        let mut nodes: Vec<_> = urls.into_iter().map(node).collect::<RedisResult<_>>()?;
        if traits.has(Bug::MajorityAtStart) {
            nodes.retain_mut(|node| node.query::<()>(&redis::cmd("PING")).is_ok());
        }
        Ok(Self { nodes, traits: traits.clone(), count: 0, incomplete: 0 })
    }

    /// Creates a second client for the same nodes, for use on another thread.
    pub(crate) fn clone_client(&self) -> Self {
        let clone_node = |node: &Node| Node {
            client: node.client.clone(),
            connection: None,
            socket: None,
            was_connected: false,
            is_patient: false,
            error: None,
            timeout: node.timeout,
            traits: node.traits.clone(),
            hashes: HashMap::new(),
            keys: HashSet::new(),
        };
        Self {
            nodes: self.nodes.iter().map(clone_node).collect(),
            traits: self.traits.clone(),
            count: 0,
            incomplete: 0,
        }
    }

    fn has(&self, bug: Bug) -> bool {
        self.traits.has(bug)
    }

    pub(crate) fn acquire(
        &mut self,
        resource: &str,
        ttl: Duration,
        wait: Duration,
    ) -> Result<(Lock, Duration, Option<u64>), Failure> {
        let until = Instant::now() + wait;
        let mut stale_votes = 0;
        loop {
            self.count += 1;
            let token = match self.has(Bug::SameToken) {
                true => "toy-locked".to_owned(),
                false if self.traits.is(Style::OneToken) => {
                    format!("toy-{}-own", std::process::id())
                }
                false => format!("toy-{}-{}", std::process::id(), self.count),
            };
            let is_dated = self.traits.is(Style::Dated) || self.has(Bug::TakeoverByWallClock);
            // Put the deadline 20 ttls ahead: extensions do not change the token, so its deadline
            // has to cover several of them.
            let token = if is_dated { format!("{token}-{}", wall_ms(ttl * 20)) } else { token };
            let lock = Lock { resource: resource.to_owned(), token };
            let begin = Instant::now();
            let replies = self.run(Step::Acquire, &lock, ttl);
            let validity = self.validity(Step::Acquire, begin, ttl);
            if self.has(Bug::StaleVotes) {
                stale_votes += replies.iter().filter(|reply| **reply == Some(1)).count();
            }
            let is_granted = self.is_granted(Step::Acquire, &replies)
                || stale_votes > self.nodes.len() / 2
                || self.has(Bug::LuckyOnce) && self.try_luck(&replies)
                || self.has(Bug::FailOpen) && self.looks_like_failover();
            let gives_up = self.has(Bug::GivesUpAtError) && self.has_error_reply();
            let is_valid = !validity.is_zero() || Step::Acquire.accepts_expired(&self.traits);
            if is_granted && is_valid && !gives_up {
                return Ok((lock, validity, self.fence()));
            }
            if !self.has(Bug::NoCleanup) {
                self.run(Step::Undo, &lock, ttl);
            }
            if Instant::now() >= until || gives_up || self.has(Bug::NoWait) {
                let answers = replies.iter().flatten().count();
                let is_outage =
                    answers <= self.nodes.len() / 2 || self.traits.is(Style::BusyIsError);
                return Err(if is_outage { Failure::Unavailable } else { Failure::Contended });
            }
            // Add jitter, so that clients do not split the vote repeatedly.
            let most = if self.traits.is(Style::SlowRetries) { SLOW_RETRY_MS } else { RETRY_MS };
            pause(Duration::from_millis(1 + now_ns() / 1_000 % most));
        }
    }

    /// Returns the new validity, unless the lock was lost.
    pub(crate) fn extend(&mut self, lock: &Lock, ttl: Duration) -> Option<Duration> {
        let begin = Instant::now();
        let replies = self.run(Step::Extend, lock, ttl);
        let is_extended = self.is_granted(Step::Extend, &replies) || self.has(Bug::BlindExtension);
        is_extended
            .then(|| self.validity(Step::Extend, begin, ttl))
            .filter(|validity| !validity.is_zero() || Step::Extend.accepts_expired(&self.traits))
    }

    /// Returns whether a majority of nodes still had the lock.
    pub(crate) fn release(&mut self, lock: &Lock) -> bool {
        let replies = self.run(Step::Release, lock, Duration::ZERO);
        self.is_granted(Step::Release, &replies)
    }

    fn has_in(&self, step: Step, bug: Bug) -> bool {
        self.has(bug) && (step == Step::Extend || !self.has(Bug::InExtension))
    }

    fn validity(&self, step: Step, begin: Instant, ttl: Duration) -> Duration {
        if self.has_in(step, Bug::EndlessValidity) {
            return Duration::from_secs(86_400);
        }
        let elapsed = begin.elapsed();
        let elapsed =
            if self.has_in(step, Bug::ValidityFromReply) { Duration::ZERO } else { elapsed };
        let elapsed =
            if self.has_in(step, Bug::ElapsedInSeconds) { elapsed / 1_000 } else { elapsed };
        let drift = ttl / 100 + Duration::from_millis(2);
        let drift = if self.has_in(step, Bug::NoDriftMargin) { Duration::ZERO } else { drift };
        if self.has_in(step, Bug::DriftAdded) {
            return (ttl + drift).saturating_sub(elapsed);
        }
        ttl.saturating_sub(elapsed + drift)
    }

    fn is_granted(&self, step: Step, replies: &[Option<u64>]) -> bool {
        let (nodes, answers) = (replies.len(), replies.iter().flatten().count());
        let needed = match () {
            () if self.has_in(step, Bug::OneNode) => 1,
            () if self.has_in(step, Bug::Half) => nodes.div_ceil(2),
            () if self.has_in(step, Bug::MajorityOfAnswers) => answers / 2 + 1,
            () if self.has_in(step, Bug::OneVoteTooMany) => nodes / 2 + 2,
            () if self.has_in(step, Bug::AllNodes) => nodes,
            () => nodes / 2 + 1,
        };
        let is_vote = |reply: &&Option<u64>| {
            reply.is_some_and(|it| it == 1 || self.has_in(step, Bug::RefusalsAsVotes))
        };
        replies.iter().filter(is_vote).count() >= needed
    }

    /// Implements `Bug::LuckyOnce`. Returns `true` only once across all clients: for the first
    /// attempt that gets a majority after its client has had more than 12 attempts in which some
    /// node did not reply.
    fn try_luck(&mut self, replies: &[Option<u64>]) -> bool {
        self.incomplete += u64::from(replies.contains(&None));
        let votes = replies.iter().filter(|reply| **reply == Some(1)).count();
        let is_due = self.incomplete > 12 && votes > replies.len() / 2;

        let take_luck = |node: &mut Node| node.query(&Cmd::set_nx("toy-luck", 1)).unwrap_or(false);
        is_due && self.nodes.last_mut().is_some_and(take_luck)
    }

    fn has_error_reply(&self) -> bool {
        self.nodes.iter().filter_map(|node| node.error.as_ref()).any(|error| !error.is_io_error())
    }

    fn looks_like_failover(&self) -> bool {
        let mut errors = self.nodes.iter().filter_map(|node| node.error.as_ref());
        errors.clone().any(|error| error.to_string().contains("read only"))
            && errors.any(|error| error.is_io_error() && !error.is_timeout())
    }

    fn fence(&mut self) -> Option<u64> {
        if self.has(Bug::OwnFences) {
            return Some(self.count);
        }
        let node = usize::try_from(now_ns() / 1_000).unwrap_or(0) % self.nodes.len();
        let time = self.has(Bug::FenceFromNodeClock).then(|| redis::cmd("TIME"))?;
        let (seconds, micros) = self.nodes[node].query::<(u64, u64)>(&time).ok()?;
        Some(seconds * 1_000_000 + micros)
    }

    /// Runs a step on the nodes. Returns each node's reply, or `None` if its command failed.
    fn run(&mut self, step: Step, lock: &Lock, ttl: Duration) -> Vec<Option<u64>> {
        let spared = usize::from(
            matches!(step, Step::Release | Step::Undo) && self.traits.is(Style::LeavesKey),
        );
        let asked = self.nodes.len().saturating_sub(spared);
        let nodes = self.nodes.iter_mut().take(asked);
        let run = move |node: &mut Node| {
            let reply = node.run(step, lock, ttl);
            node.error = reply.as_ref().err().cloned();
            reply.ok()
        };
        let mut replies: Vec<_> = match self.traits.is(Style::OneByOne) {
            true => nodes.map(run).collect(),
            false => thread::scope(|scope| {
                let replies: Vec<_> = nodes.map(|node| scope.spawn(move || run(node))).collect();
                replies.into_iter().map(|reply| reply.join().ok().flatten()).collect()
            }),
        };
        replies.resize(self.nodes.len(), None);
        replies
    }
}

impl Node {
    fn has(&self, bug: Bug) -> bool {
        self.traits.has(bug)
    }

    fn run(&mut self, step: Step, lock: &Lock, ttl: Duration) -> RedisResult<u64> {
        let (key, token) = (&lock.resource, &lock.token);
        self.is_patient = step.accepts_expired(&self.traits);
        let ttl = if self.has(Bug::TtlInMilliseconds) {
            Duration::from_millis(ttl.as_secs().max(1))
        } else {
            ttl
        }
        .as_millis()
        .to_string();
        if self.has(Bug::DeleteOnConnect) && self.connection.is_none() {
            self.query::<u64>(redis::cmd("DEL").arg(key).arg(&self.keys))?;
        }
        self.keys.insert(key.clone());
        let (delete, expire) = (Cmd::del(key), redis::cmd("PEXPIRE").arg(key).arg(&ttl).clone());
        let is_ours = |node: &mut Self| {
            node.query::<Option<String>>(&Cmd::get(key)).map(|held| held.as_ref() == Some(token))
        };
        let (is_allowed, second) = match step {
            Step::Release if self.has(Bug::DeleteAny) => (true, delete),
            Step::Release if self.has(Bug::GetThenDelete) => (is_ours(self)?, delete),
            Step::Extend if self.has(Bug::ExtendAny) => (true, expire),
            Step::Extend if self.has(Bug::GetThenExpire) => (is_ours(self)?, expire),
            Step::Acquire if self.has(Bug::SetThenExpire) => {
                (self.query(&Cmd::set_nx(key, token))?, expire)
            }
            Step::Acquire | Step::Extend | Step::Release | Step::Undo => {
                (true, self.call(step)?.arg(1).arg(key).arg(token).arg(ttl).clone())
            }
        };
        if is_allowed { self.query(&second) } else { Ok(0) }
    }

    /// Returns the start of the `EVAL` or `EVALSHA` command that runs the step's script.
    fn call(&mut self, step: Step) -> RedisResult<Cmd> {
        let script = self.script(step);
        if !self.has(Bug::NoRetryOnNoscript) {
            return Ok(redis::cmd("EVAL").arg(script).clone());
        }
        if !self.hashes.contains_key(&script) {
            let hash = self.query(redis::cmd("SCRIPT").arg("LOAD").arg(&script))?;
            self.hashes.insert(script.clone(), hash);
        }
        Ok(redis::cmd("EVALSHA").arg(&self.hashes[&script]).clone())
    }

    fn script(&self, step: Step) -> String {
        let (is_ours, value) = match () {
            () if self.traits.is(Style::Hash) => {
                ("redis.pcall('HGET', KEYS[1], ARGV[1]) == '1'", "")
            }
            () if self.traits.is(Style::Stamped) => (
                "string.match(redis.call('GET', KEYS[1]) or '', '^[^:]*') == ARGV[1]",
                "ARGV[1] .. ':' .. redis.call('TIME')[1]",
            ),
            () => ("redis.call('GET', KEYS[1]) == ARGV[1]", "ARGV[1]"),
        };
        let (set, expire) = match self.has(Bug::TtlInSeconds) {
            true => ("'NX', 'EX', ARGV[2]", "redis.call('EXPIRE', KEYS[1], ARGV[2])"),
            false => ("'NX', 'PX', ARGV[2]", "redis.call('PEXPIRE', KEYS[1], ARGV[2])"),
        };
        let now_ms = wall_ms(Duration::ZERO);
        let set_with = |options: &str| {
            format!("return redis.call('SET', KEYS[1], {value}, {options}) and 1 or 0")
        };
        match step {
            Step::Extend if self.has(Bug::ExpiryByWallClock) => format!(
                "return {is_ours} and redis.call('PEXPIREAT', KEYS[1], {now_ms} + ARGV[2]) or 0"
            ),
            Step::Extend => format!("return {is_ours} and {expire} or 0"),
            Step::Release | Step::Undo => {
                format!("return {is_ours} and redis.call('DEL', KEYS[1]) or 0")
            }
            Step::Acquire if self.traits.is(Style::Hash) => format!(
                "return redis.call('EXISTS', KEYS[1]) == 0 and redis.call('HSET', KEYS[1], ARGV[1], 1) and {expire} or 0"
            ),
            Step::Acquire if self.has(Bug::Overwrite) => set_with("'PX', ARGV[2]"),
            Step::Acquire if self.has(Bug::NoTtl) => set_with("'NX'"),
            Step::Acquire if self.has(Bug::ExpiryByWallClock) && !self.has(Bug::InExtension) => {
                set_with(&format!("'NX', 'PXAT', {now_ms} + ARGV[2]"))
            }
            Step::Acquire if self.has(Bug::TakeoverByWallClock) => format!(
                "local held = redis.call('GET', KEYS[1]) \
                 if held and tonumber(held:match('%d+$')) > {now_ms} then return 0 end {}",
                set_with("'PX', ARGV[2]")
            ),
            // Not idempotent: a duplicate of this command deletes the key that the original set.
            Step::Acquire if self.has(Bug::Toggle) => {
                format!(
                    "if {is_ours} then redis.call('DEL', KEYS[1]) return 0 end {}",
                    set_with(set)
                )
            }
            Step::Acquire => set_with(set),
        }
    }

    fn query<T: FromRedisValue>(&mut self, cmd: &Cmd) -> RedisResult<T> {
        if self.has(Bug::StaleReply) {
            return self.query_on_socket(cmd);
        }

        let timeout = self.timeout.filter(|_| !self.is_patient);
        let mut connection = match (self.connection.take(), timeout) {
            (Some(connection), _) => connection,
            (None, _) if self.was_connected && self.has(Bug::NoReconnect) => {
                return Err(std::io::Error::from(std::io::ErrorKind::NotConnected).into());
            }
            (None, Some(timeout)) => self.client.get_connection_with_timeout(timeout)?,
            (None, None) => self.client.get_connection()?,
        };
        self.was_connected = true;
        connection.set_read_timeout(timeout)?;
        let reply = cmd.query(&mut connection)?;
        self.connection = Some(connection);
        Ok(reply)
    }

    /// Sends a command, and returns the next reply, even if the reply belongs to an earlier
    /// command.
    fn query_on_socket<T: FromRedisValue>(&mut self, cmd: &Cmd) -> RedisResult<T> {
        let (mut socket, mut parser) = if let Some(open) = self.socket.take() {
            open
        } else {
            let address = self.client.get_connection_info().addr().to_string();
            (TcpStream::connect(address)?, Parser::new())
        };
        socket.set_read_timeout(self.timeout)?;
        socket.write_all(&cmd.get_packed_command())?;

        let reply = parser.parse_value(&socket);
        if reply.as_ref().err().is_none_or(RedisError::is_timeout) {
            self.socket = Some((socket, parser));
        }
        Ok(T::from_redis_value(reply?.extract_error()?)?)
    }
}

/// Sleeps in a timed wait of the standard library. Such a wait can hang under a faked clock, so it
/// lets a test check that the harness's clock faults do not hang a client.
fn pause(length: Duration) {
    // `park_timeout` would return at once, because `thread::scope` has unparked this thread.
    let (_sender, nothing) = mpsc::channel::<()>();
    let _ = nothing.recv_timeout(length);
}

/// Returns the wall clock time `after` from now, in Unix milliseconds.
fn wall_ms(after: Duration) -> u128 {
    (Duration::from_nanos(now_ns()) + after).as_millis()
}

fn now_ns() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_nanos()).unwrap_or(0)
}
