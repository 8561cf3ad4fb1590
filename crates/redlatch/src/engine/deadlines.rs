//! Tracks the nodes from which a lock still awaits a reply.

use std::sync::Arc;

use redlatch_core::{Instant, NodeId};

use super::request::Requests;
use super::status::LockSession;
use crate::node::Node;

pub(super) struct ReplyDeadlines {
    /// For each node, when the lock expects a reply. The first command to the node sets the
    /// deadline. Any result from the node, or the timeout, resets it to `None`.
    due: Vec<Option<Instant>>,
}

impl ReplyDeadlines {
    pub(super) fn new(nodes: usize) -> Self {
        Self { due: vec![None; nodes] }
    }

    pub(super) fn expect(&mut self, node: NodeId, deadline: Instant) {
        if let Some(due) = self.due.get_mut(node.index()) {
            due.get_or_insert(deadline);
        }
    }

    pub(super) fn note_outcome(&mut self, node: NodeId) {
        if let Some(due) = self.due.get_mut(node.index()) {
            *due = None;
        }
    }

    pub(super) fn earliest(&self) -> Option<Instant> {
        self.due.iter().flatten().min().copied()
    }

    /// Marks the nodes that have missed their deadlines as unresponsive, unless they are only busy.
    pub(super) fn handle_timeout(
        &mut self,
        now: Instant,
        nodes: &[Arc<Node>],
        requests: &Requests,
        session: &LockSession,
    ) {
        for (index, (node, due)) in nodes.iter().zip(&mut self.due).enumerate() {
            if due.is_none_or(|at| now < at) {
                continue;
            }

            *due = NodeId::new(index).and_then(|id| session.responsive_until(id));
            // Ignore the timeout if the commands were sent on a connection that has since been
            // replaced. `note_timeout` would probe the new connection, although that one works.
            if due.is_none() && !requests.are_all_on_replaced_connections(index) {
                node.note_timeout();
            }
        }
    }

    /// Returns `true` if the lock awaits a reply from at least half of the nodes.
    ///
    /// Unresponsive nodes do not count. Otherwise an outage would look like load, and delay
    /// renewals and releases.
    pub(super) fn is_load(&self, nodes: &[Arc<Node>]) -> bool {
        let with_pending =
            nodes.iter().zip(&self.due).filter(|(it, due)| due.is_some() && !it.is_unresponsive());
        2 * with_pending.count() >= self.due.len()
    }
}
