//! A driver with threads, which needs only the standard library. See `README.md`.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream, ToSocketAddrs};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, mpsc};
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use redlatch_core::embed::{self, Action, ConnectionId, Endpoint, LockId};
use redlatch_core::{Config, Event, Instant, Loss, Ttl};

pub(crate) type Error = Box<dyn std::error::Error + Send + Sync>;
type Outgoing = mpsc::Receiver<Vec<u8>>; // bounded by the endpoint

/// How long an idle connection is kept. Load balancers silently drop idle connections after a
/// minute or more.
const MAX_IDLE: Duration = Duration::from_secs(30);
/// The loop's longest sleep. Timers stop during a suspend, so a long sleep would end late.
const MAX_SLEEP: Duration = Duration::from_millis(100);
/// The timeout for connecting and for writing.
const IO_TIMEOUT: Duration = Duration::from_secs(5);

fn main() -> Result<(), Error> {
    let nodes: Vec<String> = std::env::args().skip(1).collect();
    let endpoint = Endpoint::new(&nodes)?.with_key_prefix("lock:");
    let config = Config::new(endpoint.quorum(), Ttl::from_millis(10_000)?)?;
    let driver = Driver::start(endpoint);

    let result = report(&driver, config);
    driver.wait_until_quiet();
    result
}

fn report(driver: &Arc<Driver>, config: Config) -> Result<(), Error> {
    let mut guard = driver.acquire("report", config)?;
    println!("locked for {:?}, with fence {}", guard.remaining(), guard.fence);
    guard.extend_for(config.ttl())?;
    Ok(guard.release()?)
}

/// A held lock. Dropping the guard releases the lock, and waits for a majority to confirm.
pub(crate) struct Guard {
    pub(crate) fence: u64,
    lock: LockId,
    driver: Arc<Driver>,
}

impl Guard {
    /// Returns the remaining validity, or zero once the lock is lost. Check it before each step
    /// that must not happen twice.
    pub(crate) fn remaining(&self) -> Duration {
        self.with(|endpoint, lock| endpoint.remaining(now(), lock))
    }

    /// Calls the endpoint about this lock, for example to `finish` a job.
    pub(crate) fn with<T>(&self, call: impl FnOnce(&mut Endpoint, LockId) -> T) -> T {
        self.driver.with(|state| call(&mut state.endpoint, self.lock))
    }

    /// Extends the lock to at least `ttl` from now.
    ///
    /// Fails if too few nodes reply in time. The lock is then still held for
    /// [`remaining`](Self::remaining), and the endpoint retries the extension.
    pub(crate) fn extend_for(&mut self, ttl: Ttl) -> Result<(), Error> {
        let result = self.driver.with(|state| {
            let begun = state.endpoint.extend_for(now(), self.lock, ttl);
            begun.map(|()| state.next_result(self.lock))
        })?;

        let event = result.recv()?;
        if let Event::Lost { loss, .. } = event {
            return Err(loss.into());
        }
        // Fail on `AtRisk` instead of waiting for another event. If the nodes keep accepting too
        // late, the lock stays held, and neither `Extended` nor `Lost` follows.
        if let Event::AtRisk { .. } = event {
            return Err("too few nodes have extended the lock in time".into());
        }
        Ok(())
    }

    /// Releases the lock. Fails if the lock was lost, so another client may have held it.
    pub(crate) fn release(self) -> Result<(), Loss> {
        let loss = self.driver.with(|state| {
            state.endpoint.handle_timeout(now());
            state.endpoint.loss(self.lock)
        });
        self.release_and_wait();

        if self.driver.with(|state| state.endpoint.was_lost_before_release(self.lock)) {
            return Err(Loss::Rejected);
        }
        loss.map_or(Ok(()), Err)
    }

    fn release_and_wait(&self) {
        let released = self.driver.with(|state| {
            state.endpoint.release(now(), self.lock);
            state.endpoint.is_releasing(self.lock).then(|| state.next_result(self.lock))
        });
        if let Some(released) = released {
            let _ = released.recv();
        }
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.release_and_wait();
    }
}

/// Drives all locks of a program.
pub(crate) struct Driver {
    state: Mutex<State>,
    /// Wakes the loop.
    changed: Condvar,
}

impl Driver {
    pub(crate) fn start(endpoint: Endpoint) -> Arc<Self> {
        let state = State { endpoint: endpoint.with_max_idle(MAX_IDLE), waiters: BTreeMap::new() };
        let driver = Arc::new(Self { state: Mutex::new(state), changed: Condvar::new() });

        let background = Arc::clone(&driver);
        thread::spawn(move || background.run());
        driver
    }

    pub(crate) fn acquire(self: &Arc<Self>, name: &str, config: Config) -> Result<Guard, Error> {
        self.begin(|it, now, random, unix_time| it.acquire(now, name, config, random, unix_time))
    }

    /// Waits for the lock that `call` starts, with `acquire` or `compete`.
    pub(crate) fn begin(
        self: &Arc<Self>,
        call: impl FnOnce(&mut Endpoint, Instant, [u8; 16], Duration) -> Result<LockId, embed::Error>,
    ) -> Result<Guard, Error> {
        let random = random_bytes()?;
        let unix_time = UNIX_EPOCH.elapsed()?;
        let (lock, decided) = self.with(|state| {
            let lock = call(&mut state.endpoint, now(), random, unix_time);
            lock.map(|lock| (lock, state.next_result(lock)))
        })?;

        // A failed acquire has to be released too, so create the guard first.
        let mut guard = Guard { fence: 0, lock, driver: Arc::clone(self) };
        let _ = decided.recv();
        let lease = self.state().endpoint.outcome(lock).ok_or("the driver has stopped")??;
        guard.fence = lease.fence_number();
        Ok(guard)
    }

