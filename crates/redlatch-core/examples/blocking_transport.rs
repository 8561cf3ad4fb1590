//! A driver with threads and blocking sockets, which needs only the standard library. It has
//! renewal and fencing tokens. Copy it, and replace [`ask`] by your transport. `docs/embedding.md`
//! shows how to test the result.
//!
//! `cargo run -p redlatch-core --example blocking_transport IP:PORT …`

use std::fs::File;
use std::io::ErrorKind::{TimedOut, WouldBlock};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, Condvar, Mutex, Weak, mpsc};
use std::time::{Duration, UNIX_EPOCH};
use std::{fmt, thread};

use redlatch_core::wire::{Answer, Dialect, Form, Keys, Value, Wire};
use redlatch_core::{
    Cause, Command, CommandId, Config, Event, Fence, Hints, Instant, Lease, Loss, NodeList, Op,
    Proposal, Quorum, Renewal, Reply, Retry, Session, Ttl,
};

pub(crate) type Error = Box<dyn std::error::Error + Send + Sync>;

/// Timers stop while the machine is suspended. Waking up this often finds a loss soon afterwards.
const MAX_SLEEP: Duration = Duration::from_millis(100);
/// Firewalls drop idle connections silently, so only recent ones are used again.
const MAX_IDLE: Duration = Duration::from_secs(1);
/// A longer response comes from a server that is not Redis.
const MAX_RESPONSE_BYTES: u64 = 1_024;

fn main() -> Result<(), Error> {
    let nodes: Result<Vec<_>, _> = std::env::args().skip(1).map(|node| node.parse()).collect();
    let nodes = nodes.ok().filter(|nodes| !nodes.is_empty()).ok_or("give each node as IP:PORT")?;
    let config = Config::new(Quorum::of(nodes.len())?, Ttl::from_millis(10_000)?)?
        .with_retry(Retry::within(Duration::from_secs(5)))
        .with_renewal(Renewal::up_to(Duration::from_secs(3_600)));
    let guard = acquire(&nodes, "report", config, None)?;
    for step in 1..=10 {
        println!("step {step} of 10, with fence {}", guard.fence.map_or(0, Fence::get));
        if guard.is_lost_within(Duration::from_secs(1)) {
            guard.release();
            return Err("the lock was lost".into());
        }
    }
    guard.release();
    Ok(())
}

/// Acquires the lock on `resource`, and blocks for as long as `config` allows.
///
/// `restart_guard` is the longest ttl of any client. If it is set, a node that may have lost its
/// keys does not vote for that long.
pub(crate) fn acquire(
    nodes: &[SocketAddr],
    resource: &str,
    config: Config,
    restart_guard: Option<Ttl>,
) -> Result<Guard, Error> {
    if nodes.len() != config.quorum().nodes().len() {
        return Err("the quorum must be made for the number of nodes".into());
    }
    if restart_guard.is_some_and(|max_ttl| config.ttl() > max_ttl) {
        return Err("the ttl must not be longer than the restart guard".into());
    }
    // With a nonce that was used before, one client could release the lock of another.
    let mut nonce = [0; 16];
    File::open("/dev/urandom")?.read_exact(&mut nonce)?;
    // The wall clock only proposes a fencing token. The nodes keep the numbers in order.
    let proposal = Proposal::from_unix_micros(UNIX_EPOCH.elapsed()?.as_micros().try_into()?)?;
    // A client that takes many locks can keep its list, which learns where other clients lock.
    let addresses: Vec<_> = nodes.iter().map(SocketAddr::to_string).collect();
    let list = NodeList::new(config.quorum(), addresses.iter().map(String::as_bytes));
    let mut session = Session::new(config);
    session.acquire_on(now(), &list, nonce, Some(proposal))?;

    let (inputs, received) = mpsc::channel();
    let (outcome, decided) = mpsc::channel();
    let shared = Arc::new(Shared::default());
    let published = Arc::clone(&shared);
    let driver = Driver {
        session,
        list,
        nodes: nodes.into(),
        resource: resource.into(),
        dialect: Dialect::Scripts { restart_guard, fence_retention: Dialect::FENCE_RETENTION },
        inputs: inputs.clone(),
        outcome: Some(outcome),
        alive: Arc::new(()),
    };
    thread::Builder::new().spawn(move || driver.run(&received, &published))?;
    let mut guard = Guard { fence: None, shared, inputs, ttl: config.ttl().as_duration() };
    // The session reports an outcome by its own deadline, even if no node responds.
    match decided.recv()? {
        Ok(lease) => guard.fence = lease.fence,
        Err(error) => {
            // The program may exit on this error, before the nodes that accepted are released.
            guard.release();
            return Err(error.into());
        }
    }
    Ok(guard)
}

