//! Finds checks that could not have failed in a run, because of unlucky timing.
//!
//! A *stall* is an interval in which the machine was too busy to run the harness. The judge excuses
//! whatever a stall may have caused, so a broken client could pass on a busy machine. The rules
//! here make such a run inconclusive instead. Each returns the reason to show to the user.

mod key_loss;
mod validity;

use super::FinishedRun;
use crate::live::judge::{Finding, Problem, excused_by_stalls};
use crate::live::scenario::Focus;
use crate::live::traffic::Keys;

/// Begins each reason that blames a stall. Callers then repeat the run with longer times.
pub(in crate::live) const TOO_BUSY: &str = "the machine was too busy";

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

    // If the keys do not show which client owns them, a run without stalls would prove no more.
    if run.context.keys != Keys::Owned {
        return None;
    }

    match run.scenario.focus {
        Focus::Validity => validity::hidden_by_stalls(run),
        Focus::Faults => key_loss::came_too_late(run),
        Focus::Commands | Focus::Start | Focus::Mixture => None,
    }
}

/// Finds a violation that the judge would have reported, had the machine not stalled.
fn excused_violation(run: &FinishedRun<'_>, findings: &[Finding]) -> Option<String> {
    for excused in excused_by_stalls(run.record, run.scale, findings) {
        if run.is_broken_promise(&excused) && run.context.can_judge(&excused) {
            return Some(format!("{TOO_BUSY} to rule out `{}`", excused.headline()));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::key_loss::has_hit_holder;
    use super::validity::is_validity_unmeasurable;
    use crate::live::record::{Acquire, Content, End, Hold, Kept, Record};
    use crate::live::scale::Scale;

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
