//! Finds checks that could not have failed in a run, because of unlucky timing.
//!
//! The judge does not blame a client for anything that a stall may have caused, so a broken client
//! could pass on a busy machine. Such a run is inconclusive instead.

use std::ops::Range;
use std::time::Duration;

use super::FinishedRun;
use crate::live::adapter::Ability;
use crate::live::finding::Finding;
use crate::live::judge::{MIN_STALL, PIPE, SHORTEST, excused_by_stalls};
use crate::live::plan::RESTART_PAUSE;
use crate::live::plan::{Cue, Fault};
use crate::live::record::{Acquire, Hold, Record};
use crate::live::run::outcome::Doubt;
use crate::live::scale::Scale;
use crate::live::scenario::{Breaks, Focus};
use crate::live::traffic::Keys;
use crate::plan::{FaultKind, Target};

/// Returns which check could not have failed in this run, if any.
pub(super) fn find(run: &FinishedRun<'_>, findings: &[Finding]) -> Option<Doubt> {
    if let Some(doubt) = excused_violation(run, findings) {
        return Some(doubt);
    }

    // The remaining checks ask whether a run on real servers has overlooked a safety violation.
    // Skip them if the run was simulated, or has found such a violation.
    let is_known_unsafe = findings.iter().any(|finding| finding.problem.is_unsafe());
    if is_known_unsafe || run.context.is_simulated() {
        return None;
    }

    if let Some(doubt) = outage_began_in_stall(run).or_else(|| unchallenged_holder(run.record)) {
        return Some(doubt);
    }

    // Skip the remaining checks if the keys do not show which client owns them. Even without
    // stalls, such a run would prove nothing more, so there is no point in repeating it.
    if run.context.keys != Keys::Owned {
        return None;
    }

    match run.scenario.focus {
        Focus::Validity => validity_hidden_by_stalls(run),
        Focus::Faults => key_lost_too_late(run),
        Focus::Commands | Focus::Start | Focus::Mixture => None,
    }
}

/// Finds a broken guarantee that the judge would have reported, had the machine not stalled.
fn excused_violation(run: &FinishedRun<'_>, findings: &[Finding]) -> Option<Doubt> {
    for excused in excused_by_stalls(&run.scaled_record(), findings) {
        if run.is_broken_promise(&excused) && run.context.can_judge(&excused) {
            return Some(Doubt::too_busy_to(&format!("rule out `{}`", excused.problem)));
        }
    }
    None
}

/// Returns why the run is inconclusive, if the machine stalled around the start of an outage.
///
/// An outage begins while a client holds a lock, whose extension then has to fail. A stall can hide
/// a bug there: it can make even a faulty extension time out, or keep the client from getting the
/// lock at all.
fn outage_began_in_stall(run: &FinishedRun<'_>) -> Option<Doubt> {
    let start = run.record.outage.as_ref()?.start;
    let hold = start.saturating_sub(run.record.ttl / 4)..start + run.record.ttl;
    let node_timeout = Duration::from_millis(run.plan.shape.node_timeout_ms.into());

    let has_stalled = overlaps_stall(&hold, &run.context.stalls, node_timeout / 2);
    (has_stalled && run.record.can(Ability::Extend))
        .then(|| Doubt::too_busy_to("test an extension during the outage"))
}

/// Returns why the run is inconclusive, if no rival tried to take the lock that `Record::restart`
/// has hit. Without such a try, even a client that trusts the restarted node has no second holder.
///
/// The rival's acquire must lie between the end of `RESTART_PAUSE` and the end of the hold. No
/// rival is needed if the holder has reported the loss.
fn unchallenged_holder(record: &Record) -> Option<Doubt> {
    let restart = record.restart.as_ref()?;
    let is_challenged = |hold: &Hold| {
        let window = restart.end + RESTART_PAUSE..hold.held_until();
        let mut rivals = record.acquires.iter().filter(|it| it.client != 0 && it.resource == 0);
        rivals.any(|it| window.contains(&it.requested_at) && window.contains(&it.ended_at()))
    };

    let mut holds =
        record.holds().filter(|(acquire, hold)| acquire.client == 0 && hold.at <= restart.start);
    if holds.any(|(_, hold)| has_noticed_fault(hold, restart.start) || is_challenged(hold)) {
        return None;
    }
    Some(Doubt::other("no rival tried to take the lock of c0 more than 6 s after the restart"))
}

