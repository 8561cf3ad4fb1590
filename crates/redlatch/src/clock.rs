//! Reads clocks and sets timers. Nothing else in this crate does.

use std::pin::Pin;
use std::time::{Duration, SystemTime};

use redlatch_core::Instant;
use tokio::time::Sleep;
#[cfg(not(feature = "clock-faults"))]
pub(crate) use tokio::time::{sleep, timeout};

#[cfg(feature = "clock-faults")]
use crate::simulation;
#[cfg(feature = "clock-faults")]
pub(crate) use crate::simulation::{sleep, timeout};

/// The clock that the validity of locks is measured with.
pub(crate) fn now() -> Instant {
    #[cfg(feature = "clock-faults")]
    return simulation::now().unwrap_or_else(crate::clock_faults::now);
    #[cfg(not(feature = "clock-faults"))]
    machine()
}

/// Monotonic, and counts the time in which the machine was suspended, so that a lock is lost when a
/// laptop wakes up.
#[cfg(any(target_os = "linux", target_os = "android"))]
pub(crate) fn machine() -> Instant {
    since_origin(rustix::time::clock_gettime(rustix::time::ClockId::Boottime))
}

/// On these systems `CLOCK_MONOTONIC` counts suspended time.
#[cfg(all(unix, not(any(target_os = "linux", target_os = "android"))))]
pub(crate) fn machine() -> Instant {
    since_origin(rustix::time::clock_gettime(rustix::time::ClockId::Monotonic))
}

/// The performance counter, which counts suspended time.
#[cfg(not(unix))]
pub(crate) fn machine() -> Instant {
    static ORIGIN: std::sync::OnceLock<std::time::Instant> = std::sync::OnceLock::new();
    let elapsed = ORIGIN.get_or_init(std::time::Instant::now).elapsed();
    Instant::ZERO.saturating_add(elapsed)
}

#[cfg(unix)]
fn since_origin(time: rustix::time::Timespec) -> Instant {
    let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
    let nanos = u32::try_from(time.tv_nsec).unwrap_or(0);
    Instant::ZERO.saturating_add(Duration::new(seconds, nanos))
}

/// Microseconds, the unit of wall clock times in the protocol.
pub(crate) fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// The wall clock: the time since 1970.
pub(crate) fn wall() -> Duration {
    #[cfg(feature = "clock-faults")]
    if let Some(wall) = simulation::wall() {
        return wall;
    }
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
}

pub(crate) fn system_time() -> SystemTime {
    SystemTime::UNIX_EPOCH + wall()
}

/// The time until `at`.
pub(crate) fn until(at: Instant) -> Duration {
    at.saturating_duration_since(now())
}

/// The duration for a timer that ends at `at`.
fn on_timers(at: Instant) -> Duration {
    #[cfg(feature = "clock-faults")]
    return crate::clock_faults::on_timers(until(at));
    #[cfg(not(feature = "clock-faults"))]
    until(at)
}

/// A reusable timer for a loop that checks the clock whenever it wakes up. It may ring too early:
/// that is cheaper than resetting it each time.
#[derive(Default)]
pub(crate) struct Alarm {
    timer: Option<Pin<Box<Sleep>>>,
    /// `None` if the timer is not set.
    rings_at: Option<Instant>,
}

impl Alarm {
    /// Completes at `at` or earlier.
    pub(crate) async fn ring(&mut self, at: Option<Instant>) {
        let Some(at) = at else { return std::future::pending().await };
        #[cfg(feature = "clock-faults")]
        if let Some(timer) = simulation::timer(at) {
            return timer.await;
        }
        if self.rings_at.is_none_or(|rings_at| at < rings_at) {
            let sleep = on_timers(at).min(MAX_SLEEP);
            match &mut self.timer {
                Some(timer) => timer.as_mut().reset(tokio::time::Instant::now() + sleep),
                None => self.timer = Some(Box::pin(tokio::time::sleep(sleep))),
            }
            self.rings_at = Some(at);
        }
        if let Some(timer) = &mut self.timer {
            timer.as_mut().await;
        }
        self.rings_at = None;
    }
}

/// The longest sleep. A timer cannot end in the distant future.
const MAX_SLEEP: Duration = Duration::from_secs(24 * 60 * 60);
