//! Lets a limited number of clients do something at the same time.
//! [`redlatch_core::recipes::semaphore`] says how waiters keep their order.

use std::boxed::Box;
use std::cell::Cell;
use std::fmt;
use std::format;
use std::iter;
use std::rc::Rc;
use std::string::{String, ToString as _};
use std::sync::Arc;
use std::time::Duration;
use std::vec::Vec;

use futures_util::StreamExt as _;
use futures_util::future::{join, select_ok};
use futures_util::stream::FuturesUnordered;
use redlatch_core::names::{NEXT_PERMIT, PERMIT_COUNT};
use redlatch_core::recipes::semaphore::{self, MIN_LOOKS, SECOND_ATTEMPT_ROUNDS, SPARE_PERMITS};
use redlatch_core::settings::MAX_REQUESTS;
use redlatch_core::{Cause, Instant};
use redlatch_types::{Error, Options, Resources, Votes, semaphore_key};

use crate::client::{Guard, Inner, LeaseView, Redlatch};
use crate::nodes::Value;

/// At most N holders at a time, each with a fence. [`Redlatch::semaphore`] creates one. Cheap to
/// clone.
///
/// Each permit is a lock, such as `exports#1`.
#[derive(Clone)]
pub struct Semaphore {
    redlatch: Redlatch,
    name: Arc<str>,
    permits: usize,
    is_compared: Rc<Cell<bool>>,
}

impl Redlatch {
    /// Creates a semaphore with 1 to [`Semaphore::MAX_PERMITS`] permits. All clients must use the
    /// same number: another one is reported to [`Runtime::warn`](crate::Runtime::warn).
    ///
    /// # Errors
    /// [`Error::Invalid`] for another number of permits.
    pub fn semaphore(&self, name: impl Into<Arc<str>>, permits: usize) -> Result<Semaphore, Error> {
        semaphore::check_permits(permits).map_err(Error::refused)?;
        Ok(Semaphore {
            redlatch: self.clone(),
            name: name.into(),
            permits,
            is_compared: Rc::default(),
        })
    }
}

impl Semaphore {
    /// The most permits.
    pub const MAX_PERMITS: usize = semaphore::MAX_PERMITS;

    /// Acquires a permit. If all are taken, or too few nodes answer, waits for up to
    /// [`Options::wait`].
    ///
    /// # Errors
    /// As [`Redlatch::acquire`]. [`Error::Contended`] means that other clients have all permits.
    pub async fn acquire(&self, options: impl Into<Options>) -> Result<Guard, Error> {
        let inner = &*self.redlatch.inner;
        let order = semaphore::order(self.permits, inner.random_byte()?.into());
        let search = Search {
            semaphore: self,
            inner,
            options: self.redlatch.options(options).exclusive()?,
            permits: order.map(|permit| self.lock(permit)).collect(),
            give_up_at: Instant::ZERO,
            // The first and the last attempt take two rounds each, and one round compares the
            // number of permits. In a pipeline, the comparison and the first read cost no extra
            // request.
            requests: Cell::new(
                if inner.shares_requests { 3 } else { 5 } * inner.nodes.len() as u32,
            ),
        };
        // Names the semaphore instead of one permit.
        search.run().await.map_err(|error| error.of_semaphore(&self.name))
    }

    /// Acquires a permit if there is one.
    ///
    /// # Errors
    /// As [`acquire`](Self::acquire).
    pub async fn try_acquire(&self, options: impl Into<Options>) -> Result<Guard, Error> {
        self.acquire(options.into().once()).await
    }

    /// Runs `work` while holding a permit, like [`Redlatch::using`].
    ///
    /// # Errors
    /// As [`Redlatch::using`].
    pub async fn using<T>(
        &self,
        options: impl Into<Options>,
        work: impl AsyncFnOnce(LeaseView) -> T,
    ) -> Result<T, Error> {
        let guard =
            self.acquire(self.redlatch.options(options).renewed_up_to(Options::MAX_HOLD)).await?;
        guard.run_and_release(work).await
    }

