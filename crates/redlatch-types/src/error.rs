//! The error type.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use redlatch_core::internal::connecting::TwoDatabases;
use redlatch_core::internal::inspection::{FOREIGN_TEXT, QUARANTINE_TEXT, RECORD_TEXT};
use redlatch_core::internal::load::OVERLOADED;
use redlatch_core::internal::recipes::once::{RUNS_AGAIN_IN, Verdict};
use redlatch_core::internal::recipes::{Failure, is_suspension};
use redlatch_core::internal::restarts::{VETO_ADVICE, VETO_TEXT};
use redlatch_core::wire::{KeysError, WireError};
use redlatch_core::{Cause, ConfigError, Loss, Obstacle, ProposalError, QuorumError, TtlError};

use crate::Outcome;
use crate::holder::Holder;
use crate::human::Human;
use crate::resources::Resources;
use crate::votes::{Vote, Votes};

/// The error of every operation on a lock.
///
/// Where it applies, `Display` names the lock, lists the nodes that did not accept, and says what
/// to do. It never shows credentials or lock tokens. `Debug` prints the variant and then the same
/// text, so that an error that `main` returns is readable too.
///
/// ```
/// # use redlatch_types::Error;
/// /// Gives `None` if another client has the lock.
/// fn unless_held<Guard>(result: Result<Guard, Error>) -> Result<Option<Guard>, Error> {
///     match result {
///         Err(Error::Contended { .. }) => Ok(None),
///         result => result.map(Some),
///     }
/// }
/// ```
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Error {
    /// Another client holds the lock, or several clients tried to acquire it concurrently and none
    /// got a majority. If the key holds other data instead, the message says so.
    ///
    /// A majority of the nodes has voted, so this is not an outage.
    Contended {
        /// The resources that were to be locked.
        resources: Resources,
        /// The time after which the lock may be free, unless it is renewed. `None` if the nodes did
        /// not report it.
        retry_after: Option<Duration>,
        /// The holder of the lock. The nodes are queried for it only if the caller was willing to
        /// wait.
        holder: Option<Holder>,
        /// The replies to the last attempt.
        votes: Votes,
    },
    /// Too many nodes did not reply, or replied with an error.
    NoQuorum {
        /// The resources that were to be locked.
        resources: Resources,
        /// The replies to the last attempt.
        votes: Votes,
    },
    /// The ttl elapsed before enough nodes accepted.
    TooLate {
        /// The resources that were to be locked.
        resources: Resources,
        /// The replies to the last attempt.
        votes: Votes,
    },
    /// Too few nodes vote, because some are new, or may have forgotten locks.
    Quarantined {
        /// The resources that were to be locked.
        resources: Resources,
        /// The time until the first of these nodes votes again.
        remaining: Duration,
        /// The replies to the last attempt.
        votes: Votes,
    },
    /// The caller's own deadline passed during an attempt, or before the first attempt. A wait that
    /// ends during an outage fails as [`Error::NoQuorum`] instead.
    DeadlineExceeded {
        /// The resources that were to be locked.
        resources: Resources,
        /// The replies to the last attempt, if there was an attempt.
        votes: Option<Votes>,
    },
    /// The lock is not held any more, and another client may hold it.
    Lost {
        /// The resources that were locked.
        resources: Resources,
        /// Why the lock was lost.
        loss: Loss,
    },
    /// Too few nodes extended the lock. It is still held for `remaining`, and the extension is
    /// retried. Nodes that accept a retry late can keep the lock held for longer than that, so
    /// release it instead of waiting for it to expire.
    AtRisk {
        /// The locked resources.
        resources: Resources,
        /// How long the lock is still held.
        remaining: Duration,
        /// The replies to the extension.
        votes: Votes,
    },
    /// Too few nodes confirmed the release. The lock is not held any more. The release is retried
    /// on the other nodes in the background, and in the worst case the keys expire.
    Unconfirmed {
        /// The resources that were locked.
        resources: Resources,
        /// The time until the last key expires.
        expires_in: Duration,
        /// The replies to the release.
        votes: Votes,
    },
    /// The key holds something other than a Redlatch lock, so nothing was revoked.
    NotALock {
        /// The resources that were to be revoked.
        resources: Resources,
        /// The content of the key.
        found: Found,
    },
    /// The job of a `once` call was not started, and is not known to be done or to have a living
    /// winner.
    #[non_exhaustive]
    Blocked {
        /// The name of the lock for this run of the job.
        resources: Resources,
        /// The reason why the job was not started.
        obstacle: Obstacle,
        /// For [`Obstacle::NoSignOfLife`], the time until the winner's lock expires, unless it is
        /// renewed. The job may then run again.
        retry_after: Option<Duration>,
        /// The replies to the last attempt.
        votes: Votes,
    },
    /// This call could not start in time, because too many other calls were in flight.
    #[non_exhaustive]
    Overloaded {
        /// The resources that were to be locked.
        resources: Resources,
    },
    /// The client was closed by `Redlatch::shutdown`.
    Closed,
    /// An argument or an option is invalid. Nothing was sent to the nodes.
    Invalid(InvalidInput),
    /// The system cannot provide a thread or random bytes for the client, or its wall clock is not
    /// set.
    System(String),
}

