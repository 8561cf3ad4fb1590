//! Checks that the nodes of a simulated run remember each holder's fence (invariant I6).
//!
//! A *fence* is a number that grows with each grant. Each node stores the largest one that it has
//! seen, and is a *witness* of all fences up to that. If a holder has a majority of witnesses, the
//! next holder's majority includes one of them, and so leads to a larger fence.

use redlatch_core::Token;

use crate::check::limits::Limits;
use crate::check::{Checker, ClientView, Invariant, Nodes};
use crate::clock::TrueTime;
use crate::history::TokenName;

impl Checker {
    /// Checks that a majority of nodes has a number as large as a newly granted `fence` (I6).
    pub(super) fn check_fence_is_stored(
        &mut self,
        nodes: &impl Nodes,
        client: usize,
        now: TrueTime,
        token: &Token,
        fence: u64,
    ) {
        let view = &self.clients[client];
        let Limits { nodes: count, majority, .. } = view.limits;
        let token = TokenName::of(token);

        let witnesses = count_witnesses(view, fence, nodes);
        if witnesses < majority {
            self.violate(Invariant::FenceWitness, now, Some(client), || {
                format!(
                    "c{client} was granted {token} with fence {fence}, but only {witnesses} of \
                     {count} nodes have a number as large"
                )
            });
        }
    }

    /// Checks that each holder still has a majority of witnesses after a node's number fell (I6).
    pub(crate) fn check_fence_fall(&mut self, nodes: &impl Nodes, resource: usize, now: TrueTime) {
        for client in 0..self.clients.len() {
            let view = &self.clients[client];
            let Some(belief) = view.valid_belief(resource, now) else { continue };
            let Some(fence) = belief.fence else { continue };

            if count_witnesses(view, fence, nodes) < view.limits.majority {
                self.violate(Invariant::FenceWitness, now, Some(client), || {
                    format!("a number fell below fence {fence}, which c{client} holds")
                });
            }
        }
    }
}

/// Counts the client's nodes whose number is at least `fence`.
fn count_witnesses(view: &ClientView, fence: u64, nodes: &impl Nodes) -> usize {
    (0..view.limits.nodes).filter(|&node| nodes.fence(node, view.resource) >= fence).count()
}
