//! The judge's rules for progress: clients get and extend locks whenever enough nodes work.
//!
//! Progress is checked twice in a run. First, locks must be granted in the *progress window*: the
//! interval in which faults were active, but left a majority of nodes healthy. Second, after the
//! faults, each client has to acquire each free lock. Each of these final acquires is recorded as a
//! `Demand`.

use std::ops::Range;
use std::time::Duration;

use super::{Excuse, Finding, Problem, ScaledRecord, ms};
use crate::live::record::{Acquire, Demand, End};

/// How many extensions must fail, with none succeeding, before the judge reports it. Fewer may all
/// have timed out by chance.
const MIN_FAILED_EXTENSIONS: usize = 3;
/// If there are at least this many needless failures for each successful call, the successes count
/// as luck, not as progress. An acquire fails needlessly if its lock is free.
const FAILURES_PER_LUCKY_CALL: usize = 8;
/// An acquire that waits at least half a ttl for a free lock, and still fails, counts as this many
/// failures. It gets extra weight because a waiting client makes few calls.
const FAILURES_PER_VAIN_WAIT: usize = 3;

/// Adds the findings of the progress rules to `findings`. A short stall can explain any of them,
/// because stalls can make any call time out, however often it is repeated.
pub(super) fn judge(record: &ScaledRecord<'_>, findings: &mut Vec<Finding>) {
    findings.extend(record.demands.iter().filter_map(find_failed_recovery));

    if let Some(window) = record.progress_window()
        && ran_smoothly(record, window)
    {
        findings.extend(find_no_grant(record, window));
        findings.extend(find_failing_extensions(record, window));

        // If the faults are failures of whole nodes, also warn when nearly all calls fail. Under
        // other faults, one client may rightly fail all the time while the rest make progress.
        if record.has_failed_nodes {
            let luck = find_lucky_grants(record, window).or(find_lucky_extensions(record, window));
            findings.extend(luck.map(Finding::only_suspected));
        }
    }
}

/// Returns `true` if long stalls took up at most a twentieth of `window`. Only stalls longer than
/// the scaled `MIN_STALL` count.
fn ran_smoothly(record: &ScaledRecord<'_>, window: &Range<Duration>) -> bool {
    let length = window.end - window.start;
    record.long_stall_time(window.clone()) <= length / 20
}

/// Returns a finding if the machine stalled and most extensions failed. This is a looser form of
/// `find_failing_extensions`.
///
/// Stalls can keep `find_failing_extensions` from reporting a real bug: too few extensions may be
/// tried, or some may succeed before a delayed fault begins. This finding does not count against
/// the client, but makes the run inconclusive.
pub(super) fn suspect_failing_extensions(record: &ScaledRecord<'_>) -> Option<Finding> {
    let window = record.progress_window()?;

    // Also look for stalls shortly before the window. The fault is injected then, and a stall may
    // have delayed it.
    let injection_time = record.ttl / 4;
    let before_fault = window.start.saturating_sub(injection_time);
    let has_stalled = !record.long_stall_time(before_fault..window.end).is_zero();

    let ExtensionCounts { succeeded, failed } = count_extensions(record, window);
    if has_stalled && failed > succeeded {
        return Some(extension_finding(window, failed));
    }
    None
}

/// Returns `true` if the progress window has too few extensions to judge: none succeeded, and fewer
/// than `MIN_FAILED_EXTENSIONS` failed.
pub(in crate::live) fn has_too_few_extensions(record: &ScaledRecord<'_>) -> bool {
    let Some(window) = record.progress_window() else { return false };
    let ExtensionCounts { succeeded, failed } = count_extensions(record, window);
    succeeded == 0 && failed < MIN_FAILED_EXTENSIONS
}

