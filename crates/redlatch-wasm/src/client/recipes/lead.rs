//! Elects a leader.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, select};
use redlatch_core::recipes::lead::{self, Candidacy};
use redlatch_types::{Error, Options, Resources};

use crate::client::{Guard, LeaseView, Redlatch};

impl Redlatch {
    /// Takes part in the election for `role`, and runs `work` whenever this client is the leader,
    /// until `work` returns or `stop` completes. Returns the output of `work`, or `None` after
    /// `stop`.
    ///
    /// The [fence](LeaseView::fence) is the term: it grows with each election. A leader that loses
    /// the lock stops before another is elected: the future of `work` is dropped at its next await,
    /// and the client is a candidate again. After `stop`, and when `work` returns, the next
    /// candidate leads at once.
    ///
    /// # Errors
    /// [`Error::Invalid`], [`Error::System`], and [`Error::NoQuorum`] if the nodes keep rejecting
    /// the client's password or rights for 5 s. Everything else, such as an outage of the nodes,
    /// ends the leadership but not the candidacy.
    pub async fn lead<T, F: Future<Output = T>>(
        &self,
        role: impl Into<Resources>,
        options: impl Into<Options>,
        stop: impl Future<Output = ()>,
        mut work: impl FnMut(LeaseView) -> F,
    ) -> Result<Option<T>, Error> {
        let (role, options) = (role.into(), self.options(options.into().for_term()));
        let (mut stop, mut pause) = (pin!(stop), Duration::ZERO);
        loop {
            let guard = match select(stop.as_mut(), pin!(self.elect(&role, &options, pause))).await
            {
                Either::Left(_) => return Ok(None),
                Either::Right((elected, _)) => elected?,
            };
            pause = lead::SHORT_PAUSE;
            let output = {
                let term = pin!(guard.run(work(guard.view())));
                match select(stop.as_mut(), term).await {
                    Either::Left(_) => None,
                    Either::Right((Ok(output), _)) => Some(output),
                    Either::Right((Err(_), _)) => continue,
                }
            };
            // Ignore an unconfirmed release: the keys expire anyway.
            drop(guard.release().await);
            return Ok(output);
        }
    }

    /// Waits for the `pause`, and then until this client is elected.
    async fn elect(
        &self,
        role: &Resources,
        options: &Options,
        mut pause: Duration,
    ) -> Result<Guard, Error> {
        let mut candidacy = Candidacy::default();
        loop {
            self.inner.pause(pause).await;
            match self.acquire(role, options).await {
                Ok(guard) => return Ok(guard),
                Err(error) => pause = candidacy.handle_failure(error.failure()).ok_or(error)?,
            }
        }
    }
}
