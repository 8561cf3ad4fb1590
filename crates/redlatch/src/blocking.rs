//! The client for programs without async. Each call blocks its thread until it has a result.
//!
//! Do not use it in async code, where it would block the executor.
//!
//! ```
//! # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/doctest.rs"));
//! # fn main() -> Done { run_blocking(|redlatch| {
//! # let in_memory = redlatch;
//! let builder = redlatch::Redlatch::builder().node("redis://localhost").key_prefix("lock:");
//! let redlatch = redlatch::blocking::Redlatch::from(builder.build()?);
//! # let redlatch = in_memory;
//! let guard = redlatch.acquire("report", Duration::from_secs(30))?;
//! assert!(guard.is_valid());
//! guard.release()?;
//! # Ok(()) }) }
//! ```

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::{
    Error, HealthReport, Inspection, LeaseParts, LeaseView, Loss, Options, Outcome, Resources,
};

/// A client for independent Redis nodes, like [`crate::Redlatch`].
///
/// Use it in programs without async, and inside `spawn_blocking`.
#[derive(Clone, Debug)]
pub struct Redlatch(crate::Redlatch);

impl Redlatch {
    /// Creates a client for the nodes at these URLs with default settings. For other settings,
    /// convert a [`crate::Redlatch`].
    ///
    /// # Errors
    /// As [`crate::Builder::build`].
    pub fn new<U: AsRef<str>>(urls: impl IntoIterator<Item = U>) -> Result<Self, Error> {
        crate::Redlatch::new(urls).map(Self)
    }

    /// Acquires the lock on `resources`, like [`crate::Redlatch::acquire`].
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/doctest.rs"));
    /// # fn main() -> Done { run_blocking(|redlatch| {
    /// use redlatch::Options;
    ///
    /// let options = Options::new(Duration::from_secs(30)).wait(Duration::from_secs(5));
    /// let guard = redlatch.acquire("report", options)?;
    /// assert!(guard.is_valid());
    /// guard.release()?;
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// See [`Error`]. The lock is not held then.
    pub fn acquire(
        &self,
        resources: impl Into<Resources>,
        options: impl Into<Options>,
    ) -> Result<Guard, Error> {
        block_on(self.0.acquire(resources, options)).map(Guard)
    }

    /// Acquires the lock on `resources` if it is free, like [`crate::Redlatch::try_acquire`].
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/doctest.rs"));
    /// # fn main() -> Done { run_blocking(|redlatch| {
    /// use redlatch::Error;
    ///
    /// let guard = redlatch.try_acquire("report", Duration::from_secs(30))?;
    ///
    /// let second = redlatch.try_acquire("report", Duration::from_secs(30));
    /// assert!(matches!(second, Err(Error::Contended { .. })));
    /// guard.release()?;
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// See [`Error`]. The lock is not held then.
    pub fn try_acquire(
        &self,
        resources: impl Into<Resources>,
        options: impl Into<Options>,
    ) -> Result<Guard, Error> {
        block_on(self.0.try_acquire(resources, options)).map(Guard)
    }

    /// Acquires the lock on `resources`, and waits for it until `deadline`, like
    /// [`crate::Redlatch::acquire_by`].
    ///
    /// # Errors
    /// See [`Error`]. The lock is not held then.
    pub fn acquire_by(
        &self,
        deadline: Instant,
        resources: impl Into<Resources>,
        options: impl Into<Options>,
    ) -> Result<Guard, Error> {
        block_on(self.0.acquire_by(deadline, resources, options)).map(Guard)
    }

    /// Runs `work` on this thread while holding the lock on `resources`. Renews the lock like
    /// [`crate::Redlatch::using`], and releases it afterwards.
    ///
    /// A thread cannot be stopped from outside. Long work should check [`LeaseView::is_valid`]
    /// between its steps, and return when the lock is lost.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/doctest.rs"));
    /// # fn main() -> Done { run_blocking(|redlatch| {
    /// # fn write_report(_fence: Option<u64>) -> usize { 12 }
    /// let pages = redlatch.using("report", Duration::from_secs(30), |lock| {
    ///     write_report(lock.fence())
    /// })?;
    /// assert_eq!(pages, 12);
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// [`Error::Lost`] if the lock was lost before `work` was done. With any other error, `work`
    /// was not started.
    pub fn using<T>(
        &self,
        resources: impl Into<Resources>,
        options: impl Into<Options>,
        work: impl FnOnce(LeaseView) -> T,
    ) -> Result<T, Error> {
        block_on(self.0.using(resources, options, async move |lease| work(lease)))
    }

