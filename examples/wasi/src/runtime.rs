//! The clocks, timers, tasks and randomness of WASI.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use redlatch_wasm::{Runtime, Task};

/// Works only inside `wstd::runtime::block_on`, which runs its tasks.
pub struct Wasi {
    start: Instant,
}

impl Wasi {
    pub fn new() -> Self {
        Self { start: Instant::now() }
    }
}

impl Runtime for Wasi {
    fn wall(&self) -> Duration {
        SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
    }

    fn steady(&self) -> Duration {
        self.start.elapsed()
    }

    fn sleep(&self, duration: Duration) -> Task {
        // WASI counts nanoseconds in 64 bits, and wstd panics beyond that.
        let duration = duration.min(Duration::from_nanos(u64::MAX / 2));
        Box::pin(async move {
            wstd::task::sleep(duration.into()).await;
        })
    }

    fn spawn(&self, task: Task) {
        wstd::runtime::spawn(task).detach();
    }

    fn random(&self, bytes: &mut [u8]) -> Result<(), String> {
        wstd::rand::get_random_bytes(bytes);
        Ok(())
    }

    fn warn(&self, message: &str) {
        eprintln!("{message}");
    }
}
