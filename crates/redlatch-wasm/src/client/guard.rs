//! A lock that is held.

use std::fmt;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use futures_util::future::{Either, select};
use redlatch_core::internal::settings::{self, LATE_TIMER};
use redlatch_core::{Lease, Loss, Ttl};
use redlatch_types::{Error, Resources};

use super::host::Host;
use super::inspect;
use crate::driver::Driver;

/// A lock that is held until it is released, dropped, or lost.
///
/// Use a guard when the work does not fit into the closure of [`using`](crate::Redlatch::using), or
/// when you want to extend and release the lock yourself.
///
/// Dropping the guard releases the lock in the background; [`release`](Self::release) also reports
/// errors. Unless the lock is [renewed](crate::Options::renew_up_to), it is lost when its validity
/// ends: check [`is_valid`](Self::is_valid), or wait for [`lost`](Self::lost). Pass the
/// [`fence`](Self::fence) to whatever the lock protects, so that it can reject late writes.
///
/// A node that has lost its data takes the next fence from its clock, so a wrong clock can make the
/// fence too low. To be safe even then, the holder of an exclusive lock *claims* the row before
/// reading it. A fence that is too low only makes the claim fail:
///
/// ```sql
/// UPDATE account SET fence = :fence WHERE id = :id AND fence < :fence; -- 0 rows? Stop.
/// SELECT balance FROM account WHERE id = :id;
/// UPDATE account SET balance = :balance WHERE id = :id AND fence = :fence; -- 0 rows? Stop.
/// ```
#[must_use = "dropping a guard releases its lock"]
pub struct Guard {
    view: LeaseView,
}

impl Guard {
    /// Creates a guard and sends the session's first commands.
    pub(super) fn new(driver: Rc<Driver<Host>>) -> Self {
        driver.host.keep_alive();
        driver.run();
        Self { view: LeaseView { driver } }
    }

    pub(super) fn driver(&self) -> &Driver<Host> {
        &self.view.driver
    }

    pub(super) fn node_timeout(&self) -> Duration {
        self.view.driver.session().config().node_timeout()
    }

    pub(super) fn set_max_commands(&self, max_commands: u32) {
        self.view.driver.session().set_max_commands(max_commands);
    }

    /// Returns the locked resources, without the client's key prefix.
    #[must_use]
    pub fn resources(&self) -> &Resources {
        self.view.driver.host.resources()
    }

    /// Returns the fencing token, which is higher than every earlier holder's. It stays the same
    /// when the lock is lost, so that late writes are rejected. `None` with
    /// [`Options::without_fence`](crate::Options::without_fence) and in the plain dialect. The
    /// fence of a [shared](crate::Options::shared) lock may equal the previous fence.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/doctest.rs"));
    /// # fn main() -> Done { run(async |redlatch| {
    /// let guard = redlatch.acquire("report", Duration::from_secs(30)).await?;
    /// let earlier = guard.fence();
    /// guard.release().await?;
    ///
    /// let guard = redlatch.acquire("report", Duration::from_secs(30)).await?;
    /// assert!(guard.fence() > earlier);
    /// # Ok(()) }) }
    /// ```
    #[must_use]
    pub fn fence(&self) -> Option<u64> {
        self.view.fence()
    }

    /// Returns `true` if the lock is held. Once it has returned `false`, it never returns `true`
    /// again.
    ///
    /// As a defense against Spectre, the clocks of a deployed Worker advance only after I/O (see
    /// "Performance and timers" in Cloudflare's documentation). So use [`check`](Self::check) after
    /// a long computation.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/doctest.rs"));
    /// # fn main() -> Done { run(async |redlatch| {
    /// let guard = redlatch.acquire("report", Duration::from_secs(30)).await?;
    /// let mut pages = vec!["summary", "sales"];
    ///
    /// // Check before each step of the work.
    /// while guard.is_valid() && let Some(page) = pages.pop() {
    ///     println!("writing {page}");
    /// }
    /// assert!(pages.is_empty());
    /// # Ok(()) }) }
    /// ```
    #[must_use]
    pub fn is_valid(&self) -> bool {
        self.view.is_valid()
    }

