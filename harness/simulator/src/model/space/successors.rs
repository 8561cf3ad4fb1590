//! Enumerates the moves that are possible in a state of the model, and the states that they reach.
//!
//! `client` and `node` define what a single process does. This module combines those steps, and
//! adds the faults that the bounds still allow. Clients, nodes, operations and replies are
//! interned, so they appear as ids here, and each thread computes a transition at most once.

use redlatch_core::Reply;
use rustc_hash::FxHashMap;

use super::{ClientEntry, Move, NodeEntry, Request, Space, State, Step};
use crate::check::{Coverage, Invariant, Situation};
use crate::model::bounds::MAX_CLIENTS;
use crate::model::client::{Action, Delivery, Transition, client_of};
use crate::model::node::NO_WAITER;
use crate::system::{ModelClient, ModelNode};

/// The maximum length of a queue: one nonce for each client.
const MAX_WAITERS: u8 = MAX_CLIENTS as u8;

const DELIVERIES: [Delivery; 4] =
    [Delivery::Once, Delivery::RequestTwice, Delivery::ReplyTwice, Delivery::ErrorWhilePending];

/// One thread's cache of transitions, and the situations that the thread has reached.
#[derive(Debug, Default)]
pub(crate) struct Cache {
    executions: FxHashMap<ExecutionKey, Option<Execution>>,
    /// The id of the client's next state.
    answers: FxHashMap<AnswerKey, u32>,
    pub(crate) coverage: Coverage,
}

/// Everything on which the execution of a request depends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct ExecutionKey {
    node_id: u32,
    op_id: u32,
    waiter: u8,
}

/// The result of a request on its node.
#[derive(Clone, Copy, Debug)]
struct Execution {
    /// Which of the notified waiters is subscribed, counted from 1, or [`NO_WAITER`].
    waiter: u8,
    next_node_id: u32,
    reply_id: u32,
}

/// Everything on which a client's state depends once its request is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct AnswerKey {
    client_id: u32,
    message_index: u8,
    reply_id: u32,
    delivery: Delivery,
}

impl<M: ModelClient, C: ModelNode> Space<M, C> {
    /// Calls `visit` with each possible step, the next state, and the invariant that the step
    /// itself violates, if any.
    pub(crate) fn successors(
        &self,
        state: &State,
        cache: &mut Cache,
        mut visit: impl FnMut(Move, State, Option<Invariant>),
    ) {
        for client in 0..self.bounds.clients {
            self.visit_client(state, client, cache, &mut visit);
        }

        for node in 0..self.bounds.nodes {
            self.visit_node(state, node, cache, &mut visit);
        }

        if self.is_timed {
            let (next, violated) = self.after_tick(state, cache);
            visit(Move::Tick, self.prune(next), violated);
        }
    }

