//! A driver with threads, which needs only the standard library. See `docs/embedding.md`.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::{Arc, Condvar, Mutex, mpsc};
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use redlatch_core::embed::{Action, Client, ConnectionId};
use redlatch_core::{Config, Instant, Quorum, Ttl};

pub(crate) type Error = Box<dyn std::error::Error + Send + Sync>;

fn main() -> Result<(), Error> {
    let nodes: Vec<String> = std::env::args().skip(1).collect();
    let config = Config::new(Quorum::of(nodes.len())?, Ttl::from_millis(10_000)?)?;
    let guard = acquire(Client::new(&nodes, "report", config)?)?;
    println!("locked for {:?}, with fence {}", guard.remaining(), guard.fence);
    Ok(())
}

pub(crate) fn acquire(mut client: Client) -> Result<Guard, Error> {
    client.acquire(now(), random_bytes()?, UNIX_EPOCH.elapsed()?)?;
    let driver = Arc::new(Driver(Mutex::new(client), Condvar::new()));
    let mut guard = Guard { fence: 0, driver: Arc::clone(&driver) };
    thread::spawn(move || driver.run());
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
    fn run(self: Arc<Self>) {
        let mut open = BTreeMap::new();
        self.wait_for(|client| {
            client.handle_timeout(now());
            while let Some(action) = client.poll_action() {
                match action {
                    Action::Connect(id, _) if id.needs_tls() => {
                        client.handle_closed(now(), id, "this driver has no TLS")
                    }
                    Action::Connect(id, address) => drop(open.insert(id, self.open(id, address))),
                    Action::Send(id, bytes) => drop(open.get(&id).map(|it| it.send(bytes))),
                    Action::Close(id) => drop(open.remove(&id)),
                }
            }
            self.1.notify_all();
            client.is_over().then_some(())
        });
    }

    fn open(self: &Arc<Self>, id: ConnectionId, address: String) -> mpsc::Sender<Vec<u8>> {
        let (driver, (sender, outgoing)) = (Arc::clone(self), mpsc::channel());
        thread::spawn(move || {
            let receive = |bytes: &[u8]| driver.with(|it| it.handle_bytes(now(), id, bytes));
            let ended = talk(&address, outgoing, receive);
            let why = ended.map_or_else(|error| error.to_string(), |()| "connection closed".into());
            driver.with(|client| client.handle_closed(now(), id, &why));
        });
        sender
    }
}

/// The transport: one connection, until either side ends it. Replace this function by your own.
fn talk(to: &str, outgoing: mpsc::Receiver<Vec<u8>>, receive: impl Fn(&[u8])) -> io::Result<()> {
    let stream = Arc::new(TcpStream::connect(to)?);
    stream.set_nodelay(true)?;
    let writer = Arc::clone(&stream);
    thread::spawn(move || {
        let _ = outgoing.iter().try_for_each(|bytes| (&*writer).write_all(&bytes));
        writer.shutdown(Shutdown::Both)
    });
    let mut buffer = [0; 1_024];
    while let length @ 1.. = (&*stream).read(&mut buffer)? {
        receive(&buffer[..length]);
    }
    Ok(())
}

/// Windows needs another source, such as the crate `getrandom`.
fn random_bytes() -> io::Result<[u8; 16]> {
    let mut bytes = [0; 16];
    std::fs::File::open("/dev/urandom")?.read_exact(&mut bytes).map(|()| bytes)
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
