//! The judge's liveness rules: calls end, locks are granted, and losses and outages are reported.
//!
//! The rules for grants are in `progress`.

use std::ops::Range;
use std::time::Duration;

use super::grant::Grant;
use super::{Excuse, Finding, HANG_TOLERANCE, LOSS_LATE, Problem, ScaledRecord, ms, progress};
use crate::live::adapter::{Ability, FailureKind};
use crate::live::record::{Acquire, End, Hold, KeyState};

/// Adds the findings of all liveness rules to `findings`.
pub(super) fn judge(record: &ScaledRecord<'_>, findings: &mut Vec<Finding>) {
    for acquire in &record.acquires {
        findings.extend(find_hung_call(acquire));
        findings.extend(find_wrong_report(record, acquire));
    }

    progress::judge(record, findings);
    findings.extend(find_unclear_error(record));
    findings.extend(find_blocked_call(record));
}

/// Whether a client reported the expiry of a lock in time.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LossReport {
    /// No report was required: the client does not claim to report losses, or it had stopped using
    /// the lock before the deadline.
    NotRequired,
    InTime,
    LateOrMissing,
}

/// Decides whether `client` had to report the loss of this lock, and whether it did so in time.
pub(super) fn classify_report(record: &ScaledRecord<'_>, client: usize, hold: &Hold) -> LossReport {
    if !record.can(Ability::LostEvent) {
        return LossReport::NotRequired;
    }

    let expiry = hold.max_until();
    let deadline = report_deadline(record, client, expiry);
    let is_required = is_still_holding(record, client, hold, deadline);

    match hold.lost {
        // The application kept using the lock, so the report was due by the deadline.
        Some(reported_at) if is_required && reported_at <= deadline => LossReport::InTime,
        _ if is_required => LossReport::LateOrMissing,
        // The application stopped using the lock before the deadline, so no report was required.
        // But the report may be the reason why it stopped, so count a report that followed the
        // expiry as in time.
        Some(reported_at) if reported_at > expiry => LossReport::InTime,
        _ => LossReport::NotRequired,
    }
}

/// Like `find_blocked_call`, but also judges an outage that would have reached `min_outage_length`
/// if the machine had not stalled.
///
/// The finding does not count against the client. It shows that the run may have missed a problem.
pub(super) fn suspect_blocked_call(record: &ScaledRecord<'_>) -> Option<Finding> {
    let outage = record.outage.as_ref()?;

    // Add earlier stalls to the outage's length: they may have delayed its start, and so shortened
    // it.
    let lost_time = record.long_stall_time(Duration::ZERO..outage.start);
    let intended_length = (lost_time + outage.end).saturating_sub(outage.start);
    if intended_length < min_outage_length(record) {
        return None;
    }
    find_call_spanning_silence(record, outage)
}

/// Checks that an acquire, its extensions and its release all ended by their deadlines.
fn find_hung_call(acquire: &Acquire) -> Option<Finding> {
    let (operation, started, deadline) = match &acquire.end {
        End::Hung(deadline) => ("acquire", format!("at {}", ms(acquire.requested_at)), *deadline),
        End::Granted(hold) => {
            let (operation, deadline) = hold.hung?;
            let started = match hold.release_requested_at {
                Some(release_start) => format!("at {}", ms(release_start)),
                // The record does not say when a hung extension began.
                None => format!("after its grant at {}", ms(hold.at)),
            };
            (operation, started, deadline)
        }
        End::Rejected { .. } | End::Killed(_) => return None,
    };

    let Acquire { client, resource, .. } = *acquire;
    let story = format!(
        "c{client} started the {operation} of r{resource} {started}, and it had not ended at {}",
        ms(deadline)
    );
    Some(Finding::new(Problem::Hang, Excuse::LongStall, deadline, Some(client), story))
}

/// Checks whether the loss of this acquire's lock was reported late, never or falsely.
///
/// Some clients notify the application when it loses a lock. That report has to come soon after the
/// lease ends, and must not come while the lock is still safely held. The deadlines allow for
/// stalls.
///
/// ```text
/// grant                           expiry        expiry + grace period
/// |-- false, if the keys exist ---|-- in time --|-- late -->
/// ```
fn find_wrong_report(record: &ScaledRecord<'_>, acquire: &Acquire) -> Option<Finding> {
    let End::Granted(hold) = &acquire.end else { return None };

    if classify_report(record, acquire.client, hold) == LossReport::LateOrMissing {
        return Some(late_report(record, acquire, hold));
    }
    find_false_report(record, acquire, hold)
}