    /// Compares the number of permits with that of other clients, once and in the background.
    fn compare_permits(&self) {
        if self.is_compared.replace(true) {
            return;
        }
        let (inner, name, ours) = (self.redlatch.inner.clone(), self.name.clone(), self.permits);
        let key = [&*inner.key_prefix, self.lock(PERMIT_COUNT).as_bytes()].concat();
        self.redlatch.inner.runtime.spawn(Box::pin(async move {
            let (count, seconds) = (ours.to_string(), semaphore::COUNT_RETENTION.as_secs().to_string());
            let command = [b"SET", &*key, count.as_bytes(), b"EX", seconds.as_bytes(), b"GET"];
            let previous = inner.ask_all(&command).await.into_iter().flatten().flatten();
            if let Some(theirs) = previous.filter_map(|it| it.parse::<usize>().ok()).find(|it| *it != ours) {
                inner.runtime.warn(&format!(
                    "redlatch: another client has {theirs} permits for {}, and this one has {ours}; set the same number in every client",
                    Resources::from(name)
                ));
            }
        }));
    }

    fn lock(&self, which: impl fmt::Display) -> String {
        semaphore_key(&self.name, which)
    }
}

/// One call's search for a permit.
struct Search<'a> {
    semaphore: &'a Semaphore,
    inner: &'a Inner,
    options: Options,
    /// In the order in which the call tries them.
    permits: Vec<String>,
    give_up_at: Instant,
    /// The HTTP requests that the call has spent or set aside.
    requests: Cell<u32>,
}

/// The result of reading the permits. A key counts as taken if all answering nodes have it.
struct View {
    answering: Vec<usize>,
    free: Vec<String>,
    has_waiter: bool,
}

