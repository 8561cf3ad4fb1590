//! The judge's safety rules: a holder has a majority, no expired lock is granted, and holders
//! exclude each other.
//!
//! A client counts as a holder only during a *claim*: an interval in which it certainly relied on
//! its lock. The module `claims` computes these intervals.

use std::ops::Range;
use std::time::Duration;

use redlatch_simulator::internal::judge::{
    Access, Backing, Broken, Lease, Lock, Tolerance, judge_backers,
};

use super::claims::{Claim, Origin, all_claims};
use super::grant::Grant;
use super::{Excuse, Finding, Problem, SHORTEST, ScaledRecord, ms};
use crate::check::Invariant;
use crate::history::{Event, Process, What};
use crate::live::record::{Acquire, Content, Hold, KeyState, history_index};

/// The maximum delay between a command that sets a key and the first poll that sees the key.
const MAX_POLL_DELAY: Duration = Duration::from_millis(50);

/// Returns the findings of all safety rules.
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

/// Finds an acquire or an extension that the client reported as a success, although its validity
/// had already ended.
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

/// Returns `true` if a grant had no validity left, and the lock library must have known that.
fn was_expired(record: &ScaledRecord<'_>, client: usize, grant: Grant) -> bool {
    // Don't judge a grant without `majority_at`. Only that time can prove that the validity had
    // ended before the library returned.
    let Some(majority_at) = grant.majority_at else { return false };
    let has_no_validity = grant.valid_until <= grant.reported_at;

    // Require that the majority took a whole ttl to reply. After a quicker reply, the validity may
    // have run out only after the library returned.
    let took_whole_ttl = majority_at >= grant.requested_at + record.ttl;

    // Don't blame the client if it was paused, or the machine stalled, for long after the
    // majority's reply. The validity may have run out in that time.
    let long_suspension = record.ttl / 4;
    let suspension = record.suspended_time(client, majority_at..grant.reported_at);

    has_no_validity && took_whole_ttl && suspension < long_suspension
}

/// Turns a broken invariant into a finding against `client`.
fn violation(at: Duration, client: usize, broken: Broken) -> Finding {
    let Broken { invariant, story } = broken;
    #[expect(clippy::wildcard_enum_match_arm, reason = "the safety rules break no other invariant")]
    let problem = match invariant {
        Invariant::Witness => Problem::NoMajority,
        Invariant::FenceUnique | Invariant::FenceOrder | Invariant::HoldOrder => {
            Problem::FenceOrder
        }
        Invariant::Resource => Problem::UpdateLost,
        Invariant::Api => Problem::ExpiredGrant,
        _ => Problem::TwoHolders,
    };

    // A stall cannot explain a safety finding, because the safety rules use only times that no
    // delay can have distorted.
    Finding { invariant, ..Finding::new(problem, Excuse::Never, at, Some(client), story) }
}

/// An interval within a claim in which one node did not back the holder: the node had no key, or
/// another owner's key.
struct Gap {
    node: usize,
    during: Range<Duration>,
    /// `NoKey` or `OtherKey`, for the message.
    reason: Backing,
}

impl Gap {
    fn covers(&self, span: &Range<Duration>) -> bool {
        self.during.start <= span.start && span.end <= self.during.end
    }
}

/// Finds the first moment at which `claim` certainly lacked the backing of a majority.
///
/// Each node has one vote for a lock, and gives it to the key's owner. The node *backs* the claim,
/// except while its vote is known to be free, or given to another owner.
///
/// ```text
/// claim     |==========================|
/// node 0         |-------- gap --------|
/// node 1                  |--- gap ----|
/// node 2
///                         ^ violation: only 1 of 3 nodes backs the claim
/// ```
///
/// A violation needs no second holder: it is enough that there could have been one.
fn find_missing_majority(record: &ScaledRecord<'_>, claim: &Claim<'_>) -> Option<Finding> {
    let Acquire { client, resource, .. } = *claim.acquire;
    let gaps = find_gaps(record, claim);

    // Check only the times at which a gap begins, because the majority can be lost at no other
    // time.
    let mut gap_starts: Vec<_> = gaps.iter().map(|gap| gap.during.start).collect();
    gap_starts.sort_unstable();

    for at in gap_starts {
        // Count only the gaps that last for `SHORTEST` from `at` on. A shorter overlap of gaps may
        // be a measurement error.
        let span = at..at + SHORTEST;
        let mut nodes = Vec::new();
        for node in 0..record.nodes {
            let gap = gaps.iter().find(|gap| gap.node == node && gap.covers(&span));
            nodes.push(gap.map_or(Backing::Backs, |gap| gap.reason));
        }

        if let Some(Broken { invariant, story }) = judge_backers(resource, client, &nodes) {
            let story = format!("at {}, {story}", ms(at));
            return Some(violation(at, client, Broken { invariant, story }));
        }
    }
    None
}

