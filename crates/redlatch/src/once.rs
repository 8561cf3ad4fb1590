//! Runs a job once, although many replicas of a program start it.

use std::fmt;

use redlatch_types::{Error, Options};

use crate::client::Redlatch;
use crate::guard::LeaseView;

impl Redlatch {
    /// Runs `work` unless another client has run `job` for the same `run`, or is running it. Then returns `None`, at once unless
    /// [`Options::wait`] is set.
    ///
    /// `run` names the scheduled time, so that all replicas mean the same run. `keep` is how long the nodes remember it: longer than
    /// replicas can be late, clocks that differ and [`Options::wait`] included, and at most the
    /// [restart guard](crate::Builder::restart_guard).
    ///
    /// ```no_run
    /// #     /// # async fn write_report() -> std::io::Result<()> { Ok(()) }
    /// # async fn example(redlatch: redlatch::Redlatch) -> Result<(), Box<dyn std::error::Error>> {
    /// let today = "2026-12-24"; // the time for which the job is scheduled, not the current one
    /// let result = redlatch.once("nightly-report", today, Duration::from_secs(600), async |_lock| {
    ///     write_report().await?;
    ///     Ok::<_, Box<dyn std::error::Error>>("written")
    /// });
    /// match result.await? {
    ///     Some(output) => println!("report {output}"),
    ///     None => println!("another replica writes the report"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// If `work` returns an error, or its future is dropped, another replica that waits or asks later runs the job. If the process
    /// crashes, or most nodes crash just as `work` starts, no replica runs the job until `keep` is over. The lock is renewed while
    /// `work` runs. If it is lost, the future of `work` is dropped at its next await.
    ///
    /// # Errors
    /// The error of `work`, or an [`Error`]: [`Error::Lost`] if the lock was lost before `work` was done; with any other, `work` was not
    /// started.
    pub async fn once<T, E, W>(
        &self,
        job: &str,
        run: impl fmt::Display,
        keep: impl Into<Options>,
        work: W,
    ) -> Result<Option<T>, E>
    where
        E: From<Error>,
        W: AsyncFnOnce(LeaseView) -> Result<T, E>,
    {
        let options = keep.into().for_run()?;
        let guard = match self.start(format!("{job}@{run}").into(), options)?.await {
            Err(error) if error.is_contended() => return Ok(None),
            result => result?,
        };
        let output = guard.run(work(guard.view())).await??;
        guard.leave().await;
        Ok(Some(output))
    }
}