/// Returns why the run is inconclusive, if the key was lost only after the hold had ended.
///
/// Some scenarios make node 0 lose the key of the first resource while client 0 holds its lock, for
/// example through a restart or a failover. If the hold ends before the fault has taken effect,
/// even a broken client looks correct, so the run is inconclusive.
///
/// Either of two observations shows that the fault came in time: the holder reported the loss, or
/// the harness observed node 0 between the end of the fault and the end of the hold.
fn key_lost_too_late(run: &FinishedRun<'_>) -> Option<Doubt> {
    // `Memory` means that a node loses all its data, and `Keys` that keys vanish before their ttl.
    let loses_key = matches!(run.scenario.breaks, Breaks::Memory | Breaks::Keys);
    if !loses_key {
        return None;
    }

    let faults = run.plan.faults.iter().zip(&run.record.faults);
    let mut possibly_late =
        faults.filter(|(fault, _)| fault.target == Target::Node(0) && may_be_late(run, fault));
    // Check only the last of these faults, which causes the loss of the key. Any earlier ones only
    // prepare for it.
    let (fault, injected) = possibly_late.next_back()?;

    let fault_span = injected.began?..injected.ended?;
    if has_hit_holder(run.record, fault_span) {
        return None;
    }
    Some(Doubt::other(format!("the hold of c0 ended before the fault took effect ({fault})")))
}

/// Returns `true` if `fault` may have taken effect long after the grant that it was meant to
/// follow.
fn may_be_late(run: &FinishedRun<'_>, fault: &Fault) -> bool {
    // A failover always takes a while.
    if fault.kind == FaultKind::Failover {
        return true;
    }

    // Other faults that wait for a grant follow it immediately, unless the machine stalls.
    let usual_delay = run.scale.of(PIPE);
    let has_stalled = run.context.suspect_stall().is_some_and(|stall| stall > usual_delay);
    fault.when == Cue::Granted && has_stalled
}

/// Returns `true` if the fault took effect while client 0 held a lock. Considers all locks that
/// client 0 was granted before the fault ended.
fn has_hit_holder(record: &Record, fault: Range<Duration>) -> bool {
    let mut candidates =
        record.holds().filter(|(acquire, hold)| acquire.client == 0 && hold.at <= fault.end);

    candidates.any(|(_, hold)| {
        let rest_of_hold = fault.end..hold.held_until();
        has_noticed_fault(hold, fault.start) || was_key_observed(record, rest_of_hold)
    })
}

/// Returns `true` if the client reported a loss after the fault began, and too early for a normal
/// expiry.
fn has_noticed_fault(hold: &Hold, fault_start: Duration) -> bool {
    let Some(reported_at) = hold.lost else { return false };
    // The lease may have ended up to `PIPE` before `hold.until`, because the harness read the grant
    // with a delay.
    let earliest_expiry = hold.until.saturating_sub(PIPE);
    fault_start < reported_at && reported_at < earliest_expiry
}

/// Returns `true` if the harness knew the state of the first resource's key on node 0 for at least
/// `SHORTEST` within `span`. The judge ignores shorter intervals.
fn was_key_observed(record: &Record, span: Range<Duration>) -> bool {
    let mut states = record.key_states(0).filter(|state| state.resource == 0);
    states.any(|state| {
        let overlap_start = state.during.start.max(span.start);
        let overlap_end = state.during.end.min(span.end);
        overlap_end.saturating_sub(overlap_start) >= SHORTEST
    })
}

/// Returns why the run is inconclusive, if stalls have kept the harness from measuring the validity
/// of a lock.
///
/// A client that overstates its validity relies on its lock for a few milliseconds too long. To see
/// that, the harness needs a lock that is held until it expires, and exact times at both ends of
/// its lease. A stall in between does no harm:
///
/// ```text
/// attempt begins    grant                     earliest expiry    recorded expiry
///       |== critical ==|----------------------------|=== critical ===|
/// ```
///
/// A grant takes up to `PIPE` to pass through the client's pipe to the harness, so the lease may
/// really end that much earlier than recorded.
fn validity_hidden_by_stalls(run: &FinishedRun<'_>) -> Option<Doubt> {
    let limit = max_harmless_stall(run);
    if !is_validity_unmeasurable(run.record, run.scale, &run.context.stalls, limit) {
        return None;
    }
    Some(Doubt::too_busy_to("measure the validity of a lock"))
}

