//! The flags with which `live` and `rehearse` choose their reports.
//!
//! A *baseline* is a file of failures that a project accepts.

use std::path::PathBuf;

use crate::cli::artefacts::OutputPaths;
use crate::cli::baseline::Baseline;
use crate::cli::{Error, read};

/// How many times each scenario runs when a baseline is written.
///
/// Most new failures count only if they happen three times in a row. That is unlikely for one that
/// five runs have missed.
const BASELINE_ROUNDS: u64 = 5;

/// The flags for verdicts and reports.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Reports {
    /// Accepts the failures in this file, and fails only for others
    #[arg(long, value_name = "FILE")]
    pub(super) baseline: Option<PathBuf>,
    /// Runs each scenario five times, and writes its failures to this file
    #[arg(long, value_name = "FILE", conflicts_with = "baseline")]
    pub(super) write_baseline: Option<PathBuf>,
    /// Appends a table of the verdicts to this file, in Markdown
    #[arg(long, value_name = "FILE")]
    pub(super) summary: Option<PathBuf>,
    /// Also writes the timelines of runs that passed
    #[arg(long)]
    pub(crate) pictures: bool,
    #[command(flatten)]
    pub(crate) output: OutputPaths,
}

impl Reports {
    /// Returns how many times each scenario runs: `rounds`, unless a baseline is being written.
    pub(crate) fn rounds(&self, rounds: u64) -> u64 {
        if self.write_baseline.is_some() { BASELINE_ROUNDS } else { rounds }
    }

    /// Reads the baseline to compare with or to update. It is empty if there is neither.
    pub(super) fn read_baseline(&self) -> Result<Baseline, Error> {
        if let Some(path) = &self.baseline
            && !path.exists()
        {
            let message = format!("{} does not exist; --write-baseline creates it", path.display());
            return Err(message.into());
        }

        let to_update = self.write_baseline.as_ref().filter(|path| path.exists());
        match self.baseline.as_ref().or(to_update) {
            Some(path) => read(path, Baseline::parse),
            None => Ok(Baseline::default()),
        }
    }
}
