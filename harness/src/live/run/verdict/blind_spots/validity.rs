//! Decides whether stalls of the machine may have hidden that a client overstates its validity.
//!
//! Such a client relies on its lock for a few milliseconds after the keys have expired. To see
//! that, the harness needs a lock that is held until it expires, and exact times at both ends of
//! its lease. A stall in between does no harm:
//!
//! ```text
//! attempt begins    grant                     earliest expiry    recorded expiry
//!       |== critical ==|----------------------------|=== critical ===|
//! ```
//!
//! The harness reads a grant up to `REPORT_DELAY` after the client has reported it, so the lease
//! may really end that much earlier than recorded.

use std::ops::Range;
use std::time::Duration;

use crate::live::judge::{MIN_STALL, PIPE as REPORT_DELAY};
use crate::live::record::{Acquire, Hold, Record};
use crate::live::run::verdict::{FinishedRun, TOO_BUSY};
use crate::live::scale::Scale;

/// Says why the run is inconclusive, if stalls have spoiled its measurements.
pub(super) fn hidden_by_stalls(run: &FinishedRun<'_>) -> Option<String> {
    if !is_validity_unmeasurable(run.record, run.scale, &run.context.stalls) {
        return None;
    }
    Some(format!("{TOO_BUSY} to measure the validity of a lock"))
}

/// Whether every lock that was held until it expired had a stall at a critical time.
///
/// Extended locks count separately, because a client may get only their validity wrong.
pub(super) fn is_validity_unmeasurable(
    record: &Record,
    scale: Scale,
    stalls: &[Range<Duration>],
) -> bool {
    let mut never_extended = Measurements::default();
    let mut extended = Measurements::default();

    for (acquire, hold) in record.holds() {
        if !was_held_until_expiry(hold, record.ttl) {
            continue;
        }

        let group = if hold.extensions.is_empty() { &mut never_extended } else { &mut extended };
        let spans = critical_spans(acquire, hold, record.ttl, scale);
        if spans.iter().any(|span| overlaps_long_stall(span, stalls, scale)) {
            group.spoiled += 1;
        } else {
            group.exact += 1;
        }
    }

    never_extended.are_all_spoiled() || extended.are_all_spoiled()
}

/// Counts leases by whether a stall has distorted their times.
#[derive(Default)]
struct Measurements {
    exact: usize,
    spoiled: usize,
}

impl Measurements {
    const fn are_all_spoiled(&self) -> bool {
        self.spoiled > 0 && self.exact == 0
    }
}

/// Whether the client released the lock only when its lease had ended, or was about to.
fn was_held_until_expiry(hold: &Hold, ttl: Duration) -> bool {
    let Some(released_at) = hold.given_up else { return false };
    let expiry = hold.max_until();

    // A client may report the loss, and so end its hold, a little before the lease ends.
    let early_report_margin = ttl / 4;
    released_at + early_report_margin > expiry
}

/// Returns the two critical spans of the diagram above, for the last lease of a hold.
fn critical_spans(
    acquire: &Acquire,
    hold: &Hold,
    ttl: Duration,
    scale: Scale,
) -> [Range<Duration>; 2] {
    let recorded_expiry = hold.max_until();
    let earliest_expiry = recorded_expiry.saturating_sub(scale.of(REPORT_DELAY));

    let last_call = match hold.extensions.last() {
        Some(extension) => extension.asked..extension.at,
        None => acquire.asked..hold.at,
    };
    // A call may make many attempts. Only the one that set the keys matters, a ttl before expiry.
    let attempt_start = earliest_expiry.saturating_sub(ttl).max(last_call.start);

    [attempt_start..last_call.end, earliest_expiry..recorded_expiry]
}

/// Whether `span` overlaps a stall that is long enough to matter at this `scale`.
fn overlaps_long_stall(span: &Range<Duration>, stalls: &[Range<Duration>], scale: Scale) -> bool {
    stalls
        .iter()
        .filter(|stall| stall.end - stall.start > scale.of(MIN_STALL))
        .any(|stall| stall.start < span.end && span.start < stall.end)
}
