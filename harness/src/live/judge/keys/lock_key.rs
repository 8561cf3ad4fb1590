//! The judge's two rules for a lock's key, after its acquire has failed or its lock was released.
//!
//! The client should delete the key promptly. Even if it cannot, the key has to expire. With a ttl
//! of 500 ms, a node that still stores the key is judged like this:
//!
//! ```text
//! key unused      cleanup deadline           expiry deadline
//! 0 ms            200 + 20 ms                500 + 150 ms
//! |---- fine -----|-------- `KeyLeft` -------|---- `KeyBeyondTtl` ---->
//! ```
//!
//! A run on a slow machine stretches all its times. Those in the record are already stretched, and
//! `scale.of` does the same for the constants.

use std::time::Duration;

use super::EXPIRY_TOLERANCE;
use super::completion::Completion;
use crate::check::Invariant;
use crate::live::judge::{CLEAN_UP, Finding, Problem, ScaledRecord, ms};
use crate::live::record::{Acquire, Kept};

/// Checks that a lock's key expired in time, and that its client deleted it if it could.
pub(super) fn judge(
    record: &ScaledRecord<'_>,
    kept: &Kept,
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
        let ttl_on_slowest_node = self.record.max_keep;
        let tolerance = self.record.scale.of(EXPIRY_TOLERANCE);
        let deadline = self.unused_since() + ttl_on_slowest_node + tolerance;
        if self.last_seen_at <= deadline {
            return None;
        }

        // The message has to name a time at which the node stored the key.
        Some(self.finding(Problem::KeyBeyondTtl, deadline.max(self.first_seen_at)))
    }

    /// Checks that the client deleted the key promptly, if it had to.
    fn find_missed_cleanup(&self) -> Option<Finding> {
        if self.may_be_left_to_expire() {
            return None;
        }

        let deadline = self.cleanup_deadline();
        // The harness knows the times of a client only up to the delay of its reports.
        if self.last_seen_at <= deadline + self.record.report_delay() {
            return None;
        }
        Some(self.finding(Problem::KeyLeft, deadline))
    }

    /// Returns from when the key has no reason to exist: the client is done with it, no fault can
    /// hold up its deletion, and no further command restarts its ttl.
    fn unused_since(&self) -> Duration {
        self.completion.at.max(self.record.faults_ended_at()).max(self.last_command_at)
    }

    /// Returns by when the client should have deleted the key.
    fn cleanup_deadline(&self) -> Duration {
        // The client cannot delete the key before it exists, nor while its process does not run.
        let start = self.unused_since().max(self.first_seen_at);
        let deadline = start + self.record.scale.of(CLEAN_UP);
        deadline + self.record.suspended_time(self.acquire.client, start..deadline)
    }

    /// Whether the client is excused from deleting the key.
    fn may_be_left_to_expire(&self) -> bool {
        // A fault such as a restart with old data can bring back a key that the client did delete.
        let may_have_reappeared = self.record.restored.contains(&self.node);
        // A client need not watch for the effects of its delayed commands for more than a ttl.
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

        Finding { invariant: Invariant::NoGhost, problem, at, client: Some(client), story }
    }

    /// Whether a prompt cleanup would have found no key yet. This only adds a hint to the message.
    fn was_set_after_cleanup(&self) -> bool {
        // Neither time is before the key was set, so the earlier one is the better estimate.
        let set_at = self.last_command_at.min(self.first_seen_at);
        set_at > self.completion.at + self.record.scale.of(CLEAN_UP)
    }
}
