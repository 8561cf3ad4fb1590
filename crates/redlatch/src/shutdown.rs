//! Closes a client without taking a lock from work that still runs.

use std::time::Duration;

use redlatch_types::Resources;

use crate::client::{Inner, Redlatch};
use crate::ending::Work;

/// After `shutdown` has told the holders that their locks are lost, it waits this long for calls
/// such as `using` to notice, and to drop their suspended work.
///
/// After this time, the client assumes that the call's future is no longer polled, and releases the
/// lock itself. This is safe even if the future is polled later: work that has lost its lock never
/// resumes.
const POLL_GRACE: Duration = Duration::from_millis(100);
/// `shutdown` releases the locks of holders that have not finished in time. It allows those
/// releases at least this much time, even if `within` is zero.
const MIN_RELEASE_TIME: Duration = Duration::from_millis(250);

impl Redlatch {
    /// How long [`shutdown`](Self::shutdown) gives holders to finish before they lose their locks:
    /// 5 s.
    pub const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

    /// Closes the client, so that the program can exit. You can call this at any moment.
    ///
    /// 1. Calls that wait for a lock, and all later ones, fail with
    ///    [`Error::Closed`](crate::Error::Closed) and begin no work.
    /// 2. Holders get up to 5 s to finish, to release their locks, and to mark their jobs as done.
    /// 3. The remaining holders lose their locks, with [`Loss::Shutdown`](crate::Loss::Shutdown).
    ///    The client then releases those locks, unless a thread is still inside the work of a call
    ///    such as [`using`](Self::using). Such a lock is released when its work returns, or else
    ///    expires.
    ///
    /// Async work that has lost its lock never resumes. For work that blocks its thread, this waits
    /// up to 5 s more.
    ///
    /// Returns the resources of the acquires that it has cancelled, of the locks that were lost in
    /// the last step, and of the locks whose release no majority has confirmed.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/doctest.rs"));
    /// # fn main() -> Done { run(async |redlatch| {
    /// use redlatch::Error;
    ///
    /// let unfinished = redlatch.shutdown().await;
    /// assert!(unfinished.is_empty());
    ///
    /// let result = redlatch.acquire("report", Duration::from_secs(30)).await;
    /// assert!(matches!(result, Err(Error::Closed)));
    /// # Ok(()) }) }
    /// ```
    pub async fn shutdown(&self) -> Vec<Resources> {
        self.shutdown_within(Self::SHUTDOWN_TIMEOUT).await
    }

    /// Like [`shutdown`](Self::shutdown), but holders get `within` instead of 5 s to finish.
    ///
    /// If locks are still held or jobs are not yet marked as done by then, it waits up to `within`
    /// again, and up to 350 ms more. Make `within` long enough for two round trips to the nodes, or
    /// the keys of a dropped guard may stay.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/doctest.rs"));
    /// # fn main() -> Done { run(async |redlatch| {
    /// let guard = redlatch.acquire("report", Duration::from_secs(30)).await?;
    ///
    /// // The holder does not release the lock in time, so it loses it.
    /// let unfinished = redlatch.shutdown_within(Duration::from_millis(50)).await;
    /// assert!(unfinished.contains(guard.resources()));
    /// assert!(!guard.is_valid());
    /// # Ok(()) }) }
    /// ```
    pub async fn shutdown_within(&self, within: Duration) -> Vec<Resources> {
        let Inner { engine, closing, key_prefix, .. } = &*self.inner;
        closing.begin();
        let mut unfinished = engine.cancel_acquires();

        // Run the remaining steps in a task, because this future may be dropped halfway. That
        // happens if the work under a lock calls `shutdown`: the shutdown takes the lock away,
        // which drops the work and this future with it.
        let inner = self.inner.clone();
        let rest = engine.spawn(async move { end_locks(&inner, within).await });
        unfinished.extend(rest.await.unwrap_or_default());

        unfinished.sort_by(|one, other| one.names().cmp(other.names()));
        unfinished.dedup();
        unfinished.iter().map(|resources| resources.without_prefix(key_prefix)).collect()
    }
}

/// Waits for holders to finish, and then takes their locks away. Returns the resources of the locks
/// that were not released in time.
async fn end_locks(client: &Inner, within: Duration) -> Vec<Resources> {
    let Inner { engine, notifications, settings, .. } = client;
    engine.drain(within).await;

    let mut held = engine.dismiss_holders();
    if !held.is_empty() || engine.is_marking() {
        engine.release_dismissed(Work::Unseen);
        engine.drain(POLL_GRACE).await;
        engine.release_dismissed(Work::Suspended);
        engine.drain(within.max(MIN_RELEASE_TIME)).await;
    }

    settings.clone().flush().await;
    notifications.close();
    held.extend(engine.unreleased());
    held
}
