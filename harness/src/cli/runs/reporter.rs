//! Passes each finished run to the terminal and to the reports, and decides the exit code.
//!
//! A command calls `register`, then `run_and_report`, and at last `finish`. A run is *pending*
//! from `register` until it is reported.
//!
//! A *baseline* is a file of failures that a project accepts. With one, only new failures count,
//! and most of those must first be *confirmed* by more runs. `comparison` has these rules.

use std::path::Path;

use redlatch_harness::live::plan::Plan;
use redlatch_harness::report::{CaseResult, Files, junit};

use super::console::Console;
use super::results::Results;
use super::summary::Summary;
use super::{Artefacts, FinishedRun, LeftOut, Reports, Runner, comparison};
use crate::cli::baseline::{Accepted, Baseline, Tally};
use crate::cli::{Error, Verdict, check_writable, progress, write};

pub(crate) struct Reporter<'a> {
    flags: &'a Reports,
    console: Console,
    /// The verdict on each run, for the JUnit report and the exit code.
    results: Results,
    /// The closing lines of the output, and the Markdown report.
    summary: Summary,
    baseline: Baseline,
    /// How often each failure occurred, including those that the baseline accepts.
    tally: Tally,
    /// The last failure to write a file. It does not stop the runs.
    write_error: Option<Error>,
}

impl<'a> Reporter<'a> {
    /// Reads the baseline and checks the output paths, so that errors show before the runs start.
    pub(crate) fn new(subcommand: &'static str, flags: &'a Reports) -> Result<Self, Error> {
        flags.output.check()?;
        let baseline = flags.read_baseline()?;
        for path in flags.write_baseline.iter().chain(&flags.summary) {
            check_writable(path)?;
        }

        Ok(Self {
            flags,
            console: Console::new(),
            results: Results::new(subcommand),
            summary: Summary::default(),
            baseline,
            tally: Tally::default(),
            write_error: None,
        })
    }

    /// Registers the planned runs as pending, and prints the scenarios that are left out.
    pub(crate) fn register(&mut self, plans: &[Plan], left_out: Vec<LeftOut>) -> Result<(), Error> {
        for LeftOut { scenario, reason } in &left_out {
            say!("{:<21} {scenario}: {reason}", "left out");
        }

        self.results.pending = plans.iter().map(|plan| plan.scenario.clone()).collect();
        self.results.left_out = left_out;
        self.write_interim_junit()
    }

    /// Shows a progress bar on a terminal until the runs have ended.
    pub(crate) fn show_progress(&mut self) -> Result<(), Error> {
        self.console.bar = progress(self.results.pending.len() as u64, "runs")?;
        self.console.bar.tick();
        Ok(())
    }

    /// Prints a line above the progress bar.
    pub(crate) fn say(&self, line: &str) {
        self.console.say(line);
    }

    /// Adds a line to the end of the output, and to the Markdown report.
    pub(crate) fn note(&mut self, line: String) {
        self.summary.add_note(line);
    }

    /// Whether failures are only collected for a baseline.
    pub(crate) const fn is_writing_baseline(&self) -> bool {
        self.flags.write_baseline.is_some()
    }

    /// Runs the plans, and reports each run.
    pub(crate) fn run_and_report(
        &mut self,
        runner: &dyn Runner,
        plans: Vec<Plan>,
    ) -> Result<(), Error> {
        self.run_plans(runner, plans, &mut |reporter, run| reporter.report(&run))
    }

    /// Runs the plans, and passes each run to `on_verdict`, which decides when to `report` it.
    ///
    /// A run with an unconfirmed failure gets its verdict only after all other plans have run.
    pub(crate) fn run_plans(
        &mut self,
        runner: &dyn Runner,
        plans: Vec<Plan>,
        on_verdict: &mut dyn FnMut(&mut Self, FinishedRun),
    ) -> Result<(), Error> {
        let mut unconfirmed = Vec::new();
        runner.run_plans(plans, &mut |run| {
            self.tally_run(&run);
            if self.flags.baseline.is_none() {
                on_verdict(self, run);
                return;
            }

            let run = comparison::remove_accepted_failures(&self.baseline, run);
            if comparison::needs_confirmation(&self.baseline, &run) {
                self.report_unconfirmed(&run);
                unconfirmed.push(run);
            } else {
                on_verdict(self, run);
            }
        })?;

        for original in unconfirmed {
            let run = comparison::confirm(&self.baseline, runner, original)?;
            // `report_unconfirmed` added the interim results in this order, so ours is the oldest.
            self.results.remove_oldest_unconfirmed();
            on_verdict(self, run);
        }
        Ok(())
    }

    /// Prints a run that has its final verdict, and adds it to all reports.
    pub(crate) fn report(&mut self, run: &FinishedRun) {
        self.console.print_run(run);
        self.summary.add_run(run);
        let files = self.write_artefacts(run);
        self.results.add_finished(run, files.as_ref());

        self.console.bar.inc(1);
        self.defer_error(self.write_interim_junit());
    }

