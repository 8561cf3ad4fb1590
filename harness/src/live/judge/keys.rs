//! Finds keys that stay on a node for too long, and block a lock that no client holds.
//!
//! The harness polls the nodes during a run. Each `KeyState` of the record is an interval in which
//! one key on one node certainly had the same content. Any command for the key interrupts that
//! certainty, even a rival's acquire that changes nothing. A key that stays for long is therefore
//! recorded as many short pieces, which this module first joins:
//!
//! ```text
//! recorded   [token A] [token A] [token A] [free] [token B]
//! joined     [token A                    ] [free] [token B]
//! ```

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use redlatch_node::internal::RESERVATION_MS;

use super::{CLEAN_UP, Excuse, Finding, Problem, ScaledRecord, ms};
use crate::live::record::{Acquire, Content, End, KeyState};

/// How long a key may be seen beyond its ttl, to allow for clock error and the delay of the polls.
const EXPIRY_TOLERANCE: Duration = Duration::from_millis(150);

/// How long Redlatch reserves a key for a waiter. It is the same for any ttl of the lock.
const RESERVATION_TTL: Duration = Duration::from_millis(RESERVATION_MS);

/// Adds the keys that should be gone to `findings`. Reports each problem once per client.
pub(super) fn judge(record: &ScaledRecord<'_>, findings: &mut Vec<Finding>) {
    let mut latest_by_key: HashMap<_, KeyState> = HashMap::new();
    let mut reported = HashSet::new();

    // Join each piece with the previous piece of the same key, unless the key has changed in
    // between. `record.kept` lists the pieces of each key in order of time.
    for piece in &record.kept {
        let key = (piece.node, piece.resource);
        let mut joined = piece.clone();
        if let Some(previous) = latest_by_key.get(&key)
            && is_continuation(record, previous, piece)
        {
            joined.during.start = previous.during.start;
        }
        latest_by_key.insert(key, joined.clone());

        // Judge after each piece: a key can first miss its cleanup, and later its expiry too.
        let Some(finding) = judge_key(record, &joined) else { continue };
        let is_new = reported.insert((finding.problem, finding.client));
        if is_new {
            findings.push(finding);
        }
    }
}

/// Returns `true` if the key stayed the same between `previous` and `next`, two consecutive
/// observations of it.
fn is_continuation(record: &ScaledRecord<'_>, previous: &KeyState, next: &KeyState) -> bool {
    previous.content == next.content && !may_be_renewed(record, previous, next)
}

/// Checks that the key in `kept` did not stay too long. Lock keys and reservations have separate
/// rules.
fn judge_key(record: &ScaledRecord<'_>, kept: &KeyState) -> Option<Finding> {
    match kept.content {
        Content::Key { last, .. } => judge_lock_key(record, kept, last),
        Content::Reserved { client } => judge_reservation(record, kept, client),
        // No client is to blame: there is no key, the node does not vote, or another program set
        // the key.
        Content::Free | Content::Withheld | Content::Foreign => None,
    }
}

/// Checks that a lock's key expired in time, and that its client deleted it if it could.
///
/// The client should delete the key promptly. Even if it cannot, the key has to expire. With a ttl
/// of 500 ms, a node that still stores the key is judged like this:
///
/// ```text
/// key unused      cleanup deadline           expiry deadline
/// 0 ms            200 + 20 ms                500 + 150 ms
/// |---- fine -----|-------- `KeyLeft` -------|---- `KeyBeyondTtl` ---->
/// ```
///
/// On a slow machine, all times of a run are multiplied by its scale. The times in the record
/// already include that factor, and `scale.of` applies it to the constants.
fn judge_lock_key(
    record: &ScaledRecord<'_>,
    kept: &KeyState,
    last_command_at: Duration,
) -> Option<Finding> {
    let acquire = record.acquires.iter().find(|acquire| kept.is_key_of(acquire))?;
    let key = LockKey {
        record,
        acquire,
        completion: Completion::of(record, acquire),
        node: kept.node,
        first_seen_at: kept.during.start,
        last_seen_at: kept.during.end,
        last_command_at,
    };

    key.find_missed_expiry().or_else(|| key.find_missed_cleanup())
}

/// The key that one acquire set on one node.
struct LockKey<'a> {
    record: &'a ScaledRecord<'a>,
    acquire: &'a Acquire,
    /// When the client was done with the acquire, including its release.
    completion: Completion,
    node: usize,
    /// The start of the interval in which polls showed the key.
    first_seen_at: Duration,
    /// The end of that interval.
    last_seen_at: Duration,
    /// When the node last ran a command with the key's token.
    last_command_at: Duration,
}

