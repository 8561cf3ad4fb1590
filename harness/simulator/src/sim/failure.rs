//! Checks one plan, describes its failure, and shrinks it.

use std::fmt;

use crate::check::{Invariant, Invariants, Violation};
use crate::clock::{MILLISECOND, TrueTime};
use crate::history::History;
use crate::plan::{Plan, PlanError, simpler};
use crate::sim::world::{Outcome, World};
use crate::system::System;

/// The maximum number of runs for shrinking one plan; each takes a millisecond or two.
const MAX_RUNS: u32 = 4_000;

/// The reason why a plan did not pass.
#[derive(Clone, Debug)]
pub enum Failure {
    /// The plan is invalid.
    Plan(PlanError),
    /// An invariant was violated.
    Violated(Box<Counterexample>),
}

/// A plan that shows a violation.
#[derive(Clone, Debug)]
pub struct Counterexample {
    /// The plan. Replaying it gives the same history.
    pub plan: Plan,
    /// The violation.
    pub violation: Violation,
    /// All events up to the violation.
    pub history: History,
}

impl Counterexample {
    /// Returns the simplest counterexample that shrinking finds for the same invariant. Shrinking
    /// removes faults, shortens them and simplifies the shape, one step at a time.
    #[must_use]
    pub fn shrunk<S: System>(&self, system: &S, checked: Invariants) -> Self {
        let mut search = Search { system, invariant: self.violation.invariant, checked, runs: 0 };
        let mut plan = search.end_at_violation(&self.plan).unwrap_or_else(|| self.plan.clone());
        while let Some(simpler) = search.simplify(&plan) {
            plan = simpler;
        }

        match check_only(&plan, system, checked) {
            Err(Failure::Violated(simpler)) => *simpler,
            Ok(_) | Err(Failure::Plan(_)) => self.clone(),
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Plan(error) => error.fmt(f),
            Self::Violated(counterexample) => {
                writeln!(f, "{}", counterexample.violation)?;
                write!(f, "{}", counterexample.plan)
            }
        }
    }
}

impl std::error::Error for Failure {}

/// Runs `plan` on `system` and checks every invariant that has to hold under it.
///
/// # Errors
/// [`Failure`] if the plan is invalid or an invariant is violated. A violation includes the
/// history.
pub fn check<S: System>(plan: &Plan, system: &S) -> Result<Outcome, Failure> {
    check_only(plan, system, Invariants::ALL)
}

/// Like [`check`], but checks only some invariants. For example, a lock that has no fences, or
/// reports losses late, can still be checked for exclusion.
///
/// # Errors
/// [`Failure`] if the plan is invalid or an invariant is violated. A violation includes the
/// history.
pub fn check_only<S: System>(
    plan: &Plan,
    system: &S,
    checked: Invariants,
) -> Result<Outcome, Failure> {
    let outcome = World::run(system, plan, checked).map_err(Failure::Plan)?;
    let Some(violation) = outcome.violation else { return Ok(outcome) };

    // Replay the plan to get its events: the first run kept only the hash of its history.
    let (_, history) = replay(plan, system, checked).map_err(Failure::Plan)?;
    let plan = plan.clone();
    Err(Failure::Violated(Box::new(Counterexample { plan, violation, history })))
}

/// Runs `plan` and records the history, whether or not there is a violation.
///
/// # Errors
/// [`PlanError`] if the plan is invalid.
pub fn replay<S: System>(
    plan: &Plan,
    system: &S,
    checked: Invariants,
) -> Result<(Outcome, History), PlanError> {
    let mut world = World::new(system, plan, checked)?;
    while world.step() {}
    Ok(world.finish())
}

/// A search for plans that violate one invariant.
struct Search<'a, S> {
    system: &'a S,
    invariant: Invariant,
    checked: Invariants,
    runs: u32,
}

impl<S: System> Search<'_, S> {
    /// Returns a copy of the plan whose period with faults (`horizon_ms`) ends just after the
    /// violation. Returns `None` if that copy is no shorter, or does not fail.
    fn end_at_violation(&mut self, plan: &Plan) -> Option<Plan> {
        let time = self.violated_at(plan)?;
        let horizon_ms = u32::try_from(time / MILLISECOND + 1).unwrap_or(u32::MAX);
        if horizon_ms >= plan.shape.horizon_ms {
            return None;
        }

        let mut shorter = plan.clone();
        shorter.shape.horizon_ms = horizon_ms;
        let still_fails = self.violated_at(&shorter).is_some();
        if still_fails { Some(shorter) } else { None }
    }

    /// Returns the first plan that is one step simpler and still fails.
    fn simplify(&mut self, plan: &Plan) -> Option<Plan> {
        for candidate in simpler(plan) {
            if self.violated_at(&candidate).is_some() {
                return Some(candidate);
            }
            if self.runs >= MAX_RUNS {
                break;
            }
        }
        None
    }

    /// Runs `plan`, and returns the time at which it violates the invariant.
    fn violated_at(&mut self, plan: &Plan) -> Option<TrueTime> {
        self.runs += 1;

        let outcome = World::run(self.system, plan, self.checked).ok()?;
        let violation = outcome.violation?;
        (violation.invariant == self.invariant).then_some(violation.time)
    }
}
