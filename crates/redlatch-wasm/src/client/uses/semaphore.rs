//! Lets a limited number of clients do something at the same time.

use std::fmt;
use std::format;
use std::num::NonZeroUsize;
use std::string::String;
use std::sync::Arc;
use std::time::Duration;

use redlatch_types::{Error, InvalidInput, Options, Resources};

use crate::client::{Guard, LeaseView, Redlatch};

/// The ttl of the lock on the turn.
const TURN_TTL: Duration = Duration::from_secs(10);
/// How often the client whose turn it is looks for a free permit, with nodes behind HTTP and with
/// others.
const LOOK: [Duration; 2] = [Duration::from_secs(2), Duration::from_millis(100)];

/// At most N holders at a time, each with a fence. [`Redlatch::semaphore`] creates one. Cheap to
/// clone.
///
/// Each permit is a lock, such as `exports#1`.
#[derive(Clone)]
pub struct Semaphore {
    redlatch: Redlatch,
    name: Arc<str>,
    permits: NonZeroUsize,
}

impl Redlatch {
    /// Creates a semaphore with 1 to [`Semaphore::MAX_PERMITS`] permits. All clients must use the
    /// same number.
    ///
    /// # Errors
    /// [`Error::Invalid`] for another number of permits.
    pub fn semaphore(&self, name: impl Into<Arc<str>>, permits: usize) -> Result<Semaphore, Error> {
        let permits = NonZeroUsize::new(permits).filter(|it| it.get() <= Semaphore::MAX_PERMITS);
        let permits = permits.ok_or(InvalidInput::Options("a semaphore has 1 to 100 permits"))?;
        Ok(Semaphore { redlatch: self.clone(), name: name.into(), permits })
    }
}

impl Semaphore {
    /// The most permits.
    pub const MAX_PERMITS: usize = 100;

    /// Acquires a permit. If all are taken, waits for up to [`Options::wait`].
    ///
    /// # Errors
    /// As [`Redlatch::acquire`]. [`Error::Contended`] means that other clients have all permits.
    pub async fn acquire(&self, options: impl Into<Options>) -> Result<Guard, Error> {
        let (options, inner) = (options.into(), &self.redlatch.inner);
        let give_up_at = inner.now().saturating_add(options.max_wait());
        match self.try_acquire(&options).await {
            Err(error) if error.is_contended() && options.can_wait() => {}
            result => return result,
        }
        // Only the client whose turn it is looks for the next free permit.
        let wait = give_up_at.saturating_duration_since(inner.now());
        let turn = Options::new(TURN_TTL).wait(wait).renew_up_to(Duration::MAX).without_fence();
        let turn = self.redlatch.acquire(self.lock("next"), turn).await;
        let _turn = turn.map_err(|error| self.explain(error))?;
        loop {
            let left = give_up_at.saturating_duration_since(inner.now());
            match self.try_acquire(&options).await {
                Err(error) if error.is_contended() && !left.is_zero() => {}
                result => return result,
            }
            let [http, other] = LOOK;
            inner.runtime.sleep(left.min(if inner.is_http { http } else { other })).await;
        }
    }

    /// Acquires a permit if there is one.
    ///
    /// # Errors
    /// As [`acquire`](Self::acquire).
    pub async fn try_acquire(&self, options: impl Into<Options>) -> Result<Guard, Error> {
        let options = options.into().exclusive()?;
        let permits = self.permits.get();
        // Clients begin at different permits, so that most find a free one at once.
        let first = self.redlatch.inner.runtime.wall().subsec_micros() as usize % permits;
        let mut contended = None;
        for permit in (0..permits).map(|offset| (first + offset) % permits + 1) {
            match self.redlatch.try_acquire(self.lock(permit), &options).await {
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
    pub async fn using<T>(
        &self,
        options: impl Into<Options>,
        work: impl AsyncFnOnce(LeaseView) -> T,
    ) -> Result<T, Error> {
        let guard = self.acquire(options.into().renewed_up_to(Options::MAX_HOLD)).await?;
        guard.run_and_release(work).await
    }

    fn lock(&self, which: impl fmt::Display) -> String {
        format!("{}#{which}", self.name)
    }

    /// Names the semaphore instead of one permit.
    fn explain(&self, error: Error) -> Error {
        error.about(&Resources::from(&*self.name))
    }
}
