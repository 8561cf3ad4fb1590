//! Decides whether a node lost a lock's key too late to test the holder.
//!
//! Some scenarios make node 0 lose the key of the first resource while client 0 holds its lock, for
//! example through a restart or a failover. If the hold ends before the fault has taken effect,
//! even a broken client looks correct, so the run is inconclusive.

use std::ops::Range;
use std::time::Duration;

use crate::live::judge::{PIPE as REPORT_DELAY, SHORTEST as MIN_JUDGED_OVERLAP};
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

    // Earlier faults of a plan only prepare the loss, so take the last one on node 0.
    let mut faults = run.plan.faults.iter().zip(&run.record.faults);
    let (fault, injected) =
        faults.rfind(|(fault, _)| fault.target == Target::Node(0) && may_be_late(run, fault))?;

    let fault_span = injected.began?..injected.ended?;
    if has_hit_holder(run.record, fault_span) {
        return None;
    }
    Some(format!("the hold of c0 ended before the fault took effect ({fault})"))
}

/// Whether `fault` can have taken effect long after the grant. A failover always takes a while.
/// Other faults follow the grant at once, unless the machine was too busy to run the harness.
fn may_be_late(run: &FinishedRun<'_>, fault: &Fault) -> bool {
    let has_stalled = run.context.longest_stall() > run.scale.of(REPORT_DELAY);
    fault.kind == FaultKind::Failover || (has_stalled && fault.when == Cue::Granted)
}

/// Whether client 0 noticed the fault, or still held its lock when node 0 was observed after it.
pub(super) fn has_hit_holder(record: &Record, fault: Range<Duration>) -> bool {
    for (acquire, hold) in record.holds() {
        let was_granted_after_fault = hold.at > fault.end;
        if acquire.client != 0 || was_granted_after_fault {
            continue;
        }

        let rest_of_hold = fault.end..hold.held_until();
        if has_noticed_fault(hold, fault.start) || was_key_observed(record, rest_of_hold) {
            return true;
        }
    }
    false
}

/// Whether the client reported a loss after the fault began, and too early for a normal expiry.
fn has_noticed_fault(hold: &Hold, fault_start: Duration) -> bool {
    let Some(reported_at) = hold.lost else { return false };
    let expiry = hold.until;
    fault_start < reported_at && reported_at + REPORT_DELAY < expiry
}

/// Whether the harness knew the key's state on node 0 for long enough in `span` to judge it.
fn was_key_observed(record: &Record, span: Range<Duration>) -> bool {
    let mut states = record.key_states(0).filter(|state| state.resource == 0);
    states.any(|state| {
        let overlap_start = state.during.start.max(span.start);
        let overlap_end = state.during.end.min(span.end);
        overlap_start + MIN_JUDGED_OVERLAP <= overlap_end
    })
}