/// Invalid input, for which a retry can never succeed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum InvalidInput {
    /// There are no nodes, or too many.
    Nodes(QuorumError),
    /// The address of a node is invalid.
    Address {
        /// The index of the node, from 0.
        index: usize,
        /// Why the address is invalid. The text contains no credentials.
        reason: String,
    },
    /// The address of edge Rust's `Tcp` names two different databases.
    TwoDatabases {
        /// The database to keep: the first in the query, or else the one in the path.
        keep: u32,
    },
    /// Two nodes have the same address or name.
    DuplicateNode {
        /// The address or name that appears twice.
        name: Arc<str>,
    },
    /// The nodes with these names turn out to be one server.
    SameServer(Arc<str>, Arc<str>),
    /// An option is invalid, or options contradict each other. The text says why.
    Options(&'static str),
    /// The ttl is out of range.
    Ttl(TtlError),
    /// No lock could be granted with these options.
    Config(ConfigError),
    /// The resources cannot be locked, or not together.
    Resources(WireError),
}

/// The content of a key that is not a Redlatch lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Found {
    /// A string with an expiry, such as the lock of another library.
    ExpiringText,
    /// Anything else, such as a record of an application.
    Record,
}

impl fmt::Display for Found {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ExpiringText => FOREIGN_TEXT,
            Self::Record => RECORD_TEXT,
        })
    }
}

impl Error {
    /// Returns the replies of the nodes, if anything was sent to them.
    #[must_use]
    pub const fn votes(&self) -> Option<&Votes> {
        match self {
            Self::Contended { votes, .. }
            | Self::NoQuorum { votes, .. }
            | Self::TooLate { votes, .. }
            | Self::Quarantined { votes, .. }
            | Self::AtRisk { votes, .. }
            | Self::Blocked { votes, .. }
            | Self::Unconfirmed { votes, .. } => Some(votes),
            Self::DeadlineExceeded { votes, .. } => votes.as_ref(),
            Self::Lost { .. }
            | Self::NotALock { .. }
            | Self::Overloaded { .. }
            | Self::Closed
            | Self::Invalid(_)
            | Self::System(_) => None,
        }
    }

    /// Returns `true` if another client holds the lock: for [`Error::Contended`], and for
    /// [`Error::DeadlineExceeded`] if a node rejected the attempt and a majority has voted.
    #[must_use]
    pub fn is_contended(&self) -> bool {
        if let Self::DeadlineExceeded { votes: Some(votes), .. } = self {
            return votes.show_contention();
        }
        matches!(self, Self::Contended { .. })
    }

