//! Options for locking.

use std::num::NonZeroU32;
use std::time::Duration;

use redlatch_core::internal::recipes::once::{self, Terms};
use redlatch_core::internal::recipes::{NOT_SHARED, lead};
use redlatch_core::internal::settings;
use redlatch_core::wire::Dialect;
use redlatch_core::{Config, Drift, Quorum, Retry, Ttl};

use crate::error::Error;

/// Options for acquiring a lock. A [`Duration`] converts to options with that ttl and the defaults
/// for everything else.
///
/// ```
/// # use redlatch_types::Options;
/// # use std::time::Duration;
/// let options = Options::new(Duration::from_secs(30))
///     .wait(Duration::from_secs(5))
///     .renew_up_to(Duration::from_hours(1));
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The ttl as the caller gave it, so possibly out of range.
    #[doc(hidden)]
    pub ttl: Duration,
    wait: Option<Duration>,
    first_attempt: FirstAttempt,
    max_attempts: Option<NonZeroU32>,
    delays: Option<(Duration, Duration)>,
    node_timeout: Option<Duration>,
    min_validity: Option<Duration>,
    drift: Option<Drift>,
    renewal: Option<Renew>,
    recover_after: Option<Duration>,
    has_fence: Option<bool>,
    is_shared: bool,
    purpose: Purpose,
    runs_work: bool,
}

/// How long a lock is renewed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Renew {
    UpTo(Duration),
    /// For as long as the work runs, because the application has set no limit.
    ForWork,
}

/// Whether a lock is used on its own, or as a step of `once` or of a semaphore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    Lock,
    Job(Terms),
    /// A semaphore call searches for a permit with several acquires, and this is one of them.
    /// `waited` is how long the call has waited so far.
    Search {
        waited: Duration,
    },
}

/// How the wait and split votes affect the first attempt of an acquire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FirstAttempt {
    /// The attempt gets its full time, even if the wait is shorter.
    Complete,
    /// The attempt is cut short when the wait is over.
    WithinWait,
    /// The attempt gets its full time, and is not retried after a split vote.
    Only,
}

impl Options {
    /// The default for [`wait`](Self::wait): 10 s.
    pub const WAIT: Duration = settings::WAIT;

    /// Creates options with a ttl of 1 ms to 100 years, in whole milliseconds.
    ///
    /// The lock expires after the ttl unless it is renewed, so that it becomes free when its holder
    /// crashes. To outlast a Redis failover, use three times the failover's duration, such as 2
    /// min.
    #[must_use]
    pub const fn new(ttl: Duration) -> Self {
        Self {
            ttl,
            wait: None,
            first_attempt: FirstAttempt::Complete,
            max_attempts: None,
            delays: None,
            node_timeout: None,
            min_validity: None,
            drift: None,
            renewal: None,
            recover_after: None,
            has_fence: None,
            is_shared: false,
            purpose: Purpose::Lock,
            runs_work: false,
        }
    }

    /// Waits for at most `wait` if another client holds the lock. Default: 10 s. With zero, the
    /// call does not wait for a holder. It may still retry a few times, for example after a split
    /// vote.
    #[must_use]
    pub const fn wait(self, wait: Duration) -> Self {
        Self { wait: Some(wait), ..self }
    }

    /// Limits the call to `max_attempts` attempts, within the wait. Default: no limit. The call may
    /// make a few extra attempts, for example after a split vote.
    #[must_use]
    pub const fn max_attempts(self, max_attempts: NonZeroU32) -> Self {
        Self { max_attempts: Some(max_attempts), ..self }
    }

    /// Sets the limits of the randomized backoff between attempts, which grows from `min` to `max`.
    /// Default: 10 ms and 200 ms.
    ///
    /// Clients that wait in the nodes' queues are notified, and poll less often.
    #[must_use]
    pub const fn retry_delay(self, min: Duration, max: Duration) -> Self {
        Self { delays: Some((min, max)), ..self }
    }

    /// Sets how long a node may be silent while a command waits for its reply. Default: a tenth of
    /// the ttl, clamped to between 50 ms and 500 ms.
    ///
    /// A node that works off the client's earlier commands is not silent. Where replies have no
    /// order, as over HTTP or in a pool, this is the whole time that a command may take.
    ///
    /// Over HTTP and in Workers, nodes get a third of the ttl, but at most 1.5 s. Slow nodes cause
    /// no delay as long as a majority replies.
    #[must_use]
    pub const fn node_timeout(self, node_timeout: Duration) -> Self {
        Self { node_timeout: Some(node_timeout), ..self }
    }