    /// Ends the reports. Any run that is still pending did not fit into the time budget.
    pub(crate) fn finish(self) -> Result<Verdict, Error> {
        self.conclude("the time was over")
    }

    /// Ends the reports of a command that has stopped at its first failure.
    pub(crate) fn finish_after_failure(self) -> Result<Verdict, Error> {
        self.conclude("a plan has failed")
    }

    /// Adds a run to the tally, or notes that its setup failed, which forbids writing a baseline.
    fn tally_run(&mut self, run: &FinishedRun) {
        if run.has_broken_setup {
            self.results.has_broken_setup = true;
        } else if !run.is_untested() {
            self.tally.add(&run.plan.scenario, &run.baseline_names());
        }
    }

    /// Prints a new failure, and lists it in the JUnit report until its reruns have decided.
    fn report_unconfirmed(&mut self, run: &FinishedRun) {
        self.console.print_unconfirmed(run);
        self.results.add_unconfirmed(run);
        self.defer_error(self.write_interim_junit());
    }

    /// Writes the folder with a run's timeline. An uneventful run gets one only with `--pictures`.
    ///
    /// Returns the paths of the files, if they were written.
    fn write_artefacts(&mut self, run: &FinishedRun) -> Option<Files> {
        let Artefacts { folder, case } = run.artefacts.as_ref()?;
        let had_two_holders = run.overlap.is_some();
        let is_uneventful = run.result == CaseResult::Valid && !had_two_holders;
        if is_uneventful && !self.flags.pictures {
            return None;
        }

        let written = if run.has_only_expected_findings() {
            // The console omits such runs, so a printed path would seem to belong to another run.
            self.flags.output.write_quietly(folder, case)
        } else {
            self.console.bar.suspend(|| self.flags.output.write(folder, case))
        };
        let files = self.defer_error(written)?;

        // The folder's JUnit file now has the verdict of `case`, which ignores the baseline.
        let suite = self.results.suite_of_run(run, &files);
        self.defer_error(write(&files.junit, &junit(&suite)));
        Some(files)
    }

    /// Prints the closing lines, writes the final reports, and returns the command's verdict.
    fn conclude(mut self, why_pending: &str) -> Result<Verdict, Error> {
        self.console.bar.finish_and_clear();
        self.print_pending(why_pending);
        if self.flags.baseline.is_some() {
            self.report_obsolete_entries();
        }
        self.summary.print(&self.results);

        self.summary.add_missing_runs(&self.results, why_pending);
        self.defer_error(self.write_final_reports(why_pending));

        let verdict = match &self.flags.write_baseline {
            Some(path) => {
                self.write_baseline(path)?;
                // The baseline now accepts every failure that happened.
                Verdict::Valid
            }
            None => self.results.conclude(),
        };

        match self.write_error {
            None => Ok(verdict),
            // An `Err` would exit with the code for "unknown", and hide the violation.
            Some(error) if verdict == Verdict::Violation => {
                eprintln!("redlatch-harness: {error}");
                Ok(verdict)
            }
            Some(error) => Err(error),
        }
    }

    /// Says how many of the planned runs never started, if any.
    fn print_pending(&self, why: &str) {
        let pending = self.results.pending.len();
        let planned = self.results.finished.len() + pending;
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
            self.summary.add_row(scenario, "gone", &why);
        }
    }

    /// Writes the JUnit report and the Markdown report. Tries the second even if the first fails.
    fn write_final_reports(&self, why_pending: &str) -> Result<(), Error> {
        let why = format!("left out: {why_pending}");
        let junit_written = self.write_junit(&CaseResult::Skipped { why });
        let summary_written = match &self.flags.summary {
            Some(path) => self.summary.append_to(path, &self.results),
            None => Ok(()),
        };
        junit_written.and(summary_written)
    }

    /// Updates the baseline, unless the runs were too incomplete to show which failures exist.
    fn write_baseline(&self, path: &Path) -> Result<(), Error> {
        if !self.results.pending.is_empty() {
            return Err(
                "the baseline was not written, because runs were left out: raise --budget".into()
            );
        }

        if self.results.has_broken_setup || !self.results.has_conclusive_run() {
            return Err(
                "the baseline was not written, because of the runs that are `unknown`".into()
            );
        }

        write(path, &self.baseline.updated(&self.tally))?;
        say!("baseline: {}", path.display());
        Ok(())
    }

    /// Returns the value, or keeps the error for `conclude` so that the runs can go on.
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

    /// Writes the JUnit report, in which each pending run has `pending_result`.
    fn write_junit(&self, pending_result: &CaseResult) -> Result<(), Error> {
        let cases = self.results.test_cases(pending_result);
        self.flags.output.write_junit(self.results.subcommand, cases)
    }
}
