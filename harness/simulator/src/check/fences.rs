//! Checks the fences of a simulated run (invariants I3 to I7).
//!
//! A new fence has to:
//!
//! - differ from all earlier ones (I3);
//! - exceed its floor (I4);
//! - exceed the fences that were granted during its acquire, too (I5).
//!
//! `judge` makes these comparisons, in which readers may have the same fence. This file relaxes
//! them for runs in which nodes lose data.
//!
//! The nodes also have to remember the fence (I6), and it has to protect the resource (I7).

use std::cmp::Ordering;
use std::time::Duration;

use redlatch_core::{Fence, Lease, Token};

use crate::check::attempt::Attempt;
use crate::check::limits::Limits;
use crate::check::operation::Operation;
use crate::check::{Answer, Checker, ClientView, Invariant, Nodes, Situation};
use crate::clock::{MICROSECOND, TrueTime};
use crate::history::{ReplyKind, RequestKind, TokenName};
use crate::judge;
use crate::judge::Grant;
use crate::plan::{CLOCK_ORDER_GAP_MS, Plan, ResourceMode};

/// A time after all grants.
const END_OF_TIME: Duration = Duration::MAX;

/// Which fences the lock can keep in order, given the faults of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FenceGuarantee {
    /// All fences are in order.
    Full,
    /// A node rolls back to older data at this time. From then on, only writers' fences are in
    /// order.
    UntilRollback(TrueTime),
    /// A node may lose its fence number, and derive the next one from its wall clock. Only writers'
    /// fences are in order, and only if their grants are more than `CLOCK_ORDER_GAP_MS` apart.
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
    /// Records the *floor* of an acquire that begins now: the earlier grant whose fence it must
    /// exceed.
    pub(super) fn note_floor(&mut self, nodes: &impl Nodes, client: usize, now: TrueTime) {
        let view = &mut self.clients[client];
        let fences = &self.fences[view.resource];

        view.floor = match self.fence_guarantee {
            FenceGuarantee::Full | FenceGuarantee::UntilRollback(_) => {
                fences.largest_before(END_OF_TIME)
            }
            // Consider only grants that are `CLOCK_ORDER_GAP_MS` in the past on every node's clock.
            // The clocks alone cannot keep the new fence above a more recent grant's fence.
            FenceGuarantee::ClocksOnly => {
                let slowest_clock_ms = wall_clocks(nodes, now).min().unwrap_or(0);
                let long_ago_ms = slowest_clock_ms.saturating_sub(CLOCK_ORDER_GAP_MS);
                fences.largest_before(Duration::from_millis(long_ago_ms))
            }
        };
    }

    /// Records the latest time on any node's clock. Called before a node's clock changes, and after
    /// a grant.
    pub(crate) fn note_node_clocks(&mut self, nodes: &impl Nodes, now: TrueTime) {
        let latest = wall_clocks(nodes, now).max().unwrap_or(0);
        self.latest_node_clock_ms = self.latest_node_clock_ms.max(latest);
    }

    /// Handles a node's clock being set back. Under `ClocksOnly`, only the clocks keep fences in
    /// order, so that node may now return a smaller fence than before. This method therefore clears
    /// each client's `floor`, the earlier fence that its acquire must exceed.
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

    /// Checks that the fence was not granted before, unless both grants went to readers (I3).
    fn check_unique(&mut self, now: TrueTime, grant: &Grant) {
        let duplicate = self.fences[self.resource_of(grant.client)].judge_unique(grant);
        self.report(now, grant.client, duplicate);
    }

    /// Checks that the new fence exceeds the client's `floor`, a fence from before its acquire
    /// began (I4); two readers may have the same fence. Also checks that it exceeds all fences that
    /// rivals were granted so far (I5).
    fn check_order(&mut self, now: TrueTime, grant: &Grant) {
        let view = &self.clients[grant.client];
        let fences = &self.fences[view.resource];
        let below_floor = fences.judge_order(grant, view.floor);
        // Compare with all grants, even those within the last `CLOCK_ORDER_GAP_MS`. Under
        // `ClocksOnly`, such recent grants may be out of order. That causes no false violation: a
        // plan with only this guarantee breaks an assumption of I5, so `report` ignores I5.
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

    // Stored fences (I6). A node is a *witness* of every fence up to the fence number that it
    // stores. If a holder has a majority of witnesses, the next holder's majority includes one of
    // them, so the next holder gets a larger fence.

    /// Checks that a majority of nodes stores a fence number of at least the newly granted `fence`
    /// (I6).
    fn check_fence_is_stored(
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

    /// Checks I6 after a node's fence number has decreased: for each holder, a majority of nodes
    /// must still store a number at least as large as the holder's fence.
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

    // Readers that overlap have the same fence (part of I5). A resource rejects every fence but the
    // largest, so a reader that joined with a larger fence would lock the other readers out.
    //
    // To find the fence of the other readers, a reader waits for all nodes before it seals:
    //
    // attempt begins              half of its time               attempt ends
    // |----- waits for all nodes -----|----- a majority is enough -----|
    //
    // A reader that seals without a reply from some node may miss the other readers' fence. Once
    // that happens, this check is disabled for the reader's resource.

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

    /// Checks that a new reader's `fence` equals the fence of each current reader. It may exceed
    /// the fence of a reader that has lost a key.
    fn check_readers_share_fence(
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
            // This skips the new reader itself: its lease has not been recorded as a belief yet.
            let belief = view.valid_belief(resource, now);
            let Some(reader) = belief.filter(|belief| belief.token.is_shared()) else { continue };
            // Treat a missing fence as 0, which is smaller than any real fence.
            let theirs = reader.fence.unwrap_or(0);

            let is_allowed = match fence.cmp(&theirs) {
                Ordering::Equal => true,
                Ordering::Less => false,
                // Allow a larger fence if the other reader has lost its key on some node. A
                // writer's failed attempt can raise that node's fence number. Too few nodes may
                // then be left to report the old fence to the new reader.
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

    // The resource (I7). A holder sends its fence with each read and write. It *loses an update* if
    // it overwrites a value that it has not read.

    /// Checks the resource's decision on an access (I7).
    pub(crate) fn check_access(&mut self, now: TrueTime, access: &Accessed) {
        let Accessed { client, resource, token, fence, accepted, is_write, lost_update } = *access;
        if !accepted {
            self.cover(Situation::OldFenceRejected);
            return;
        }

        // A lost update is a violation only if the resource checks fences on both reads and writes.
        // Otherwise it is expected.
        if lost_update && self.resource_mode == ResourceMode::FencedReadsAndWrites {
            self.report(now, client, [judge::lost_update(resource, client, Some(fence))]);
        } else if lost_update {
            self.cover(Situation::LostUpdate);
        }

        // Readers, whose tokens are shared, may have the same fence, so only writers are checked.
        let is_fenced = self.resource_mode.checks_fence(is_write);
        if is_fenced && !token.is_shared() {
            self.check_accepted_fence(now, access);
        }
    }

    /// Checks that a resource never accepts a smaller fence than before, or the same fence from two
    /// writers.
    fn check_accepted_fence(&mut self, now: TrueTime, access: &Accessed) {
        let Accessed { client, resource, token, fence, .. } = *access;

        match self.highest_accepted[resource] {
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
            Some(_) | None => {
                self.highest_accepted[resource] = Some(AcceptedFence { fence, token })
            }
        }
    }
}

/// Returns the time on each node's wall clock, in milliseconds.
fn wall_clocks(nodes: &impl Nodes, now: TrueTime) -> impl Iterator<Item = u64> {
    (0..nodes.count()).map(move |node| nodes.wall(node, now))
}

/// Counts the client's nodes whose fence number is at least `fence`.
fn count_witnesses(view: &ClientView, fence: u64, nodes: &impl Nodes) -> usize {
    (0..view.limits.nodes).filter(|&node| nodes.fence(node, view.resource) >= fence).count()
}

impl ClientView {
    /// Returns until when a reader waits for all nodes to accept, if its attempt begins at
    /// `client_time`. It waits for half of the time that the attempt may take.
    pub(super) fn end_of_wait_for_all_nodes(&self, client_time: u64) -> u64 {
        let Limits { node_timeout, validity, max_wait, .. } = self.limits;

        // Use 0 if the acquire ended before this request was sent. No grant follows, so the value
        // does not matter.
        let began = if let Operation::Acquiring { began, .. } = self.operation { began } else { 0 };
        let until_acquire_ends = began.saturating_add(max_wait).saturating_sub(client_time);

        let time_for_attempt = node_timeout.min(validity).min(until_acquire_ends);
        client_time + time_for_attempt / 2
    }

    /// Returns `true` if any node has lost the key of this client's `token`.
    fn has_lost_a_key(&self, token: &Token, nodes: &impl Nodes, now: TrueTime) -> bool {
        (0..nodes.count()).any(|node| {
            let has_key_now = nodes.has(node, self.resource, now, token);
            self.attempt.promises.has_lost_key(node, has_key_now)
        })
    }
}

impl Attempt {
    /// Sets `awaits_all_nodes_until` to `client_time` if `answer` shows that a node has not
    /// accepted this attempt. A reader then has no reason to keep waiting for all nodes.
    pub(super) fn note_reply(&mut self, client_time: u64, answer: &Answer) {
        let is_of_this_attempt =
            answer.asked == RequestKind::Acquire && self.token == Some(answer.token);
        if is_of_this_attempt && answer.answered != ReplyKind::Accepted {
            self.awaits_all_nodes_until = client_time;
        }
    }
}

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