    /// Returns `true` if authentication failures or missing ACL permissions leave fewer than a
    /// majority of usable nodes.
    ///
    /// Unlike an outage, this failure is not transient: it lasts until a setting is changed.
    #[must_use]
    pub fn is_denied(&self) -> bool {
        self.failure() == Failure::Denied
    }

    /// Returns why the lock was lost, if this is [`Error::Lost`].
    #[must_use]
    pub const fn loss(&self) -> Option<Loss> {
        if let Self::Lost { loss, .. } = self { Some(*loss) } else { None }
    }
}

/// For Redlatch's own drivers.
#[doc(hidden)]
impl Error {
    /// Classifies the error of an acquire, so that a recipe (such as a semaphore) can decide
    /// whether to retry.
    #[must_use]
    pub fn failure(&self) -> Failure {
        if matches!(self, Self::Invalid(_) | Self::System(_) | Self::Closed) {
            return Failure::Invalid;
        }

        let suspends = |(_, vote): (&str, &Vote)| {
            let Vote::Failed(error) = vote else { return false };
            is_suspension(error.as_bytes())
        };
        match self.votes() {
            Some(votes) if votes.is_denied && votes.iter().any(suspends) => Failure::Suspended,
            Some(votes) if votes.is_denied => Failure::Denied,
            _ if self.is_contended() => Failure::Contended,
            Some(_) | None => Failure::Outage,
        }
    }

    /// Returns the outcome of a job that was skipped, if that is why its acquire has failed.
    pub fn into_outcome<T>(self) -> Result<Outcome<T>, Self> {
        match self.votes().and_then(|votes| votes.verdict) {
            Some(Verdict::Done) => Ok(Outcome::DoneElsewhere),
            Some(Verdict::Running) => Ok(Outcome::RunningElsewhere),
            Some(Verdict::Blocked(_) | Verdict::Overloaded) | None => Err(self),
        }
    }

    /// Creates the error for an acquire of `resources` that failed with `cause`.
    #[must_use]
    pub fn of(cause: Cause, resources: Resources, votes: Votes) -> Self {
        match cause {
            _ if votes.verdict == Some(Verdict::Overloaded) => Self::Overloaded { resources },
            Cause::Contended { retry_after }
                if let Some(Verdict::Blocked(obstacle)) = votes.verdict =>
            {
                Self::Blocked { resources, obstacle, retry_after, votes }
            }
            Cause::Contended { retry_after } => {
                let holder = Holder::of_content(votes.content);
                Self::Contended { resources, retry_after, holder, votes }
            }
            Cause::NoQuorum => Self::NoQuorum { resources, votes },
            Cause::TooLate => Self::TooLate { resources, votes },
            Cause::Quarantined { remaining } => Self::Quarantined { resources, remaining, votes },
            Cause::DeadlineExceeded => Self::DeadlineExceeded { resources, votes: Some(votes) },
            Cause::Cancelled => Self::Closed,
        }
    }

    /// Creates [`Error::Overloaded`], for a call that could not start because its client had too
    /// many calls in flight.
    #[must_use]
    pub const fn overloaded(resources: Resources) -> Self {
        Self::Overloaded { resources }
    }

    /// Creates the error for a setting that the core has rejected.
    #[must_use]
    pub const fn refused(reason: &'static str) -> Self {
        Self::Invalid(InvalidInput::Options(reason))
    }

    /// Converts the error of one of a semaphore's locks into an error of the semaphore `name`.
    pub fn of_semaphore(mut self, name: &str) -> Self {
        if let Self::Contended { holder, votes, .. } = &mut self {
            *holder = None;
            votes.are_on_permit = true;
        }

        match &mut self {
            Self::Contended { resources, .. }
            | Self::NoQuorum { resources, .. }
            | Self::TooLate { resources, .. }
            | Self::Quarantined { resources, .. }
            | Self::DeadlineExceeded { resources, .. }
            | Self::Lost { resources, .. }
            | Self::AtRisk { resources, .. }
            | Self::Unconfirmed { resources, .. }
            | Self::Blocked { resources, .. }
            | Self::Overloaded { resources }
            | Self::NotALock { resources, .. } => *resources = name.into(),
            Self::Closed | Self::Invalid(_) | Self::System(_) => {}
        }
        self
    }