/// A lock that was acquired. Dropping the guard releases it in the background.
#[derive(Debug)]
pub(crate) struct Guard {
    /// The fencing token. Send it with each write, so that the resource can reject late ones.
    pub(crate) fence: Option<Fence>,
    shared: Arc<Shared>,
    inputs: mpsc::Sender<Input>,
    ttl: Duration,
}

impl Guard {
    /// Returns how long the lock is still held, which is zero once it is lost. Check this before
    /// each step that must not happen twice.
    pub(crate) fn remaining(&self) -> Duration {
        self.shared.status.lock().map_or(Duration::ZERO, |status| status.remaining())
    }

    /// Waits until the lock is lost or released, or for `timeout`. Stop working if it returns true.
    pub(crate) fn is_lost_within(&self, timeout: Duration) -> bool {
        self.shared.wait_until(timeout, |status| status.remaining().is_zero());
        self.remaining().is_zero()
    }

    /// Releases the lock, and waits until each node has responded or timed out.
    pub(crate) fn release(&self) {
        let _ = self.inputs.send(Input::Release);
        self.shared.wait_until(self.ttl, |status| status.is_quiet);
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        let _ = self.inputs.send(Input::Release);
    }
}

/// The reason why a lock was not acquired, with the response of each node.
#[derive(Debug)]
pub(crate) struct NotAcquired {
    pub(crate) cause: Cause,
    responses: String,
}

impl fmt::Display for NotAcquired {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the lock was not acquired: {:?}; the nodes: {}", self.cause, self.responses)
    }
}

impl std::error::Error for NotAcquired {}

#[derive(Debug, Default)]
struct Shared {
    status: Mutex<Status>,
    changed: Condvar,
}

impl Shared {
    fn wait_until(&self, timeout: Duration, is_done: impl Fn(&Status) -> bool) {
        if let Ok(status) = self.status.lock() {
            drop(self.changed.wait_timeout_while(status, timeout, |status| !is_done(status)));
        }
    }
}

/// The part of the driver's state that the guard reads.
#[derive(Debug, Default)]
struct Status {
    lease: Option<Lease>,
    /// Whether the lock has ended, and each node has responded or timed out.
    is_quiet: bool,
}

impl Status {
    fn remaining(&self) -> Duration {
        // Asks the clock, because the driver may not have run since the process was paused.
        self.lease.map_or(Duration::ZERO, |it| it.valid_until.saturating_duration_since(now()))
    }
}

enum Input {
    Release,
    Response(CommandId, Result<(Reply, Hints), Error>),
}

/// Drives the state machine of one lock.
struct Driver {
    session: Session<Error>,
    list: NodeList,
    nodes: Vec<SocketAddr>,
    resource: String,
    dialect: Dialect,
    inputs: mpsc::Sender<Input>,
    outcome: Option<mpsc::Sender<Result<Lease, NotAcquired>>>,
    /// Shows the threads that wait for a response whether the session still needs it.
    alive: Arc<()>,
}

impl Driver {
    fn run(mut self, inputs: &mpsc::Receiver<Input>, shared: &Shared) {
        loop {
            // If the mutex is poisoned, the guard reports the lock as lost, and the keys expire.
            let Ok(mut status) = shared.status.lock() else { return };
            self.update(&mut status);
            drop(status);
            shared.changed.notify_all();
            // The loop goes on after the outcome: a node that accepts the lock too late must still
            // release it, or its key blocks other clients until it expires.
            if self.session.is_over() {
                return;
            }
            let wake_at = self.session.poll_timeout().unwrap_or(Instant::MAX);
            let delay = wake_at.saturating_duration_since(now()).min(MAX_SLEEP);
            self.handle(inputs.recv_timeout(delay).ok());
        }
    }