    /// Waits for pending releases. Call it before the program exits, after all guards are dropped.
    pub(crate) fn wait_until_quiet(&self) {
        while !self.state().endpoint.is_quiet() {
            thread::park_timeout(Duration::from_millis(2));
        }
    }

    /// Gives the endpoint an input, and wakes the loop.
    fn with<T>(&self, input: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state();
        let output = input(&mut state);
        state.wake_waiters();
        self.changed.notify_one();
        output
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no thread has panicked")
    }

    /// Runs until the application has dropped the driver and all cleanup has finished.
    fn run(self: Arc<Self>) {
        let mut open = BTreeMap::new();
        let mut state = self.state();

        while Arc::strong_count(&self) > 1 || !state.endpoint.is_over() {
            state.endpoint.handle_timeout(now());
            while let Some(action) = state.endpoint.poll_action() {
                match action {
                    Action::Connect(id, address) => drop(open.insert(id, self.open(id, address))),
                    Action::Send(id, bytes) => drop(open[&id].send(bytes)),
                    Action::Close(id) => drop(open.remove(&id)),
                }
            }
            state.wake_waiters();

            let sleep = state.time_to_sleep();
            (state, _) = self.changed.wait_timeout(state, sleep).expect("no thread has panicked");
        }
    }

    /// Opens a connection. The channel buffers the bytes until the connection is open. Dropping the
    /// sender closes the connection.
    fn open(self: &Arc<Self>, id: ConnectionId, address: String) -> mpsc::Sender<Vec<u8>> {
        let driver = Arc::clone(self);
        let (sender, outgoing) = mpsc::channel();

        thread::spawn(move || {
            let receive = |bytes: &[u8]| {
                driver.with(|state| state.endpoint.handle_bytes(now(), id, bytes));
            };
            if let Err(why) = talk(&address, id.needs_tls(), outgoing, receive) {
                driver.with(|state| state.endpoint.handle_closed(now(), id, &why.to_string()));
            }
        });
        sender
    }
}

struct State {
    endpoint: Endpoint,
    /// The thread that waits for each lock.
    waiters: BTreeMap<LockId, mpsc::Sender<Event>>,
}

impl State {
    /// Subscribes to the lock's next result. Call it in the same `with` that starts the operation,
    /// or the result could arrive first.
    fn next_result(&mut self, lock: LockId) -> mpsc::Receiver<Event> {
        let (sender, result) = mpsc::channel();
        self.waiters.insert(lock, sender);
        result
    }

    /// Wakes only the threads whose locks have a result. Waking all would starve the transport.
    fn wake_waiters(&mut self) {
        while let Some((lock, event)) = self.endpoint.poll_event() {
            // During a release, `AtRisk` comes from an earlier extension. It must not wake the
            // thread that waits for the release.
            let is_past = matches!(event, Event::AtRisk { .. }) && self.endpoint.is_releasing(lock);
            let is_result = !is_past && !matches!(event, Event::Retrying { .. });
            if is_result && let Some(waiter) = self.waiters.remove(&lock) {
                let _ = waiter.send(event);
            }
        }
    }

    fn time_to_sleep(&self) -> Duration {
        let at = self.endpoint.poll_timeout().unwrap_or(Instant::MAX);
        at.saturating_duration_since(now()).min(MAX_SLEEP)
    }
}

/// The transport: runs one connection until either side closes it. Replace this function with your
/// own.
fn talk(to: &str, tls: bool, outgoing: Outgoing, receive: impl Fn(&[u8])) -> Result<(), Error> {
    if tls {
        return Err("this driver has no TLS; use redis://".into());
    }

    let mut connected = Err(io::ErrorKind::NotFound.into());
    for address in to.to_socket_addrs()? {
        connected = connected.or_else(|_| TcpStream::connect_timeout(&address, IO_TIMEOUT));
    }
    let stream = Arc::new(connected?);
    stream.set_nodelay(true)?;
    stream.set_write_timeout(Some(IO_TIMEOUT))?;

    let writer = Arc::clone(&stream);
    thread::spawn(move || {
        let _ = outgoing.iter().try_for_each(|bytes| (&*writer).write_all(&bytes));
        // Shutting down both directions also ends the read loop below.
        writer.shutdown(Shutdown::Both)
    });

    let mut buffer = [0; 4_096];
    while let length @ 1.. = (&*stream).read(&mut buffer)? {
        receive(&buffer[..length]);
    }
    Err("connection closed".into())
}

/// Reads random bytes. Windows needs another source, such as the crate `getrandom`.
fn random_bytes() -> io::Result<[u8; 16]> {
    let mut bytes = [0; 16];
    std::fs::File::open("/dev/urandom")?.read_exact(&mut bytes).map(|()| bytes)
}

/// Reads a monotonic clock that counts suspended time. `std::time::Instant` does not count it on
/// these systems: after a laptop wakes up, a lease would look valid although another client has the
/// lock.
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
