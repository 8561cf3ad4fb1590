//! Reports the runs of the commands `live` and `rehearse`.
//!
//! Each command implements `Runner`, which executes plans. The `Reporter` prints each result as it
//! arrives, and writes the timelines, the JUnit report and the Markdown summary.
//!
//! A *baseline* is a file of failures that a project accepts. With one, only new failures count,
//! and most of those must first be *confirmed* by reruns. `comparison` has these rules.

mod comparison;
mod finished;
mod summary;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use indicatif::ProgressBar;
use redlatch_harness::live::count;
use redlatch_harness::live::plan::Plan;
use redlatch_harness::report::{Case, CaseResult, Files, Outcome, Suite, junit};

pub(crate) use self::finished::{Artefacts, FinishedRun};
use self::summary::{Row, Summary};
use super::artefacts::{OutputPaths, conclusion, outcome};
use super::baseline::{Accepted, Baseline, TWO_HOLDERS, Tally};
use super::findings::Findings;
use super::{Error, Verdict, progress, read, write};

/// How many times each scenario runs when a baseline is written.
///
/// A failure that five runs miss is unlikely to happen three times in a row later.
const BASELINE_ROUNDS: u64 = 5;

/// The flags for verdicts and reports.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Reports {
    /// Accepts the failures in this file, and fails only for others
    #[arg(long, value_name = "FILE")]
    baseline: Option<PathBuf>,
    /// Runs each scenario five times, and writes its failures to this file
    #[arg(long, value_name = "FILE", conflicts_with = "baseline")]
    write_baseline: Option<PathBuf>,
    /// Appends a table of the verdicts to this file, in Markdown
    #[arg(long, value_name = "FILE")]
    summary: Option<PathBuf>,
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
    fn read_baseline(&self) -> Result<Baseline, Error> {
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

/// Executes plans. A plan has the faults of one scenario, drawn from a seed.
pub(crate) trait Runner {
    /// Runs the plans, and calls `on_finish` as each run finishes.
    fn run_plans(
        &self,
        plans: Vec<Plan>,
        on_finish: &mut dyn FnMut(FinishedRun),
    ) -> Result<(), Error>;

    /// Returns the plan of the same scenario with another seed.
    fn with_seed(&self, plan: &Plan, seed: u64) -> Plan;

    /// Runs plans to confirm a failure, even if the time budget is used up.
    fn rerun(&self, plans: Vec<Plan>, on_finish: &mut dyn FnMut(FinishedRun)) -> Result<(), Error> {
        self.run_plans(plans, on_finish)
    }
}

/// A scenario that cannot run with the chosen nodes.
pub(crate) struct LeftOut {
    pub(crate) scenario: &'static str,
    pub(crate) reason: String,
}

/// Collects the results of a command's runs, and writes all reports.
pub(crate) struct Reporter<'a> {
    /// The name of the subcommand: `live` or `rehearse`.
    subcommand: &'static str,
    reports: &'a Reports,
    baseline: Baseline,
    /// How often each failure occurred, including those that the baseline accepts.
    tally: Tally,
    findings: Findings,
    /// The JUnit test case of each reported run.
    outcomes: Vec<Outcome>,
    /// Extra JUnit cases that report two holders, because a passing case cannot carry a message.
    overlap_cases: Vec<Outcome>,
    summary_rows: Vec<Row>,
    /// The scenarios of the runs that have not ended.
    pending: Vec<String>,
    left_out: Vec<LeftOut>,
    /// Lines that follow the verdicts.
    notes: Vec<String>,
    /// The command that repeats the first run which failed or proved nothing.
    replay: Option<String>,
    /// The last failure to write a file. It does not stop the runs.
    write_error: Option<Error>,
    /// Whether the setup of a run was broken.
    has_broken_setup: bool,
    /// New failures that await confirmation. The interim report lists them in case CI is cancelled.
    unconfirmed: Vec<Outcome>,
    bar: ProgressBar,
}

