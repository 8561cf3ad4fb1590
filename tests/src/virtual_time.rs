//! Real servers and the real client in virtual time.
//!
//! The client runs on a paused runtime, and libfaketime gives the servers the same clock. That
//! clock advances by one [`TICK`] whenever the test, each proxy and each server have handled their
//! pending work. So a reply takes a few ticks, however slow the machine is and however long it
//! stalls.

use std::cell::RefCell;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use redlatch::environment::{self, Environment, Sleep};
use redlatch_harness::internal::clock_environment;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

/// The step of virtual time. A ttl should be a multiple of it, because the servers' clocks do not
/// advance between ticks.
const TICK: Duration = Duration::from_millis(5);

thread_local! {
    static CURRENT: RefCell<Option<Arc<VirtualTime>>> = const { RefCell::new(None) };
}

/// Runs a test in virtual time, with the servers, proxies and [clients](crate::new_client) that it
/// creates.
///
/// The test reads the time from [`tokio::time::Instant`]. Time does not advance while the test
/// blocks or spins. A proxy's delays take real time, so hold a command and release it instead.
///
/// # Panics
///
/// If libfaketime is missing.
pub fn in_virtual_time(test: impl Future<Output = ()>) {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().start_paused(true).build().expect("a runtime");
    let time = Arc::new(VirtualTime::new(runtime.block_on(async { Instant::now() })));
    CURRENT.set(Some(time.clone()));
    environment::enter(time.clone(), move || {
        runtime.block_on(async {
            tokio::select! {
                biased;
                () = time.run() => {}
                () = test => {}
            }
        });
    });
    CURRENT.take();
}

/// Returns how many timers the clients of this test have started.
///
/// # Panics
///
/// Outside of virtual time.
#[must_use]
pub fn timers_started() -> u64 {
    VirtualTime::current().expect("virtual time").timers.load(Ordering::Relaxed)
}

/// The clock of one test.
pub(crate) struct VirtualTime {
    began: Instant,
    /// The wall clock time at `began`.
    wall: Duration,
    folder: TempDir,
    /// Barriers that each return when one server or proxy has handled its pending work.
    turns: Mutex<Vec<Box<dyn FnMut() + Send>>>,
    timers: AtomicU64,
}

impl VirtualTime {
    /// Returns the clock of the test on this thread, if the test runs in virtual time.
    pub(crate) fn current() -> Option<Arc<Self>> {
        CURRENT.with_borrow(Clone::clone)
    }

    /// Registers `turn` as a barrier that each tick waits for.
    pub(crate) fn wait_for(&self, turn: impl FnMut() + Send + 'static) {
        self.turns.lock().unwrap_or_else(PoisonError::into_inner).push(Box::new(turn));
    }

    /// Configures a server's command to use this clock.
    pub(crate) fn show_to(&self, server: &mut Command) {
        let faketime = clock_environment(&self.file());
        server.envs(faketime.expect("libfaketime, which `just setup` installs"));
        server.env("FAKETIME_FMT", "%s").env("TZ", "UTC0");
    }

    fn new(began: Instant) -> Self {
        let now = SystemTime::UNIX_EPOCH.elapsed().expect("a time after 1970");
        // In the middle of a millisecond, because libfaketime reads the fraction as a float.
        let wall = Duration::new(now.as_secs(), 500_000);
        // In memory, because the file is replaced at each tick.
        let folder = TempDir::with_prefix_in("redlatch-", "/dev/shm").expect("a directory");
        let time = Self { began, wall, folder, turns: Mutex::default(), timers: 0.into() };
        time.set_servers(wall);
        time
    }

    async fn run(&self) {
        loop {
            // A paused runtime advances to its next timer, so this sleep limits each step.
            sleep(TICK).await;
            self.set_servers(self.wall());
            let mut turns = self.turns.lock().unwrap_or_else(PoisonError::into_inner);
            // Reverse order for requests, then forward for replies: proxies register after their
            // servers.
            turns.iter_mut().rev().for_each(|turn| turn());
            turns.iter_mut().for_each(|turn| turn());
        }
    }

    fn set_servers(&self, wall: Duration) {
        let new = self.folder.path().join("new");
        let text = format!("{}.{:06}\n", wall.as_secs(), wall.subsec_micros());
        // Replace the file atomically, so that a server never reads a partial value.
        fs::write(&new, text).and_then(|()| fs::rename(&new, self.file())).expect("a clock");
    }

    fn file(&self) -> PathBuf {
        self.folder.path().join("clock")
    }
}

impl Environment for VirtualTime {
    fn now(&self) -> redlatch_core::Instant {
        // The client treats zero as "never".
        redlatch_core::Instant::from_duration(Duration::from_secs(1) + self.began.elapsed())
    }

    fn wall(&self) -> Duration {
        self.wall + self.began.elapsed()
    }

    fn sleep(&self, duration: Duration) -> Sleep {
        self.timers.fetch_add(1, Ordering::Relaxed);
        Box::pin(sleep(duration))
    }
}

impl std::fmt::Debug for VirtualTime {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("VirtualTime").finish_non_exhaustive()
    }
}
