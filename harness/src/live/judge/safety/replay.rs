//! Checks mutual exclusion and fencing, by replaying the history of one lock in order of time.
//!
//! The rules are in `Lock`, a checker that gets the clients' actions, and returns the invariants
//! that they break. As a client's lease, it gets only the *claim*: the interval in which the
//! client certainly relied on the lock, however late the harness read its reports. A claim ends at
//! the release, so the history needs no step for that.

use std::time::Duration;

use super::violation;
use crate::check::Invariant;
use crate::history::{Event, Process, What};
use crate::judge::{Access, Broken, Lease, Lock, Tolerance};
use crate::live::judge::claims::{Claim, Origin};
use crate::live::judge::{Finding, Problem, SHORTEST, ScaledRecord, ms};
use crate::live::record::{Acquire, Hold, history_index};

/// An event in the history of one lock.
enum Step<'a> {
    /// A client began an acquire that later succeeded. Its fence has to exceed all earlier ones.
    Requested(&'a Acquire),
    Granted(&'a Acquire, &'a Hold),
    /// An extension began a new claim, after a gap.
    Extended(&'a Claim<'a>),
    /// A client read or wrote the resource that the lock protects.
    Accessed(&'a Event),
}

/// Replays the history of one lock. Finds overlapping holders, wrong fencing tokens, lost updates
/// and late extensions.
pub(super) fn replay_lock(
    record: &ScaledRecord<'_>,
    resource: usize,
    claims: &[Claim<'_>],
) -> Vec<Finding> {
    let tolerance = Tolerance { delay: record.report_delay(), overlap: SHORTEST };
    let mut checker = Lock::new(resource, tolerance);
    let mut findings = Vec::new();

    for (at, step) in lock_history(record, resource, claims) {
        match step {
            Step::Requested(acquire) => {
                // A client has one lock at a time, so its previous hold is over.
                checker.give_up(acquire.client);
                checker.ask(at, acquire.client);
            }
            Step::Granted(acquire, hold) => {
                // A very short hold has no claim, but its fence still has to be judged.
                let lease = initial_claim(claims, acquire).map_or_else(expired_lease, to_lease);
                for broken in checker.grant(at, acquire.client, hold.fence, lease) {
                    findings.push(violation(at, acquire.client, broken));
                }
            }
            Step::Extended(claim) => {
                // A late extension is correct if the client's own keys still existed.
                if claim.origin == Origin::LateExtension && record.knows_owners {
                    findings.push(late_extension(claim.acquire, at));
                }

                let client = claim.acquire.client;
                let lease = to_lease(claim);
                if let Some(broken) = checker.hold(at, client, claim.fence, lease) {
                    findings.push(violation(at, client, broken));
                }
            }
            Step::Accessed(event) => findings.extend(judge_access(&checker, at, event)),
        }
    }
    findings
}

/// Returns the steps of one lock with their times, in order of time.
fn lock_history<'a>(
    record: &'a ScaledRecord<'_>,
    resource: usize,
    claims: &'a [Claim<'a>],
) -> Vec<(Duration, Step<'a>)> {
    let mut steps = Vec::new();
    for (acquire, hold) in record.holds() {
        if acquire.resource == resource {
            steps.push((acquire.asked, Step::Requested(acquire)));
            steps.push((hold.at, Step::Granted(acquire, hold)));
        }
    }

    for claim in claims {
        if claim.acquire.resource == resource && claim.origin != Origin::Acquire {
            steps.push((claim.during.start, Step::Extended(claim)));
        }
    }

    for event in &record.events {
        if event.process == Process::Resource(history_index(resource)) {
            steps.push((Duration::from_nanos(event.time), Step::Accessed(event)));
        }
    }

    // The sort is stable, so simultaneous steps keep their order.
    steps.sort_by_key(|(at, _)| *at);
    steps
}

/// Returns the claim that began with the grant of `acquire`.
fn initial_claim<'a>(claims: &'a [Claim<'a>], acquire: &Acquire) -> Option<&'a Claim<'a>> {
    // Both references point into the same record, so the address identifies the acquire.
    let mut own_claims = claims.iter().filter(|claim| std::ptr::eq(claim.acquire, acquire));
    own_claims.find(|claim| claim.origin == Origin::Acquire)
}

/// Converts a claim for the checker: a function that returns the validity left.
fn to_lease(claim: &Claim<'_>) -> Lease {
    let during = claim.during.clone();
    Box::new(move |now| if during.contains(&now) { during.end - now } else { Duration::ZERO })
}

fn expired_lease() -> Lease {
    Box::new(|_now| Duration::ZERO)
}

/// Judges an access that the resource rejected, or that overwrote newer data.
#[expect(clippy::wildcard_enum_match_arm, reason = "all other events are harmless")]
fn judge_access(checker: &Lock, at: Duration, event: &Event) -> Option<Finding> {
    let (client, fence, access) = match event.what {
        What::Read { client, fence, accepted: false, .. }
        | What::Written { client, fence, accepted: false, .. } => (client, fence, Access::Rejected),
        What::Written { client, fence, lost_update: true, .. } => {
            (client, fence, Access::LostUpdate)
        }
        _ => return None,
    };

    let client = usize::from(client);
    // Events use 0 for a missing fencing token.
    let fence = if fence == 0 { None } else { Some(fence) };
    // A rejection is a violation only if the client still relied on its lock.
    let broken = checker.judge_access(at, client, fence, access)?;

    // No lock can prevent a late write without a fencing token, so that is a lesser problem.
    let mut finding = violation(at, client, broken);
    if access == Access::LostUpdate && fence.is_none() {
        finding.problem = Problem::LateWrite;
    }
    Some(finding)
}

/// Describes an extension that succeeded after the lease had ended.
fn late_extension(acquire: &Acquire, at: Duration) -> Finding {
    let Acquire { client, resource, .. } = *acquire;
    let story = format!(
        "c{client} had an extension of r{resource} granted at {}, when its lease had ended",
        ms(at)
    );
    violation(at, client, Broken { invariant: Invariant::Api, story })
}
