//! A request-based driver that uses the blocking connections of redis-rs. See `README.md`.

use std::collections::BTreeMap;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, Weak, mpsc};
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use redis::RedisResult;
use redlatch_core::embed::{Endpoint, LockId, Request};
use redlatch_core::{Config, Event, Instant, Loss, Ttl};

pub(crate) type Error = Box<dyn std::error::Error + Send + Sync>;

/// How long an idle connection is kept. Load balancers silently drop idle connections after a
/// minute or more.
const MAX_IDLE: Duration = Duration::from_secs(30);
/// The loop's longest sleep. Timers stop during a suspend, so a long sleep would end late.
const MAX_SLEEP: Duration = Duration::from_millis(100);
/// Each node has its own threads and connections, so that a hung node does not block other nodes.
const WORKERS_PER_NODE: usize = 16;
/// How long a connection to a replica is kept. A new connection may reach the new primary.
const MAX_ON_REPLICA: Duration = Duration::from_secs(1);

fn main() -> Result<(), Error> {
    let nodes: Vec<String> = std::env::args().skip(1).collect();
    let endpoint = Endpoint::new(&nodes)?.with_key_prefix("lock:");
    let config = Config::new(endpoint.quorum(), Ttl::from_millis(10_000)?)?;
    let driver = Driver::start(endpoint, nodes);

    let result = report(&driver, config);
    driver.wait_until_quiet();
    result
}

fn report(driver: &Arc<Driver>, config: Config) -> Result<(), Error> {
    let guard = driver.acquire("report", config)?;
    println!("locked for {:?}, with fence {}", guard.remaining(), guard.fence);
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
        self.driver.with(|state| state.endpoint.remaining(now(), self.lock))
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
    pub(crate) fn start(endpoint: Endpoint, urls: Vec<String>) -> Arc<Self> {
        let state = State { endpoint, waiters: BTreeMap::new() };
        let driver = Arc::new(Self { state: Mutex::new(state), changed: Condvar::new() });

        let queues: Vec<_> = urls.into_iter().map(|url| Node::start(url, &driver)).collect();
        let background = Arc::clone(&driver);
        thread::spawn(move || background.run(&queues));
        driver
    }

    pub(crate) fn acquire(self: &Arc<Self>, name: &str, config: Config) -> Result<Guard, Error> {
        let mut random = [0; 16];
        getrandom::fill(&mut random).map_err(|error| error.to_string())?;
        let unix_time = UNIX_EPOCH.elapsed()?;
        let (lock, decided) = self.with(|state| {
            let lock = state.endpoint.acquire(now(), name, config, random, unix_time);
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
    fn run(self: Arc<Self>, queues: &[mpsc::Sender<Request>]) {
        let mut state = self.state();

        while Arc::strong_count(&self) > 1 || !state.endpoint.is_over() {
            state.endpoint.handle_timeout(now());
            while let Some(request) = state.endpoint.poll_request() {
                let _ = queues[request.node].send(request);
            }
            state.wake_waiters();

            let sleep = state.time_to_sleep();
            (state, _) = self.changed.wait_timeout(state, sleep).expect("no thread has panicked");
        }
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

struct Node {
    url: String,
    /// The requests for the workers. The channel is unbounded, but the endpoint limits how many
    /// requests it sends to a node.
    requests: Mutex<mpsc::Receiver<Request>>,
    /// Idle connections, used LIFO, so that a lightly loaded service keeps reusing one connection.
    idle: Mutex<Vec<Connection>>,
}

struct Connection {
    redis: redis::Connection,
    opened_at: Instant,
    used_at: Instant,
}

impl Node {
    /// Starts the workers, which end when the sender is dropped.
    fn start(url: String, driver: &Arc<Driver>) -> mpsc::Sender<Request> {
        let (sender, requests) = mpsc::channel();
        let node = Arc::new(Self { url, requests: Mutex::new(requests), idle: Mutex::default() });

        for _ in 0..WORKERS_PER_NODE {
            let node = Arc::clone(&node);
            let driver = Arc::downgrade(driver);
            thread::spawn(move || node.work(&driver));
        }
        sender
    }

    fn work(&self, driver: &Weak<Driver>) {
        let next_request = || self.requests.lock().expect("no thread has panicked").recv();
        while let Ok(request) = next_request() {
            let answer = match now() < request.deadline {
                true => {
                    self.ask(&request).map_err(|it| format!("{} {it}", it.code().unwrap_or("")))
                }
                false => Err("no answer in time".to_owned()),
            };

            let Some(driver) = driver.upgrade() else { return };
            driver.with(|state| match answer {
                Ok(reply) => state.endpoint.handle_reply(now(), request.id, &reply),
                Err(error) => state.endpoint.handle_error(now(), request.id, &error),
            });
        }
    }

    /// The transport, with a minimal pool. Replace it with your pool or your HTTP client.
    fn ask(&self, request: &Request) -> RedisResult<Vec<i64>> {
        // Wait up to four node timeouts. A late reply helps to clean up, but dead connections must
        // not block the workers for long.
        let left = request.deadline.saturating_duration_since(now()).max(request.timeout);
        let limit = request.timeout.saturating_mul(4).min(left);

        self.idle().retain(|it| now().saturating_duration_since(it.used_at) < MAX_IDLE);
        let idle = self.idle().pop();
        if let Some(connection) = idle {
            // Do not retry if the connection turns out to be closed: the node may have run the
            // request. The endpoint knows which commands it can repeat.
            return self.ask_on(connection, request, limit);
        }

        let info: redis::ConnectionInfo = self.url.parse()?;
        let settings = info.redis_settings().clone().set_skip_set_lib_name();
        let server = redis::Client::open(info.set_redis_settings(settings))?;
        let redis = server.get_connection_with_timeout(limit)?;
        self.ask_on(Connection { redis, opened_at: now(), used_at: now() }, request, limit)
    }

    fn ask_on(
        &self,
        mut connection: Connection,
        request: &Request,
        limit: Duration,
    ) -> RedisResult<Vec<i64>> {
        connection.redis.set_read_timeout(Some(limit))?;
        let answer = redis::Cmd::new().arg(&request.args).query(&mut connection.redis);
        connection.used_at = now();

        let is_useless = answer.as_ref().is_err_and(|error| match error.code() {
            Some(code) => {
                let is_replica = matches!(code, "READONLY" | "MASTERDOWN")
                    || error.to_string().contains("READONLY");
                is_replica && now().saturating_duration_since(connection.opened_at) > MAX_ON_REPLICA
            }
            None => true,
        });
        match is_useless {
            // Drop the other idle connections too, because they lead to the same server.
            true => self.idle().clear(),
            false => self.idle().push(connection),
        }
        answer
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Connection>> {
        self.idle.lock().expect("no thread has panicked")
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
