//! Runs a job once, although many replicas of a program start it.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use redlatch_core::internal::inspection::Sighting;
use redlatch_core::internal::recipes::once::{self, Contest, Step};
use redlatch_core::wire::Compare;
use redlatch_core::{NodeId, NodeSet};
use redlatch_types::{Error, Options, Outcome, Resources};

use crate::client::Redlatch;
use crate::ending::Cleanups;
use crate::guard::{Guard, LeaseView};
use crate::{clock, inspect};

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

    /// Returns `true` if a client has finished `job` for this `run`. Also returns `false` if too
    /// few nodes reply, or if authentication fails.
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
    /// [`Error::Invalid`] if the names cannot be locked.
    pub async fn is_done(&self, job: &str, run: impl fmt::Display) -> Result<bool, Error> {
        let quorum = self.inner.quorum;
        let mut contest = Contest::new(clock::now(), quorum, Duration::MAX, None, false);
        let is_enough = |node, sighting: &Sighting| {
            contest.handle_sighting(clock::now(), node, sighting);
            contest.is_done().is_some()
        };
        self.read_state(&Resources::of_run(job, run), quorum.nodes(), is_enough).await?;
        Ok(contest.is_done() == Some(true))
    }

    /// Acquires the lock for one run of a job, unless another client has won that run. If this
    /// client wins, returns the guard in [`Outcome::Ran`]. For `needs_life`, see
    /// [`Contest::watching`].
    #[doc(hidden)]
    pub async fn compete(
        &self,
        name: Resources,
        keep: Options,
        needs_life: bool,
    ) -> Result<Outcome<Guard>, Error> {
        let cleanups = Cleanups::default();
        cleanups.conclude(self.contest(name, keep, needs_life, &cleanups).await).await
    }

    async fn contest(
        &self,
        name: Resources,
        keep: Options,
        needs_life: bool,
        cleanups: &Cleanups,
    ) -> Result<Outcome<Guard>, Error> {
        let dialect = self.inner.dialect.with(Compare::Script);
        let is_metered = false;
        let options = keep.clone().for_run(&self.inner.defaults, dialect, is_metered)?;
        let options = self.adjusted(&name, options);
        let wait = self.adjusted(&name, keep.clone()).job_wait();
        let mut contest = Contest::new(clock::now(), self.inner.quorum, keep.ttl, wait, false)
            .watching(needs_life);
        let begin_within = once::begin_within(keep.ttl, wait.unwrap_or_default());
        let begin_by = clock::now().saturating_add(begin_within);
        let mut last_error = Error::Closed;

        loop {
            let now = clock::now();
            let [.., random] = self.nonce()?;
            match contest.next(now, random) {
                Step::Attempt { after } => {
                    self.sleep(after).await?;
                    let cleanup = Some(cleanups.add());
                    let begun = clock::now();
                    let begin_within = begin_by.saturating_duration_since(begun);
                    let for_claim =
                        options.for_claim(keep.ttl, contest.outage_wait(begun), begin_within);
                    let claim = self.start(name.clone(), for_claim, cleanup, None)?.await;
                    let guard = match claim {
                        Ok(claim) => self.prolong(claim, &options, &mut contest, cleanups).await,
                        // The nodes may have forgotten another replica's run by now.
                        Err(error @ Error::DeadlineExceeded { .. }) => return Err(error),
                        Err(error @ Error::Overloaded { .. }) if clock::now() >= begin_by => {
                            return Err(error);
                        }
                        Err(error) => Err(error),
                    };

                    match guard {
                        Ok(guard) => return Ok(Outcome::Ran(guard)),
                        Err(error) => last_error = error,
                    }
                    contest.handle_postponement(self.inner.postponement(begun));
                    contest.handle_failure(clock::now(), last_error.failure());
                }
                Step::Look { after, nodes } => {
                    self.sleep(after).await?;
                    let look = self.read_state(&name, nodes, |node, seen| {
                        contest.handle_sighting(clock::now(), node, seen)
                    });
                    self.inner.closing.interrupt(look).await??;
                }
                Step::Done => return Ok(Outcome::DoneElsewhere),
                Step::Running => return Ok(Outcome::RunningElsewhere),
                Step::Blocked(obstacle) => {
                    let retry_after = contest.retry_after(now, obstacle);
                    return Err(last_error.blocked(name, obstacle, retry_after));
                }
                Step::Fail => return Err(last_error),
            }
        }
    }

    /// Extends `claim` to the full ttl in `options`. The claim is the short-lived lock with which
    /// this client has won a run. Retries a failed extension until the claim has only
    /// `LAST_EXTENSION` left, and then releases the claim.
    async fn prolong(
        &self,
        claim: Guard,
        options: &Options,
        contest: &mut Contest,
        cleanups: &Cleanups,
    ) -> Result<Guard, Error> {
        if options.ttl < once::MIN_KEEP {
            return Ok(claim);
        }

        let (guard, token) = self.with_options(claim, options, cleanups.add())?;
        let extension = async {
            while let Err(error) = guard.extend().await {
                contest.handle_failed_extension(token);
                if guard.remaining() <= once::LAST_EXTENSION {
                    return Err(error.not_prolonged());
                }
                self.sleep(once::PAUSE).await?;
            }
            Ok(())
        };

        match self.inner.closing.interrupt(extension).await.flatten() {
            Ok(()) => Ok(guard),
            Err(error) => Err(guard.fail(error).await),
        }
    }

    /// Reads the lock's key on `nodes`, and passes each reply to `is_enough`. Stops when
    /// `is_enough` returns `true`, or all nodes have replied or timed out.
    async fn read_state(
        &self,
        name: &Resources,
        nodes: NodeSet,
        mut is_enough: impl FnMut(NodeId, &Sighting) -> bool,
    ) -> Result<(), Error> {
        let context = self.context(name);
        context.resources.keys()?;

        let query = Arc::new(context.query(nodes));
        let read = |id: NodeId| {
            let (context, query) = (context.clone(), query.clone());
            self.spawn(async move {
                (id, inspect::inspect_node(&context, &query, &context.nodes[id.index()]).await)
            })
        };

        let mut replies: FuturesUnordered<_> = nodes.iter().map(read).collect();
        while let Some(reply) = replies.next().await {
            if let (node, Ok(sighting)) = reply?
                && is_enough(node, &sighting)
            {
                break;
            }
        }
        Ok(())
    }
}
