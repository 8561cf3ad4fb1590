//! The verdicts on all planned runs, from which the reports and the exit code are made.

use std::collections::VecDeque;
use std::time::Duration;

use redlatch_simulator::internal::{CaseResult, Files, Outcome as TestCase, Suite};

use super::{Artefacts, FinishedRun, LeftOut};
use crate::cli::baseline::TWO_HOLDERS;
use crate::cli::{Verdict, artefacts};
use crate::live::count;

pub(super) const fn verdict_label(result: &CaseResult) -> &'static str {
    match result {
        CaseResult::Valid => "passed",
        CaseResult::Skipped { .. } => "skipped",
        CaseResult::Violated { .. } => "FAILED",
        CaseResult::Unknown { .. } => "unknown",
    }
}

/// Tracks the state of each planned run, and lists the runs as test cases for JUnit.
///
/// A run is *pending* until it has its final verdict, and then *finished*. The list of test cases
/// is complete at any time, so that a cancelled CI job still shows which runs are missing.
#[derive(Default)]
pub(super) struct Results {
    /// The name of the test suite: `live` or `rehearse`.
    pub(super) subcommand: &'static str,
    /// The scenario of each pending run.
    pub(super) pending: Vec<String>,
    pub(super) left_out: Vec<LeftOut>,
    pub(super) finished: Vec<TestCase>,
    /// The finished runs as the JUnit report shows them, with the output of the runs that did not
    /// pass.
    detailed: Vec<TestCase>,
    /// The provisional test cases of failures that are not in the baseline, the oldest first. Their
    /// runs stay pending until reruns have shown whether the failures repeat.
    unconfirmed: VecDeque<TestCase>,
    /// An extra test case for each run that did not fail, although a lock had two holders.
    overlaps: Vec<TestCase>,
    /// The command that repeats the first run which failed or was inconclusive.
    replay: Option<String>,
    /// Whether any run had a broken setup, such as a server that did not start.
    pub(super) has_broken_setup: bool,
}

impl Results {
    pub(super) fn new(subcommand: &'static str) -> Self {
        Self { subcommand, ..Self::default() }
    }

    /// Marks a run as finished. `files` become the attachments of its test case.
    pub(super) fn add_finished(&mut self, run: &FinishedRun, files: Option<&Files>) {
        let case = self.main_case(run, files);
        self.finished.push(TestCase { result: run.result.clone(), ..case.clone() });
        self.detailed.push(case);
        self.overlaps.extend(self.overlap_case(run));
        if Verdict::of(&run.result) != Verdict::Valid {
            self.replay.get_or_insert_with(|| run.replay.clone());
        }

        // Pending runs of one scenario are interchangeable, so remove any one of them.
        if let Some(index) = self.pending.iter().position(|name| *name == run.plan.scenario) {
            self.pending.remove(index);
        }
    }

    /// Lists a failure while reruns check whether it repeats. Its run stays pending.
    pub(super) fn add_unconfirmed(&mut self, run: &FinishedRun) {
        self.unconfirmed.push_back(self.bare_case(&run.plan.scenario, run.result_with_output()));
    }

    /// Removes the failure whose reruns have just ended. Failures are rerun in order.
    pub(super) fn remove_oldest_unconfirmed(&mut self) {
        self.unconfirmed.pop_front();
    }

    /// Returns all test cases. Pending runs get `pending_result`.
    pub(super) fn test_cases(&self, pending_result: &CaseResult) -> Vec<TestCase> {
        let mut cases = self.detailed.clone();
        cases.extend_from_slice(&self.overlaps);
        cases.extend(self.unconfirmed.iter().cloned());

        for LeftOut { scenario, reason } in &self.left_out {
            cases.push(self.bare_case(scenario, CaseResult::Skipped { why: reason.clone() }));
        }
        for scenario in &self.pending {
            cases.push(self.bare_case(scenario, pending_result.clone()));
        }
        cases
    }

    /// Returns a suite with only the test cases of this run.
    pub(super) fn suite_of_run(&self, run: &FinishedRun, files: &Files) -> Suite {
        let mut cases = vec![self.main_case(run, Some(files))];
        cases.extend(self.overlap_case(run));
        Suite { name: self.subcommand.to_owned(), outcomes: cases }
    }

    /// Returns the line that counts the runs with each verdict.
    pub(super) fn totals(&self) -> String {
        let mut passed = 0;
        let mut skipped = 0;
        let mut failed = 0;
        let mut unknown = 0;
        for TestCase { result, .. } in &self.finished {
            match result {
                CaseResult::Valid => passed += 1,
                CaseResult::Skipped { .. } => skipped += 1,
                CaseResult::Violated { .. } => failed += 1,
                CaseResult::Unknown { .. } => unknown += 1,
            }
        }

        let runs = count(self.finished.len(), "run");
        format!("{runs}: {passed} passed, {skipped} skipped, {failed} failed, {unknown} unknown")
    }

    pub(super) fn has_conclusive_run(&self) -> bool {
        let mut results = self.finished.iter().map(|case| &case.result);
        results.any(|result| Verdict::of(result) != Verdict::Unknown)
    }

    /// Prints the command that repeats the first failed run, or else the first inconclusive run, if
    /// any. Returns the worst verdict.
    pub(super) fn conclude(&self) -> Verdict {
        artefacts::conclusion(&self.finished, self.replay.clone())
    }

    /// Returns the test case with the verdict on a run.
    fn main_case(&self, run: &FinishedRun, files: Option<&Files>) -> TestCase {
        let Some(Artefacts { case: record, .. }) = &run.artefacts else {
            return self.bare_case(&run.plan.scenario, run.result_with_output());
        };

        let mut case = TestCase::of(record, files);
        // Replace the verdict from `record`, which still includes failures that the baseline
        // accepts or that did not repeat.
        case.result = run.result_with_output();
        if self.subcommand == "live" {
            // Name the case after its scenario. CI tracks a test by its name, and the default name
            // would change with the library's version.
            case.name.clone_from(&run.plan.scenario);
        }
        case
    }

    /// Returns an extra test case if a lock had two holders, although the run did not fail.
    ///
    /// The case is marked as skipped, because a JUnit case that passed cannot carry a message.
    fn overlap_case(&self, run: &FinishedRun) -> Option<TestCase> {
        let why = run.unmentioned_overlap()?.to_owned();
        let name = format!("{}: {TWO_HOLDERS}", run.plan.scenario);
        Some(self.bare_case(&name, CaseResult::Skipped { why }))
    }

    /// Creates a test case that has neither a duration nor files.
    fn bare_case(&self, name: &str, result: CaseResult) -> TestCase {
        artefacts::outcome(self.subcommand, name, Duration::ZERO, result)
    }
}
