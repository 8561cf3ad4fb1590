//! The parameters of a lock.

use core::fmt;
use core::time::Duration;

use crate::lease::{Drift, Ttl};
use crate::quorum::Quorum;
use crate::renewal::{Heartbeats, Renewal};
use crate::retry::Retry;
use crate::time::nanos;

/// The parameters of a lock. They are validated, so every `Config` allows a grant.
///
/// ```
/// use core::time::Duration;
/// use redlatch_core::{Config, Quorum, Renewal, Retry, Ttl};
///
/// let config = Config::new(Quorum::of(5)?, Ttl::new(Duration::from_secs(30))?)?
///     .with_retry(Retry::within(Duration::from_secs(10)))
///     .with_renewal(Renewal::up_to(Duration::from_hours(1)));
/// assert_eq!(config.validity(), Duration::from_millis(29_698));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Config {
    quorum: Quorum,
    ttl: Ttl,
    drift: Drift,
    retry: Retry,
    renewal: Option<Renewal>,
    node_timeout_nanos: u64,
    min_validity_nanos: u64,
    /// Extra time that an extension adds to the keys' ttl on the nodes. It does not count towards
    /// the lease's validity. It is 0 except for the lock of a job that runs once: see
    /// `recipes::once::winner` for the reason.
    surplus_ms: u32,
    /// Set only for the winner of a job that runs once.
    heartbeats: Option<Heartbeats>,
    /// How long after its postponement an attempt may be repeated (R23). It is `u32::MAX` except
    /// for a job that runs once: see `recipes::once::winner` for the reason.
    max_postponement_ms: u32,
    is_shared: bool,
    /// See [`Self::running_work`].
    runs_work: bool,
    /// Set by `settings::for_work`.
    reports_long_hold: bool,
}

impl Config {
    /// Creates the parameters of a lock on `quorum` whose keys live for `ttl`.
    ///
    /// The defaults are one attempt, no renewal, the default drift, and a node timeout of a tenth
    /// of the ttl (50 ms to 500 ms).
    ///
    /// # Errors
    /// [`ConfigError::TtlTooShort`] if the ttl does not exceed the drift margin.
    pub fn new(quorum: Quorum, ttl: Ttl) -> Result<Self, ConfigError> {
        const LEAST: u64 = nanos(Duration::from_millis(50));
        const MOST: u64 = nanos(Duration::from_millis(500));
        Self {
            quorum,
            ttl,
            drift: Drift::DEFAULT,
            retry: Retry::never(),
            renewal: None,
            node_timeout_nanos: (nanos(ttl.as_duration()) / 10).clamp(LEAST, MOST),
            min_validity_nanos: 0,
            surplus_ms: 0,
            heartbeats: None,
            max_postponement_ms: u32::MAX,
            is_shared: false,
            runs_work: false,
            reports_long_hold: false,
        }
        .checked()
    }

    /// Promises that the driver calls [`release`](crate::Session::release) when the lock's work has
    /// stopped, even after a loss.
    ///
    /// A lock that a majority has rejected then keeps its other keys until that call, because they
    /// may still keep a rival out. Without the promise, it keeps them for at most 6 s (R23).
    #[must_use]
    pub const fn running_work(self) -> Self {
        Self { runs_work: true, ..self }
    }

    /// Makes this a reader's lock, which is shared with other readers (R19).
    #[must_use]
    pub const fn shared(self) -> Self {
        Self { is_shared: true, ..self }
    }

    /// Returns `true` for a reader's lock.
    #[must_use]
    pub const fn is_shared(&self) -> bool {
        self.is_shared
    }

    /// Sets the allowance for clock drift.
    ///
    /// # Errors
    /// [`ConfigError::TtlTooShort`] if the ttl does not exceed the drift plus the minimum validity.
    pub fn with_drift(self, drift: Drift) -> Result<Self, ConfigError> {
        Self { drift, ..self }.checked()
    }

    /// Grants a lock only if it is then valid for longer than `min_validity` (R2).
    ///
    /// # Errors
    /// [`ConfigError::TtlTooShort`] if the ttl does not exceed the drift plus the minimum validity.
    pub fn with_min_validity(self, min_validity: Duration) -> Result<Self, ConfigError> {
        Self { min_validity_nanos: nanos(min_validity), ..self }.checked()
    }

    /// Sets how long a node may be silent while a command of any kind waits for its reply (R9).
    /// Unless the driver reports [progress](crate::Session::note_progress), that is the command's
    /// whole time.
    ///
    /// # Errors
    /// [`ConfigError::NodeTimeoutZero`] if the timeout is zero.
    pub fn with_node_timeout(self, node_timeout: Duration) -> Result<Self, ConfigError> {
        Self { node_timeout_nanos: nanos(node_timeout), ..self }.checked()
    }

    /// Sets the retry policy.
    #[must_use]
    pub const fn with_retry(self, retry: Retry) -> Self {
        Self { retry, ..self }
    }

