//! Writes the report of one run (a [`Case`]) into a folder.

use std::path::{Path, PathBuf};
use std::{fs, io};

use super::junit::{Outcome, Suite, junit};
use super::{Case, timeline_html};

/// The paths of a case's artefacts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Files {
    /// The folder.
    pub folder: PathBuf,
    /// `replay.txt`: the command that reproduces the run.
    pub replay: PathBuf,
    /// `plan.json`, if the case has a plan.
    pub plan: Option<PathBuf>,
    /// `history.jsonl`: all events, one JSON object per line.
    pub history: PathBuf,
    /// `junit.xml`: the failure as CI systems read it, with the other files attached.
    pub junit: PathBuf,
    /// `timeline.html`.
    pub html: PathBuf,
}

impl Files {
    /// Returns the paths that the files of `case` have in `folder`.
    fn of(folder: &Path, case: &Case) -> Self {
        Self {
            folder: folder.to_owned(),
            replay: folder.join("replay.txt"),
            plan: case.plan.as_ref().map(|_| folder.join("plan.json")),
            history: folder.join("history.jsonl"),
            junit: folder.join("junit.xml"),
            html: folder.join("timeline.html"),
        }
    }

    /// Returns the files to attach to a report, the most useful first.
    pub(super) fn attached(&self) -> impl Iterator<Item = &Path> {
        let plan = self.plan.as_deref();
        [&self.html, &self.history, &self.replay].into_iter().map(PathBuf::as_path).chain(plan)
    }
}

/// Writes all artefacts of `case` into `folder`, which is created if it does not exist.
///
/// # Errors
/// If the folder or a file cannot be written.
pub fn write_case(folder: impl AsRef<Path>, case: &Case) -> io::Result<Files> {
    let files = Files::of(folder.as_ref(), case);
    fs::create_dir_all(&files.folder)?;

    fs::write(&files.replay, format!("{}\n", case.replay.trim_end()))?;
    if let (Some(path), Some(plan)) = (&files.plan, &case.plan) {
        fs::write(path, format!("{}\n", plan.trim_end()))?;
    }
    fs::write(&files.history, case.history.to_json_lines())?;

    let suite = Suite { name: case.tier.clone(), outcomes: vec![Outcome::of(case, Some(&files))] };
    fs::write(&files.junit, junit(&suite))?;
    fs::write(&files.html, timeline_html(case))?;
    Ok(files)
}
