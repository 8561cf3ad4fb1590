//! The state space that the model checker searches: its states, and the steps between them.
//!
//! Millions of states are made of far fewer client states and node states. So client and node
//! states are *interned*: each is stored once, as an *entry* that caches its properties and
//! successors, and a [`State`] only holds the ids of its entries.
//!
//! A [`Step`] leads from one state to the next. One kind of step is an [`Action`], which a client
//! initiates.
//!
//! `successors` enumerates the steps from a state, and `invariants` checks them.
//!
//! An entry is identified by its *canonical form*: its fields as lists of numbers, with times
//! relative to now. A *digest* is a hash of such a list.

mod invariants;
mod successors;

use std::sync::OnceLock;

use redlatch_core::{NodeSet, Op, Reply, Token};

use self::invariants::GrantedFences;
pub(crate) use self::successors::Cache;
use super::bounds::{Bounds, BoundsError, MAX_CLIENTS, MAX_NODES, Time};
use super::client::{Action, ClientState, Delivery, Effects, Setup, nonce};
use super::dissect::{Dissector, digest, mix};
use super::interner::Interner;
use super::node::{NodeState, Subscriber};
use crate::system::{ModelClient, ModelNode, System};

/// The id of a [`ClientEntry`].
type ClientStateId = u32;
/// The id of a [`NodeEntry`].
type NodeStateId = u32;

/// An order of the clients. Each client is renamed to its position in the list.
type Permutation = [u8; MAX_CLIENTS];

/// The permutation that renames no client.
const IDENTITY: Permutation = [0, 1, 2];
/// The number of permutations of three clients.
const MAX_PERMUTATIONS: usize = 6;

/// The state space of one model. `Client` and `Node` are the implementations under test.
#[derive(Debug)]
pub(crate) struct Space<Client, Node> {
    pub(crate) bounds: Bounds,
    setup: Setup<Client>,
    /// A node that no client has used.
    empty_cell: Node,
    is_timed: bool,
    is_reader: [bool; MAX_CLIENTS],
    /// Whether readers that overlap must have the same fence (R19 in `docs/protocol.md`). The rule
    /// applies only if all nodes accept each reader, which is guaranteed only in a model without
    /// writers, crashes and errors.
    readers_share_fence: bool,
    /// The ways to renumber the clients. States that differ only by one of these permutations are
    /// treated as equal.
    permutations: Vec<Permutation>,
    clients: Interner<Box<[u64]>, ClientEntry<Client>>,
    nodes: Interner<Box<[u64]>, NodeEntry<Node>>,
    // Operations and replies are interned only to get small keys for the `Cache`.
    ops: Interner<Op, Op>,
    replies: Interner<Reply, Reply>,
}

/// A state of the model. Nodes and clients are stored as the ids of their entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct State {
    pub(crate) nodes: [NodeStateId; MAX_NODES],
    pub(crate) clients: [ClientStateId; MAX_CLIENTS],
    /// For each client, the *floor*: the number that the fence of its running `acquire` must
    /// exceed. It is computed from the fences that were granted before that `acquire` began.
    fence_floors: [u32; MAX_CLIENTS],
    granted_fences: GrantedFences,
    faults_left: FaultsLeft,
}

/// How many faults of each kind may still happen. [`Bounds`] describes the kinds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct FaultsLeft {
    crashes: u8,
    requests_twice: u8,
    replies_twice: u8,
    /// Errors that a client gets for a request that may still arrive.
    unknowns: u8,
}

impl State {
    pub(crate) fn largest_fence(&self) -> u32 {
        self.granted_fences.largest()
    }
}

/// A client state, with cached properties and successors.
#[derive(Debug)]
pub(crate) struct ClientEntry<Client> {
    pub(crate) state: ClientState<Client>,
    /// The hash of the client's fields that concern no particular node.
    scalar_digest: u64,
    /// For each node, the hash of the client's fields and messages that concern it.
    node_digests: [u64; MAX_NODES],
    pub(crate) belief: Option<Belief>,
    /// Whether the lock is busy, but has neither a lease nor a timer.
    is_stuck: bool,
    /// Whether the lock is idle and no message is pending.
    is_quiescent: bool,
    /// The nodes to which the client has pending requests that may be no-ops, such as a release for
    /// a key that is gone. Empty if the `dead` reduction, which drops (*prunes*) such requests, is
    /// off.
    prunable_nodes: NodeSet,
    requests: Box<[Request]>,

    // Successors, each computed on first use.
    actions: OnceLock<Box<[InternedAction]>>,
    after_tick: OnceLock<(ClientStateId, Effects)>,
    after_pruning: [OnceLock<ClientStateId>; MAX_NODES],
}

