//! The judge's rule for calls during an *outage*, in which no client can reach a majority of nodes.
//!
//! Calls have to time out then, instead of blocking until the nodes are back. A client breaks the
//! rule if a call spans the *silence*, the part of the outage in which no majority's reply can be
//! under way, and no other call ends in it. With a ttl of 500 ms:
//!
//! ```text
//!                 0 ms     125 ms                 2,125 ms           2,375 ms
//! outage          |--------|----------------------|------------------|
//!                          replies_drained_at     timeout_deadline
//! silence                  |=========================================|
//! blocked call       |--------------------------------------------------|
//! ```
//!
//! An outage that ends before `timeout_deadline` proves nothing. The rule also allows for *stalls*,
//! in which the machine was too busy to run the harness.

use std::ops::Range;
use std::time::Duration;

use super::{Finding, HANG_TOLERANCE, Problem, ScaledRecord, ms};
use crate::check::Invariant;
use crate::live::record::{Acquire, End};

/// Finds a call that blocked throughout the outage. The outage has to last beyond the
/// `timeout_deadline` even after its stalls are subtracted.
pub(super) fn find_blocked_call(record: &ScaledRecord<'_>) -> Option<Finding> {
    let outage = record.outage.as_ref()?;

    let stall_time = record.long_stall_time(outage.clone());
    if outage.end.saturating_sub(stall_time) < timeout_deadline(record, outage) {
        return None;
    }
    find_call_spanning_silence(record, outage)
}

/// Like `find_blocked_call`, but also accepts an outage that was too short only because of stalls.
/// Its finding does not count against the client: it shows that the run may have missed a problem.
pub(super) fn suspect_blocked_call(record: &ScaledRecord<'_>) -> Option<Finding> {
    let outage = record.outage.as_ref()?;

    // Earlier stalls may have delayed the start of the outage, but not its end.
    let start_delay = record.long_stall_time(Duration::ZERO..outage.start);
    if outage.end + start_delay < timeout_deadline(record, outage) {
        return None;
    }
    find_call_spanning_silence(record, outage)
}

/// Returns by when a call has ended if a majority answered it just before the outage.
fn replies_drained_at(record: &ScaledRecord<'_>, outage: &Range<Duration>) -> Duration {
    // Such a call may still wait one node timeout for the other nodes. This is usually longer.
    let drain_time = record.ttl / 4;
    outage.start + drain_time
}

/// Returns by when a client with timeouts has given up a call.
fn timeout_deadline(record: &ScaledRecord<'_>, outage: &Range<Duration>) -> Duration {
    replies_drained_at(record, outage) + record.scale.of(HANG_TOLERANCE)
}

/// Finds a call that lasted the whole silence, provided that no other call ended meanwhile.
fn find_call_spanning_silence(
    record: &ScaledRecord<'_>,
    outage: &Range<Duration>,
) -> Option<Finding> {
    let silence = silence_within(record, outage);
    let calls = finished_calls(record);

    // If any call ended, the client has timeouts, even if they are long. The last moment does not
    // count, since the nodes are back a little before the harness records that.
    let timeout_window = silence.start..silence.end.saturating_sub(record.report_delay());
    if calls.iter().any(|call| timeout_window.contains(&call.ended)) {
        return None;
    }

    // No call ended, so one that was pending at the start has lasted to the end.
    let blocked = calls.iter().find(|call| (call.started..=call.ended).contains(&silence.start))?;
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
fn silence_within(record: &ScaledRecord<'_>, outage: &Range<Duration>) -> Range<Duration> {
    // After a stall, the harness reads results that date from before the outage.
    let mut start = replies_drained_at(record, outage);
    if let Some(stall) = stall_around(record, start) {
        start = stall.end + record.report_delay();
    }

    // The nodes may have come back during a stall, long before the harness recorded it.
    let mut end = outage.end;
    if let Some(stall) = stall_around(record, end) {
        end = stall.start;
    }

    start..end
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

/// Lists the calls of all clients. Those that never returned are left to the rule in `liveness`.
fn finished_calls(record: &ScaledRecord<'_>) -> Vec<Call> {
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