impl LockKey<'_> {
    /// Checks that the key was gone one ttl after its last use.
    fn find_missed_expiry(&self) -> Option<Finding> {
        let ttl_on_slowest_node = self.record.max_key_lifetime;
        let tolerance = self.record.scale.of(EXPIRY_TOLERANCE);
        let deadline = self.unused_since() + ttl_on_slowest_node + tolerance;
        if self.last_seen_at <= deadline {
            return None;
        }

        // Report no earlier than `first_seen_at`, because the message has to name a time at which
        // the node stored the key.
        Some(self.finding(Problem::KeyBeyondTtl, deadline.max(self.first_seen_at)))
    }

    /// Checks that the client deleted the key promptly, if it had to.
    fn find_missed_cleanup(&self) -> Option<Finding> {
        if self.may_be_left_to_expire() {
            return None;
        }

        let deadline = self.cleanup_deadline();
        // Extend the deadline by `report_delay`: the deadline is computed from the client's
        // reports, which reach the harness with a delay.
        if self.last_seen_at <= deadline + self.record.report_delay() {
            return None;
        }
        Some(self.finding(Problem::KeyLeft, deadline))
    }

    /// Returns the time from which the key is no longer needed. That is the latest of three times:
    /// when the client was done with the acquire, when the faults ended, and when the node last ran
    /// a command that may have restarted the key's ttl.
    fn unused_since(&self) -> Duration {
        self.completion.at.max(self.record.faults_ended_at()).max(self.last_command_at)
    }

    /// Returns the deadline for the client to delete the key.
    fn cleanup_deadline(&self) -> Duration {
        // Start the clock no earlier than when the key appeared, and add any time for which the
        // client was suspended. The client cannot delete the key before it exists, or while its
        // process is not running.
        let start = self.unused_since().max(self.first_seen_at);
        let deadline = start + self.record.scale.of(CLEAN_UP);
        deadline + self.record.suspended_time(self.acquire.client, start..deadline)
    }

    /// Returns `true` if the client need not delete the key, and may let it expire instead.
    fn may_be_left_to_expire(&self) -> bool {
        // A fault such as a restart with old data can bring back a key that the client did delete.
        let may_have_reappeared = self.record.restored.contains(&self.node);
        // Tolerate a key that a delayed command set more than a ttl after the client was done. A
        // client need not keep cleaning up for that long.
        let appeared_after_ttl = self.first_seen_at > self.completion.at + self.record.ttl;

        may_have_reappeared || appeared_after_ttl || !self.completion.could_clean_up
    }

    /// Describes a key that the node still stored at the time `at`.
    fn finding(&self, problem: Problem, at: Duration) -> Finding {
        let Acquire { client, resource, number, .. } = *self.acquire;
        let mut story = format!(
            "n{} still stored the key of r{resource} from c{client}'s acquire {number} at {}, \
             which had ended at {}",
            self.node,
            ms(at),
            ms(self.completion.at)
        );

        if problem == Problem::KeyBeyondTtl {
            story += ", more than a ttl before";
        }
        if self.was_set_after_cleanup() {
            story += &format!(
                ". The key appeared only at {}: a command of that acquire was late",
                ms(self.first_seen_at)
            );
        }

        // A short stall can explain this finding: it can delay the command that sets a key, or make
        // a deletion time out.
        Finding::new(problem, Excuse::ShortStall, at, Some(client), story)
    }

    /// Returns `true` if the key was set so late that a prompt cleanup would have missed it. The
    /// result only adds a hint to the message.
    fn was_set_after_cleanup(&self) -> bool {
        // `last_command_at` and `first_seen_at` are both upper bounds on when the key was set, so
        // take the smaller.
        let set_at = self.last_command_at.min(self.first_seen_at);
        set_at > self.completion.at + self.record.scale.of(CLEAN_UP)
    }
}

