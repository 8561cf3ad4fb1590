//! Elects a leader.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, FusedFuture, FutureExt, select};
use redlatch_core::internal::load::Lane;
use redlatch_core::internal::recipes::lead::{self, Candidacy};
use redlatch_types::{Error, Options, Resources};

use crate::client::{Guard, LeaseView, Redlatch};

impl Redlatch {
    /// Takes part in the election for `role`, and runs `work` whenever this client is the leader,
    /// until `work` returns or `stop` completes. Returns the output of `work`, or `None` after
    /// `stop`.
    ///
    /// The [fence](LeaseView::fence) is the term: it grows with each election. A leader that loses
    /// the lock stops before another is elected: the future of `work` is dropped at its next await,
    /// and the client is a candidate again. That also happens if `work` has returned, but the
    /// release shows that the lock was gone. After `stop`, and when `work` returns, the next
    /// candidate takes over immediately.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/doctest.rs"));
    /// # fn main() -> Done { run(async |redlatch| {
    /// # async fn schedule(_term: Option<u64>) -> &'static str { "done" }
    /// let stop = std::future::pending(); // never resign
    /// let output = redlatch.lead("scheduler", Duration::from_secs(30), stop, |lock| {
    ///     schedule(lock.fence())
    /// }).await?;
    /// assert_eq!(output, Some("done"));
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// [`Error::Invalid`], [`Error::System`], and [`Error::NoQuorum`] if the nodes keep rejecting
    /// the client's credentials or ACL permissions for 5 s. Everything else, such as an outage of
    /// the nodes, ends the leadership but not the candidacy.
    pub async fn lead<T, F: Future<Output = T>>(
        &self,
        role: impl Into<Resources>,
        options: impl Into<Options>,
        stop: impl Future<Output = ()>,
        mut work: impl FnMut(LeaseView) -> F,
    ) -> Result<Option<T>, Error> {
        self.inner.check_runtime()?;
        let role = role.into();
        let options = self.options(options.into().for_term());
        let mut stop = pin!(stop.fuse());
        let mut delay = Duration::ZERO;

        loop {
            let mut latest = None;
            let elect = self.elect(&role, &options, delay, &mut latest);
            let Some(guard) = unless_stopped(&mut stop, pin!(elect)).await.transpose()? else {
                // Wait until the cancelled acquire has released its keys: an attempt may have taken
                // the lock, and the request may end when this call returns.
                if let Some(lock) = latest {
                    lock.cleaned_up().await;
                }
                return Ok(None);
            };
            delay = lead::SHORT_PAUSE;

            let lead =
                async |lease| unless_stopped(&mut stop, pin!(async { work(lease).await })).await;
            let term = guard.run(lead).await;
            // An unconfirmed release does not matter: the keys expire anyway.
            if let Ok((guard, output)) = term
                && !matches!(guard.release().await, Err(Error::Lost { .. }))
            {
                return Ok(output);
            }
            if stop.is_terminated() {
                return Ok(None);
            }
        }
    }

    /// Waits for the `delay`, and then until this client is elected. Stores a view of the most
    /// recent acquire in `latest`, so that the caller can wait for its cleanup.
    async fn elect(
        &self,
        role: &Resources,
        options: &Options,
        mut delay: Duration,
        latest: &mut Option<LeaseView>,
    ) -> Result<Guard, Error> {
        let mut candidacy = Candidacy::default();
        loop {
            self.inner.sleep(delay).await;
            let campaign = async {
                let slot = self.admit(Lane::First, role, options).await?;
                let options = options.clone().after(slot.outage);
                let (lock, granted) =
                    self.send_acquire(slot, role.clone(), &options, 0, &|_| {}).await?;
                *latest = Some(lock);
                granted.await
            };

            match campaign.await {
                Ok(guard) => return Ok(guard),
                Err(error) => delay = candidacy.handle_failure(error.failure()).ok_or(error)?,
            }
        }
    }
}

/// Runs `step`, or drops it when `stop` completes.
async fn unless_stopped<T>(
    stop: impl Future + Unpin,
    step: impl Future<Output = T> + Unpin,
) -> Option<T> {
    match select(stop, step).await {
        Either::Left(_) => None,
        Either::Right((output, _)) => Some(output),
    }
}
