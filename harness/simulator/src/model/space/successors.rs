//! Enumerates the steps that are possible in a state of the model, and the states that they reach.
//!
//! `client` and `node` define what a single process does. This module combines the two, and adds
//! the faults that the bounds still allow. Clients, nodes, operations and replies are interned, so
//! they appear as ids here.

use redlatch_core::Reply;
use rustc_hash::FxHashMap;

use super::{
    ClientEntry, ClientStateId, InternedAction, NodeEntry, NodeStateId, Request, Space, State, Step,
};
use crate::check::{Coverage, Invariant, Situation};
use crate::model::client::{Action, ActionResult, Delivery, Effects, client_of};
use crate::model::node::Subscriber;
use crate::system::{ModelClient, ModelNode};

const DELIVERIES: [Delivery; 4] =
    [Delivery::Once, Delivery::RequestTwice, Delivery::ReplyTwice, Delivery::ErrorWhilePending];

impl<Client: ModelClient, Node: ModelNode> Space<Client, Node> {
    /// Calls `visit` with each possible step, the next state, and the invariant that the step
    /// itself violates, if any.
    pub(crate) fn successors(
        &self,
        state: &State,
        cache: &mut Cache,
        mut visit: impl FnMut(Step, State, Option<Invariant>),
    ) {
        let mut prune_and_visit = |step: Step, next: State, violated: Option<Invariant>| {
            visit(step, self.prune(next), violated);
        };

        for client in 0..self.bounds.clients {
            self.visit_client(state, client, cache, &mut prune_and_visit);
        }

        for node in 0..self.bounds.nodes {
            self.visit_node(state, node, cache, &mut prune_and_visit);
        }

        if self.is_timed {
            let (next, violated) = self.after_tick(state, cache);
            prune_and_visit(Step::Tick, next, violated);
        }
    }

    /// Visits the client's actions, and the steps in which a node executes one of the client's
    /// requests.
    fn visit_client(
        &self,
        state: &State,
        client: usize,
        cache: &mut Cache,
        visit: &mut impl FnMut(Step, State, Option<Invariant>),
    ) {
        let entry = self.client(state.clients[client]);

        for (index, taken) in self.actions(entry).iter().enumerate() {
            let mut next = *state;
            next.clients[client] = taken.next;
            // An acquire's fence is checked against the grants that happened before the acquire
            // began. So compute the client's fence floor from those grants now. When the acquire is
            // granted, its fence must exceed that floor.
            if taken.action == Action::Acquire && self.checks_fences(Invariant::FenceOrder) {
                next.fence_floors[client] = self.fence_floor(state, client);
            }

            cache.coverage = cache.coverage.union(taken.effects.coverage);
            let violated = self.apply_effects(&mut next, client, &taken.effects).err();
            let step = Step::Action { client: client as u8, index: index as u16 };
            visit(step, next, violated);
        }

        for request in &entry.requests {
            self.visit_request(state, client, request, cache, visit);
        }
    }

    /// Visits the expiry of the node's key, and its crash.
    fn visit_node(
        &self,
        state: &State,
        node: usize,
        cache: &mut Cache,
        visit: &mut impl FnMut(Step, State, Option<Invariant>),
    ) {
        let entry = self.node(state.nodes[node]);

        if let Some(expired) = self.node_after_expiry(entry) {
            let mut next = *state;
            next.nodes[node] = expired;
            visit(Step::Expire { node: node as u8 }, next, None);
        }

        if state.faults_left.crashes > 0 {
            let mut next = *state;
            next.faults_left.crashes -= 1;
            next.nodes[node] = self.node_after_crash(entry);
            cache.coverage.insert(Situation::NodeCrashed);
            visit(Step::Crash { node: node as u8 }, next, None);
        }
    }

    /// Visits each way in which a node can execute `request`.
    ///
    /// A release notifies queued waiters in order, and reserves the key for the first that is
    /// subscribed. Each choice of that *subscriber* is a step: no waiter, the first waiter, and so
    /// on.
    fn visit_request(
        &self,
        state: &State,
        client: usize,
        request: &Request,
        cache: &mut Cache,
        visit: &mut impl FnMut(Step, State, Option<Invariant>),
    ) {
        let node_state = state.nodes[usize::from(request.node)];
        let subscribers: &[Subscriber] =
            if self.bounds.queues { &Subscriber::ALL } else { &[Subscriber::Absent] };

        for &subscriber in subscribers {
            let key = ExecutionKey { node_state, op_id: request.op_id, subscriber };
            // Stop if the node does not get as far as notifying this waiter. `subscribers` is in
            // queue order, so the node would not reach the remaining ones either.
            let Some(execution) = self.execute(key, cache) else { break };

            if subscriber != Subscriber::Absent {
                cache.coverage.insert(Situation::Reserved);
            }
            self.visit_deliveries(state, client, request, execution, cache, visit);
        }
    }

