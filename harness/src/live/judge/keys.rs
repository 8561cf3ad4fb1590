//! The judge's rules for keys that stay on a node for too long, and block the lock for no holder.
//!
//! The harness polls the nodes during a run, and records each state of a key as a `Kept`. A lock's
//! key must never outlive its ttl, and a client should delete it after a release or a failed
//! acquire. A *reservation*, which keeps a released lock for the next waiter, only has to expire.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use redlatch_node::RESERVATION_MS;

use super::{CLEAN_UP, Finding, Problem, Scaled, ms};
use crate::check::Invariant;
use crate::live::record::{Acquire, Content, End, Kept};

/// How long a key may be seen beyond its ttl, to allow for clock error and the observer's delay.
const EXPIRY_TOLERANCE: Duration = Duration::from_millis(150);
/// How long Redlatch reserves a key for a waiter.
const RESERVATION_TTL: Duration = Duration::from_millis(RESERVATION_MS);

/// Finds keys that should be gone. Reports each problem once per client.
pub(super) fn judge(record: &Scaled<'_>, findings: &mut Vec<Finding>) {
    // Until the last fault ended, a release may have failed to reach its node.
    let healed_at = record.faults.iter().filter_map(|fault| fault.ended).max().unwrap_or_default();
    let mut current_states = HashMap::new();
    let mut reported = HashSet::new();

    for next in &record.kept {
        // Commands of other clients split one state of a key into several intervals. Merge them.
        let key = current_states.entry((next.node, next.resource)).or_insert_with(|| next.clone());
        if key.content == next.content && !may_be_new_reservation(record, key, next) {
            key.during.end = next.during.end;
        } else {
            key.clone_from(next);
        }

        let finding = match key.content {
            Content::Free | Content::Withheld | Content::Foreign => None,
            Content::Key { last, .. } => judge_lock_key(record, key, healed_at, last),
            Content::Reserved { client } => judge_reservation(record, key, healed_at, client),
        };
        if let Some(finding) = finding
            && reported.insert((finding.problem, finding.client))
        {
            findings.push(finding);
        }
    }
}

/// Whether two observations with the same content may be different reservations for one client.
fn may_be_new_reservation(record: &Scaled<'_>, previous: &Kept, next: &Kept) -> bool {
    let Content::Reserved { client } = next.content else { return false };

    let gap = previous.during.end..next.during.start;
    let is_long_gap = gap.end > gap.start + record.report_delay();
    if is_long_gap {
        return true;
    }

    // While the client waits, even a short gap may hide an attempt, and so a new reservation.
    record
        .acquires
        .iter()
        .filter(|acquire| acquire.client == client && acquire.resource == previous.resource)
        .any(|acquire| (acquire.asked..ending(record, acquire).at).contains(&gap.start))
}

/// Checks that the key of a lock expired in time, and that its client deleted it if it could.
/// `last_command` is when the node last ran a command with the key's token.
fn judge_lock_key(
    record: &Scaled<'_>,
    key: &Kept,
    healed_at: Duration,
    last_command: Duration,
) -> Option<Finding> {
    let acquire = record.acquires.iter().find(|acquire| key.is_key_of(acquire))?;
    let Acquire { client, resource, number, .. } = *acquire;
    let ending = ending(record, acquire);

    let unused_since = ending.at.max(healed_at).max(last_command);
    let expiry_due = unused_since + record.max_keep + record.scale.of(EXPIRY_TOLERANCE);
    let cleanup_due = cleanup_deadline(record, client, key.during.start.max(unused_since));
    let has_missed_cleanup = key.during.end > cleanup_due + record.report_delay();

    let (problem, at) = if key.during.end > expiry_due {
        (Problem::KeyBeyondTtl, expiry_due.max(key.during.start))
    } else if has_missed_cleanup && must_clean_up(record, key, ending) {
        (Problem::KeyLeft, cleanup_due)
    } else {
        return None;
    };

    let mut story = format!(
        "n{} still stored the key of r{resource} from c{client}'s acquire {number} at {}, which \
         had ended at {}",
        key.node,
        ms(at),
        ms(ending.at)
    );
    if problem == Problem::KeyBeyondTtl {
        story += ", more than a ttl before";
    }

    let set_at = last_command.min(key.during.start);
    if set_at > ending.at + record.scale.of(CLEAN_UP) {
        let seen_at = ms(key.during.start);
        story +=
            &format!(". The key appeared only at {seen_at}: a command of that acquire was late");
    }

    Some(Finding { invariant: Invariant::NoGhost, problem, at, client: Some(client), story })
}