    /// Passes on the outputs of the state machine. The guard cannot read `status` meanwhile.
    fn update(&mut self, status: &mut Status) {
        // The application may have seen the lease end just after an extension arrived, and stopped
        // its work. A lock that was lost must not come back.
        if status.lease.is_some() && status.remaining().is_zero() {
            self.session.lose(now(), Loss::Expired);
        }
        // Copied after every input, because the end of the lease can move without an event.
        status.lease = self.session.lease();
        while let Some(command) = self.session.poll_command() {
            self.send(command);
        }
        while let Some(event) = self.session.poll_event() {
            let outcome = match event {
                Event::Granted(lease) => Ok(lease),
                Event::Failed { cause, .. } => {
                    let responses = format!("{:?}", self.session.responses().collect::<Vec<_>>());
                    Err(NotAcquired { cause, responses })
                }
                Event::Retrying { .. } | Event::Extended(_) | Event::AtRisk { .. } => continue,
                Event::Lost { .. } | Event::Released(_) => continue,
            };
            if let Some(sender) = self.outcome.take() {
                let _ = sender.send(outcome);
            }
        }
        status.is_quiet = self.session.is_quiet();
    }

    /// Passes an input to the state machine. `None` means that the timer fired.
    fn handle(&mut self, input: Option<Input>) {
        match input {
            // It fails if the lock is lost or released already, and then nothing is left to do.
            Some(Input::Release) => self.session.release(now()).unwrap_or_default(),
            Some(Input::Response(id, Ok((reply, hints)))) => {
                self.session.handle_answer(now(), &mut self.list, id, reply, hints);
            }
            // An error is not a rejection: the node may have set the key, and must release it.
            Some(Input::Response(id, Err(error))) => {
                self.session.handle_failure(now(), id, error, false);
            }
            None => self.session.handle_timeout(now()),
        }
    }

    /// Sends a command in a new thread, so that a node that hangs does not delay the others.
    fn send(&self, Command { id, op, .. }: Command) {
        let node = self.nodes[id.node().index()];
        let (resource, dialect, inputs) =
            (self.resource.clone(), self.dialect, self.inputs.clone());
        let at = now().saturating_add(self.session.config().ttl().as_duration());
        // A delayed acquire can reach the node after its release, on another connection. Only its
        // reply shows that it left a key, so wait for that reply until the session is over.
        let may_leave_key = matches!(op, Op::Acquire { .. });
        let driver = if may_leave_key { Arc::downgrade(&self.alive) } else { Weak::new() };
        let spawned = thread::Builder::new().spawn(move || {
            let response = execute(node, &resource, dialect, &op, &Deadline { at, driver });
            let _ = inputs.send(Input::Response(id, response));
        });
        // The session expects a response to each command, even to one that was never sent.
        if let Err(error) = spawned {
            let _ = self.inputs.send(Input::Response(id, Err(error.into())));
        }
    }
}

/// Runs an operation on a node. Fails if it is unknown what the node did.
fn execute(
    node: SocketAddr,
    resource: &str,
    dialect: Dialect,
    op: &Op,
    deadline: &Deadline,
) -> Result<(Reply, Hints), Error> {
    let wire = Wire::new(Keys::new(&[resource.as_bytes()])?, dialect)?.with_hints();
    let mut buffer = vec![0; wire.buffer_len()];
    let args = wire.encode(op, Form::Sha1, &mut buffer)?;
    let items = match ask(node, args.as_slice(), deadline) {
        // A node forgets its scripts when it restarts. It has not run the command.
        Err(error) if error.to_string().contains("NOSCRIPT") => {
            let args = wire.encode(op, Form::Text, &mut buffer)?;
            ask(node, args.as_slice(), deadline)?
        }
        result => result?,
    };
    let value = Value::Array(&items);
    match wire.decode(op, &value) {
        Answer::Reply(Reply::Unknown) | Answer::ScriptMissing => Err("unexpected response".into()),
        Answer::Reply(reply) => Ok((reply, dialect.hints(op, &value))),
    }
}

/// The transport: sends one Redis command, and returns the integers of its response.
fn ask(
    node: SocketAddr,
    args: &[&[u8]],
    deadline: &Deadline,
) -> Result<Vec<Value<'static>>, Error> {
    let mut request = format!("*{}\r\n", args.len()).into_bytes();
    for arg in args {
        request.extend([format!("${}\r\n", arg.len()).as_bytes(), arg, b"\r\n"].concat());
    }
    // The node may have closed an idle connection. Sending a command twice is safe.
    if let Some(stream) = take_idle(node)
        && let Ok(answer) = exchange(node, stream, &request, deadline)
    {
        return answer;
    }
    let timeout = deadline.at.saturating_duration_since(now());
    let stream = TcpStream::connect_timeout(&node, timeout)?;
    stream.set_write_timeout(Some(timeout))?;
    stream.set_read_timeout(Some(MAX_SLEEP))?;
    exchange(node, stream, &request, deadline)?
}