    /// Runs `work` on this thread unless another client has run `job` for the same `run`, like
    /// [`crate::Redlatch::once`].
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/doctest.rs"));
    /// # fn main() -> Done { run_blocking(|redlatch| {
    /// use redlatch::Error;
    ///
    /// let today = "2026-12-24"; // the time for which the job is scheduled, not the current one
    /// let keep = Duration::from_mins(10);
    /// let work = |_lock| Ok::<_, Error>("written");
    ///
    /// assert_eq!(redlatch.once("report", today, keep, work)?, Some("written"));
    /// assert_eq!(redlatch.once("report", today, keep, work)?, None);
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// The error of `work`, or an [`Error`].
    pub fn once<T, E: From<Error>>(
        &self,
        job: &str,
        run: impl fmt::Display,
        keep: impl Into<Options>,
        work: impl FnOnce(LeaseView) -> Result<T, E>,
    ) -> Result<Option<T>, E> {
        block_on(self.0.once(job, run, keep, async move |lease| work(lease)))
    }

    /// Like [`once`](Self::once), but reports whether a skipped job is done or still running.
    ///
    /// # Errors
    /// The error of `work`, or an [`Error`].
    pub fn run_once<T, E: From<Error>>(
        &self,
        job: &str,
        run: impl fmt::Display,
        keep: impl Into<Options>,
        work: impl FnOnce(LeaseView) -> Result<T, E>,
    ) -> Result<Outcome<T>, E> {
        block_on(self.0.run_once(job, run, keep, async move |lease| work(lease)))
    }

    /// Returns `true` if a client has finished `job` for this `run`, like
    /// [`crate::Redlatch::is_done`].
    ///
    /// # Errors
    /// [`Error::Invalid`] if the names cannot be locked.
    pub fn is_done(&self, job: &str, run: impl fmt::Display) -> Result<bool, Error> {
        block_on(self.0.is_done(job, run))
    }

    /// Runs `work` on this thread whenever this client is elected, until `work` returns while the
    /// client is still the leader. Otherwise like [`crate::Redlatch::lead`].
    ///
    /// Long work should check [`LeaseView::is_valid`] between its steps, and return when the lock
    /// is lost. Call [`shutdown`](Self::shutdown) on another thread to end the candidacy.
    ///
    /// # Errors
    /// As [`crate::Redlatch::lead`]: [`Error::Closed`] after `shutdown`.
    pub fn lead<T>(
        &self,
        role: impl Into<Resources>,
        options: impl Into<Options>,
        mut work: impl FnMut(LeaseView) -> T,
    ) -> Result<T, Error> {
        let never = std::future::pending();
        let lead = self.0.lead(role, options, never, |lease| std::future::ready(work(lease)));
        block_on(lead)?.ok_or(Error::Closed)
    }

    /// Creates a semaphore, like [`crate::Redlatch::semaphore`].
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/doctest.rs"));
    /// # fn main() -> Done { run_blocking(|redlatch| {
    /// let exports = redlatch.semaphore("exports", 2)?;
    /// let first = exports.acquire(Duration::from_secs(30))?;
    /// let second = exports.acquire(Duration::from_secs(30))?;
    /// assert!(first.is_valid() && second.is_valid());
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// [`Error::Invalid`] unless `permits` is 1 to `redlatch::Semaphore::MAX_PERMITS`.
    pub fn semaphore(&self, name: impl Into<Arc<str>>, permits: usize) -> Result<Semaphore, Error> {
        self.0.semaphore(name, permits).map(Semaphore)
    }

    /// Takes the lock on `resources` away from its holder, like [`crate::Redlatch::revoke`].
    ///
    /// # Errors
    /// [`Error::NoQuorum`] and [`Error::Invalid`].
    pub fn revoke(&self, resources: impl Into<Resources>) -> Result<bool, Error> {
        block_on(self.0.revoke(resources))
    }