impl<'a> Reporter<'a> {
    /// Reads the baseline and checks the output paths, so that errors show before the runs start.
    pub(crate) fn new(subcommand: &'static str, reports: &'a Reports) -> Result<Self, Error> {
        reports.output.check()?;
        let baseline = reports.read_baseline()?;
        for path in reports.write_baseline.iter().chain(&reports.summary) {
            super::check_writable(path)?;
        }

        Ok(Self {
            subcommand,
            reports,
            baseline,
            tally: Tally::default(),
            findings: Findings::default(),
            outcomes: Vec::new(),
            overlap_cases: Vec::new(),
            summary_rows: Vec::new(),
            pending: Vec::new(),
            left_out: Vec::new(),
            notes: Vec::new(),
            replay: None,
            write_error: None,
            has_broken_setup: false,
            unconfirmed: Vec::new(),
            bar: ProgressBar::hidden(),
        })
    }

    /// Registers the scenario of each planned run, and prints the scenarios that are left out.
    pub(crate) fn register(
        &mut self,
        pending: Vec<String>,
        left_out: Vec<LeftOut>,
    ) -> Result<(), Error> {
        for LeftOut { scenario, reason } in &left_out {
            say!("{:<21} {scenario}: {reason}", "left out");
        }

        self.pending = pending;
        self.left_out = left_out;
        self.write_interim_junit()
    }

    /// Shows a bar on a terminal until the runs have ended.
    pub(crate) fn show_progress(&mut self) -> Result<(), Error> {
        self.bar = progress(self.pending.len() as u64, "runs")?;
        self.bar.tick();
        Ok(())
    }

    /// Prints a line above the bar.
    pub(crate) fn say(&self, line: &str) {
        self.bar.suspend(|| say!("{line}"));
    }

    /// Adds a line to the end of the output, and to the summary.
    pub(crate) fn note(&mut self, line: String) {
        self.notes.push(line);
    }

    /// Runs the plans, and passes each run to `report` when its verdict is known.
    pub(crate) fn run_plans(
        &mut self,
        runner: &dyn Runner,
        plans: Vec<Plan>,
        report: &mut dyn FnMut(&mut Self, FinishedRun),
    ) -> Result<(), Error> {
        let mut to_confirm = Vec::new();
        runner.run_plans(plans, &mut |mut run| {
            if run.has_broken_setup {
                self.has_broken_setup = true;
            } else {
                self.tally.add(&run.plan.scenario, &run.baseline_names());
            }

            if self.reports.baseline.is_some() {
                run = comparison::remove_accepted_failures(&self.baseline, run);
                if comparison::needs_confirmation(&self.baseline, &run) {
                    self.add_unconfirmed(&run);
                    to_confirm.push(run);
                    return;
                }
            }
            report(self, run);
        })?;

        for original in to_confirm {
            let run = comparison::confirm(&self.baseline, runner, original)?;
            // `unconfirmed` has the same order as `to_confirm`.
            self.unconfirmed.remove(0);
            report(self, run);
        }
        Ok(())
    }

    fn add_unconfirmed(&mut self, run: &FinishedRun) {
        let scenario = &run.plan.scenario;
        let names = run.baseline_names().join(", ");
        self.say(&format!("{:<8}{scenario:<21} {names}; it is tried again at the end", "new"));

        self.unconfirmed.push(self.junit_case(scenario, run.result.clone()));
        self.defer_error(self.write_interim_junit());
    }

    /// Whether failures are only collected for a baseline.
    pub(crate) const fn is_writing_baseline(&self) -> bool {
        self.reports.write_baseline.is_some()
    }

    /// Prints a run, and writes its artefacts.
    pub(crate) fn add(&mut self, run: FinishedRun) {
        let scenario = &run.plan.scenario;
        for entry in run.entries() {
            self.findings.add(scenario, entry);
        }
        self.print_run(&run);

        self.summary_rows.push(Row::of_run(&run));
        let overlap = self.overlap_case(&run);
        self.overlap_cases.extend(overlap.clone());
        if Verdict::of(&run.result) != Verdict::Valid {
            self.replay.get_or_insert_with(|| run.replay.clone());
        }

        let outcome = match &run.artefacts {
            Some(Artefacts { folder, case }) => self.write_artefacts(&run, folder, case, overlap),
            None => self.junit_case(scenario, run.result),
        };
        self.outcomes.push(outcome);

        if let Some(index) = self.pending.iter().position(|pending| pending == scenario) {
            self.pending.remove(index);
        }
        self.bar.inc(1);
        self.defer_error(self.write_interim_junit());
    }

