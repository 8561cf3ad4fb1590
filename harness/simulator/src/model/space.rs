//! The state space that the model checker searches: its states, and the moves between them.
//!
//! Millions of states are made of far fewer client states and node states. So these are *interned*:
//! each is stored once, as an *entry* that caches its properties and successors, and a [`State`]
//! only holds the ids of its entries.
//!
//! `successors` enumerates the moves from a state, `invariants` checks them, and `fingerprint`
//! decides which states count as equal.

mod fingerprint;
mod invariants;
mod successors;

use std::sync::OnceLock;

use redlatch_core::{NodeSet, Op, Reply, Token};

use self::fingerprint::{IDENTITY, MAX_PERMUTATIONS, Permutation, client_permutations};
pub(crate) use self::successors::Cache;
use super::bounds::{Bounds, BoundsError, MAX_CLIENTS, MAX_GRANTS, MAX_NODES, Time};
use super::client::{Action, ClientState, Delivery, Effects, Setup, nonce};
use super::dissect::{Dissector, digest};
use super::interner::Interner;
use super::node::NodeState;
use crate::system::{ModelClient, ModelNode, System};

/// The state space of one model.
#[derive(Debug)]
pub(crate) struct Space<M, C> {
    pub(crate) bounds: Bounds,
    setup: Setup<M>,
    /// A node that no client has used.
    empty_cell: C,
    is_timed: bool,
    is_reader: [bool; MAX_CLIENTS],
    /// Whether all nodes accept each reader that is granted the lock. Readers that overlap then
    /// have the same fence (R19).
    shares_fences: bool,
    /// The permutations of clients under which states count as equal.
    permutations: Vec<Permutation>,
    clients: Interner<Box<[u64]>, ClientEntry<M>>,
    nodes: Interner<Box<[u64]>, NodeEntry<C>>,
    ops: Interner<Op, Op>,
    replies: Interner<Reply, Reply>,
}

/// A state of the model. Nodes and clients are stored as the ids of their entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct State {
    pub(crate) nodes: [u32; MAX_NODES],
    pub(crate) clients: [u32; MAX_CLIENTS],
    /// For each client, the number that its fence must exceed, given the grants before its
    /// `acquire`.
    fence_floors: [u32; MAX_CLIENTS],
    /// The fences granted to writers, largest first. Unused slots are 0.
    writer_fences: [u32; MAX_GRANTS],
    /// The latest fence granted to each reader, or 0.
    reader_fences: [u32; MAX_CLIENTS],

    // How many faults of each kind may still happen.
    crashes: u8,
    requests_twice: u8,
    replies_twice: u8,
    unknowns: u8,
}

impl State {
    pub(crate) fn largest_fence(&self) -> u32 {
        self.reader_fences.into_iter().fold(self.largest_writer_fence(), u32::max)
    }

    const fn largest_writer_fence(&self) -> u32 {
        self.writer_fences[0]
    }
}

/// A client state, with cached properties and successors.
#[derive(Debug)]
pub(crate) struct ClientEntry<M> {
    pub(crate) state: ClientState<M>,
    /// The digest of the fields that belong to no node.
    scalar_digest: u64,
    /// The digest of the fields that belong to each node.
    node_digests: [u64; MAX_NODES],
    pub(crate) belief: Option<Belief>,
    is_stuck: bool,
    is_quiescent: bool,
    /// The result of [`ClientState::prunable_nodes`], or no nodes if that reduction is off.
    prunable_nodes: NodeSet,
    requests: Box<[Request]>,

    // Successors, each computed on first use.
    steps: OnceLock<Box<[Step]>>,
    after_tick: OnceLock<(u32, Effects)>,
    after_pruning: [OnceLock<u32>; MAX_NODES],
}

/// A lease that a client believes it holds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Belief {
    pub(crate) token: Token,
    pub(crate) fence: u32,
}

/// A pending request.
#[derive(Clone, Copy, Debug)]
struct Request {
    /// Its index in the client's messages.
    index: u8,
    node: u8,
    op_id: u32,
}

/// A step of a client.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Step {
    pub(crate) action: Action,
    /// The id of the client's next state.
    pub(crate) next: u32,
    pub(crate) effects: Effects,
}

