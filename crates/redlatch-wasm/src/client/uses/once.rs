//! Runs a job once, although many replicas of a program start it.

use std::fmt;
use std::format;

use redlatch_types::{Error, Options};

use crate::client::{LeaseView, Redlatch};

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
        let options = keep.into().for_run()?;
        let guard = match self.acquire(format!("{job}@{run}"), options).await {
            Err(error) if error.is_contended() => return Ok(None),
            result => result?,
        };
        let output = guard.run(work(guard.view())).await??;
        guard.leave().await;
        Ok(Some(output))
    }
}