/// Checks that a free lock was granted in time, after all faults had ended.
fn find_failed_recovery(demand: &Demand) -> Option<Finding> {
    if demand.granted.is_some_and(|granted| granted <= demand.due) {
        return None;
    }

    let Demand { client, resource, .. } = *demand;
    let story = format!(
        "r{resource} was free and all nodes worked from {} on, but c{client} could not acquire \
             it until {}: {}",
        ms(demand.requested_at),
        ms(demand.due),
        demand.last
    );
    Some(Finding::new(Problem::NoLock, Excuse::ShortStall, demand.due, Some(client), story))
}

/// Checks that some lock was granted in `window`. The check applies only if some acquire had a free
/// lock and enough time (see `could_have_succeeded`).
fn find_no_grant(record: &ScaledRecord<'_>, window: &Range<Duration>) -> Option<Finding> {
    let acquires = || record.acquires.iter().filter(|acquire| acquire.requested_at < window.end);
    let outcomes: Vec<&End> = acquires()
        .filter(|acquire| window.contains(&acquire.ended_at()))
        .map(|acquire| &acquire.end)
        .collect();

    if outcomes.iter().any(|outcome| matches!(outcome, End::Granted(_))) {
        return None;
    }
    if !acquires().any(|acquire| could_have_succeeded(record, acquire, window)) {
        return None;
    }

    let last_error = outcomes.into_iter().rev().find_map(error_message);
    let error_suffix = last_error.map(|error| format!(": {error}")).unwrap_or_default();
    let story = format!(
        "a majority of nodes worked, but no lock was granted between {} and {}{error_suffix}",
        ms(window.start),
        ms(window.end)
    );
    Some(Finding::new(Problem::NoLock, Excuse::ShortStall, window.end, None, story))
}

/// Returns a finding if nearly all acquires failed during a node failure, although their lock was
/// free.
///
/// Errors of every kind count, because some clients report a contended lock as an error. The
/// finding is only a warning: even a correct client can be starved by the leftover keys of failed
/// attempts.
fn find_lucky_grants(record: &ScaledRecord<'_>, window: &Range<Duration>) -> Option<Finding> {
    let ended = || record.acquires.iter().filter(|acquire| window.contains(&acquire.ended_at()));
    let grants = ended().filter(|acquire| matches!(acquire.end, End::Granted(_))).count();
    let is_needless =
        |it: &&Acquire| error_message(&it.end).is_some() && was_free_during(record, it);
    let failures: Vec<_> = ended().filter(is_needless).collect();

    let has_waited =
        |acquire: &Acquire| acquire.ended_at() >= acquire.requested_at + record.ttl / 2;
    let weights = failures.iter().map(|it| if has_waited(it) { FAILURES_PER_VAIN_WAIT } else { 1 });
    if !is_luck(grants, weights.sum()) {
        return None;
    }

    let story = format!(
        "a majority of nodes worked, but nearly all acquires failed between {} and {}: {} failed \
         although their lock was free, and only {grants} succeeded. One of the errors: {}",
        ms(window.start),
        ms(window.end),
        failures.len(),
        error_message(&failures.last()?.end)?
    );
    Some(Finding::new(Problem::NoLock, Excuse::ShortStall, window.end, None, story))
}

/// Like `find_lucky_grants`, for extensions.
fn find_lucky_extensions(record: &ScaledRecord<'_>, window: &Range<Duration>) -> Option<Finding> {
    let ExtensionCounts { succeeded, failed } = count_extensions(record, window);
    if !is_luck(succeeded, failed) {
        return None;
    }

    let story = format!(
        "a majority of nodes worked, but nearly all extensions failed between {} and {}: {failed} \
         failed, and only {succeeded} succeeded. A majority is enough for an extension too",
        ms(window.start),
        ms(window.end)
    );
    Some(Finding::new(Problem::NoLock, Excuse::ShortStall, window.end, None, story))
}

/// Returns `true` if some calls succeeded, but so few that they count as luck. If none succeeded,
/// `find_no_grant` or `find_failing_extensions` judges the failures instead.
const fn is_luck(succeeded: usize, failed: usize) -> bool {
    succeeded > 0 && failed >= succeeded * FAILURES_PER_LUCKY_CALL
}

