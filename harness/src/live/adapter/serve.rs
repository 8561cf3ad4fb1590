//! The adapter's side of the protocol, for lock clients in Rust: implement [`Client`], call
//! [`serve`].
//!
//! The adapters in `harness/adapters` compile this very file, so that they need not build the
//! harness.

use std::collections::HashMap;
use std::future::Future;
use std::io::{self, Write};
use std::process;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The exit code after a line that is not a request.
const EXIT_INVALID_REQUEST: i32 = 2;
/// How many lines of stdin may wait to be handled.
const MAX_QUEUED_LINES: usize = 16;

/// A lock library, as the protocol uses it.
pub trait Client: Sized {
    /// A lock that is held.
    type Lock;

    /// Library and version.
    const NAME: &'static str;
    /// Its abilities beyond acquire and release: the values of `caps`.
    const CAPS: &'static [&'static str];
    /// The Redis key of a lock, in which `{resource}` stands for the resource's name.
    const KEY: &'static str = "{resource}";

    /// Returns `true` if the client locks only on the first node.
    fn uses_one_server() -> bool {
        false
    }

    /// Returns `true` if a process is meant to get a lock that it already holds.
    fn is_reentrant() -> bool {
        false
    }

    /// Returns the Redis key of a lock, if `KEY` cannot describe it, as with a hashed name.
    fn key_of(_lock: &Self::Lock) -> Option<String> {
        None
    }

    /// Returns the granularity of the client's ttls, in milliseconds: 1000 for whole seconds.
    fn ttl_step_ms() -> u32 {
        1
    }

    /// Returns `true` if the client supports background renewal. `acquire` must then renew a lock
    /// whenever [`Events::wants_renewal`] returns `true`.
    fn can_renew() -> bool {
        false
    }

    /// Returns the client's abilities. Override this if they are not always the same as `CAPS`.
    fn caps() -> Vec<&'static str> {
        Self::CAPS.to_vec()
    }

    /// Creates a client for these nodes.
    ///
    /// # Errors
    /// If it cannot work with these nodes or options.
    fn start(nodes: Vec<String>, options: &Options) -> Result<Self, Failure>;

    /// Acquires a lock, waiting for up to `wait`. Keep `events` to report a later loss of the lock.
    fn acquire(
        &mut self,
        resource: &str,
        ttl: Duration,
        wait: Duration,
        events: Events,
    ) -> impl Future<Output = Result<Granted<Self::Lock>, Failure>>;

    /// Extends a lock to `ttl` from now, and returns its new validity.
    fn extend(
        &mut self,
        _lock: &mut Self::Lock,
        _ttl: Duration,
    ) -> impl Future<Output = Result<Duration, Failure>> {
        async { Err(Failure::unknown_op()) }
    }

    /// Returns the remaining validity of a lock.
    fn check(&mut self, _lock: &mut Self::Lock) -> impl Future<Output = Result<Duration, Failure>> {
        async { Err(Failure::unknown_op()) }
    }

    /// Releases a lock.
    fn release(&mut self, lock: Self::Lock) -> impl Future<Output = Result<(), Failure>>;

    /// Cleans up before the process ends.
    fn quit(self) -> impl Future<Output = ()> {
        async {}
    }
}

/// A lock as it was granted.
#[derive(Debug)]
pub struct Granted<L> {
    /// The lock.
    pub lock: L,
    /// For how long it is valid, from now.
    pub valid: Duration,
    /// Its fencing token.
    pub fence: Option<u64>,
}

/// The reason why an operation failed.
#[derive(Debug, Serialize)]
pub struct Failure {
    error: String,
    kind: &'static str,
}

impl Failure {
    /// `kind` is one of the kinds in docs/adapters.md.
    pub fn new(kind: &'static str, error: impl ToString) -> Self {
        Self { error: error.to_string(), kind }
    }

    fn unknown_op() -> Self {
        Self::new("other", "this adapter does not know that op")
    }
}

