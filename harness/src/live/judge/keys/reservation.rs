//! The judge's rule for a *reservation*: a key that keeps a released lock for the next waiter.
//!
//! No client has to delete a reservation, but it has to expire if the waiter does not take the
//! lock. The rule sees it as a `Kept`: an interval in which a node stored that key.

use std::time::Duration;

use redlatch_node::RESERVATION_MS;

use super::EXPIRY_TOLERANCE;
use super::completion::Completion;
use crate::check::Invariant;
use crate::live::judge::{Finding, Problem, ScaledRecord, ms};
use crate::live::record::{Content, Kept};

/// How long Redlatch reserves a key for a waiter. It is the same for any ttl of the lock.
const RESERVATION_TTL: Duration = Duration::from_millis(RESERVATION_MS);

/// Checks that a reservation for `client` expired in time, counted from the end of the faults at
/// the earliest.
pub(super) fn judge(record: &ScaledRecord<'_>, kept: &Kept, client: usize) -> Option<Finding> {
    let start = kept.during.start.max(record.faults_ended_at());
    let deadline = start + max_lifetime(record) + record.scale.of(EXPIRY_TOLERANCE);
    if kept.during.end <= deadline {
        return None;
    }

    Some(Finding {
        invariant: Invariant::NoGhost,
        problem: Problem::KeyBeyondTtl,
        at: deadline,
        client: Some(client),
        story: format!(
            "n{} reserved r{} for c{client}, which was waiting, and still did at {}, since {}",
            kept.node,
            kept.resource,
            ms(deadline),
            ms(kept.during.start)
        ),
    })
}

/// Returns how long a reservation may last. A slow clock prolongs it by the same factor as a lock.
fn max_lifetime(record: &ScaledRecord<'_>) -> Duration {
    let ttl_on_slowest_node = record.max_keep.as_secs_f64();
    let nonzero_ttl = record.ttl.as_secs_f64().max(f64::EPSILON);

    let slowdown = ttl_on_slowest_node / nonzero_ttl;
    RESERVATION_TTL.mul_f64(slowdown.max(1.0))
}

/// Whether `next` may be a new reservation, although it looks the same as `previous`. The record
/// names only the client of a reservation, and does not show the key between the two.
pub(super) fn may_be_renewed(record: &ScaledRecord<'_>, previous: &Kept, next: &Kept) -> bool {
    let Content::Reserved { client } = next.content else { return false };

    let gap = previous.during.end..next.during.start;
    let is_long_gap = gap.end > gap.start + record.report_delay();

    // While the client waits, even a short gap may hide an attempt, and so a new reservation.
    is_long_gap || is_waiting_or_holding(record, client, previous.resource, gap.start)
}

/// Whether `client` had begun an acquire of `resource` at `time`, and was not yet done with it.
fn is_waiting_or_holding(
    record: &ScaledRecord<'_>,
    client: usize,
    resource: usize,
    time: Duration,
) -> bool {
    record
        .acquires
        .iter()
        .filter(|acquire| acquire.client == client && acquire.resource == resource)
        .any(|acquire| acquire.asked <= time && time < Completion::of(record, acquire).at)
}