/// A node state, with cached properties and successors.
#[derive(Debug)]
pub(crate) struct NodeEntry<C> {
    pub(crate) state: NodeState<C>,
    /// The digest of the node under each permutation of the clients.
    digests: [u64; MAX_PERMUTATIONS],
    pub(crate) owner: Option<Token>,

    // The ids of successors, each computed on first use.
    after_tick: OnceLock<u32>,
    /// `None` if there is no key that may expire now.
    after_expiry: OnceLock<Option<u32>>,
    after_crash: OnceLock<u32>,
}

/// One step of the model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Move {
    /// A client takes the step with this number.
    Client { client: u8, step: u16 },
    /// A node executes the request at `index` in a client's messages. [`NodeState::apply`] explains
    /// `waiter`.
    Execute { client: u8, index: u8, delivery: Delivery, waiter: u8 },
    /// A node's key expires.
    Expire { node: u8 },
    /// A node crashes and restarts.
    Crash { node: u8 },
    /// Time passes.
    Tick,
}

impl<M: ModelClient, C: ModelNode> Space<M, C> {
    /// # Errors
    /// [`BoundsError`] if the bounds are invalid.
    pub(crate) fn new(
        system: &impl System<Client = M, Node = C>,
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
            shares_fences: !has_writer && are_nodes_reliable,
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
        let mut state = State {
            crashes: bounds.crashes,
            requests_twice: bounds.requests_twice,
            replies_twice: bounds.replies_twice,
            unknowns: bounds.unknowns,
            ..State::default()
        };

        let waiters: Vec<_> = match bounds.queues {
            true => (0..bounds.clients).map(|client| nonce(client as u8, 1)).collect(),
            false => Vec::new(),
        };
        for node in 0..bounds.nodes {
            let fence = bounds.fences.map_or(0, |fences| fences.initial[node]);
            state.nodes[node] = self.intern_node(NodeState::new(self.empty_cell, fence, &waiters));
        }

        for client in 0..bounds.clients {
            let client_state = ClientState::new(&self.setup, client as u8, bounds);
            state.clients[client] = self.intern_client(client_state);
        }
        state
    }

    pub(crate) fn client(&self, id: u32) -> &ClientEntry<M> {
        self.clients.get(id)
    }

    pub(crate) fn node(&self, id: u32) -> &NodeEntry<C> {
        self.nodes.get(id)
    }

    /// Returns the number of distinct client states, and of distinct node states.
    pub(crate) fn entry_counts(&self) -> (usize, usize) {
        (self.clients.len(), self.nodes.len())
    }

    /// Returns the id of a client state. States with the same canonical form share an id.
    fn intern_client(&self, client_state: ClientState<M>) -> u32 {
        let canonical = client_state.canonical_form(&self.setup);
        let nodes = &canonical.nodes[..self.bounds.nodes];

        // The lengths keep the lists of different nodes apart.
        let mut key = vec![u64::from(client_state.client)];
        key.extend(nodes.iter().map(|node| node.len() as u64));
        key.extend(nodes.iter().flatten());
        key.extend(&canonical.scalars);

        self.clients.intern(key.into(), || self.client_entry(client_state, &canonical))
    }

    /// Computes the properties of a new client state.
    fn client_entry(&self, client_state: ClientState<M>, canonical: &Dissector) -> ClientEntry<M> {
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
            steps: OnceLock::new(),
            after_tick: OnceLock::new(),
            after_pruning: Default::default(),
            state: client_state,
        }
    }

    /// Returns the id of a node state. States with the same canonical form share an id.
    fn intern_node(&self, node: NodeState<C>) -> u32 {
        let key = node.canonical_form(IDENTITY);
        self.nodes.intern(key.into(), || NodeEntry {
            digests: self.node_digests(&node),
            owner: node.owner(),
            state: node,
            after_tick: OnceLock::new(),
            after_expiry: OnceLock::new(),
            after_crash: OnceLock::new(),
        })
    }
}

/// Converts a fence to 32 bits, which is enough because models count from small numbers.
pub(crate) fn fence_to_u32(fence: u64) -> u32 {
    u32::try_from(fence).unwrap_or(u32::MAX)
}
