//! Elects a leader.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, FusedFuture, FutureExt, select};
use redlatch_core::internal::recipes::lead::{self, Candidacy};
use redlatch_types::{Error, Options, Resources};

use crate::client::Redlatch;
use crate::ending::Cleanups;
use crate::engine::OutageSender;
use crate::guard::{Guard, LeaseView};

impl Redlatch {
    /// Takes part in the election for `role`, and runs `work` whenever this client is the leader,
    /// until `work` returns or `stop` completes. Returns the output of `work`, or `None` after
    /// `stop`.
    ///
    /// The [fence](LeaseView::fence) is the term: it grows with each election. A leader that loses
    /// the lock stops before another is elected: the future of `work` is dropped at its next await,
    /// and the client is a candidate again. That also happens if `work` has returned, but the
    /// release shows that the lock was gone. After `stop`, and when `work` returns, the next
    /// candidate leads immediately.
    ///
    /// `work` is called for each term, so it clones the state that its future needs:
    ///
    /// ```
    /// # use std::sync::Arc;
    /// # use std::time::Duration;
    /// # struct Scheduler;
    /// # impl Scheduler { async fn run(&self, _term: Option<u64>) {} }
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # #[cfg(feature = "test-util")] {
    /// # let (redlatch, _fake) = redlatch::Redlatch::fake()?;
    /// # let stop = std::future::pending();
    /// let scheduler = Arc::new(Scheduler);
    /// let leader = tokio::spawn(async move {
    ///     let term = |lock: redlatch::LeaseView| {
    ///         let scheduler = Arc::clone(&scheduler);
    ///         async move { scheduler.run(lock.fence()).await }
    ///     };
    ///     redlatch.lead("scheduler", Duration::from_secs(10), stop, term).await
    /// });
    /// assert_eq!(leader.await??, Some(())); // the scheduler returned before `stop`
    /// # }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Error::Invalid`], [`Error::System`], [`Error::Closed`] after [`shutdown`](Self::shutdown),
    /// and [`Error::NoQuorum`] if the nodes keep rejecting the client's password or ACL permissions
    /// for 5 s. Everything else, such as an outage of the nodes, ends the leadership but not the
    /// candidacy.
    pub async fn lead<T, F: Future<Output = T>>(
        &self,
        role: impl Into<Resources>,
        options: impl Into<Options>,
        stop: impl Future<Output = ()>,
        mut work: impl FnMut(LeaseView) -> F,
    ) -> Result<Option<T>, Error> {
        let role = role.into();
        let options = options.into();
        let mut stop = pin!(stop.fuse());
        let mut has_led = false;

        loop {
            let cleanups = Cleanups::default();
            let elected = tokio::select! {
                biased;
                () = &mut stop => None,
                elected = self.campaign(&role, &options, has_led, &cleanups, None) => Some(elected),
            };
            let Some(guard) = elected.transpose()? else {
                cleanups.finished().await;
                return Ok(None);
            };
            has_led = true;

            let term = guard.poll_while_held(async |lease| {
                match select(&mut stop, pin!(async { work(lease).await })).await {
                    Either::Left(_) => None,
                    Either::Right((output, _)) => Some(output),
                }
            });
            let ended = term.await;
            match guard.conclude_and_release(ended).await {
                Ok(output) => return Ok(output),
                Err(_lost) if stop.is_terminated() => return Ok(None),
                Err(_lost) => {}
            }
        }
    }

    /// Waits until this client is elected.
    ///
    /// If `has_led` is set, the client was the leader before, and pauses before its first attempt.
    /// `outage` receives the error of each failed attempt, or `None` if another client has the
    /// lock.
    #[doc(hidden)]
    pub async fn elect(
        &self,
        role: &Resources,
        options: &Options,
        has_led: bool,
        outage: OutageSender,
    ) -> Result<Guard, Error> {
        self.campaign(role, options, has_led, &Cleanups::default(), Some(outage)).await
    }

    async fn campaign(
        &self,
        role: &Resources,
        options: &Options,
        has_led: bool,
        cleanups: &Cleanups,
        outage: Option<OutageSender>,
    ) -> Result<Guard, Error> {
        let options = self.options(options.clone().for_term());
        let mut delay = if has_led { lead::SHORT_PAUSE } else { Duration::ZERO };
        let mut candidacy = Candidacy::default();

        loop {
            self.sleep(delay).await?;
            let cleanup = Some(cleanups.add());
            match self.start(role.clone(), options.clone(), cleanup, outage.clone())?.await {
                Ok(guard) => return Ok(guard),
                Err(error) => {
                    let Some(next) = candidacy.handle_failure(error.failure()) else {
                        return Err(error);
                    };
                    delay = next;
                    if let Some(outage) = &outage
                        && !error.is_contended()
                    {
                        outage.send_replace(Some(error));
                    }
                }
            }
        }
    }
}
