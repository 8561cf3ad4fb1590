//! The judge's rule for calls during an *outage*, in which no client can reach a majority of nodes.
//!
//! Calls have to time out then, instead of blocking until the nodes are back. Near either end of
//! the outage, a call may still end because a majority replied. In the *silence* between, it can
//! only end by giving up. So a client breaks the rule if a call was pending when the silence began,
//! and no call ended in it.
//!
//! ```text
//! outage          |--------------------------------------|
//! silence                  |===========================|
//! blocked call       |--------------------------------------|
//! ```
//!
//! The rule allows for *stalls*, in which the machine was too busy to run the harness.

use std::ops::Range;
use std::time::Duration;

use super::{Finding, HANG_TOLERANCE, Problem, ScaledRecord, ms};
use crate::check::Invariant;
use crate::live::record::{Acquire, End};

/// Finds a call that blocked throughout an outage that was long enough for it to time out.
pub(super) fn find_blocked_call(record: &ScaledRecord<'_>) -> Option<Finding> {
    let outage = record.outage.as_ref()?;

    // The client's timers may not have run during a stall.
    let length = outage.end.saturating_sub(outage.start);
    let running_time = length.saturating_sub(record.long_stall_time(outage.clone()));
    if running_time < min_outage_length(record) {
        return None;
    }
    find_call_spanning_silence(record, outage)
}

/// Like `find_blocked_call`, but also accepts an outage that was too short only because of stalls.
/// Its finding does not count against the client: it shows that the run may have missed a problem.
pub(super) fn suspect_blocked_call(record: &ScaledRecord<'_>) -> Option<Finding> {
    let outage = record.outage.as_ref()?;

    // Earlier stalls may have shortened the outage, by delaying its start.
    let lost_time = record.long_stall_time(Duration::ZERO..outage.start);
    let intended_length = (lost_time + outage.end).saturating_sub(outage.start);
    if intended_length < min_outage_length(record) {
        return None;
    }
    find_call_spanning_silence(record, outage)
}

/// Returns how long an outage has to last, for a client with timeouts to give up in its silence.
fn min_outage_length(record: &ScaledRecord<'_>) -> Duration {
    drain_time(record) + record.scale.of(HANG_TOLERANCE)
}

/// Returns how long a call may go on after a majority has answered it. It may wait for the other
/// nodes until they time out, which usually takes less than this.
fn drain_time(record: &ScaledRecord<'_>) -> Duration {
    record.ttl / 4
}

/// Finds a call that lasted the whole silence, provided that no other call ended meanwhile.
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

/// Returns by when the harness has read all results that date from before the outage.
fn silence_start(record: &ScaledRecord<'_>, outage: &Range<Duration>) -> Duration {
    let drained_at = outage.start + drain_time(record);
    match stall_around(record, drained_at) {
        // The results waited in the pipe until the harness ran again.
        Some(stall) => stall.end + record.report_delay(),
        None => drained_at,
    }
}

/// Returns when the nodes may have been back. That is a little before the harness recorded it.
fn silence_end(record: &ScaledRecord<'_>, outage: &Range<Duration>) -> Duration {
    let end = match stall_around(record, outage.end) {
        // The harness may have been about to record it when the stall began.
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
