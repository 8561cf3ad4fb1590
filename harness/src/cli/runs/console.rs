//! Prints the result of each run of `live` or `rehearse`, above a progress bar.

use indicatif::ProgressBar;
use redlatch_harness::report::CaseResult;

use super::{Artefacts, FinishedRun};

pub(super) struct Console {
    /// Counts the finished runs. It is hidden until a command asks for it.
    pub(super) bar: ProgressBar,
}

impl Console {
    pub(super) fn new() -> Self {
        Self { bar: ProgressBar::hidden() }
    }

    /// Prints a line above the bar.
    pub(super) fn say(&self, line: &str) {
        self.bar.suspend(|| say!("{line}"));
    }

    /// Prints the verdict on a run, and its details below it.
    pub(super) fn print_run(&self, run: &FinishedRun) {
        let FinishedRun { plan, result, counts, .. } = run;
        let mut lines = run.lines.iter().map(|line| line.replace('\n', "\n        "));
        let headline = match &run.artefacts {
            Some(Artefacts { case, .. }) => {
                format!("seed {:#x}  {:.1} s  {counts}", plan.seed, case.elapsed.as_secs_f64())
            }
            // The run could not start, and its first line says why.
            None => lines.next().unwrap_or_default(),
        };

        // Known limits of the client, such as a lack of fencing, are listed once at the end.
        if !run.has_only_expected_findings() {
            self.say(&format!("{:<8}{:<21} {headline}", verdict_label(result), plan.scenario));
        }
        for line in lines {
            self.say(&format!("        {line}"));
        }
    }

    /// Announces a new failure that counts only if it happens again.
    pub(super) fn print_unconfirmed(&self, run: &FinishedRun) {
        let scenario = &run.plan.scenario;
        let names = run.baseline_names().join(", ");
        self.say(&format!("{:<8}{scenario:<21} {names}; it is tried again at the end", "new"));
    }
}

pub(super) const fn verdict_label(result: &CaseResult) -> &'static str {
    match result {
        CaseResult::Valid => "passed",
        CaseResult::Skipped { .. } => "skipped",
        CaseResult::Violated { .. } => "FAILED",
        CaseResult::Unknown { .. } => "unknown",
    }
}