/// Returns how long a stall may be without hiding that a client overstates its validity. Despite
/// such a stall, the harness still observes most of the time by which the client's lease outlasts
/// its keys.
///
/// The result is normally `MIN_STALL` multiplied by the run's scale. If a link is slow, it is also
/// capped at a third of the link's delay. Over such a link, a faulty client overstates its validity
/// by one delay. Scaling increases that delay less than it increases `MIN_STALL`, so without the
/// cap, a stall could hide the whole excess.
fn max_harmless_stall(run: &FinishedRun<'_>) -> Duration {
    let delays = run.plan.faults.iter().filter_map(|fault| {
        let FaultKind::Slow { by_us } = fault.kind else { return None };
        Some(Duration::from_micros(by_us.into()))
    });
    delays.map(|delay| delay / 3).fold(run.scale.of(MIN_STALL), Duration::min)
}

/// Returns `true` if stalls have kept the harness from measuring any lock that was held until it
/// expired. A lock cannot be measured if a stall longer than `limit` overlaps its `critical_spans`.
///
/// Extended locks and other locks are checked separately, and each kind needs a measurement: a
/// client may compute the validity wrongly only for extensions.
fn is_validity_unmeasurable(
    record: &Record,
    scale: Scale,
    stalls: &[Range<Duration>],
    limit: Duration,
) -> bool {
    let (never_extended, extended): (Vec<_>, Vec<_>) = record
        .holds()
        .filter(|(_, hold)| was_held_until_expiry(hold, record.ttl))
        .partition(|(_, hold)| hold.extensions.is_empty());

    let is_spoiled = |acquire: &Acquire, hold: &Hold| {
        let spans = critical_spans(acquire, hold, record.ttl, scale);
        spans.iter().any(|span| overlaps_stall(span, stalls, limit))
    };
    let are_all_spoiled = |locks: &[(&Acquire, &Hold)]| {
        !locks.is_empty() && locks.iter().all(|&(acquire, hold)| is_spoiled(acquire, hold))
    };
    are_all_spoiled(&never_extended) || are_all_spoiled(&extended)
}

/// Returns `true` if the client released the lock only when its lease had ended, or was about to.
fn was_held_until_expiry(hold: &Hold, ttl: Duration) -> bool {
    let Some(released_at) = hold.release_requested_at else { return false };
    let expiry = hold.max_until();

    // A client may report the loss, and so end its hold, a little before the lease ends.
    let early_report_margin = ttl / 4;
    released_at + early_report_margin > expiry
}

/// Returns the two spans in which a stall distorts the measurement of a hold's last lease: the
/// attempt that got the lease, and its expiry. See the diagram at `validity_hidden_by_stalls`.
fn critical_spans(
    acquire: &Acquire,
    hold: &Hold,
    ttl: Duration,
    scale: Scale,
) -> [Range<Duration>; 2] {
    let recorded_expiry = hold.max_until();
    let earliest_expiry = recorded_expiry.saturating_sub(scale.of(PIPE));

    let last_call = match hold.extensions.last() {
        Some(extension) => extension.requested_at..extension.at,
        None => acquire.requested_at..hold.at,
    };
    // Begin the first span one ttl before the expiry, which is when the attempt that set the keys
    // began. The call may have made many earlier attempts, which do not matter.
    let attempt_start = earliest_expiry.saturating_sub(ttl).max(last_call.start);

    [attempt_start..last_call.end, earliest_expiry..recorded_expiry]
}

/// Returns `true` if `span` overlaps a stall that is longer than `limit`.
fn overlaps_stall(span: &Range<Duration>, stalls: &[Range<Duration>], limit: Duration) -> bool {
    stalls
        .iter()
        .filter(|stall| stall.end - stall.start > limit)
        .any(|stall| stall.start < span.end && span.start < stall.end)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::live::record::{Content, End, KeyState};

    #[test]
    fn a_hold_proves_nothing_after_a_lag_at_either_end_or_a_late_fault() {
        let ms = Duration::from_millis;
        let hold = Hold {
            at: ms(100),
            until: ms(590),
            release_requested_at: Some(ms(600)),
            ..Hold::default()
        };
        let end = End::Granted(hold);
        let record = Record {
            ttl: ms(500),
            acquires: vec![Acquire {
                client: 0,
                number: 1,
                resource: 0,
                requested_at: ms(90),
                end,
            }],
            kept: vec![KeyState {
                node: 0,
                resource: 0,
                during: ms(200)..ms(900),
                content: Content::Free,
            }],
            ..Record::default()
        };
        let is_unmeasurable = |limit, at| {
            is_validity_unmeasurable(&record, Scale::ONE, &[ms(at)..ms(at + 20)], ms(limit))
        };
        assert_eq!([80, 300, 570].map(|at| is_unmeasurable(12, at)), [true, false, true]);
        assert!(!is_unmeasurable(24, 80));
        assert_eq!([200, 590].map(|at| has_hit_holder(&record, ms(80)..ms(at))), [true, false]);
    }
}
