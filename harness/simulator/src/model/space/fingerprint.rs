//! Reduces a state of the model to a 64-bit *fingerprint*, by which the search recognizes it.
//!
//! States that differ only in the numbering of nodes or clients behave alike, so they get the same
//! fingerprint and only one of them is explored. For nodes, it is enough to sort their hashes.
//! Clients also appear inside the nodes, in tokens and queues, so the state is hashed under each
//! permutation of the clients, and the least hash counts.

use super::{FaultsLeft, Space, State};
use crate::model::bounds::{Bounds, MAX_CLIENTS};
use crate::model::dissect::{digest, mix};
use crate::model::node::NodeState;
use crate::system::{ModelClient, ModelNode};

/// An order of the clients. Each client is renamed to its position in the list.
pub(super) type Permutation = [u8; MAX_CLIENTS];

/// The permutation that renames no client.
pub(super) const IDENTITY: Permutation = [0, 1, 2];
/// The number of permutations of three clients.
pub(super) const MAX_PERMUTATIONS: usize = 6;

impl<Client: ModelClient, Node: ModelNode> Space<Client, Node> {
    /// Hashes a state. States that differ only by the names of interchangeable nodes and clients
    /// get the same hash.
    pub(crate) fn fingerprint(&self, state: &State) -> u64 {
        let FaultsLeft { crashes, requests_twice, replies_twice, unknowns } = state.faults_left;
        let faults_left = u32::from_le_bytes([crashes, requests_twice, replies_twice, unknowns]);
        let mut hash = mix(self.symmetric_hash(state), faults_left.into());

        // The fences granted to writers name no client. Unused slots are 0, and come last.
        for &fence in state.writer_fences.iter().take_while(|fence| **fence > 0) {
            hash = mix(hash, fence.into());
        }
        hash
    }

    /// Hashes the clients and nodes under each permutation, and returns the least hash.
    ///
    /// Each hash covers first the clients with their fences, in the order of the permutation, and
    /// then the nodes. The *digests* in the entries are precomputed hashes of their parts.
    fn symmetric_hash(&self, state: &State) -> u64 {
        // This runs for every transition, so each entry is looked up only once.
        let mut clients = [None; MAX_CLIENTS];
        for (entry, &id) in clients.iter_mut().zip(&state.clients[..self.bounds.clients]) {
            *entry = Some(self.client(id));
        }
        // Unused slots have id 0, which is a valid entry. They are cut off below.
        let nodes = state.nodes.map(|id| self.node(id));

        let mut least = u64::MAX;
        for (index, permutation) in self.permutations.iter().enumerate() {
            let mut node_hashes = nodes.map(|node| node.digests[index]);
            let node_hashes = &mut node_hashes[..self.bounds.nodes];

            let mut hash = 0;
            for &client in &permutation[..self.bounds.clients] {
                let Some(entry) = clients[usize::from(client)] else { continue };
                // The *floor* is the number that the fence of the client's acquire must exceed.
                let floor = state.fence_floors[usize::from(client)];
                hash = mix(hash, entry.scalar_digest.wrapping_add(floor.into()));

                // This is 0 unless the client has had a fence as a reader.
                let reader_fence = state.reader_fences[usize::from(client)];
                if reader_fence > 0 {
                    hash = mix(hash, reader_fence.into());
                }

                // The client's fields and messages that concern a node go into that node's hash, so
                // that they move with the node when the hashes are sorted.
                for (node_hash, view) in node_hashes.iter_mut().zip(&entry.node_digests) {
                    *node_hash = mix(*node_hash, *view);
                }
            }

            if self.bounds.reductions.nodes {
                node_hashes.sort_unstable();
            }
            for node_hash in node_hashes {
                hash = mix(hash, *node_hash);
            }
            least = least.min(hash);
        }
        least
    }

    /// Hashes a node under each permutation of the clients.
    pub(super) fn digests_by_permutation(&self, node: &NodeState<Node>) -> [u64; MAX_PERMUTATIONS] {
        let mut digests = [0; MAX_PERMUTATIONS];
        for (index, permutation) in self.permutations.iter().enumerate() {
            // Invert the permutation: in the order [2, 0, 1], client 2 gets the name 0.
            let mut new_names = [0; MAX_CLIENTS];
            for (position, &client) in (0..).zip(permutation) {
                new_names[usize::from(client)] = position;
            }
            digests[index] = digest(&node.canonical_form(new_names));
        }
        digests
    }
}

/// Returns the permutations of clients under which states count as equal.
pub(super) fn client_permutations(bounds: &Bounds) -> Vec<Permutation> {
    if !bounds.reductions.clients {
        return vec![IDENTITY];
    }

    match bounds.clients {
        2 => vec![IDENTITY, [1, 0, 2]],
        3 => vec![IDENTITY, [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]],
        _ => vec![IDENTITY],
    }
}
