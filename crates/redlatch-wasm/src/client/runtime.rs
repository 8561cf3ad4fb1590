//! Clocks, timers, tasks and randomness.

use std::pin::Pin;
use std::time::Duration;

/// A future that runs on its own.
///
/// You receive one in [`Builder::wait_until`](crate::Builder::wait_until) and [`Runtime::spawn`].
pub type Task = Pin<Box<dyn Future<Output = ()>>>;

/// The services of the engine that a client runs in. The default is that of every JavaScript
/// engine.
///
/// Implement it to run the client outside a JavaScript engine, or to control time in tests.
pub trait Runtime: 'static {
    /// The wall clock: the time since 1970.
    fn wall(&self) -> Duration;
    /// A clock that is never set back. It may stand still while the machine is suspended.
    fn steady(&self) -> Duration;
    /// Completes after this time, or a little later.
    ///
    /// If your timers take whole milliseconds, round up. The clock of a deployed Worker advances
    /// only by a timer's delay, so a client that wakes too early would spin for ever.
    fn sleep(&self, duration: Duration) -> Task;
    /// Runs a task in the background. It must not be polled before this returns.
    fn spawn(&self, task: Task);
    /// Fills `bytes` with random ones that nobody can guess.
    ///
    /// # Errors
    /// The reason why there are none.
    fn random(&self, bytes: &mut [u8]) -> Result<(), String>;
    /// Shows a warning about the configuration to the operator. Default: nothing.
    fn warn(&self, message: &str) {
        let _ = message;
    }
    /// Returns a function that says whether it is called in the same invocation as this method.
    /// Override it if a client serves several invocations, whose tasks stop without being dropped.
    fn mark_invocation(&self) -> Box<dyn Fn() -> bool> {
        Box::new(|| true)
    }
    /// Whether the clocks behave as in a Cloudflare Worker: each invocation has its own time, which
    /// stands still during a computation. The client's clock may then go back between invocations,
    /// and [`check`](crate::Guard::check) waits longer. Over HTTP, a waiter also keeps to the
    /// request budget of a Worker. Default: `false`.
    fn has_worker_clock(&self) -> bool {
        false
    }
}
