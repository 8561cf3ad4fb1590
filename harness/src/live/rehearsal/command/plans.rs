//! Prepares the plans of `redlatch-harness rehearse`, and predicts their effect on a program.
//!
//! A *scenario* is a named kind of failure, such as `node-hung`. A *plan* lists the faults that a
//! seed draws for it. An *outage* is a time in which the program reaches no majority of the nodes.

use std::time::Duration;

use crate::live::plan::{Fault, Plan};
use crate::live::rehearsal::{ONLY_CLIENT, draw_plan};
use crate::live::run::RunError;
use crate::live::scenario::{Breaks, Pace, Scenario};
use crate::plan::{FaultKind, Keep, Target};

/// Draws the plan of a scenario.
///
/// # Errors
/// If a rehearsal cannot cause its fault.
pub fn plan(scenario: &Scenario, seed: u64, nodes: u8, pace: Pace) -> Result<Plan, RunError> {
    let mut plan = draw_plan(scenario, seed, nodes, pace)?;
    // The harness cannot change the clock of the user's program.
    plan.faults.retain(|fault| !matches!(fault.target, Target::Client(_)));
    Ok(plan)
}

/// Whether every correct application keeps getting its locks under this plan.
#[must_use]
pub fn is_harmless(scenario: &Scenario, plan: &Plan) -> bool {
    let keeps_granting_locks = scenario.adjusted_to(plan).goes_on;
    keeps_granting_locks && !destroys_locks(scenario, plan)
}

/// Whether this plan destroys locks, so that a second worker can get one.
#[must_use]
pub fn destroys_locks(scenario: &Scenario, plan: &Plan) -> bool {
    // `breaks` names the assumption of locks that the faults violate, such as that nodes keep data.
    scenario.adjusted_to(plan).breaks != Breaks::Nothing
}

/// Returns the length of the outage that this plan causes, if it causes one.
#[must_use]
pub fn outage(plan: &Plan) -> Option<Duration> {
    let blocking: Vec<&Fault> = plan.faults.iter().filter(|fault| blocks_node(fault)).collect();
    let is_blocked = |node| blocking.iter().any(|fault| fault.target.is_link(ONLY_CLIENT, node));

    let nodes = usize::from(plan.shape.nodes);
    let majority = nodes / 2 + 1;
    let usable = (0..nodes).filter(|node| !is_blocked(*node)).count();
    if usable >= majority {
        return None;
    }

    // All faults begin together. The outage counts as over when the first of them ends.
    let shortest_ms = blocking.iter().map(|fault| fault.for_ms).min()?;
    Some(Duration::from_millis(shortest_ms.into()))
}

/// Sets the length of the plan's outage, if it has one, and makes its partitions refuse
/// connections.
pub fn set_outage(plan: &mut Plan, length: Duration) {
    if outage(plan).is_none() {
        return;
    }

    for fault in &mut plan.faults {
        fault.for_ms = length.as_millis().try_into().unwrap_or(u32::MAX);
        // A client without a timeout would sit out a silence of any length, and see no error.
        if matches!(fault.kind, FaultKind::Cut { .. }) {
            fault.kind = FaultKind::Refuse;
        }
    }
}

/// Whether this plan also deletes the application's other data, such as keys without a ttl.
#[must_use]
pub fn wipes_data(plan: &Plan) -> bool {
    plan.has(FaultKind::Flush)
        || plan.has(FaultKind::Crash { keep: Keep::Nothing })
        || plan.has(FaultKind::Crash { keep: Keep::Synced })
}

/// Whether a node cannot grant locks while this fault lasts.
const fn blocks_node(fault: &Fault) -> bool {
    use FaultKind::{Crash, Cut, Pause, ReadOnly, Refuse};
    fault.for_ms > 0 && matches!(fault.kind, Crash { .. } | Cut { .. } | Pause | ReadOnly | Refuse)
}
