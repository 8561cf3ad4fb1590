//! The part of a semaphore that both drivers and the simulator share.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use redlatch_core::internal::names::{PERMIT_COUNT, PERMIT_SEPARATOR};
use redlatch_core::internal::recipes::semaphore::{self, Search, Step};
use redlatch_core::wire::Dialect;
use redlatch_core::{Instant, NodeId, NodeSet};

use crate::{Error, Options, Resources, Vote, Votes};

/// The permits of a semaphore. Each permit is a separate lock.
#[derive(Clone, Debug)]
pub struct Permits {
    pub name: Arc<str>,
    pub count: usize,
    /// When the next [`comparison`](Self::comparison) is due.
    compares_at: Arc<Mutex<Instant>>,
}

impl Permits {
    pub fn new(name: Arc<str>, count: usize) -> Result<Self, Error> {
        let compares_at = Arc::new(Mutex::new(Instant::ZERO));
        match count {
            1..=semaphore::MAX_PERMITS => Ok(Self { name, count, compares_at }),
            _ => Err(Error::refused(semaphore::PERMITS_OUT_OF_RANGE)),
        }
    }

    /// Returns the lock of the permit with this number.
    pub fn lock(&self, permit: usize) -> Resources {
        format!("{}{PERMIT_SEPARATOR}{permit}", self.name).into()
    }

    /// Returns the command that reads all permits.
    pub fn read_command(&self, key_prefix: &[u8]) -> Vec<Vec<u8>> {
        let keys = (1..=self.count).map(|permit| self.key(key_prefix, permit));
        [b"MGET".to_vec()].into_iter().chain(keys).collect()
    }

    /// Returns the command that checks whether clients agree on the number of permits, if a check
    /// is due. Call this for each acquire, and while a permit is held.
    ///
    /// The command stores this client's number, and replies with the number that was stored before.
    /// The number expires, so that semaphores with single-use names do not fill the nodes.
    pub fn comparison(
        &self,
        now: Instant,
        key_prefix: &[u8],
        dialect: Dialect,
    ) -> Option<[Vec<u8>; 6]> {
        let mut compares_at = self.compares_at();
        if now < *compares_at {
            return None;
        }

        let retention = match dialect {
            Dialect::Scripts { fence_retention, .. } => fence_retention,
            Dialect::Plain { .. } => Dialect::FENCE_RETENTION,
        };
        let retention = retention.min(semaphore::COUNT_RETENTION);
        *compares_at = now.saturating_add(retention * semaphore::COUNT_REFRESH_PERCENT / 100);

        let key = self.key(key_prefix, PERMIT_COUNT);
        let count = self.count.to_string();
        let seconds = retention.as_secs().to_string();
        Some(["SET".into(), key, count.into(), "EX".into(), seconds.into(), "GET".into()])
    }

    /// Returns the time until the next [`comparison`](Self::comparison) is due.
    pub fn until_comparison(&self, now: Instant) -> Duration {
        self.compares_at().saturating_duration_since(now)
    }

    fn compares_at(&self) -> MutexGuard<'_, Instant> {
        self.compares_at.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn key(&self, key_prefix: &[u8], which: impl std::fmt::Display) -> Vec<u8> {
        [key_prefix, format!("{}{PERMIT_SEPARATOR}{which}", self.name).as_bytes()].concat()
    }
}

/// Runs `search` until it gets a permit or fails. `search` and `options` must have the same wait.
/// Returns the permit, and the total number of HTTP requests that its lock may make.
///
/// `acquire(permit, options, max_requests)` acquires one permit, with at most `max_requests` HTTP
/// requests. Dropping its future cancels the acquire. `read(node, delay, timeout)` waits for
/// `delay`, and then gets the values of all permits from `node`.
pub async fn find_permit<G, A, R>(
    mut search: Search,
    options: &Options,
    elapsed: impl Fn() -> Duration,
    acquire: impl Fn(usize, Options, u32) -> A,
    read: impl Fn(NodeId, Duration, Duration) -> R,
) -> Result<(G, u32), Error>
where
    A: Future<Output = Result<G, Error>>,
    R: Future<Output = Option<Vec<Vec<u8>>>>,
{
    let mut queues = Queues::new();
    let mut last_error: Option<Error> = None;

    let granted = loop {
        let elapsed = elapsed();
        let max_requests = search.max_requests(false);
        let step = search.next(elapsed);
        queues.set_permits(search.queues, |it| {
            acquire(it, options.for_search(elapsed), max_requests)
        });

        match step {
            Step::Try(permit) => {
                // Mark every attempt after the first as internal, which hides it from metrics. The
                // application sees only the first attempt, and the attempt that is granted.
                let options = match last_error {
                    None => options.clone(),
                    Some(_) => options.for_search(Duration::ZERO),
                };

                // Box the future: unboxed, it can overflow the caller's stack in a debug build.
                let attempt = Box::pin(acquire(permit, options.for_try(), max_requests));
                match queues.race(attempt).await {
                    First::Queue(result) => break result?,
                    First::Step(Ok(granted)) => break granted,
                    First::Step(Err(error)) => {
                        search.handle_failure(error.failure(), voters(&error).collect());
                        last_error = Some(error);
                    }
                }
            }
            Step::Read { after, nodes } => {
                let timeout = search.read_timeout();
                let reading = read_permits(&mut search, nodes, |node| read(node, after, timeout));
                if let First::Queue(result) = queues.race(reading).await {
                    break result?;
                }
            }
            Step::Fail => return Err(explain(last_error.unwrap_or(Error::Closed), &search)),
        }
    };
    Ok((granted, search.max_requests(true)))
}