impl Search<'_> {
    async fn run(mut self) -> Result<Guard, Error> {
        let (redlatch, inner) = (&self.semaphore.redlatch, self.inner);
        let first = Resources::from(&*self.permits[0]);
        let slot =
            redlatch.admit(&inner.first_window, &first, &self.options, Duration::MAX).await?;
        let wait = self.options.max_wait().saturating_sub(slot.outage);
        self.give_up_at = inner.now().saturating_add(wait);
        self.semaphore.compare_permits();
        let (single, can_wait) = (self.options.clone().once(), self.options.can_wait());
        let view = self.read_permits(0..if inner.is_http { inner.nodes.len() } else { 0 });
        let (result, mut view) =
            join(redlatch.start_in(slot, first, &single, self.others()), view).await;
        view.free.retain(|permit| *permit != self.permits[0]);
        let must_queue = can_wait && view.has_waiter && view.free.len() < SPARE_PERMITS;
        let result = match result {
            Ok(guard) if must_queue => {
                drop(guard.release().await);
                Err(self.all_taken())
            }
            Err(error) if error.is_contended() && !must_queue => {
                self.try_each(&view.free, error).await
            }
            result => result,
        };
        match result {
            Err(error) if can_wait && error.failure().is_worth_waiting() => {
                self.wait(view.answering, error).await
            }
            result => result,
        }
    }

    /// Waits for the turn, and then for a permit.
    async fn wait(&self, answering: Vec<usize>, refusal: Error) -> Result<Guard, Error> {
        let (redlatch, inner) = (&self.semaphore.redlatch, self.inner);
        let options = self.options.for_turn(inner.dialect, self.left(), inner.is_http);
        // The turn has no fence, so it does not need the round that a lock keeps for a seal.
        let others = self.requests.get() + MIN_LOOKS - inner.nodes.len() as u32;
        let turn = match redlatch
            .start(
                &self.inner.retry_window,
                self.semaphore.lock(NEXT_PERMIT).into(),
                &options,
                others,
            )
            .await
        {
            Err(error) if inner.is_http && error.failure().is_worth_waiting() => {
                return self.poll(answering, None, error).await;
            }
            result => result?,
        };
        if !inner.is_http {
            let options = self.options.clone().wait(self.left());
            let waits = self.permits.iter().map(|it| {
                Box::pin(redlatch.start(&inner.retry_window, (&**it).into(), &options, 0))
            });
            // Dropping the others releases permits that were granted at the same moment.
            return select_ok(waits).await.map(|(guard, _)| guard);
        }
        let result = self.poll(answering, Some(&turn), refusal).await;
        // A serverless function that is not kept alive may be frozen before the release is sent.
        if inner.wait_until.is_none() {
            drop(turn.release().await);
        }
        result
    }

    /// Polls for a free permit until the wait ends. A caller without the turn checks only once, in
    /// case the client with the turn has died.
    async fn poll(
        &self,
        mut answering: Vec<usize>,
        turn: Option<&Guard>,
        mut refusal: Error,
    ) -> Result<Guard, Error> {
        let (inner, nodes) = (self.inner, self.inner.nodes.len());
        let (since, mut is_last) = (inner.now(), self.left().is_zero());
        loop {
            let mut view = self.read_permits(answering.first().copied()).await;
            if view.answering.is_empty() {
                view = self.read_permits(0..nodes).await;
                answering = view.answering;
            } else {
                // The nodes take turns, because one of them may have a stale key.
                answering.rotate_left(1);
            }
            let if_none_is_free = if refusal.is_contended() { refusal } else { self.all_taken() };
            refusal = match self.try_each(&view.free, if_none_is_free).await {
                Err(error) if error.failure().is_worth_waiting() => error,
                result => return result,
            };
            let Some(turn) = turn.filter(|_| !is_last) else { return Err(refusal) };
            let reads =
                MAX_REQUESTS.saturating_sub(self.requests.get() + turn.commands() + nodes as u32);
            let pause =
                semaphore::pause(reads, inner.now().saturating_duration_since(since), self.left());
            is_last = pause >= self.left();
            inner.pause(pause).await;
        }
    }

    /// Reads all keys on a majority of these nodes. If `MGET` is denied, or fails in a cluster, all
    /// permits count as free and are tried.
    async fn read_permits(&self, nodes: impl IntoIterator<Item = usize>) -> View {
        let turn = self.semaphore.lock(NEXT_PERMIT);
        let names = iter::once(&turn).chain(&self.permits);
        let keys = names.map(|name| [&self.inner.key_prefix, name.as_bytes()].concat());
        let command: Vec<_> = iter::once(b"MGET".to_vec()).chain(keys).collect();
        let ask = async |node| (node, self.inner.ask(node, command.clone()).await);
        let mut pending: FuturesUnordered<_> = nodes.into_iter().map(ask).collect();
        self.spend(pending.len());
        let (majority, mut answers) = (pending.len() / 2 + 1, Vec::new());
        while answers.len() < majority && answers.len() + pending.len() >= majority {
            if let Some((node, Ok(Value::Array(values)))) = pending.next().await {
                answers.push((node, values));
            }
        }
        let is_taken = |index: usize| {
            !answers.is_empty()
                && answers.iter().all(|(_, it)| matches!(it.get(index), Some(Value::Text(_))))
        };
        let free = (1..).zip(&self.permits).filter(|(index, _)| !is_taken(*index));
        View {
            answering: answers.iter().map(|(node, _)| *node).collect(),
            free: free.map(|(_, permit)| permit.clone()).collect(),
            has_waiter: is_taken(0),
        }
    }

    /// Makes one attempt at each of these permits, until one is granted or the nodes fail.
    async fn try_each(&self, permits: &[String], mut refusal: Error) -> Result<Guard, Error> {
        let single = self.options.clone().once();
        for permit in permits {
            self.spend(2 * self.inner.nodes.len());
            match self
                .semaphore
                .redlatch
                .start(&self.inner.retry_window, (&**permit).into(), &single, self.others())
                .await
            {
                Err(error) if error.is_contended() => refusal = error,
                result => return result,
            }
        }
        Err(refusal)
    }

    /// Returns the error for a call that has read the permits and found none available.
    fn all_taken(&self) -> Error {
        let cause = Cause::Contended { retry_after: None };
        Error::of(cause, Resources::from(&*self.semaphore.name), Votes::new(Vec::new()))
    }

    /// The number of requests that an attempt must leave unused. A call that can wait does not
    /// repeat an attempt after a split vote.
    fn others(&self) -> u32 {
        let own = SECOND_ATTEMPT_ROUNDS * self.inner.nodes.len() as u32 - 1;
        if self.options.can_wait() { MAX_REQUESTS.saturating_sub(own) } else { 0 }
    }

    fn spend(&self, requests: usize) {
        self.requests.set(self.requests.get() + requests as u32);
    }

    fn left(&self) -> Duration {
        self.give_up_at.saturating_duration_since(self.inner.now())
    }
}
