//! Finds checks that could not have failed in a run, because of unlucky timing.
//!
//! A *stall* is an interval in which the machine was too busy to run the harness. The judge excuses
//! whatever a stall may have caused, so a broken client could pass on a busy machine. The rules
//! here make such a run inconclusive instead. Each returns the reason to show to the user.

use std::ops::Range;
use std::time::Duration;

use super::{FinishedRun, TOO_BUSY};
use crate::live::judge::{
    Finding, MIN_STALL, PIPE as REPORT_DELAY, Problem, SHORTEST, excused_by_stalls,
};
use crate::live::plan::{Cue, Fault};
use crate::live::record::{Acquire, Hold, Record};
use crate::live::scale::Scale;
use crate::live::scenario::{Breaks, Focus};
use crate::live::traffic::Keys;
use crate::plan::{FaultKind, Target};

/// Says which check could not have failed in this run, if there is one.
pub(super) fn find(run: &FinishedRun<'_>, findings: &[Finding]) -> Option<String> {
    if let Some(reason) = excused_violation(run, findings) {
        return Some(reason);
    }

    // The other rules ask whether a safety violation may have been overlooked on real servers.
    let is_known_unsafe = findings.iter().any(|finding| finding.problem == Problem::Violated);
    if is_known_unsafe || run.context.is_simulated() {
        return None;
    }
    // If the owners of keys are unknown, a run without stalls would prove no more.
    if run.context.keys != Keys::Owned {
        return None;
    }

    let tests_validity = run.scenario.focus == Focus::Validity;
    if tests_validity && is_validity_unmeasurable(run.record, run.scale, &run.context.stalls) {
        return Some(format!("{TOO_BUSY} to measure the validity of a lock"));
    }
    late_key_loss(run)
}

/// Finds a violation that the judge would have reported, had the machine not stalled.
fn excused_violation(run: &FinishedRun<'_>, findings: &[Finding]) -> Option<String> {
    for excused in excused_by_stalls(run.record, run.scale, findings) {
        let is_violation = run.scenario.is_broken_promise(&excused, &run.record.caps);
        if is_violation && run.context.can_judge(&excused) {
            return Some(format!("{TOO_BUSY} to rule out `{}`", excused.headline()));
        }
    }
    None
}

/// Whether stalls may have hidden an overstated validity, which is off by only milliseconds.
///
/// That is the case if every lock that was held until it expired had a stall at its grant or its
/// expiry. Extended locks count separately, because a client may get only their validity wrong.
fn is_validity_unmeasurable(record: &Record, scale: Scale, stalls: &[Range<Duration>]) -> bool {
    let (never_extended, extended): (Vec<_>, Vec<_>) = record
        .holds()
        .filter(|(_, hold)| was_held_until_expiry(hold, record.ttl))
        .partition(|(_, hold)| hold.extensions.is_empty());

    for holds in [never_extended, extended] {
        let are_all_stalled = holds.iter().all(|(acquire, hold)| {
            let spans = timing_sensitive_spans(acquire, hold, record.ttl, scale);
            spans.iter().any(|span| overlaps_long_stall(span, stalls, scale))
        });
        if !holds.is_empty() && are_all_stalled {
            return true;
        }
    }
    false
}

fn was_held_until_expiry(hold: &Hold, ttl: Duration) -> bool {
    // A client may report the loss, and so end its hold, a little before the lease ends.
    let early_report_margin = ttl / 4;
    hold.given_up.is_some_and(|released_at| released_at + early_report_margin > hold.max_until())
}

/// Returns when a stall distorts the measured validity: at the start and the end of the last lease.
fn timing_sensitive_spans(
    acquire: &Acquire,
    hold: &Hold,
    ttl: Duration,
    scale: Scale,
) -> [Range<Duration>; 2] {
    let expiry = hold.max_until();
    let earliest_expiry = expiry.saturating_sub(scale.of(REPORT_DELAY));

    let last_call = match hold.extensions.last() {
        Some(extension) => extension.asked..extension.at,
        None => acquire.asked..hold.at,
    };
    // A call may make many attempts. Only the one that set the keys matters.
    let attempt_start = earliest_expiry.saturating_sub(ttl).max(last_call.start);

    [attempt_start..last_call.end, earliest_expiry..expiry]
}

