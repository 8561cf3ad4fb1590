//! Searches for a planted bug, to test the harness itself.
//!
//! Each bug names the invariant that must find it, and the [`Place`] to search: the model checker
//! or the simulator. For some bugs, a second search with all other invariants must find nothing,
//! which shows that the named invariant is needed.

use std::num::NonZeroUsize;
use std::time::Instant;

use super::registry::{Entry, FaultySystem, Place, Seen};
use super::{BUGS, Evidence, Finding, Row, Verdict};
use crate::check::Invariants;
use crate::model::{Bounds, BoundsError, Budget, Outcome, explore};
use crate::plan::Plan;
use crate::sim::campaign::Campaign;
use crate::sim::{Failure, check_only};
use crate::system::{Sessions, Shared, Shipped, System};

/// The value of `Campaign::jobs` that lets the campaign choose its number of threads.
const AUTOMATIC_JOBS: usize = 0;

/// Searches for the planted bug with this id. Returns `None` if the id is unknown.
#[must_use]
pub fn run_one(id: &str, budget: Budget) -> Option<Row> {
    let bug = BUGS.iter().find(|bug| bug.id == id)?;

    let verdict = search(bug, Scope::ExpectedInvariant, budget);

    let must_others_miss_it = bug.seen == Seen::Once;
    let others = must_others_miss_it.then(|| search(bug, Scope::OtherInvariants, budget));
    Some(Row { bug, verdict, others })
}

/// The invariants that a search checks.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    ExpectedInvariant,
    OtherInvariants,
}

/// Searches for `bug` in the place that its entry names.
fn search(bug: &Entry, scope: Scope, budget: Budget) -> Verdict {
    match bug.place {
        Place::Model(make_bounds) => {
            // A model has its own list of invariants, and here even `Scope::ExpectedInvariant`
            // checks the whole list. The search stops at the first violation, so the expected
            // invariant has to find the bug before any other does.
            let mut bounds = make_bounds();
            if scope == Scope::OtherInvariants {
                bounds.invariants.retain(|invariant| *invariant != bug.found_by);
            }
            search_in_model(bug.system, &bounds, budget)
        }
        Place::Simulator(profile, seeds) => {
            let invariants = match scope {
                Scope::ExpectedInvariant => Invariants::NONE.with(bug.found_by),
                Scope::OtherInvariants => Invariants::ALL.without(bug.found_by),
            };
            let jobs = budget.threads.map_or(AUTOMATIC_JOBS, NonZeroUsize::get);
            let campaign = Campaign { checked: invariants, jobs, ..Campaign::new(profile, seeds) };
            search_in_simulator(bug.system, &campaign)
        }
    }
}

fn search_in_model(system: FaultySystem, bounds: &Bounds, budget: Budget) -> Verdict {
    match system {
        FaultySystem::Exclusive(system) => judge_search(explore(&system, bounds, &budget)),
        FaultySystem::Shared(bug) => {
            // The model checker runs bare locks, without the sessions that the simulator adds.
            let system = Shared { clients: Shipped, bug: Some(bug) };
            judge_search(explore(&system, bounds, &budget))
        }
        FaultySystem::Repair(model, bug) => {
            judge_search(model.explore_with(Some(bug), bounds, &budget))
        }
        FaultySystem::Restart(model, bug) => {
            judge_search(model.explore_with(Some(bug), bounds, &budget))
        }
        FaultySystem::Session(_) => {
            Verdict::Unknown { why: "the model checker cannot run sessions".to_owned() }
        }
    }
}

fn search_in_simulator(system: FaultySystem, campaign: &Campaign) -> Verdict {
    match system {
        FaultySystem::Exclusive(system) => simulate(&system, campaign),
        FaultySystem::Shared(bug) => {
            let system = Shared { clients: Sessions::default(), bug: Some(bug) };
            simulate(&system, campaign)
        }
        FaultySystem::Session(bug) => simulate(&Sessions { bug, ..Sessions::default() }, campaign),
        FaultySystem::Repair(..) | FaultySystem::Restart(..) => {
            Verdict::Unknown { why: "only the model checker has this bug".to_owned() }
        }
    }
}

/// Turns the result of the model checker into a verdict.
fn judge_search(result: Result<Outcome, BoundsError>) -> Verdict {
    let outcome = match result {
        Ok(outcome) => outcome,
        Err(error) => return Verdict::Unknown { why: error.to_string() },
    };

    let tries = outcome.states as u64;
    let Some(story) = outcome.violation else {
        if outcome.complete {
            return Verdict::Missed { tries };
        }
        return Verdict::Unknown { why: format!("given up after {tries} states") };
    };

    Verdict::Found(Box::new(Finding {
        by: story.invariant,
        sentence: story.end.clone(),
        steps: story.steps.len(),
        tries,
        elapsed: outcome.elapsed,
        evidence: Evidence::Story(story),
    }))
}

/// Runs the campaign's seeds, and shrinks the plan of the first failing seed.
fn simulate(system: &(impl System + Sync), campaign: &Campaign) -> Verdict {
    let started = Instant::now();
    let report = campaign.run(system, |_| {});
    let Some((seed, _)) = report.failures.first() else {
        return Verdict::Missed { tries: report.runs };
    };

    // A campaign keeps no histories, so run the seed again.
    let invariants = campaign.checked;
    let plan = Plan::draw(*seed, campaign.profile);
    let Err(Failure::Violated(found)) = check_only(&plan, system, invariants) else {
        let why = format!("seed {seed:#x} fails only sometimes: the simulator is broken");
        return Verdict::Unknown { why };
    };
    let elapsed = started.elapsed();

    let shrunk = found.shrunk(system, invariants);
    debug_assert!(shrunk.plan.validate().is_ok(), "the shrunk plan is valid");
    debug_assert!(!shrunk.violation.story.is_empty() && !shrunk.history.events().is_empty());

    Verdict::Found(Box::new(Finding {
        by: shrunk.violation.invariant,
        sentence: shrunk.violation.story.clone(),
        steps: shrunk.history.events().len(),
        // Seeds count from 0.
        tries: seed + 1,
        elapsed,
        evidence: Evidence::Counterexample(shrunk),
    }))
}
