//! Runs a job once, although many replicas of a program start it.

use std::fmt;
use std::format;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, join_all, select};
use redlatch_types::{Error, Options};

use crate::client::{LeaseView, Redlatch};
use crate::requests;

/// How often a replica that waits asks whether the job is done, unless that takes HTTP requests.
const LOOK_EVERY: Duration = Duration::from_millis(200);

impl Redlatch {
    /// Runs `work` unless another client has run `job` for the same `run`, or is running it. Then
    /// returns `None`, at once unless [`Options::wait`] is set.
    ///
    /// `run` names the scheduled time, so that all replicas mean the same run. `keep` is how long
    /// the nodes remember it: longer than replicas can be late, clocks that differ and
    /// [`Options::wait`] included.
    ///
    /// If `work` returns an error, or its future is dropped, another replica that waits or asks
    /// later runs the job. If the program crashes, no replica runs the job until `keep` is over.
    ///
    /// # Errors
    /// The error of `work`, or an [`Error`]: [`Error::Lost`] if the lock was lost before `work` was
    /// done; with any other, `work` was not started.
    pub async fn once<T, E: From<Error>>(
        &self,
        job: &str,
        run: impl fmt::Display,
        keep: impl Into<Options>,
        work: impl AsyncFnOnce(LeaseView) -> Result<T, E>,
    ) -> Result<Option<T>, E> {
        let (mut options, mut interval) = (keep.into().for_run()?, LOOK_EVERY);
        let (wait, mut looks) = (options.max_wait(), 0);
        if self.inner.is_http {
            // Each look asks every node once more.
            let nodes = self.inner.nodes.len() as u32;
            let affordable = requests::attempts(wait, nodes, 3);
            let attempts = options.attempts().unwrap_or(affordable);
            looks = attempts.get().saturating_mul(nodes);
            (options, interval) = (options.max_attempts(attempts), wait / attempts.get());
        }
        let until_done = pin!(async {
            while !wait.is_zero() {
                self.inner.runtime.sleep(interval).await;
                if self.is_done(job, &run).await == Ok(true) {
                    return;
                }
            }
            std::future::pending().await
        });
        let acquire = pin!(self.start(format!("{job}@{run}").into(), &options, looks));
        let guard = match select(acquire, until_done).await {
            Either::Left((Err(error), _)) if error.is_contended() => return Ok(None),
            Either::Left((result, _)) => result?,
            Either::Right(_) => return Ok(None),
        };
        let output = guard.run(work(guard.view())).await??;
        guard.mark_done().await;
        Ok(Some(output))
    }

    /// Whether a client has finished `job` for this `run`. Ask after [`once`](Self::once) has
    /// returned `None`: otherwise the other client is still at work, and may fail.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the names cannot be locked.
    pub async fn is_done(&self, job: &str, run: impl fmt::Display) -> Result<bool, Error> {
        let inner = &self.inner;
        let target = inner.target(&format!("{job}@{run}").into())?;
        let sightings = join_all((0..inner.nodes.len()).map(|node| inner.sight(node, &target)));
        let tokens = sightings.await.into_iter().filter_map(|sighting| sighting.ok()?.token);
        Ok(tokens.filter(|token| token.is_done()).count() >= inner.quorum.majority())
    }
}