/// Returns how long a running client may take to report a loss.
fn grace_period(record: &ScaledRecord<'_>) -> Duration {
    record.scale.of(LOSS_LATE)
}

/// Returns the deadline for `client` to report the loss of a lease that ends at `expiry`.
fn report_deadline(record: &ScaledRecord<'_>, client: usize, expiry: Duration) -> Duration {
    // The lease may end up to `report_delay` sooner for the client, because the harness read its
    // grant with a delay.
    let earliest_expiry = expiry.saturating_sub(record.report_delay());

    let mut deadline = expiry + grace_period(record);
    deadline += record.stall_time(earliest_expiry..deadline);

    // A paused client can report the loss only after it resumes.
    for pause in record.pauses_of(client) {
        if pause.start <= deadline && earliest_expiry <= pause.end {
            deadline = deadline.max(pause.end + grace_period(record));
        }
    }
    deadline
}

/// Returns `true` if `client` was still using the lock at `time`. It stops when it begins a
/// release, hangs in a call or is killed, and when the run ends.
fn is_still_holding(record: &ScaledRecord<'_>, client: usize, hold: &Hold, time: Duration) -> bool {
    let hung_at = hold.hung.map(|(_operation, at)| at);
    let used_until = hold.release_requested_at.or(hung_at);

    let is_in_use = used_until.is_none_or(|until| time <= until);
    let is_alive = record.killed(client).is_none_or(|killed_at| time < killed_at);
    is_in_use && is_alive && time <= record.ended
}

/// Describes a loss that the client reported too late, or never.
fn late_report(record: &ScaledRecord<'_>, acquire: &Acquire, hold: &Hold) -> Finding {
    let Acquire { client, resource, .. } = *acquire;
    let expiry = hold.max_until();
    let report = match hold.lost {
        None => "had not reported it".to_owned(),
        Some(reported_at) => format!("reported it only at {}", ms(reported_at)),
    };

    let story = format!("c{client} lost r{resource} at {}, and {report}", ms(expiry));
    Finding::new(
        Problem::LossLate,
        Excuse::ShortStall,
        hold.lost.unwrap_or(expiry + grace_period(record)),
        Some(client),
        story,
    )
}

/// Checks that no loss was reported while the lease was valid and a majority stored its key.
fn find_false_report(record: &ScaledRecord<'_>, acquire: &Acquire, hold: &Hold) -> Option<Finding> {
    let reported_at = hold.lost?;

    let grant = latest_grant(acquire, hold, reported_at);
    let expiry = grant.earliest_end();
    let tolerance = record.report_delay() + record.stall_time(grant.requested_at..reported_at);
    let may_have_expired = reported_at + tolerance >= expiry;
    if may_have_expired {
        return None;
    }

    // A report before the expiry is correct if the keys were gone, for example through a fault.
    let nodes_with_key = record.count_nodes_with(|key| {
        key.is_key_of(acquire)
            && key.during.contains(&reported_at)
            && !may_be_repaired(record, acquire, grant, key)
    });
    if nodes_with_key < record.majority() {
        return None;
    }

    let Acquire { client, resource, .. } = *acquire;
    let story = format!(
        "c{client} reported at {} that r{resource} is lost, but its lease was valid until {}, \
             and {nodes_with_key} nodes stored its key",
        ms(reported_at),
        ms(expiry)
    );
    // A stall cannot explain a false report of a loss: such a report comes too early, and a stall
    // can only delay it.
    Some(Finding::new(Problem::FalseLoss, Excuse::Never, reported_at, Some(client), story))
}

/// Returns `true` if `key` may come from a *repair*. In a repair, a node that has lost the key
/// rejects an extension (here `grant`), and the holder then writes the key to that node again.
///
/// A loss report is false only if a majority still stores the key. A repaired key must not count
/// towards that majority, because a delayed repair can arrive after another client has held the
/// lock. The holder is therefore right to ignore a repaired node until that node has accepted
/// another extension.
fn may_be_repaired(
    record: &ScaledRecord<'_>,
    acquire: &Acquire,
    grant: Grant,
    key: &KeyState,
) -> bool {
    let is_extension = grant.requested_at > acquire.requested_at;

    // Check whether the node lacked the key in the last observation before the extension, or in any
    // observation since. The later observations alone are not enough: the repair may come before
    // the first poll after the extension.
    let states = record.key_states(key.node).filter(|it| it.resource == acquire.resource);
    let (before, since): (Vec<_>, Vec<_>) = states
        .filter(|it| it.during.start <= key.during.start)
        .partition(|it| it.during.start < grant.requested_at);
    let was_missing = before.last().into_iter().chain(&since).any(|it| !it.is_key_of(acquire));

    is_extension && was_missing
}

