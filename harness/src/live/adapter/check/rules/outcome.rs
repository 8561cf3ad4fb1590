//! The result of testing one rule of `docs/adapters.md`.
//!
//! Two commands read it. `adapter check` judges the *adapter*, the program that connects a lock
//! library to the harness. `live` judges the *library*. So a result says which of them is at fault.

use crate::check::Invariant;
use crate::live::adapter::AdapterError;
use crate::live::adapter::check::CheckError;
use crate::live::finding::Problem;

/// The invariant and the problem under which `live` reports a possible bug in the library.
pub(in crate::live::adapter) type Harm = (Invariant, Problem);

/// Two clients held the same lock.
pub(super) const TWO_HOLDERS: Harm = (Invariant::Mutex, Problem::Violated);
/// A client relies on a lock that a majority of the nodes does not store for that long.
pub(super) const NOT_ON_MAJORITY: Harm = (Invariant::Witness, Problem::Violated);
/// A lock counted as held after it had ended.
pub(super) const HELD_AFTER_END: Harm = (Invariant::Api, Problem::Violated);
/// An operation on one lock changed the key of a later one.
pub(super) const CHANGES_OTHER_LOCK: Harm = (Invariant::LeaseSound, Problem::Violated);
/// A key lives for longer than the requested ttl.
pub(super) const KEY_OUTLIVES_TTL: Harm = (Invariant::NoGhost, Problem::KeyBeyondTtl);
/// A key that no client holds blocks the lock.
pub(super) const LEFT_BEHIND: Harm = (Invariant::NoGhost, Problem::KeyLeft);
/// A grant's fencing token is not above that of the grant before.
pub(super) const FENCE_OUT_OF_ORDER: Harm = (Invariant::FenceOrder, Problem::Violated);
/// A client that claims to report lost locks did not report one.
pub(super) const LOSS_NOT_REPORTED: Harm = (Invariant::Termination, Problem::LossLate);
/// An operation failed although nothing stood in its way.
pub(super) const NO_PROGRESS: Harm = (Invariant::Progress, Problem::Stuck);

/// The outcome of a test in which the adapter followed the protocol.
pub(in crate::live::adapter) enum Outcome {
    Passed,
    /// The test passed, with a remark for the adapter's author.
    Note(String),
    /// The adapter follows the protocol, but its library is unsafe.
    LibraryBug(Harm, String),
    /// The behavior looks like a bug in the library, but a correct library can show it too.
    SuspectedBug(Harm, String),
}

/// The reason why a test did not pass.
pub(in crate::live::adapter) enum RuleError {
    /// The rule is broken. `harm` is `None` if only the adapter can be the cause.
    Broken { seen: String, advice: String, harm: Option<Harm> },
    /// The test could not set up the situation that it needs.
    Skipped(String),
    /// The rule is about an ability that the client does not claim.
    Unsupported(String),
    /// No further rule can be tested either.
    Fatal(CheckError),
}

pub(in crate::live::adapter) type RuleResult = Result<Outcome, RuleError>;

impl From<(usize, redis::RedisError)> for RuleError {
    fn from(error: (usize, redis::RedisError)) -> Self {
        Self::Fatal(error.into())
    }
}

impl From<AdapterError> for RuleError {
    fn from(error: AdapterError) -> Self {
        let advice = match &error {
            AdapterError::NotStarted { .. } => return Self::Fatal(CheckError::NotStarted(error)),
            AdapterError::Refused(_) => "it should work with the nodes that it was given",
            AdapterError::Hung { .. } => {
                "answer every request with one line, end it with a newline, and flush stdout after it"
            }
            AdapterError::Died { .. } => "answer with `ok` false instead of ending",
            AdapterError::Nonsense { .. } => {
                "write nothing to stdout but one JSON object a line, with the fields that the page has"
            }
            AdapterError::Busy => "answer every request once",
        };

        Self::Broken { seen: error.to_string(), advice: advice.into(), harm: harm_of(&error) }
    }
}

/// Returns the harm of a failed request, if the library may have caused the failure.
fn harm_of(error: &AdapterError) -> Option<Harm> {
    match error {
        // A slow start says nothing about the library.
        AdapterError::Hung { what: "init", .. } => None,
        AdapterError::Hung { .. } => Some((Invariant::Termination, Problem::Hung)),
        AdapterError::Died { .. } => Some((Invariant::Termination, Problem::Stuck)),
        AdapterError::NotStarted { .. }
        | AdapterError::Refused(_)
        | AdapterError::Nonsense { .. }
        | AdapterError::Busy => None,
    }
}

/// Creates the error for a mistake in the adapter.
pub(super) fn adapter_mistake(seen: impl Into<String>, advice: impl Into<String>) -> RuleError {
    RuleError::Broken { seen: seen.into(), advice: advice.into(), harm: None }
}

/// Creates the error for a mistake that may be in the adapter or in its library.
pub(super) fn client_bug(harm: Harm, seen: impl Into<String>, advice: &str) -> RuleError {
    RuleError::Broken { seen: seen.into(), advice: advice.into(), harm: Some(harm) }
}
