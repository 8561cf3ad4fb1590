//! Clocks and timers, from the [environment].

use std::time::{Duration, SystemTime};

use redlatch_core::Instant;

use crate::environment::{self, Sleep};

/// Reads the clock that measures the validity of locks.
pub(crate) fn now() -> Instant {
    environment::with(|it| it.now())
}

/// Converts to microseconds, the unit of wall clock times in the protocol.
pub(crate) fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// Returns the wall clock time since 1970.
pub(crate) fn wall() -> Duration {
    environment::with(|it| it.wall())
}

pub(crate) fn system_time() -> SystemTime {
    SystemTime::UNIX_EPOCH + wall()
}

/// Returns the time until `at`.
pub(crate) fn until(at: Instant) -> Duration {
    at.saturating_duration_since(now())
}

pub(crate) fn sleep(duration: Duration) -> Sleep {
    environment::with(|it| it.sleep(duration))
}

/// Runs a future with a time limit, like `tokio::time::timeout`.
pub(crate) async fn timeout<F: Future>(
    duration: Duration,
    future: F,
) -> Result<F::Output, Elapsed> {
    tokio::select! {
        biased;
        output = future => Ok(output),
        () = sleep(duration) => Err(Elapsed),
    }
}

/// The error of a [`timeout`] that has elapsed.
#[derive(Debug)]
pub(crate) struct Elapsed;

/// A reusable timer that may fire early. It is reset only for an earlier deadline, which is cheaper
/// than resetting it each time. The caller must check the clock after each wakeup.
#[derive(Default)]
pub(crate) struct Alarm(Option<(Instant, Sleep)>);

impl Alarm {
    /// Completes at `at` or earlier. Never completes if `at` is `None`.
    pub(crate) async fn ring(&mut self, at: Option<Instant>) {
        let Some(at) = at else { return std::future::pending().await };
        self.0.take_if(|(rings_at, _)| at < *rings_at);
        let (_, timer) = self.0.get_or_insert_with(|| (at, sleep(until(at))));
        timer.await;
        self.0 = None;
    }
}