    /// Enables automatic renewal.
    #[must_use]
    pub const fn with_renewal(self, renewal: Renewal) -> Self {
        Self { renewal: Some(renewal), ..self }
    }

    /// Returns the quorum, which has the number of nodes.
    #[must_use]
    pub const fn quorum(&self) -> Quorum {
        self.quorum
    }

    /// Returns the ttl of the lock's keys.
    #[must_use]
    pub const fn ttl(&self) -> Ttl {
        self.ttl
    }

    /// Returns the allowance for clock drift.
    #[must_use]
    pub const fn drift(&self) -> Drift {
        self.drift
    }

    /// Returns the retry policy.
    #[must_use]
    pub const fn retry(&self) -> Retry {
        self.retry
    }

    /// Returns the automatic renewal, if it is enabled.
    #[must_use]
    pub const fn renewal(&self) -> Option<Renewal> {
        self.renewal
    }

    /// Returns how long a node may be silent while a command waits for its reply.
    #[must_use]
    pub const fn node_timeout(&self) -> Duration {
        Duration::from_nanos(self.node_timeout_nanos)
    }

    /// Returns the minimum validity with which a lock is granted.
    #[must_use]
    pub const fn min_validity(&self) -> Duration {
        Duration::from_nanos(self.min_validity_nanos)
    }

    /// Returns how long a node's promise may be relied on: the ttl minus the drift margin.
    #[must_use]
    pub const fn validity(&self) -> Duration {
        self.drift.validity(self.ttl)
    }

    /// Replaces the ttl, and sets the minimum validity to zero. This does not validate the result,
    /// so the caller must check that the ttl exceeds the drift margin.
    pub(crate) const fn with_short_ttl(self, ttl: Ttl) -> Self {
        Self { ttl, min_validity_nanos: 0, ..self }
    }

    pub(crate) const fn with_surplus(self, surplus_ms: u32) -> Self {
        Self { surplus_ms, ..self }
    }

    pub(crate) const fn with_heartbeats(self, heartbeats: Heartbeats) -> Self {
        Self { heartbeats: Some(heartbeats), ..self }
    }

    pub(crate) const fn heartbeats(&self) -> Option<Heartbeats> {
        self.heartbeats
    }

    pub(crate) const fn runs_work(&self) -> bool {
        self.runs_work
    }

    pub(crate) fn with_max_postponement(self, max: Duration) -> Self {
        Self {
            max_postponement_ms: (nanos(max) / 1_000_000).try_into().unwrap_or(u32::MAX),
            ..self
        }
    }

    pub(crate) const fn max_postponement_nanos(&self) -> u64 {
        self.max_postponement_ms as u64 * 1_000_000
    }

    pub(crate) const fn reporting_long_hold(self) -> Self {
        Self { reports_long_hold: true, ..self }
    }

    pub(crate) const fn reports_long_hold(&self) -> bool {
        self.reports_long_hold
    }

    /// Returns the ttl that is sent to the nodes for an extension by `ttl`.
    pub(crate) fn key_ttl(&self, ttl: Ttl) -> Ttl {
        Ttl::from_millis(ttl.millis() + u64::from(self.surplus_ms)).unwrap_or(ttl)
    }

    /// Returns how long an attempt may take. A later grant would leave less than the minimum
    /// validity (R2).
    pub(crate) const fn grant_limit_nanos(&self) -> u64 {
        self.validity_nanos().saturating_sub(self.min_validity_nanos)
    }

    pub(crate) const fn validity_nanos(&self) -> u64 {
        self.drift.validity_nanos(self.ttl)
    }

    pub(crate) const fn node_timeout_nanos(&self) -> u64 {
        self.node_timeout_nanos
    }

    fn checked(self) -> Result<Self, ConfigError> {
        if self.node_timeout_nanos == 0 {
            return Err(ConfigError::NodeTimeoutZero);
        }
        if self.validity_nanos() <= self.min_validity_nanos {
            return Err(ConfigError::TtlTooShort {
                ttl: self.ttl,
                margin: self.drift.margin(self.ttl),
                min_validity: self.min_validity(),
            });
        }
        Ok(self)
    }
}

/// No lock could be granted with these parameters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ConfigError {
    /// The ttl leaves too little validity.
    TtlTooShort {
        /// The requested ttl.
        ttl: Ttl,
        /// The allowance for drift.
        margin: Duration,
        /// The minimum validity of a grant.
        min_validity: Duration,
    },
    /// The node timeout is zero, so no node could reply in time.
    NodeTimeoutZero,
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TtlTooShort { ttl, margin, min_validity } => write!(
                f,
                "a ttl of {:?} leaves no validity: clock drift takes {margin:?} and a grant must \
                 leave more than {min_validity:?}; ask for a longer ttl",
                ttl.as_duration()
            ),
            Self::NodeTimeoutZero => {
                f.write_str("the node timeout is zero; nodes need time to answer")
            }
        }
    }
}

impl core::error::Error for ConfigError {}
