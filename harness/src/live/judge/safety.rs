//! The judge's safety rules: a holder has a majority, no expired lock is granted, and holders
//! exclude each other.
//!
//! The rules apply to *claims*: the intervals in which a client certainly relied on a lock. A node
//! *backs* a claim while no other client can lock that node. Mutual exclusion and fencing are
//! checked by replaying each lock's history through a `Lock`, which the simulator uses too.

use std::ops::Range;
use std::time::Duration;

use super::claims::{Claim, Grant, Origin, all_claims};
use super::{Finding, Problem, SHORTEST, Scaled, ms};
use crate::check::Invariant;
use crate::history::{Event, Process, What};
use crate::judge::{Access, Backing, Broken, Lease, Lock, Tolerance, judge_backers};
use crate::live::record::{Acquire, Content, Hold, Kept, history_index};

/// The time within which the observer sees a new key. A key that appears later may be restored.
const MAX_OBSERVER_DELAY: Duration = Duration::from_millis(50);
/// The end of the description of a late extension, by which `Finding::needs_owner` recognizes it.
pub(super) const LEASE_ENDED: &str = "when its lease had ended";

/// Returns the violations of all safety rules.
pub(super) fn judge(record: &Scaled<'_>) -> Vec<Finding> {
    let claims = all_claims(record);
    let mut findings = Vec::new();

    for claim in &claims {
        findings.extend(find_missing_majority(record, claim));
    }
    for (acquire, hold) in record.holds() {
        findings.extend(find_expired_grant(record, acquire, hold));
    }

    let resources = record.acquires.iter().map(|acquire| acquire.resource + 1).max().unwrap_or(1);
    for resource in 0..resources {
        findings.extend(replay_lock(record, resource, &claims));
    }
    findings
}

/// Finds the first moment at which `claim` certainly lacked the backing of a majority.
fn find_missing_majority(record: &Scaled<'_>, claim: &Claim<'_>) -> Option<Finding> {
    let Acquire { client, resource, .. } = *claim.acquire;
    let gaps = backing_gaps(record, claim);

    // The majority can only be lost at a moment when a gap begins.
    let mut gap_starts: Vec<_> = gaps.iter().map(|gap| gap.during.start).collect();
    gap_starts.sort_unstable();

    for at in gap_starts {
        let nodes: Vec<_> = (0..record.nodes).map(|node| backing_at(&gaps, node, at)).collect();
        if let Some(Broken { invariant, story }) = judge_backers(resource, client, &nodes) {
            let story = format!("at {}, {story}", ms(at));
            return Some(violation(at, client, Broken { invariant, story }));
        }
    }
    None
}

/// Returns the states of the lock's key that do not back `claim`, cut to the time of the claim.
fn backing_gaps(record: &Scaled<'_>, claim: &Claim<'_>) -> Vec<Kept> {
    let mut gaps = Vec::new();
    for key in record.kept.iter().filter(|key| key.resource == claim.acquire.resource) {
        let start = key.during.start.max(claim.during.start);
        let end = key.during.end.min(claim.during.end);
        if start < end && !backs(record, key, claim.acquire.client) {
            gaps.push(Kept { during: start..end, ..*key });
        }
    }
    gaps
}

/// Whether this state of a key prevents all clients other than `client` from locking the node.
fn backs(record: &Scaled<'_>, key: &Kept, client: usize) -> bool {
    match key.content {
        Content::Free | Content::Reserved { .. } | Content::Foreign => false,
        Content::Withheld => true,
        // Any key of this client keeps others out, whichever acquire set it. So does an old key
        // that was restored with its node.
        Content::Key { client: owner, last: last_command, .. } => {
            let is_restored = record.restored.contains(&key.node)
                && last_command + record.scale.of(MAX_OBSERVER_DELAY) < key.during.start;
            owner == client || is_restored
        }
    }
}

/// Returns how `node` backs a claim at this time. A gap that is about to end does not count.
fn backing_at(gaps: &[Kept], node: usize, at: Duration) -> Backing {
    let mut node_gaps = gaps.iter().filter(|gap| gap.node == node);
    match node_gaps.find(|gap| gap.during.start <= at && at + SHORTEST <= gap.during.end) {
        None => Backing::Backs,
        Some(gap) if gap.content == Content::Free => Backing::NoKey,
        Some(_) => Backing::OtherKey,
    }
}