/// Returns `true` if the lock was certainly free during `acquire`: each hold of it ended before
/// `acquire` began, or was requested after `acquire` ended.
fn was_free_during(record: &ScaledRecord<'_>, acquire: &Acquire) -> bool {
    let mut holds = record.holds().filter(|(holder, _)| holder.resource == acquire.resource);
    holds.all(|(holder, hold)| {
        let freed_at = hold.released.map_or_else(|| hold.max_until(), |(at, _)| at);
        freed_at < acquire.requested_at || acquire.ended_at() < holder.requested_at
    })
}

fn error_message(outcome: &End) -> Option<&str> {
    let End::Rejected { text, .. } = outcome else { return None };
    Some(text)
}

/// Returns `true` if `acquire` ran while its lock was free, with at least a ttl of the window left.
///
/// Other acquires say nothing about progress: they either waited for a holder, or began too late in
/// the window for a slow client to finish.
fn could_have_succeeded(
    record: &ScaledRecord<'_>,
    acquire: &Acquire,
    window: &Range<Duration>,
) -> bool {
    // The lock is free once the last of its holders has released it, or has let it expire.
    let mut free_since = window.start;
    for (holder, hold) in record.holds() {
        if holder.resource == acquire.resource && hold.at < window.end {
            free_since = free_since.max(hold.held_until());
        }
    }

    let ran_while_free = acquire.ended_at() >= free_since;
    let had_enough_time = acquire.requested_at.max(free_since) + record.ttl <= window.end;
    ran_while_free && had_enough_time
}

/// Checks that some extension succeeded in `window`. The check applies only if at least
/// `MIN_FAILED_EXTENSIONS` have failed.
fn find_failing_extensions(record: &ScaledRecord<'_>, window: &Range<Duration>) -> Option<Finding> {
    let ExtensionCounts { succeeded, failed } = count_extensions(record, window);
    if succeeded == 0 && failed >= MIN_FAILED_EXTENSIONS {
        return Some(extension_finding(window, failed));
    }
    None
}

#[derive(Default)]
struct ExtensionCounts {
    succeeded: usize,
    failed: usize,
}

/// Counts the extensions in `window`. Leaves out extensions of locks that were requested before the
/// window, and failures near the end of a lease, because a correct client may fail those.
fn count_extensions(record: &ScaledRecord<'_>, window: &Range<Duration>) -> ExtensionCounts {
    // Ignore failures near the end of the lease. A client that waits for hung nodes may run out of
    // validity, and is then right to fail.
    let min_validity_left = record.ttl / 4;

    let mut counts = ExtensionCounts::default();
    for (acquire, hold) in record.holds() {
        // Skip locks that were requested before the window: their majority may include a node that
        // has since failed.
        if acquire.requested_at < window.start {
            continue;
        }

        for extension in hold.extensions.iter().filter(|extension| extension.at < window.end) {
            if extension.has_succeeded() {
                counts.succeeded += 1;
            } else if extension.at + min_validity_left < hold.until {
                counts.failed += 1;
            }
        }
    }
    counts
}

fn extension_finding(window: &Range<Duration>, failed: usize) -> Finding {
    let story = format!(
        "a majority of nodes granted locks between {} and {}, but all {failed} extensions of \
             them failed. A majority is enough for an extension too",
        ms(window.start),
        ms(window.end)
    );
    Finding::new(Problem::NoLock, Excuse::ShortStall, window.end, None, story)
}

#[cfg(test)]
mod tests {
    use super::super::{Record, Scale};
    use super::*;
    use crate::live::adapter::FailureKind;
    use crate::live::finding::Blame;
    use crate::live::record::{Extension, Hold};

