//! `live --random`: runs plans until one fails, and shrinks that one.
//!
//! proptest generates each plan as a `ValueTree`, which can *shrink* it: the tree offers simpler
//! plans, and we keep the simplest that still fails in the same way.

use std::time::{Duration, Instant};

use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::{Config, RngSeed, TestRunner};

use super::baseline::{Failure, list_names};
use super::runs::{FinishedRun, Reporter, Runner};
use super::{Error, Verdict};
use crate::live::count;
use crate::live::plan::{Fault, Plan};
use crate::live::random::Plans;

/// The time limit for shrinking a failure, unless `--budget` is set.
const MAX_SHRINKING: Duration = Duration::from_mins(5);
/// How many times to run each simpler plan during shrinking. One run is not enough, because
/// failures on real machines do not always reproduce.
const RUNS_PER_CANDIDATE: usize = 2;

/// The settings of a search for a failing plan.
pub(crate) struct Search {
    pub(crate) generator: Plans,
    pub(crate) seed: u64,
    pub(crate) plan_count: usize,
    /// How many plans run at the same time.
    pub(crate) parallelism: usize,
    /// When `--budget` runs out. `None` means no time limit.
    pub(crate) deadline: Option<Instant>,
}

impl Search {
    /// Runs random plans until one fails, and reports that plan in its simplest form.
    pub(crate) fn run(
        &self,
        runner: &dyn Runner,
        mut reporter: Reporter<'_>,
    ) -> Result<Verdict, Error> {
        let config = Config { rng_seed: RngSeed::Fixed(self.seed), ..Config::default() };
        // This `TestRunner` runs no tests. It only supplies the random numbers.
        let mut randomness = TestRunner::new(config);
        let mut trees = Vec::new();
        for _ in 0..self.plan_count {
            trees.push(self.generator.new_tree(&mut randomness).map_err(|why| why.to_string())?);
        }

        let all_plans: Vec<Plan> = trees.iter().map(ValueTree::current).collect();
        let left_out = Vec::new();
        reporter.register(&all_plans, left_out)?;
        reporter.show_progress()?;

        // Run only `parallelism` plans at a time, so that the search stops soon after a failure.
        for batch in trees.chunks_mut(self.parallelism) {
            let plans = batch.iter().map(ValueTree::current).collect();
            let Some(mut failed) = first_failure(runner, &mut reporter, plans)? else { continue };

            // Find the failed run's tree by comparing plans. An index would not do, because runs
            // end in any order.
            if let Some(tree) = batch.iter_mut().find(|tree| tree.current() == failed.plan) {
                failed = self.shrink(runner, &reporter, tree, failed)?;
            }
            reporter.report(&with_fault_lines(failed));
            return reporter.finish_after_failure();
        }
        reporter.finish()
    }

    /// Shrinks the plan of `failed`. Returns the run of the simplest plan that reproduces at least
    /// one of the original failures.
    fn shrink(
        &self,
        runner: &dyn Runner,
        reporter: &Reporter<'_>,
        tree: &mut dyn ValueTree<Value = Plan>,
        mut failed: FinishedRun,
    ) -> Result<FinishedRun, Error> {
        let failures = failed.failures.clone();
        let faults = count(failed.plan.faults.len(), "fault");
        reporter.say(&format!("shrinking a plan of {faults}: {}", list_names(&failures)));

        let deadline = self.deadline.unwrap_or_else(|| Instant::now() + MAX_SHRINKING);
        let mut has_candidate = tree.simplify();
        while has_candidate && Instant::now() < deadline {
            let Plan { faults, shape, .. } = tree.current();
            reporter.say(&format!(
                "trying {} and {} clients",
                count(faults.len(), "fault"),
                shape.clients
            ));

            if let Some(simpler) = reproduce(runner, tree.current(), &failures)? {
                failed = simpler;
                has_candidate = tree.simplify();
            } else {
                // This plan no longer fails, so the last simplification removed something that the
                // failure needs. Back off to a more complex plan.
                has_candidate = tree.complicate();
            }
        }

        let faults = count(failed.plan.faults.len(), "fault");
        let clients = count(failed.plan.shape.clients.into(), "client");
        let size = format!("{faults} and {clients}");
        if has_candidate {
            reporter.say(&format!("the time was over; the smallest plan so far has {size}"));
        } else {
            reporter.say(&format!("the smallest plan has {size}"));
        }
        Ok(failed)
    }
}

/// Runs a plan several times, and returns a run that had one of these failures, if any did.
fn reproduce(
    runner: &dyn Runner,
    plan: Plan,
    failures: &[Failure],
) -> Result<Option<FinishedRun>, Error> {
    let mut reproduced = None;
    runner.run_plans(vec![plan; RUNS_PER_CANDIDATE], &mut |run| {
        if run.failures.iter().any(|failure| failures.contains(failure)) {
            reproduced = Some(run);
        }
    })?;
    Ok(reproduced)
}

/// Runs the plans, and returns the first run that failed, so that the caller can shrink it. Reports
/// all other runs.
fn first_failure(
    runner: &dyn Runner,
    reporter: &mut Reporter<'_>,
    plans: Vec<Plan>,
) -> Result<Option<FinishedRun>, Error> {
    let mut failed = None;
    reporter.run_plans(runner, plans, &mut |reporter, run| {
        let is_first_failure = failed.is_none() && !run.failures.is_empty();
        // Keep the first failed run for shrinking, which ends the search. The exception is
        // `--write-baseline`, which has to collect the failures of all plans.
        if is_first_failure && !reporter.is_writing_baseline() {
            failed = Some(run);
        } else {
            reporter.report(&with_fault_lines(run));
        }
    })?;
    Ok(failed)
}

/// Prepends a run's faults to its output, as the scenario name `random` does not describe them.
fn with_fault_lines(mut run: FinishedRun) -> FinishedRun {
    run.lines.splice(..0, run.plan.faults.iter().map(Fault::with_times));
    run
}