/// Returns the intervals within `claim` in which a node was seen without the lock's key, or with
/// another owner's key.
fn find_gaps(record: &ScaledRecord<'_>, claim: &Claim<'_>) -> Vec<Gap> {
    let mut gaps = Vec::new();
    for kept in record.kept.iter().filter(|kept| kept.resource == claim.acquire.resource) {
        let start = kept.during.start.max(claim.during.start);
        let end = kept.during.end.min(claim.during.end);
        if start >= end || is_erased_by_restart(record, kept, claim) {
            continue;
        }

        let backing = classify(record, kept, claim.acquire.client);
        if backing != Backing::Backs {
            gaps.push(Gap { node: kept.node, during: start..end, reason: backing });
        }
    }
    gaps
}

/// Returns `true` if `kept` may lack the holder's key because of `Record::restart`.
///
/// Such a gap proves nothing: the node is free for any client, but a rival may distrust its vote.
/// Only a second holder shows that the rival does not.
fn is_erased_by_restart(record: &ScaledRecord<'_>, kept: &KeyState, claim: &Claim<'_>) -> bool {
    let Some(restart) = &record.restart else { return false };
    kept.node == 0 && claim.acquire.requested_at < restart.end && restart.start < kept.during.end
}

/// Decides from a node's key whether the node backs `holder`.
fn classify(record: &ScaledRecord<'_>, kept: &KeyState, holder: usize) -> Backing {
    match kept.content {
        // The holder has the vote, whichever of its acquires set the key.
        Content::Key { client, .. } if client == holder => Backing::Backs,
        // Count the node as backing the holder, because no rival can get its vote: it grants no
        // locks for a while after a restart.
        Content::Withheld => Backing::Backs,
        // Count the node as backing the holder here too. A fault has brought back an old key, which
        // keeps any rival from getting the node's vote.
        Content::Key { .. } if is_restored(record, kept) => Backing::Backs,
        // The vote went to another owner: a rival, the next waiter, or another program.
        Content::Key { .. } | Content::Reserved { .. } | Content::Foreign => Backing::OtherKey,
        // Any client can get the vote.
        Content::Free => Backing::NoKey,
    }
}

/// Returns `true` if this is an old key that a fault has brought back, as by a restart with stale
/// data.
///
/// The record lists the nodes on which a fault can restore keys, but not the keys themselves. So go
/// by time: a poll sees a client's key right after the command that sets it. A key that appears
/// much later than its last command was restored.
fn is_restored(record: &ScaledRecord<'_>, kept: &KeyState) -> bool {
    let Content::Key { last, .. } = kept.content else { return false };
    let time_since_last_command = kept.during.start.saturating_sub(last);
    let appeared_by_itself = time_since_last_command > record.scale.of(MAX_POLL_DELAY);

    record.restored.contains(&kept.node) && appeared_by_itself
}

/// An event in the history of one lock.
enum Step<'a> {
    /// A client began an acquire that later succeeded. Its fencing token has to exceed all tokens
    /// that were granted before this step.
    Requested(&'a Acquire),
    Granted(&'a Acquire, &'a Hold),
    /// An extension succeeded when the client's previous lease may already have ended. The client
    /// does not count as a holder in between, so the extension begins a new `Claim`. Like a grant,
    /// it must not overlap another client's claim.
    Extended(&'a Claim<'a>),
    /// A client read or wrote the resource that the lock protects.
    Accessed(&'a Event),
}

/// Replays the history of one lock. Finds overlapping holders, wrong fencing tokens, lost updates
/// and late extensions.
///
/// The rules are in the checker `Lock`, which is fed the clients' actions and returns the
/// invariants that they break. The checker is given a client's claim in place of its full lease. A
/// claim already ends at the release, so the history needs no step for a release.
fn replay_lock(record: &ScaledRecord<'_>, resource: usize, claims: &[Claim<'_>]) -> Vec<Finding> {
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
                // A hold has no claim if it is so short that nothing of it is left after allowing
                // for delays. Give `checker` an expired lease in that case, so that it still checks
                // the fencing token.
                let lease = initial_claim(claims, acquire).map_or_else(expired_lease, to_lease);
                for broken in checker.grant(at, acquire.client, hold.fence, lease) {
                    findings.push(violation(at, acquire.client, broken));
                }
            }
            Step::Extended(claim) => {
                // Report a late extension only if the harness knows who owns each key. Without that
                // knowledge, it cannot rule out that the client's keys still existed, which would
                // make the extension correct.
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
            steps.push((acquire.requested_at, Step::Requested(acquire)));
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

/// Converts a claim into the checker's `Lease`: a function that returns the validity left at a
/// given time.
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

    // Downgrade a lost update without a fencing token to `LateWrite`, because no lock can prevent
    // such a write.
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
