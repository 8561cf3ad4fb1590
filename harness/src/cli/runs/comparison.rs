//! Compares runs with a *baseline*, the file of failures that a project accepts.
//!
//! Most libraries have failures that show only now and then, so no baseline lists them all. A new
//! failure therefore counts only if reruns with other seeds *confirm* it. The exception is a
//! *critical* failure, such as two holders, which counts at once.
//!
//! An inconclusive run is treated like a failure named `unknown`. A run's `baseline_names` include
//! that name, whereas its `failures` do not.

use super::{FinishedRun, Runner};
use crate::cli::baseline::Baseline;
use crate::cli::{Error, Verdict};

/// Added to a failed run's seed, one for each rerun. They are large, because the regular rounds
/// already use the next few seeds.
const RERUN_SEED_OFFSETS: [u64; 2] = [1 << 16, 2 << 16];

/// The index of the original run, which `confirm` lists before its reruns.
const ORIGINAL: usize = 0;

/// Removes the failures that the baseline accepts. If it accepts all, the run counts as skipped.
pub(super) fn remove_accepted_failures(baseline: &Baseline, mut run: FinishedRun) -> FinishedRun {
    let names = run.baseline_names();
    if names.is_empty() {
        return run;
    }

    let scenario = run.plan.scenario.clone();
    if names.iter().all(|name| baseline.accepts(&scenario, name)) {
        return run.excused(format!("accepted by the baseline: {}", names.join(", ")));
    }

    run.failures.retain(|name| !baseline.accepts(&scenario, name));
    // Unlike `names`, this list no longer has the accepted failures.
    let missing_entries: Vec<_> =
        run.baseline_names().iter().map(|name| format!("`{scenario}: {name}`")).collect();
    run.lines.push(format!("the baseline does not have {}", missing_entries.join(", ")));
    run
}

/// Returns whether a run needs reruns. Its accepted failures must already have been removed.
pub(super) fn needs_confirmation(baseline: &Baseline, run: &FinishedRun) -> bool {
    let has_new_failure = !run.baseline_names().is_empty();
    has_new_failure && !has_critical_failure(baseline, run)
}

/// Repeats a run with two other seeds, and returns the one of the three runs to report.
pub(super) fn confirm(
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

    // The problem is confirmed if no run passed. A real failure says more than an inconclusive run.
    let is_confirmed = runs.iter().all(|run| Verdict::of(&run.result) != Verdict::Valid);
    if is_confirmed {
        let first_failed = runs.iter().position(|run| !run.failures.is_empty());
        return Ok(runs.swap_remove(first_failed.unwrap_or(ORIGINAL)));
    }

    // A rerun may have found something that needs no confirmation.
    if let Some(index) = runs.iter().position(|run| has_critical_failure(baseline, run)) {
        return Ok(runs.swap_remove(index));
    }

    // A rerun has passed, so the original failure does not count.
    let original = runs.swap_remove(ORIGINAL);
    let names = original.baseline_names().join(", ");
    let why = format!("not in the baseline, but it did not happen three times in a row: {names}");
    Ok(original.excused(why))
}

fn has_critical_failure(baseline: &Baseline, run: &FinishedRun) -> bool {
    run.failures.iter().any(|failure| baseline.is_critical(failure))
}
