//! Passes each finished run to the terminal and to the reports, and decides the exit code.
//!
//! A command calls `register`, then `run_and_report`, and finally `finish`. With a baseline, only
//! failures that the baseline lacks can fail the command: see `needs_confirmation`.

use std::path::Path;

use indicatif::ProgressBar;
use redlatch_simulator::internal::{CaseResult, Files, junit};

use super::results::{Results, verdict_label};
use super::summary::Summary;
use super::{Artefacts, FinishedRun, LeftOut, NOT_STARTED, Reports, Runner, not_started};
use crate::cli::baseline::{Accepted, Baseline, Tally, list_names, list_with_causes};
use crate::cli::{Error, Verdict, check_writable, progress, write};
use crate::live::plan::Plan;

/// The offsets that are added to a failed run's seed, one for each rerun. They are large, because
/// the regular rounds already use the next few seeds.
const RERUN_SEED_OFFSETS: [u64; 2] = [1 << 16, 2 << 16];

/// The index of the original run, which `confirm` lists before its reruns.
const ORIGINAL: usize = 0;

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
    /// The latest error from writing a file. Such an error does not stop the runs.
    write_error: Option<Error>,
    /// The client's startup error, if the client has not started in any run.
    start_error: Option<String>,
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
            start_error: None,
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

    /// Returns `true` with `--write-baseline`, where failures go into the baseline instead of
    /// failing the command.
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

            let run = remove_accepted_failures(&self.baseline, run);
            if needs_confirmation(&self.baseline, &run) {
                self.report_unconfirmed(&run);
                unconfirmed.push(run);
            } else {
                on_verdict(self, run);
            }
        })?;
        self.start_error = runner.start_error();

        for original in unconfirmed {
            let run = confirm(&self.baseline, runner, original)?;
            // Remove the provisional JUnit entry that `report_unconfirmed` added for this run. Runs
            // are confirmed in the order in which they failed, so it is the oldest entry.
            self.results.remove_oldest_unconfirmed();
            on_verdict(self, run);
        }
        Ok(())
    }

    /// Prints a run that has its final verdict, and adds it to all reports.
    pub(crate) fn report(&mut self, run: &FinishedRun) {
        self.console.print_run(run);
        self.summary.add_run(run);

        let run = self.flags.for_upload(run);
        let files = self.write_artefacts(&run);
        self.results.add_finished(&run, files.as_ref());

        self.console.bar.inc(1);
        self.defer_error(self.write_interim_junit());
    }

    /// Writes the final reports, and returns the command's verdict. Runs that are still pending
    /// were skipped, because the client could not start or the time budget was spent.
    pub(crate) fn finish(self) -> Result<Verdict, Error> {
        let why_pending =
            if self.start_error.is_some() { NOT_STARTED } else { "the time was over" };
        self.conclude(why_pending)
    }

    /// Ends the reports of a command that has stopped at its first failure.
    pub(crate) fn finish_after_failure(self) -> Result<Verdict, Error> {
        self.conclude("a plan has failed")
    }

    /// Adds a run to the tally. If the run's setup failed, sets `has_broken_setup` instead, so that
    /// no baseline is written.
    fn tally_run(&mut self, run: &FinishedRun) {
        if run.has_broken_setup {
            self.results.has_broken_setup = true;
        } else if !run.is_untested() {
            self.tally.add(&run.plan.scenario, &run.baseline_failures());
        }
    }

    /// Prints a failure that is not in the baseline, and adds a provisional entry to the JUnit
    /// report. The entry stays until reruns have shown whether the failure repeats.
    fn report_unconfirmed(&mut self, run: &FinishedRun) {
        self.console.print_unconfirmed(run);
        self.results.add_unconfirmed(&self.flags.for_upload(run));
        self.defer_error(self.write_interim_junit());
    }

    /// Writes the folder with a run's timeline. A run that passed without two holders gets one only
    /// with `--pictures`.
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
            // Don't print the path. The console omits this run, so the path would seem to belong to
            // another run.
            self.flags.output.write_quietly(folder, case)
        } else {
            self.console.bar.suspend(|| self.flags.output.write(folder, case))
        };
        let files = self.defer_error(written)?;

        // Overwrite the JUnit file in the run's folder. It was just written with the verdict of
        // `case`, which does not take the baseline into account.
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

        if let Some(error) = &self.start_error {
            self.results.conclude();
            return Err(not_started(error));
        }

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
            // Print the write error instead of returning it. An `Err` would exit with the code for
            // "unknown", and hide the violation.
            Some(error) if verdict == Verdict::Violation => {
                eprintln!("redlatch-harness: {error}");
                Ok(verdict)
            }
            Some(error) => Err(error),
        }
    }

    /// Prints how many of the planned runs never started, if any.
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

    /// Updates the baseline. Returns an error instead if some runs never started, a setup was
    /// broken, or no run was conclusive, because the baseline could then miss failures.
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

    /// Writes the JUnit report. Runs that are still pending are listed with the result
    /// `pending_result`.
    fn write_junit(&self, pending_result: &CaseResult) -> Result<(), Error> {
        let cases = self.results.test_cases(pending_result);
        self.flags.output.write_junit(self.results.subcommand, cases)
    }
}

