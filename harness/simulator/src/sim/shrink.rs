//! Making a plan that shows a violation as simple as possible.

use crate::check::{Invariant, Invariants};
use crate::clock::{MILLISECOND, TrueTime};
use crate::plan::{Plan, simpler};
use crate::sim::world::World;
use crate::system::System;

/// The maximum number of runs for shrinking one plan; each takes a millisecond or two.
const MAX_RUNS: u32 = 4_000;

/// Returns the simplest plan found that still violates `invariant`. Shrinking removes faults,
/// shortens them and simplifies the shape, one step at a time.
///
/// Each random choice depends only on the seed and the identity of its event, so removing one part
/// of a plan leaves the choices for the rest unchanged.
#[must_use]
#[cfg_attr(not(all_promised), doc(hidden))]
pub fn shrink<S: System>(
    system: &S,
    plan: &Plan,
    invariant: Invariant,
    checked: Invariants,
) -> Plan {
    let mut search = Search { system, invariant, checked, runs: 0 };

    let mut best = search.end_at_violation(plan).unwrap_or_else(|| plan.clone());
    while let Some(simpler) = search.simplify(&best) {
        best = simpler;
    }
    best
}

/// A search for plans that violate one invariant.
struct Search<'a, S> {
    system: &'a S,
    invariant: Invariant,
    checked: Invariants,
    runs: u32,
}

impl<S: System> Search<'_, S> {
    /// Returns the plan without the time after its violation, if it then still fails.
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

    /// Runs `plan`, and returns when it violates the invariant.
    fn violated_at(&mut self, plan: &Plan) -> Option<TrueTime> {
        self.runs += 1;

        let outcome = World::run(self.system, plan, self.checked).ok()?;
        let violation = outcome.violation?;
        (violation.invariant == self.invariant).then_some(violation.time)
    }
}
