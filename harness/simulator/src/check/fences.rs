//! Checks the fences of a simulated run (invariants I3 to I7).
//!
//! A *fence* is a number that grows with each grant, so that the protected resource can reject a
//! former holder. Each node stores the largest one that it has seen, and is a *witness* of all
//! fences up to that. Readers, whose tokens are *shared*, may have the same fence.
//!
//! `judge` has the rules that also apply to real servers. This file decides when they apply, and
//! adds those that need to look inside the nodes or the resource.

use std::time::Duration;

use redlatch_core::{Fence, Lease, Token};

use crate::check::limits::Limits;
use crate::check::{Checker, ClientView, Invariant, Nodes, Situation, fence_of};
use crate::clock::TrueTime;
use crate::history::TokenName;
use crate::judge::{self, Grant};
use crate::plan::{CLOCK_ORDER_GAP_MS, ResourceMode};

/// A cutoff that lets all earlier grants count.
const END_OF_TIME: Duration = Duration::MAX;

/// A worker's read or write, and whether the resource accepted it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Accessed {
    pub(crate) client: usize,
    pub(crate) resource: usize,
    pub(crate) token: Token,
    pub(crate) fence: u64,
    pub(crate) accepted: bool,
    pub(crate) is_write: bool,
    /// Whether this is a write that overwrote a value that the client had not read.
    pub(crate) lost_update: bool,
}

/// A fence that a resource has accepted, and the token of the lease that it came from.
#[derive(Clone, Copy, Debug)]
pub(super) struct AcceptedFence {
    fence: u64,
    token: Token,
}

impl Checker {
    /// Records the *floor* of an acquire that begins now: the fence that it must exceed (I4).
    pub(super) fn note_floor(&mut self, nodes: &impl Nodes, client: usize, now: TrueTime) {
        let cutoff = if self.keeps_fences {
            END_OF_TIME
        } else {
            // A node that has lost its number starts again from the clock. So only grants count
            // that lie well in the past, even on the slowest clock.
            let slowest_clock = wall_clocks(nodes, now).min().unwrap_or(0);
            Duration::from_millis(slowest_clock.saturating_sub(CLOCK_ORDER_GAP_MS))
        };

        let view = &mut self.clients[client];
        view.floor = self.fences[view.resource].largest_before(cutoff);
    }

    /// Notes the time on the nodes' clocks, before one of them changes or after a grant.
    pub(crate) fn note_node_clocks(&mut self, nodes: &impl Nodes, now: TrueTime) {
        let latest = wall_clocks(nodes, now).max().unwrap_or(0);
        self.latest_wall = self.latest_wall.max(latest);
    }

    /// Handles a node's clock being set back. If nodes can lose their numbers, the fences of
    /// pending acquires no longer have a guaranteed order.
    pub(crate) fn node_clock_goes_back(&mut self) {
        if !self.keeps_fences {
            for view in &mut self.clients {
                view.floor = None;
            }
        }
    }

    /// Records a seal: the second round of an attempt, which raises the nodes to one fence.
    pub(super) fn observe_seal(&mut self, client: usize, client_time: u64, token: &Token) {
        let view = &mut self.clients[client];
        view.attempt.has_sealed = true;

        // Other readers may have their fence from a node that this one is missing, so from now on
        // the fences of readers may differ (R19).
        let may_miss_a_node = client_time >= view.attempt.awaits_all_nodes_until;
        if token.is_shared() && may_miss_a_node {
            self.shares_fences[view.resource] = false;
        }
    }

    /// Checks the fence of a new lease (I3 to I6), and records it.
    pub(super) fn check_grant(
        &mut self,
        nodes: &impl Nodes,
        client: usize,
        now: TrueTime,
        lease: &Lease,
    ) {
        let Some(fence) = lease.fence.map(Fence::get) else { return };

        let resource = self.clients[client].resource;
        self.note_node_clocks(nodes, now);
        let at = Duration::from_millis(self.latest_wall);
        let grant = Grant { at, client, fence, is_shared: lease.token.is_shared() };

        let must_be_ordered = self.must_be_ordered(&lease.token, now);
        if must_be_ordered {
            self.report(now, client, self.fences[resource].judge_unique(&grant));
        }
        if grant.is_shared && self.shares_fences[resource] {
            self.check_readers(nodes, client, now, fence);
        }
        if must_be_ordered {
            self.check_order(now, &grant);
        }

        self.fences[resource].insert(grant);
        self.check_witnesses(nodes, client, now, lease);
    }

    /// Checks that the fence exceeds those before its acquire (I4), and before its grant (I5).
    fn check_order(&mut self, now: TrueTime, grant: &Grant) {
        let view = &self.clients[grant.client];
        let fences = &self.fences[view.resource];
        let below_floor = fences.judge_order(grant, view.floor);
        let overtaken = fences.judge_holder(grant, END_OF_TIME);

        if overtaken.is_some() {
            self.cover(Situation::FenceOvertaken);
        }
        self.report(now, grant.client, below_floor);
        self.report(now, grant.client, overtaken);
    }

