//! Checks a lock client against all named scenarios, for `Subject::check_all_scenarios`.
//!
//! A *scenario* is one kind of failure, such as a hung node. Its *verdict* is the run if the client
//! has passed, and an error if it has violated a rule or the run has proved nothing.

use std::collections::HashSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{iter, panic, thread};

use super::{Subject, show_error};
use crate::live::run::{Run, RunError};
use crate::live::scenario::{SCENARIOS, Scenario};
use crate::live::show_progress;

impl Subject {
    /// Checks all scenarios, on this thread and one more.
    pub(super) fn check_scenarios_in_parallel(&self, seed: u64) -> Result<Vec<Run>, RunError> {
        let next_index = AtomicUsize::new(0);
        let verdicts = thread::scope(|scope| {
            let helper = scope.spawn(|| self.check_remaining_scenarios(&next_index, seed));
            let mut verdicts = self.check_remaining_scenarios(&next_index, seed);
            verdicts.extend(helper.join().unwrap_or_else(|cause| panic::resume_unwind(cause)));
            verdicts
        });
        combine_verdicts(verdicts)
    }

    /// Runs scenarios until none is left. Threads divide the work by sharing `next_index`.
    fn check_remaining_scenarios(
        &self,
        next_index: &AtomicUsize,
        seed: u64,
    ) -> Vec<Result<Run, RunError>> {
        let mut verdicts = Vec::new();
        while let Some(scenario) = SCENARIOS.get(next_index.fetch_add(1, Ordering::Relaxed)) {
            if let Some(why) = self.reason_to_skip(scenario) {
                show_progress(&format!("{}: left out, because it {why}", scenario.name));
                continue;
            }

            let verdict = self.verdict_of(&scenario.plan(seed, self.sizes));
            show_verdict(scenario.name, &verdict);
            verdicts.push(verdict);
        }
        verdicts
    }

    /// Returns why `scenario` cannot run on these servers, or `None` if it can.
    pub(super) fn reason_to_skip(&self, scenario: &Scenario) -> Option<String> {
        if !scenario.fits(self.sizes.nodes) {
            return Some("needs more nodes".to_owned());
        }
        let need = scenario.needs.iter().find(|need| !self.node_abilities.contains(need))?;
        Some(format!("needs nodes that can {need}"))
    }
}

/// Writes a scenario's verdict to standard error.
fn show_verdict(name: &str, verdict: &Result<Run, RunError>) {
    let lines: Vec<_> = match verdict {
        // `verdict_of` has said so.
        Ok(run) if run.untested().is_some() => return,
        Ok(run) => iter::once("passed".to_owned()).chain(remarks(run)).collect(),
        Err(error) => return show_error(name, error),
    };
    show_progress(&format!("{name}: {}", lines.join("\n  ")));
}

/// Returns the runs if all have passed, or else one error that lists all the others.
fn combine_verdicts(verdicts: Vec<Result<Run, RunError>>) -> Result<Vec<Run>, RunError> {
    let mut runs = Vec::new();
    let mut errors = Vec::new();
    for verdict in verdicts {
        match verdict {
            Ok(run) => runs.push(run),
            Err(error) => errors.push(error),
        }
    }
    if errors.is_empty() {
        return Ok(runs);
    }

    let messages: Vec<_> = errors.iter().map(RunError::to_string).collect();
    if errors.iter().any(|error| matches!(error, RunError::Violated(_))) {
        return Err(RunError::Violated(messages.join("\n")));
    }
    Err(RunError::Unknown(messages.join("\n")))
}

/// Returns the first warning of each kind, and the rules that a run has skipped.
fn remarks(run: &Run) -> Vec<String> {
    let mut lines = Vec::new();
    let mut seen_headlines = HashSet::new();
    for warning in &run.warnings {
        if seen_headlines.insert(warning.headline()) {
            lines.push(format!("warning: {}: {}", warning.headline(), warning.story));
        }
    }

    // `proven` is the report's note on the limits of a run. After a pass, it has one line for each
    // rule that was not checked.
    if let Some(skipped_rules) = &run.case.proven {
        lines.extend(skipped_rules.lines().map(str::to_owned));
    }
    lines
}
