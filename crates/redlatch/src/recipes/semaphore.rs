//! Lets a limited number of clients do something at the same time.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::select_ok;
use redlatch_core::names::{NEXT_PERMIT, PERMIT_COUNT};
use redlatch_core::recipes::semaphore;
use redlatch_core::wire::Compare;
use redlatch_types::{Error, Options, semaphore_key};

use crate::client::Redlatch;
use crate::clock;
use crate::diagnostic::Problem;
use crate::guard::{Guard, LeaseView};
use crate::node::lookup;

/// At most N holders at a time, each with a fence. [`Redlatch::semaphore`] creates one. Cheap to
/// clone.
///
/// Each permit is a lock, such as `exports#1`. Clients that wait get the next permit in the order
/// in which they came.
#[derive(Clone, Debug)]
pub struct Semaphore {
    redlatch: Redlatch,
    name: Arc<str>,
    permits: usize,
    is_compared: Arc<AtomicBool>,
}

impl Redlatch {
    /// Creates a semaphore with 1 to [`Semaphore::MAX_PERMITS`] permits. All clients must use the
    /// same number: others are reported to
    /// [`Builder::on_diagnostic`](crate::Builder::on_diagnostic).
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn export() {}
    /// # async fn example(redlatch: redlatch::Redlatch) -> Result<(), redlatch::Error> {
    /// let exports = redlatch.semaphore("exports", 3)?;
    /// exports.using(Duration::from_secs(30), async |_lock| export().await).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Error::Invalid`] for another number of permits.
    pub fn semaphore(&self, name: impl Into<Arc<str>>, permits: usize) -> Result<Semaphore, Error> {
        semaphore::check_permits(permits).map_err(Error::refused)?;
        Ok(Semaphore {
            redlatch: self.clone(),
            name: name.into(),
            permits,
            is_compared: Arc::default(),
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
        let options = self.redlatch.options(options);
        let give_up_at = clock::now().saturating_add(options.max_wait());
        match self.try_acquire(&options).await {
            Err(error) if error.failure().is_worth_waiting() && options.can_wait() => {}
            result => return result,
        }
        // Only the client whose turn it is looks for the next free permit.
        let dialect = self.redlatch.inner.dialect.with(Compare::Script);
        let turn = options.for_turn(dialect, clock::until(give_up_at), false);
        let turn = self.redlatch.start(self.lock(NEXT_PERMIT).into(), turn)?.await;
        let _turn = turn.map_err(|error| self.explain(error))?;
        let options = options.wait(clock::until(give_up_at));
        let wait = |permit| self.redlatch.start(self.lock(permit).into(), options.clone());
        let waits = (1..=self.permits).map(|permit| Ok(Box::pin(wait(permit)?)));
        let waits = waits.collect::<Result<Vec<_>, Error>>()?;
        // Dropping the others releases permits that were granted at the same moment.
        let result = select_ok(waits).await;
        result.map(|(guard, _)| guard).map_err(|error| self.explain(error))
    }

    /// Acquires a permit if there is one.
    ///
    /// # Errors
    /// As [`acquire`](Self::acquire).
    pub async fn try_acquire(&self, options: impl Into<Options>) -> Result<Guard, Error> {
        self.compare_permits();
        let options = self.redlatch.options(options).exclusive()?;
        let mut contended = None;
        for permit in semaphore::order(self.permits, clock::micros(clock::wall()) as usize) {
            match self.redlatch.start(self.lock(permit).into(), options.clone().once())?.await {
                Err(error) if error.is_contended() => contended = Some(error),
                result => return result.map_err(|error| self.explain(error)),
            }
        }
        Err(contended.map_or(Error::Closed, |error| self.explain(error)))
    }

    /// Runs `work` while holding a permit, like [`Redlatch::using`].
    ///
    /// # Errors
    /// As [`Redlatch::using`].
    pub async fn using<T, W>(&self, options: impl Into<Options>, work: W) -> Result<T, Error>
    where
        W: AsyncFnOnce(LeaseView) -> T,
    {
        let guard =
            self.acquire(self.redlatch.options(options).renewed_up_to(Options::MAX_HOLD)).await?;
        guard.run_and_release(work).await
    }

    fn lock(&self, which: impl std::fmt::Display) -> String {
        semaphore_key(&self.name, which)
    }

    /// Names the semaphore instead of one permit.
    fn explain(&self, error: Error) -> Error {
        error.of_semaphore(&self.name)
    }

    /// Compares the number of permits with that of other clients, once and in the background.
    fn compare_permits(&self) {
        if self.is_compared.swap(true, Ordering::Relaxed) {
            return;
        }
        let (name, ours) = (self.name.clone(), self.permits);
        let key = [&*self.redlatch.inner.key_prefix, self.lock(PERMIT_COUNT).as_bytes()].concat();
        let mut command = redis::cmd("SET");
        command.arg(key).arg(ours).arg("EX").arg(semaphore::COUNT_RETENTION.as_secs()).arg("GET");
        self.redlatch.in_background(move |nodes| async move {
            let previous = lookup::ask_all(&nodes, &command).await;
            let theirs = previous.iter().map(|theirs| theirs.as_ref()?.parse::<usize>().ok());
            let other =
                nodes.iter().zip(theirs).find(|(_, theirs)| theirs.is_some_and(|it| it != ours));
            if let Some((node, Some(theirs))) = other {
                node.report(Problem::OtherPermits { semaphore: name, ours, theirs });
            }
        });
    }
}
