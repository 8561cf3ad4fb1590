//! Helpers that the tests of all rules share: the result type, the clients, and access to the keys.

use std::net::{SocketAddr, ToSocketAddrs};
use std::time::{Duration, Instant};

use redis::{ConnectionAddr, FromRedisValue, IntoConnectionInfo};

use crate::live::PATIENCE;
use crate::live::adapter::{
    Adapter, AdapterCommand, AdapterError, Failure, FailureKind, Grant, Handle, Hello, Init,
    Options, Reply, unique_name,
};
use crate::live::finding::{Excuse, Problem};
use crate::live::node::{NodeError, ask};
use crate::live::proxy::{self, Link, LoggedCommand};
use crate::live::quotes::quote;
use crate::live::secrets::hide_secrets;

/// How many servers a test starts if it needs its own.
pub(super) const NODES: usize = 3;
/// The resource that clients lock on the servers that a test starts.
pub(super) const RESOURCE: &str = "report";
/// How long a client's process may take to start and connect: interpreters take a second, on a busy
/// machine more.
pub(in crate::live) const MAX_START: Duration = Duration::from_secs(30);

/// The ttl of locks that must not expire during a test.
pub(super) const LONG_TTL: Duration = Duration::from_mins(2);
/// A ttl that also outlasts a test, but whose keys are easy to distinguish from keys with
/// `LONG_TTL`.
pub(super) const MEDIUM_TTL: Duration = Duration::from_secs(30);
/// The minimum ttl of locks that a test lets expire.
pub(crate) const SHORT_TTL_MS: u32 = 500;
/// Enough time for a command to reach all nodes, or for a waiting client to retry.
pub(super) const SHORT_WAIT: Duration = Duration::from_millis(300);
/// The interval between polls of a key. Don't make it shorter: each poll blocks the tests that run
/// concurrently.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The advice for a reply that does not arrive.
pub(super) const FLUSH_ADVICE: &str =
    "answer every request with one line, end it with a newline, and flush stdout after it";

/// The result of testing one rule. It says whether the adapter or its library is at fault, because
/// the same tests have two users: the command `adapter check` judges the adapter, whereas the
/// scenario `calm` judges the library.
pub(crate) type RuleResult = Result<Outcome, RuleError>;

/// The outcome of a test in which the adapter followed the protocol.
pub(crate) enum Outcome {
    Passed,
    /// The rule holds, with a remark for the adapter's author. It changes no verdict.
    Note(String),
    /// The adapter follows the protocol, but its library is unsafe.
    LibraryBug(Problem, Excuse, String),
    /// The rule appears to be broken, but the harness cannot be sure. Seen through its adapter, a
    /// correct library can behave in the same way.
    SuspectedBug(Problem, String),
}