/// A lease that a client believes it holds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Belief {
    pub(crate) token: Token,
    /// 0 if the lease has no fence.
    pub(crate) fence: u32,
}

/// A pending request.
#[derive(Clone, Copy, Debug)]
struct Request {
    /// The request's index in the client's messages.
    index: u8,
    node: u8,
    /// The id of its operation in `Space::ops`.
    op_id: u32,
}

/// An action of a client with its result, whose next state is interned.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InternedAction {
    pub(crate) action: Action,
    pub(crate) next: ClientStateId,
    pub(crate) effects: Effects,
}

/// A node state, with cached properties and successors.
#[derive(Debug)]
pub(crate) struct NodeEntry<Node> {
    pub(crate) state: NodeState<Node>,
    /// The digest of the node under each permutation of the clients.
    digests: [u64; MAX_PERMUTATIONS],
    pub(crate) owner: Option<Token>,

    // The ids of successors, each computed on first use.
    after_tick: OnceLock<NodeStateId>,
    /// `None` if there is no key that may expire now.
    after_expiry: OnceLock<Option<NodeStateId>>,
    after_crash: OnceLock<NodeStateId>,
}

/// One step of the model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// A client takes the action at `index` in its [`Space::actions`].
    Action { client: u8, index: u16 },
    /// A node executes the request at `index` in a client's messages.
    Execute { client: u8, index: u8, delivery: Delivery, subscriber: Subscriber },
    /// A node's key expires.
    Expire { node: u8 },
    /// A node crashes and restarts.
    Crash { node: u8 },
    /// Time passes.
    Tick,
}

impl<Client: ModelClient, Node: ModelNode> Space<Client, Node> {
    /// # Errors
    /// [`BoundsError`] if the bounds are invalid.
    pub(crate) fn new(
        system: &impl System<Client = Client, Node = Node>,
        bounds: &Bounds,
    ) -> Result<Self, BoundsError> {
        let setup = Setup::new(system, bounds)?;

        let mut is_reader = [false; MAX_CLIENTS];
        for (client, is_reader) in is_reader.iter_mut().enumerate().take(bounds.clients) {
            *is_reader = system.configure(client, bounds.config(client)?).is_shared();
        }
        let has_writer =
            (0..bounds.clients).any(|client| !is_reader[client] && bounds.acquires[client] > 0);
        let are_nodes_reliable = bounds.crashes + bounds.unknowns == 0;

        Ok(Self {
            setup,
            is_reader,
            readers_share_fence: !has_writer && are_nodes_reliable,
            empty_cell: system.node(),
            is_timed: bounds.time != Time::Untimed,
            bounds: bounds.clone(),
            permutations: client_permutations(bounds),
            clients: Interner::new(),
            nodes: Interner::new(),
            ops: Interner::new(),
            replies: Interner::new(),
        })
    }

    /// Returns the state in which the search begins.
    pub(crate) fn initial(&self) -> State {
        let bounds = &self.bounds;
        let faults_left = FaultsLeft {
            crashes: bounds.crashes,
            requests_twice: bounds.requests_twice,
            replies_twice: bounds.replies_twice,
            unknowns: bounds.unknowns,
        };
        let mut state = State { faults_left, ..State::default() };

        // Every client starts in every queue, under the nonce of its first acquire.
        let waiters: Vec<_> = match bounds.queues {
            true => (0..bounds.clients).map(|client| nonce(client as u8, 1)).collect(),
            false => Vec::new(),
        };
        for node in 0..bounds.nodes {
            let fence = bounds.fences.map_or(0, |fences| fences.initial[node]);
            state.nodes[node] = self.intern_node(NodeState::new(self.empty_cell, fence, &waiters));
        }

        for (client, id) in (0..).zip(&mut state.clients[..bounds.clients]) {
            *id = self.intern_client(ClientState::new(&self.setup, client, bounds));
        }
        state
    }

    pub(crate) fn client(&self, id: ClientStateId) -> &ClientEntry<Client> {
        self.clients.get(id)
    }

    pub(crate) fn node(&self, id: NodeStateId) -> &NodeEntry<Node> {
        self.nodes.get(id)
    }

    /// Returns the number of distinct client states, and of distinct node states.
    pub(crate) fn entry_counts(&self) -> (usize, usize) {
        (self.clients.len(), self.nodes.len())
    }

    /// Returns the id of a client state. States with the same canonical form share an id.
    fn intern_client(&self, client_state: ClientState<Client>) -> ClientStateId {
        let canonical = client_state.canonical_form(&self.setup);
        let nodes = &canonical.nodes[..self.bounds.nodes];

        // Build the key from the client's number, which the canonical form omits, and all lists of
        // that form. The lengths mark where each node's list ends.
        let mut key = vec![u64::from(client_state.client)];
        key.extend(nodes.iter().map(|node| node.len() as u64));
        key.extend(nodes.iter().flatten());
        key.extend(&canonical.scalars);

        self.clients.intern(key.into(), || self.client_entry(client_state, &canonical))
    }

