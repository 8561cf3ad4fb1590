//! Runs a job once, although many replicas of a program start it.

use std::cell::RefCell;
use std::fmt;
use std::rc::Rc;

use redlatch_core::NodeId;
use redlatch_core::internal::inspection::Sighting;
use redlatch_core::internal::load::{Lane, Link};
use redlatch_core::internal::recipes::once::{Contest, Terms};
use redlatch_core::internal::settings::ASK_TIMEOUT;
use redlatch_types::{Error, Options, Outcome, Resources, Votes};

use super::queries;
use crate::client::host::Host;
use crate::client::{Guard, Inner, LeaseView, Redlatch};
use crate::driver::Driver;
use crate::nodes::NodeError;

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
        let guard = match self.compete(name, &keep, needs_life).await {
            Ok(guard) => guard,
            Err(error) => return Ok(error.into_outcome()?),
        };

        let (guard, result) = guard.run(work).await?;
        match result {
            Ok(output) => {
                self.inner.finish(guard.mark_done(keep.ttl)).await.transpose()?;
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
    /// [`Error::NoQuorum`] if too few nodes reply to tell, and [`Error::Invalid`] if the names
    /// cannot be locked.
    pub async fn is_done(&self, job: &str, run: impl fmt::Display) -> Result<bool, Error> {
        let inner = &self.inner;
        inner.check_runtime()?;
        let resources = Resources::of_run(job, run);
        let target = inner.target(&resources)?;

        let mut contest = Contest::observing(inner.now(), inner.quorum);
        let mut errors = vec![None; inner.nodes.len()];
        let is_enough = |node: NodeId, result: Result<Sighting, NodeError>| {
            match result {
                Ok(sighting) => _ = contest.handle_sighting(inner.now(), node, &sighting),
                Err(error) => errors[node.index()] = Some(error.to_string()),
            }
            contest.is_done().is_some()
        };
        queries::read_key(inner, &target, inner.quorum.nodes(), ASK_TIMEOUT, is_enough).await;

        contest.is_done().ok_or_else(|| {
            let names = inner.nodes.iter().map(|node| node.name.clone());
            Error::NoQuorum { resources, votes: Votes::of_reads(names.zip(errors)) }
        })
    }

    /// Competes with other clients for the lock `name`, which stands for one run of a job.
    async fn compete(
        &self,
        name: Resources,
        keep: &Options,
        needs_life: bool,
    ) -> Result<Guard, Error> {
        let Inner { defaults, dialect, is_http, is_metered, link, batch, runtime, .. } =
            &*self.inner;
        let terms = keep.to_terms(needs_life);
        let extra =
            self.inner.extra_requests(terms.wait.unwrap_or(Options::WAIT), &self.options(keep));
        let terms = Terms {
            is_http: *is_http,
            is_metered: *is_metered,
            extra_requests: extra.unwrap_or(0),
            ..terms
        };
        let options = keep.clone().for_run(defaults, *dialect, terms)?;

        let since = self.inner.now();
        let prepare = |driver: &Rc<Driver<Host>>| {
            if *is_metered && *link == Link::Pipelines {
                let batch = batch.current(|| (runtime.mark_invocation(), RefCell::default()));
                driver.host.batch.get_or_init(|| batch).borrow_mut().push(Rc::downgrade(driver));
            }
            driver.host.send_query.get_or_init(|| queries::send);
            driver.session().compete(since, terms);
        };
        let slot = self.admit(Lane::First, &name, &options).await?;
        let (_, granted) = self.send_acquire(slot, name, &options, 0, &prepare).await?;
        granted.await
    }
}
