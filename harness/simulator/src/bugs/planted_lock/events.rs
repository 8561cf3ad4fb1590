//! Plants bugs in a correct lock by changing the events and leases that its application sees.
//!
//! [`LockBug`] describes each bug. A *lease* is the token and the fence of a grant, and the time
//! until which the application may rely on the lock.

use std::time::Duration;

use redlatch_core::{Event, Fence, Instant, Lease, Lock};

use super::PlantedLock;
use crate::bugs::LockBug;

/// How long `LateMajority` uses a lock whose validity was over before the grant.
const LATE_GRANT_VALIDITY: Duration = Duration::from_millis(1);
/// How long `LongerLease` overstates a lease. It stops long before the keys expire, so that only
/// the check of the grant can find the bug.
const OVERSTATED_FOR: Duration = Duration::from_micros(1);
/// `LongerLease` adds a quarter of the ttl, to exceed the lock's margin for clock drift.
const OVERSTATEMENT_TTL_DIVISOR: u32 = 4;

impl PlantedLock {
    /// Returns the event that the application gets instead of `event`.
    pub(super) fn distort_event(&mut self, now: Instant, mut event: Event) -> Event {
        self.note_event(now, event);

        if let Event::Granted(lease) = &mut event
            && let Some(valid_until) = self.wrong_end_of_grant(now, lease)
        {
            // The lock has to believe the wrong end too, so replace it with one that does.
            lease.valid_until = valid_until;
            self.client.lock = Lock::adopt(*self.config(), now, lease);
        }

        if let Event::Granted(lease)
        | Event::Extended(lease)
        | Event::AtRisk { lease, .. }
        | Event::Lost { lease, .. } = &mut event
        {
            *lease = self.distort_lease(*lease);
        }
        event
    }

    /// Records what the bug needs to know about `event` later.
    fn note_event(&mut self, now: Instant, event: Event) {
        match (self.bug, event) {
            // The attempt has ended, so the lock's clock runs again.
            (LockBug::LateMajority, _) => self.clock_stopped_at = None,
            (LockBug::LongerLease, Event::Granted(_)) => {
                self.overstates_until = Some(now.saturating_add(OVERSTATED_FOR));
            }
            (LockBug::NoUndo | LockBug::NoUndoAtOneNode, Event::Granted(lease)) => {
                self.granted_token = Some(lease.token);
            }
            (
                LockBug::HeldInRelease,
                Event::Granted(lease) | Event::Extended(lease) | Event::AtRisk { lease, .. },
            ) => self.lingering_lease = Some(lease),
            (
                LockBug::HeldInRelease,
                Event::Released(_) | Event::Lost { .. } | Event::Failed { .. },
            ) => self.lingering_lease = None,
            _ => {}
        }
    }

    /// Returns the end of a lease that is granted `now`, if the bug miscalculates it.
    fn wrong_end_of_grant(&self, now: Instant, lease: &Lease) -> Option<Instant> {
        if self.bug == LockBug::ValidFromReply {
            return Some(now.saturating_add(self.config().validity()));
        }
        if self.bug == LockBug::LateMajority {
            return Some(lease.valid_until.max(now.saturating_add(LATE_GRANT_VALIDITY)));
        }
        None
    }

    /// Lets `LongerLease` report the true lease again, once `OVERSTATED_FOR` has passed.
    pub(super) fn end_overstatement_if_due(&mut self, now: Instant) {
        if self.overstates_until.is_some_and(|until| now >= until) {
            self.overstates_until = None;
        }
    }

    /// Returns the lease that the application sees instead of `lease`.
    pub(super) fn distort_lease(&self, mut lease: Lease) -> Lease {
        if self.bug == LockBug::SameToken {
            lease.token = self.first_token.unwrap_or(lease.token);
        }
        if self.bug == LockBug::LongerLease && self.overstates_until.is_some() {
            let overstatement = self.config().ttl().as_duration() / OVERSTATEMENT_TTL_DIVISOR;
            lease.valid_until = lease.valid_until.saturating_add(overstatement);
        }
        if self.bug == LockBug::SwappedFences {
            lease.fence = lease.fence.map(swap_with_neighbour);
        }
        lease
    }
}

/// Swaps 2 with 3, 4 with 5, and so on. Fence 1 stays, because 0 is no fence.
fn swap_with_neighbour(fence: Fence) -> Fence {
    Fence::new(fence.get() ^ 1).unwrap_or(fence)
}
