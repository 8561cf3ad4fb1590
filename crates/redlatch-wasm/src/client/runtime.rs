//! Clocks, timers, tasks and randomness.

use std::pin::Pin;
use std::time::Duration;

/// A background task.
///
/// You receive one in [`Builder::wait_until`](crate::Builder::wait_until) and [`Runtime::spawn`].
pub type Task = Pin<Box<dyn Future<Output = ()>>>;

/// The clocks, timers, tasks and randomness that a client uses. The default works in every
/// JavaScript engine.
///
/// Implement it to run the client outside a JavaScript engine, or to control time in tests.
pub trait Runtime: 'static {
    /// Returns the wall clock: the time since the Unix epoch.
    fn wall(&self) -> Duration;
    /// Reads a monotonic clock. It may stop while the machine is suspended.
    fn steady(&self) -> Duration;
    /// Completes after `duration`, or a little later.
    ///
    /// If your timers take whole milliseconds, round up. The clock of a deployed Worker advances
    /// only by a timer's delay, so a client that wakes too early would spin forever.
    fn sleep(&self, duration: Duration) -> Task;
    /// Runs a task in the background. The task must not be polled before this returns.
    fn spawn(&self, task: Task);
    /// Fills `bytes` with unpredictable random bytes.
    ///
    /// # Errors
    /// The reason why no random bytes are available.
    fn random(&self, bytes: &mut [u8]) -> Result<(), String>;
    /// Shows a warning about the configuration to the operator. Does nothing by default.
    fn warn(&self, message: &str) {
        let _ = message;
    }
    /// Returns a function that returns `true` only in the invocation that called this method.
    /// Override this method if a client serves several invocations, and the platform stops an
    /// invocation's tasks without dropping them. By default, all code counts as one invocation.
    fn mark_invocation(&self) -> Box<dyn Fn() -> bool> {
        Box::new(|| true)
    }
    /// Returns `true` if the clocks behave as in a Cloudflare Worker: each invocation has its own
    /// time, which is frozen during a computation.
    ///
    /// The client's clock may then go back between invocations, and [`check`](crate::Guard::check)
    /// waits longer. Over HTTP, a waiter also keeps to the request budget of a Worker. Default:
    /// `false`.
    fn has_worker_clock(&self) -> bool {
        false
    }
}
