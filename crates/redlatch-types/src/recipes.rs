//! The outcome of a job that runs once.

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
