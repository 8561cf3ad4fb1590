//! Making a plan that shows a violation as simple as possible.

use crate::check::{Invariant, Invariants};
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
pub fn shrink<S: System>(
    system: &S,
    plan: &Plan,
    invariant: Invariant,
    checked: Invariants,
) -> Plan {
    let mut runs = 0;
    let mut violates = |plan: &Plan| {
        runs += 1;
        let outcome = World::run(system, plan, checked).ok();
        let violation = outcome.and_then(|outcome| outcome.violation);
        let same = violation.filter(|violation| violation.invariant == invariant);
        (same.map(|violation| violation.time), runs >= MAX_RUNS)
    };
    let mut best = plan.clone();
    // Nothing after the violation matters.
    if let (Some(time), _) = violates(&best) {
        let mut shorter = best.clone();
        shorter.shape.horizon_ms = u32::try_from(time / 1_000_000 + 1).unwrap_or(u32::MAX);
        if shorter.shape.horizon_ms < best.shape.horizon_ms && violates(&shorter).0.is_some() {
            best = shorter;
        }
    }
    loop {
        let mut simplest = None;
        for candidate in simpler(&best) {
            let (time, out_of_runs) = violates(&candidate);
            if time.is_some() {
                simplest = Some(candidate);
                break;
            }
            if out_of_runs {
                return best;
            }
        }
        match simplest {
            Some(plan) => best = plan,
            None => return best,
        }
    }
}
