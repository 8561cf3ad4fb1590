//! Lets a limited number of clients do something at the same time.

use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use redlatch_core::internal::load::Link;
use redlatch_core::internal::recipes::semaphore::{
    self, EXTRA_SEARCHES, SEARCHES_PER_PERMIT, Search,
};
use redlatch_core::wire::Compare;
use redlatch_core::{NodeId, NodeSet};
use redlatch_types::internal::{Permits, find_permit};
use redlatch_types::{Error, Options};
use tokio::sync::Semaphore as Line;

use crate::client::Redlatch;
use crate::diagnostic::Problem;
use crate::ending::Cleanups;
use crate::guard::{Guard, LeaseView};
use crate::node::{Node, Query, lookup};
use crate::{clock, sync};

/// At most N holders at a time, each with a fence. [`Redlatch::semaphore`] creates one. Cheap to
/// clone.
///
/// Use it to limit concurrency across processes, for example to three exports at a time.
///
/// Each permit is a lock, such as `exports#1`. Waiters have no strict order: with a few more
/// workers than permits, new calls can overtake a waiter until its wait ends.
///
/// A waiter finds a free permit by reading all permits with one `MGET`. If the ACL denies `MGET`,
/// or if the name has no hash tag on a Redis Cluster, the waiter instead tries all permits once a
/// second.
#[derive(Clone, Debug)]
pub struct Semaphore {
    redlatch: Redlatch,
    permits: Permits,
    /// A local queue that limits how many `acquire` calls query the nodes at the same time.
    line: Arc<Line>,
}

impl Redlatch {
    /// Creates a semaphore with 1 to [`Semaphore::MAX_PERMITS`] permits. All clients must use the
    /// same number: a different number is reported to
    /// [`Builder::on_diagnostic`](crate::Builder::on_diagnostic).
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
        let permits = Permits::new(name.into(), permits)?;
        let line = Arc::new(Line::new(SEARCHES_PER_PERMIT * permits.count + EXTRA_SEARCHES));
        Ok(Semaphore { redlatch: self.clone(), permits, line })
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
        let Self { redlatch, permits, line } = self;
        let since = clock::now();

        let options = redlatch.options(options);
        let can_wait = |it| redlatch.adjusted(&permits.lock(it), options.clone()).can_wait();
        let options = if (1..=permits.count).any(can_wait) { options } else { options.once() };
        let options = options.for_permit(false)?;
        let wait = options.max_wait();
        let seed = u128::from_be_bytes(redlatch.nonce()?) as u32;
        self.compare_permits();

        // Wait in `line` until this call may query the nodes. If the wait times out, go on anyway,
        // so that the call looks for a free permit at least once.
        let mut _place = line.clone().try_acquire_owned().ok();
        if _place.is_none() && !wait.is_zero() {
            let entry = line.clone().acquire_owned();
            let entry = redlatch.spawn(async move { clock::timeout(wait, entry).await });
            if let Ok(Ok(place)) = redlatch.inner.closing.interrupt(entry).await?? {
                _place = Some(place);
            }
        }

        let search = Search::new(redlatch.inner.quorum, Link::Sockets, permits.count, wait, seed);
        let elapsed = || {
            clock::now()
                .saturating_duration_since(since)
                .saturating_sub(redlatch.inner.postponement(since))
        };
        let cleanups = &Cleanups::default();
        let lock = |it, options, _| async move {
            redlatch.start(permits.lock(it), options, Some(cleanups.add()), None)?.await
        };
        let round = &Mutex::new(None);
        let read = |node, after, _| self.read(node, after, round);
        let found = find_permit(search, &options, elapsed, lock, read);
        let found = redlatch.inner.closing.interrupt(found).await.flatten();
        let found = cleanups.conclude(found).await;

        let (guard, _) = found.map_err(|error| error.of_semaphore(&permits.name))?;
        guard.record(since);
        self.compare_permits_while_held(guard.view());
        Ok(guard)
    }

    /// Acquires a permit if one is free.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/doctest.rs"));
    /// # fn main() -> Done { run(async |redlatch| {
    /// use redlatch::Error;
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
    pub async fn using<T, W>(&self, options: impl Into<Options>, work: W) -> Result<T, Error>
    where
        W: AsyncFnOnce(LeaseView) -> T,
    {
        let guard = self.acquire(self.redlatch.options(options).for_work()).await?;
        let ended = guard.poll_while_held(work).await;
        guard.conclude_and_release(ended).await
    }

    /// Checks in the background whether another client uses a different number of permits, if a
    /// check is due.
    fn compare_permits(&self) {
        let inner = &self.redlatch.inner;
        let dialect = inner.dialect.with(Compare::Script);
        let Some(args) = self.permits.comparison(clock::now(), &inner.key_prefix, dialect) else {
            return;
        };

        let permits = self.permits.clone();
        self.redlatch.in_background(|nodes| async move { compare(&permits, &nodes, &args).await });
    }

    /// Repeats that check until the permit is released or lost.
    fn compare_permits_while_held(&self, permit: LeaseView) {
        let inner = &self.redlatch.inner;
        let dialect = inner.dialect.with(Compare::Script);
        let key_prefix = inner.key_prefix.clone();
        let permits = self.permits.clone();

        self.redlatch.in_background(|nodes| async move {
            let mut end = pin!(permit.into_end());
            while clock::timeout(permits.until_comparison(clock::now()), &mut end).await.is_err() {
                if let Some(args) = permits.comparison(clock::now(), &key_prefix, dialect) {
                    compare(&permits, &nodes, &args).await;
                }
            }
        });
    }

    /// Reads all permits on a node. `round` has the latest query, and the nodes that have got it.
    async fn read(
        &self,
        id: NodeId,
        after: Duration,
        round: &Mutex<Option<(Arc<Query>, NodeSet)>>,
    ) -> Option<Vec<Vec<u8>>> {
        let inner = &self.redlatch.inner;
        self.redlatch.sleep(after).await.ok()?;
        let args = self.permits.read_command(&inner.key_prefix);

        let query = {
            let mut round = sync::lock(round);
            round.take_if(|(_, nodes)| nodes.contains(id));
            let key = args.get(1)?;
            let new =
                || (Query::new(key, inner.quorum, inner.quorum.nodes()).into(), NodeSet::EMPTY);
            let (query, nodes) = round.get_or_insert_with(new);
            nodes.insert(id);
            query.clone()
        };

        let node = inner.nodes[id.index()].clone();
        let command = redis::Cmd::new().arg(args).clone();
        let reply = self.redlatch.spawn(async move {
            let (node, command) = (&node, &command);
            query.run(node, |it| async move { Ok(node.send(&it, command.clone()).await?) }).await
        });

        // A free permit has no key, and its nil reply is converted to an empty `Vec`.
        redis::from_redis_value(reply.await.ok()?.ok()?).ok()
    }
}

/// Sends a [`Permits::comparison`], and reports a diagnostic if a node had another number.
async fn compare(permits: &Permits, nodes: &[Arc<Node>], args: &[Vec<u8>]) {
    let ours = permits.count;
    let previous = lookup::query_all(nodes, redis::Cmd::new().arg(args)).await;

    let other = |text: Option<String>| text?.parse().ok().filter(|it| *it != ours);
    for (node, text) in nodes.iter().zip(previous) {
        if let Some(theirs) = other(text) {
            node.report(Problem::OtherPermits { semaphore: permits.name.clone(), ours, theirs });
            break;
        }
    }
}
