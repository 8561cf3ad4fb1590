//! Checks that the fences of a simulated run are unique and in order (invariants I3 to I5).
//!
//! A *fence* is a number that grows with each grant, so that the protected resource can reject a
//! former holder. Each node stores the largest one that it has seen. Readers, whose tokens are
//! *shared*, may have the same fence.
//!
//! `judge` has the comparisons. This file decides which earlier grants a new one is compared with.
//! Normally these are all of them. But some runs let nodes lose their fences, and such a node
//! starts again from its wall clock. An acquire then only has to exceed grants that are old enough:
//!
//! ```text
//!                    cutoff                       slowest node's clock
//! --- grants count ----|--- `CLOCK_ORDER_GAP_MS` ---| the acquire begins
//! ```
//!
//! To be on the safe side, a grant is dated by the latest time that any node's clock has shown.

use std::time::Duration;

use redlatch_core::{Fence, Lease, Token};

use crate::check::{Checker, Invariant, Nodes, Situation};
use crate::clock::TrueTime;
use crate::history::TokenName;
use crate::judge::Grant;
use crate::plan::CLOCK_ORDER_GAP_MS;

/// A cutoff that lets all earlier grants count.
const END_OF_TIME: Duration = Duration::MAX;

impl Checker {
    /// Records the *floor* of an acquire that begins now: the fence that it must exceed (I4).
    pub(super) fn note_floor(&mut self, nodes: &impl Nodes, client: usize, now: TrueTime) {
        let cutoff = if self.are_fences_ordered {
            END_OF_TIME
        } else {
            let slowest_clock = wall_clocks(nodes, now).min().unwrap_or(0);
            Duration::from_millis(slowest_clock.saturating_sub(CLOCK_ORDER_GAP_MS))
        };

        let view = &mut self.clients[client];
        view.floor = self.fences[view.resource].largest_before(cutoff);
    }

    /// Notes the time on the nodes' clocks, before one of them changes or after a grant.
    pub(crate) fn note_node_clocks(&mut self, nodes: &impl Nodes, now: TrueTime) {
        let latest = wall_clocks(nodes, now).max().unwrap_or(0);
        self.latest_node_clock_ms = self.latest_node_clock_ms.max(latest);
    }

    /// Handles a node's clock being set back. If nodes can lose their numbers, the fences of
    /// pending acquires no longer have a guaranteed order.
    pub(crate) fn node_clock_goes_back(&mut self) {
        if !self.are_fences_ordered {
            for view in &mut self.clients {
                view.floor = None;
            }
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
        let at = Duration::from_millis(self.latest_node_clock_ms);
        let grant = Grant { at, client, fence, is_shared: lease.token.is_shared() };

        // The checker keeps only the first violation, so the order of these checks matters.
        let must_be_ordered = self.must_be_ordered(&lease.token, now);
        if must_be_ordered {
            let duplicate = self.fences[resource].judge_unique(&grant);
            self.report(now, client, duplicate);
        }
        if grant.is_shared {
            self.check_readers_share_fence(nodes, client, now, fence);
        }
        if must_be_ordered {
            self.check_order(now, &grant);
        }

        self.fences[resource].insert(grant);
        self.check_fence_is_stored(nodes, client, now, lease);
    }

    /// Checks that the fence exceeds those before its acquire (I4), and before its grant (I5).
    fn check_order(&mut self, now: TrueTime, grant: &Grant) {
        let view = &self.clients[grant.client];
        let fences = &self.fences[view.resource];
        let below_floor = fences.judge_order(grant, view.floor);
        // No cutoff is needed: I5 is not checked in runs whose nodes can lose the order of fences.
        let overtaken = fences.judge_holder(grant, END_OF_TIME);

        if overtaken.is_some() {
            self.cover(Situation::FenceOvertaken);
        }
        self.report(now, grant.client, below_floor);
        self.report(now, grant.client, overtaken);
    }

    /// Whether the fence of `token` has to exceed those of earlier writers. For a reader, that is
    /// only guaranteed while no node can vote with an outdated fence number. A writer needs no
    /// exemption here, because its floor already allows for lost fences.
    fn must_be_ordered(&self, token: &Token, now: TrueTime) -> bool {
        let is_writer = !token.is_shared();
        if is_writer {
            return true;
        }

        let may_have_stale_node = self.stale_votes_from.is_some_and(|from| now >= from);
        self.are_fences_ordered && !may_have_stale_node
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
}

/// Returns the time on each node's wall clock, in milliseconds.
fn wall_clocks(nodes: &impl Nodes, now: TrueTime) -> impl Iterator<Item = u64> {
    (0..nodes.count()).map(move |node| nodes.wall(node, now))
}