    /// Visits `execution` without a fault, and with each network fault that the bounds still allow.
    fn visit_deliveries(
        &self,
        state: &State,
        client: usize,
        request: &Request,
        execution: Execution,
        cache: &mut Cache,
        visit: &mut impl FnMut(Step, State, Option<Invariant>),
    ) {
        let client_state = state.clients[client];
        let error_id = self.replies.intern(Reply::Unknown, || Reply::Unknown);

        for delivery in DELIVERIES {
            let Some(mut next) = spend_fault(*state, delivery) else { continue };
            if matches!(delivery, Delivery::RequestTwice | Delivery::ReplyTwice) {
                cache.coverage.insert(Situation::Duplicated);
            }

            let reply_id = match delivery {
                Delivery::Once | Delivery::RequestTwice | Delivery::ReplyTwice => {
                    next.nodes[usize::from(request.node)] = execution.next_node_state;
                    execution.reply_id
                }
                // The request is still in flight, so the node is unchanged.
                Delivery::ErrorWhilePending => error_id,
            };
            let key = ReplyKey { client_state, message_index: request.index, reply_id, delivery };
            next.clients[client] = self.send_reply(key, cache);

            let step = Step::Execute {
                client: client as u8,
                index: request.index,
                delivery,
                subscriber: execution.subscriber,
            };
            visit(step, next, None);
        }
    }

    /// Returns the state one tick later, and the first invariant that a timer violates, if any.
    fn after_tick(&self, state: &State, cache: &mut Cache) -> (State, Option<Invariant>) {
        let mut next = *state;
        for node in 0..self.bounds.nodes {
            let entry = self.node(state.nodes[node]);
            next.nodes[node] = self.node_after_tick(entry);
        }

        let mut first_violated = None;
        for client in 0..self.bounds.clients {
            let (id, effects) = self.client_after_tick(state.clients[client]);
            next.clients[client] = *id;
            cache.coverage = cache.coverage.union(effects.coverage);
            let violated = self.apply_effects(&mut next, client, effects).err();
            first_violated = first_violated.or(violated);
        }

        (next, first_violated)
    }

    /// Drops requests that can change neither their client nor their node, so that they do not
    /// multiply the states. An example is a release that expects no reply, for a key that is gone.
    ///
    /// The client's `prunable_nodes` are the nodes to which it has requests that expect no reply.
    /// Such requests cannot change the client, so this only checks whether they can change the
    /// node.
    fn prune(&self, mut state: State) -> State {
        for client in 0..self.bounds.clients {
            for node_id in self.client(state.clients[client]).prunable_nodes {
                let node = node_id.index();
                if may_change_node(client, self.node(state.nodes[node])) {
                    continue;
                }
                state.clients[client] = self.client_after_pruning(state.clients[client], node);
            }
        }
        state
    }

    // The effect of a step on one client or one node. A result that depends only on that client or
    // node is cached in its entry. A result that also depends on a request or a reply is stored in
    // each thread's `Cache`.

    /// Returns the actions that a client can take, one for each distinct result.
    pub(crate) fn actions<'a>(&'a self, entry: &'a ClientEntry<Client>) -> &'a [InternedAction] {
        entry.actions.get_or_init(|| {
            let mut actions: Vec<InternedAction> = Vec::new();
            for ActionResult { action, next, effects } in entry.state.actions(&self.setup) {
                let next = self.intern_client(next);

                // Skip duplicates: different orders of replies often have the same result.
                let is_known =
                    actions.iter().any(|known| known.next == next && known.effects == effects);
                if !is_known {
                    actions.push(InternedAction { action, next, effects });
                }
            }
            actions.into()
        })
    }