/// Finds an acquire or an extension that the client reported as a success after it had expired.
fn find_expired_grant(record: &Scaled<'_>, acquire: &Acquire, hold: &Hold) -> Option<Finding> {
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
fn was_expired(record: &Scaled<'_>, client: usize, grant: Grant) -> bool {
    let Some(majority_at) = grant.majority_at else { return false };
    let has_no_validity = grant.valid_until <= grant.reported_at;

    // If the majority answered sooner, the validity may have run out after the library returned.
    let took_whole_ttl = majority_at >= grant.requested_at + record.ttl;

    // It may also have run out while the client was paused or the machine stalled.
    let long_suspension = record.ttl / 4;
    let suspension = record.suspended_time(client, majority_at..grant.reported_at);

    has_no_validity && took_whole_ttl && suspension < long_suspension
}

/// An event in the history of one lock.
enum Step<'a> {
    Requested(&'a Acquire),
    Granted(&'a Acquire, &'a Hold),
    /// An extension began a new claim, after a gap.
    Extended(&'a Claim<'a>),
    /// A client read or wrote the resource that the lock protects.
    Accessed(&'a Event),
}

/// Replays the history of one lock. Finds overlapping holders, wrong fencing tokens, lost updates
/// and late extensions.
fn replay_lock(record: &Scaled<'_>, resource: usize, claims: &[Claim<'_>]) -> Vec<Finding> {
    let tolerance = Tolerance { delay: record.report_delay(), overlap: SHORTEST };
    let mut lock = Lock::new(resource, tolerance);
    let mut findings = Vec::new();

    for (at, step) in lock_history(record, resource, claims) {
        match step {
            Step::Requested(acquire) => {
                lock.give_up(acquire.client);
                lock.ask(at, acquire.client);
            }
            Step::Granted(acquire, hold) => {
                let lease = to_lease(initial_claim(claims, acquire));
                for broken in lock.grant(at, acquire.client, hold.fence, lease) {
                    findings.push(violation(at, acquire.client, broken));
                }
            }
            Step::Extended(claim) => {
                if claim.origin == Origin::LateExtension {
                    findings.push(late_extension(claim.acquire, at));
                }

                let client = claim.acquire.client;
                let lease = to_lease(claim.during.clone());
                if let Some(broken) = lock.hold(at, client, claim.fence, lease) {
                    findings.push(violation(at, client, broken));
                }
            }
            Step::Accessed(event) => findings.extend(judge_access(&lock, at, event)),
        }
    }
    findings
}

/// Returns the steps of one lock with their times, in order of time.
fn lock_history<'a>(
    record: &'a Scaled<'_>,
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

/// Returns the claim that began with the grant of `acquire`. It is empty if no part was certain.
fn initial_claim(claims: &[Claim<'_>], acquire: &Acquire) -> Range<Duration> {
    for claim in claims {
        if claim.origin == Origin::Acquire && std::ptr::eq(claim.acquire, acquire) {
            return claim.during.clone();
        }
    }
    Range::default()
}

/// Converts a claim to the form that `Lock` needs: a function that returns the validity left.
fn to_lease(claim: Range<Duration>) -> Lease {
    Box::new(move |now| if claim.contains(&now) { claim.end - now } else { Duration::ZERO })
}

/// Judges an access that the resource rejected, or that overwrote newer data.
#[expect(clippy::wildcard_enum_match_arm, reason = "all other events are harmless")]
fn judge_access(lock: &Lock, at: Duration, event: &Event) -> Option<Finding> {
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
    let broken = lock.judge_access(at, client, fence, access)?;

    // No lock can prevent a late write without a fencing token, so that is a lesser problem.
    let mut finding = violation(at, client, broken);
    if access == Access::LostUpdate && fence.is_none() {
        finding.problem = Problem::LateWrite;
    }
    Some(finding)
}

fn late_extension(acquire: &Acquire, at: Duration) -> Finding {
    let Acquire { client, resource, .. } = *acquire;
    let story =
        format!("c{client} had an extension of r{resource} granted at {}, {LEASE_ENDED}", ms(at));
    violation(at, client, Broken { invariant: Invariant::Api, story })
}

fn violation(at: Duration, client: usize, broken: Broken) -> Finding {
    let Broken { invariant, story } = broken;
    Finding { invariant, problem: Problem::Violated, at, client: Some(client), story }
}
