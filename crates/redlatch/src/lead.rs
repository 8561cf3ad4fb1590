//! Elects a leader.

use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use redlatch_types::{Error, Options, Resources};

use crate::client::Redlatch;
use crate::clock;
use crate::guard::{Guard, LeaseView};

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
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn schedule(_term: Option<u64>) {}
    /// # use {redlatch::{Error, Redlatch}, tokio::sync::oneshot::Receiver};
    /// # async fn example(redlatch: Redlatch, stop: Receiver<()>) -> Result<(), Error> {
    /// let stop = async { drop(stop.await) };
    /// redlatch
    ///     .lead("scheduler", Duration::from_secs(10), stop, async |lock| {
    ///         loop {
    ///             schedule(lock.fence()).await;
    ///         }
    ///     })
    ///     .await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Error::Invalid`], [`Error::System`], and [`Error::Closed`] after
    /// [`shutdown`](Self::shutdown). Everything else, such as an outage of the nodes, ends the
    /// leadership but not the candidacy.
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
            let guard = tokio::select! {
                biased;
                () = &mut stop => return Ok(None),
                elected = self.elect(&role, &options) => elected?,
            };
            let output = tokio::select! {
                biased;
                () = &mut stop => None,
                result = guard.run(work(guard.view())) => match result {
                    Ok(output) => Some(output),
                    Err(_) => continue,
                },
            };
            // The next leader need not wait for the answers of all nodes.
            drop(guard.release().await);
            return Ok(output);
        }
    }

    async fn elect(&self, role: &Resources, options: &Options) -> Result<Guard, Error> {
        loop {
            match self.start(role.clone(), options.clone())?.await {
                Err(error @ (Error::Invalid(_) | Error::System(_) | Error::Closed)) => {
                    return Err(error);
                }
                Err(error) if error.is_contended() => {}
                Err(_) => self.spawn(async { clock::sleep(PAUSE).await }).await?,
                Ok(guard) => return Ok(guard),
            }
        }
    }
}
