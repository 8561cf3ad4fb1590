//! Checks that simulated readers that overlap have the same fence (part of invariant I5).
//!
//! *Readers* hold a lock together; their tokens are *shared*. A *fence* is a number that grows with
//! each grant, and a resource rejects all but the largest. So a reader that joined with a larger
//! fence would lock the other readers out.
//!
//! If the nodes answer a reader with different fences, it *seals* one: it raises the nodes to that
//! fence in a second round. To find the fence of the other readers, it first waits for all nodes:
//!
//! ```text
//! attempt begins              half of its time               attempt ends
//! |----- waits for all nodes -----|----- a majority is enough -----|
//! ```
//!
//! A reader that seals without some node may miss that fence, so this check then ends for its
//! resource. `client_time` is in nanoseconds on the client's clock.

use std::cmp::Ordering;

use redlatch_core::Token;

use crate::check::attempt::Attempt;
use crate::check::limits::Limits;
use crate::check::operation::Operation;
use crate::check::{Answer, Checker, ClientView, Invariant, Nodes};
use crate::clock::TrueTime;
use crate::history::{Answered, Asked};

impl Checker {
    /// Records that the client sends a seal. If a reader has stopped waiting for all nodes by then,
    /// the readers of its resource may have different fences for the rest of the run.
    pub(super) fn observe_seal(&mut self, client: usize, client_time: u64, token: &Token) {
        let view = &mut self.clients[client];
        view.attempt.has_sealed = true;

        let may_miss_a_node = client_time >= view.attempt.awaits_all_nodes_until;
        if token.is_shared() && may_miss_a_node {
            self.expects_equal_reader_fences[view.resource] = false;
        }
    }

    /// Checks that the `fence` of a new reader is that of all current readers.
    pub(super) fn check_readers_share_fence(
        &mut self,
        nodes: &impl Nodes,
        client: usize,
        now: TrueTime,
        fence: u64,
    ) {
        let resource = self.clients[client].resource;
        if !self.expects_equal_reader_fences[resource] {
            return;
        }

        for (other, view) in self.clients.iter().enumerate() {
            // A belief is the lease on which a client relies. The new reader has none yet.
            let belief = view.valid_belief(resource, now);
            let Some(reader) = belief.filter(|belief| belief.token.is_shared()) else { continue };
            // Fences begin at 1, so a missing one is smaller than all.
            let theirs = reader.fence.unwrap_or(0);

            let is_allowed = match fence.cmp(&theirs) {
                Ordering::Equal => true,
                Ordering::Less => false,
                // Where the other reader has lost its key, a writer's failed attempt can raise the
                // node's fence. Too few nodes may then be left to tell the new reader the old one.
                Ordering::Greater => view.has_lost_a_key(&reader.token, nodes, now),
            };
            if !is_allowed {
                self.violate(Invariant::HoldOrder, now, Some(client), || {
                    format!("c{client} reads with fence {fence} while c{other} reads with {theirs}")
                });
                return;
            }
        }
    }
}

impl ClientView {
    /// Returns until when an attempt that begins at `client_time` waits for all nodes.
    pub(super) fn end_of_wait_for_all_nodes(&self, client_time: u64) -> u64 {
        let Limits { node_timeout, validity, max_wait, .. } = self.limits;

        // A request can leave after its acquire has ended. No grant follows, so any start will do.
        let began = if let Operation::Acquiring { began, .. } = self.operation { began } else { 0 };
        let until_acquire_ends = began.saturating_add(max_wait).saturating_sub(client_time);

        let time_for_attempt = node_timeout.min(validity).min(until_acquire_ends);
        client_time + time_for_attempt / 2
    }

    /// Whether any node has lost the key of this client's `token`.
    fn has_lost_a_key(&self, token: &Token, nodes: &impl Nodes, now: TrueTime) -> bool {
        (0..nodes.count()).any(|node| {
            let has_key_now = nodes.has(node, self.resource, now, token);
            self.attempt.promises.has_lost_key(node, has_key_now)
        })
    }
}

impl Attempt {
    /// Ends the wait for all nodes if `answer` shows that one of them has not accepted the attempt.
    pub(super) fn note_answer(&mut self, client_time: u64, answer: &Answer) {
        let is_of_this_attempt = answer.asked == Asked::Acquire && self.token == Some(answer.token);
        if is_of_this_attempt && answer.answered != Answered::Accepted {
            self.awaits_all_nodes_until = client_time;
        }
    }
}
