//! A driver for tokio. Replace [`talk`] with your transport. See `README.md`.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, UNIX_EPOCH};

use redlatch_core::embed::{Action, ConnectionId, Endpoint, LockId};
use redlatch_core::{Config, Event, Instant, Loss, Ttl};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{sleep, timeout};

pub(crate) type Error = Box<dyn std::error::Error + Send + Sync>;
type Outgoing = mpsc::UnboundedReceiver<Vec<u8>>; // bounded by the endpoint
type Connection = mpsc::UnboundedSender<Vec<u8>>;

/// How long an idle connection is kept. Load balancers silently drop idle connections after a
/// minute or more.
const MAX_IDLE: Duration = Duration::from_secs(30);
/// The loop's longest sleep. Timers stop during a suspend, so a long sleep would end late.
const MAX_SLEEP: Duration = Duration::from_millis(100);
/// The timeout for connecting and for writing.
const IO_TIMEOUT: Duration = Duration::from_secs(5);

#[tokio::main]
async fn main() -> Result<(), Error> {
    let nodes: Vec<String> = std::env::args().skip(1).collect();
    let endpoint = Endpoint::new(&nodes)?.with_key_prefix("lock:");
    let config = Config::new(endpoint.quorum(), Ttl::from_millis(10_000)?)?;
    let driver = Driver::start(endpoint);

    let result = report(&driver, config).await;
    driver.wait_until_quiet().await;
    result
}

async fn report(driver: &Arc<Driver>, config: Config) -> Result<(), Error> {
    let guard = driver.acquire("report", config).await?;
    println!("locked for {:?}, with fence {}", guard.remaining(), guard.fence);
    Ok(guard.release().await?)
}

/// A held lock. Dropping the guard releases the lock in the background.
pub(crate) struct Guard {
    pub(crate) fence: u64,
    lock: LockId,
    driver: Arc<Driver>,
}

impl Guard {
    /// Returns the remaining validity, or zero once the lock is lost. Check it before each step
    /// that must not happen twice.
    pub(crate) fn remaining(&self) -> Duration {
        self.driver.with(|state| state.endpoint.remaining(now(), self.lock))
    }

    /// Releases the lock. Fails if the lock was lost, so another client may have held it.
    pub(crate) async fn release(self) -> Result<(), Loss> {
        let loss = self.driver.with(|state| {
            state.endpoint.handle_timeout(now());
            state.endpoint.loss(self.lock)
        });
        if let Some(released) = self.begin_release() {
            let _ = released.await;
        }

        if self.driver.with(|state| state.endpoint.was_lost_before_release(self.lock)) {
            return Err(Loss::Rejected);
        }
        loss.map_or(Ok(()), Err)
    }

    fn begin_release(&self) -> Option<oneshot::Receiver<Event>> {
        self.driver.with(|state| {
            // Remove the waiter here: an acquire that was dropped before its first attempt gets no
            // event, so `wake_waiters` would never remove it.
            state.waiters.remove(&self.lock);
            state.endpoint.release(now(), self.lock);
            state.endpoint.is_releasing(self.lock).then(|| state.next_result(self.lock))
        })
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.begin_release();
    }
}

/// Drives all locks of a program.
pub(crate) struct Driver {
    state: Mutex<State>,
    /// Wakes the loop.
    changed: Notify,
}

impl Driver {
    pub(crate) fn start(endpoint: Endpoint) -> Arc<Self> {
        let state = State { endpoint: endpoint.with_max_idle(MAX_IDLE), waiters: BTreeMap::new() };
        let driver = Arc::new(Self { state: Mutex::new(state), changed: Notify::new() });

        tokio::spawn(Arc::clone(&driver).run());
        driver
    }

    pub(crate) async fn acquire(
        self: &Arc<Self>,
        name: &str,
        config: Config,
    ) -> Result<Guard, Error> {
        let mut random = [0; 16];
        getrandom::fill(&mut random).map_err(|error| error.to_string())?;
        let unix_time = UNIX_EPOCH.elapsed()?;
        let (lock, decided) = self.with(|state| {
            let lock = state.endpoint.acquire(now(), name, config, random, unix_time);
            lock.map(|lock| (lock, state.next_result(lock)))
        })?;

        // A failed or dropped acquire has to be released too, so create the guard first.
        let mut guard = Guard { fence: 0, lock, driver: Arc::clone(self) };
        let _ = decided.await;
        let lease = self.state().endpoint.outcome(lock).ok_or("the driver has stopped")??;
        guard.fence = lease.fence_number();
        Ok(guard)
    }