/// The lock settings of a run.
#[derive(Debug, Deserialize)]
pub struct Options {
    /// The maximum ttl that the harness requests.
    pub ttl_max_ms: u64,
    /// Whether a node that restarted without its keys should grant nothing for the longest ttl.
    pub restart_guard: bool,
    /// The timeout for one node.
    pub node_timeout_ms: Option<u64>,
}

/// Reports the loss of one lock to the harness.
#[derive(Debug)]
pub struct Events {
    handle: String,
    wants_renewal: bool,
}

impl Events {
    /// Returns `true` if the library should renew this lock until it is released or lost.
    #[must_use]
    pub const fn wants_renewal(&self) -> bool {
        self.wants_renewal
    }

    /// Reports that the lock is lost.
    pub fn lost(self) {
        write_line(&json!({ "event": "lost", "handle": self.handle }));
    }
}

/// A request from the harness. Unknown fields are ignored.
#[derive(Debug, Deserialize)]
struct Request {
    id: u64,
    #[serde(flatten)]
    op: Op,
}

#[derive(Debug, Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
enum Op {
    Init {
        nodes: Vec<String>,
        options: Options,
    },
    Acquire {
        resource: String,
        ttl_ms: u64,
        wait_ms: u64,
    },
    AcquireRenewed {
        resource: String,
        ttl_ms: u64,
        wait_ms: u64,
    },
    Extend {
        handle: String,
        ttl_ms: u64,
    },
    Check {
        handle: String,
    },
    Release {
        handle: String,
    },
    Quit,
    #[serde(other)]
    Unknown,
}

/// Serves requests until the harness sends `quit`. Exits the process if stdin ends.
pub async fn serve<C: Client>() {
    let mut lines = read_stdin();
    let mut session = Session::<C> { client: None, locks: HashMap::new(), acquires: 0 };

    while let Some(line) = lines.recv().await {
        let Request { id, op } = parse_or_exit(&line);
        let is_last = matches!(op, Op::Quit);

        write_reply(id, session.run(op).await);
        if is_last {
            return;
        }
    }
}

/// The client and its locks. Each method runs one operation, and returns its reply.
struct Session<C: Client> {
    /// `None` until `init` has succeeded.
    client: Option<C>,
    /// The held locks by their handle, the name that the harness uses: `h1`, `h2` and so on.
    locks: HashMap<String, C::Lock>,
    acquires: u64,
}

impl<C: Client> Session<C> {
    async fn run(&mut self, op: Op) -> Result<Value, Failure> {
        let wants_renewal = matches!(op, Op::AcquireRenewed { .. });
        if wants_renewal && !C::can_renew() {
            return Err(Failure::unknown_op());
        }

        match op {
            Op::Init { nodes, options } => self.init(nodes, &options),
            Op::Acquire { resource, ttl_ms, wait_ms }
            | Op::AcquireRenewed { resource, ttl_ms, wait_ms } => {
                self.acquire(&resource, ms(ttl_ms), ms(wait_ms), wants_renewal).await
            }
            Op::Extend { handle, ttl_ms } => self.extend(&handle, ms(ttl_ms)).await,
            Op::Check { handle } => self.check(&handle).await,
            Op::Release { handle } => self.release(&handle).await,
            Op::Quit => Ok(self.quit().await),
            Op::Unknown => Err(Failure::unknown_op()),
        }
    }

    fn init(&mut self, nodes: Vec<String>, options: &Options) -> Result<Value, Failure> {
        self.client = Some(C::start(nodes, options)?);
        Ok(hello::<C>())
    }

    async fn acquire(
        &mut self,
        resource: &str,
        ttl: Duration,
        wait: Duration,
        wants_renewal: bool,
    ) -> Result<Value, Failure> {
        let client = self.client.as_mut().ok_or_else(not_initialized)?;

        self.acquires += 1;
        let handle = format!("h{}", self.acquires);
        let events = Events { handle: handle.clone(), wants_renewal };

        let granted = client.acquire(resource, ttl, wait, events).await?;
        let reply = grant_reply::<C>(&handle, &granted);
        self.locks.insert(handle, granted.lock);
        Ok(reply)
    }