    /// Returns how long the lock remains valid without an extension, or zero if it is not held.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/doctest.rs"));
    /// # fn main() -> Done { run(async |redlatch| {
    /// let guard = redlatch.acquire("report", Duration::from_secs(30)).await?;
    ///
    /// // Less than the ttl, to allow for clock drift.
    /// assert!(guard.remaining() < Duration::from_secs(30));
    /// # Ok(()) }) }
    /// ```
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.view.remaining()
    }

    /// Returns `true` if too few nodes accepted the last extension, so that the lock will be lost
    /// unless the next one succeeds.
    #[must_use]
    pub fn is_at_risk(&self) -> bool {
        self.is_valid() && self.view.driver.session().is_at_risk()
    }

    /// Returns a view of the lease, for code that does not own the guard.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/doctest.rs"));
    /// # fn main() -> Done { run(async |redlatch| {
    /// let guard = redlatch.acquire("report", Duration::from_secs(30)).await?;
    /// let view = guard.view();
    /// assert!(view.is_valid());
    ///
    /// guard.release().await?;
    /// assert!(!view.is_valid());
    /// # Ok(()) }) }
    /// ```
    #[must_use]
    pub fn view(&self) -> LeaseView {
        self.view.clone()
    }

    /// Completes when the lock is lost, at the latest when its validity ends. Never completes after
    /// a release.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/doctest.rs"));
    /// # fn main() -> Done { run(async |redlatch| {
    /// use redlatch_wasm::Loss;
    ///
    /// let guard = redlatch.acquire("report", Duration::from_secs(30)).await?;
    ///
    /// // Without an extension, the lock expires.
    /// assert_eq!(guard.lost().await, Loss::Expired);
    /// # Ok(()) }) }
    /// ```
    pub fn lost(&self) -> impl Future<Output = Loss> + use<> {
        self.view().into_lost()
    }

    /// Queries the nodes to confirm that they still have the lock, and returns its remaining
    /// validity. If a majority lacks one of its resources, the lock is lost.
    ///
    /// For a reader, the check confirms only that some reader holds the lock;
    /// [`extend`](Self::extend) confirms that you do. If the platform sets its clock back, the
    /// client notices the lock's expiry that much too late.
    ///
    /// Outside a Worker, the clock can be trusted, so the check queries once. A Worker's clock is
    /// frozen during a computation, and then catches up one timer at a time. A timeout can thus
    /// fire before any node could reply, while the lease still looks valid. So in a Worker, the
    /// check retries while a majority is unresponsive, doubling the timeout, until the lease ends
    /// or five minutes have passed. That takes up to ten requests per node, and one lost request
    /// delays the check by about a node timeout. Renewals that retry meanwhile make their own
    /// requests.
    ///
    /// After a computation in a Worker, the returned validity can be too high by up to the length
    /// of the computation. The check can also report a lost lock as held:
    ///
    /// - If its first request fails immediately on most nodes, as when they refuse connections. No
    ///   timer has then advanced the clock, and the check can only rely on the clock.
    /// - If the computation took over five minutes. Cloudflare lets a cron job compute for that
    ///   long, but not an HTTP request.
    /// - If, over HTTP without pipelines, most nodes do not reply for a resource other than the
    ///   first. Each of these resources costs a request per node, so the check queries it only
    ///   once.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/doctest.rs"));
    /// # fn main() -> Done { run(async |redlatch| {
    /// let guard = redlatch.acquire("report", Duration::from_secs(30)).await?;
    ///
    /// // After a long computation, and before you write its result:
    /// let remaining = guard.check().await?;
    /// assert!(remaining > Duration::from_secs(5));
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// [`Error::Lost`] if the lock is not held any more.
    pub async fn check(&self) -> Result<Duration, Error> {
        self.view.check().await
    }

    /// Extends the lock, so that it is held for its full ttl again.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/doctest.rs"));
    /// # fn main() -> Done { run(async |redlatch| {
    /// let guard = redlatch.acquire("report", Duration::from_secs(30)).await?;
    ///
    /// // After each step of the work:
    /// guard.extend().await?;
    /// assert!(guard.remaining() > Duration::from_secs(20));
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// [`Error::AtRisk`] if too few nodes accepted. The lock is still held, and the extension is
    /// retried. [`Error::Lost`] if the lock is not held any more.
    pub async fn extend(&self) -> Result<(), Error> {
        let ttl = self.view.driver.session().config().ttl();
        self.extend_for(ttl.as_duration()).await
    }

    /// Extends the lock, so that it is held for `ttl` from now, less the allowance for drift.
    ///
    /// The lock never gets less than its configured ttl, or less than it had left. Later renewals
    /// use the configured ttl.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/doctest.rs"));
    /// # fn main() -> Done { run(async |redlatch| {
    /// let guard = redlatch.acquire("report", Duration::from_secs(30)).await?;
    ///
    /// // Before a step that takes longer than the ttl:
    /// guard.extend_for(Duration::from_mins(5)).await?;
    /// assert!(guard.remaining() > Duration::from_secs(280));
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// As [`extend`](Self::extend). [`Error::Invalid`] if `ttl` is longer than the restart guard.
    pub async fn extend_for(&self, ttl: Duration) -> Result<(), Error> {
        let driver = &self.view.driver;
        let ttl = Ttl::new(ttl)?;
        settings::check_ttl(driver.target.dialect, ttl).map_err(Error::refused)?;

        let now = driver.begin_input();
        let is_held = driver.session().extend_for(now, ttl).is_ok();
        let extended = is_held.then(|| driver.host.extended());
        driver.run();

        let extended = extended.ok_or_else(|| self.view.lost_error())?;
        extended.await.unwrap_or_else(|_| Err(self.view.lost_error()))
    }

    /// Releases the lock. Returns when a majority of the nodes has confirmed the release, or when a
    /// majority cannot be reached.
    ///
    /// The client retries unresponsive nodes in the background. If the lock was lost, this method
    /// returns once its remaining keys are released. So whether or not the lock was lost, your
    /// request may end right after this call.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/doctest.rs"));
    /// # fn main() -> Done { run(async |redlatch| {
    /// let guard = redlatch.acquire("report", Duration::from_secs(30)).await?;
    /// guard.release().await?;
    /// assert!(redlatch.try_acquire("report", Duration::from_secs(30)).await.is_ok());
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// [`Error::Unconfirmed`] if too few nodes replied. [`Error::Lost`] if the lock was lost
    /// before. In both cases the lock is not held any more.
    ///
    /// The report of a loss is false if a proxy or Deno's `fetch` has repeated the release on most
    /// nodes without telling the client.
    pub async fn release(self) -> Result<(), Error> {
        let driver = &self.view.driver;
        let Some((valid_until, begun)) = driver.held_until() else {
            return self.lost_after_cleanup().await;
        };

        let released = driver.host.released();
        self.release_or_cancel();
        let Ok(result) = released.await else { return self.lost_after_cleanup().await };

        // A Worker's clock is frozen while the work computes, and afterwards advances only as far
        // as the next timer (`IoContext::now` in src/workerd/io/io-context.c++, workerd commit
        // 0033f26). So after a computation, the release's timeout fires before any node can reply,
        // and by the clock, the release has taken much longer than that timeout. In that case, wait
        // for the nodes' replies, because the request may end when this call returns.
        let now = driver.host.client().now();
        if now.saturating_duration_since(begun) > self.node_timeout() + LATE_TIMER {
            self.view.cleaned_up().await;
        }

        // Check the lease again: a Worker's clock advances only after I/O such as this release, so
        // it may only now show that the lease has expired. In that case, the work finished in time
        // only if a majority still had the key to delete.
        let is_lost = matches!(result, Err(Error::Lost { .. }));
        let may_have_expired = now >= valid_until && !is_lost;
        if may_have_expired && !driver.host.has_deleted_majority() {
            self.view.cleaned_up().await;
            if !driver.host.has_deleted_majority() {
                return Err(self.view.lost_error());
            }
        }
        result
    }

    /// Completes when the lock has ended and every release has received a reply or been abandoned.
    pub fn settled(&self) -> impl Future<Output = ()> + use<> {
        let driver = &self.view.driver;
        let end = (!driver.session().is_over()).then(|| driver.host.ended());
        async {
            if let Some(end) = end {
                let _ended = end.await;
            }
        }
    }

    /// Runs `work` until it is done, and returns the guard and the work's output. If the lock is
    /// lost, drops the work immediately, releases any remaining keys, and fails.
    ///
    /// `work` is a closure rather than a future to keep the call's future small: each async
    /// function that takes a future stores its own copy of it.
    pub(super) async fn run<T>(
        self,
        work: impl AsyncFnOnce(LeaseView) -> T,
    ) -> Result<(Self, T), Error> {
        // Call the closure inside the async block, so that `poll_while_held` covers the call too:
        // the closure may block or panic before it returns a future.
        let output = self.poll_while_held(pin!(async { work(self.view()).await })).await;
        match output {
            Some(output) => Ok((self, output)),
            None => {
                let error = self.view.lost_error();
                Err(self.fail(error).await)
            }
        }
    }

    /// Polls `work` while the lock is held. Returns its output, or `None` if the lock is lost
    /// before `work` is done.
    async fn poll_while_held<T>(&self, mut work: Pin<&mut impl Future<Output = T>>) -> Option<T> {
        let lost = pin!(self.lost());

        // Check the lease before each poll of the work. The work may be woken after the lease has
        // ended, but before `lost` completes.
        let work = std::future::poll_fn(|context| {
            if !self.is_valid() {
                return Poll::Ready(None);
            }

            Host::poll_work(&self.view.driver, || work.as_mut().poll(context)).map(Some)
        });

        let Either::Right((output, _)) = select(lost, work).await else { return None };
        let output = output?;

        // Check the lease once more: the work may have blocked the event loop past the lease's end.
        if self.is_valid() { Some(output) } else { None }
    }

    /// Calls [`run`](Self::run), and then releases the lock. Also fails if the release shows that
    /// the lock was lost.
    pub(super) async fn run_and_release<T>(
        self,
        work: impl AsyncFnOnce(LeaseView) -> T,
    ) -> Result<T, Error> {
        let (guard, output) = self.run(work).await?;
        match guard.release_after_work().await {
            Some(Err(error @ Error::Lost { .. })) => Err(error),
            // The work is done, whether or not a majority confirms the release.
            Some(Ok(()) | Err(_)) | None => Ok(output),
        }
    }

    /// Releases the lock before it returns `failure`, because the request may end right afterwards.
    /// A client that releases in the background returns `failure` immediately.
    pub(super) async fn fail<E>(self, failure: E) -> E {
        self.release_after_work().await;
        failure
    }

    /// Releases the lock, and returns the result. If the client releases in the background, returns
    /// `None` immediately.
    async fn release_after_work(self) -> Option<Result<(), Error>> {
        let client = self.view.driver.host.client().clone();
        client.finish(self.release()).await
    }

    /// Replaces a job's lock with its mark, which lasts for `keep`. Fails if the lock turns out to
    /// be lost.
    pub(super) async fn mark_done(self, keep: Duration) -> Result<(), Error> {
        let driver = &self.view.driver;
        if driver.held_until().is_none() {
            return self.lost_after_cleanup().await;
        }

        driver.session().finish(keep, driver.host.client().wait_until.is_some());
        let marked = driver.host.released();
        self.release_or_cancel();
        match marked.await {
            Ok(Err(error @ Error::Lost { .. })) => Err(error),
            // The job is done, whether or not a majority confirms the mark.
            Ok(Ok(()) | Err(_)) => Ok(()),
            Err(_) => self.lost_after_cleanup().await,
        }
    }

    /// Takes the lease out. The guard then neither renews nor releases it.
    pub(super) fn take_lease(&self) -> Result<Lease, Error> {
        let driver = &self.view.driver;
        let now = driver.begin_input();
        let lease = driver.session().hand_over(now);
        driver.run();
        lease.ok_or_else(|| self.view.lost_error())
    }

    async fn lost_after_cleanup(&self) -> Result<(), Error> {
        self.view.cleaned_up().await;
        Err(self.view.lost_error())
    }

    /// Releases the lock, or cancels its acquire.
    fn release_or_cancel(&self) {
        let driver = &self.view.driver;
        let now = driver.begin_input();
        let _idle = driver.session().release(now);
        driver.run();
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.release_or_cancel();
    }
}

