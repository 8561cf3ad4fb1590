//! Checks that the fences of a simulated run are unique and in order (invariants I3 to I5).
//!
//! A *fence* is a number that grows with each grant, so that the protected resource can reject a
//! former holder. Each node stores the largest one that it has seen. Readers, whose tokens are
//! *shared*, may have the same fence.
//!
//! A new fence has to:
//!
//! - differ from all earlier ones (I3);
//! - exceed its *floor*, the largest fence that was granted before its acquire began (I4);
//! - exceed the fences that were granted during its acquire, too (I5).
//!
//! `judge` makes these comparisons. This file relaxes them for runs in which nodes lose data.

use std::time::Duration;

use redlatch_core::{Fence, Lease, Token};

use crate::check::{Checker, Invariant, Nodes, Situation};
use crate::clock::{MICROSECOND, TrueTime};
use crate::history::TokenName;
use crate::judge::Grant;
use crate::plan::{CLOCK_ORDER_GAP_MS, Plan};

/// A time after all grants.
const END_OF_TIME: Duration = Duration::MAX;

/// How much order of fences the lock can guarantee, given the faults of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FenceGuarantee {
    /// All fences are in order.
    Full,
    /// A node goes back to older data at this time. From then on, only writers are in order.
    UntilRollback(TrueTime),
    /// A node may lose its fence, and start again from its wall clock. Only writers are in order,
    /// and only if they are more than `CLOCK_ORDER_GAP_MS` apart.
    ClocksOnly,
}

impl FenceGuarantee {
    pub(super) fn of(plan: &Plan) -> Self {
        if !plan.keeps_fences() {
            return Self::ClocksOnly;
        }
        match plan.first_unguarded_rollback_us() {
            Some(us) => Self::UntilRollback(us.saturating_mul(MICROSECOND)),
            None => Self::Full,
        }
    }

    fn classify(self, token: &Token, now: TrueTime) -> Holder {
        if !token.is_shared() {
            return Holder::Writer;
        }
        match self {
            Self::Full => Holder::Reader,
            Self::UntilRollback(at) if now < at => Holder::Reader,
            Self::UntilRollback(_) | Self::ClocksOnly => Holder::ExemptReader,
        }
    }
}

/// The kind of a holder, which decides the rules for its fence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Holder {
    Writer,
    Reader,
    /// A reader that may have learnt an outdated fence from a node that lost data.
    ExemptReader,
}

impl Checker {
    /// Records the floor of an acquire that begins now.
    pub(super) fn note_floor(&mut self, nodes: &impl Nodes, client: usize, now: TrueTime) {
        let view = &mut self.clients[client];
        let fences = &self.fences[view.resource];

        view.floor = match self.fence_guarantee {
            FenceGuarantee::Full | FenceGuarantee::UntilRollback(_) => {
                fences.largest_before(END_OF_TIME)
            }
            // A grant only counts once the clocks of all nodes are well past it.
            FenceGuarantee::ClocksOnly => {
                let slowest_clock_ms = wall_clocks(nodes, now).min().unwrap_or(0);
                let long_ago_ms = slowest_clock_ms.saturating_sub(CLOCK_ORDER_GAP_MS);
                fences.largest_before(Duration::from_millis(long_ago_ms))
            }
        };
    }

    /// Notes the time on the nodes' clocks, before one of them changes or after a grant.
    pub(crate) fn note_node_clocks(&mut self, nodes: &impl Nodes, now: TrueTime) {
        let latest = wall_clocks(nodes, now).max().unwrap_or(0);
        self.latest_node_clock_ms = self.latest_node_clock_ms.max(latest);
    }

    /// Drops the floors that rely on the nodes' clocks, because one of those is set back.
    pub(crate) fn node_clock_goes_back(&mut self) {
        if self.fence_guarantee == FenceGuarantee::ClocksOnly {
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

        // The fence may come from any node's clock, so date the grant by the latest of them.
        self.note_node_clocks(nodes, now);
        let at = Duration::from_millis(self.latest_node_clock_ms);
        let grant = Grant { at, client, fence, is_shared: lease.token.is_shared() };

        // The checker keeps only the first violation, so the order of these checks matters.
        match self.fence_guarantee.classify(&lease.token, now) {
            Holder::Writer => {
                self.check_unique(now, &grant);
                self.check_order(now, &grant);
            }
            Holder::Reader => {
                self.check_unique(now, &grant);
                self.check_readers_share_fence(nodes, client, now, fence);
                self.check_order(now, &grant);
            }
            Holder::ExemptReader => self.check_readers_share_fence(nodes, client, now, fence),
        }

        let resource = self.resource_of(client);
        self.fences[resource].insert(grant);
        self.check_fence_is_stored(nodes, client, now, &lease.token, fence);
    }

    /// Checks that the fence is new (I3).
    fn check_unique(&mut self, now: TrueTime, grant: &Grant) {
        let duplicate = self.fences[self.resource_of(grant.client)].judge_unique(grant);
        self.report(now, grant.client, duplicate);
    }

    /// Checks that the fence exceeds its floor (I4), and those of all rivals so far (I5).
    fn check_order(&mut self, now: TrueTime, grant: &Grant) {
        let view = &self.clients[grant.client];
        let fences = &self.fences[view.resource];
        let below_floor = fences.judge_order(grant, view.floor);
        // Recent grants count too, because I5 is never reported under `ClocksOnly`.
        let overtaken = fences.judge_holder(grant, END_OF_TIME);

        if overtaken.is_some() {
            self.cover(Situation::FenceOvertaken);
        }
        self.report(now, grant.client, below_floor);
        self.report(now, grant.client, overtaken);
    }

    /// Checks that no lease is extended after a rival was granted a larger fence (I5).
    pub(crate) fn check_extended(&mut self, client: usize, now: TrueTime) {
        let view = &self.clients[client];
        let Some(belief) = view.belief else { return };
        let Some(fence) = belief.fence else { return };
        if self.fence_guarantee.classify(&belief.token, now) == Holder::ExemptReader {
            return;
        }

        let rival = self.fences[view.resource].largest_rival(belief.token.is_shared(), END_OF_TIME);
        if let Some(rival) = rival
            && rival.fence > fence
        {
            self.violate(Invariant::HoldOrder, now, Some(client), || {
                let token = TokenName::of(&belief.token);
                let largest = rival.fence;
                format!("c{client} extended {token} with fence {fence}, but {largest} was granted")
            });
        }
    }
}

/// Returns the time on each node's wall clock, in milliseconds.
fn wall_clocks(nodes: &impl Nodes, now: TrueTime) -> impl Iterator<Item = u64> {
    (0..nodes.count()).map(move |node| nodes.wall(node, now))
}