    async fn extend(&mut self, handle: &str, ttl: Duration) -> Result<Value, Failure> {
        let client = self.client.as_mut().ok_or_else(not_initialized)?;
        let lock = self.locks.get_mut(handle).ok_or_else(unknown_handle)?;
        client.extend(lock, ttl).await.map(validity_reply)
    }

    async fn check(&mut self, handle: &str) -> Result<Value, Failure> {
        let client = self.client.as_mut().ok_or_else(not_initialized)?;
        let lock = self.locks.get_mut(handle).ok_or_else(unknown_handle)?;
        client.check(lock).await.map(validity_reply)
    }

    async fn release(&mut self, handle: &str) -> Result<Value, Failure> {
        let client = self.client.as_mut().ok_or_else(not_initialized)?;
        let lock = self.locks.remove(handle).ok_or_else(unknown_handle)?;
        client.release(lock).await?;
        Ok(json!({}))
    }

    async fn quit(&mut self) -> Value {
        if let Some(client) = self.client.take() {
            client.quit().await;
        }
        json!({})
    }
}

fn parse_or_exit(line: &str) -> Request {
    serde_json::from_str(line).unwrap_or_else(|error| {
        eprintln!("a line that is no request: {error}");
        process::exit(EXIT_INVALID_REQUEST)
    })
}

fn write_reply(id: u64, outcome: Result<Value, Failure>) {
    let is_ok = outcome.is_ok();
    let mut reply = outcome.unwrap_or_else(|failure| json!(failure));
    reply["id"] = json!(id);
    reply["ok"] = json!(is_ok);
    write_line(&reply);
}

fn grant_reply<C: Client>(handle: &str, granted: &Granted<C::Lock>) -> Value {
    let mut reply = json!({ "handle": handle, "valid_ms": to_ms(granted.valid) });
    if let Some(fence) = granted.fence {
        reply["fence"] = json!(fence);
    }
    if let Some(key) = C::key_of(&granted.lock) {
        reply["key"] = json!(key);
    }
    reply
}

/// Returns the reply to `init`.
fn hello<C: Client>() -> Value {
    let mut reply = json!({
        "name": C::NAME,
        "caps": C::caps(),
        "key": C::KEY,
        "one_server": C::uses_one_server(),
        "ttl_step_ms": C::ttl_step_ms(),
    });
    // Omit the default, because a harness before 0.2 rejects this field.
    if C::is_reentrant() {
        reply["reentrant"] = json!(true);
    }
    reply
}

fn not_initialized() -> Failure {
    Failure::new("other", "init comes first")
}

fn unknown_handle() -> Failure {
    Failure::new("lost", "no lock is held under this handle")
}

fn validity_reply(valid: Duration) -> Value {
    json!({ "valid_ms": to_ms(valid) })
}

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn to_ms(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1000.0
}

fn write_line(line: &Value) {
    let mut out = io::stdout().lock();
    // Ignore a write error, which means that the harness has exited. Stdin is then closed too, and
    // `read_stdin` exits this process.
    let _ = writeln!(out, "{line}").and_then(|()| out.flush());
}

/// Returns the lines of stdin. A separate thread reads them, so that the client's tasks keep
/// running, and so that the process exits at the end of stdin even if an operation hangs.
fn read_stdin() -> tokio::sync::mpsc::Receiver<String> {
    let (sender, lines) = tokio::sync::mpsc::channel(MAX_QUEUED_LINES);
    std::thread::spawn(move || {
        for line in io::stdin().lines().map_while(Result::ok) {
            if sender.blocking_send(line).is_err() {
                return;
            }
        }
        process::exit(0);
    });
    lines
}
