//! Limits how many clients do something concurrently.

use std::boxed::Box;
use std::cell::Cell;
use std::format;
use std::sync::Arc;
use std::time::Duration;
use std::vec::Vec;

use redlatch_core::NodeId;
use redlatch_core::internal::load::Lane;
use redlatch_core::internal::recipes::semaphore::{self, Search};
use redlatch_core::internal::settings::MAX_REQUESTS;
use redlatch_types::internal::{Permits, find_permit};
use redlatch_types::{Error, Options, Resources};

use crate::client::{Guard, LeaseView, Redlatch};
use crate::nodes::{Purpose, Value};

/// At most N holders at a time, each with a fence. [`Redlatch::semaphore`] creates one. Cheap to
/// clone.
///
/// Use it to limit concurrency across processes, for example to three exports at a time.
///
/// Each permit is a lock, such as `exports#1`. Waiters have no strict order: with a few more
/// workers than permits, or on a budget, new calls can overtake a waiter until its wait ends.
///
/// A waiter finds a free permit by reading all permits with one `MGET`. If the ACL denies `MGET`,
/// or if the name has no hash tag on a Redis Cluster, the waiter instead tries all permits once a
/// second.
///
/// Over REST in a Worker, a call has a budget of requests. Over TCP in a Worker, and over REST
/// elsewhere, it has one after two minutes. To stay within it, a waiter behaves differently:
///
/// - It polls instead of joining a queue, so waiters are not served in order.
/// - If other clients beat it to a permit a few times, it makes one last attempt at the end of its
///   wait. That attempt can fail although another permit is free.
/// - If `MGET` is unavailable, it tries all permits only at the start and the end of its wait. In
///   between, it tries one permit at least every 5 s.
/// - It does not retry the cleanup after a failed attempt. If an outage begins during the cleanup,
///   the permit can stay taken until its ttl ends.
#[derive(Clone)]
pub struct Semaphore {
    redlatch: Redlatch,
    permits: Permits,
}

impl Redlatch {
    /// Creates a semaphore with 1 to [`Semaphore::MAX_PERMITS`] permits. All clients must use the
    /// same number: a mismatch is reported to [`Runtime::warn`](crate::Runtime::warn).
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/doctest.rs"));
    /// # fn main() -> Done { run(async |redlatch| {
    /// let exports = redlatch.semaphore("exports", 2)?;
    /// let first = exports.acquire(Duration::from_secs(30)).await?;
    /// let second = exports.acquire(Duration::from_secs(30)).await?;
    /// assert!(first.is_valid() && second.is_valid());
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// [`Error::Invalid`] if the number of permits is out of range.
    pub fn semaphore(&self, name: impl Into<Arc<str>>, permits: usize) -> Result<Semaphore, Error> {
        Ok(Semaphore { redlatch: self.clone(), permits: Permits::new(name.into(), permits)? })
    }
}

impl Semaphore {
    /// The maximum number of permits.
    pub const MAX_PERMITS: usize = semaphore::MAX_PERMITS;

