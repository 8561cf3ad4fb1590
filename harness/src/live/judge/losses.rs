//! The judge's rules for reports of lost locks.
//!
//! Some clients notify the application when it loses a lock. That report has to come soon after the
//! lease ends, and must not come while the lock is still safely held. The deadlines allow for
//! *stalls*, in which the machine was too busy to run the harness.
//!
//! ```text
//! grant                           expiry        expiry + grace period
//! |-- false, if the keys exist ---|-- in time --|-- late -->
//! ```

use std::time::Duration;

use super::grant::Grant;
use super::{Finding, LOSS_LATE, Problem, ScaledRecord, ms};
use crate::check::Invariant;
use crate::live::adapter::Ability;
use crate::live::record::{Acquire, End, Hold};

/// Whether a client reported the expiry of a lock in time.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LossReport {
    /// The client does not claim to report losses, or its hold ended before a report was due.
    NotRequired,
    InTime,
    LateOrMissing,
}

/// Finds a report for this acquire's lock that was late, missing or false.
pub(super) fn find_wrong_report(record: &ScaledRecord<'_>, acquire: &Acquire) -> Option<Finding> {
    let End::Granted(hold) = &acquire.end else { return None };

    if classify_report(record, acquire.client, hold) == LossReport::LateOrMissing {
        return Some(late_report(record, acquire, hold));
    }
    find_false_report(record, acquire, hold)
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
        // The application went on using the lock, so the report was due by the deadline.
        Some(reported_at) if is_required && reported_at <= deadline => LossReport::InTime,
        _ if is_required => LossReport::LateOrMissing,
        // It had stopped by then, perhaps because of this report. So the client gets the credit.
        Some(reported_at) if reported_at > expiry => LossReport::InTime,
        _ => LossReport::NotRequired,
    }
}

/// Returns how long a running client may take to report a loss.
fn grace_period(record: &ScaledRecord<'_>) -> Duration {
    record.scale.of(LOSS_LATE)
}

/// Returns by when `client` has to report the loss of a lease that ends at `expiry`.
fn report_deadline(record: &ScaledRecord<'_>, client: usize, expiry: Duration) -> Duration {
    // The harness learned of the lease with a delay, so it may end sooner for the client.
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

/// Whether the hold lasted until `time`. A release, a hang, a kill or the end of the run ends it.
fn is_still_holding(record: &ScaledRecord<'_>, client: usize, hold: &Hold, time: Duration) -> bool {
    let hung_at = hold.hung.map(|(_operation, at)| at);
    let used_until = hold.given_up.or(hung_at);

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

    Finding {
        invariant: Invariant::Termination,
        problem: Problem::LossLate,
        at: hold.lost.unwrap_or(expiry + grace_period(record)),
        client: Some(client),
        story: format!("c{client} lost r{resource} at {}, and {report}", ms(expiry)),
    }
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

    // A report before the expiry is right if the keys were gone, for example through a fault.
    let nodes_with_key =
        record.count_nodes_with(|key| key.is_key_of(acquire) && key.during.contains(&reported_at));
    if nodes_with_key < record.majority() {
        return None;
    }

    let Acquire { client, resource, .. } = *acquire;
    Some(Finding {
        invariant: Invariant::NoFalseLoss,
        problem: Problem::Violated,
        at: reported_at,
        client: Some(client),
        story: format!(
            "c{client} reported at {} that r{resource} is lost, but its lease was valid until {}, \
             and {nodes_with_key} nodes stored its key",
            ms(reported_at),
            ms(expiry)
        ),
    })
}

/// Returns the last successful extension up to `time`, or else the original grant.
fn latest_grant(acquire: &Acquire, hold: &Hold, time: Duration) -> Grant {
    let mut extensions = hold.extensions.iter().filter_map(Grant::of_extension);
    let latest = extensions.rfind(|extension| extension.reported_at <= time);
    latest.unwrap_or(Grant::of_acquire(acquire, hold))
}