/// The pending acquires of one call, each waiting in the queue of one permit. Dropping an acquire
/// cancels it, and releases its permit if that has just been granted.
struct Queues<A> {
    waits: [Option<Wait<A>>; 2],
}

struct Wait<A> {
    permit: usize,
    acquire: Pin<Box<A>>,
}

/// The result of the future that completed first: a queued acquire, or the current step.
enum First<G, T> {
    Queue(Result<G, Error>),
    Step(T),
}

impl<G, A: Future<Output = Result<G, Error>>> Queues<A> {
    const fn new() -> Self {
        Self { waits: [None, None] }
    }

    /// Starts an acquire that waits for each of `permits`, unless one is already running, and
    /// cancels the acquires for other permits. Permits are numbered from 1; 0 means none.
    fn set_permits(&mut self, permits: [usize; 2], acquire: impl Fn(usize) -> A) {
        for (wait, permit) in self.waits.iter_mut().zip(permits) {
            if wait.as_ref().is_none_or(|it| it.permit != permit) {
                *wait = (permit > 0).then(|| Wait { permit, acquire: Box::pin(acquire(permit)) });
            }
        }
    }

    /// Runs a step of the search, unless a queued acquire ends the call first. This is a
    /// handwritten `select`, because this crate depends on no runtime.
    async fn race<T>(&mut self, step: impl Future<Output = T>) -> First<G, T> {
        let mut step = pin!(step);
        poll_fn(|context| match self.poll_end(context) {
            Poll::Ready(result) => Poll::Ready(First::Queue(result)),
            Poll::Pending => step.as_mut().poll(context).map(First::Step),
        })
        .await
    }

    fn poll_end(&mut self, context: &mut Context<'_>) -> Poll<Result<G, Error>> {
        for slot in &mut self.waits {
            let Some(wait) = slot else { continue };
            match wait.acquire.as_mut().poll(context) {
                // Drop the failed acquire and keep searching. The next step joins that permit's
                // queue again.
                Poll::Ready(Err(error)) if error.failure().is_worth_waiting() => *slot = None,
                Poll::Ready(result) => return Poll::Ready(result),
                Poll::Pending => {}
            }
        }
        Poll::Pending
    }
}

/// Reads from these nodes concurrently, until the search has enough replies or no read is pending.
async fn read_permits<R>(search: &mut Search, nodes: NodeSet, read: impl Fn(NodeId) -> R)
where
    R: Future<Output = Option<Vec<Vec<u8>>>>,
{
    let mut pending: Vec<_> = nodes.iter().map(|node| (node, Box::pin(read(node)))).collect();

    poll_fn(|context| {
        let mut is_enough = false;
        pending.retain_mut(|(node, read)| {
            let Poll::Ready(values) = read.as_mut().poll(context) else { return true };
            is_enough |= values.is_some_and(|values| search.handle_keys(*node, &values));
            false
        });
        if is_enough || pending.is_empty() { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
}

/// If the search has used up its request budget, notes that in `error`.
fn explain(error: Error, search: &Search) -> Error {
    if search.has_spent_budget() { error.with_spent_budget() } else { error }
}

fn voters(error: &Error) -> impl Iterator<Item = NodeId> {
    let votes = error.votes().into_iter().flat_map(Votes::iter).enumerate();
    let has_voted = |vote: &Vote| matches!(vote, Vote::Accepted | Vote::Rejected { .. });
    votes.filter_map(move |(index, (_, vote))| NodeId::new(index).filter(|_| has_voted(vote)))
}
