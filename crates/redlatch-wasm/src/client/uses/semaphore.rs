//! Lets a limited number of clients do something at the same time.

use std::fmt;
use std::format;
use std::iter;
use std::num::NonZeroUsize;
use std::string::String;
use std::sync::Arc;
use std::time::Duration;
use std::vec::Vec;

use futures_util::future::join_all;
use redlatch_types::{Error, InvalidInput, Options, Resources};

use crate::client::{Guard, Inner, LeaseView, Redlatch};
use crate::nodes::Value;
use crate::requests::MAX_DELAY_SECS;

/// The ttl of the lock on the turn.
const TURN_TTL: Duration = Duration::from_secs(10);
/// How often the client whose turn it is looks for a free permit, unless nodes are behind HTTP.
const LOOK: Duration = Duration::from_millis(100);
/// The looks that a wait over HTTP can afford. They are spread over it.
const HTTP_LOOKS: u32 = 5;
/// The nodes that a call asks before it refuses or waits. One alone may have a stale key.
const FIRST_LOOKS: u32 = 2;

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
        let mut refusal = match self.try_acquire(&options).await {
            Err(error) if error.is_contended() && options.can_wait() => error,
            result => return result,
        };
        // Only the client whose turn it is looks for the next free permit.
        let wait = give_up_at.saturating_duration_since(inner.now());
        let turn = Options::new(TURN_TTL).wait(wait).renew_up_to(Duration::MAX).without_fence();
        // The rounds that try one permit, renew the turn, and take and release a permit.
        let others = 5 * inner.nodes.len() as u32 + FIRST_LOOKS + HTTP_LOOKS;
        let turn = self.redlatch.start(self.lock("next").into(), &turn, others).await;
        let turn = turn.map_err(|error| self.explain(error))?;
        let mut looks = HTTP_LOOKS;
        let result = loop {
            let left = give_up_at.saturating_duration_since(inner.now());
            match self.try_others(&self.order(), refusal, 1, &options).await {
                Err(error) if error.is_contended() && !left.is_zero() => refusal = error,
                result => break result,
            }
            looks = (looks - 1).max(1);
            let spread = (left / looks).min(Duration::from_secs(MAX_DELAY_SECS));
            inner.runtime.sleep(if inner.is_http { spread } else { left.min(LOOK) }).await;
        };
        // A function may be frozen before its requests are sent.
        if inner.is_http && inner.wait_until.is_none() {
            drop(turn.release().await);
        }
        result
    }

    /// Acquires a permit if there is one.
    ///
    /// # Errors
    /// As [`acquire`](Self::acquire).
    pub async fn try_acquire(&self, options: impl Into<Options>) -> Result<Guard, Error> {
        let options = options.into().exclusive()?;
        let mut permits = self.order();
        // The first one is usually free, so it is not worth a look.
        match self.try_permit(&permits.remove(0), &options).await {
            Err(error) if error.is_contended() && !permits.is_empty() => {
                self.try_others(&permits, error, FIRST_LOOKS, &options).await
            }
            result => result,
        }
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

    /// Tries these permits. Over HTTP, it first `looks` at so many nodes of the `refusal`, and
    /// leaves out those that all of them have.
    async fn try_others(
        &self,
        permits: &[String],
        mut refusal: Error,
        looks: u32,
        options: &Options,
    ) -> Result<Guard, Error> {
        let inner = &self.redlatch.inner;
        let mut nodes = if inner.is_http { Inner::rejecting(&refusal) } else { Vec::new() };
        if inner.random_byte()? % 2 == 1 {
            nodes.reverse();
        }
        let keys = permits.iter().map(|permit| [&inner.key_prefix, permit.as_bytes()].concat());
        let command: Vec<_> = iter::once(b"MGET".to_vec()).chain(keys).collect();
        let asked = nodes.iter().take(looks as usize).map(|it| inner.ask(*it, command.clone()));
        // A user who may not send this command, or a cluster, leaves all of them to be tried.
        let holders = join_all(asked).await.into_iter().filter_map(|answer| match answer {
            Ok(Value::Array(values)) => Some(values),
            Ok(_) | Err(_) => None,
        });
        let holders: Vec<_> = holders.collect();
        for (index, permit) in permits.iter().enumerate() {
            let is_taken = |values: &Vec<Value>| matches!(values.get(index), Some(Value::Text(_)));
            if holders.is_empty() || !holders.iter().all(is_taken) {
                match self.try_permit(permit, options).await {
                    Err(error) if error.is_contended() => refusal = error,
                    result => return result,
                }
            }
        }
        Err(refusal)
    }

    async fn try_permit(&self, permit: &str, options: &Options) -> Result<Guard, Error> {
        self.redlatch.try_acquire(permit, options).await.map_err(|error| self.explain(error))
    }

    /// Clients begin at different permits, so that most find a free one at once.
    fn order(&self) -> Vec<String> {
        let permits = self.permits.get();
        let first = self.redlatch.inner.random_byte().map_or(0, usize::from);
        (0..permits).map(|offset| self.lock((first + offset) % permits + 1)).collect()
    }

    fn lock(&self, which: impl fmt::Display) -> String {
        format!("{}#{which}", self.name)
    }

    /// Names the semaphore instead of one permit.
    fn explain(&self, error: Error) -> Error {
        error.about(&Resources::from(&*self.name))
    }
}
