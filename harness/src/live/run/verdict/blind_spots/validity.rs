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
//! A grant takes up to `PIPE` to pass through the client's pipe to the harness, so the lease may
//! really end that much earlier than recorded.

use std::ops::Range;
use std::time::Duration;

use super::TOO_BUSY;
use crate::live::judge::{MIN_STALL, PIPE};
use crate::live::record::{Acquire, Hold, Record};
use crate::live::run::verdict::FinishedRun;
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
    let (never_extended, extended): (Vec<_>, Vec<_>) = record
        .holds()
        .filter(|(_, hold)| was_held_until_expiry(hold, record.ttl))
        .partition(|(_, hold)| hold.extensions.is_empty());

    let is_spoiled = |acquire: &Acquire, hold: &Hold| {
        let spans = critical_spans(acquire, hold, record.ttl, scale);
        spans.iter().any(|span| overlaps_long_stall(span, stalls, scale))
    };
    let are_all_spoiled = |locks: &[(&Acquire, &Hold)]| {
        !locks.is_empty() && locks.iter().all(|&(acquire, hold)| is_spoiled(acquire, hold))
    };
    are_all_spoiled(&never_extended) || are_all_spoiled(&extended)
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
    let earliest_expiry = recorded_expiry.saturating_sub(scale.of(PIPE));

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