    /// Like [`revoke`](Self::revoke), but other clients can get the lock immediately: see
    /// [`crate::Redlatch::revoke_now`].
    ///
    /// # Errors
    /// [`Error::NoQuorum`], [`Error::Unconfirmed`] and [`Error::Invalid`].
    pub fn revoke_now(&self, resources: impl Into<Resources>) -> Result<bool, Error> {
        block_on(self.0.revoke_now(resources))
    }

    /// Revokes a lock that another library may have created, like
    /// [`crate::Redlatch::revoke_foreign`].
    ///
    /// # Errors
    /// As [`revoke`](Self::revoke) or, if `now` is set, [`revoke_now`](Self::revoke_now).
    pub fn revoke_foreign(
        &self,
        resources: impl Into<Resources>,
        now: bool,
    ) -> Result<bool, Error> {
        block_on(self.0.revoke_foreign(resources, now))
    }

    /// Takes over a lock, like [`crate::Redlatch::adopt`].
    ///
    /// # Errors
    /// [`Error::Lost`] if the lock has expired.
    pub fn adopt(&self, parts: &LeaseParts, options: &Options) -> Result<Guard, Error> {
        self.0.adopt(parts, options).map(Guard)
    }

    /// Releases a lock that was taken out of its guard, like [`crate::Redlatch::release`].
    ///
    /// # Errors
    /// [`Error::Lost`] if the lock had expired, and [`Error::Unconfirmed`].
    pub fn release(&self, parts: &LeaseParts) -> Result<(), Error> {
        block_on(self.0.release(parts))
    }

    /// Queries all nodes for the holder of the lock on `resources`, like
    /// [`crate::Redlatch::inspect`].
    ///
    /// # Errors
    /// [`Error::Invalid`] if the resources cannot be locked.
    pub fn inspect(&self, resources: impl Into<Resources>) -> Result<Inspection, Error> {
        block_on(self.0.inspect(resources))
    }

    /// Checks the nodes, like [`crate::Redlatch::check_health`].
    ///
    /// # Errors
    /// [`Error::Invalid`] for invalid options.
    pub fn check_health(&self, options: impl Into<Options>) -> Result<HealthReport, Error> {
        block_on(self.0.check_health(options))
    }

    /// Lets new nodes vote immediately, like [`crate::Redlatch::declare_fresh`].
    #[must_use = "it returns the nodes that vote now"]
    pub fn declare_fresh(&self) -> Vec<Arc<str>> {
        block_on(self.0.declare_fresh())
    }

    /// Loads the scripts of Redlatch into the nodes, like [`crate::Redlatch::load_scripts`].
    #[must_use = "some nodes may not have taken them"]
    pub fn load_scripts(&self) -> Vec<(Arc<str>, Result<(), String>)> {
        block_on(self.0.load_scripts())
    }

    /// Closes the client, like [`crate::Redlatch::shutdown`].
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/doctest.rs"));
    /// # fn main() -> Done { run_blocking(|redlatch| {
    /// use redlatch::Error;
    ///
    /// let unfinished = redlatch.shutdown();
    /// assert!(unfinished.is_empty());
    ///
    /// let result = redlatch.acquire("report", Duration::from_secs(30));
    /// assert!(matches!(result, Err(Error::Closed)));
    /// # Ok(()) }) }
    /// ```
    pub fn shutdown(&self) -> Vec<Resources> {
        block_on(self.0.shutdown())
    }

    /// Like [`shutdown`](Self::shutdown), but holders get `within` instead of 5 s to finish. If
    /// some do not finish, the call can take twice that time, and up to 350 ms more.
    pub fn shutdown_within(&self, within: Duration) -> Vec<Resources> {
        block_on(self.0.shutdown_within(within))
    }
}

impl From<crate::Redlatch> for Redlatch {
    fn from(redlatch: crate::Redlatch) -> Self {
        Self(redlatch)
    }
}

/// At most N holders at a time, like [`crate::Semaphore`].
///
/// Use it to limit concurrency across processes from code without async.
#[derive(Clone, Debug)]
pub struct Semaphore(crate::Semaphore);

impl Semaphore {
    /// Acquires a permit, like [`crate::Semaphore::acquire`].
    ///
    /// # Errors
    /// See [`Error`].
    pub fn acquire(&self, options: impl Into<Options>) -> Result<Guard, Error> {
        block_on(self.0.acquire(options)).map(Guard)
    }