    /// Executes a request. Returns `None` if it notifies too few waiters for `key.subscriber`.
    fn execute(&self, key: ExecutionKey, cache: &mut Cache) -> Option<Execution> {
        *cache.executions.entry(key).or_insert_with(|| {
            let node = &self.node(key.node_state).state;
            let (next, reply) = node.apply(self.ops.get(key.op_id), key.subscriber)?;
            Some(Execution {
                subscriber: key.subscriber,
                next_node_state: self.intern_node(next),
                reply_id: self.replies.intern(reply, || reply),
            })
        })
    }

    /// Sends a reply to a client, and returns the id of the client's next state.
    fn send_reply(&self, key: ReplyKey, cache: &mut Cache) -> ClientStateId {
        *cache.replies.entry(key).or_insert_with(|| {
            let reply = *self.replies.get(key.reply_id);
            let client = &self.client(key.client_state).state;
            let next =
                client.with_reply(&self.setup, key.message_index.into(), reply, key.delivery);
            self.intern_client(next)
        })
    }

    fn client_after_tick(&self, id: ClientStateId) -> &(ClientStateId, Effects) {
        let entry = self.client(id);
        entry.after_tick.get_or_init(|| {
            let (next, effects) = entry.state.tick(&self.setup);
            (self.intern_client(next), effects)
        })
    }

    /// Returns the client without its prunable requests to `node`.
    fn client_after_pruning(&self, id: ClientStateId, node: usize) -> ClientStateId {
        let entry = self.client(id);
        let prune = || self.intern_client(entry.state.pruned(&self.setup, node));
        *entry.after_pruning[node].get_or_init(prune)
    }

    fn node_after_tick(&self, entry: &NodeEntry<Node>) -> NodeStateId {
        *entry.after_tick.get_or_init(|| self.intern_node(entry.state.tick()))
    }

    /// Returns `None` if the node has no key that may expire now.
    fn node_after_expiry(&self, entry: &NodeEntry<Node>) -> Option<NodeStateId> {
        let expire = || entry.state.expired(self.is_timed).map(|next| self.intern_node(next));
        *entry.after_expiry.get_or_init(expire)
    }

    fn node_after_crash(&self, entry: &NodeEntry<Node>) -> NodeStateId {
        *entry.after_crash.get_or_init(|| {
            // Skip the quarantine in an untimed model: without ticks, it would never end.
            let quarantine_ticks = if self.is_timed { self.bounds.quarantine_ticks } else { 0 };
            self.intern_node(entry.state.crashed(self.bounds.keep, quarantine_ticks))
        })
    }
}

/// Deducts the fault of `delivery` from the remaining faults of `state`. Returns `None` if no fault
/// of that kind is left.
fn spend_fault(mut state: State, delivery: Delivery) -> Option<State> {
    let count = match delivery {
        Delivery::Once => return Some(state),
        Delivery::RequestTwice => &mut state.faults_left.requests_twice,
        Delivery::ReplyTwice => &mut state.faults_left.replies_twice,
        Delivery::ErrorWhilePending => &mut state.faults_left.unknowns,
    };
    *count = count.checked_sub(1)?;
    Some(state)
}

/// Returns `true` if a request of `client` other than an acquire may change the node.
fn may_change_node<Node: ModelNode>(client: usize, node: &NodeEntry<Node>) -> bool {
    // Readers share a key, so this client may be a reader even if `owner` names another client.
    let may_have_key = node
        .owner
        .is_some_and(|owner| owner.is_shared() || usize::from(client_of(&owner)) == client);
    // With waiters, even a release that deletes nothing can reserve the key.
    may_have_key || node.state.has_waiters()
}

/// One thread's cache of the results of requests, and the situations that the thread has reached.
#[derive(Debug, Default)]
pub(crate) struct Cache {
    executions: FxHashMap<ExecutionKey, Option<Execution>>,
    /// The id of the client's next state.
    replies: FxHashMap<ReplyKey, ClientStateId>,
    pub(crate) coverage: Coverage,
}

/// Everything on which the execution of a request depends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct ExecutionKey {
    node_state: NodeStateId,
    op_id: u32,
    subscriber: Subscriber,
}

/// The result of a request on its node.
#[derive(Clone, Copy, Debug)]
struct Execution {
    subscriber: Subscriber,
    next_node_state: NodeStateId,
    reply_id: u32,
}

/// Everything on which a client's state depends once its request has a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct ReplyKey {
    client_state: ClientStateId,
    message_index: u8,
    reply_id: u32,
    delivery: Delivery,
}
