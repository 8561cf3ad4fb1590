//! Reduces a state of the model to a 64-bit *fingerprint*, by which the search recognizes it.
//!
//! States that differ only in the numbering of nodes or clients behave alike, so they get the same
//! fingerprint and only one of them is explored. For nodes, it is enough to sort their hashes.
//! Clients also appear inside the nodes, in tokens and queues, so the state is hashed under each
//! permutation of the clients, and the least hash counts.

use super::{ClientEntry, FaultsLeft, Space, State};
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
        let hash = mix(self.symmetric_hash(state), faults_left.into());

        // The fences granted to writers name no client, so no permutation changes them.
        state.granted_fences.of_writers().map(u64::from).fold(hash, mix)
    }

    /// Hashes the clients and nodes under each permutation, and returns the least hash. The
    /// *digests* in their entries are precomputed hashes of their parts.
    fn symmetric_hash(&self, state: &State) -> u64 {
        // This runs for every transition, so each entry is looked up only once. Slots beyond the
        // bounds hold a valid id, and are cut off below.
        let clients = state.clients.map(|id| self.client(id));
        let nodes = state.nodes.map(|id| self.node(id));

        let mut least = u64::MAX;
        for (index, permutation) in self.permutations.iter().enumerate() {
            let order = &permutation[..self.bounds.clients];

            let mut node_hashes = nodes.map(|node| node.digests[index]);
            let node_hashes = &mut node_hashes[..self.bounds.nodes];
            for &client in order {
                mix_into_nodes(node_hashes, clients[usize::from(client)]);
            }
            if self.bounds.reductions.nodes {
                node_hashes.sort_unstable();
            }

            let clients_hash = hash_clients(state, &clients, order);
            let hash = node_hashes.iter().copied().fold(clients_hash, mix);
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

/// Mixes the client's fields and messages that concern a node into that node's hash, so that they
/// move with the node when the hashes are sorted.
fn mix_into_nodes<Client>(node_hashes: &mut [u64], client: &ClientEntry<Client>) {
    for (hash, node_digest) in node_hashes.iter_mut().zip(&client.node_digests) {
        *hash = mix(*hash, *node_digest);
    }
}

/// Hashes the clients in `order`: their fields that concern no particular node, and what `state`
/// remembers about their fences.
fn hash_clients<Client>(
    state: &State,
    clients: &[&ClientEntry<Client>; MAX_CLIENTS],
    order: &[u8],
) -> u64 {
    let mut hash = 0;
    for client in order.iter().copied().map(usize::from) {
        let fence_floor = u64::from(state.fence_floors[client]);
        hash = mix(hash, clients[client].scalar_digest.wrapping_add(fence_floor));
        if let Some(fence) = state.granted_fences.of_reader(client) {
            hash = mix(hash, fence.into());
        }
    }
    hash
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
