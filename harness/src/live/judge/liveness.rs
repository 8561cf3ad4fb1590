//! The judge's liveness rules: calls end, locks are granted, and losses and outages are reported.
//!
//! This module applies all of them to the record of a run. Most are defined in `losses`,
//! `progress`, `errors` and `outage`.

use super::{Finding, Problem, ScaledRecord, errors, losses, ms, outage, progress};
use crate::check::Invariant;
use crate::live::record::{Acquire, End};

/// Adds the violations of all liveness rules to `findings`.
pub(super) fn judge(record: &ScaledRecord<'_>, findings: &mut Vec<Finding>) {
    for acquire in &record.acquires {
        findings.extend(find_hung_call(acquire));
        findings.extend(losses::find_wrong_report(record, acquire));
    }

    progress::judge(record, findings);
    findings.extend(errors::find_unclear_error(record));
    findings.extend(outage::find_blocked_call(record));
}

/// Checks that an acquire, its extensions and its release all ended by their deadlines.
fn find_hung_call(acquire: &Acquire) -> Option<Finding> {
    let (operation, started, deadline) = match &acquire.end {
        End::Hung(deadline) => ("acquire", format!("at {}", ms(acquire.asked)), *deadline),
        End::Granted(hold) => {
            let (operation, deadline) = hold.hung?;
            let started = match hold.given_up {
                Some(release_start) => format!("at {}", ms(release_start)),
                // The record does not say when a hung extension began.
                None => format!("after its grant at {}", ms(hold.at)),
            };
            (operation, started, deadline)
        }
        End::Rejected { .. } | End::Killed(_) => return None,
    };

    let Acquire { client, resource, .. } = *acquire;
    Some(Finding {
        invariant: Invariant::Termination,
        problem: Problem::Hung,
        at: deadline,
        client: Some(client),
        story: format!(
            "c{client} started the {operation} of r{resource} {started}, and it had not ended at {}",
            ms(deadline)
        ),
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::{Record, Scale, excused_by_stalls, judge_at};
    use super::*;
    use crate::live::adapter::FailureKind;
    use crate::live::record::{Extension, Hold};

    /// Returns whether a stall has excused a finding, and the number of findings.
    fn verdict(record: &Record, scale: Scale) -> (bool, usize) {
        let record = &ScaledRecord::new(record, scale);
        let found = judge_at(record).findings;
        (!excused_by_stalls(record, &found).is_empty(), found.len())
    }

    #[test]
    fn a_call_that_lasts_a_stalled_outage_is_unknown() {
        let ms = Duration::from_millis;
        for (began, stall, ended, expected) in [
            (100, 900..920, 2_500, (false, 1)),
            (100, 900..1_500, 2_500, (true, 0)),
            (700, 100..700, 2_500, (true, 0)),
            (100, 2_300..2_400, 2_350, (false, 1)),
            (100, 900..1_500, 1_600, (false, 0)),
        ] {
            let end =
                End::Rejected { at: ms(ended), kind: FailureKind::Timeout, text: String::new() };
            let record = Record {
                outage: Some(ms(began)..ms(2_400)),
                stalls: vec![ms(stall.start)..ms(stall.end)],
                acquires: vec![Acquire { client: 0, number: 1, resource: 0, asked: ms(90), end }],
                ..Record::default()
            };
            assert_eq!(verdict(&record, Scale::ONE), expected, "{stall:?}, {ended}");
        }
    }

    #[test]
    fn no_lock_during_a_stall_is_unknown_until_the_times_outlast_it() {
        let ms = Duration::from_millis;
        let end = End::Rejected { at: ms(400), kind: FailureKind::Timeout, text: String::new() };
        let mut record = Record {
            goes_on: Some(ms(100)..ms(700)),
            stalls: vec![ms(200)..ms(220), ms(300)..ms(320)],
            acquires: vec![Acquire { client: 0, number: 1, resource: 0, asked: ms(110), end }],
            ..Record::default()
        };
        assert_eq!(verdict(&record, Scale::ONE), (true, 0));
        assert_eq!(verdict(&record, Scale::ONE.doubled()), (false, 1));

        record.acquires[0].end = End::Granted(Hold { at: ms(400), ..Hold::default() });
        assert!(!verdict(&record, Scale::ONE).0);
    }

    #[test]
    fn extensions_that_mostly_fail_around_a_stall_are_unknown() {
        let ms = Duration::from_millis;
        for (succeeded, failed, stall_ms, expected) in [
            (0, 3, 5, (false, 1)),
            (0, 2, 5, (false, 0)),
            (0, 2, 80, (true, 0)),
            (1, 5, 80, (true, 0)),
            (5, 1, 80, (false, 0)),
        ] {
            let extension = |until| Extension { asked: ms(210), at: ms(220), until, knew: None };
            let mut extensions = vec![extension(Some(ms(690))); succeeded];
            extensions.extend(vec![extension(None); failed]);
            let hold = Hold { at: ms(200), until: ms(680), extensions, ..Hold::default() };
            let end = End::Granted(Hold { given_up: Some(ms(200)), ..hold });
            let record = Record {
                ttl: ms(500),
                goes_on: Some(ms(100)..ms(700)),
                stalls: vec![ms(10)..ms(10 + stall_ms)],
                acquires: vec![Acquire { client: 0, number: 1, resource: 0, asked: ms(190), end }],
                ..Record::default()
            };
            assert_eq!(verdict(&record, Scale::ONE), expected, "{succeeded}, {failed}, {stall_ms}");
        }
    }
}