impl fmt::Debug for Guard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Guard")
            .field("resources", &format_args!("{}", self.resources()))
            .field("fence", &self.fence())
            .field("remaining", &self.remaining())
            .finish_non_exhaustive()
    }
}

/// A view of a lease: it shows whether the lock is held, but cannot release it.
///
/// Your work receives one from [`using`](crate::Redlatch::using) and the recipes. Use it to read
/// the fence or to notice a loss in code that does not own the [`Guard`].
#[derive(Clone)]
pub struct LeaseView {
    driver: Rc<Driver<Host>>,
}

impl LeaseView {
    /// Returns the fencing token: see [`Guard::fence`].
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/doctest.rs"));
    /// # fn main() -> Done { run(async |redlatch| {
    /// let ttl = Duration::from_secs(30);
    /// let first = redlatch.using("report", ttl, async |lock| lock.fence()).await?;
    /// let second = redlatch.using("report", ttl, async |lock| lock.fence()).await?;
    /// assert!(second > first);
    /// # Ok(()) }) }
    /// ```
    #[must_use]
    pub fn fence(&self) -> Option<u64> {
        self.driver.host.fence()
    }

    /// Returns `true` if the lock is held.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        self.remaining() > Duration::ZERO
    }

    /// Returns how long the lock remains valid without an extension, or zero if it is not held.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        let held = self.driver.held_until();
        held.map_or(Duration::ZERO, |(until, now)| until.saturating_duration_since(now))
    }

    /// Queries the nodes to confirm that they still have the lock, like [`Guard::check`].
    ///
    /// # Errors
    /// [`Error::Lost`] if the lock is not held any more.
    pub async fn check(&self) -> Result<Duration, Error> {
        let driver = &self.driver;
        driver.host.invocation.recall();
        if self.is_valid() && inspect::is_gone(driver).await {
            let now = driver.begin_input();
            driver.session().lose(now, Loss::Rejected);
            driver.run();
        }

        match self.remaining() {
            Duration::ZERO => Err(self.lost_error()),
            remaining => Ok(remaining),
        }
    }

    /// As [`Host::cleaned_up`].
    pub(super) async fn cleaned_up(&self) {
        Host::cleaned_up(&self.driver).await;
    }

    fn lost_error(&self) -> Error {
        let loss = self.driver.session().loss().unwrap_or(Loss::Expired);
        Error::Lost { resources: self.driver.host.resources().clone(), loss }
    }

    /// Completes when the lock is lost. Never completes after a release.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/doctest.rs"));
    /// # fn main() -> Done { run(async |redlatch| {
    /// use redlatch_wasm::Loss;
    ///
    /// let guard = redlatch.acquire("report", Duration::from_secs(30)).await?;
    /// let view = guard.view();
    ///
    /// // An operator revokes the lock. The holder notices at its next extension.
    /// redlatch.revoke("report").await?;
    /// assert!(guard.extend().await.is_err());
    /// assert_eq!(view.lost().await, Loss::Rejected);
    /// # Ok(()) }) }
    /// ```
    pub fn lost(&self) -> impl Future<Output = Loss> + use<> {
        self.clone().into_lost()
    }

    /// As [`lost`](Self::lost), for a view that is not needed afterwards.
    pub async fn into_lost(self) -> Loss {
        let loss = self.driver.session().loss();
        match loss {
            Some(loss) => loss,
            None => match self.driver.host.lost().await {
                Ok(loss) => loss,
                Err(_) => std::future::pending().await,
            },
        }
    }
}

impl fmt::Debug for LeaseView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LeaseView")
            .field("fence", &self.fence())
            .field("remaining", &self.remaining())
            .finish()
    }
}