    /// Acquires a permit. If all are taken, or too few nodes reply, waits for up to
    /// [`Options::wait`].
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/doctest.rs"));
    /// # fn main() -> Done { run(async |redlatch| {
    /// let exports = redlatch.semaphore("exports", 3)?;
    /// let permit = exports.acquire(Duration::from_secs(30)).await?;
    /// assert!(permit.is_valid());
    /// permit.release().await?;
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// As [`Redlatch::acquire`]. [`Error::Contended`] means that other clients have all permits.
    pub async fn acquire(&self, options: impl Into<Options>) -> Result<Guard, Error> {
        let Self { redlatch, permits } = self;
        let inner = &self.redlatch.inner;
        inner.check_runtime()?;
        let options = redlatch.options(options).for_permit(inner.is_http)?;
        let explain = |error: Error| error.of_semaphore(&permits.name);

        let longest = permits.lock(permits.count);
        let slot = redlatch.admit(Lane::First, &longest, &options).await;
        let slot = slot.map_err(explain)?;
        self.compare_permits();

        let since = inner.runtime.steady().saturating_sub(slot.outage);
        let elapsed = || inner.runtime.steady().saturating_sub(since + inner.postponement(since));

        let first_slot = &Cell::new(Some(slot));
        let acquire = |permit, options: Options, max_requests| async move {
            let lock = permits.lock(permit);
            let others = MAX_REQUESTS - max_requests;
            let options = options.clone().after(options.waited());
            match first_slot.take() {
                Some(slot) => redlatch.start_in(slot, lock, &options, others).await,
                None => redlatch.start(Lane::Retry, lock, &options, others).await,
            }
        };

        let seed = u128::from_be_bytes(inner.nonce()?) as u32;
        let wait = options.max_wait();
        let search = Search::new(inner.quorum, inner.link, permits.count, wait, seed)
            .with_budget(inner.extra_requests(wait, &options), inner.is_metered);
        let read = |node, after, timeout| self.read(node, after, timeout);
        let found = find_permit(search, &options, elapsed, acquire, read);
        let (guard, max_requests) = found.await.map_err(explain)?;

        if inner.is_http {
            guard.set_max_commands(max_requests);
        }

        let semaphore = self.clone();
        guard
            .driver()
            .host
            .while_held
            .get_or_init(|| Box::new(move || semaphore.compare_permits()));
        Ok(guard)
    }

    /// Acquires a permit if one is free.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/doctest.rs"));
    /// # fn main() -> Done { run(async |redlatch| {
    /// use redlatch_wasm::Error;
    ///
    /// let exports = redlatch.semaphore("exports", 1)?;
    /// let permit = exports.try_acquire(Duration::from_secs(30)).await?;
    ///
    /// let second = exports.try_acquire(Duration::from_secs(30)).await;
    /// assert!(matches!(second, Err(Error::Contended { .. })));
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// As [`acquire`](Self::acquire).
    pub async fn try_acquire(&self, options: impl Into<Options>) -> Result<Guard, Error> {
        self.acquire(options.into().once()).await
    }

    /// Runs `work` while holding a permit, like [`Redlatch::using`].
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/doctest.rs"));
    /// # fn main() -> Done { run(async |redlatch| {
    /// # async fn export() -> usize { 100 }
    /// let exports = redlatch.semaphore("exports", 3)?;
    /// let rows = exports.using(Duration::from_secs(30), async |_permit| export().await).await?;
    /// assert_eq!(rows, 100);
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// As [`Redlatch::using`].
    pub async fn using<T>(
        &self,
        options: impl Into<Options>,
        work: impl AsyncFnOnce(LeaseView) -> T,
    ) -> Result<T, Error> {
        let guard = self.acquire(self.redlatch.options(options).for_work()).await?;
        guard.run_and_release(work).await
    }

    /// Checks in the background that other clients use the same number of permits, if that is due.
    fn compare_permits(&self) {
        let inner = self.redlatch.inner.clone();
        let command = self.permits.comparison(inner.now(), &inner.key_prefix, inner.dialect);
        let Some(command) = command else { return };
        let Permits { name, count, .. } = self.permits.clone();

        self.redlatch.inner.runtime.spawn(Box::pin(async move {
            let previous = inner.query_all(&command.each_ref().map(Vec::as_slice)).await;
            let mut counts = previous.into_iter().filter_map(|it| it.ok()??.parse::<usize>().ok());
            let Some(theirs) = counts.find(|it| *it != count) else { return };

            inner.runtime.warn(&format!(
                "redlatch: another client has {theirs} permits for {}, and this one has {count}; \
                 set the same number in every client",
                Resources::from(name)
            ));
        }));
    }

    async fn read(&self, node: NodeId, after: Duration, timeout: Duration) -> Option<Vec<Vec<u8>>> {
        let inner = &self.redlatch.inner;
        inner.sleep(after).await;
        let command = self.permits.read_command(&inner.key_prefix);
        let reply = inner.query_within(timeout, node.index(), Purpose::Other, command).await;
        let Ok(Value::Array(values)) = reply else { return None };
        let text = |value| if let Value::Text(text) = value { text } else { Vec::new() };
        Some(values.into_iter().map(text).collect())
    }
}
