//! The Markdown report of `--summary`, which CI systems show on the page of a job.

use std::fmt::Write as _;
use std::fs::File;
use std::io::Write as _;
use std::path::Path;

use super::{FinishedRun, verdict_label};
use crate::cli::Error;
use crate::cli::findings::Findings;

/// The longest text in a cell of the table.
const MAX_CELL_CHARS: usize = 300;

/// The parts of the report, in the order in which they appear.
pub(super) struct Summary<'a> {
    pub(super) subcommand: &'a str,
    /// A line that counts the runs with each verdict.
    pub(super) totals: &'a str,
    pub(super) findings: &'a Findings,
    pub(super) notes: &'a [String],
    pub(super) rows: Vec<Row>,
}

/// A row in the table of verdicts.
#[derive(Clone)]
pub(super) struct Row {
    scenario: String,
    verdict: &'static str,
    reason: String,
}

impl Summary<'_> {
    /// Appends the report, because several commands of a CI job may share the file.
    pub(super) fn append_to(&self, path: &Path) -> Result<(), Error> {
        let text = self.to_markdown();
        let file = File::options().create(true).append(true).open(path);
        let written = file.and_then(|mut file| writeln!(file, "{text}"));
        Ok(written.map_err(|error| format!("cannot write {}: {error}", path.display()))?)
    }

    fn to_markdown(&self) -> String {
        let mut text = format!("### redlatch-harness {}\n\n{}\n\n", self.subcommand, self.totals);

        for (finding, example) in self.findings.lines() {
            let _ = write!(text, "- {}", escape(&finding));
            if let Some(example) = example {
                let _ = write!(text, "<br>{}", escape(example));
            }
            text.push_str("\n\n");
        }
        for note in self.notes {
            let _ = writeln!(text, "{note}\n");
        }

        text.push_str("| scenario | verdict | why |\n| --- | --- | --- |\n");
        for Row { scenario, verdict, reason } in &self.rows {
            let _ = writeln!(text, "| {} | {verdict} | {} |", escape(scenario), escape(reason));
        }
        text
    }
}

impl Row {
    pub(super) fn new(scenario: &str, verdict: &'static str, reason: &str) -> Self {
        Self { scenario: scenario.to_owned(), verdict, reason: reason.to_owned() }
    }

    /// Describes a run. If two workers held a lock at once, the row says so even if the run passed.
    pub(super) fn of_run(run: &FinishedRun) -> Self {
        let mut reason = run.reason();
        if let Some(overlap) = run.unmentioned_overlap() {
            reason = format!("{overlap} {reason}").trim().to_owned();
        }
        Self::new(&run.plan.scenario, verdict_label(&run.result), &reason)
    }
}

/// Truncates and escapes text for a table cell, so that it is not rendered as Markdown or HTML.
fn escape(text: &str) -> String {
    text.chars().take(MAX_CELL_CHARS).map(escape_char).collect()
}

fn escape_char(c: char) -> String {
    match c {
        '\\' | '`' | '*' | '_' | '[' | ']' | '<' | '>' | '|' | '&' | '~' | '$' => format!("\\{c}"),
        _ if c.is_control() => " ".to_owned(),
        _ => c.to_string(),
    }
}
