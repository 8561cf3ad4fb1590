//! A driver on requests, with the blocking connections of redis-rs. See `docs/embedding.md`.

use std::sync::{Arc, Condvar, Mutex};
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use redlatch_core::embed::{Client, Request};
use redlatch_core::{Config, Instant, Quorum, Ttl};

pub(crate) type Error = Box<dyn std::error::Error + Send + Sync>;

fn main() -> Result<(), Error> {
    let nodes: Vec<String> = std::env::args().skip(1).collect();
    let config = Config::new(Quorum::of(nodes.len())?, Ttl::from_millis(10_000)?)?;
    let guard = acquire(Client::new(&nodes, "report", config)?, nodes)?;
    println!("locked for {:?}, with fence {}", guard.remaining(), guard.fence);
    Ok(())
}

pub(crate) fn acquire(mut client: Client, urls: Vec<String>) -> Result<Guard, Error> {
    let mut random = [0; 16];
    getrandom::fill(&mut random).map_err(|error| error.to_string())?;
    client.acquire(now(), random, UNIX_EPOCH.elapsed()?)?;
    let driver = Arc::new(Driver(Mutex::new(client), Condvar::new()));
    let mut guard = Guard { fence: 0, driver: Arc::clone(&driver) };
    thread::spawn(move || driver.run(&urls));
    guard.fence = guard.driver.wait_for(|client| client.outcome())?.fence.map_or(0, |it| it.get());
    Ok(guard)
}

/// Dropping the guard releases the lock, and waits until the nodes have answered or timed out.
pub(crate) struct Guard {
    pub(crate) fence: u64,
    driver: Arc<Driver>,
}

impl Guard {
    /// Returns zero once the lock is lost. Check it before each step that must not happen twice.
    pub(crate) fn remaining(&self) -> Duration {
        self.driver.with(|client| client.remaining(now()))
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.driver.with(|client| client.release(now()));
        self.driver.wait_for(|client| client.is_quiet().then_some(()));
    }
}

struct Driver(Mutex<Client>, Condvar);

impl Driver {
    /// Gives the client an input, and wakes the threads that wait for it to change.
    fn with<T>(&self, input: impl FnOnce(&mut Client) -> T) -> T {
        let mut client = self.0.lock().expect("no thread has panicked");
        self.1.notify_all();
        input(&mut client)
    }

    fn wait_for<T>(&self, mut ready: impl FnMut(&mut Client) -> Option<T>) -> T {
        let mut client = self.0.lock().expect("no thread has panicked");
        loop {
            if let Some(output) = ready(&mut client) {
                return output;
            }
            // Timers stop while the machine is suspended, so no sleep is long.
            let at = client.poll_timeout().unwrap_or(Instant::MAX);
            let delay = at.saturating_duration_since(now()).min(Duration::from_millis(100));
            client = self.1.wait_timeout(client, delay).expect("no thread has panicked").0;
        }
    }

    /// Goes on after the release, because a late answer can show a key that is left.
    fn run(self: Arc<Self>, urls: &[String]) {
        self.wait_for(|client| {
            client.handle_timeout(now());
            while let Some(Request { id, node, args, .. }) = client.poll_request() {
                let (driver, url) = (Arc::clone(&self), urls[node].clone());
                let text = |it: redis::RedisError| format!("{} {it}", it.code().unwrap_or(""));
                thread::spawn(move || match ask(&url, &args).map_err(text) {
                    Ok(reply) => driver.with(|client| client.handle_reply(now(), id, &reply)),
                    Err(error) => driver.with(|client| client.handle_error(now(), id, &error)),
                });
            }
            self.1.notify_all();
            client.is_over().then_some(())
        });
    }
}

/// The transport. It connects for each command: replace it by your pool or your HTTP client.
fn ask(url: &str, args: &[Vec<u8>]) -> redis::RedisResult<Vec<i64>> {
    let info: redis::ConnectionInfo = url.parse()?;
    let settings = info.redis_settings().clone().set_skip_set_lib_name();
    let server = redis::Client::open(info.set_redis_settings(settings))?;
    let mut connection = server.get_connection_with_timeout(Duration::from_secs(5))?;
    connection.set_read_timeout(Some(Duration::from_secs(30)))?;
    redis::Cmd::new().arg(args).query(&mut connection)
}

/// A clock that counts suspended time, which `std::time::Instant` does not.
fn now() -> Instant {
    #[cfg(target_os = "linux")]
    let time = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    #[cfg(target_vendor = "apple")]
    let time = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    time.try_into().map_or(Instant::MAX, Instant::from_duration)
}