    fn print_run(&self, run: &FinishedRun) {
        let FinishedRun { plan, result, counts, .. } = run;
        let mut lines = run.lines.iter().map(|line| line.replace('\n', "\n        "));
        let headline = match &run.artefacts {
            Some(Artefacts { case, .. }) => {
                format!("seed {:#x}  {:.1} s  {counts}", plan.seed, case.elapsed.as_secs_f64())
            }
            // The run could not start, and its first line says why.
            None => lines.next().unwrap_or_default(),
        };

        if !run.has_only_expected_findings() {
            self.say(&format!("{:<8}{:<21} {headline}", verdict_label(result), plan.scenario));
        }
        for line in lines {
            self.say(&format!("        {line}"));
        }
    }

    /// Returns an extra JUnit case if a run had two holders, and its verdict does not say so.
    fn overlap_case(&self, run: &FinishedRun) -> Option<Outcome> {
        let why = run.unmentioned_overlap()?.to_owned();
        let name = format!("{}: {TWO_HOLDERS}", run.plan.scenario);
        Some(self.junit_case(&name, CaseResult::Skipped { why }))
    }

    /// Creates a JUnit case that has neither a duration nor files.
    fn junit_case(&self, name: &str, result: CaseResult) -> Outcome {
        outcome(self.subcommand, name, Duration::ZERO, result)
    }

    /// Writes the files of a run if they are wanted, and returns its case for JUnit.
    fn write_artefacts(
        &mut self,
        run: &FinishedRun,
        folder: &str,
        case: &Case,
        overlap: Option<Outcome>,
    ) -> Outcome {
        let is_wanted =
            self.reports.pictures || run.result != CaseResult::Valid || overlap.is_some();
        let files = if is_wanted { self.write_timeline(run, folder, case) } else { None };

        let mut outcome = Outcome { told: run.result.clone(), ..Outcome::of(case, files.as_ref()) };
        if self.subcommand == "live" {
            // CI tracks a test by name, so avoid the title, which includes the library's version.
            outcome.name.clone_from(&run.plan.scenario);
        }

        // Rewrite the run's JUnit file, because the baseline may have changed the verdict.
        if let Some(files) = files {
            let mut outcomes = vec![outcome.clone()];
            outcomes.extend(overlap);
            let suite = Suite { name: self.subcommand.to_owned(), outcomes };
            self.defer_error(write(&files.junit, &junit(&suite)));
        }
        outcome
    }

    fn write_timeline(&mut self, run: &FinishedRun, folder: &str, case: &Case) -> Option<Files> {
        let written = if run.has_only_expected_findings() {
            self.reports.output.write_quietly(folder, case)
        } else {
            self.bar.suspend(|| self.reports.output.write(folder, case))
        };
        self.defer_error(written)
    }

    /// Keeps an error for [`finish`](Self::finish).
    fn defer_error<T>(&mut self, written: Result<T, Error>) -> Option<T> {
        match written {
            Ok(value) => Some(value),
            Err(error) => {
                self.write_error = Some(error);
                None
            }
        }
    }

    /// Updates the JUnit report with the results so far, because CI may be cancelled at any time.
    fn write_interim_junit(&self) -> Result<(), Error> {
        let why = "the harness was stopped before this run had ended".to_owned();
        self.write_junit(&CaseResult::Unknown { why })
    }

    /// Writes the JUnit report. Runs that have not ended get `pending_result`.
    fn write_junit(&self, pending_result: &CaseResult) -> Result<(), Error> {
        let mut cases = self.outcomes.clone();
        cases.extend_from_slice(&self.overlap_cases);
        cases.extend_from_slice(&self.unconfirmed);
        for LeftOut { scenario, reason } in &self.left_out {
            cases.push(self.junit_case(scenario, CaseResult::Skipped { why: reason.clone() }));
        }
        for scenario in &self.pending {
            cases.push(self.junit_case(scenario, pending_result.clone()));
        }

        self.reports.output.write_junit(self.subcommand, cases)
    }