/// Returns by when `client` has to delete a key, if it can do so from `start` on.
fn cleanup_deadline(record: &Scaled<'_>, client: usize, start: Duration) -> Duration {
    let deadline = start + record.scale.of(CLEAN_UP);
    deadline + record.suspended_time(client, start..deadline)
}

/// Whether the client is responsible for deleting `key`.
fn must_clean_up(record: &Scaled<'_>, key: &Kept, ending: Ending) -> bool {
    let may_have_reappeared = record.restored.contains(&key.node);
    // A client need not clean up after a command that arrives more than a ttl late.
    let was_set_too_late = key.during.start > ending.at + record.ttl;

    ending.could_clean_up && !may_have_reappeared && !was_set_too_late
}

/// The end of an acquire, including its hold if it was granted.
#[derive(Clone, Copy)]
struct Ending {
    at: Duration,
    /// Whether the client was in a position to delete its keys.
    could_clean_up: bool,
}

fn ending(record: &Scaled<'_>, acquire: &Acquire) -> Ending {
    let killed_at = record.killed(acquire.client);
    if let Some(ending) = reported_ending(acquire)
        && killed_at.is_none_or(|killed_at| ending.at < killed_at)
    {
        return ending;
    }

    Ending { at: killed_at.unwrap_or(abandoned_at(acquire)), could_clean_up: false }
}

/// Returns the ending that the client reported: a failed acquire, or the result of a release.
fn reported_ending(acquire: &Acquire) -> Option<Ending> {
    match &acquire.end {
        End::Rejected { at, .. } => Some(Ending { at: *at, could_clean_up: true }),
        End::Granted(hold) => {
            let (at, is_confirmed) = hold.released?;
            let was_lost = hold.lost.is_some_and(|lost_at| lost_at <= at);
            Some(Ending { at, could_clean_up: is_confirmed && !was_lost })
        }
        End::Hung(_) | End::Killed(_) => None,
    }
}

/// Returns when an acquire was over whose client never reported an ending.
fn abandoned_at(acquire: &Acquire) -> Duration {
    let End::Granted(hold) = &acquire.end else { return acquire.ended_at() };
    match hold.hung {
        Some((_operation, deadline)) => deadline.max(hold.max_until()),
        None => hold.max_until(),
    }
}

/// Checks that a reservation for `client` expired in time.
fn judge_reservation(
    record: &Scaled<'_>,
    key: &Kept,
    healed_at: Duration,
    client: usize,
) -> Option<Finding> {
    // A slow node clock prolongs a reservation by the same factor as a lock.
    let slowdown = record.max_keep.as_secs_f64() / record.ttl.as_secs_f64().max(f64::EPSILON);
    let lifetime = RESERVATION_TTL.mul_f64(slowdown.max(1.0));

    let expiry_due = key.during.start.max(healed_at) + lifetime + record.scale.of(EXPIRY_TOLERANCE);
    if key.during.end <= expiry_due {
        return None;
    }

    Some(Finding {
        invariant: Invariant::NoGhost,
        problem: Problem::KeyBeyondTtl,
        at: expiry_due,
        client: Some(client),
        story: format!(
            "n{} reserved r{} for c{client}, which was waiting, and still did at {}, since {}",
            key.node,
            key.resource,
            ms(expiry_due),
            ms(key.during.start)
        ),
    })
}
