//! Sums up all runs of `live` or `rehearse`: the distinct problems, notes and totals.
//!
//! They are printed as the closing lines of the output. `--summary` also writes them as Markdown,
//! with a table of the verdicts, which CI systems show on the page of a job.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs::File;
use std::io::Write as _;
use std::path::Path;

use super::reporter::{Results, verdict_label};
use super::{FinishedRun, LeftOut};
use crate::cli::Error;
use crate::cli::findings::Findings;

/// The longest text in a cell of the table.
const MAX_CELL_CHARS: usize = 300;

#[derive(Default)]
pub(super) struct Summary {
    findings: Findings,
    /// Lines that follow the findings.
    notes: Vec<String>,
    rows: Vec<Row>,
}

/// A row in the table of verdicts.
struct Row {
    scenario: String,
    verdict: &'static str,
    reason: String,
}

impl Summary {
    pub(super) fn add_run(&mut self, run: &FinishedRun) {
        let scenario = &run.plan.scenario;
        for finding in run.findings_to_report() {
            self.findings.add(scenario, finding);
        }

        // If two workers held a lock at once, the row says so even if the run passed.
        let mut reason = run.reason();
        if let Some(overlap) = run.unmentioned_overlap() {
            reason = format!("{overlap} {reason}").trim().to_owned();
        }
        self.add_row(scenario, verdict_label(&run.result), &reason);
    }

    /// Adds rows for the scenarios that could not run, and for those whose runs never started.
    pub(super) fn add_missing_runs(&mut self, results: &Results, why_pending: &str) {
        for LeftOut { scenario, reason } in &results.left_out {
            self.add_row(scenario, "left out", reason);
        }

        // A scenario gets one row, however many of its runs are pending.
        for scenario in BTreeSet::from_iter(&results.pending) {
            self.add_row(scenario, "left out", why_pending);
        }
    }

    pub(super) fn add_row(&mut self, scenario: &str, verdict: &'static str, reason: &str) {
        self.rows.push(Row { scenario: scenario.to_owned(), verdict, reason: reason.to_owned() });
    }

    pub(super) fn add_note(&mut self, line: String) {
        self.notes.push(line);
    }

    /// Prints the closing lines of the output.
    pub(super) fn print(&self, results: &Results) {
        let has_findings = self.findings.lines().next().is_some();
        if has_findings {
            say!();
        }

        for (finding, example) in self.findings.lines() {
            say!("{finding}");
            if let Some(example) = example {
                say!("{:10}{example}", "");
            }
        }
        for note in &self.notes {
            say!("{note}");
        }
        say!("{}", results.totals());
    }

    /// Appends the report, because several commands of a CI job may share the file.
    pub(super) fn append_to(&self, path: &Path, results: &Results) -> Result<(), Error> {
        let text = self.to_markdown(results);
        let file = File::options().create(true).append(true).open(path);
        let written = file.and_then(|mut file| writeln!(file, "{text}"));
        Ok(written.map_err(|error| format!("cannot write {}: {error}", path.display()))?)
    }

    fn to_markdown(&self, results: &Results) -> String {
        let mut text =
            format!("### redlatch-harness {}\n\n{}\n\n", results.subcommand, results.totals());

        for (finding, example) in self.findings.lines() {
            let _ = write!(text, "- {}", escape(&finding));
            if let Some(example) = example {
                let _ = write!(text, "<br>{}", escape(example));
            }
            text.push_str("\n\n");
        }
        for note in &self.notes {
            let _ = writeln!(text, "{note}\n");
        }

        text.push_str("| scenario | verdict | why |\n| --- | --- | --- |\n");
        for Row { scenario, verdict, reason } in &self.rows {
            let _ = writeln!(text, "| {} | {verdict} | {} |", escape(scenario), escape(reason));
        }
        text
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