    /// Acquires the lock only if it is then valid for longer than `min_validity`. Default: zero.
    #[must_use]
    pub const fn min_validity(self, min_validity: Duration) -> Self {
        Self { min_validity: Some(min_validity), ..self }
    }

    /// Sets the allowance for clocks that run at different rates. Default: 1 % of the ttl.
    #[must_use]
    pub const fn drift(self, drift: Drift) -> Self {
        Self { drift: Some(drift), ..self }
    }

    /// Renews the lock automatically until it has been held for `max_hold`, counted from when it
    /// was acquired or adopted. Then the lock is lost.
    ///
    /// Without this option, a guard is not renewed. A call that runs your work, such as
    /// `Redlatch::using`, renews for as long as the work runs, and logs a warning after an hour.
    /// `Duration::MAX` renews without that warning.
    #[must_use]
    pub const fn renew_up_to(self, max_hold: Duration) -> Self {
        Self { renewal: Some(Renew::UpTo(max_hold)), ..self }
    }

    /// Lets `Redlatch::once` run a job again this long after its client has died, instead of after
    /// `keep`.
    ///
    /// `time` must be at least 10 s, and at most the restart guard; `keep` may then be longer than
    /// the guard. Other calls reject this option.
    #[must_use]
    pub const fn recover_after(self, time: Duration) -> Self {
        Self { recover_after: Some(time), ..self }
    }

    /// Acquires the lock with a fence, even if the client's defaults disable fencing.
    #[must_use]
    pub const fn with_fence(self) -> Self {
        Self { has_fence: Some(true), ..self }
    }

    /// Acquires the lock without a fence, which is a little faster.
    #[must_use]
    pub const fn without_fence(self) -> Self {
        Self { has_fence: Some(false), ..self }
    }

    /// Shares the lock on one resource with other readers, and excludes writers. To write, release
    /// the lock and acquire it again without this option.
    ///
    /// A reader's fence is below the fence of every later writer. While the nodes keep their data,
    /// it is at least the last writer's fence. So if the data that you read has a higher fence than
    /// your lock, a later writer may have changed it since you acquired the lock.
    #[must_use]
    pub const fn shared(self) -> Self {
        Self { is_shared: true, ..self }
    }

    /// Sets another ttl.
    #[must_use]
    pub const fn ttl(self, ttl: Duration) -> Self {
        Self { ttl, ..self }
    }

    fn retry(&self) -> Retry {
        let mut retry = match (self.max_wait(), self.max_attempts) {
            (Duration::ZERO, _) => Retry::never(),
            (wait, None) => Retry::within(wait),
            (wait, Some(attempts)) => Retry::within(wait).with_max_attempts(attempts),
        };

        if let Some((min, max)) = self.delays {
            retry = retry.with_delays(min, max);
        }
        let is_counted = self.max_attempts.is_some_and(|attempts| attempts < NonZeroU32::MAX);
        let is_exact = is_counted && self.has_delays() && self.can_wait();
        if is_exact {
            retry = retry.exactly();
        }

        match self.first_attempt {
            FirstAttempt::Complete => retry,
            FirstAttempt::WithinWait => retry.ending_in_time(),
            FirstAttempt::Only => retry.with_free_attempts(0),
        }
    }
}

/// For Redlatch's own drivers.
#[doc(hidden)]
impl Options {
    pub const fn is_shared(&self) -> bool {
        self.is_shared
    }

    /// Rejects shared options, for calls such as a semaphore's, where a shared lock would let every
    /// client in.
    pub fn exclusive(self) -> Result<Self, Error> {
        if self.is_shared { Err(Error::refused(NOT_SHARED)) } else { Ok(self) }
    }

    /// Returns `true` if the lock gets a fence.
    pub const fn has_fence(&self) -> bool {
        !matches!(self.has_fence, Some(false))
    }

    /// Returns `true` if this acquire is a step in a semaphore's search for a permit. Metrics omit
    /// such an acquire, because the application may never see it.
    pub fn is_internal(&self) -> bool {
        matches!(self.purpose, Purpose::Search { .. })
    }

