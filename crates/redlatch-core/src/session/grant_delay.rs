//! Delays a grant to wait for nodes that may know of another holder (R20).

use crate::lock::attempt::Majority;
use crate::node_list::Digest;
use crate::quorum::NodeSet;
use crate::time::Instant;

/// Decides how long an attempt waits for further replies after it has reached a majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct GrantDelay {
    /// Nodes that have reported a holder with a conflicting node list. The grant waits for their
    /// replies for up to the full node timeout.
    pub(crate) awaited: NodeSet,
    /// How long the grant waits at least for nodes that are not in `awaited`. This is 0, for no
    /// wait, except in the client's first acquire.
    pub(crate) first_wait_nanos: u64,
    /// The conflicting node list that vetoed the latest attempt.
    pub(crate) suspect: Option<Digest>,
    /// When the latest attempt got its majority; `None` until then.
    won_at: Option<Instant>,
}

impl GrantDelay {
    pub(crate) const NONE: Self =
        Self { awaited: NodeSet::EMPTY, first_wait_nanos: 0, suspect: None, won_at: None };

    /// Resets the state for a new attempt. Returns `true` if its grant must be deferred.
    pub(crate) const fn begin(&mut self) -> bool {
        self.suspect = None;
        self.won_at = None;
        self.first_wait_nanos > 0 || !self.awaited.is_empty()
    }

    pub(crate) fn note_majority(&mut self, now: Instant) {
        self.won_at.get_or_insert(now);
    }

    /// Returns when the lock is granted, unless a node's reply vetoes it first.
    pub(crate) fn grant_at(&self, majority: &Majority) -> Instant {
        let Some(won_at) = self.won_at else { return Instant::ZERO };
        let wait = if !majority.open.intersection(self.awaited).is_empty() {
            u64::MAX
        } else if self.first_wait_nanos > 0 && !majority.open.is_empty() {
            self.first_wait_nanos.max(won_at.nanos_since(majority.sent))
        } else {
            0
        };

        // Wait for at most a quarter of the time until the attempt's deadline, so that a hung node
        // cannot make the attempt miss it.
        won_at.plus_nanos(wait.min(majority.limit.nanos_since(won_at) / 4))
    }
}