    /// Waits for pending releases. Call it before the program exits, after all guards are dropped.
    pub(crate) async fn wait_until_quiet(&self) {
        while !self.state().endpoint.is_quiet() {
            sleep(Duration::from_millis(2)).await;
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
    async fn run(self: Arc<Self>) {
        let mut open = BTreeMap::new();
        while Arc::strong_count(&self) > 1 || !self.state().endpoint.is_over() {
            let time_to_sleep = self.turn(&mut open);
            let _ = timeout(time_to_sleep, self.changed.notified()).await;
            // Yield to the connection tasks. With steady input, `notified` is always ready, so this
            // loop would otherwise starve them.
            tokio::task::yield_now().await;
        }
    }

    fn turn(self: &Arc<Self>, open: &mut BTreeMap<ConnectionId, Connection>) -> Duration {
        let mut state = self.state();
        state.endpoint.handle_timeout(now());
        while let Some(action) = state.endpoint.poll_action() {
            match action {
                Action::Connect(id, address) => drop(open.insert(id, self.open(id, address))),
                Action::Send(id, bytes) => drop(open[&id].send(bytes)),
                Action::Close(id) => drop(open.remove(&id)),
            }
        }

        state.wake_waiters();
        state.time_to_sleep()
    }

    /// Opens a connection. The channel buffers the bytes until the connection is open. Dropping the
    /// sender closes the connection.
    fn open(self: &Arc<Self>, id: ConnectionId, address: String) -> Connection {
        let driver = Arc::clone(self);
        let (sender, outgoing) = mpsc::unbounded_channel();

        tokio::spawn(async move {
            if let Err(why) = talk(&driver, id, &address, outgoing).await {
                driver.with(|state| state.endpoint.handle_closed(now(), id, &why.to_string()));
            }
        });
        sender
    }
}

struct State {
    endpoint: Endpoint,
    /// The task that waits for each lock.
    waiters: BTreeMap<LockId, oneshot::Sender<Event>>,
}

impl State {
    /// Subscribes to the lock's next result. Call it in the same `with` that starts the operation,
    /// or the result could arrive first.
    fn next_result(&mut self, lock: LockId) -> oneshot::Receiver<Event> {
        let (sender, result) = oneshot::channel();
        self.waiters.insert(lock, sender);
        result
    }

    /// Wakes only the tasks whose locks have a result. Waking all would starve the transport.
    fn wake_waiters(&mut self) {
        while let Some((lock, event)) = self.endpoint.poll_event() {
            let is_result = !matches!(event, Event::Retrying { .. } | Event::AtRisk { .. });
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

/// The transport: runs one connection until either side closes it.
async fn talk(driver: &Driver, id: ConnectionId, to: &str, mut out: Outgoing) -> Result<(), Error> {
    if id.needs_tls() {
        return Err("this driver has no TLS; use redis://".into());
    }

    let mut stream = timeout(IO_TIMEOUT, TcpStream::connect(to)).await??;
    stream.set_nodelay(true)?;

    let mut commands = Vec::new();
    let mut buffer = [0; 4_096];
    loop {
        tokio::select! {
            count = out.recv_many(&mut commands, 256) => {
                if count == 0 {
                    return Ok(());
                }
                timeout(IO_TIMEOUT, stream.write_all(&commands.concat())).await??;
                commands.clear();
            }
            length = stream.read(&mut buffer) => {
                let bytes = &buffer[..length?];
                if bytes.is_empty() {
                    return Err("connection closed".into());
                }
                driver.with(|state| state.endpoint.handle_bytes(now(), id, bytes));
            }
        }
    }
}

/// A monotonic clock that counts suspended time, which `std::time::Instant` does not.
fn now() -> Instant {
    #[cfg(target_os = "linux")]
    let time = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    #[cfg(target_vendor = "apple")]
    let time = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    time.try_into().map_or(Instant::MAX, Instant::from_duration)
}
