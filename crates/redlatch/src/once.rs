//! Runs a job once, although many replicas of a program start it.

use std::fmt;
use std::time::Duration;

use futures_util::future::join_all;
use redlatch_types::{Error, LockState, Options, Resources};

use crate::client::Redlatch;
use crate::guard::{Guard, LeaseView};
use crate::{clock, revoke};

/// How often a replica that waits asks whether the job is done.
const LOOK_EVERY: Duration = Duration::from_millis(200);

impl Redlatch {
    /// Runs `work` unless another client has run `job` for the same `run`, or is running it. Then
    /// returns `None`, at once unless [`Options::wait`] is set.
    ///
    /// `run` names the scheduled time, so that all replicas mean the same run. `keep` is how long
    /// the nodes remember it: longer than replicas can be late, clocks that differ and
    /// [`Options::wait`] included, and at most the [restart guard](crate::Builder::restart_guard).
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn write_report() -> std::io::Result<()> { Ok(()) }
    /// # async fn example(redlatch: redlatch::Redlatch) -> Result<(), Box<dyn std::error::Error>> {
    /// let today = "2026-12-24"; // the time for which the job is scheduled, not the current one
    /// let result = redlatch.once("report", today, Duration::from_secs(600), async |_lock| {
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
    /// If `work` returns an error, or its future is dropped, another replica that waits or asks
    /// later runs the job. If the process crashes, or most nodes crash just as `work` starts, no
    /// replica runs the job until `keep` is over. The lock is renewed while `work` runs. If it is
    /// lost, the future of `work` is dropped at its next await.
    ///
    /// # Errors
    /// The error of `work`, or an [`Error`]: [`Error::Lost`] if the lock was lost before `work` was
    /// done; with any other, `work` was not started.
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
        let name = Resources::from(format!("{job}@{run}"));
        let guard = tokio::select! {
            biased;
            result = self.start(name.clone(), options)? => match result {
                Err(error) if error.is_contended() => return Ok(None),
                result => result?,
            },
            Ok(()) = self.until_done(name) => return Ok(None),
        };
        let output = guard.run(work(guard.view())).await??;
        self.mark_done(guard).await;
        Ok(Some(output))
    }

    /// Whether a client has finished `job` for this `run`. Ask after [`once`](Self::once) has
    /// returned `None`: otherwise the other client is still at work, and may fail.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the names cannot be locked.
    pub async fn is_done(&self, job: &str, run: impl fmt::Display) -> Result<bool, Error> {
        let inspection = self.inspect(format!("{job}@{run}")).await?;
        Ok(matches!(inspection.state, LockState::Done { .. }))
    }

    /// Completes when the nodes say that the job with this lock is done.
    #[doc(hidden)]
    pub async fn until_done(&self, name: Resources) -> Result<(), Error> {
        loop {
            self.spawn(async { clock::sleep(LOOK_EVERY).await }).await?;
            if let LockState::Done { .. } = self.inspect(name.clone()).await?.state {
                return Ok(());
            }
        }
    }

    /// Leaves the lock on the nodes for its full ttl, as a note that its job is done.
    #[doc(hidden)]
    pub async fn mark_done(&self, guard: Guard) {
        // If this fails, less of the ttl is left.
        drop(guard.extend().await);
        let Ok(lease) = guard.into_parts() else { return };
        let (keys, token) = (lease.resources.prefixed(&self.inner.key_prefix), lease.token.done());
        let nodes = self.inner.nodes.clone();
        let mark = async move {
            join_all(nodes.iter().map(|node| revoke::replace_token(node, &keys, &token))).await;
        };
        // If this fails, the job looks as if it were still running.
        drop(self.spawn(mark).await);
    }
}