    /// Visits the client's own steps, and those in which a node carries out one of its requests.
    fn visit_client(
        &self,
        state: &State,
        client: usize,
        cache: &mut Cache,
        visit: &mut impl FnMut(Move, State, Option<Invariant>),
    ) {
        let entry = self.client(state.clients[client]);

        for (index, step) in self.steps(entry).iter().enumerate() {
            let mut next = *state;
            next.clients[client] = step.next;
            if step.action == Action::Acquire && self.checks_fences(Invariant::FenceOrder) {
                next.fence_floors[client] = self.fence_floor(state, client);
            }

            let violated = self.check_effects(&mut next, client, &step.effects, cache);
            let step = Move::Client { client: client as u8, step: index as u16 };
            visit(step, self.prune(next), violated);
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
        visit: &mut impl FnMut(Move, State, Option<Invariant>),
    ) {
        let entry = self.node(state.nodes[node]);

        let expire = || entry.state.expired(self.is_timed).map(|node| self.intern_node(node));
        if let Some(expired) = *entry.after_expiry.get_or_init(expire) {
            let mut next = *state;
            next.nodes[node] = expired;
            visit(Move::Expire { node: node as u8 }, self.prune(next), None);
        }

        if state.crashes > 0 {
            let keep = self.bounds.keep;
            // An untimed model has no ticks, so a quarantine would never end.
            let quarantine_ticks = if self.is_timed { self.bounds.quarantine_ticks } else { 0 };
            let crash = || self.intern_node(entry.state.crashed(keep, quarantine_ticks));

            let mut next = *state;
            next.crashes -= 1;
            next.nodes[node] = *entry.after_crash.get_or_init(crash);
            cache.coverage.insert(Situation::NodeCrashed);
            visit(Move::Crash { node: node as u8 }, self.prune(next), None);
        }
    }

    /// Returns the distinct steps that a client can take by itself.
    pub(crate) fn steps<'a>(&'a self, entry: &'a ClientEntry<M>) -> &'a [Step] {
        entry.steps.get_or_init(|| {
            let mut steps: Vec<Step> = Vec::new();
            for Transition { action, next, effects } in entry.state.steps(&self.setup) {
                let step = Step { action, next: self.intern_client(next), effects };

                // Different orders of replies often have the same result.
                let is_same =
                    |known: &Step| known.next == step.next && known.effects == step.effects;
                if !steps.iter().any(is_same) {
                    steps.push(step);
                }
            }
            steps.into()
        })
    }

    /// Visits each way in which a node can carry out `request`.
    fn visit_request(
        &self,
        state: &State,
        client: usize,
        request: &Request,
        cache: &mut Cache,
        visit: &mut impl FnMut(Move, State, Option<Invariant>),
    ) {
        let node_id = state.nodes[usize::from(request.node)];
        let last_waiter = if self.bounds.queues { MAX_WAITERS } else { NO_WAITER };

        // A release notifies queued clients until one is subscribed, and reserves the key for it.
        // The model does not track subscriptions, so it tries each of them, and none.
        for waiter in NO_WAITER..=last_waiter {
            let key = ExecutionKey { node_id, op_id: request.op_id, waiter };
            let Some(execution) = self.execute(key, cache) else { break };

            if waiter != NO_WAITER {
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
        visit: &mut impl FnMut(Move, State, Option<Invariant>),
    ) {
        let client_id = state.clients[client];
        let error_id = self.replies.intern(Reply::Unknown, || Reply::Unknown);

        for delivery in DELIVERIES {
            let Some(mut next) = spend_fault(*state, delivery) else { continue };
            if matches!(delivery, Delivery::RequestTwice | Delivery::ReplyTwice) {
                cache.coverage.insert(Situation::Duplicated);
            }

            let has_reached_node = delivery != Delivery::ErrorWhilePending;
            if has_reached_node {
                next.nodes[usize::from(request.node)] = execution.next_node_id;
            }

            let reply_id = if has_reached_node { execution.reply_id } else { error_id };
            let key = AnswerKey { client_id, message_index: request.index, reply_id, delivery };
            next.clients[client] = self.answer(key, cache);

            let step = Move::Execute {
                client: client as u8,
                index: request.index,
                delivery,
                waiter: execution.waiter,
            };
            visit(step, self.prune(next), None);
        }
    }

    /// Executes a request. Returns `None` if it notifies fewer than `key.waiter` waiters.
    fn execute(&self, key: ExecutionKey, cache: &mut Cache) -> Option<Execution> {
        *cache.executions.entry(key).or_insert_with(|| {
            let node = &self.node(key.node_id).state;
            let (next, reply) = node.apply(self.ops.get(key.op_id), key.waiter)?;
            Some(Execution {
                waiter: key.waiter,
                next_node_id: self.intern_node(next),
                reply_id: self.replies.intern(reply, || reply),
            })
        })
    }

    /// Puts a reply on its way to a client, and returns the id of the client's next state.
    fn answer(&self, key: AnswerKey, cache: &mut Cache) -> u32 {
        *cache.answers.entry(key).or_insert_with(|| {
            let reply = *self.replies.get(key.reply_id);
            let client = &self.client(key.client_id).state;
            let next =
                client.with_reply(&self.setup, key.message_index.into(), reply, key.delivery);
            self.intern_client(next)
        })
    }

    /// Returns the state one tick later, and the first invariant that a timer violates, if any.
    fn after_tick(&self, state: &State, cache: &mut Cache) -> (State, Option<Invariant>) {
        let mut next = *state;
        for node in 0..self.bounds.nodes {
            let entry = self.node(state.nodes[node]);
            next.nodes[node] =
                *entry.after_tick.get_or_init(|| self.intern_node(entry.state.tick()));
        }

        let mut violated = None;
        for client in 0..self.bounds.clients {
            let entry = self.client(state.clients[client]);
            let (id, effects) = entry.after_tick.get_or_init(|| {
                let (client_state, effects) = entry.state.tick(&self.setup);
                (self.intern_client(client_state), effects)
            });
            next.clients[client] = *id;
            violated = violated.or(self.check_effects(&mut next, client, effects, cache));
        }

        (next, violated)
    }

    /// Drops requests that can no longer have an effect, so that they do not multiply the states.
    fn prune(&self, mut state: State) -> State {
        for client in 0..self.bounds.clients {
            for node in self.client(state.clients[client]).prunable_nodes {
                let node = node.index();
                if may_change_node(client, self.node(state.nodes[node])) {
                    continue;
                }

                let entry = self.client(state.clients[client]);
                state.clients[client] = *entry.after_pruning[node].get_or_init(|| {
                    self.intern_client(entry.state.without_one_way_requests(&self.setup, node))
                });
            }
        }
        state
    }
}

/// Counts the fault of `delivery` against those that `state` has left. Returns `None` if none is
/// left.
fn spend_fault(mut state: State, delivery: Delivery) -> Option<State> {
    let faults_left = match delivery {
        Delivery::Once => return Some(state),
        Delivery::RequestTwice => &mut state.requests_twice,
        Delivery::ReplyTwice => &mut state.replies_twice,
        Delivery::ErrorWhilePending => &mut state.unknowns,
    };
    *faults_left = faults_left.checked_sub(1)?;
    Some(state)
}

/// Whether a request of `client` other than an acquire may change the node.
fn may_change_node<C: ModelNode>(client: usize, node: &NodeEntry<C>) -> bool {
    let may_have_key = node
        .owner
        .is_some_and(|owner| owner.is_shared() || usize::from(client_of(&owner)) == client);
    // With waiters, even a release that deletes nothing can reserve the key.
    may_have_key || node.state.has_waiters()
}
