//! Enumerates the steps that are possible in a state of the model, and the states that they reach.
//!
//! `client` and `node` define what a single process does. This module combines the two, and
//! adds the faults that the bounds still allow. Clients, nodes, operations and replies are
//! interned, so they appear as ids here. The *coverage* only records which situations the search
//! has reached.

use redlatch_core::Reply;

use super::cache::{AnswerKey, Cache, Execution, ExecutionKey};
use super::{NodeEntry, Request, Space, State, Step};
use crate::check::{Invariant, Situation};
use crate::model::client::{Action, Delivery, client_of};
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

    /// Visits the client's actions, and the steps in which a node carries out one of its requests.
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
            // Note now which grants precede the acquire, to check its fence when it is granted.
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

    /// Visits each way in which a node can carry out `request`.
    ///
    /// A release notifies queued waiters in turn, and reserves the key for the first that is
    /// subscribed. Each choice of that *subscriber* is a step: none, the first waiter, and so on.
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
            // If the node does not get to this waiter, it gets to no later one either.
            let Some(execution) = self.execute(key, cache) else { break };

            if subscriber != Subscriber::Absent {
                cache.coverage.insert(Situation::Reserved);
            }
            self.visit_deliveries(state, client, request, execution, cache, visit);
        }
    }

    /// Visits `execution` without a fault, and with each fault of the network that is left.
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
                // The request is still in transit, so the node stays as it is.
                Delivery::ErrorWhilePending => error_id,
            };
            let key = AnswerKey { client_state, message_index: request.index, reply_id, delivery };
            next.clients[client] = self.answer(key, cache);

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
    /// `prunable_nodes` tells where a client can spare requests, so only the node is left to check.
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
}

/// Counts the fault of `delivery` against those that `state` has left. Returns `None` if none is
/// left.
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

/// Whether a request of `client` other than an acquire may change the node.
fn may_change_node<Node: ModelNode>(client: usize, node: &NodeEntry<Node>) -> bool {
    // Readers share a key, so this client may be among them even if `owner` names another.
    let may_have_key = node
        .owner
        .is_some_and(|owner| owner.is_shared() || usize::from(client_of(&owner)) == client);
    // With waiters, even a release that deletes nothing can reserve the key.
    may_have_key || node.state.has_waiters()
}
