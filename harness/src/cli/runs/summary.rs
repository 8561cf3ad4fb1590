//! Summarizes all runs of `live` or `rehearse`: the distinct problems, notes and totals.
//!
//! The summary is printed as the closing lines of the output. `--summary` also writes it as
//! Markdown, which CI systems show on the page of a job. The Markdown report adds a table of the
//! verdicts, and a section for each scenario that did not pass.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs::File;
use std::io::Write as _;
use std::path::Path;

use super::excerpt::{end_of, gist, without_passwords};
use super::results::{Results, verdict_label};
use super::{END_OF_OUTPUT, FinishedRun, LeftOut};
use crate::cli::findings::Findings;
use crate::cli::{Error, Verdict};
use crate::live::scenario::Scenario;
use crate::live::text::shorten;

/// The maximum length of a table cell.
const MAX_CELL_CHARS: usize = 500;
/// The maximum length of a paragraph outside the table.
const MAX_PARAGRAPH_CHARS: usize = 1_500;

#[derive(Default)]
pub(super) struct Summary {
    findings: Findings,
    /// Lines that follow the findings.
    notes: Vec<String>,
    rows: Vec<Row>,
    sections: Vec<Section>,
}

/// The details of the worst run of a scenario.
struct Section {
    scenario: String,
    verdict: Verdict,
    markdown: String,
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
        self.add_section(run);
    }

    /// Adds a section for a run that did not pass, unless its scenario already has a section for a
    /// run that is at least as bad.
    fn add_section(&mut self, run: &FinishedRun) {
        let scenario = &run.plan.scenario;
        let verdict = Verdict::of(&run.result);
        let is_covered = |it: &Section| it.scenario == *scenario && it.verdict >= verdict;
        if verdict == Verdict::Valid || self.sections.iter().any(is_covered) {
            return;
        }

        self.sections.retain(|section| section.scenario != *scenario);
        // Failures come before inconclusive runs.
        let index = self.sections.partition_point(|section| section.verdict >= verdict);
        let section = Section { scenario: scenario.clone(), verdict, markdown: describe(run) };
        self.sections.insert(index, section);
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
            // Make the label bold, because Markdown collapses the spaces that set it apart on a
            // terminal.
            let (label, title) = finding.split_once(' ').unwrap_or((&finding, ""));
            let _ = write!(text, "- **{label}** {}", escape(title.trim_start()));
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
            let reason = shorten(&gist(reason), MAX_CELL_CHARS);
            let _ = writeln!(text, "| {} | {verdict} | {} |", escape(scenario), escape(&reason));
        }

        text.extend(self.sections.iter().map(|section| section.markdown.as_str()));
        text
    }
}

/// Returns a section with a run's fault, its findings, its output, and the command to repeat it.
fn describe(run: &FinishedRun) -> String {
    let name = &run.plan.scenario;
    let mut text = format!("\n#### {}: {}\n\n", escape(name), verdict_label(&run.result));

    // A random plan has no named scenario, and lists its faults in `lines`.
    if let Some(scenario) = Scenario::named(name) {
        let _ = writeln!(text, "Fault: {}.\n", escape(scenario.fault));
    }

    for line in &run.lines {
        // The first line is the finding. Any further lines quote the stderr of a client.
        let (finding, quoted) = line.split_once('\n').unwrap_or((line, ""));
        let _ = writeln!(text, "- {}\n", escape(finding));
        if !quoted.trim().is_empty() {
            let _ = writeln!(text, "{}", code_block("text", &end_of(quoted)));
        }
    }

    if !run.output.trim().is_empty() {
        let _ = writeln!(text, "{END_OF_OUTPUT}\n\n{}", code_block("text", &end_of(&run.output)));
    }
    let replay = code_block("sh", &without_passwords(&run.replay));
    let _ = write!(text, "To repeat the run:\n\n{replay}");
    text
}

/// Puts text between code fences that are longer than any run of backticks in it.
fn code_block(language: &str, text: &str) -> String {
    let longest_run = text.split(|c| c != '`').map(str::len).max().unwrap_or(0);
    let fence = "`".repeat(longest_run.max(2) + 1);
    format!("{fence}{language}\n{text}\n{fence}\n")
}

/// Shortens and escapes text, so that it is one line that is not rendered as Markdown or HTML.
fn escape(text: &str) -> String {
    shorten(text, MAX_PARAGRAPH_CHARS).chars().map(escape_char).collect()
}

fn escape_char(c: char) -> String {
    match c {
        '\\' | '`' | '*' | '_' | '[' | ']' | '<' | '>' | '|' | '&' | '~' | '$' => format!("\\{c}"),
        _ if c.is_control() => " ".to_owned(),
        _ => c.to_string(),
    }
}
