//! Injects clock faults into all clients in this process, for tests: the clock can run fast or
//! slow, or jump.
//!
//! Needs the feature `clock-faults`. It changes nothing until one of these functions is called.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use redlatch::{Redlatch, clock_faults};
//! use std::time::Duration;
//!
//! let (redlatch, _fake) = Redlatch::fake()?;
//! let guard = redlatch.acquire("report", Duration::from_secs(30)).await?;
//! clock_faults::jump(Duration::from_secs(40)); // as if the machine had been suspended
//! assert!(!guard.is_valid());
//! # Ok(()) }
//! ```

use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use redlatch_core::Instant;

use crate::environment::{self, Environment, OF_PROCESS, Sleep, System};
use crate::sync::lock;

const MILLION: i128 = 1_000_000;

/// How the faulty clock runs. When the real clock showed `since`, the faulty clock showed `read`.
/// From then on, it runs faster by `ppm` parts per million.
#[derive(Clone, Copy, Debug)]
struct Course {
    since: Instant,
    read: Instant,
    ppm: i32,
}

static COURSE: Mutex<Course> =
    Mutex::new(Course { since: Instant::ZERO, read: Instant::ZERO, ppm: 0 });

/// Lets the clock run faster by `ppm` parts per million from now on, or slower if that is negative.
/// 0 is the normal rate; at -1,000,000 or less the clock stands still.
pub fn run_at(ppm: i32) {
    install();
    let mut course = lock(&COURSE);
    let since = environment::machine();
    *course = Course { since, read: course.at(since), ppm: ppm.max(-1_000_000) };
}

/// Lets the clock jump forward, as if the machine had been suspended.
pub fn jump(by: Duration) {
    install();
    let mut course = lock(&COURSE);
    course.read = course.read.saturating_add(by);
}

/// The times on tokio's clock and on the wall clock when the clocks began to follow tokio.
static TOKIO_ORIGIN: OnceLock<(tokio::time::Instant, Duration)> = OnceLock::new();

/// Uses the clock of tokio's timers, which a runtime can pause and advance, also as the wall clock.
/// With [`Builder::runtime`] and [`Builder::connection`], a client then runs in simulated time.
/// Call this on that runtime, before you create a client.
///
/// [`Builder::runtime`]: crate::Builder::runtime
/// [`Builder::connection`]: crate::Builder::connection
pub fn follow_tokio() {
    install();
    TOKIO_ORIGIN.get_or_init(|| (tokio::time::Instant::now(), System.wall()));
}

/// Returns tokio's time, if the clock follows tokio.
fn tokio_time() -> Option<Instant> {
    let (origin, _) = TOKIO_ORIGIN.get()?;
    Some(Instant::from_duration(Duration::from_secs(1) + origin.elapsed()))
}

/// The real system, but with a faulty clock.
struct WrongClock;

impl Environment for WrongClock {
    fn now(&self) -> Instant {
        let machine = tokio_time().unwrap_or_else(environment::machine);
        lock(&COURSE).at(machine)
    }

    fn wall(&self) -> Duration {
        TOKIO_ORIGIN.get().map_or_else(|| System.wall(), |(origin, wall)| *wall + origin.elapsed())
    }

    fn sleep(&self, duration: Duration) -> Sleep {
        match MILLION + i128::from(lock(&COURSE).ppm) {
            0 => Box::pin(std::future::pending()),
            rate => Box::pin(tokio::time::sleep(scaled(duration, MILLION, rate))),
        }
    }
}

fn install() {
    OF_PROCESS.get_or_init(|| &WrongClock);
}

impl Course {
    fn at(&self, machine: Instant) -> Instant {
        let passed = machine.saturating_duration_since(self.since);
        self.read.saturating_add(scaled(passed, MILLION + i128::from(self.ppm), MILLION))
    }
}

fn scaled(time: Duration, by: i128, over: i128) -> Duration {
    let nanos = i128::try_from(time.as_nanos()).unwrap_or(i128::MAX).saturating_mul(by) / over;
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}
