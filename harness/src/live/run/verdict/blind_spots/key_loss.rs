//! Decides whether a node lost a lock's key too late to test the holder.
//!
//! Some scenarios make node 0 lose the key of the first resource while client 0 holds its lock, for
//! example through a restart or a failover. If the hold ends before the fault has taken effect,
//! even a broken client looks correct, so the run is inconclusive.
//!
//! Either of two observations shows that the fault came in time: the holder reported the loss, or
//! the harness got to see node 0 between the end of the fault and the end of the hold.

use std::ops::Range;
use std::time::Duration;

use crate::live::judge::{PIPE, SHORTEST};
use crate::live::plan::{Cue, Fault};
use crate::live::record::{Hold, Record};
use crate::live::run::verdict::FinishedRun;
use crate::live::scenario::Breaks;
use crate::plan::{FaultKind, Target};

/// Says why the run is inconclusive, if the key was lost only after the hold had ended.
pub(super) fn came_too_late(run: &FinishedRun<'_>) -> Option<String> {
    // `Memory` means that a node loses all its data, and `Keys` that keys vanish before their ttl.
    let loses_key = matches!(run.scenario.breaks, Breaks::Memory | Breaks::Keys);
    if !loses_key {
        return None;
    }

    let faults = run.plan.faults.iter().zip(&run.record.faults);
    let mut possibly_late =
        faults.filter(|(fault, _)| fault.target == Target::Node(0) && may_be_late(run, fault));
    // If there are several, the earlier ones only prepare the loss.
    let (fault, injected) = possibly_late.next_back()?;

    let fault_span = injected.began?..injected.ended?;
    if has_hit_holder(run.record, fault_span) {
        return None;
    }
    Some(format!("the hold of c0 ended before the fault took effect ({fault})"))
}

/// Whether `fault` can have taken effect long after the grant.
fn may_be_late(run: &FinishedRun<'_>, fault: &Fault) -> bool {
    // A failover always takes a while.
    if fault.kind == FaultKind::Failover {
        return true;
    }

    // Other faults that wait for a grant follow it at once, unless the machine stalls.
    let usual_delay = run.scale.of(PIPE);
    let has_stalled = run.context.suspect_stall().is_some_and(|stall| stall > usual_delay);
    fault.when == Cue::Granted && has_stalled
}

/// Whether the fault came in time for one of the locks that client 0 had got by its end.
pub(super) fn has_hit_holder(record: &Record, fault: Range<Duration>) -> bool {
    let mut candidates =
        record.holds().filter(|(acquire, hold)| acquire.client == 0 && hold.at <= fault.end);

    candidates.any(|(_, hold)| {
        let rest_of_hold = fault.end..hold.held_until();
        has_noticed_fault(hold, fault.start) || was_key_observed(record, rest_of_hold)
    })
}

/// Whether the client reported a loss after the fault began, and too early for a normal expiry.
fn has_noticed_fault(hold: &Hold, fault_start: Duration) -> bool {
    let Some(reported_at) = hold.lost else { return false };
    // The grant spent up to `PIPE` in the client's pipe, so the recorded expiry may be that late.
    let earliest_expiry = hold.until.saturating_sub(PIPE);
    fault_start < reported_at && reported_at < earliest_expiry
}

/// Whether the harness knew the key's state on node 0 during `span`, at least for the `SHORTEST`
/// interval that the judge considers.
fn was_key_observed(record: &Record, span: Range<Duration>) -> bool {
    let mut states = record.key_states(0).filter(|state| state.resource == 0);
    states.any(|state| {
        let overlap_start = state.during.start.max(span.start);
        let overlap_end = state.during.end.min(span.end);
        overlap_end.saturating_sub(overlap_start) >= SHORTEST
    })
}