    /// Checks that a majority of nodes has a number as large as the fence of `lease` (I6).
    fn check_witnesses(&mut self, nodes: &impl Nodes, client: usize, now: TrueTime, lease: &Lease) {
        let view = &self.clients[client];
        let Limits { nodes: count, majority, .. } = view.limits;
        let token = TokenName::of(&lease.token);
        let fence = fence_of(lease);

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

    /// Whether the fence of `token` has to exceed those of earlier writers. For a reader, that is
    /// only guaranteed while no node can vote with an outdated fence number (R19).
    fn must_be_ordered(&self, token: &Token, now: TrueTime) -> bool {
        let has_latest_numbers = self.keeps_fences && self.rollback.is_none_or(|at| now < at);
        !token.is_shared() || has_latest_numbers
    }

    /// Checks that overlapping readers have the same fence (I5). A larger one would make the
    /// resource reject the other readers.
    fn check_readers(&mut self, nodes: &impl Nodes, client: usize, now: TrueTime, fence: u64) {
        let resource = self.clients[client].resource;

        for (other, view) in self.clients.iter().enumerate() {
            let Some(belief) = view.valid_belief(resource, now) else { continue };
            if !belief.token.is_shared() || belief.fence == fence {
                continue;
            }

            // On a node where the other reader's key has expired, a writer's failed attempt can
            // raise the fence number. That reader's fence may then be left on a minority, from
            // which no later reader can learn it.
            if fence > belief.fence && has_lost_a_key(view, &belief.token, nodes, now) {
                continue;
            }

            self.violate(Invariant::HoldOrder, now, Some(client), || {
                let theirs = belief.fence;
                format!("c{client} reads with fence {fence} while c{other} reads with {theirs}")
            });
            return;
        }
    }

    /// Checks that no lease is extended after a rival was granted a larger fence (I5).
    pub(crate) fn check_extended(&mut self, client: usize, now: TrueTime) {
        let view = &self.clients[client];
        let Some(belief) = view.belief else { return };
        let has_fence = belief.fence != 0;

        let rival = self.fences[view.resource].largest_rival(belief.token.is_shared(), END_OF_TIME);
        let largest = rival.map_or(0, |rival| rival.fence);
        let is_overtaken = has_fence && belief.fence < largest;

        if is_overtaken && self.must_be_ordered(&belief.token, now) {
            self.violate(Invariant::HoldOrder, now, Some(client), || {
                let token = TokenName::of(&belief.token);
                let fence = belief.fence;
                format!("c{client} extended {token} with fence {fence}, but {largest} was granted")
            });
        }
    }

    /// Checks that each holder still has a majority of witnesses after a node's number fell (I6).
    pub(crate) fn check_fence_fall(&mut self, nodes: &impl Nodes, resource: usize, now: TrueTime) {
        for client in 0..self.clients.len() {
            let view = &self.clients[client];
            let Some(belief) = view.valid_belief(resource, now) else { continue };
            let fence = belief.fence;

            if count_witnesses(view, fence, nodes) < view.limits.majority {
                self.violate(Invariant::FenceWitness, now, Some(client), || {
                    format!("a number fell below fence {fence}, which c{client} holds")
                });
            }
        }
    }

    /// Checks the resource's decision on an access (I7).
    pub(crate) fn check_access(&mut self, now: TrueTime, access: &Accessed) {
        let Accessed { client, resource, token, fence, accepted, is_write, lost_update } = *access;
        if !accepted {
            self.cover(Situation::OldFenceRejected);
            return;
        }

        // A resource that checks fewer fences is expected to lose updates.
        if lost_update && self.mode == ResourceMode::FencedReadsAndWrites {
            self.report(now, client, [judge::lost_update(resource, client, Some(fence))]);
        } else if lost_update {
            self.cover(Situation::LostUpdate);
        }

        let is_fenced = self.mode.checks_fence(is_write);
        if is_fenced && !token.is_shared() {
            self.check_accepted_fence(now, access);
        }
    }

    /// Checks that the fences that a resource accepts never decrease, and have one writer each.
    fn check_accepted_fence(&mut self, now: TrueTime, access: &Accessed) {
        let Accessed { client, resource, token, fence, .. } = *access;

        match self.accepted[resource] {
            Some(highest) if fence < highest.fence => {
                self.violate(Invariant::Resource, now, Some(client), || {
                    let highest = highest.fence;
                    format!("the resource accepted fence {fence} of c{client} after {highest}")
                });
            }
            Some(highest) if fence == highest.fence && token != highest.token => {
                self.violate(Invariant::Resource, now, Some(client), || {
                    let owner = TokenName::of(&highest.token);
                    let token = TokenName::of(&token);
                    format!("the resource accepted fence {fence} of {owner} and of {token}")
                });
            }
            Some(_) | None => self.accepted[resource] = Some(AcceptedFence { fence, token }),
        }
    }
}

/// Returns the time on each node's wall clock, in milliseconds.
fn wall_clocks(nodes: &impl Nodes, now: TrueTime) -> impl Iterator<Item = u64> {
    (0..nodes.count()).map(move |node| nodes.wall(node, now))
}

/// Counts the client's nodes whose number is at least `fence`.
fn count_witnesses(view: &ClientView, fence: u64, nodes: &impl Nodes) -> usize {
    (0..view.limits.nodes).filter(|&node| nodes.fence(node, view.resource) >= fence).count()
}

/// Whether a node that has accepted `token` does not have it any more.
fn has_lost_a_key(view: &ClientView, token: &Token, nodes: &impl Nodes, now: TrueTime) -> bool {
    let promises = &view.attempt.promises;
    (0..nodes.count()).any(|node| {
        let is_lost_unnoticed =
            promises.has_promised(node) && !nodes.has(node, view.resource, now, token);
        promises.has_withdrawn(node) || is_lost_unnoticed
    })
}
