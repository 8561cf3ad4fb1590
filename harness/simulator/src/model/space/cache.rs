//! Computes what a step does to one client or one node, and remembers the result.
//!
//! Clients, nodes, operations and replies are interned, so they appear as ids here. A result that
//! depends on one client or node alone is kept in the *entry* to which its id resolves. One that
//! also depends on a request or a reply is kept in each thread's `Cache`.

use rustc_hash::FxHashMap;

use super::{ClientEntry, ClientStateId, InternedAction, NodeEntry, NodeStateId, Space};
use crate::check::Coverage;
use crate::model::client::{ActionResult, Delivery, Effects};
use crate::model::node::Subscriber;
use crate::system::{ModelClient, ModelNode};

/// One thread's cache of the results of requests, and the situations that the thread has reached.
#[derive(Debug, Default)]
pub(crate) struct Cache {
    executions: FxHashMap<ExecutionKey, Option<Execution>>,
    /// The id of the client's next state.
    answers: FxHashMap<AnswerKey, ClientStateId>,
    pub(crate) coverage: Coverage,
}

/// Everything on which the execution of a request depends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct ExecutionKey {
    pub(super) node_state: NodeStateId,
    pub(super) op_id: u32,
    pub(super) subscriber: Subscriber,
}

/// The result of a request on its node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Execution {
    pub(super) subscriber: Subscriber,
    pub(super) next_node_state: NodeStateId,
    pub(super) reply_id: u32,
}

/// Everything on which a client's state depends once its request is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct AnswerKey {
    pub(super) client_state: ClientStateId,
    pub(super) message_index: u8,
    pub(super) reply_id: u32,
    pub(super) delivery: Delivery,
}

impl<Client: ModelClient, Node: ModelNode> Space<Client, Node> {
    /// Returns the actions that a client can take, one for each distinct result.
    pub(crate) fn actions<'a>(&'a self, entry: &'a ClientEntry<Client>) -> &'a [InternedAction] {
        entry.actions.get_or_init(|| {
            let mut actions: Vec<InternedAction> = Vec::new();
            for ActionResult { action, next, effects } in entry.state.actions(&self.setup) {
                let next = self.intern_client(next);

                // Different orders of replies often have the same result.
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
    pub(super) fn execute(&self, key: ExecutionKey, cache: &mut Cache) -> Option<Execution> {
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

    /// Puts a reply on its way to a client, and returns the id of the client's next state.
    pub(super) fn answer(&self, key: AnswerKey, cache: &mut Cache) -> ClientStateId {
        *cache.answers.entry(key).or_insert_with(|| {
            let reply = *self.replies.get(key.reply_id);
            let client = &self.client(key.client_state).state;
            let next =
                client.with_reply(&self.setup, key.message_index.into(), reply, key.delivery);
            self.intern_client(next)
        })
    }

    pub(super) fn client_after_tick(&self, id: ClientStateId) -> &(ClientStateId, Effects) {
        let entry = self.client(id);
        entry.after_tick.get_or_init(|| {
            let (next, effects) = entry.state.tick(&self.setup);
            (self.intern_client(next), effects)
        })
    }

    /// Returns the client without its prunable requests to `node`.
    pub(super) fn client_after_pruning(&self, id: ClientStateId, node: usize) -> ClientStateId {
        let entry = self.client(id);
        let prune = || self.intern_client(entry.state.pruned(&self.setup, node));
        *entry.after_pruning[node].get_or_init(prune)
    }

    pub(super) fn node_after_tick(&self, entry: &NodeEntry<Node>) -> NodeStateId {
        *entry.after_tick.get_or_init(|| self.intern_node(entry.state.tick()))
    }

    /// Returns `None` if the node has no key that may expire now.
    pub(super) fn node_after_expiry(&self, entry: &NodeEntry<Node>) -> Option<NodeStateId> {
        let expire = || entry.state.expired(self.is_timed).map(|next| self.intern_node(next));
        *entry.after_expiry.get_or_init(expire)
    }

    pub(super) fn node_after_crash(&self, entry: &NodeEntry<Node>) -> NodeStateId {
        *entry.after_crash.get_or_init(|| {
            // An untimed model has no ticks, so a quarantine would never end.
            let quarantine_ticks = if self.is_timed { self.bounds.quarantine_ticks } else { 0 };
            self.intern_node(entry.state.crashed(self.bounds.keep, quarantine_ticks))
        })
    }
}