fn overlaps_long_stall(span: &Range<Duration>, stalls: &[Range<Duration>], scale: Scale) -> bool {
    stalls
        .iter()
        .filter(|stall| stall.end - stall.start > scale.of(MIN_STALL))
        .any(|stall| stall.start < span.end && span.start < stall.end)
}

/// Some scenarios make node 0 lose the key of a lock that client 0 holds. Finds such a fault that
/// took effect only after the hold had ended.
fn late_key_loss(run: &FinishedRun<'_>) -> Option<String> {
    let loses_key = run.scenario.breaks != Breaks::Nothing;
    let has_other_purpose = run.scenario.focus != Focus::Faults;
    if !loses_key || has_other_purpose {
        return None;
    }

    let mut faults = run.plan.faults.iter().zip(&run.record.faults);
    let (fault, injected) =
        faults.rfind(|(fault, _)| fault.target == Target::Node(0) && may_be_late(run, fault))?;
    if has_hit_holder(run.record, injected.began?..injected.ended?) {
        return None;
    }
    Some(format!("the hold of c0 ended before the fault took effect ({fault})"))
}

/// A failover always takes a while. Other faults follow the grant at once, except after a stall.
fn may_be_late(run: &FinishedRun<'_>, fault: &Fault) -> bool {
    let has_stalled = run.context.longest_stall() > run.scale.of(REPORT_DELAY);
    fault.kind == FaultKind::Failover || (has_stalled && fault.when == Cue::Granted)
}

/// Whether client 0 noticed the fault, or still held its lock when node 0 was observed after it.
fn has_hit_holder(record: &Record, fault: Range<Duration>) -> bool {
    for (acquire, hold) in record.holds() {
        if acquire.client != 0 || hold.at > fault.end {
            continue;
        }

        let has_reported_early_loss =
            hold.lost.is_some_and(|at| fault.start < at && at + REPORT_DELAY < hold.until);
        if has_reported_early_loss || was_key_observed(record, fault.end..hold.held_until()) {
            return true;
        }
    }
    false
}

/// Whether the first resource's key on node 0 was observed in `span` for long enough to be judged.
fn was_key_observed(record: &Record, span: Range<Duration>) -> bool {
    record.key_states(0).filter(|key| key.resource == 0).any(|key| {
        let start = key.during.start.max(span.start);
        let end = key.during.end.min(span.end);
        start + SHORTEST <= end
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::live::record::{Content, End, Kept};

    #[test]
    fn a_hold_proves_nothing_after_a_lag_at_either_end_or_a_late_fault() {
        let ms = Duration::from_millis;
        let hold = Hold { at: ms(100), until: ms(590), given_up: Some(ms(600)), ..Hold::default() };
        let end = End::Granted(hold);
        let record = Record {
            ttl: ms(500),
            acquires: vec![Acquire { client: 0, number: 1, resource: 0, asked: ms(90), end }],
            kept: vec![Kept {
                node: 0,
                resource: 0,
                during: ms(200)..ms(900),
                content: Content::Free,
            }],
            ..Record::default()
        };
        let is_unmeasurable =
            |scale, at| is_validity_unmeasurable(&record, scale, &[ms(at)..ms(at + 20)]);
        assert_eq!([80, 300, 570].map(|at| is_unmeasurable(Scale::ONE, at)), [true, false, true]);
        assert!(!is_unmeasurable(Scale::ONE.doubled(), 80));
        assert_eq!([200, 590].map(|at| has_hit_holder(&record, ms(80)..ms(at))), [true, false]);
    }
}