    /// Acquires a permit if one is free.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn try_acquire(&self, options: impl Into<Options>) -> Result<Guard, Error> {
        block_on(self.0.try_acquire(options)).map(Guard)
    }

    /// Runs `work` on this thread while holding a permit, like [`Redlatch::using`].
    ///
    /// # Errors
    /// As [`Redlatch::using`].
    pub fn using<T>(
        &self,
        options: impl Into<Options>,
        work: impl FnOnce(LeaseView) -> T,
    ) -> Result<T, Error> {
        block_on(self.0.using(options, async move |lease| work(lease)))
    }
}

/// A lock that is held, like [`crate::Guard`]. Dropping it releases the lock in the background.
///
/// Use it when the work does not fit into the closure of [`Redlatch::using`].
#[derive(Debug)]
#[must_use = "dropping a guard releases its lock"]
pub struct Guard(crate::Guard);

impl Guard {
    /// Returns the locked resources, without the client's key prefix.
    #[must_use]
    pub fn resources(&self) -> &Resources {
        self.0.resources()
    }

    /// Returns the fencing token.
    #[must_use]
    pub fn fence(&self) -> Option<u64> {
        self.0.fence()
    }

    /// Returns `true` if the lock is held.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        self.0.is_valid()
    }

    /// Returns how long the lock remains valid if it is not extended.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.0.remaining()
    }

    /// Returns when the lock expires if it is not extended.
    #[must_use]
    pub fn valid_until(&self) -> Instant {
        self.0.valid_until()
    }

    /// Returns `true` if too few nodes accepted the last extension.
    #[must_use]
    pub fn is_at_risk(&self) -> bool {
        self.0.is_at_risk()
    }

    /// Returns the names of the nodes that do not vote for this lock. See
    /// [`crate::Guard::non_voting_nodes`].
    #[must_use]
    pub fn non_voting_nodes(&self) -> Vec<&str> {
        self.0.non_voting_nodes()
    }

    /// Returns a view of the lease, for other threads.
    #[must_use]
    pub fn view(&self) -> LeaseView {
        self.0.view()
    }

    /// Blocks until the lock is lost.
    #[must_use]
    pub fn wait_until_lost(&self) -> Loss {
        block_on(self.0.lost())
    }

    /// Extends the lock, like [`crate::Guard::extend`].
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/doctest.rs"));
    /// # fn main() -> Done { run_blocking(|redlatch| {
    /// let guard = redlatch.acquire("report", Duration::from_secs(30))?;
    ///
    /// // After each step of the work:
    /// guard.extend()?;
    /// assert!(guard.remaining() > Duration::from_secs(20));
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// [`Error::AtRisk`] and [`Error::Lost`].
    pub fn extend(&self) -> Result<(), Error> {
        block_on(self.0.extend())
    }

    /// Extends the lock for `ttl`, like [`crate::Guard::extend_for`].
    ///
    /// # Errors
    /// [`Error::AtRisk`], [`Error::Lost`] and [`Error::Invalid`].
    pub fn extend_for(&self, ttl: Duration) -> Result<(), Error> {
        block_on(self.0.extend_for(ttl))
    }

    /// Releases the lock, like [`crate::Guard::release`].
    ///
    /// # Errors
    /// [`Error::Unconfirmed`] and [`Error::Lost`].
    pub fn release(self) -> Result<(), Error> {
        block_on(self.0.release())
    }

    /// Takes the lease out of the guard, like [`crate::Guard::into_parts`].
    ///
    /// # Errors
    /// [`Error::Lost`] if the lock is not held any more.
    pub fn into_parts(self) -> Result<LeaseParts, Error> {
        self.0.into_parts()
    }
}

/// Runs `call` on this thread, without the cooperative budget of tokio.
///
/// tokio gives a task a budget of 128 operations. Once the budget is spent, tokio's channels return
/// `Pending` until the task yields, which a caller of this API never does, so the call would hang.
/// See `unconstrained` in `task/coop/mod.rs` of tokio 1.54, and the test
/// `the_blocking_api_outlasts_the_budget_of_a_task`.
fn block_on<T>(call: impl Future<Output = T>) -> T {
    pollster::block_on(tokio::task::unconstrained(call))
}
