//! Signals that end calls: client shutdown, interrupted work, and finished cleanups.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use redlatch_types::Error;
use tokio::sync::{Notify, watch};

use crate::sync;

/// Tells calls that `shutdown` has begun.
#[derive(Default)]
pub(crate) struct Closing {
    has_begun: AtomicBool,
    begins: Notify,
}

impl Closing {
    pub(crate) fn begin(&self) {
        self.has_begun.store(true, Ordering::SeqCst);
        self.begins.notify_waiters();
    }

    pub(crate) fn has_begun(&self) -> bool {
        self.has_begun.load(Ordering::SeqCst)
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        if self.has_begun() { Err(Error::Closed) } else { Ok(()) }
    }

    /// Waits for `step`, unless the client closes first.
    pub(crate) async fn interrupt<T>(&self, step: impl Future<Output = T>) -> Result<T, Error> {
        // Create the future before the check, so that no signal is missed in between.
        let begins = self.begins.notified();
        self.check()?;
        tokio::select! {
            biased;
            () = begins => Err(Error::Closed),
            output = step => Ok(output),
        }
    }
}

/// The state of a lock's holder, which its guard shares with the engine.
#[derive(Default)]
pub(crate) struct HolderState {
    /// Set once a `LeaseView` has seen the lease expire. From then on, no view reports the lock as
    /// held, even if an extension succeeds.
    pub(crate) has_seen_end: AtomicBool,
    /// Set once the lock is lost: see [`Session::stop_by`](redlatch_core::Session::stop_by).
    pub(crate) stop_by: Mutex<Option<redlatch_core::Instant>>,
    work: Mutex<Work>,
}

/// The state of the work that runs under a lock, as far as the client can observe it.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Work {
    /// The client sees no work: the application holds the guard itself, or the work has not begun.
    #[default]
    Unseen,
    /// A thread is inside the work, and cannot be stopped.
    Running,
    /// The work is at an `await`, and resumes only if its lease is still valid.
    Suspended,
}

impl HolderState {
    pub(crate) fn work(&self) -> Work {
        *sync::lock(&self.work)
    }

    pub(crate) fn set_work(&self, work: Work) {
        *sync::lock(&self.work) = work;
    }
}

/// Why the work under a lock has no output.
pub(crate) enum Interruption {
    Lost,
    /// The mutex makes the payload `Sync`, because the future of a call has to be `Sync`.
    Panicked(Mutex<Box<dyn Any + Send>>),
}

pub(crate) fn catch_panic<T>(work: impl FnOnce() -> T) -> Result<T, Interruption> {
    catch_unwind(AssertUnwindSafe(work)).map_err(|panic| Interruption::Panicked(Mutex::new(panic)))
}

/// Tracks the locks that one call has started, such as the attempts of `lead` or `once`. The call
/// can then wait until these locks are released, without waiting for the locks of other calls.
#[derive(Default)]
pub(crate) struct Cleanups(watch::Sender<()>);

/// A lock keeps this handle until each node has replied to its releases, or timed out.
pub(crate) type PendingCleanup = watch::Receiver<()>;

impl Cleanups {
    pub(crate) fn add(&self) -> PendingCleanup {
        self.0.subscribe()
    }

    /// Waits until each lock of the call has dropped its `PendingCleanup`. The call must first drop
    /// its guards and its acquire futures, so that their releases start.
    pub(crate) async fn finished(&self) {
        self.0.closed().await;
    }

    /// Returns `result`. If it is `Error::Closed`, which means that `shutdown` has stopped the
    /// call, first waits until the call's locks are cleaned up.
    pub(crate) async fn conclude<T>(&self, result: Result<T, Error>) -> Result<T, Error> {
        if let Err(Error::Closed) = result {
            self.finished().await;
        }
        result
    }
}