/// Returns the last successful extension up to `time`, or else the original grant.
fn latest_grant(acquire: &Acquire, hold: &Hold, time: Duration) -> Grant {
    let mut extensions = hold.extensions.iter().filter_map(Grant::of_extension);
    let latest = extensions.rfind(|extension| extension.reported_at <= time);
    latest.unwrap_or(Grant::of_acquire(acquire, hold))
}

/// Checks that at least half of the errors during an outage indicate the outage. If not, reports
/// the first unclear error.
///
/// An application that reads "locked by another client" assumes that the work is being done
/// elsewhere. So during an outage, an error has to say that nodes are unavailable or timed out.
fn find_unclear_error(record: &ScaledRecord<'_>) -> Option<Finding> {
    let outage = record.outage.as_ref()?;
    let mut clear_count = 0;
    let mut unclear_errors = Vec::new();

    for acquire in record.acquires.iter().filter(|acquire| outage.contains(&acquire.requested_at)) {
        let End::Rejected { at, kind, text } = &acquire.end else { continue };
        match kind {
            FailureKind::Unavailable | FailureKind::Timeout => clear_count += 1,
            FailureKind::Contended | FailureKind::Lost | FailureKind::Other => {
                // Count the error only if it came during the outage. Afterwards, another client may
                // really have the lock.
                if outage.contains(at) {
                    unclear_errors.push(unclear_error(acquire.client, *at, text));
                }
            }
        }
    }

    if unclear_errors.len() <= clear_count {
        return None;
    }
    unclear_errors.into_iter().next()
}

fn unclear_error(client: usize, at: Duration, message: &str) -> Finding {
    let story = format!(
        "no client could reach a majority of nodes, but the error of c{client} at {} was not \
             of the kind `unavailable` or `timeout`: {message}",
        ms(at)
    );
    // A stall cannot explain an unclear error: a stall causes timeouts, and a timeout is a clear
    // error.
    Finding::new(Problem::ErrorUnclear, Excuse::Never, at, Some(client), story)
}

/// Finds a call that blocked throughout an outage that was long enough for it to time out.
///
/// During an outage, calls have to time out instead of blocking until the nodes are back. Near
/// either end of the outage, a call may still end because a majority replied. The *silence* is the
/// part in between, where a call can only end by timing out. So a client breaks the rule if a call
/// was pending when the silence began, and no call ended during the silence.
///
/// ```text
/// outage          |--------------------------------------|
/// silence                  |===========================|
/// blocked call       |--------------------------------------|
/// ```
fn find_blocked_call(record: &ScaledRecord<'_>) -> Option<Finding> {
    let outage = record.outage.as_ref()?;

    // Subtract the stalls from the outage, because the client's timers may not have run during a
    // stall.
    let length = outage.end.saturating_sub(outage.start);
    let running_time = length.saturating_sub(record.long_stall_time(outage.clone()));
    if running_time < min_outage_length(record) {
        return None;
    }
    find_call_spanning_silence(record, outage)
}

/// Returns the shortest outage that `find_blocked_call` judges. It is long enough for a client with
/// timeouts to time out during the silence.
fn min_outage_length(record: &ScaledRecord<'_>) -> Duration {
    drain_time(record) + record.scale.of(HANG_TOLERANCE)
}

/// Returns how long a call may continue after a majority has replied: a quarter of the ttl. The
/// call may wait for the remaining nodes to time out, which usually happens sooner.
fn drain_time(record: &ScaledRecord<'_>) -> Duration {
    record.ttl / 4
}

/// Finds a call that was pending throughout the *silence*, the middle part of the outage (see
/// `find_blocked_call`). Returns `None` if any call ended in the silence, which shows that the
/// client has timeouts.
fn find_call_spanning_silence(
    record: &ScaledRecord<'_>,
    outage: &Range<Duration>,
) -> Option<Finding> {
    let silence = silence_start(record, outage)..silence_end(record, outage);
    let calls = finished_calls(record);

    let has_timeouts = calls.iter().any(|call| silence.contains(&call.ended));
    if has_timeouts {
        return None;
    }

    let blocked = calls.iter().find(|call| call.was_pending_at(silence.start))?;
    let Call { client, operation, .. } = *blocked;
    let story = format!(
        "no call ended during the outage from {} to {}: the {operation} of c{client} waited \
             until the nodes were back. Give each node a timeout that is shorter than this outage",
        ms(outage.start),
        ms(outage.end)
    );
    Some(Finding::new(Problem::Hang, Excuse::LongStall, outage.end, Some(client), story))
}

