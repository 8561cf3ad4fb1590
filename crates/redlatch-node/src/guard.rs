//! The restart guard.

use std::time::Duration;

use redlatch_core::Reply;

use crate::WallMillis;

/// The restart guard (R16). A restarted node may have forgotten locks, so the guard keeps it from
/// voting until all of those locks have expired.
///
/// The guard's state is part of the node's data, so a crash rolls both back together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Guard {
    /// The node's `run_id` when the guard last saw it; 0 if the guard has never seen the node.
    marker: u64,
    /// The node does not vote until its wall clock has passed this time.
    quarantined_until: WallMillis,
}

impl Guard {
    /// Checks whether the node that now runs as `run_id` may vote. `max_ttl` is the longest ttl of
    /// any client, in milliseconds.
    ///
    /// # Errors
    /// Returns [`Reply::Quarantined`] while the node must not vote.
    pub fn check(&mut self, now: WallMillis, run_id: u64, max_ttl: u64) -> Result<(), Reply> {
        if self.marker != run_id {
            *self = Self { marker: run_id, quarantined_until: now + max_ttl };
        }
        if now > self.quarantined_until {
            // Clear the quarantine, so that a backward clock jump cannot bring it back. Redis
            // behaves the same way, because it has deleted the expired quarantine key by now.
            self.quarantined_until = 0;
            return Ok(());
        }
        Err(Reply::Quarantined { remaining: Duration::from_millis(self.quarantined_until - now) })
    }

    /// Declares the node new, so that it is not quarantined: a new node cannot have forgotten
    /// anything.
    ///
    /// Has no effect, and returns `false`, if the guard has seen the node before, in `check` or in
    /// an earlier call of this method.
    pub fn declare_fresh(&mut self, run_id: u64) -> bool {
        let is_new = self.marker == 0;
        if is_new {
            self.marker = run_id;
        }
        is_new
    }

    /// Returns `true` if the node is quarantined at `now`. A `run_id` that differs from the stored
    /// one counts as quarantined, because the node is new or has restarted.
    #[must_use]
    pub fn is_quarantined(&self, now: WallMillis, run_id: u64) -> bool {
        self.marker != run_id || now <= self.quarantined_until
    }

    /// Returns the wall clock time at which the quarantine ends, or 0 if no quarantine is stored.
    #[must_use]
    pub const fn quarantined_until(&self) -> WallMillis {
        self.quarantined_until
    }
}
