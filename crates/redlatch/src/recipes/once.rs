//! Runs a job once, although many replicas of a program start it.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use redlatch_core::NodeId;
use redlatch_core::internal::recipes::once::Contest;
use redlatch_core::wire::Compare;
use redlatch_types::{Error, Options, Outcome, Resources, Votes};

use crate::client::Redlatch;
use crate::clock;
use crate::diagnostic::{Diagnostic, Problem};
use crate::engine::keys;
use crate::guard::{Guard, LeaseView};

impl Redlatch {
    /// Runs `work` unless another client has run `job` for the same `run`, or is running it. In
    /// that case, returns `None`.
    ///
    /// A running job is skipped only after its winner has shown a sign of life, which it does every
    /// 5 s. After 15 s without one, the call fails, so that a crashed job is not lost in silence.
    /// With a wait of zero or one attempt, the call skips a running job immediately.
    ///
    /// When a wait ends, a sign from its last 15 s counts. If an ordinary lock has the run's name,
    /// replicas mistake it for the running job.
    ///
    /// With [`Options::wait`], it first waits until the job is done or the wait has elapsed. If it
    /// has no wait and meets an outage, it retries for 10 s or half of `keep`, whichever is less.
    ///
    /// `run` names the scheduled time, so that all replicas mean the same run. `keep` is how long
    /// the nodes remember the run. Make it at least 4 s, and longer than any replica can be late,
    /// including clock skew and [`Options::wait`]. Without [`Options::recover_after`], `keep` is at
    /// most the [restart guard](crate::Builder::restart_guard).
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/doctest.rs"));
    /// # fn main() -> Done { run(async |redlatch| {
    /// use redlatch::Error;
    ///
    /// let today = "2026-12-24"; // the time for which the job is scheduled, not the current one
    /// let keep = Duration::from_mins(10);
    /// let work = async |_lock| Ok::<_, Error>("written");
    ///
    /// assert_eq!(redlatch.once("report", today, keep, work).await?, Some("written"));
    /// assert_eq!(redlatch.once("report", today, keep, work).await?, None);
    /// # Ok(()) }) }
    /// ```
    ///
    /// If `work` returns an error, or its future is dropped, another replica that is waiting or
    /// calls later runs the job. If the process crashes, or most nodes crash just as `work` starts,
    /// no replica runs the job until [`Options::recover_after`] or `keep` is over. The lock is
    /// renewed while `work` runs. If the lock is lost, the future of `work` is dropped at its next
    /// await.
    ///
    /// # Errors
    /// The error of `work`, or an [`Error`]: [`Error::Lost`] if the lock was lost before `work` was
    /// done; with any other error, `work` was not started. [`Error::Blocked`] means that the job
    /// is not known to be done or to have a living winner. That error includes the reason.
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
        let needs_life = true;
        let outcome = self.run_job(Resources::of_run(job, run), keep.into(), needs_life, work);
        outcome.await.map(Outcome::into_output)
    }

    /// Like [`once`](Self::once), but reports whether a skipped job is done or still running. It
    /// needs no sign of life, so the winner of a job that is still running may be dead.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/doctest.rs"));
    /// # fn main() -> Done { run(async |redlatch| {
    /// use redlatch::{Error, Outcome};
    ///
    /// let today = "2026-12-24";
    /// let keep = Duration::from_mins(10);
    /// let work = async |_lock| Ok::<_, Error>("written");
    ///
    /// assert_eq!(redlatch.run_once("report", today, keep, work).await?, Outcome::Ran("written"));
    /// assert_eq!(redlatch.run_once("report", today, keep, work).await?, Outcome::DoneElsewhere);
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// As [`once`](Self::once).
    pub async fn run_once<T, E, W>(
        &self,
        job: &str,
        run: impl fmt::Display,
        keep: impl Into<Options>,
        work: W,
    ) -> Result<Outcome<T>, E>
    where
        E: From<Error>,
        W: AsyncFnOnce(LeaseView) -> Result<T, E>,
    {
        let needs_life = false;
        self.run_job(Resources::of_run(job, run), keep.into(), needs_life, work).await
    }

    async fn run_job<T, E: From<Error>>(
        &self,
        name: Resources,
        keep: Options,
        needs_life: bool,
        work: impl AsyncFnOnce(LeaseView) -> Result<T, E>,
    ) -> Result<Outcome<T>, E> {
        let guard = match self.compete(name, keep.clone(), needs_life).await? {
            Outcome::Ran(guard) => guard,
            Outcome::DoneElsewhere => return Ok(Outcome::DoneElsewhere),
            Outcome::RunningElsewhere => return Ok(Outcome::RunningElsewhere),
        };

        let ended = guard.poll_while_held(work).await;
        let (guard, result) = guard.conclude(ended).await?;
        match result {
            Ok(output) => {
                self.mark_done(guard, keep.ttl).await?;
                Ok(Outcome::Ran(output))
            }
            Err(error) => Err(guard.fail(error).await),
        }
    }

    /// Returns `true` if a client has finished `job` for this `run`.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/doctest.rs"));
    /// # fn main() -> Done { run(async |redlatch| {
    /// use redlatch::Error;
    ///
    /// let today = "2026-12-24";
    /// let keep = Duration::from_mins(10);
    /// let work = async |_lock| Ok::<_, Error>("written");
    ///
    /// assert!(!redlatch.is_done("report", today).await?);
    /// redlatch.once("report", today, keep, work).await?;
    /// assert!(redlatch.is_done("report", today).await?);
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// [`Error::NoQuorum`] if too few nodes reply to tell, and [`Error::Invalid`] if the names
    /// cannot be locked.
    pub async fn is_done(&self, job: &str, run: impl fmt::Display) -> Result<bool, Error> {
        let resources = Resources::of_run(job, run);
        let context = self.context(&resources);
        context.resources.keys()?;

        let nodes = self.inner.quorum.nodes();
        let query = Arc::new(context.query(nodes));
        let read = |id: NodeId| {
            let (context, query) = (context.clone(), query.clone());
            self.spawn(async move {
                (id, keys::inspect_node(&context, &query, &context.nodes[id.index()]).await)
            })
        };

        let mut contest = Contest::observing(clock::now(), self.inner.quorum);
        let mut errors = vec![None; nodes.len()];
        let mut results: FuturesUnordered<_> = nodes.iter().map(read).collect();
        while let Some(result) = results.next().await {
            match result? {
                (node, Ok(sighting)) => _ = contest.handle_sighting(clock::now(), node, &sighting),
                (node, Err(error)) => errors[node.index()] = Some(error.to_string()),
            }
            if let Some(is_done) = contest.is_done() {
                return Ok(is_done);
            }
        }

        let names = context.nodes.iter().map(|node| node.name().clone());
        Err(Error::NoQuorum { resources, votes: Votes::of_reads(names.zip(errors)) })
    }

    /// Acquires the lock for one run of a job, unless another client has won that run. If this
    /// client wins, returns the guard in [`Outcome::Ran`].
    #[doc(hidden)]
    pub async fn compete(
        &self,
        name: Resources,
        keep: Options,
        needs_life: bool,
    ) -> Result<Outcome<Guard>, Error> {
        let terms = self.adjusted(&name, keep.clone()).to_terms(needs_life);
        let dialect = self.inner.dialect.with(Compare::Script);
        let options = keep.for_run(&self.inner.defaults, dialect, terms)?;
        self.start(name, options, None, None)?.await.map(Outcome::Ran).or_else(Error::into_outcome)
    }

    /// Replaces the lock with its job's done marker, which lasts for `keep`. Returns a diagnostic
    /// if too few nodes confirm the marker. Fails if the lock turns out to be lost.
    #[doc(hidden)]
    pub async fn mark_done(
        &self,
        guard: Guard,
        keep: Duration,
    ) -> Result<Option<Diagnostic>, Error> {
        guard.finish(keep);
        match guard.release().await {
            Err(Error::Unconfirmed { resources, votes, .. }) => {
                Ok(Some(Diagnostic { node: None, problem: Problem::not_marked(resources, &votes) }))
            }
            result => result.map(|()| None),
        }
    }
}
