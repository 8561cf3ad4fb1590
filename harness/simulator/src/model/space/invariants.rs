//! Checks the invariants in the states and steps of a model. [`Invariant`] defines each of them.

use redlatch_core::{Lease, Token};

use super::{Belief, ClientEntry, Space, State, fence_to_u32};
use crate::check::{Invariant, Situation};
use crate::model::bounds::{MAX_CLIENTS, MAX_GRANTS};
use crate::model::client::{Effects, client_of};
use crate::system::{ModelClient, ModelNode};

/// Less than every fence, since fences begin at 1.
const NO_FENCE: u32 = 0;

impl<Client: ModelClient, Node: ModelNode> Space<Client, Node> {
    /// Returns `true` if the bounds include `invariant`.
    fn is_enabled(&self, invariant: Invariant) -> bool {
        self.bounds.invariants.contains(&invariant)
    }

    /// Updates the fences in `state` with the `effects` of an input to `client`, or returns the
    /// invariant that the effects violate. `state` must already contain the client's state after
    /// that input.
    pub(super) fn apply_effects(
        &self,
        state: &mut State,
        client: usize,
        effects: &Effects,
    ) -> Result<(), Invariant> {
        let is_rejected_alone =
            effects.coverage.contains(Situation::Contended) && self.bounds.clients == 1;
        if is_rejected_alone && self.is_enabled(Invariant::Progress) {
            return Err(Invariant::Progress);
        }

        // The *floor* is the number that the acquire's fence must exceed. Clear it once the acquire
        // is over, or it would make otherwise equal states differ.
        let floor = state.fence_floors[client];
        if !self.client(state.clients[client]).state.is_acquiring() {
            state.fence_floors[client] = NO_FENCE;
        }

        match &effects.granted {
            Some(lease) => self.apply_grant(state, client, lease, floor),
            None => Ok(()),
        }
    }

    /// Records the fence of a new lease. Fails unless a majority backs the lease, and its fence is
    /// new and above `floor`.
    fn apply_grant(
        &self,
        state: &mut State,
        client: usize,
        lease: &Lease,
        floor: u32,
    ) -> Result<(), Invariant> {
        if self.is_enabled(Invariant::Witness) && !self.is_backed(state, &lease.token) {
            return Err(Invariant::Witness);
        }

        let Some(fence) = lease.fence else { return Ok(()) };
        let fence = fence_to_u32(fence.get());
        // Clear the floor here too: `apply_effects` keeps it if a faulty lock goes on acquiring
        // after its grant.
        state.fence_floors[client] = NO_FENCE;

        if let Some(violated) = self.check_fence(state, &lease.token, fence, floor) {
            return Err(violated);
        }
        self.record_fence(state, client, &lease.token, fence);
        Ok(())
    }

    fn is_backed(&self, state: &State, token: &Token) -> bool {
        self.count_backers(state, token) >= self.bounds.majority()
    }

    /// Counts the nodes that back `token`: the nodes that store it or are quarantined.
    pub(crate) fn count_backers(&self, state: &State, token: &Token) -> usize {
        let nodes = state.nodes[..self.bounds.nodes].iter().map(|&id| self.node(id));
        nodes.filter(|entry| entry.state.has(token) || entry.state.is_quarantined()).count()
    }

    /// Returns an invariant that `state` violates, if any.
    pub(crate) fn check_state(&self, state: &State) -> Option<Invariant> {
        if self.has_conflicting_holders(state) && self.is_enabled(Invariant::Mutex) {
            return Some(Invariant::Mutex);
        }

        for belief in self.beliefs(state) {
            if self.is_enabled(Invariant::Witness) && !self.is_backed(state, &belief.token) {
                return Some(Invariant::Witness);
            }
            if self.checks_fences(Invariant::HoldOrder) && self.has_stale_fence(state, belief) {
                return Some(Invariant::HoldOrder);
            }
        }

        if self.is_enabled(Invariant::Termination)
            && self.client_entries(state).any(|client| client.is_stuck)
        {
            return Some(Invariant::Termination);
        }
        if self.is_enabled(Invariant::NoGhost) && self.has_orphaned_key(state) {
            return Some(Invariant::NoGhost);
        }
        None
    }

