//! The types that classify a client's failures. Decisions depend on these types, never on the text
//! of a description.

use std::fmt;
use std::time::Duration;

use crate::check::Invariant;

/// Defines `Harm` from rows of `Variant (problem, invariant) headline: meaning`.
macro_rules! harms {
    ($($harm:ident ($problem:ident, $invariant:ident) $headline:literal: $meaning:literal,)*) => {
        /// The failures that reports, baselines and the scorecard distinguish, the most severe
        /// first.
        #[doc(hidden)]
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub enum Harm {
            $($harm,)*
        }

        impl Harm {
            pub const ALL: &[Self] = &[$(Self::$harm,)*];

            /// Returns the harm's headline, which baselines store, and its meaning.
            #[must_use]
            pub const fn words(self) -> (&'static str, &'static str) {
                match self {
                    $(Self::$harm => ($headline, $meaning),)*
                }
            }

            const fn parts(self) -> (Problem, Invariant) {
                match self {
                    $(Self::$harm => (Problem::$problem, Invariant::$invariant),)*
                }
            }
        }
    };
}

harms! {
    TwoHolders (Violated, Mutex) "two holders":
        "two clients held the lock at once",
    NoMajority (Violated, Witness) "holder without a majority":
        "a client relied on a lock that too few nodes stored, so that another client could have \
         acquired it",
    FenceOrder (Violated, FenceOrder) "fences out of order":
        "a fencing token was not higher than that of the previous holder",
    UpdateLost (Violated, Resource) "update lost":
        "the resource accepted a late write, although it had a fencing token",
    ExpiredGrant (Violated, Api) "expired lock granted or extended":
        "an acquire or an extension succeeded after the validity had ended",
    UnsafeCommand (Violated, LeaseSound) "unsafe command":
        "the client sent a command that would harm another holder if it arrived late",
    FalseLoss (Violated, NoFalseLoss) "false loss report":
        "the client reported a loss while its lock was valid",
    Crash (Stuck, Termination) "crashes":
        "the process of a client ended, after it had been granted a lock",
    LateWrite (LateWrite, Resource) "late write accepted":
        "the client has no fencing tokens, so a client that had lost its lock could overwrite \
         newer data",
    Hang (Hung, Termination) "hangs":
        "an operation took 2 s longer than the ttl and its wait, or lasted a whole outage",
    NoLock (Stuck, Progress) "no lock":
        "no client could acquire the lock, although a majority of nodes worked",
    KeyBeyondTtl (KeyBeyondTtl, NoGhost) "key outlives ttl":
        "a node stored a key for longer than its ttl",
    KeyLeft (KeyLeft, NoGhost) "key left behind":
        "after a failed attempt or a release, a key stayed on a node until its ttl had passed, \
         although the client could have removed it",
    LossLate (LossLate, Termination) "late loss report":
        "the client reports lost locks, but reported one late or not at all",
    ErrorUnclear (ErrorUnclear, Api) "unclear error":
        "no client could reach a majority of nodes, but the error did not say so",
}

impl Harm {
    #[must_use]
    pub const fn headline(self) -> &'static str {
        self.words().0
    }

    /// Returns a sort key for a stored headline. A headline that names no harm sorts last.
    #[must_use]
    pub fn rank_of(headline: &str) -> usize {
        Self::ALL.iter().position(|harm| harm.headline() == headline).unwrap_or(usize::MAX)
    }
}

/// The consequence of a finding for users of the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Problem {
    /// A safety rule was violated, for example by two holders or by fencing tokens out of order.
    Violated,
    /// The client has no fencing tokens, so the resource accepted a write from a former holder.
    LateWrite,
    /// An operation did not return.
    Hung,
    /// A free lock was not granted, no lock was granted or extended while most nodes were healthy,
    /// or a client crashed.
    Stuck,
    /// A key outlived the requested ttl, or had no expiry.
    KeyBeyondTtl,
    /// A key remained on a node after a failed acquire or a release.
    KeyLeft,
    /// The loss of a lock was reported late, or never.
    LossLate,
    /// The client's error does not distinguish an outage from a lock that another client holds.
    ErrorUnclear,
}

impl Problem {
    /// Every problem, the most severe first.
    #[doc(hidden)]
    pub const ALL: [Self; 8] = [
        Self::Violated,
        Self::LateWrite,
        Self::Hung,
        Self::Stuck,
        Self::KeyBeyondTtl,
        Self::KeyLeft,
        Self::LossLate,
        Self::ErrorUnclear,
    ];

    /// Returns the problem's name and its meaning.
    #[must_use]
    #[doc(hidden)]
    pub const fn words(self) -> (&'static str, &'static str) {
        self.usual_harm().words()
    }

    const fn usual_harm(self) -> Harm {
        match self {
            Self::Violated => Harm::TwoHolders,
            Self::LateWrite => Harm::LateWrite,
            Self::Hung => Harm::Hang,
            Self::Stuck => Harm::NoLock,
            Self::KeyBeyondTtl => Harm::KeyBeyondTtl,
            Self::KeyLeft => Harm::KeyLeft,
            Self::LossLate => Harm::LossLate,
            Self::ErrorUnclear => Harm::ErrorUnclear,
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.usual_harm().headline())
    }
}

/// A problem that the judge found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The violated invariant.
    pub invariant: Invariant,
    /// The consequence for users of the lock.
    pub problem: Problem,
    /// When the problem occurred.
    pub at: Duration,
    /// The index of the client concerned. `None` if the finding is not about one client.
    pub client: Option<usize>,
    /// A short description of what happened, which may end with advice.
    pub story: String,
}

