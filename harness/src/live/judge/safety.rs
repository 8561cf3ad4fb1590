//! The judge's safety rules: a holder has a majority, no expired lock is granted, and holders
//! exclude each other.
//!
//! This module applies all three to the record of a run, and defines the second. The others are in
//! `majority` and `replay`. They judge *claims*: the intervals in which a client certainly relied
//! on a lock.

mod majority;
mod replay;

use std::time::Duration;

use self::majority::find_missing_majority;
use self::replay::replay_lock;
use super::claims::all_claims;
use super::grant::Grant;
use super::{Finding, Problem, ScaledRecord, ms};
use crate::check::Invariant;
use crate::judge::Broken;
use crate::live::record::{Acquire, Hold};

/// Returns the violations of all safety rules.
pub(super) fn judge(record: &ScaledRecord<'_>) -> Vec<Finding> {
    let claims = all_claims(record);
    let mut findings = Vec::new();

    for claim in &claims {
        findings.extend(find_missing_majority(record, claim));
    }
    for (acquire, hold) in record.holds() {
        findings.extend(find_expired_grant(record, acquire, hold));
    }

    let last_resource = record.acquires.iter().map(|acquire| acquire.resource).max().unwrap_or(0);
    for resource in 0..=last_resource {
        findings.extend(replay_lock(record, resource, &claims));
    }
    findings
}

/// Finds an acquire or an extension that the client reported as a success after it had expired.
fn find_expired_grant(
    record: &ScaledRecord<'_>,
    acquire: &Acquire,
    hold: &Hold,
) -> Option<Finding> {
    let Acquire { client, resource, .. } = *acquire;

    let (verb, at) = if was_expired(record, client, Grant::of_acquire(acquire, hold)) {
        ("was granted", hold.at)
    } else {
        let mut extensions = hold.extensions.iter().filter_map(Grant::of_extension);
        let expired = extensions.find(|extension| was_expired(record, client, *extension))?;
        ("extended", expired.reported_at)
    };

    let story = format!(
        "c{client} {verb} r{resource} at {}, when its validity had ended. Fail an attempt that \
         has taken longer than the ttl",
        ms(at)
    );
    Some(violation(at, client, Broken { invariant: Invariant::Api, story }))
}

/// Whether a grant had no validity left, and the lock library must have known that.
fn was_expired(record: &ScaledRecord<'_>, client: usize, grant: Grant) -> bool {
    // Only the time at which a majority had answered can prove what the library knew.
    let Some(majority_at) = grant.majority_at else { return false };
    let has_no_validity = grant.valid_until <= grant.reported_at;

    // If the majority answered sooner, the validity may have run out after the library returned.
    let took_whole_ttl = majority_at >= grant.requested_at + record.ttl;

    // It may also have run out while the client was paused or the machine stalled.
    let long_suspension = record.ttl / 4;
    let suspension = record.suspended_time(client, majority_at..grant.reported_at);

    has_no_validity && took_whole_ttl && suspension < long_suspension
}

/// Turns a broken invariant into a finding against `client`.
fn violation(at: Duration, client: usize, broken: Broken) -> Finding {
    let Broken { invariant, story } = broken;
    Finding { invariant, problem: Problem::Violated, at, client: Some(client), story }
}
