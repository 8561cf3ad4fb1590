//! Writes the files that all commands produce: the JUnit report, and the artefacts of runs.
//!
//! The *artefacts* of a case are a folder with its timeline, its plan and the command that repeats
//! it. An `Outcome` is only the case's entry in the JUnit report.

use std::path::{Path, PathBuf};
use std::time::Duration;

use redlatch_simulator::internal::{CaseResult, Files, Outcome, STEP, Suite, junit, write_case};

use super::{Error, Verdict, commit, write};
use crate::check::Violation;
use crate::model::Story;
use crate::report::{Axis, Case, Shape};

/// The output paths for artefacts and the JUnit report.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct OutputPaths {
    /// A folder for the artefacts of failures, one folder each
    #[arg(long, value_name = "FOLDER", default_value = "target/redlatch-harness")]
    out: PathBuf,
    /// Writes a JUnit report of the whole run there
    #[arg(long, value_name = "FILE")]
    junit: Option<PathBuf>,
}

impl OutputPaths {
    /// Returns the folder of the case `name`.
    pub(crate) fn folder(&self, name: &str) -> PathBuf {
        self.out.join(name)
    }

    /// Checks that artefacts can be written, so that a bad path fails before the runs start.
    pub(crate) fn check(&self) -> Result<(), Error> {
        // Create a temporary file in the nearest ancestor of `--out` that exists. Don't create
        // `--out` itself, because a run that passes must not leave a folder. For a relative path,
        // the last ancestor is the empty path, which stands for the current folder.
        let exists = |path: &&Path| path.as_os_str().is_empty() || path.exists();
        let existing = self.out.ancestors().find(exists).unwrap_or(&self.out);

        tempfile::tempfile_in(Path::new(".").join(existing)).map_err(|error| {
            format!("cannot write {}: {error}; name another folder with --out", self.out.display())
        })?;
        Ok(())
    }

    /// Writes the JUnit report, if `--junit` is set.
    pub(crate) fn write_junit(&self, name: &str, outcomes: Vec<Outcome>) -> Result<(), Error> {
        let Some(path) = &self.junit else { return Ok(()) };
        write(path, &junit(&Suite { name: name.to_owned(), outcomes }))
    }

    /// Writes the artefacts of `case` into the folder `name`, and prints their location.
    pub(crate) fn write(&self, name: &str, case: &Case) -> Result<Files, Error> {
        let files = self.write_quietly(name, case)?;
        say!("timeline: {}", files.html.display());
        Ok(files)
    }

    /// Writes the artefacts of `case` into the folder `name`, without printing their location.
    pub(crate) fn write_quietly(&self, name: &str, case: &Case) -> Result<Files, Error> {
        // If the case has no Git commit, fill in the current commit.
        let case = Case { commit: case.commit.clone().or_else(commit), ..case.clone() };
        let folder = self.folder(name);
        let files = write_case(&folder, &case)
            .map_err(|error| format!("cannot write {}: {error}", folder.display()))?;
        Ok(files)
    }

    /// Ends a command: writes its JUnit report if `--junit` is set, and prints the command that
    /// repeats its first failure.
    pub(crate) fn conclude(&self, name: &str, outcomes: Vec<Outcome>) -> Result<Verdict, Error> {
        self.write_junit(name, outcomes.clone())?;
        let fallback_command = None;
        Ok(conclusion(&outcomes, fallback_command))
    }
}

/// Prints the command that repeats the first failure, and returns the verdict.
///
/// If nothing failed, it prints `fallback_command`, such as the replay command of an inconclusive
/// run.
pub(crate) fn conclusion(outcomes: &[Outcome], fallback_command: Option<String>) -> Verdict {
    let results: Vec<&CaseResult> = outcomes.iter().map(|outcome| &outcome.result).collect();

    let first_failure = results.iter().find(|result| Verdict::of(result) == Verdict::Violation);
    if let Some(CaseResult::Violated { replay: command, .. }) = first_failure {
        say!("{command}");
    } else if let Some(command) = fallback_command {
        say!("{command}");
    }

    // The worst result decides the verdict. If there are no results, the verdict is `Unknown`.
    results.into_iter().map(Verdict::of).max().unwrap_or(Verdict::Unknown)
}

/// Creates a JUnit test case without attachments.
pub(crate) fn outcome(
    subcommand: &str,
    name: &str,
    elapsed: Duration,
    result: CaseResult,
) -> Outcome {
    Outcome {
        tier: subcommand.to_owned(),
        name: name.to_owned(),
        elapsed,
        result,
        attachments: Vec::new(),
    }
}

/// Indents each line by two spaces.
pub(crate) fn indented(text: &str) -> String {
    text.lines().map(|line| format!("  {line}\n")).collect()
}

/// Converts a name into a path component: `my lock 1.2` becomes `my-lock-1-2`.
pub(crate) fn slug(name: &str) -> String {
    let words = name.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    words.collect::<Vec<_>>().join("-")
}

/// Builds a report case from the steps by which the model checker reached a violation.
pub(crate) fn case_from_trace(story: &Story, nodes: usize, clients: usize, replay: &str) -> Case {
    // The model checker has no clock, so the history uses made-up times, one `STEP` apart. Put the
    // violation at the end of that history.
    let time = story.steps.len() as u64 * STEP;
    let violation =
        Violation { invariant: story.invariant, time, client: None, story: story.end.clone() };

    Case {
        tier: "model".to_owned(),
        title: story.invariant.to_string(),
        replay: replay.to_owned(),
        shape: Shape {
            nodes,
            clients,
            resources: 1,
            majority: nodes / 2 + 1,
            // The timeline assumes the restart guard, which keeps a restarted node from voting.
            guarded: true,
            faults: Vec::new(),
        },
        history: story.history.clone(),
        axis: Axis::Steps,
        violation: Some(violation),
        story: story.steps.clone(),
        ..Case::default()
    }
}
