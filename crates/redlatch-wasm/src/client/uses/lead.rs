//! Elects a leader.

use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, select};
use redlatch_types::{Error, Options, Resources};

use crate::client::{Guard, LeaseView, Redlatch};

/// How long a candidate waits after an error.
const PAUSE: Duration = Duration::from_secs(1);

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
    /// [`Error::Invalid`] and [`Error::System`]. Everything else, such as an outage of the nodes,
    /// ends the leadership but not the candidacy.
    pub async fn lead<T, F: Future<Output = T>>(
        &self,
        role: impl Into<Resources>,
        options: impl Into<Options>,
        stop: impl Future<Output = ()>,
        mut work: impl FnMut(LeaseView) -> F,
    ) -> Result<Option<T>, Error> {
        let (role, options) = (role.into(), options.into().for_term());
        let mut stop = pin!(stop);
        loop {
            let guard = match select(stop.as_mut(), pin!(self.elect(&role, &options))).await {
                Either::Left(_) => return Ok(None),
                Either::Right((elected, _)) => elected?,
            };
            let output = {
                let term = pin!(guard.run(work(guard.view())));
                match select(stop.as_mut(), term).await {
                    Either::Left(_) => None,
                    Either::Right((Ok(output), _)) => Some(output),
                    Either::Right((Err(_), _)) => continue,
                }
            };
            // The next leader need not wait for the answers of all nodes.
            drop(guard.release().await);
            return Ok(output);
        }
    }

    async fn elect(&self, role: &Resources, options: &Options) -> Result<Guard, Error> {
        loop {
            match self.acquire(role, options).await {
                Err(error @ (Error::Invalid(_) | Error::System(_) | Error::Closed)) => {
                    return Err(error);
                }
                Err(error) if error.is_contended() => {}
                Err(_) => self.inner.runtime.sleep(PAUSE).await,
                Ok(guard) => return Ok(guard),
            }
        }
    }
}