    /// Returns `true` if a writer and any other client both believe that they hold the lock.
    fn has_conflicting_holders(&self, state: &State) -> bool {
        let has_writer = self.beliefs(state).any(|belief| !belief.token.is_shared());
        has_writer && self.beliefs(state).count() > 1
    }

    /// Returns `true` if a node has the key of a client whose lock is idle, and which has no
    /// message in flight.
    fn has_orphaned_key(&self, state: &State) -> bool {
        for &node_id in &state.nodes[..self.bounds.nodes] {
            let Some(token) = self.node(node_id).owner else { continue };
            let owner = usize::from(client_of(&token));
            if state.clients.get(owner).is_some_and(|&id| self.client(id).is_quiescent) {
                return true;
            }
        }
        false
    }

    fn client_entries(&self, state: &State) -> impl Iterator<Item = &ClientEntry<Client>> {
        state.clients[..self.bounds.clients].iter().map(|&id| self.client(id))
    }

    fn beliefs(&self, state: &State) -> impl Iterator<Item = Belief> {
        self.client_entries(state).filter_map(|client| client.belief)
    }

    // The rules for fences:
    //
    // - `FenceUnique`: only readers may get the same fence.
    // - `FenceOrder`: a fence exceeds its floor, except that a reader may reuse a reader's fence.
    // - `HoldOrder`: no grant overtakes the fence of a lease that is still held.

    /// Returns `true` if `invariant` is checked, and the model has fences.
    pub(super) fn checks_fences(&self, invariant: Invariant) -> bool {
        self.bounds.fences.is_some() && self.is_enabled(invariant)
    }

    /// Returns the *floor* for an acquire that `client` begins in `state`: the number that its
    /// fence must exceed.
    pub(super) fn fence_floor(&self, state: &State, client: usize) -> u32 {
        let granted = &state.granted_fences;
        if self.is_reader[client] {
            // Subtract 1, so that a new reader may get the same fence as earlier readers.
            let below_readers = granted.largest_of_readers().saturating_sub(1);
            granted.largest_of_writers().max(below_readers)
        } else {
            granted.largest()
        }
    }

    /// Returns the invariant that a grant of `fence` violates, if any.
    fn check_fence(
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
    fn record_fence(&self, state: &mut State, client: usize, token: &Token, fence: u32) {
        let granted = &mut state.granted_fences;
        if token.is_shared() {
            granted.readers[client] = fence;
        } else if self.checks_fences(Invariant::FenceUnique) {
            // Uniqueness needs all fences.
            granted.add_writer_fence(fence);
        } else if self.checks_fences(Invariant::FenceOrder)
            || self.checks_fences(Invariant::HoldOrder)
        {
            // The order checks need only the largest fence.
            granted.raise_largest_of_writers(fence);
        }
    }

    /// Returns `true` if a later grant has overtaken the fence of `belief`, a lease that is still
    /// held.
    fn has_stale_fence(&self, state: &State, belief: Belief) -> bool {
        let is_writer = !belief.token.is_shared();
        if is_writer {
            belief.fence < state.granted_fences.largest()
        } else if self.readers_share_fence {
            // In a model without writers and faults, overlapping readers must have equal fences.
            self.beliefs(state).any(|other| other.fence > belief.fence)
        } else {
            // Other readers may be ahead, but a reader's fence must exceed every writer's fence.
            belief.fence <= state.granted_fences.largest_of_writers()
        }
    }
}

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

    /// Returns `true` if an earlier grant rules out `fence` for a lease with `token`.
    fn is_taken(&self, fence: u32, token: &Token) -> bool {
        if token.is_shared() {
            self.writers.contains(&fence)
        } else {
            self.writers.contains(&fence) || self.readers.contains(&fence)
        }
    }

    fn add_writer_fence(&mut self, fence: u32) {
        // Overwrite the last slot and sort. That slot is unused, unless a client got more grants
        // than it requested.
        self.writers[MAX_GRANTS - 1] = fence;
        self.writers.sort_unstable_by(|a, b| b.cmp(a));
    }

    fn raise_largest_of_writers(&mut self, fence: u32) {
        self.writers[0] = self.writers[0].max(fence);
    }
}