/// Fails if the connection does. The inner error is one that the node has answered.
fn exchange(
    node: SocketAddr,
    mut stream: TcpStream,
    request: &[u8],
    deadline: &Deadline,
) -> Result<Result<Vec<Value<'static>>, Error>, Error> {
    stream.write_all(request)?;
    let socket = Socket { stream: &stream, deadline };
    let mut response = BufReader::new(socket.take(MAX_RESPONSE_BYTES));
    let mut read_line = || {
        let mut line = String::new();
        response.read_line(&mut line).map(|_| line)
    };
    let (head, mut items) = (read_line()?, Vec::new());
    let answer = match parse_line(&head, '*') {
        Err(error) if head.starts_with('-') && head.ends_with("\r\n") => Err(error),
        count => {
            for _ in 0..count? {
                items.push(Value::Int(parse_line(&read_line()?, ':')?));
            }
            Ok(items)
        }
    };
    // Only after a whole response, or the next command would take a late response for its own.
    if let Ok(mut idle) = IDLE.lock() {
        idle.push((node, now().saturating_add(MAX_IDLE), stream));
    }
    Ok(answer)
}

/// The connections that no command uses, each with its node and the time at which it expires.
static IDLE: Mutex<Vec<(SocketAddr, Instant, TcpStream)>> = Mutex::new(Vec::new());

fn take_idle(node: SocketAddr) -> Option<TcpStream> {
    let mut idle = IDLE.lock().ok()?;
    idle.retain(|(_, expires_at, _)| now() < *expires_at);
    let index = idle.iter().rposition(|(address, ..)| *address == node)?;
    Some(idle.remove(index).2)
}

/// The end of the wait for a response: at `at`, or when `driver` ends if that is later.
struct Deadline {
    at: Instant,
    driver: Weak<()>,
}

/// A socket with a deadline. A plain timeout would start again with each byte of a slow node.
struct Socket<'a> {
    stream: &'a TcpStream,
    deadline: &'a Deadline,
}

impl Read for Socket<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while now() < self.deadline.at || self.deadline.driver.strong_count() > 0 {
            match self.stream.read(buffer) {
                Err(error) if matches!(error.kind(), WouldBlock | TimedOut) => {}
                result => return result,
            }
        }
        Err(TimedOut.into())
    }
}

/// Parses a line of a response. Scripts return arrays of integers, such as `*2\r\n:1\r\n:0\r\n`.
fn parse_line(line: &str, prefix: char) -> Result<i64, Error> {
    // Without its end, `:17` may be the beginning of `:1700`.
    let line = line.strip_suffix("\r\n").ok_or("the response is incomplete")?;
    let Some(number) = line.strip_prefix(prefix) else {
        // Only the code of an error: its text may quote the command, and with it the lock's token.
        let code = line.split(' ').next().unwrap_or_default();
        return Err(format!("the node responded with {code}").into());
    };
    Ok(number.parse()?)
}

/// Reads a clock that counts suspended time. `std::time::Instant` does not on these systems: after
/// a laptop wakes up, a lease would look valid although another client has the lock.
///
/// If you can add a dependency, `rustix::time::clock_gettime` does this without `unsafe`.
#[cfg(any(target_os = "linux", target_os = "android", target_vendor = "apple"))]
fn now() -> Instant {
    use std::ffi::{c_int, c_long};
    /// `CLOCK_MONOTONIC` on Apple's systems, `CLOCK_BOOTTIME` on Linux.
    const CLOCK: c_int = if cfg!(target_vendor = "apple") { 6 } else { 7 };
    #[cfg(any(target_arch = "riscv32", target_abi = "x32"))]
    compile_error!("a timespec is not two longs on this target; read the clock with rustix");
    unsafe extern "C" {
        fn clock_gettime(clock: c_int, timespec: &mut [c_long; 2]) -> c_int;
    }
    let mut time = [0; 2];
    // SAFETY: the call only writes a `timespec`, which is two longs: seconds and nanoseconds.
    if unsafe { clock_gettime(CLOCK, &mut time) } != 0 {
        return Instant::MAX; // without a clock, no lease is valid
    }
    Instant::from_duration(Duration::new(time[0] as u64, time[1] as u32))
}

/// Reads the monotonic clock. Check that it counts suspended time on your system.
#[cfg(not(any(target_os = "linux", target_os = "android", target_vendor = "apple")))]
#[expect(clippy::disallowed_types, reason = "drivers read clocks")]
fn now() -> Instant {
    static START: std::sync::OnceLock<std::time::Instant> = std::sync::OnceLock::new();
    Instant::from_duration(START.get_or_init(std::time::Instant::now).elapsed())
}
