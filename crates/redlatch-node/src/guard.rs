//! The restart guard.

use std::time::Duration;

use redlatch_core::Reply;

use crate::WallMillis;

/// Keeps a node that may have forgotten locks from voting until all of those locks have expired
/// (R16). A crash rolls the guard's state back together with the data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Guard {
    /// The `run_id` under which the node last voted; 0 if it never did.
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
            // Clear the quarantine. Redis has deleted the expired key by now, so a backward clock
            // jump does not restore it.
            self.quarantined_until = 0;
            return Ok(());
        }
        Err(Reply::Quarantined { remaining: Duration::from_millis(self.quarantined_until - now) })
    }

    /// Declares that a node that has never voted is new, so it cannot have forgotten anything.
    /// Returns `true` if the node had never voted.
    pub fn declare_fresh(&mut self, run_id: u64) -> bool {
        let is_new = self.marker == 0;
        if is_new {
            self.marker = run_id;
        }
        is_new
    }

    /// Returns `true` if a node that runs as `run_id` would be kept from voting now.
    #[must_use]
    pub fn is_quarantined(&self, now: WallMillis, run_id: u64) -> bool {
        self.marker != run_id || now <= self.quarantined_until
    }

    /// Returns the wall clock time until which the node does not vote.
    #[must_use]
    pub const fn quarantined_until(&self) -> WallMillis {
        self.quarantined_until
    }
}
