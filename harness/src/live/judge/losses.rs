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
use super::{Finding, LOSS_LATE as GRACE_PERIOD, Problem, ScaledRecord, ms};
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

    match classify_report(record, acquire.client, hold) {
        LossReport::LateOrMissing => Some(late_report(record, acquire, hold)),
        // A report that was not late may still have come too early.
        LossReport::NotRequired | LossReport::InTime => find_false_report(record, acquire, hold),
    }
}

/// Decides whether `client` had to report the loss of this lock, and whether it did so in time.
pub(super) fn classify_report(record: &ScaledRecord<'_>, client: usize, hold: &Hold) -> LossReport {
    if !record.can(Ability::LostEvent) {
        return LossReport::NotRequired;
    }

    let expiry = hold.max_until();
    let deadline = report_deadline(record, client, expiry);
    if has_ended_before(record, client, hold, deadline) {
        // No report was due. One that came after the expiry still counts in the statistics.
        return match hold.lost {
            Some(reported_at) if reported_at > expiry => LossReport::InTime,
            Some(_) | None => LossReport::NotRequired,
        };
    }

    match hold.lost {
        Some(reported_at) if reported_at <= deadline => LossReport::InTime,
        Some(_) | None => LossReport::LateOrMissing,
    }
}

/// Returns by when `client` has to report the loss of a lease that ends at `expiry`.
fn report_deadline(record: &ScaledRecord<'_>, client: usize, expiry: Duration) -> Duration {
    let grace_period = record.scale.of(GRACE_PERIOD);
    // The harness learned of the lease with a delay, so it may end sooner for the client.
    let earliest_expiry = expiry.saturating_sub(record.report_delay());

    let mut deadline = expiry + grace_period;
    deadline += record.stall_time(earliest_expiry..deadline);

    // A paused client can report the loss only after it resumes.
    for pause in record.pauses_of(client) {
        if pause.start <= deadline && earliest_expiry <= pause.end {
            deadline = deadline.max(pause.end + grace_period);
        }
    }
    deadline
}

/// Whether the hold ended before `deadline`: by a release, a hang, a kill, or the end of the run.
fn has_ended_before(
    record: &ScaledRecord<'_>,
    client: usize,
    hold: &Hold,
    deadline: Duration,
) -> bool {
    let hung_at = hold.hung.map(|(_operation, at)| at);
    let release_started_at = hold.given_up;
    let was_given_up = release_started_at.or(hung_at).is_some_and(|at| at < deadline);
    let was_killed = record.killed(client).is_some_and(|at| at <= deadline);

    was_given_up || was_killed || record.ended < deadline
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
        at: hold.lost.unwrap_or(expiry + record.scale.of(GRACE_PERIOD)),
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
