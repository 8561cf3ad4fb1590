//! The errors and messages of one client under test, which its worker collects during a run.
//!
//! The verdict quotes them to explain a finding, or to say why the run was inconclusive.

use std::time::Duration;

use crate::live::adapter::Failure;
use crate::live::finding::Finding;

/// The output of one client. Times count from the start of the run.
#[derive(Debug, Default)]
pub(in crate::live) struct Output {
    pub(in crate::live) failed_calls: Vec<FailedCall>,
    /// The last lines of its standard error, each with its time.
    pub(in crate::live) stderr: Vec<(Duration, String)>,
    /// The error after which the worker abandoned the client. `None` while the client works.
    pub(in crate::live) fatal_error: Option<String>,
    /// When the client crashed. `None` if it has not crashed, or if the harness has killed it.
    pub(in crate::live) crashed_at: Option<Duration>,
    /// Whether the worker has decided for at least one lock to hold it until it expires.
    pub(in crate::live) has_held_until_expiry: bool,
    /// The first time that the client reported a validity above the ttl.
    pub(in crate::live) excessive_validity: Option<Finding>,
}

/// A call to which the client replied with an error.
#[derive(Debug)]
pub(in crate::live) struct FailedCall {
    pub(in crate::live) at: Duration,
    pub(in crate::live) operation: Operation,
    pub(in crate::live) failure: Failure,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::live) enum Operation {
    Acquire,
    Extension,
    Release,
}

impl Operation {
    pub(in crate::live) const fn name(self) -> &'static str {
        match self {
            Self::Acquire => "acquire",
            Self::Extension => "extension",
            Self::Release => "release",
        }
    }
}