/// Removes the failures that the baseline accepts. If it accepts all, the run counts as skipped.
fn remove_accepted_failures(baseline: &Baseline, mut run: FinishedRun) -> FinishedRun {
    let failures = run.baseline_failures();
    if failures.is_empty() {
        return run;
    }

    let scenario = run.plan.scenario.clone();
    if failures.iter().all(|failure| baseline.accepts(&scenario, failure)) {
        return run.excused(format!("accepted by the baseline: {}", list_names(&failures)));
    }

    run.failures.retain(|failure| !baseline.accepts(&scenario, failure));

    // The result may describe an accepted failure, which would mislead a reader of the JUnit file.
    if let Some((_, invariant, story)) = run.first_unexcused().cloned() {
        let replay = run.replay.clone();
        run.result = CaseResult::Violated { invariant: invariant.to_string(), story, replay };
    }

    // Tell the user which entries the baseline lacks. Call `baseline_failures` again for that,
    // because `failures` still includes the accepted failures.
    let missing_entries: Vec<_> =
        run.baseline_failures().iter().map(|failure| format!("`{scenario}: {failure}`")).collect();
    run.lines.push(format!("the baseline does not have {}", missing_entries.join(", ")));
    run
}

/// Returns whether a run needs reruns. Its accepted failures must already have been removed.
///
/// Most libraries have failures that are intermittent, so no baseline lists them all. A new failure
/// therefore fails the command only if reruns with other seeds fail too, which *confirms* it. A
/// *critical* failure, such as two holders, needs no confirmation.
///
/// An inconclusive run is treated like a failure named `unknown`. A run's `baseline_failures`
/// include that name, whereas its `failures` do not.
fn needs_confirmation(baseline: &Baseline, run: &FinishedRun) -> bool {
    let has_new_failure = !run.baseline_failures().is_empty();
    has_new_failure && !has_critical_failure(baseline, run)
}

/// Repeats a run with two other seeds, and returns whichever of the three runs should be reported.
fn confirm(
    baseline: &Baseline,
    runner: &dyn Runner,
    original: FinishedRun,
) -> Result<FinishedRun, Error> {
    let plan = &original.plan;
    let reruns =
        RERUN_SEED_OFFSETS.map(|offset| runner.with_seed(plan, plan.seed.wrapping_add(offset)));
    let mut runs = vec![original];
    runner.run_ignoring_budget(reruns.into(), &mut |run| {
        runs.push(remove_accepted_failures(baseline, run))
    })?;

    // The problem is confirmed if none of the three runs passed. Report a run that failed if there
    // is one, because it says more than an inconclusive run.
    let is_confirmed = runs.iter().all(|run| Verdict::of(&run.result) != Verdict::Valid);
    if is_confirmed {
        let first_failed = runs.iter().position(|run| !run.failures.is_empty());
        return Ok(runs.swap_remove(first_failed.unwrap_or(ORIGINAL)));
    }

    // If a rerun had a critical failure, report that rerun: such a failure needs no confirmation.
    if let Some(index) = runs.iter().position(|run| has_critical_failure(baseline, run)) {
        return Ok(runs.swap_remove(index));
    }

    // At least one rerun has passed, so report the original run as skipped instead of failed.
    let original = runs.swap_remove(ORIGINAL);
    let names = list_with_causes(&original.baseline_failures());
    let why = format!("not in the baseline, but it did not happen three times in a row: {names}");
    Ok(original.excused(why))
}

fn has_critical_failure(baseline: &Baseline, run: &FinishedRun) -> bool {
    run.failures.iter().any(|failure| baseline.is_critical(failure.name))
}

struct Console {
    /// Counts the finished runs. The bar is hidden until a command enables it.
    bar: ProgressBar,
}

impl Console {
    fn new() -> Self {
        Self { bar: ProgressBar::hidden() }
    }

    /// Prints a line above the bar.
    fn say(&self, line: &str) {
        self.bar.suspend(|| say!("{line}"));
    }

    /// Prints the verdict on a run, and its details below it.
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

        // Omit a run that shows only known limitations of the client, such as a lack of fencing.
        // These limitations are listed once, at the end.
        if !run.has_only_expected_findings() {
            self.say(&format!("{:<8}{:<21} {headline}", verdict_label(result), plan.scenario));
        }
        for line in lines {
            self.say(&format!("        {line}"));
        }
    }

    /// Prints that a run had a failure which is not in the baseline, and which still has to be
    /// confirmed by reruns.
    fn print_unconfirmed(&self, run: &FinishedRun) {
        let scenario = &run.plan.scenario;
        let names = list_with_causes(&run.baseline_failures());
        self.say(&format!("{:<8}{scenario:<21} {names}; it is tried again at the end", "new"));
    }
}
