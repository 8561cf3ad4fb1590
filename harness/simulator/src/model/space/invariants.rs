//! Checks the invariants in the states and steps of a model. [`Invariant`] defines each of them.
//!
//! A client *believes* in a lease until it ends by the client's clock. A node *backs* the lease if
//! it would give the lock to no other client.
//!
//! A *writer* holds an exclusive lease. The rules for fencing tokens are in `fences`.

use redlatch_core::{Lease, Token};

use super::fences::NO_FENCE;
use super::{Belief, ClientEntry, Space, State, fence_to_u32};
use crate::check::{Invariant, Situation};
use crate::model::client::{Effects, client_of};
use crate::system::{ModelClient, ModelNode};

impl<Client: ModelClient, Node: ModelNode> Space<Client, Node> {
    /// Whether the bounds ask for `invariant` to be checked.
    pub(super) fn is_enabled(&self, invariant: Invariant) -> bool {
        self.bounds.invariants.contains(&invariant)
    }

    /// Updates the fences in `state` with the `effects` of an input to `client`, or fails with the
    /// invariant that they violate. `state` already has the client as it is after that input.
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
        // is over, or it would keep equal states apart.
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
        // A grant uses up the floor, even if a faulty lock goes on acquiring.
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

    /// Counts the nodes that back `token`: those that store it or are quarantined.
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

    /// Whether a writer and any other client both believe that they hold the lock.
    fn has_conflicting_holders(&self, state: &State) -> bool {
        let has_writer = self.beliefs(state).any(|belief| !belief.token.is_shared());
        has_writer && self.beliefs(state).count() > 1
    }

    /// Whether a node has the key of a client that has nothing under way.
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

    pub(super) fn beliefs(&self, state: &State) -> impl Iterator<Item = Belief> {
        self.client_entries(state).filter_map(|client| client.belief)
    }
}
