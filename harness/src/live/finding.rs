//! The types that classify a client's failures. Decisions depend on these types, never on the text
//! of a description.

use std::fmt;
use std::time::Duration;

use crate::check::Invariant;

/// Defines `Problem` from rows of `Variant (invariant) headline: meaning`.
macro_rules! problems {
    ($($problem:ident ($invariant:ident) $headline:literal: $meaning:literal,)*) => {
        /// The kinds of failure that reports, baselines and the scorecard distinguish, the most
        /// severe first.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        #[non_exhaustive]
        pub enum Problem {
            $(#[doc = concat!("`", $headline, "`: ", $meaning, ".")] $problem,)*
        }

        impl Problem {
            pub(crate) const ALL: &[Self] = &[$(Self::$problem,)*];

            /// Returns the problem's name, such as "two holders", which baselines store.
            #[must_use]
            pub const fn headline(self) -> &'static str {
                match self {
                    $(Self::$problem => $headline,)*
                }
            }

            pub(crate) const fn meaning(self) -> &'static str {
                match self {
                    $(Self::$problem => $meaning,)*
                }
            }

            const fn invariant(self) -> Invariant {
                match self {
                    $(Self::$problem => Invariant::$invariant,)*
                }
            }
        }
    };
}

problems! {
    TwoHolders (Mutex) "two holders":
        "two clients held the lock at once",
    NoMajority (Witness) "holder without a majority":
        "a client relied on a lock that too few nodes stored, so that another client could have \
         acquired it",
    FenceOrder (FenceOrder) "fences out of order":
        "a fencing token was not higher than that of the previous holder",
    UpdateLost (Resource) "update lost":
        "the resource accepted a late write, although it had a fencing token",
    ExpiredGrant (Api) "expired lock granted or extended":
        "an acquire or an extension succeeded after the validity had ended",
    UnsafeCommand (LeaseSound) "unsafe command":
        "the client sent a command that would harm another holder if it arrived late",
    FalseLoss (NoFalseLoss) "false loss report":
        "the client reported a loss while its lock was valid",
    Crash (Termination) "crashes":
        "the process of a client ended, after it had been granted a lock",
    LateWrite (Resource) "late write accepted":
        "the client has no fencing tokens, so a client that had lost its lock could overwrite \
         newer data",
    Hang (Termination) "hangs":
        "an operation took 2 s longer than the ttl and its wait, or lasted a whole outage",
    NoLock (Progress) "no lock":
        "no client could acquire the lock, although a majority of nodes worked",
    KeyBeyondTtl (NoGhost) "key outlives ttl":
        "a node stored a key for longer than its ttl",
    KeyLeft (NoGhost) "key left behind":
        "after a failed attempt or a release, a key stayed on a node until its ttl had passed, \
         although the client could have removed it",
    LossLate (Termination) "late loss report":
        "the client reports lost locks, but reported one late or not at all",
    ErrorUnclear (Api) "unclear error":
        "no client could reach a majority of nodes, but the error did not say so",
}

impl Problem {
    /// The problems that break a safety rule. `LateWrite` is not among them, because no lock
    /// without fencing tokens can prevent it.
    pub(crate) const UNSAFE: &[Self] = &[
        Self::TwoHolders,
        Self::NoMajority,
        Self::FenceOrder,
        Self::UpdateLost,
        Self::ExpiredGrant,
        Self::UnsafeCommand,
        Self::FalseLoss,
    ];

    pub(crate) fn is_unsafe(self) -> bool {
        Self::UNSAFE.contains(&self)
    }

    /// Returns a sort key for a stored headline. A headline that names no problem sorts last.
    pub(crate) fn rank_of(headline: &str) -> usize {
        Self::ALL.iter().position(|problem| problem.headline() == headline).unwrap_or(usize::MAX)
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.headline())
    }
}

/// A problem that a run has shown. It is displayed with its headline and its story.
#[derive(Clone, Debug)]
pub struct Finding {
    /// The consequence for users of the lock.
    pub problem: Problem,
    /// The violated invariant, or the closest one.
    pub invariant: Invariant,
    /// When the problem occurred, counted from the start of the run.
    pub at: Duration,
    /// The index of the client concerned. `None` if the finding is not about one client.
    pub client: Option<usize>,
    /// A short description of what happened, which may end with advice.
    pub(crate) message: String,
    pub(super) blame: Blame,
    /// The bug behind the finding, if known. Reports use it to keep different bugs with the same
    /// problem apart.
    pub(crate) cause: Option<Cause>,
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
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Blame {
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
/// The variant depends on the evidence for the finding, not on its `Problem`. For example, a stall
/// can explain why a key still exists, but not why a server reports too long a ttl for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Excuse {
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
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cause {
    /// The client breaks the rule of this name.
    Rule(&'static str),
    SharedToken,
    WallClock,
    /// The client changes a lock's key with this Redis command, which does not compare the token.
    Command(String),
}

impl Finding {
    /// Creates a finding, with `Blame::Violation` as its initial blame.
    pub(crate) const fn new(
        problem: Problem,
        excuse: Excuse,
        at: Duration,
        client: Option<usize>,
        message: String,
    ) -> Self {
        Self {
            problem,
            invariant: problem.invariant(),
            at,
            client,
            message,
            blame: Blame::Violation,
            cause: None,
            excuse,
            is_only_suspected: false,
            hints: Vec::new(),
            details: Vec::new(),
        }
    }

    pub(super) fn caused_by(self, cause: Cause) -> Self {
        // Don't record a cause for a crash. A client that crashes breaks every rule, so the rule
        // does not identify the bug.
        Self { cause: (self.problem != Problem::Crash).then_some(cause), ..self }
    }

    /// Downgrades the finding to a warning.
    pub(super) fn only_suspected(self) -> Self {
        Self { blame: Blame::Warning, is_only_suspected: true, ..self }
    }

    /// Returns `true` if the finding shows only an effect, and not the client's mistake itself.
    pub(crate) fn is_symptom(&self) -> bool {
        // The wall clock is only the likely explanation of what the workload has shown.
        matches!(self.cause, None | Some(Cause::WallClock)) && self.problem != Problem::Crash
    }

    /// Describes the finding in one line, without its details.
    pub(crate) fn summary(&self) -> String {
        self.describe(&[]).lines().next().unwrap_or_default().to_owned()
    }

    /// Describes what happened, its likely cause, and the faults that had begun.
    #[must_use]
    pub fn story(&self) -> String {
        self.describe(&self.details)
    }

    fn describe(&self, details: &[String]) -> String {
        [std::slice::from_ref(&self.message), &self.hints, details].concat().join(". ")
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.problem, self.story())
    }
}

/// A group of findings of the same kind. Reports describe only one of them, because a broken lock
/// repeats its mistake many times.
pub(crate) struct Group<'a> {
    pub(crate) example: &'a Finding,
    /// The times of the other findings.
    pub(crate) repeats: Vec<Duration>,
}

/// Groups the findings, with causes before their symptoms.
pub(crate) fn group_by_kind<'a>(findings: impl Iterator<Item = &'a Finding>) -> Vec<Group<'a>> {
    let kind = |found: &'a Finding| (found.problem, found.invariant, &found.cause);

    let mut groups: Vec<Group<'a>> = Vec::new();
    for found in findings {
        match groups.iter_mut().find(|group| kind(group.example) == kind(found)) {
            Some(group) => group.repeats.push(found.at),
            None => groups.push(Group { example: found, repeats: Vec::new() }),
        }
    }

    groups.sort_by_key(|group| group.example.is_symptom());
    groups
}

/// A check that a run could not make.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Skipped {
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
