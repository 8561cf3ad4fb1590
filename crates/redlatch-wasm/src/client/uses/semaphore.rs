//! Lets a limited number of clients do something at the same time.

use std::boxed::Box;
use std::cell::Cell;
use std::fmt;
use std::format;
use std::iter;
use std::rc::Rc;
use std::string::{String, ToString as _};
use std::sync::Arc;
use std::vec::Vec;

use futures_util::future::join_all;
use redlatch_core::names::{NEXT_PERMIT, PERMIT_COUNT};
use redlatch_core::recipes::semaphore::{self, FIRST_LOOKS, HTTP_LOOKS, OTHER_ROUNDS};
use redlatch_types::{Error, Options, Resources, semaphore_key};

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
        let turn = options.for_turn(inner.dialect, wait);
        let others = OTHER_ROUNDS * inner.nodes.len() as u32 + FIRST_LOOKS + HTTP_LOOKS;
        let turn = self.redlatch.start(self.lock(NEXT_PERMIT).into(), &turn, others).await;
        let turn = turn.map_err(|error| self.explain(error))?;
        let mut looks = 0;
        let result = loop {
            let left = give_up_at.saturating_duration_since(inner.now());
            match self.try_others(&self.order(), refusal, 1, &options).await {
                Err(error) if error.is_contended() && !left.is_zero() => refusal = error,
                result => break result,
            }
            looks += 1;
            inner.pause(semaphore::pause(looks, left, inner.is_http)).await;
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
        self.compare_permits();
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

    fn order(&self) -> Vec<String> {
        let random = self.redlatch.inner.random_byte().map_or(0, usize::from);
        semaphore::order(self.permits, random).map(|permit| self.lock(permit)).collect()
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

    /// Names the semaphore instead of one permit.
    fn explain(&self, error: Error) -> Error {
        error.about(&Resources::from(&*self.name))
    }
}