/// Checks that a reservation for `client` expired in time. Its lifetime is counted from when it
/// appeared or from the end of the faults, whichever is later.
///
/// A *reservation* is a key that keeps a released lock for the next waiter. No client has to delete
/// it, but it has to expire if the waiter does not take the lock.
fn judge_reservation(record: &ScaledRecord<'_>, kept: &KeyState, client: usize) -> Option<Finding> {
    let start = kept.during.start.max(record.faults_ended_at());
    let deadline = start + max_reservation_lifetime(record) + record.scale.of(EXPIRY_TOLERANCE);
    if kept.during.end <= deadline {
        return None;
    }

    let story = format!(
        "n{} reserved r{} for c{client}, which was waiting, and still did at {}, since {}",
        kept.node,
        kept.resource,
        ms(deadline),
        ms(kept.during.start)
    );
    Some(Finding::new(Problem::KeyBeyondTtl, Excuse::ShortStall, deadline, Some(client), story))
}

/// Returns how long a reservation may last. If a node's clock is slow, reservations last longer by
/// the same factor as lock keys do.
fn max_reservation_lifetime(record: &ScaledRecord<'_>) -> Duration {
    let ttl_on_slowest_node = record.max_key_lifetime.as_secs_f64();
    let nonzero_ttl = record.ttl.as_secs_f64().max(f64::EPSILON);

    let slowdown = ttl_on_slowest_node / nonzero_ttl;
    RESERVATION_TTL.mul_f64(slowdown.max(1.0))
}

/// Returns `true` if `next` may be a new reservation, although it looks the same as `previous`.
///
/// The record identifies a reservation only by its client, and does not show what happened to the
/// key between the two observations.
fn may_be_renewed(record: &ScaledRecord<'_>, previous: &KeyState, next: &KeyState) -> bool {
    let Content::Reserved { client } = next.content else { return false };

    let gap = previous.during.end..next.during.start;
    let is_long_gap = gap.end > gap.start + record.report_delay();

    // Assume a renewal after a long gap, or if the client still had an acquire in progress. A
    // waiting client can make another attempt, and get a new reservation, even in a short gap.
    is_long_gap || is_waiting_or_holding(record, client, previous.resource, gap.start)
}

/// Returns `true` if `client` had begun an acquire of `resource` at `time`, and was not yet done
/// with it.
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
        .any(|acquire| acquire.requested_at <= time && time < Completion::of(record, acquire).at)
}

/// When and how a client was done with an acquire.
///
/// An acquire is *complete* when it has failed, or when the lock that it got has been released.
/// The judge's deadlines for removing its keys do not begin to run before that.
#[derive(Clone, Copy)]
struct Completion {
    at: Duration,
    /// Whether the client is expected to have deleted its keys: its acquire failed, or it
    /// successfully released a lock that it had not reported as lost. If `false`, the keys may stay
    /// until they expire.
    could_clean_up: bool,
}

impl Completion {
    /// Returns the completion of `acquire`: the client's report or the client's death, whichever
    /// came first. If there was neither, falls back to `timed_out_at`.
    fn of(record: &ScaledRecord<'_>, acquire: &Acquire) -> Self {
        match (Self::reported(acquire), record.killed(acquire.client)) {
            (Some(reported), None) => reported,
            (Some(reported), Some(killed_at)) if reported.at < killed_at => reported,
            (_, Some(killed_at)) => Self { at: killed_at, could_clean_up: false },
            (None, None) => Self { at: timed_out_at(acquire), could_clean_up: false },
        }
    }

    /// Returns the completion that the client reported: the failure of the acquire, or the return
    /// of the release. Returns `None` if it reported neither.
    fn reported(acquire: &Acquire) -> Option<Self> {
        match &acquire.end {
            End::Rejected { at, .. } => Some(Self { at: *at, could_clean_up: true }),
            End::Granted(hold) => {
                let (released_at, is_confirmed) = hold.released?;
                // Don't require a cleanup if the lock was reported lost: a client need not send a
                // release to the nodes for such a lock.
                let was_lost = hold.lost.is_some_and(|lost_at| lost_at <= released_at);
                Some(Self { at: released_at, could_clean_up: is_confirmed && !was_lost })
            }
            End::Hung(_) | End::Killed(_) => None,
        }
    }
}

/// Returns the completion time for an acquire whose end the client never reported.
///
/// For a granted lock, that is the end of its last lease, or the deadline of a hung extension or
/// release if that is later. For any other acquire, it is the time at which the acquire ended.
fn timed_out_at(acquire: &Acquire) -> Duration {
    let End::Granted(hold) = &acquire.end else { return acquire.ended_at() };

    let lease_end = hold.max_until();
    match hold.hung {
        Some((_operation, call_deadline)) => lease_end.max(call_deadline),
        None => lease_end,
    }
}