    /// Notes in an acquire's error that the call has used up the requests that it may make.
    #[must_use]
    pub const fn with_spent_budget(mut self) -> Self {
        if let Self::Contended { votes, .. }
        | Self::NoQuorum { votes, .. }
        | Self::TooLate { votes, .. }
        | Self::Quarantined { votes, .. }
        | Self::DeadlineExceeded { votes: Some(votes), .. } = &mut self
        {
            votes.has_spent_budget = true;
        }
        self
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reasons = self.votes().map(Votes::reasons).unwrap_or_default();
        match self {
            Self::Contended { resources, votes, .. } if votes.are_on_permit => {
                write!(f, "semaphore {resources} has no free permit")
            }
            Self::Contended { resources, retry_after: Some(after), votes, .. }
                if let Some(nodes) = votes.restarted() =>
            {
                let after = Human::rounded_up(*after);
                write!(
                    f,
                    "cannot lock {resources}: {nodes} {VETO_TEXT} {after}{reasons}; {VETO_ADVICE}"
                )
            }
            Self::Contended { resources, retry_after, holder, .. } => {
                write!(f, "lock {resources} is held by ")?;
                match holder {
                    Some(holder) => write!(f, "{holder}")?,
                    None => f.write_str("another client")?,
                }
                if let Some(after) = retry_after {
                    write!(f, ", and expires in {}", Human(*after))?;
                    if holder.as_ref().is_none_or(Holder::may_renew) {
                        f.write_str(" unless it is renewed")?;
                    }
                }
                f.write_str(&reasons)
            }
            Self::NoQuorum { resources, votes } => {
                write!(f, "cannot lock {resources}: {}", votes.summary())
            }
            Self::TooLate { resources, .. } => write!(
                f,
                "cannot lock {resources}: its ttl was used up before enough nodes agreed; check the \
                 slow nodes or, except for a job, use a longer ttl{reasons}"
            ),
            Self::Quarantined { resources, remaining, .. } => {
                let remaining = Human(*remaining);
                write!(
                    f,
                    "cannot lock {resources}: {QUARANTINE_TEXT}; try again in {remaining}{reasons}"
                )
            }
            Self::DeadlineExceeded { resources, votes: Some(_) } if reasons.is_empty() => write!(
                f,
                "cannot lock {resources}: the deadline passed during an attempt that no node had \
                 rejected; try again, or wait longer"
            ),
            Self::DeadlineExceeded { resources, votes: Some(votes) } => write!(
                f,
                "cannot lock {resources}: the deadline passed before enough nodes accepted{reasons}{}",
                votes.advice()
            ),
            Self::DeadlineExceeded { resources, votes: None } => {
                write!(f, "cannot lock {resources}: the deadline had already passed")
            }
            Self::Lost { resources, loss } => {
                write!(f, "lock {resources} was lost: {}", loss.reason())
            }
            Self::AtRisk { resources, remaining, .. } => {
                let remaining = Human(*remaining);
                write!(f, "lock {resources} was not renewed, and expires in {remaining}{reasons}")
            }
            Self::NotALock { resources, found } => {
                write!(f, "{resources} is no lock of Redlatch, and was not revoked: it has {found}")
            }
            Self::Blocked { resources, obstacle, retry_after: Some(after), .. } => {
                let (reason, after) = (obstacle.reason(), Human::rounded_up(*after));
                write!(f, "job {resources} was not run: {reason}{RUNS_AGAIN_IN}{after}")
            }
            Self::Blocked { resources, obstacle, retry_after: None, .. } => {
                write!(f, "job {resources} was not run: {}{reasons}", obstacle.reason())
            }
            Self::Unconfirmed { resources, expires_in, .. } => {
                let expires_in = Human(*expires_in);
                write!(
                    f,
                    "too few nodes confirmed the release of {resources}; it is free in {expires_in} at the latest\
                     {reasons}"
                )
            }
            Self::Overloaded { resources } => write!(f, "cannot lock {resources}: {OVERLOADED}"),
            Self::Closed => f.write_str("the client was closed"),
            Self::Invalid(input) => input.fmt(f),
            Self::System(error) => f.write_str(error),
        }?;

        if self.votes().is_some_and(|votes| votes.has_spent_budget) {
            f.write_str(
                "; the call was limited by its request budget: if your plan allows more subrequests, \
                 set `retry_delay` to lift it",
            )?;
        }
        Ok(())
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let variant = match self {
            Self::Contended { .. } => "Contended",
            Self::NoQuorum { .. } => "NoQuorum",
            Self::TooLate { .. } => "TooLate",
            Self::Quarantined { .. } => "Quarantined",
            Self::DeadlineExceeded { .. } => "DeadlineExceeded",
            Self::Lost { .. } => "Lost",
            Self::AtRisk { .. } => "AtRisk",
            Self::Unconfirmed { .. } => "Unconfirmed",
            Self::NotALock { .. } => "NotALock",
            Self::Blocked { .. } => "Blocked",
            Self::Overloaded { .. } => "Overloaded",
            Self::Closed => "Closed",
            Self::Invalid(_) => "Invalid",
            Self::System(_) => "System",
        };
        write!(f, "{variant}: {self}")
    }
}