/// The reason why a test did not pass. Its message says what was seen.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RuleError {
    /// The rule is broken. If the lock library may be the cause, `bug` has the bug's effect
    /// (`Problem`), and how long the machine would have to stall for a correct library to fail in
    /// the same way (`Excuse`). `bug` is `None` if only the adapter can be the cause.
    #[error("{seen}")]
    Broken { seen: String, advice: &'static str, bug: Option<(Problem, Excuse)> },
    /// The nodes do not store the lock under the key that the adapter has declared. Contains the
    /// declared key.
    #[error("no node has the key {}", quote(&hide_secrets(.0)))]
    WrongKey(String),
    /// The test could not set up the situation that it needs.
    #[error("{0}")]
    Skipped(String),
    /// The steps of the test did not happen in time or in order, so its result proves nothing.
    #[error("{0}; the machine may be too busy")]
    Disturbed(&'static str),
    /// The call that decides the test failed with `unavailable` or timed out. A busy machine can
    /// cause that.
    #[error(
        "{op} failed with an error that says nothing about the lock: {failure}. If the library \
         can tell that the nodes rejected it, use the kind `contended` or `lost`"
    )]
    Inconclusive { op: &'static str, failure: Failure },
    /// The test needs the key of a lock, and found none.
    #[error("{0}")]
    NoKey(&'static str),
    /// The client does not declare a capability, or has rejected an optional op.
    #[error("{0}")]
    Unsupported(String),
    /// The adapter rejects `acquire_renewed` in the same words as an op that does not exist.
    #[error("{0}")]
    NoRenewal(Failure),
    #[error("c0 ended or lost its lock on healthy nodes")]
    LostEarly,
    #[error(transparent)]
    Adapter(#[from] AdapterError),
    #[error(transparent)]
    Nodes(#[from] NodeError),
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// An error that ends the whole check, because it keeps all further rules from being tested
    /// too.
    #[error(transparent)]
    Fatal(#[from] CheckError),
}

#[expect(clippy::wildcard_enum_match_arm, reason = "most errors do not blame the client")]
impl RuleError {
    /// Returns what the adapter's author should do, or `None` if no rule is broken.
    pub(crate) fn advice(&self) -> Option<&'static str> {
        Some(match self {
            Self::Broken { advice, .. } => advice,
            Self::WrongKey(_) => {
                "if the library stores the lock under another key, say in the reply to init which \
                 key the lock has on the nodes: \"key\":\"prefix:{resource}\""
            }
            Self::Adapter(AdapterError::Refused(_)) => {
                "it should work with the nodes that it was given"
            }
            // A slow start breaks no rule. The rule `start` tells it from a missing reply.
            Self::Adapter(AdapterError::Hung { what, .. }) if *what == "init" => return None,
            Self::Adapter(AdapterError::Hung { .. }) => FLUSH_ADVICE,
            Self::Adapter(AdapterError::Died { .. }) => "answer with `ok` false instead of ending",
            Self::Adapter(AdapterError::Nonsense { .. }) => {
                "write nothing to stdout but one JSON object a line, with the fields that the page has"
            }
            Self::Adapter(AdapterError::Busy) => "answer every request once",
            _ => return None,
        })
    }

    /// Describes this error as a bug in the library, or returns `None` if the library is not to
    /// blame.
    ///
    /// The `Problem` is the effect of the bug. The `Excuse` is the shortest stall of the machine
    /// that could cause the same error with a correct library.
    pub(crate) fn bug(&self) -> Option<(Problem, Excuse)> {
        match self {
            Self::Broken { bug, .. } => *bug,
            // Exclude `init`: a slow start does not show a bug in the library.
            Self::Adapter(AdapterError::Hung { what, .. }) if *what != "init" => {
                Some((Problem::Hang, Excuse::LongStall))
            }
            Self::Adapter(AdapterError::Died { .. }) => Some((Problem::Crash, Excuse::Never)),
            _ => None,
        }
    }

    pub(crate) fn problem(&self) -> Option<Problem> {
        self.bug().map(|(problem, _)| problem)
    }
}

/// An error that ends the check of an adapter, because no further rule can be tested.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub(crate) enum CheckError {
    /// The adapter's process could not be started.
    #[error(transparent)]
    NotStarted(AdapterError),
    /// A server could not be queried. It is identified by its position in the list, because its URL
    /// may be secret.
    #[error("server {0} (they are counted from 0) does not answer: {1}")]
    Server(usize, redis::RedisError),
    /// The process has not replied to `init`, and may still be starting.
    #[error("nothing was checked: {0}. If the client needs longer to start, raise --patience")]
    SlowStart(String),
}

impl From<(usize, redis::RedisError)> for CheckError {
    fn from((index, error): (usize, redis::RedisError)) -> Self {
        Self::Server(index, error)
    }
}

/// Creates the error for a mistake in the adapter.
pub(super) fn adapter_mistake(seen: impl Into<String>, advice: &'static str) -> RuleError {
    RuleError::Broken { seen: seen.into(), advice, bug: None }
}

/// Creates the error for a mistake that may be in the adapter or in its library.
pub(super) fn client_bug(
    problem: Problem,
    excuse: Excuse,
    seen: impl Into<String>,
    advice: &'static str,
) -> RuleError {
    RuleError::Broken { seen: seen.into(), advice, bug: Some((problem, excuse)) }
}

/// Returns `Inconclusive` if `op` failed with `unavailable` or timed out. Such a failure does not
/// show that the lock is gone, or that the library would notice if it were.
pub(super) fn require_conclusive<T>(
    op: &'static str,
    outcome: &Result<T, Failure>,
) -> Result<(), RuleError> {
    let Err(failure) = outcome else { return Ok(()) };
    match failure.kind {
        FailureKind::Unavailable | FailureKind::Timeout => {
            Err(RuleError::Inconclusive { op, failure: failure.clone() })
        }
        FailureKind::Contended | FailureKind::Lost | FailureKind::Other => Ok(()),
    }
}

/// Tests rules against one adapter.
#[derive(Clone)]
pub(crate) struct Trial<'a> {
    pub(crate) command: &'a AdapterCommand,
    /// The URLs that each client is given.
    pub(crate) servers: &'a [String],
    /// How long a reply may take, beyond any time for which the client was asked to wait.
    pub(crate) reply_timeout: Duration,
    /// How long a process may take to start and to reply to `init`.
    pub(crate) start_timeout: Duration,
    /// How long the start and `init` took on healthy nodes. The rule `start` measures it.
    pub(crate) start_time: Duration,
    /// The maximum number of nodes that may still have a lock's key after its release.
    pub(crate) max_leftover_keys: usize,
    /// Direct access to the servers that the client really uses.
    pub(crate) nodes: Nodes,
    /// The client's reply to `init`. `None` until the rule `start` has passed.
    pub(crate) hello: Option<Hello>,
    /// The ttl of locks that a test lets expire. The rule `start` raises it to at least
    /// `SHORT_TTL_MS`, rounded up to a value that the client can set.
    pub(crate) short_ttl: Duration,
}

impl Trial<'_> {
    /// Starts a process of the adapter for the real nodes.
    pub(super) async fn start_client(&self) -> Result<Client, RuleError> {
        Ok(self.start_client_for(self.servers, self.start_timeout).await?)
    }

    /// Starts a process of the adapter, and sends it `init` with these URLs.
    pub(super) async fn start_client_for(
        &self,
        nodes: &[String],
        start_timeout: Duration,
    ) -> Result<Client, AdapterError> {
        let (adapter, hello) =
            Adapter::start(self.command, &init_for(nodes), start_timeout).await?;
        Ok(Client { adapter, hello, reply_timeout: self.reply_timeout })
    }

    /// Starts a process behind proxies that only it uses, so that their logs show its commands.
    pub(super) async fn start_logged_client(&self) -> Result<(Client, Vec<Link>), RuleError> {
        let links = self.start_links()?;
        let urls: Vec<_> = links.iter().map(Link::url).collect();
        Ok((self.start_client_for(&urls, self.start_timeout).await?, links))
    }

    /// Starts a proxy in front of each server.
    pub(super) fn start_links(&self) -> Result<Vec<Link>, RuleError> {
        self.servers.iter().map(|url| link_to(url)).collect()
    }

    /// Waits until a lock with the short ttl has expired on all nodes.
    pub(super) async fn wait_for_expiry(&mut self, key: &str) -> Result<(), RuleError> {
        // If no node has `key`, the client may store its lock under another key. Polling would not
        // see that key expire, so sleep until the ttl has passed.
        if !has_key(&self.nodes.read(key)?) {
            tokio::time::sleep(self.short_ttl + SHORT_WAIT).await;
        }

        let left = self.wait_for_removal(key, 0).await?;
        if left > 0 {
            return Err(client_bug(
                Problem::KeyBeyondTtl,
                Excuse::Freeze,
                format!(
                    "{left} nodes still have the key long after the ttl of {} ms",
                    self.short_ttl.as_millis()
                ),
                "turn off what renews locks by itself: the harness asks for every extension",
            ));
        }
        Ok(())
    }

    pub(super) fn is_on_majority(&self, key: &str) -> Result<bool, RuleError> {
        self.lasts_on_majority(key, Duration::ZERO)
    }

    /// Returns `true` if a majority of the nodes has `key` with at least `min_ttl` left.
    pub(super) fn lasts_on_majority(
        &self,
        key: &str,
        min_ttl: Duration,
    ) -> Result<bool, RuleError> {
        Ok(count_lasting(&self.nodes.read(key)?, min_ttl) >= self.nodes.majority())
    }

    /// Waits until at most `max_left` nodes have the key, or until `reply_timeout` has passed.
    /// Returns how many still have it.
    pub(super) async fn wait_for_removal(
        &self,
        key: &str,
        max_left: usize,
    ) -> Result<usize, RuleError> {
        let deadline = Instant::now() + self.reply_timeout;
        loop {
            let left = count_present(&self.nodes.read(key)?);
            if left <= max_left || Instant::now() >= deadline {
                return Ok(left);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns the request `init` for a client with these nodes.
pub(super) fn init_for(nodes: &[String]) -> Init {
    let options = Options { max_ttl: LONG_TTL, ..Options::default() };
    Init { nodes: nodes.to_vec(), client: "check".to_owned(), options }
}

fn link_to(url: &str) -> Result<Link, RuleError> {
    let Some(addr) = tcp_address(url) else {
        return Err(RuleError::Skipped("it needs servers on TCP without TLS".to_owned()));
    };
    Ok(Link::alone(url, addr)?)
}

fn tcp_address(url: &str) -> Option<SocketAddr> {
    let server = url.into_connection_info().ok()?;
    let ConnectionAddr::Tcp(host, port) = server.addr() else { return None };
    // Prefer an IPv4 address. `localhost` may resolve to `::1` first, while the server listens only
    // on IPv4.
    (host.as_str(), *port).to_socket_addrs().ok()?.min_by_key(SocketAddr::is_ipv6)
}

/// Counts, for each link, the commands for `key` that its node has run without an error.
pub(super) fn count_commands(links: &[Link], key: Option<&str>) -> Vec<usize> {
    let has_run = |logged: &&LoggedCommand| {
        names_key(logged, key) && !matches!(logged.reply, None | Some(proxy::Reply::Error(_)))
    };
    links.iter().map(|link| link.log().commands.iter().filter(has_run).count()).collect()
}

/// Returns `true` if the command names `key`. If the key is unknown, any command may be for it.
pub(super) fn names_key(logged: &LoggedCommand, key: Option<&str>) -> bool {
    let mut args = logged.command.args().iter();
    key.is_none_or(|key| args.any(|arg| String::from_utf8_lossy(arg).contains(key)))
}

/// Checks the validity that a client has reported for a fresh lock with `LONG_TTL`.
pub(super) fn check_validity(valid: Duration) -> Result<(), RuleError> {
    if valid <= LONG_TTL && !valid.is_zero() {
        return Ok(());
    }

    // A validity of zero makes the lock useless (`NoLock`). A validity above the ttl is unsafe,
    // because the client relies on the lock after its keys have expired (`NoMajority`).
    let problem = if valid.is_zero() { Problem::NoLock } else { Problem::NoMajority };
    Err(client_bug(
        problem,
        Excuse::Never,
        format!("valid_ms {} for ttl_ms {}", ms(valid), LONG_TTL.as_millis()),
        "return for how many milliseconds the lock is valid from now; the ttl less what has \
         passed, if the library does not tell",
    ))
}

/// Checks that the key has no more than the requested `ttl` left on any node.
pub(super) fn check_ttl(states: &[KeyState], ttl: Duration) -> Result<(), RuleError> {
    let is_too_long = |state: &KeyState| match *state {
        KeyState::Absent => false,
        KeyState::NoExpiry => true,
        KeyState::ExpiresIn(remaining) => remaining > ttl,
    };
    if states.iter().any(is_too_long) {
        return Err(client_bug(
            Problem::KeyBeyondTtl,
            Excuse::Never,
            "a key that lives for longer than ttl_ms, or for ever",
            "let the library set the ttl that it is asked for, in milliseconds; if it knows only \
             whole seconds, reply to init with \"ttl_step_ms\":1000",
        ));
    }
    Ok(())
}

/// Returns `true` if any node has the key. `states` has the state of that key on each node.
pub(super) fn has_key(states: &[KeyState]) -> bool {
    count_present(states) > 0
}

/// Counts the nodes that have the key.
pub(super) fn count_present(states: &[KeyState]) -> usize {
    states.iter().filter(|state| **state != KeyState::Absent).count()
}

/// Counts the nodes on which the key has at least `min_ttl` left.
pub(super) fn count_lasting(states: &[KeyState], min_ttl: Duration) -> usize {
    let lasts = |state: &&KeyState| match state {
        KeyState::Absent => false,
        KeyState::NoExpiry => true,
        KeyState::ExpiresIn(ttl) => *ttl >= min_ttl,
    };
    states.iter().filter(lasts).count()
}

/// Gives a client `duration` to act. It sleeps in steps, so that a stall of the machine uses up
/// only one of them.
pub(super) async fn watch_for(duration: Duration) {
    const STEPS: u32 = 8;
    for _ in 0..STEPS {
        tokio::time::sleep(duration / STEPS).await;
    }
}

/// Returns a resource name that has not been used before.
pub(super) fn fresh_resource() -> String {
    unique_name("check")
}

fn ms(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1000.0
}

/// The maximum number of attempts to acquire a lock with a short ttl.
const SHORT_ATTEMPTS: usize = 5;

type CallResult<T> = Result<Reply<T>, AdapterError>;

/// One process of the adapter.
///
/// `acquire` and `release` are for setting up a test, so they report a failure as a broken rule.
/// The `try_…` methods return the outcome, and let the test judge it.
pub(super) struct Client {
    pub(super) adapter: Adapter,
    /// The reply to `init`, in which the client describes itself.
    pub(super) hello: Hello,
    /// How long a reply may take.
    pub(super) reply_timeout: Duration,
}

impl Client {
    pub(super) async fn start(
        command: &AdapterCommand,
        name: &str,
        nodes: &[String],
        options: Options,
        start_timeout: Duration,
    ) -> Result<Self, AdapterError> {
        let init = Init { nodes: nodes.to_vec(), client: name.to_owned(), options };
        let (adapter, hello) = Adapter::start(command, &init, start_timeout).await?;
        Ok(Self { adapter, hello, reply_timeout: PATIENCE })
    }

    pub(super) async fn try_acquire(
        &mut self,
        resource: &str,
        ttl: Duration,
        wait: Duration,
    ) -> CallResult<Grant> {
        let reply = self.adapter.acquire(resource, ttl, wait, wait + self.reply_timeout).await?;
        if let Ok(grant) = &reply.outcome {
            self.hello.learn_key(resource, grant);
        }
        Ok(reply)
    }

    pub(super) async fn try_acquire_renewed(
        &mut self,
        resource: &str,
        ttl: Duration,
        wait: Duration,
    ) -> CallResult<Grant> {
        let timeout = wait + self.reply_timeout;
        let reply = self.adapter.acquire_renewed(resource, ttl, wait, timeout).await?;
        if let Ok(grant) = &reply.outcome {
            self.hello.learn_key(resource, grant);
        }
        Ok(reply)
    }

    /// Returns `true` if `failure`, the reply to `acquire_renewed`, means that the adapter lacks
    /// this op. Its kind cannot tell, because an exception in the library has the kind `other` too.
    /// So compare it with the reply to an op that does not exist.
    pub(super) async fn lacks_renewal(&mut self, failure: &Failure) -> bool {
        if failure.kind != FailureKind::Other {
            return false;
        }

        let reply = self.adapter.send_unknown_op(self.reply_timeout).await;
        let Ok(Reply { outcome: Err(unknown), .. }) = reply else { return false };
        failure.text == unknown.text.replace("dance", "acquire_renewed")
    }

    pub(super) async fn try_extend(
        &mut self,
        handle: &Handle,
        ttl: Duration,
    ) -> CallResult<Duration> {
        self.adapter.extend(handle, ttl, self.reply_timeout).await
    }

    pub(super) async fn try_release(&mut self, handle: &Handle) -> CallResult<()> {
        self.adapter.release(handle, self.reply_timeout).await
    }

    /// Acquires a free lock with a single request, whose `wait_ms` is 0.
    pub(super) async fn acquire(
        &mut self,
        resource: &str,
        ttl: Duration,
    ) -> Result<Grant, RuleError> {
        let reply = self.try_acquire(resource, ttl, Duration::ZERO).await?;
        reply.outcome.map_err(|failure| not_granted(&failure))
    }

    /// Acquires a lock with a short ttl, and retries on failure.
    ///
    /// Many clients derive their timeout from the ttl. With a short ttl, an attempt can therefore
    /// time out just because the machine is busy.
    pub(super) async fn acquire_short(
        &mut self,
        resource: &str,
        ttl: Duration,
    ) -> Result<Grant, RuleError> {
        Ok(self.acquire_short_timed(resource, ttl).await?.0)
    }

    /// Like `acquire_short`, but also returns when the grant arrived.
    pub(super) async fn acquire_short_timed(
        &mut self,
        resource: &str,
        ttl: Duration,
    ) -> Result<(Grant, Instant), RuleError> {
        let mut reply = self.try_acquire(resource, ttl, Duration::ZERO).await?;
        for _ in 1..SHORT_ATTEMPTS {
            if reply.outcome.is_ok() {
                break;
            }
            // Wait until any keys that the failed attempt has left have expired.
            tokio::time::sleep(ttl + SHORT_WAIT).await;
            reply = self.try_acquire(resource, ttl, Duration::ZERO).await?;
        }

        // Only the failure of the last attempt breaks the rule.
        let grant = reply.outcome.map_err(|failure| not_granted(&failure))?;
        Ok((grant, reply.read))
    }

    pub(super) async fn release(&mut self, handle: &Handle) -> Result<(), RuleError> {
        let reply = self.try_release(handle).await?;
        reply.outcome.map_err(|failure| {
            let seen = format!("release of a lock that is held failed: {failure}");
            client_bug(
                Problem::NoLock,
                Excuse::ShortStall,
                seen,
                "keep what the library needs for it under the handle",
            )
        })
    }

    /// Verifies that the client does not report an expired lock as valid.
    pub(super) async fn check_expired(&mut self, handle: &Handle) -> RuleResult {
        let outcome = self.adapter.check(handle, self.reply_timeout).await?.outcome;
        require_conclusive("check", &outcome)?;
        match outcome {
            Ok(Duration::ZERO) | Err(_) => Ok(Outcome::Passed),
            Ok(valid) => Err(client_bug(
                Problem::ExpiredGrant,
                Excuse::Never,
                format!("check gave valid_ms {} of a lock whose ttl has passed", ms(valid)),
                "answer with `ok` false and kind \"lost\" when the lock is over",
            )),
        }
    }

    /// Returns the error for a client whose stdout has closed.
    ///
    /// It sends the client one more request, which is expected to fail. The resulting error
    /// contains the exit status and the stderr of the process.
    pub(super) async fn explain_closed_stdout(&mut self) -> RuleError {
        match self.adapter.send_unknown_op(self.reply_timeout).await {
            Err(error) => error.into(),
            Ok(_) => adapter_mistake("its stdout has ended", "keep it open"),
        }
    }
}

fn not_granted(failure: &Failure) -> RuleError {
    client_bug(
        Problem::NoLock,
        Excuse::ShortStall,
        format!("a free lock was not granted: {failure}"),
        "acquire it with one attempt if wait_ms is 0",
    )
}

/// The timeout for connecting to a server, and for its reply.
const SERVER_TIMEOUT: Duration = Duration::from_secs(5);

/// The special replies of `PTTL`, which are not a ttl.
const PTTL_NO_KEY: i64 = -2;
const PTTL_NO_EXPIRY: i64 = -1;

/// Direct access to the nodes, to compare the replies of a client with what it really stored.
#[derive(Clone)]
pub(crate) struct Nodes {
    urls: Vec<String>,
}

/// The state of a key on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyState {
    Absent,
    NoExpiry,
    ExpiresIn(Duration),
}

impl Nodes {
    /// Checks that each node replies.
    pub(crate) fn connect(urls: &[String]) -> Result<Self, CheckError> {
        let nodes = Self { urls: urls.to_vec() };
        nodes.query_all::<()>(&["PING"])?;
        Ok(nodes)
    }

    /// Ignores all nodes but the first, for a client that uses a single server.
    pub(super) fn keep_first(&mut self) {
        self.urls.truncate(1);
    }

    pub(super) fn count(&self) -> usize {
        self.urls.len()
    }

    pub(crate) fn majority(&self) -> usize {
        self.urls.len() / 2 + 1
    }

    /// Deletes `key` everywhere, and returns how many nodes had it.
    pub(super) fn delete(&self, key: &str) -> Result<usize, CheckError> {
        Ok(self.query_all::<usize>(&["DEL", key])?.iter().sum())
    }

    /// Deletes `key` on just enough nodes that the rest are not a majority. Returns `true` if all
    /// of these nodes had it.
    pub(super) fn leave_minority(&self, key: &str) -> Result<bool, CheckError> {
        let half = self.urls.len().div_ceil(2);
        let first_half = Self { urls: self.urls[..half].to_vec() };
        Ok(first_half.delete(key)? == half)
    }

    /// Reads `key` from each node.
    pub(super) fn read(&self, key: &str) -> Result<Vec<KeyState>, CheckError> {
        let state = |remaining_ms: i64| match remaining_ms {
            PTTL_NO_KEY => KeyState::Absent,
            PTTL_NO_EXPIRY => KeyState::NoExpiry,
            ms => KeyState::ExpiresIn(Duration::from_millis(u64::try_from(ms).unwrap_or(0))),
        };
        Ok(self.query_all(&["PTTL", key])?.into_iter().map(state).collect())
    }

    /// Returns when `key` expires on each node, by that node's clock. Unlike a ttl, this does not
    /// depend on when it is read. `None` if the key is absent or never expires.
    pub(super) fn expiries(&self, key: &str) -> Result<Vec<Option<Duration>>, CheckError> {
        // `PEXPIRETIME` would need Redis 7.0, and external servers may be older.
        let script = "local now, left = redis.call('TIME'), redis.call('PTTL', KEYS[1])
            return left >= 0 and now[1] * 1000 + math.floor(now[2] / 1000) + left";
        let expiries_ms: Vec<Option<u64>> = self.query_all(&["EVAL", script, "1", key])?;
        Ok(expiries_ms.into_iter().map(|expiry| expiry.map(Duration::from_millis)).collect())
    }

    /// Reads the serialized value of `key` from each node. Unlike `GET`, `DUMP` also reads a hash.
    pub(super) fn dump(&self, key: &str) -> Result<Vec<Option<Vec<u8>>>, CheckError> {
        self.query_all(&["DUMP", key])
    }

    /// Returns `true` if some node has a key whose name contains `part`.
    pub(super) fn has_key_with(&self, part: &str) -> Result<bool, CheckError> {
        let pattern = format!("*{part}*");
        for (index, url) in self.urls.iter().enumerate() {
            let mut cursor = "0".to_owned();
            loop {
                // Use `SCAN`, because `KEYS` would block a server that also stores other data.
                let scan = ["SCAN", &cursor, "MATCH", &pattern, "COUNT", "10000"];
                let (next, keys): (String, Vec<Vec<u8>>) =
                    ask(url.as_str(), &scan, SERVER_TIMEOUT).map_err(|error| (index, error))?;
                if !keys.is_empty() {
                    return Ok(true);
                }
                if next == "0" {
                    break;
                }
                cursor = next;
            }
        }
        Ok(false)
    }

    /// Returns each node's reply, or the index and the error of the first node that fails.
    fn query_all<T: FromRedisValue>(&self, args: &[&str]) -> Result<Vec<T>, CheckError> {
        let mut replies = Vec::new();
        for (index, url) in self.urls.iter().enumerate() {
            let reply = ask(url.as_str(), args, SERVER_TIMEOUT).map_err(|error| (index, error))?;
            replies.push(reply);
        }
        Ok(replies)
    }
}