/// Returns the start of the silence (see `find_blocked_call`). By that time, the harness has read
/// the result of each call that got its majority before the outage.
fn silence_start(record: &ScaledRecord<'_>, outage: &Range<Duration>) -> Duration {
    let drained_at = outage.start + drain_time(record);
    match stall_around(record, drained_at) {
        // During a stall, the harness reads no results from the clients' pipes. So start the
        // silence only after the stall.
        Some(stall) => stall.end + record.report_delay(),
        None => drained_at,
    }
}

/// Returns the end of the silence (see `find_blocked_call`): the earliest time at which the nodes
/// may have recovered. That is slightly before the recorded end of the outage.
fn silence_end(record: &ScaledRecord<'_>, outage: &Range<Duration>) -> Duration {
    let end = match stall_around(record, outage.end) {
        // The nodes may have recovered just before the stall, which then kept the harness from
        // recording the outage's end. So end the silence before the stall.
        Some(stall) => stall.start,
        None => outage.end,
    };
    end.saturating_sub(record.report_delay())
}

/// Returns the stall that was in progress at `time`, or had only just ended.
fn stall_around<'a>(record: &'a ScaledRecord<'_>, time: Duration) -> Option<&'a Range<Duration>> {
    let delay = record.report_delay();
    record.stalls.iter().find(|stall| stall.start < time && time < stall.end + delay)
}

/// An acquire, an extension or a release that has returned, with or without success.
struct Call {
    client: usize,
    operation: &'static str,
    started: Duration,
    ended: Duration,
}

impl Call {
    fn was_pending_at(&self, time: Duration) -> bool {
        (self.started..=self.ended).contains(&time)
    }
}

/// Lists the calls of all clients that have returned. `find_hung_call` reports calls that hung.
fn finished_calls(record: &ScaledRecord<'_>) -> Vec<Call> {
    let mut calls = Vec::new();
    for Acquire { client, requested_at, end, .. } in &record.acquires {
        let call = |operation, started, ended| Call { client: *client, operation, started, ended };

        match end {
            End::Rejected { at, .. } => calls.push(call("acquire", *requested_at, *at)),
            End::Granted(hold) => {
                for extension in &hold.extensions {
                    calls.push(call("extension", extension.requested_at, extension.at));
                }
                if let Some(started) = hold.release_requested_at
                    && let Some((ended, _is_confirmed)) = hold.released
                {
                    calls.push(call("release", started, ended));
                }
                calls.push(call("acquire", *requested_at, hold.at));
            }
            End::Hung(_) | End::Killed(_) => {}
        }
    }
    calls
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::{Record, Scale, excused_by_stalls, find_all};
    use super::*;
    use crate::live::adapter::FailureKind;
    use crate::live::record::{Extension, Hold};

    /// Returns whether a finding was dropped because a stall can explain it, and the number of
    /// remaining findings.
    fn verdict(record: &Record, scale: Scale) -> (bool, usize) {
        let record = &ScaledRecord::new(record, scale);
        let found = find_all(record);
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
                acquires: vec![Acquire {
                    client: 0,
                    number: 1,
                    resource: 0,
                    requested_at: ms(90),
                    end,
                }],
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
            progress_window: Some(ms(100)..ms(700)),
            stalls: vec![ms(200)..ms(220), ms(300)..ms(320)],
            acquires: vec![Acquire {
                client: 0,
                number: 1,
                resource: 0,
                requested_at: ms(110),
                end,
            }],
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
            let extension =
                |until| Extension { requested_at: ms(210), at: ms(220), until, majority_at: None };
            let mut extensions = vec![extension(Some(ms(690))); succeeded];
            extensions.extend(vec![extension(None); failed]);
            let hold = Hold { at: ms(200), until: ms(680), extensions, ..Hold::default() };
            let end = End::Granted(Hold { release_requested_at: Some(ms(200)), ..hold });
            let record = Record {
                ttl: ms(500),
                progress_window: Some(ms(100)..ms(700)),
                stalls: vec![ms(10)..ms(10 + stall_ms)],
                acquires: vec![Acquire {
                    client: 0,
                    number: 1,
                    resource: 0,
                    requested_at: ms(190),
                    end,
                }],
                ..Record::default()
            };
            assert_eq!(verdict(&record, Scale::ONE), expected, "{succeeded}, {failed}, {stall_ms}");
        }
    }
}
