//! Plants bugs in a correct lock by changing the time that it sees, and the timers that it sets.
//!
//! The lock reads no clock: it gets the time with each input, and says when to wake it. So it
//! misses a deadline if it gets an earlier time and is not woken. [`LockBug`] describes each bug.

use std::time::Duration;

use redlatch_core::Instant;

use super::PlantedLock;
use crate::bugs::LockBug;
use crate::history::Asked;

impl PlantedLock {
    /// Returns the time that the lock sees instead of `now`.
    pub(super) fn distort_clock(&self, now: Instant) -> Instant {
        match (self.bug, self.client.lock.lease()) {
            // The clock stands still during an attempt, so that no reply seems late.
            (LockBug::LateMajority, _) => self.clock_stopped_at.unwrap_or(now),
            // The clock never reaches the end of the lease, so that the lock can still extend it.
            (LockBug::Revived, Some(lease)) => {
                let last_valid = lease.valid_until.saturating_sub(Duration::from_nanos(1));
                now.min(last_valid)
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
            (LockBug::LateMajority, _) if self.clock_stopped_at.is_some() => None,
            (LockBug::NoRefusals, _) if self.is_acquiring() => None,
            (LockBug::OneByOne, _) if self.acquire_queue.head().is_some() => None,

            // The lock sleeps through the end of its lease.
            (LockBug::Revived, Some(lease)) if timer == Some(lease.valid_until) => None,
            // Also wake up to stop overstating the lease.
            (LockBug::LongerLease, _) => [timer, self.overstates_until].into_iter().flatten().min(),
            (LockBug::LateRelease, _) if is_releasing => {
                let ttl = self.config().ttl().as_duration();
                timer.map(|at| at.saturating_add(ttl))
            }
            _ => timer,
        }
    }
}