    /// Prints the totals, and writes the reports. `why` explains any runs that are still pending.
    pub(crate) fn finish(mut self, why: &str) -> Result<Verdict, Error> {
        self.bar.finish_and_clear();
        self.print_pending(why);
        if self.reports.baseline.is_some() {
            self.report_obsolete_entries();
        }

        let totals = self.totals();
        self.print_findings();
        self.notes.iter().for_each(|note| say!("{note}"));
        say!("{totals}");

        let report = self.write_junit(&CaseResult::Skipped { why: format!("left out: {why}") });
        let summary = self.write_summary(&totals, why);
        self.defer_error(report.and(summary));

        let verdict = match &self.reports.write_baseline {
            Some(path) => {
                self.write_baseline(path)?;
                Verdict::Valid
            }
            None => conclusion(&self.outcomes, self.replay),
        };

        match self.write_error {
            None => Ok(verdict),
            // The exit code has to show the violation.
            Some(error) if verdict == Verdict::Violation => {
                eprintln!("redlatch-harness: {error}");
                Ok(verdict)
            }
            Some(error) => Err(error),
        }
    }

    /// Says how many of the planned runs never started, if any.
    fn print_pending(&self, why: &str) {
        let pending = self.pending.len();
        let planned = self.outcomes.len() + pending;
        if pending > 0 {
            say!("{:<21} {pending} of {planned} runs: {why}", "left out");
        }
    }

    /// Reports the failures in the baseline that did not happen.
    fn report_obsolete_entries(&mut self) {
        for Accepted { scenario, failure } in self.baseline.obsolete_entries(&self.tally) {
            let why = format!(
                "`{scenario}: {failure}` did not happen; if it is fixed, remove it from the baseline"
            );
            say!("{:<21} {why}", "gone");
            self.summary_rows.push(Row::new(scenario, "gone", &why));
        }
    }

    /// Returns the line that counts the runs with each verdict.
    fn totals(&self) -> String {
        let mut passed = 0;
        let mut skipped = 0;
        let mut failed = 0;
        let mut unknown = 0;
        for Outcome { told: result, .. } in &self.outcomes {
            match result {
                CaseResult::Valid => passed += 1,
                CaseResult::Skipped { .. } => skipped += 1,
                CaseResult::Violated { .. } => failed += 1,
                CaseResult::Unknown { .. } => unknown += 1,
            }
        }

        let runs = count(self.outcomes.len(), "run");
        format!("{runs}: {passed} passed, {skipped} skipped, {failed} failed, {unknown} unknown")
    }

    /// Updates the baseline, unless the runs were too incomplete to show which failures exist.
    fn write_baseline(&self, path: &Path) -> Result<(), Error> {
        if !self.pending.is_empty() {
            return Err(
                "the baseline was not written, because runs were left out: raise --budget".into()
            );
        }

        let is_unknown = |outcome: &Outcome| Verdict::of(&outcome.told) == Verdict::Unknown;
        if self.has_broken_setup || self.outcomes.iter().all(is_unknown) {
            return Err(
                "the baseline was not written, because of the runs that are `unknown`".into()
            );
        }

        write(path, &self.baseline.updated(&self.tally))?;
        say!("baseline: {}", path.display());
        Ok(())
    }

    fn print_findings(&self) {
        if self.findings.lines().next().is_some() {
            say!();
        }

        for (line, story) in self.findings.lines() {
            say!("{line}");
            if let Some(story) = story {
                say!("{:10}{story}", "");
            }
        }
    }

    fn write_summary(&self, totals: &str, why_pending: &str) -> Result<(), Error> {
        let Some(path) = &self.reports.summary else { return Ok(()) };

        let mut rows = self.summary_rows.clone();
        for LeftOut { scenario, reason } in &self.left_out {
            rows.push(Row::new(scenario, "left out", reason));
        }
        // A scenario gets one row, however many of its runs are pending.
        for scenario in BTreeSet::from_iter(&self.pending) {
            rows.push(Row::new(scenario, "left out", why_pending));
        }

        let summary = Summary {
            subcommand: self.subcommand,
            totals,
            findings: &self.findings,
            notes: &self.notes,
            rows,
        };
        summary.append_to(path)
    }
}

const fn verdict_label(result: &CaseResult) -> &'static str {
    match result {
        CaseResult::Valid => "passed",
        CaseResult::Skipped { .. } => "skipped",
        CaseResult::Violated { .. } => "FAILED",
        CaseResult::Unknown { .. } => "unknown",
    }
}