impl Finding {
    /// Returns a short title, such as "two holders".
    #[must_use]
    #[doc(hidden)]
    pub const fn headline(&self) -> &'static str {
        self.harm().headline()
    }

    #[doc(hidden)]
    #[must_use]
    pub const fn new(harm: Harm, at: Duration, client: Option<usize>, story: String) -> Self {
        let (problem, invariant) = harm.parts();
        Self { invariant, problem, at, client, story }
    }

    pub(super) const fn harm(&self) -> Harm {
        use Invariant::{FenceOrder, FenceUnique, HoldOrder};

        match (self.problem, self.invariant) {
            (Problem::Violated, Invariant::Witness) => Harm::NoMajority,
            (Problem::Violated, FenceUnique | FenceOrder | HoldOrder) => Harm::FenceOrder,
            (Problem::Violated, Invariant::Resource) => Harm::UpdateLost,
            (Problem::Violated, Invariant::NoFalseLoss) => Harm::FalseLoss,
            (Problem::Violated, Invariant::Api) => Harm::ExpiredGrant,
            (Problem::Violated, Invariant::LeaseSound) => Harm::UnsafeCommand,
            (Problem::Stuck, Invariant::Termination) => Harm::Crash,
            (problem, _) => problem.usual_harm(),
        }
    }
}

/// A `Finding` with additional details. They need a separate type, because adding fields to
/// `Finding` would break the stable public API.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct Found {
    pub finding: Finding,
    pub blame: Blame,
    /// The bug behind the finding, if known. Reports use it to keep different bugs with the same
    /// harm apart.
    pub cause: Option<Cause>,
    pub(super) excuse: Excuse,
    /// Whether a correct client could cause the same finding. If so, the finding is at most a
    /// warning.
    pub(super) is_only_suspected: bool,
    /// Sentences about the likely cause of the finding.
    pub(super) hints: Vec<String>,
    /// Sentences about the faults of the run. A summary of many runs leaves them out.
    pub(super) details: Vec<String>,
}

/// How a finding counts against the client.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Blame {
    /// The client declares that it prevents this.
    Violation,
    /// The client does not declare that it prevents this, or a correct client could look the same.
    Warning,
    /// The client is not to blame. The scenario's faults are bound to cause the finding, or a stall
    /// may have caused it.
    None,
}

/// How long a stall of the machine must be to explain a finding. The variants are ordered from the
/// shortest stall to the longest.
///
/// The variant depends on the evidence for the finding, not on its `Harm`. For example, a stall can
/// explain why a key still exists, but not why a server reports too long a ttl for it.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Excuse {
    /// A short stall can explain the finding: a call has failed, perhaps by timing out, or
    /// something came a little late.
    ShortStall,
    /// Only a long stall can explain the finding: a call has hung, or a measurement was off by a
    /// large fraction of a ttl.
    LongStall,
    /// Only a frozen machine can explain the finding: the client has kept misbehaving for seconds.
    Freeze,
    /// No stall can explain the finding.
    Never,
}

/// The bug behind a finding, if the harness knows it.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// The client breaks the rule of this name.
    Rule(&'static str),
    SharedToken,
    WallClock,
    /// The client changes a lock's key with this Redis command, which does not compare the token.
    Command(String),
}

impl Found {
    /// Wraps `finding`, with `Blame::Violation` as its initial blame.
    #[must_use]
    pub const fn new(finding: Finding, excuse: Excuse) -> Self {
        Self {
            finding,
            blame: Blame::Violation,
            cause: None,
            excuse,
            is_only_suspected: false,
            hints: Vec::new(),
            details: Vec::new(),
        }
    }

    #[must_use]
    pub fn caused_by(self, cause: Cause) -> Self {
        // Don't record a cause for a crash. A client that crashes breaks every rule, so the rule
        // does not identify the bug.
        Self { cause: (self.harm() != Harm::Crash).then_some(cause), ..self }
    }

    /// Downgrades the finding to a warning.
    pub(super) fn only_suspected(self) -> Self {
        Self { blame: Blame::Warning, is_only_suspected: true, ..self }
    }

    #[must_use]
    pub const fn harm(&self) -> Harm {
        self.finding.harm()
    }

    /// Describes the finding in one line, without its details.
    #[must_use]
    pub fn summary(&self) -> String {
        self.describe(&[]).lines().next().unwrap_or_default().to_owned()
    }

    /// Describes the finding in full.
    #[must_use]
    pub fn story(&self) -> String {
        self.describe(&self.details)
    }

    fn describe(&self, details: &[String]) -> String {
        [std::slice::from_ref(&self.finding.story), &self.hints, details].concat().join(". ")
    }
}

impl fmt::Display for Found {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.finding.headline(), self.story())
    }
}

/// A check that a run could not make.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Skipped {
    /// The check that was skipped, as a sentence without its full stop. Reports group skipped
    /// checks by this title.
    pub title: String,
    pub reason: Option<String>,
}

impl Skipped {
    pub(super) fn new(title: impl Into<String>, reason: &str) -> Self {
        Self { title: title.into(), reason: Some(reason.replace('\n', " ")) }
    }
}

impl fmt::Display for Skipped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.reason {
            Some(reason) => write!(f, "{}: {reason}", self.title),
            None => write!(f, "{}.", self.title),
        }
    }
}
