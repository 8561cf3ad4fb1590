//! Checks the invariants in the states and steps of a model. [`Invariant`] defines each of them.
//!
//! A client *believes* in a lease until it ends by the client's clock. A node *backs* the lease if
//! it would give the lock to no other client. The *floor* of an acquire is the number that its
//! fence must exceed, given the grants before it began.
//!
//! A *fence* is a grant's fencing token. A *reader* holds a shared lease, and a *writer* an
//! exclusive one. Each `check_*` method returns the violated invariant, or `None` if all hold.

use redlatch_core::{Lease, Token};

use super::{Belief, Cache, ClientEntry, Space, State, fence_to_u32};
use crate::check::{Invariant, Situation};
use crate::model::bounds::MAX_GRANTS;
use crate::model::client::{Effects, client_of};
use crate::system::{ModelClient, ModelNode};

impl<Client: ModelClient, Node: ModelNode> Space<Client, Node> {
    /// Whether the bounds ask for `invariant` to be checked.
    fn is_enabled(&self, invariant: Invariant) -> bool {
        self.bounds.invariants.contains(&invariant)
    }

    /// Whether `invariant` is checked, and the model has the fences that it is about.
    pub(super) fn checks_fences(&self, invariant: Invariant) -> bool {
        self.bounds.fences.is_some() && self.is_enabled(invariant)
    }

    /// Returns the floor for an acquire that `client` begins in `state`.
    pub(super) fn fence_floor(&self, state: &State, client: usize) -> u32 {
        let largest = state.largest_fence();
        if !self.is_reader[client] {
            return largest;
        }

        // A reader may repeat the fence of another reader, but not that of a writer. If the largest
        // fence is 7, the floor is 6 if only readers got it, and 7 if a writer did.
        largest.saturating_sub(1).max(state.largest_writer_fence())
    }

    /// Checks what an input has made a client's lock do, and updates the coverage and the fences.
    /// `state` already has the client as it is after that input.
    pub(super) fn check_effects(
        &self,
        state: &mut State,
        client: usize,
        effects: &Effects,
        cache: &mut Cache,
    ) -> Option<Invariant> {
        cache.coverage = cache.coverage.union(effects.coverage);

        let is_rejected_alone =
            effects.coverage.contains(Situation::Contended) && self.bounds.clients == 1;
        if is_rejected_alone && self.is_enabled(Invariant::Progress) {
            return Some(Invariant::Progress);
        }

        // Clear the floor once the acquire is over, or it would keep equal states apart.
        let floor = state.fence_floors[client];
        if !self.client(state.clients[client]).state.is_acquiring() {
            state.fence_floors[client] = 0;
        }

        let lease = effects.granted?;
        self.check_grant(state, client, &lease, floor)
    }

    /// Checks that a majority backs a new lease, and that its fence is new and above `floor`.
    /// Records a fence that passes.
    fn check_grant(
        &self,
        state: &mut State,
        client: usize,
        lease: &Lease,
        floor: u32,
    ) -> Option<Invariant> {
        if self.is_enabled(Invariant::Witness) && !self.is_backed(state, &lease.token) {
            return Some(Invariant::Witness);
        }

        // A lease without a fence needs no further checks.
        let fence = fence_to_u32(lease.fence?.get());
        state.fence_floors[client] = 0;

        // Only readers may have the same fence.
        let is_shared = lease.token.is_shared();
        let is_repeated = state.writer_fences.contains(&fence)
            || (!is_shared && state.reader_fences.contains(&fence));
        if self.checks_fences(Invariant::FenceUnique) && is_repeated {
            return Some(Invariant::FenceUnique);
        }
        if self.checks_fences(Invariant::FenceOrder) && fence <= floor {
            return Some(Invariant::FenceOrder);
        }

        self.record_fence(state, client, fence, is_shared);
        None
    }

    /// Records only the fences that later checks need. Keeping more would multiply the states.
    fn record_fence(&self, state: &mut State, client: usize, fence: u32, is_shared: bool) {
        if is_shared {
            state.reader_fences[client] = fence;
        } else if self.checks_fences(Invariant::FenceUnique) {
            // Uniqueness needs all fences. They are sorted largest first, so the last slot is free
            // (0), unless a client got more grants than it asked for.
            state.writer_fences[MAX_GRANTS - 1] = fence;
            state.writer_fences.sort_unstable_by(|a, b| b.cmp(a));
        } else if self.checks_fences(Invariant::FenceOrder)
            || self.checks_fences(Invariant::HoldOrder)
        {
            // The order needs only the largest fence.
            state.writer_fences[0] = state.writer_fences[0].max(fence);
        }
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

    /// Whether another grant has overtaken the fence of a lease that is still held.
    fn has_stale_fence(&self, state: &State, belief: Belief) -> bool {
        let is_writer = !belief.token.is_shared();
        if is_writer {
            belief.fence < state.largest_fence()
        } else if self.readers_share_fence {
            // In a model without writers and faults, overlapping readers must have equal fences.
            self.beliefs(state).any(|other| other.fence > belief.fence)
        } else {
            // Other readers may be ahead, but a reader's fence must exceed that of every writer.
            belief.fence <= state.largest_writer_fence()
        }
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

    fn beliefs(&self, state: &State) -> impl Iterator<Item = Belief> {
        self.client_entries(state).filter_map(|client| client.belief)
    }
}
