//! The model's rules for *fences*, the fencing tokens of grants. A *writer* holds an exclusive
//! lease, and a *reader* a shared one.
//!
//! - `FenceUnique`: only readers may get the same fence.
//! - `FenceOrder`: a fence exceeds those granted before its acquire began, except that a reader may
//!   repeat a reader's. The number to exceed is noted when the acquire begins, as its *floor*.
//! - `HoldOrder`: no grant overtakes the fence of a lease that is still held.

use redlatch_core::Token;

use super::{Belief, Space, State};
use crate::check::Invariant;
use crate::model::bounds::{MAX_CLIENTS, MAX_GRANTS};
use crate::system::{ModelClient, ModelNode};

/// Less than every fence, since fences begin at 1.
pub(super) const NO_FENCE: u32 = 0;

/// The fences that a state remembers. Unused slots hold `NO_FENCE`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct GrantedFences {
    /// The writers' fences that the checks need, largest first.
    writers: [u32; MAX_GRANTS],
    /// The latest fence of each reader.
    readers: [u32; MAX_CLIENTS],
}

impl GrantedFences {
    pub(super) fn of_writers(&self) -> impl Iterator<Item = u32> {
        self.writers.iter().copied().take_while(|&fence| fence != NO_FENCE)
    }

    pub(super) const fn of_reader(&self, client: usize) -> Option<u32> {
        match self.readers[client] {
            NO_FENCE => None,
            fence => Some(fence),
        }
    }

    pub(super) fn largest(&self) -> u32 {
        self.largest_of_writers().max(self.largest_of_readers())
    }

    const fn largest_of_writers(&self) -> u32 {
        self.writers[0]
    }

    fn largest_of_readers(&self) -> u32 {
        self.readers.into_iter().fold(NO_FENCE, u32::max)
    }

    /// Whether an earlier grant rules out `fence` for a lease with `token`.
    fn is_taken(&self, fence: u32, token: &Token) -> bool {
        if token.is_shared() {
            self.writers.contains(&fence)
        } else {
            self.writers.contains(&fence) || self.readers.contains(&fence)
        }
    }

    fn add_writer_fence(&mut self, fence: u32) {
        // The last slot is unused, unless a client got more grants than it asked for.
        self.writers[MAX_GRANTS - 1] = fence;
        self.writers.sort_unstable_by(|a, b| b.cmp(a));
    }

    fn raise_largest_of_writers(&mut self, fence: u32) {
        self.writers[0] = self.writers[0].max(fence);
    }
}

impl<Client: ModelClient, Node: ModelNode> Space<Client, Node> {
    /// Whether `invariant` is checked, and the model has the fences that it is about.
    pub(super) fn checks_fences(&self, invariant: Invariant) -> bool {
        self.bounds.fences.is_some() && self.is_enabled(invariant)
    }

    /// Returns the floor for an acquire that `client` begins in `state`.
    pub(super) fn fence_floor(&self, state: &State, client: usize) -> u32 {
        let granted = &state.granted_fences;
        if self.is_reader[client] {
            // One less, so that the reader may repeat that fence.
            let below_readers = granted.largest_of_readers().saturating_sub(1);
            granted.largest_of_writers().max(below_readers)
        } else {
            granted.largest()
        }
    }

    /// Returns the invariant that a grant of `fence` violates, if any.
    pub(super) fn check_fence(
        &self,
        state: &State,
        token: &Token,
        fence: u32,
        floor: u32,
    ) -> Option<Invariant> {
        if self.checks_fences(Invariant::FenceUnique) && state.granted_fences.is_taken(fence, token)
        {
            return Some(Invariant::FenceUnique);
        }
        if self.checks_fences(Invariant::FenceOrder) && fence <= floor {
            return Some(Invariant::FenceOrder);
        }
        None
    }

    /// Records only the fences that later checks need. Keeping more would multiply the states.
    pub(super) fn record_fence(&self, state: &mut State, client: usize, token: &Token, fence: u32) {
        let granted = &mut state.granted_fences;
        if token.is_shared() {
            granted.readers[client] = fence;
        } else if self.checks_fences(Invariant::FenceUnique) {
            // Uniqueness needs all fences.
            granted.add_writer_fence(fence);
        } else if self.checks_fences(Invariant::FenceOrder)
            || self.checks_fences(Invariant::HoldOrder)
        {
            // The order needs only the largest.
            granted.raise_largest_of_writers(fence);
        }
    }

    /// Whether another grant has overtaken the fence of a lease that is still held.
    pub(super) fn has_stale_fence(&self, state: &State, belief: Belief) -> bool {
        let is_writer = !belief.token.is_shared();
        if is_writer {
            belief.fence < state.granted_fences.largest()
        } else if self.readers_share_fence {
            // In a model without writers and faults, overlapping readers must have equal fences.
            self.beliefs(state).any(|other| other.fence > belief.fence)
        } else {
            // Other readers may be ahead, but a reader's fence must exceed that of every writer.
            belief.fence <= state.granted_fences.largest_of_writers()
        }
    }
}
