//! Builds the judge's input, a `Record`, from the events of a run.
//!
//! `acquires` reads what the clients did. This module adds what the scenario expects of them in the
//! *overlap*, the interval in which all faults were active at once. If the scenario tests the loss
//! of a majority, the overlap is an outage. If a majority stays healthy, locks may have to
//! be granted in the *progress window*, which leaves out the overlap's uncertain edges:
//!
//! ```text
//! fault 1            |------------------------|
//! fault 2                 |--------------------------|
//! overlap                 |-------------------|
//! progress window            |==============|
//! ```

mod acquires;

use std::ops::Range;
use std::time::Duration;

use self::acquires::read_acquires;
use super::{Focus, Scenario};
use crate::history::Event;
use crate::live::adapter::Ability;
use crate::live::plan::Plan;
use crate::live::record::{FaultRecord, Record};
use crate::plan::FaultKind;

impl Record {
    /// Records what the clients did, and what the plan expects of them. The caller adds what it saw
    /// on the nodes. `faults` says how each fault of the plan was injected, in the same order.
    pub(in crate::live) fn read(
        scenario: &Scenario,
        plan: &Plan,
        abilities: &[Ability],
        events: Vec<Event>,
        faults: Vec<FaultRecord>,
        fault_phase: Range<Duration>,
    ) -> Self {
        let clients = plan.shape.clients.into();
        let acquires =
            (0..clients).flat_map(|client| read_acquires(client, &events, abilities)).collect();
        let pauses = client_pauses(plan, &faults);

        let overlap = fault_overlap(&faults, fault_phase);
        let must_grant_locks = scenario.goes_on;
        let progress_window = if must_grant_locks {
            progress_window(scenario, plan, &faults, &overlap)
        } else {
            None
        };
        let outage = if scenario.is_outage { Some(overlap) } else { None };

        Self {
            nodes: plan.shape.nodes.into(),
            clients,
            ttl: plan.ttl(),
            max_keep: plan.max_key_lifetime(),
            goes_on: progress_window,
            outage,
            acquires,
            caps: abilities.into(),
            restored: plan.nodes_that_may_restore_keys(),
            events,
            faults,
            pauses,
            ..Self::default()
        }
    }
}

/// Returns when all faults were active at once. Without faults, that is the whole `fault_phase`.
fn fault_overlap(faults: &[FaultRecord], fault_phase: Range<Duration>) -> Range<Duration> {
    let last_start = faults.iter().filter_map(|fault| fault.began).max();
    let first_end = faults.iter().filter_map(|fault| fault.ended).min();
    last_start.unwrap_or(fault_phase.start)..first_end.unwrap_or(fault_phase.end)
}

/// Returns the part of `overlap` in which the faults certainly had their effect, unless it is too
/// short to demand a lock in it.
fn progress_window(
    scenario: &Scenario,
    plan: &Plan,
    faults: &[FaultRecord],
    overlap: &Range<Duration>,
) -> Option<Range<Duration>> {
    // A node takes a moment to die. A lock that is granted then says nothing about the fault.
    let time_to_die = plan.ttl() / 8;
    let start = overlap.start + time_to_die;

    // A node is also back before the harness records it, so no fault counts beyond its planned end.
    let mut end = overlap.end;
    for (planned, injected) in plan.faults.iter().zip(faults) {
        if let Some(began) = injected.began {
            let planned_end = began + Duration::from_millis(planned.for_ms.into());
            end = end.min(planned_end);
        }
    }

    if end < start + time_to_acquire(scenario, plan.ttl()) {
        return None;
    }
    Some(start..end)
}

/// Returns how long correct clients may need to get a lock during the faults.
fn time_to_acquire(scenario: &Scenario, ttl: Duration) -> Duration {
    // A random mixture of faults may leave no vote to spare. Then one key that is left to expire
    // blocks the lock for a second ttl.
    if scenario.focus == Focus::Mixture { ttl * 2 } else { ttl }
}

/// Returns which client was paused, and when.
fn client_pauses(plan: &Plan, faults: &[FaultRecord]) -> Vec<(usize, Range<Duration>)> {
    let clients = usize::from(plan.shape.clients);

    let mut pauses = Vec::new();
    for (planned, injected) in plan.faults.iter().zip(faults) {
        if planned.kind == FaultKind::Pause
            && let Some(began) = injected.began
            && let Some(ended) = injected.ended
        {
            let paused = (0..clients).filter(|client| planned.target.is_client(*client));
            pauses.extend(paused.map(|client| (client, began..ended)));
        }
    }
    pauses
}
