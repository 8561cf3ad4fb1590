//! The outcome of a job that runs once, and the name of its lock.

use std::fmt;

use redlatch_core::names::RUN_SEPARATOR;

use crate::resources::Resources;

/// The result of `Redlatch::run_once`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "the job may have been skipped, and may still fail elsewhere"]
pub enum Outcome<T> {
    /// This client has run the job, with this output.
    Ran(T),
    /// Another client has finished the job.
    DoneElsewhere,
    /// Another client has started the job. It may still fail, or may have died.
    RunningElsewhere,
}

impl<T> Outcome<T> {
    /// Returns the output, if this client has run the job.
    pub fn into_output(self) -> Option<T> {
        match self {
            Self::Ran(output) => Some(output),
            Self::DoneElsewhere | Self::RunningElsewhere => None,
        }
    }
}

impl Resources {
    /// Returns the name of the lock for one run of a job.
    #[doc(hidden)]
    pub fn of_run(job: &str, run: impl fmt::Display) -> Self {
        format!("{job}{RUN_SEPARATOR}{run}").into()
    }
}
