//! Judges one run of the user's command under `rehearse`.
//!
//! A run fails if the command fails or hangs, or if its lock admits two holders. Otherwise it
//! passes, provided that the fault affected one of its locks. If not, the run is inconclusive.

use redlatch_harness::live::plan::Plan;
use redlatch_harness::live::rehearsal::command::{self as rehearsal, Rehearsed};
use redlatch_harness::plan::FaultKind;
use redlatch_harness::report::CaseResult;

use super::caveats::describe_outage_length;
use crate::cli::baseline::{COMMAND_FAILS, COMMAND_HANGS, TWO_HOLDERS};

/// Returns the names of a run's failures, such as "command hangs".
pub(super) fn failures(rehearsed: &Rehearsed) -> Vec<&'static str> {
    let mut failures = Vec::new();
    // A command that never reached a node is set up wrongly, so its exit status says nothing.
    if rehearsed.has_used_nodes {
        match rehearsed.status {
            // The harness stopped the command at `--timeout`.
            None => failures.push(COMMAND_HANGS),
            Some(status) if !status.success() => failures.push(COMMAND_FAILS),
            Some(_) => {}
        }
    }

    // Some faults cause two holders with any lock. They count only if the lock's code is to blame.
    if rehearsed.is_lock_bug {
        failures.push(TWO_HOLDERS);
    }
    failures
}

/// Returns the verdict on a run. `exit` says how its command ended, and `replay` repeats it.
pub(super) fn judge(plan: &Plan, rehearsed: &Rehearsed, exit: &str, replay: &str) -> CaseResult {
    let unknown = |why| CaseResult::Unknown { why: format!("{exit}, but {why}") };
    if !rehearsed.has_used_nodes {
        return unknown("used no node. It has to take their URLs from REDLATCH_NODES");
    }

    if let Some(&failure) = failures(rehearsed).first() {
        let story = match &rehearsed.overlap {
            Some(two_holders) => format!("{exit}. {two_holders}"),
            None => exit.to_owned(),
        };
        return CaseResult::Violated {
            invariant: failure.to_owned(),
            story,
            replay: replay.to_owned(),
        };
    }

    match why_inconclusive(plan, rehearsed) {
        Some(why) => unknown(why),
        None => CaseResult::Valid,
    }
}

/// Returns why a run without failures proves nothing, or `None` if it has tested a lock.
fn why_inconclusive(plan: &Plan, rehearsed: &Rehearsed) -> Option<&'static str> {
    let took_no_lock = rehearsed.keys.is_empty();
    let hit_the_only_node = has_fault_fired(rehearsed) && plan.shape.nodes == 1;
    let fault_missed = !has_fault_fired(rehearsed) && !plan.faults.is_empty();
    // Without `--lock`, the harness guesses which keys are locks.
    let fault_hit_wrong_key = rehearsed.has_missed_likeliest_locks;

    if took_no_lock && hit_the_only_node {
        Some("took no lock. If the fault kept it from connecting, it has to try for longer")
    } else if took_no_lock {
        Some("took no lock. Name their keys with --lock")
    } else if fault_missed {
        Some(why_missed(plan))
    } else if fault_hit_wrong_key {
        Some("the key that the fault met may be no lock. Name your locks with --lock")
    } else {
        None
    }
}

/// Returns whether the fault took effect. It repeats in rounds for as long as the command runs.
const fn has_fault_fired(rehearsed: &Rehearsed) -> bool {
    rehearsed.rounds > 0
}

/// Describes in a few sentences how the command ended, and what happened to its locks.
pub(super) fn describe(
    plan: &Plan,
    rehearsed: &Rehearsed,
    result: &CaseResult,
    exit: &str,
) -> String {
    // `judge` begins each `why` with `exit`, so both openings say how the command ended.
    let opening = if let CaseResult::Unknown { why } = result { why.as_str() } else { exit };
    let mut sentences = vec![format!("{opening}.")];

    // For a run that passed, the caveats already give the length of the outage.
    if has_fault_fired(rehearsed) && *result != CaseResult::Valid {
        sentences.extend(rehearsal::outage(plan).map(describe_outage_length));
    }

    let first_affected_lock = rehearsed.first_hit.clone();
    sentences.extend(first_affected_lock);
    sentences.extend(rehearsed.overlap.clone());

    // The timeline calls the resources r0, r1 and so on.
    for (index, key) in rehearsed.keys.iter().enumerate() {
        sentences.push(format!("r{index} is {key:?}."));
    }
    sentences.join(" ")
}

/// Says what the command must do, so that the fault can affect one of its locks.
fn why_missed(plan: &Plan) -> &'static str {
    let has_clock_jump =
        plan.faults.iter().any(|fault| matches!(fault.kind, FaultKind::Jump { .. }));
    if has_clock_jump {
        "the fault met none of its locks. It needs one that has a ttl, and is held for 50 ms"
    } else if plan.shape.nodes == 1 {
        "the fault met none of its locks. It has to hold one for 50 ms"
    } else {
        "the fault met none of its locks. It has to use all nodes, and hold a lock for 50 ms"
    }
}
