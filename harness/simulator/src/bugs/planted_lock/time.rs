//! Plants bugs in a correct lock by changing the time that it sees, and the timers that it sets.
//!
//! [`LockBug`] describes each bug.

use std::time::Duration;

use redlatch_core::Instant;

use super::PlantedLock;
use crate::bugs::LockBug;
use crate::history::Asked;

impl PlantedLock {
    /// Returns the time that the lock sees instead of `now`.
    pub(super) fn distort_clock(&mut self, now: Instant) -> Instant {
        match (self.bug, self.client.lock.lease()) {
            // The clock stands still during an attempt, so that no reply seems late.
            (LockBug::LateMajority, _) => self.saved_time.unwrap_or(now),
            // The clock never reaches the end of the lease, so that the lock can still extend it.
            (LockBug::Revived, Some(lease)) => {
                let last_valid = lease.valid_until.saturating_sub(Duration::from_nanos(1));
                now.min(last_valid)
            }
            // The clock is correct, but it may be time to stop overstating the lease.
            (LockBug::LongerLease, _) => {
                if self.saved_time.is_some_and(|until| now >= until) {
                    self.saved_time = None;
                }
                now
            }
            _ => now,
        }
    }

    /// Returns the timer to set, when the correct lock asks for `timer`.
    pub(super) fn distort_timer(&self, timer: Option<Instant>) -> Option<Instant> {
        let is_releasing = self.latest_command == Some(Asked::Release);

        match (self.bug, self.client.lock.lease()) {
            (LockBug::NeverWakes, _) => None,

            // An attempt never times out.
            (LockBug::LateMajority, _) if self.saved_time.is_some() => None,
            (LockBug::NoRefusals, _) if self.is_acquiring() => None,
            (LockBug::OneByOne, _) if !self.round.commands.is_empty() => None,

            // The lock sleeps through the end of its lease.
            (LockBug::Revived, Some(lease)) if timer == Some(lease.valid_until) => None,
            // Also wake up to stop overstating the lease.
            (LockBug::LongerLease, _) => [timer, self.saved_time].into_iter().flatten().min(),
            (LockBug::LateRelease, _) if is_releasing => {
                let ttl = self.config().ttl().as_duration();
                timer.map(|at| at.saturating_add(ttl))
            }
            _ => timer,
        }
    }
}
