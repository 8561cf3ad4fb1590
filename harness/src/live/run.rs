//! The result of running a plan: a [`Run`] with its [`Finding`]s, or a [`RunError`].

mod context;
pub(crate) mod execute;
pub(super) mod nodes;
pub(super) mod outcome;
mod pulse;
mod simulation;
mod skew;
mod stage;
mod verdict;

use std::fmt;
use std::time::Duration;

pub(super) use self::execute::scenario;
pub(crate) use self::execute::{Setup, introduce, run, simulate};
pub use self::outcome::Run;
pub(crate) use self::outcome::{Rigor, Verdict};
use super::adapter::AdapterError;
pub use super::finding::{Finding, Problem};
pub use super::judge::Counts;
use super::node::NodeError;

/// The pause between two checks of a condition that a run waits for.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Why a plan could not be carried out, or has not passed.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum RunError {
    /// An operation on a node failed.
    #[error(transparent)]
    Nodes(#[from] NodeError),
    /// The client did not start.
    #[error(transparent)]
    Adapter(#[from] AdapterError),
    /// An I/O operation of the harness failed or timed out.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// The plan is invalid, or failed for a reason that no other variant covers.
    #[error("{0}")]
    Plan(String),
    /// The client violated a guarantee that it claims.
    #[error("{0}")]
    Violated(String),
    /// The run has proved nothing.
    #[error("{0}")]
    Unknown(String),
}

/// Prints the plain message, because Rust uses `Debug` to print an error that a test returns.
impl fmt::Debug for RunError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