    /// Returns how long a semaphore call had waited before this acquire. Zero for any other
    /// acquire.
    pub const fn waited(&self) -> Duration {
        if let Purpose::Search { waited } = self.purpose { waited } else { Duration::ZERO }
    }

    /// Checks that these options can be the defaults of a client: they must not set a ttl or
    /// `shared`.
    pub fn for_defaults(self) -> Result<Self, Error> {
        if self.is_shared || !self.ttl.is_zero() {
            return Err(Error::refused(
                "`shared` and the ttl have no default; set them for a call",
            ));
        }
        Ok(self)
    }

    /// Takes each option that is not set from the `defaults` of the client.
    pub fn or(self, defaults: &Self) -> Self {
        // If the call sets its own wait, ignore the default `max_attempts`, which could end the
        // call before that wait is over.
        let default_attempts = if self.wait.is_none() { defaults.max_attempts } else { None };

        Self {
            wait: self.wait.or(defaults.wait),
            max_attempts: self.max_attempts.or(default_attempts),
            delays: self.delays.or(defaults.delays),
            node_timeout: self.node_timeout.or(defaults.node_timeout),
            min_validity: self.min_validity.or(defaults.min_validity),
            drift: self.drift.or(defaults.drift),
            renewal: self.renewal.or(defaults.renewal),
            has_fence: self.has_fence.or(defaults.has_fence),
            ..self
        }
    }

    /// Returns `true` if the call may wait for a holder: the wait is not zero, and `max_attempts`
    /// is not 1.
    pub fn can_wait(&self) -> bool {
        self.max_attempts != Some(NonZeroU32::MIN) && self.wait != Some(Duration::ZERO)
    }

    /// Returns the maximum number of attempts, if the application has set it.
    pub const fn attempts(&self) -> Option<NonZeroU32> {
        self.max_attempts
    }

    /// Returns `true` if the application has set delays between attempts that differ from the
    /// defaults.
    pub fn has_delays(&self) -> bool {
        self.delays.is_some_and(|delays| delays != (Retry::MIN_DELAY, Retry::MAX_DELAY))
    }

    /// Returns the shortest delay between attempts, or `None` unless the delays [differ from the
    /// defaults](Self::has_delays).
    pub fn min_delay(&self) -> Option<Duration> {
        self.delays.filter(|_| self.has_delays()).map(|(min, _)| min)
    }

    /// Limits the call to one attempt, not counting extra attempts such as those after a split
    /// vote.
    pub fn once(self) -> Self {
        Self { wait: None, max_attempts: Some(NonZeroU32::MIN), ..self }
    }

    /// Returns the wait, or the default wait.
    pub fn max_wait(&self) -> Duration {
        self.wait.unwrap_or(Self::WAIT)
    }

    /// Sets the wait if the application has not.
    pub fn waits_by_default(self, wait: Duration) -> Self {
        Self { wait: self.wait.or(Some(wait)), ..self }
    }

    /// Sets the node timeout if the application has not.
    pub fn node_timeout_by_default(self, node_timeout: Duration) -> Self {
        Self { node_timeout: self.node_timeout.or(Some(node_timeout)), ..self }
    }

    /// Renews the lock for as long as its work runs, unless the application has set a limit. The
    /// caller must release it when the work has stopped, even after a loss.
    pub fn for_work(self) -> Self {
        Self { renewal: self.renewal.or(Some(Renew::ForWork)), runs_work: true, ..self }
    }

    /// Returns what a call of `once` with these options asks of its run. `self.ttl` is taken as
    /// `keep`. The wait is zero if the options allow only one attempt.
    pub fn to_terms(&self, needs_life: bool) -> Terms {
        let wait = if self.can_wait() { self.wait } else { Some(Duration::ZERO) };
        Terms { keep: self.ttl, wait, needs_life, ..Terms::default() }
    }

    /// Returns the options for the lock of a job's run, which has these `terms`.
    pub fn for_run(self, defaults: &Self, dialect: Dialect, terms: Terms) -> Result<Self, Error> {
        let options = self.waits_by_default(Duration::ZERO).for_work();
        once::check_settings(options.ttl, options.max_wait(), options.is_shared)
            .map_err(Error::refused)?;

        let recover_after = options.recover_after.or(defaults.recover_after);
        let ttl = once::lock_ttl(options.ttl, recover_after, settings::restart_guard(dialect))
            .map_err(Error::refused)?;
        let purpose = Purpose::Job(terms);
        Ok(Self { ttl, purpose, recover_after: None, ..options.or(defaults).once() })
    }