    /// Computes the properties of a new client state.
    fn client_entry(
        &self,
        client_state: ClientState<Client>,
        canonical: &Dissector,
    ) -> ClientEntry<Client> {
        let requests = client_state.requests().map(|(index, message)| Request {
            index: index as u8,
            node: message.node,
            op_id: self.ops.intern(message.op, || message.op),
        });
        let belief = client_state.belief().map(|lease| Belief {
            token: lease.token,
            fence: lease.fence.map_or(0, |fence| fence_to_u32(fence.get())),
        });

        let prunable_nodes =
            if self.setup.reductions.dead { client_state.prunable_nodes() } else { NodeSet::EMPTY };

        ClientEntry {
            scalar_digest: digest(&canonical.scalars),
            node_digests: canonical.nodes.each_ref().map(|node| digest(node)),
            belief,
            is_stuck: client_state.is_stuck(),
            is_quiescent: client_state.is_quiescent(),
            prunable_nodes,
            requests: requests.collect(),
            actions: OnceLock::new(),
            after_tick: OnceLock::new(),
            after_pruning: Default::default(),
            state: client_state,
        }
    }

    /// Returns the id of a node state. States with the same canonical form share an id.
    fn intern_node(&self, node: NodeState<Node>) -> NodeStateId {
        // Don't rename clients in the key: an entry has to identify the client that owns the lock.
        let key = node.canonical_form(IDENTITY);
        self.nodes.intern(key.into(), || NodeEntry {
            digests: self.digests_by_permutation(&node),
            owner: node.owner(),
            state: node,
            after_tick: OnceLock::new(),
            after_expiry: OnceLock::new(),
            after_crash: OnceLock::new(),
        })
    }

    // Fingerprints. States that differ only in the numbering of nodes or clients behave alike, so
    // they get the same fingerprint and only one of them is explored. For nodes, it is enough to
    // sort their hashes. Clients also appear inside the nodes, in tokens and queues. So the state
    // is hashed under each permutation of the clients, and the smallest of these hashes is used.

    /// Hashes a state. States that differ only by the names of interchangeable nodes and clients
    /// get the same hash.
    pub(crate) fn fingerprint(&self, state: &State) -> u64 {
        let FaultsLeft { crashes, requests_twice, replies_twice, unknowns } = state.faults_left;
        let faults_left = u32::from_le_bytes([crashes, requests_twice, replies_twice, unknowns]);
        let hash = mix(self.symmetric_hash(state), faults_left.into());

        // Mix in the writers' fences last: they are not tied to a client, so no permutation changes
        // them.
        state.granted_fences.of_writers().map(u64::from).fold(hash, mix)
    }

    /// Hashes the clients and nodes under each permutation, and returns the least hash. The
    /// *digests* in the entries are precomputed hashes of the clients' and nodes' parts.
    fn symmetric_hash(&self, state: &State) -> u64 {
        // Look up each entry only once, because this runs for every transition. The arrays may have
        // more slots than the model has clients or nodes. The unused slots also hold a valid id,
        // and are sliced off below.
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
    fn digests_by_permutation(&self, node: &NodeState<Node>) -> [u64; MAX_PERMUTATIONS] {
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

/// Converts a fence to 32 bits. That is enough, because the fences in a model start small.
pub(crate) fn fence_to_u32(fence: u64) -> u32 {
    u32::try_from(fence).unwrap_or(u32::MAX)
}

/// Mixes `client.node_digests` into the hashes of the corresponding nodes. Each digest covers the
/// client's fields and messages that concern one node, so it has to move with that node when the
/// hashes are sorted.
fn mix_into_nodes<Client>(node_hashes: &mut [u64], client: &ClientEntry<Client>) {
    for (hash, node_digest) in node_hashes.iter_mut().zip(&client.node_digests) {
        *hash = mix(*hash, *node_digest);
    }
}

/// Hashes the clients in `order`: their fields that concern no particular node, and the fences that
/// `state` records for them.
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

/// Returns the ways to renumber the clients. The search treats states that differ only by one of
/// these permutations as equal.
fn client_permutations(bounds: &Bounds) -> Vec<Permutation> {
    if !bounds.reductions.clients {
        return vec![IDENTITY];
    }

    match bounds.clients {
        2 => vec![IDENTITY, [1, 0, 2]],
        3 => vec![IDENTITY, [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]],
        _ => vec![IDENTITY],
    }
}