    #[test]
    fn one_lucky_grant_is_a_warning_unless_the_client_is_slow_or_the_lock_is_busy() {
        let ms = Duration::from_millis;
        for (errors, took, held_until, is_warned) in [
            (150, 1, 120, true),
            (10, 1, 110, true),
            (3, 375, 110, true),
            // A slow client has too few failures for the one grant to count as luck.
            (4, 100, 110, false),
            (2, 375, 110, false),
            // The lock is held during all these acquires, so their errors are not needless.
            (150, 1, 690, false),
        ] {
            let acquire =
                |client, at, end| Acquire { client, number: 1, resource: 0, requested_at: at, end };
            let released = Some((ms(held_until), true));
            let hold = Hold { at: ms(105), until: ms(700), released, ..Hold::default() };
            let mut acquires = vec![acquire(0, ms(104), End::Granted(hold))];
            for index in 0..errors {
                let requested_at = ms(125 + 3 * index);
                let (at, text) = (requested_at + ms(took), "refused".to_owned());
                acquires.push(acquire(
                    1,
                    requested_at,
                    End::Rejected { at, kind: FailureKind::Other, text },
                ));
            }

            let window = Some(ms(100)..ms(700));
            let record =
                Record { ttl: ms(500), progress_window: window, acquires, ..Record::default() };
            let mut record = ScaledRecord::new(&record, Scale::ONE);
            record.has_failed_nodes = true;
            let mut findings = Vec::new();
            judge(&record, &mut findings);

            let found: Vec<_> = findings.iter().map(|it| (it.problem, it.blame)).collect();
            let expected = Vec::from_iter(is_warned.then_some((Problem::NoLock, Blame::Warning)));
            assert_eq!(found, expected, "{errors} errors, held until {held_until} ms");
        }
    }

    #[test]
    fn one_lucky_extension_is_a_warning_if_eight_fail_needlessly_beside_a_failed_node() {
        let ms = Duration::from_millis;
        for (succeeded, failed, took, has_failed_nodes, expected) in [
            (1, 8, 1, true, Some(Blame::Warning)),
            (2, 16, 1, true, Some(Blame::Warning)),
            (1, 7, 1, true, None),
            (2, 15, 1, true, None),
            // The validity was running out, so the extensions were right to fail.
            (1, 8, 400, true, None),
            // No node has failed. Another kind of fault, such as a cut link, may rightly keep one
            // client from extending.
            (1, 8, 1, false, None),
            // If no extension succeeds, the judge reports a violation, and no warning about luck.
            (0, 8, 1, true, Some(Blame::Violation)),
        ] {
            let acquires = (0..succeeded + failed).map(|index| {
                let requested_at = ms(110 + 10 * index);
                let valid_until = requested_at + ms(490);
                let until = (index < succeeded).then_some(valid_until);
                let extensions = vec![Extension {
                    requested_at,
                    at: requested_at + ms(took),
                    until,
                    majority_at: None,
                }];
                let hold =
                    Hold { at: requested_at, until: valid_until, extensions, ..Hold::default() };
                Acquire { client: 0, number: 1, resource: 0, requested_at, end: End::Granted(hold) }
            });

            let (acquires, window) = (acquires.collect(), Some(ms(100)..ms(700)));
            let record =
                Record { ttl: ms(500), progress_window: window, acquires, ..Record::default() };
            let mut record = ScaledRecord::new(&record, Scale::ONE);
            record.has_failed_nodes = has_failed_nodes;
            let mut findings = Vec::new();
            judge(&record, &mut findings);

            let found: Vec<_> = findings.iter().map(|it| (it.problem, it.blame)).collect();
            let expected = Vec::from_iter(expected.map(|blame| (Problem::NoLock, blame)));
            assert_eq!(found, expected, "{succeeded} succeeded, {failed} failed after {took} ms");

            let counts = format!("{failed} failed, and only {succeeded} succeeded");
            for warning in findings.iter().filter(|it| it.blame == Blame::Warning) {
                assert!(warning.story().contains(&counts), "{warning}");
            }
        }
    }
}
