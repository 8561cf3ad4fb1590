//! Everything that clients get from the system: clocks, timers, connections and random numbers.
//!
//! Applications do not need this module. A simulator implements [`Environment`], creates a client
//! with [`Builder::runtime`](crate::Builder::runtime), and drives both within [`enter`].

#[cfg(feature = "test-util")]
pub(crate) mod virtual_time;

use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use redlatch_core::{Event, Instant};

pub use crate::stream::Stream;

/// A timer.
pub type Sleep = Pin<Box<dyn Future<Output = ()> + Send + Sync>>;

/// The system as clients see it. Each method uses the real system by default.
pub trait Environment: Send + Sync {
    /// Reads the clock that measures validity. It counts suspended time, and never goes back.
    fn now(&self) -> Instant {
        machine()
    }

    /// Reads the wall clock: the time since 1970.
    fn wall(&self) -> Duration {
        SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
    }

    /// Completes when [`now`](Self::now) has advanced by `duration`.
    fn sleep(&self, duration: Duration) -> Sleep {
        Box::pin(tokio::time::sleep(duration))
    }

    /// Opens a stream to `HOST:PORT` or a path. With `None`, the client opens a socket.
    fn connect(&self, _address: &str) -> Option<Arc<dyn Stream>> {
        None
    }

    /// Returns a random number that no other client can guess.
    ///
    /// # Errors
    /// If the system has no random bytes.
    fn random(&self) -> io::Result<u64> {
        getrandom::u64().map_err(|error| io::Error::other(error.to_string()))
    }

    /// Is called with each event of each lock.
    fn observe(&self, _event: &Event) {}
}

/// Calls `f`. Until it returns, clients on this thread run in `environment`.
pub fn enter<T>(environment: Arc<dyn Environment>, f: impl FnOnce() -> T) -> T {
    struct Leave(Option<Arc<dyn Environment>>);
    impl Drop for Leave {
        fn drop(&mut self) {
            ENTERED.set(self.0.take());
        }
    }
    let _leave = Leave(ENTERED.replace(Some(environment)));
    f()
}

/// Lets the fixtures of this workspace see which commands of the process are in flight.
#[cfg(feature = "clock-faults")]
#[doc(hidden)]
pub static COMMAND_WATCHER: OnceLock<CommandWatcher> = OnceLock::new();

/// Is called with a node's address and the client's runtime when a lock has a command for one of
/// several nodes. The client drops the result when the command has completed.
#[cfg(feature = "clock-faults")]
type CommandWatcher = fn(String, &tokio::runtime::Handle) -> Box<dyn Send + Sync>;

thread_local! {
    static ENTERED: RefCell<Option<Arc<dyn Environment>>> = const { RefCell::new(None) };
}

/// A process-wide replacement for the real system. It applies to each thread that is not inside
/// `enter`.
pub(crate) static OF_PROCESS: OnceLock<&dyn Environment> = OnceLock::new();

pub(crate) struct System;

impl Environment for System {}

/// Calls `f` with the environment of this thread.
pub(crate) fn with<T>(f: impl FnOnce(&dyn Environment) -> T) -> T {
    // Use `try_with`: when a thread exits, a guard in another thread-local may be dropped after
    // `ENTERED`, and `with` would then panic.
    match ENTERED.try_with(|entered| entered.borrow().clone()) {
        Ok(Some(entered)) => f(&*entered),
        Ok(None) | Err(_) => f(of_thread()),
    }
}

fn of_thread() -> &'static dyn Environment {
    #[cfg(feature = "test-util")]
    if virtual_time::is_active() {
        return &virtual_time::TokioClock;
    }
    OF_PROCESS.get().copied().unwrap_or(&System)
}

/// Reads a monotonic clock that counts the time in which the machine was suspended, so that a lock
/// is lost when a laptop wakes up.
///
/// Rust does not promise that for `std::time::Instant` (see its documentation). On Linux,
/// `CLOCK_MONOTONIC` stops during a suspend, and `CLOCK_BOOTTIME` does not: see `clock_gettime(2)`.
#[cfg(unix)]
pub(crate) fn machine() -> Instant {
    #[cfg(any(target_os = "linux", target_os = "android"))]
    let time = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    // On other systems, `CLOCK_MONOTONIC` counts suspended time.
    #[cfg(not(any(target_os = "linux", target_os = "android")))]
    let time = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
    let nanos = u32::try_from(time.tv_nsec).unwrap_or(0);
    Instant::ZERO.saturating_add(Duration::new(seconds, nanos))
}

/// Reads the performance counter, which counts suspended time.
#[cfg(not(unix))]
pub(crate) fn machine() -> Instant {
    static ORIGIN: std::sync::OnceLock<std::time::Instant> = std::sync::OnceLock::new();
    let elapsed = ORIGIN.get_or_init(std::time::Instant::now).elapsed();
    Instant::ZERO.saturating_add(elapsed)
}