    /// Returns the terms of a job, or `None` for any other lock.
    pub const fn terms(&self) -> Option<Terms> {
        if let Purpose::Job(terms) = self.purpose { Some(terms) } else { None }
    }

    /// Returns the options for a candidate in a leader election. A leader is meant to keep its
    /// lock, so a long hold is not worth a warning.
    pub fn for_term(self) -> Self {
        let renewal = self.renewal.or(Some(Renew::UpTo(Duration::MAX)));
        Self { renewal, runs_work: true, ..self.wait(lead::CAMPAIGN) }
    }

    /// Returns the options for a semaphore call.
    ///
    /// The call makes attempts on several locks, one for each permit. So `max_attempts` is replaced
    /// by a limit on the wait: the time that so many attempts would take on one lock.
    pub fn for_permit(self, is_http: bool) -> Result<Self, Error> {
        // Over HTTP, attempts are spread over the whole wait by default, so `max_attempts` should
        // not shorten the wait unless it is 1. Assuming an unlimited delay has that effect.
        let usual = if is_http { Duration::MAX } else { Retry::MAX_DELAY };
        let delay = self.delays.map_or(usual, |(_, max)| max);
        let limit =
            self.max_attempts.map_or(Duration::MAX, |it| delay.saturating_mul(it.get() - 1));
        Self { wait: Some(self.max_wait().min(limit)), max_attempts: None, ..self }.exclusive()
    }

    /// Returns the options for a further acquire of a semaphore call. `waited` is how long the call
    /// has waited for a permit so far.
    pub fn for_search(&self, waited: Duration) -> Self {
        Self { purpose: Purpose::Search { waited }, ..self.clone() }
    }

    /// Makes one attempt on a permit.
    ///
    /// If the call can wait, the attempt is not retried after a split vote, so that the call moves
    /// on to other permits. With such retries, two calls could keep splitting the vote on one
    /// permit for seconds while a node hangs.
    pub fn for_try(self) -> Self {
        let first_attempt = if self.can_wait() { FirstAttempt::Only } else { self.first_attempt };
        Self { first_attempt, ..self.once() }
    }

    /// Ends all attempts within `left`, including the first attempt.
    pub fn within(self, left: Duration) -> Self {
        Self { wait: Some(left), first_attempt: FirstAttempt::WithinWait, ..self }
    }

    /// Returns the time limit that [`within`](Self::within) has set for all attempts, including the
    /// first. `None` if the first attempt gets its full time.
    pub fn deadline(&self) -> Option<Duration> {
        if self.first_attempt == FirstAttempt::WithinWait { self.wait } else { None }
    }

    /// Subtracts from the wait the time that an acquire has already `waited` inside the client.
    pub fn after(self, waited: Duration) -> Self {
        // Don't let a nonzero wait drop below 1 ns. A wait of zero would mean one attempt without a
        // deadline.
        let least = self.max_wait().min(Duration::from_nanos(1));
        Self { wait: Some(self.max_wait().saturating_sub(waited).max(least)), ..self }
    }

    /// Builds the core's [`Config`] from these options.
    pub fn config(&self, quorum: Quorum) -> Result<Config, Error> {
        if self.recover_after.is_some() {
            return Err(Error::refused(
                "`recover_after` is an option of `once`; a lock has its ttl",
            ));
        }

        let mut config = Config::new(quorum, Ttl::new(self.ttl)?)?
            .with_drift(self.drift.unwrap_or(Drift::DEFAULT))?
            .with_min_validity(self.min_validity.unwrap_or_default())?
            .with_retry(self.retry());
        if let Some(node_timeout) = self.node_timeout {
            config = config.with_node_timeout(node_timeout)?;
        }

        config = match self.renewal {
            Some(Renew::UpTo(max_hold)) => {
                config.with_renewal(settings::renewal(max_hold).map_err(Error::refused)?)
            }
            Some(Renew::ForWork) => settings::for_work(config),
            None => config,
        };

        if self.runs_work {
            config = config.running_work();
        }
        Ok(if self.is_shared { config.shared() } else { config })
    }
}

impl From<Duration> for Options {
    fn from(ttl: Duration) -> Self {
        Self::new(ttl)
    }
}

impl From<&Self> for Options {
    fn from(options: &Self) -> Self {
        options.clone()
    }
}