// No `source`: `Display` includes the inner error, so it would be printed twice.
impl std::error::Error for Error {}

impl fmt::Display for InvalidInput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nodes(error) => error.fmt(f),
            Self::Address { index, reason } => write!(
                f,
                "the address of node {} is invalid: {reason}; use redis://HOST:PORT, rediss://HOST:PORT for TLS, \
                 or redis+unix:///PATH, with USER:PASSWORD@ before HOST if the server needs them",
                index + 1
            ),
            Self::TwoDatabases { keep } => {
                write!(f, "the address {}", TwoDatabases { used: *keep })
            }
            Self::DuplicateNode { name } => write!(
                f,
                "node {name} is listed twice; a majority needs independent servers, so list each one once"
            ),
            Self::SameServer(one, other) => write!(
                f,
                "node {other} is the same server as {one}; a majority needs independent servers, so \
                 list each one once"
            ),
            Self::Options(reason) => f.write_str(reason),
            Self::Ttl(error) => error.fmt(f),
            Self::Config(error) => error.fmt(f),
            Self::Resources(error) => error.fmt(f),
        }
    }
}

impl From<InvalidInput> for Error {
    fn from(input: InvalidInput) -> Self {
        Self::Invalid(input)
    }
}

impl From<QuorumError> for Error {
    fn from(error: QuorumError) -> Self {
        Self::Invalid(InvalidInput::Nodes(error))
    }
}

impl From<TtlError> for Error {
    fn from(error: TtlError) -> Self {
        Self::Invalid(InvalidInput::Ttl(error))
    }
}

impl From<ConfigError> for Error {
    fn from(error: ConfigError) -> Self {
        Self::Invalid(InvalidInput::Config(error))
    }
}

impl From<WireError> for Error {
    fn from(error: WireError) -> Self {
        Self::Invalid(InvalidInput::Resources(error))
    }
}

impl From<KeysError> for Error {
    fn from(error: KeysError) -> Self {
        WireError::from(error).into()
    }
}

impl From<ProposalError> for Error {
    fn from(error: ProposalError) -> Self {
        Self::System(error.to_string())
    }
}
