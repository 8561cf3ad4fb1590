//! Runs a job once, although many replicas of a program start it.

use std::fmt;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use redlatch_core::internal::inspection::Sighting;
use redlatch_core::internal::load::Lane;
use redlatch_core::internal::recipes::once::{self, Contest, Step};
use redlatch_core::internal::settings::{ASK_TIMEOUT, MAX_REQUESTS};
use redlatch_core::{NodeId, NodeSet};
use redlatch_types::{Error, Options, Outcome, Resources};

use super::mark::mark_done;
use crate::client::{Guard, LeaseView, Redlatch};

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
    /// Over REST in a Worker, a winner shows life every 10 s, and only until that has cost 12
    /// requests. Calls that come later can fail beside a living winner.
    ///
    /// With [`Options::wait`], it first waits until the job is done or the wait times out. If it
    /// has no wait and meets an outage, it retries for 10 s or half of `keep`, whichever is less.
    ///
    /// `run` names the scheduled time, so that all replicas mean the same run. `keep` is how long
    /// the nodes remember the run. It must exceed the longest delay of any replica, including clock
    /// skew and [`Options::wait`].
    ///
    /// If `work` returns an error, or its future is dropped, another replica that is waiting or
    /// calls later runs the job. If the program crashes, no replica runs the job until
    /// [`Options::recover_after`] or `keep` has elapsed.
    ///
    /// An overloaded client queues the call for at most `(keep + wait) / 2`, and then fails with
    /// [`Error::Overloaded`]. A call that began after `keep` would run the job again, so this
    /// leaves half of the time beyond `wait` for late callers.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/doctest.rs"));
    /// # fn main() -> Done { run(async |redlatch| {
    /// use redlatch_wasm::Error;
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
    /// # Errors
    /// The error of `work`, or an [`Error`]: [`Error::Lost`] if the lock was lost before `work` was
    /// done; with any other error, `work` was not started. [`Error::Blocked`] means that the job
    /// is not known to be done or to have a living winner. The error names the obstacle.
    pub async fn once<T, E: From<Error>>(
        &self,
        job: &str,
        run: impl fmt::Display,
        keep: impl Into<Options>,
        work: impl AsyncFnOnce(LeaseView) -> Result<T, E>,
    ) -> Result<Option<T>, E> {
        let needs_life = true;
        let outcome = self.run_job(Resources::of_run(job, run), keep.into(), needs_life, work);
        outcome.await.map(Outcome::into_output)
    }

    /// Like [`once`](Self::once), but reports whether a job that was skipped is done or still
    /// running. It needs no sign of life, so the winner of a job that is still running may be dead.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/doctest.rs"));
    /// # fn main() -> Done { run(async |redlatch| {
    /// use redlatch_wasm::{Error, Outcome};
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
    pub async fn run_once<T, E: From<Error>>(
        &self,
        job: &str,
        run: impl fmt::Display,
        keep: impl Into<Options>,
        work: impl AsyncFnOnce(LeaseView) -> Result<T, E>,
    ) -> Result<Outcome<T>, E> {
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
        self.inner.check_runtime()?;
        let guard = match self.compete(name, &keep, needs_life).await? {
            Outcome::Ran(guard) => guard,
            Outcome::DoneElsewhere => return Ok(Outcome::DoneElsewhere),
            Outcome::RunningElsewhere => return Ok(Outcome::RunningElsewhere),
        };

        let (guard, result) = guard.run(work).await?;
        match result {
            Ok(output) => {
                let mark = mark_done(self.inner.clone(), guard, keep.ttl);
                self.inner.finish(mark).await.transpose()?;
                Ok(Outcome::Ran(output))
            }
            Err(error) => Err(guard.fail(error).await),
        }
    }

    /// Returns `true` if a client has finished `job` for this `run`. Returns `false` also if too
    /// few nodes reply, or if authentication fails.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/doctest.rs"));
    /// # fn main() -> Done { run(async |redlatch| {
    /// use redlatch_wasm::Error;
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
        self.inner.check_runtime()?;
        let quorum = self.inner.quorum;
        let mut contest = Contest::new(self.inner.now(), quorum, Duration::MAX, None, false);
        let is_enough = |node, sighting: &Sighting| {
            contest.handle_sighting(self.inner.now(), node, sighting);
            contest.is_done().is_some()
        };
        self.read_state(&Resources::of_run(job, run), quorum.nodes(), ASK_TIMEOUT, is_enough)
            .await?;
        Ok(contest.is_done() == Some(true))
    }

    /// Competes with other clients for the lock `name`, which stands for one run of a job. Returns
    /// `Outcome::Ran` with the guard if this client wins, although the job has yet to run. For
    /// `needs_life`, see [`Contest::watching`].
    async fn compete(
        &self,
        name: Resources,
        keep: &Options,
        needs_life: bool,
    ) -> Result<Outcome<Guard>, Error> {
        let inner = &self.inner;
        let options = keep.clone().for_run(&inner.defaults, inner.dialect, inner.is_metered)?;
        let wait = keep.job_wait();
        let extra = inner.extra_requests(wait.unwrap_or(Options::WAIT), &options);
        let mut contest = Contest::new(inner.now(), inner.quorum, keep.ttl, wait, inner.is_http)
            .with_extra_requests(extra.unwrap_or(0))
            .watching(needs_life);

        let begun_at = inner.runtime.steady();
        let begin_by =
            begun_at.saturating_add(once::begin_within(keep.ttl, wait.unwrap_or_default()));

        let mut lane = Lane::First;
        let mut last_error = Error::Closed;
        loop {
            match contest.next(inner.now(), inner.random_byte()?) {
                Step::Attempt { after } => {
                    inner.sleep(after).await;

                    let spent = contest.spent_requests();
                    let left =
                        options.clone().after(inner.runtime.steady().saturating_sub(begun_at));
                    let slot = self.admit(lane, &name, &left, begin_by).await?;
                    lane = Lane::Retry;

                    let sent_at = inner.runtime.steady();
                    let for_claim = options.for_claim(keep.ttl, Duration::ZERO, Duration::MAX);
                    let claim = self.start_in(slot, name.clone(), &for_claim, spent).await;
                    let guard = match claim {
                        Ok(claim) => self.prolong(claim, &options, &mut contest).await,
                        // The nodes may have forgotten another replica's run by now.
                        Err(error @ Error::DeadlineExceeded { .. }) => return Err(error),
                        Err(error) => Err(error),
                    };

                    match guard {
                        Ok(guard) => return Ok(Outcome::Ran(guard)),
                        Err(error) => last_error = error,
                    }
                    contest.handle_postponement(inner.postponement(sent_at));
                    contest.handle_failure(inner.now(), last_error.failure());
                }
                Step::Look { after, nodes } => {
                    inner.sleep(after).await;
                    let timeout = contest.read_timeout(inner.now());
                    let is_enough =
                        |node, seen: &Sighting| contest.handle_sighting(inner.now(), node, seen);
                    self.read_state(&name, nodes, timeout, is_enough).await?;
                }
                Step::Done => return Ok(Outcome::DoneElsewhere),
                Step::Running => return Ok(Outcome::RunningElsewhere),
                Step::Blocked(obstacle) => {
                    let retry_after = contest.retry_after(inner.now(), obstacle);
                    return Err(last_error.blocked(name, obstacle, retry_after));
                }
                Step::Fail if extra.is_none() && contest.spent_requests() == MAX_REQUESTS => {
                    return Err(last_error.with_spent_budget());
                }
                Step::Fail => return Err(last_error),
            }
        }
    }

    /// Extends a *claim*, the short-lived lock that an attempt acquires, into a lock with these
    /// options. Retries a failed extension until the claim has only `LAST_EXTENSION` left, and then
    /// releases the claim.
    async fn prolong(
        &self,
        claim: Guard,
        options: &Options,
        contest: &mut Contest,
    ) -> Result<Guard, Error> {
        if options.ttl < once::MIN_KEEP {
            return Ok(claim);
        }

        let (guard, token) = claim.with_config(self.inner.config(options)?)?;
        while let Err(error) = guard.extend().await {
            contest.handle_failed_extension(token);
            if guard.remaining() <= once::LAST_EXTENSION {
                return Err(guard.fail(error.not_prolonged()).await);
            }
            self.inner.sleep(once::PAUSE).await;
        }
        Ok(guard)
    }

    /// Reads a lock on these nodes, until `is_enough` returns true or every node has replied or
    /// timed out.
    async fn read_state(
        &self,
        name: &Resources,
        nodes: NodeSet,
        timeout: Duration,
        mut is_enough: impl FnMut(NodeId, &Sighting) -> bool,
    ) -> Result<(), Error> {
        let target = self.inner.target(name)?;
        let read = async |node: NodeId| {
            (node, self.inner.inspect_node(timeout, node.index(), &target).await)
        };
        let mut replies: FuturesUnordered<_> = nodes.iter().map(read).collect();

        while let Some((node, reply)) = replies.next().await {
            if reply.is_ok_and(|sighting| is_enough(node, &sighting)) {
                break;
            }
        }
        Ok(())
    }
}
