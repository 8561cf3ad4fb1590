//! The judge's rules for an *outage*: an interval in which no client can reach a majority of nodes.
//!
//! No lock can be granted then. Calls have to fail instead of blocking until the nodes are back,
//! and their errors have to name the cause. The rules allow for *stalls*, in which the machine was
//! too busy to run the harness.

use std::ops::Range;
use std::time::Duration;

use super::{Finding, HANG_TOLERANCE, Problem, Scaled, ms};
use crate::check::Invariant;
use crate::live::adapter::FailureKind;
use crate::live::record::{Acquire, End};

/// Checks that most errors distinguish the outage from a lock that another client holds.
pub(super) fn find_unclear_error(record: &Scaled<'_>) -> Option<Finding> {
    let outage = record.outage.as_ref()?;
    let mut clear_count = 0;
    let mut unclear_errors = Vec::new();

    for acquire in record.acquires.iter().filter(|acquire| outage.contains(&acquire.asked)) {
        let End::Rejected { at, kind, text } = &acquire.end else { continue };
        match kind {
            FailureKind::Unavailable | FailureKind::Timeout => clear_count += 1,
            FailureKind::Contended | FailureKind::Lost | FailureKind::Other => {
                // After the outage, another client may really have the lock.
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
    Finding {
        // No invariant covers this problem, so use the closest one.
        invariant: Invariant::Api,
        problem: Problem::ErrorUnclear,
        at,
        client: Some(client),
        story: format!(
            "no client could reach a majority of nodes, but the error of c{client} at {} was not \
             of the kind `unavailable` or `timeout`: {message}",
            ms(at)
        ),
    }
}

/// Checks that calls time out, if the outage was long enough for that even without its stalls.
pub(super) fn find_blocked_call(record: &Scaled<'_>) -> Option<Finding> {
    let outage = record.outage.as_ref()?;
    let stall_time = record.long_stall_time(outage.clone());
    if outage.end.saturating_sub(stall_time) < timeout_deadline(record, outage) {
        return None;
    }
    find_call_spanning(record, outage)
}

/// Finds what `find_blocked_call` may miss because stalls shortened or delayed the outage.
pub(super) fn suspect_blocked_call(record: &Scaled<'_>) -> Option<Finding> {
    let outage = record.outage.as_ref()?;
    let start_delay = record.long_stall_time(Duration::ZERO..outage.start);
    if outage.end + start_delay < timeout_deadline(record, outage) {
        return None;
    }
    find_call_spanning(record, outage)
}

/// Returns when the calls have ended that got their replies just before the outage.
fn settled_at(record: &Scaled<'_>, outage: &Range<Duration>) -> Duration {
    let settling_time = record.ttl / 4;
    outage.start + settling_time
}

/// Returns by when a client with timeouts has given up a call. A shorter outage proves nothing.
fn timeout_deadline(record: &Scaled<'_>, outage: &Range<Duration>) -> Duration {
    settled_at(record, outage) + record.scale.of(HANG_TOLERANCE)
}

/// Finds a call that lasted the whole outage, provided that no other call ended meanwhile.
fn find_call_spanning(record: &Scaled<'_>, outage: &Range<Duration>) -> Option<Finding> {
    let Range { start, end } = certain_part(record, outage);
    let calls = finished_calls(record);

    // If any call ended during the outage, the client has timeouts, even if they are long.
    if calls.iter().any(|call| start <= call.ended && call.ended + record.report_delay() < end) {
        return None;
    }

    let blocked = calls.iter().find(|call| call.started <= start && start <= call.ended)?;
    let Call { client, operation, .. } = *blocked;
    Some(Finding {
        invariant: Invariant::Termination,
        problem: Problem::Hung,
        at: outage.end,
        client: Some(client),
        story: format!(
            "no call ended during the outage from {} to {}: the {operation} of c{client} waited \
             until the nodes were back. Give each node a timeout that is shorter than this outage",
            ms(outage.start),
            ms(outage.end)
        ),
    })
}

/// Returns the part of the outage in which no call can have ended because a majority replied.
fn certain_part(record: &Scaled<'_>, outage: &Range<Duration>) -> Range<Duration> {
    // After a stall, the harness reads results that date from before the outage.
    let mut start = settled_at(record, outage);
    if let Some(stall) = stall_around(record, start) {
        start = stall.end + record.report_delay();
    }

    // It also notes late that the nodes are back.
    let mut end = outage.end;
    if let Some(stall) = stall_around(record, end) {
        end = stall.start;
    }

    start..end
}

/// Returns the stall that was in progress at `time`, or had only just ended.
fn stall_around<'a>(record: &'a Scaled<'_>, time: Duration) -> Option<&'a Range<Duration>> {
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

fn finished_calls(record: &Scaled<'_>) -> Vec<Call> {
    let mut calls = Vec::new();
    for Acquire { client, asked, end, .. } in &record.acquires {
        let call = |operation, started, ended| Call { client: *client, operation, started, ended };

        match end {
            End::Rejected { at, .. } => calls.push(call("acquire", *asked, *at)),
            End::Granted(hold) => {
                for extension in &hold.extensions {
                    calls.push(call("extension", extension.asked, extension.at));
                }
                if let Some(started) = hold.given_up
                    && let Some((ended, _is_confirmed)) = hold.released
                {
                    calls.push(call("release", started, ended));
                }
                calls.push(call("acquire", *asked, hold.at));
            }
            End::Hung(_) | End::Killed(_) => {}
        }
    }
    calls
}
