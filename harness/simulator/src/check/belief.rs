//! Checks that a simulated client is right to rely on its lock (invariants I1, I2 and I8).
//!
//! A *belief* is a lease that a client believes it holds. A majority of nodes has to back each
//! belief until the lease ends. Keys expire at known times, so the checker can look ahead to the
//! end of the lease:
//!
//! ```text
//! now                   too few keys are left                the lease ends
//! |------- backed -------|------- a rival could get the lock -------|
//! ```
//!
//! The end of a lease is `valid_until` on the client's clock, and `ends` on the simulator's.

use std::time::Duration;

use redlatch_core::{Fence, Lease, Token};

use crate::check::{Belief, Checker, Invariant, Nodes, Situation, format_ms};
use crate::clock::TrueTime;
use crate::history::TokenName;
use crate::judge::{Backing, Overlap, describe_backers, is_backed, judge_backers, judge_exclusion};

/// Why `check_backing` is called to check that a majority of nodes still protects a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reason {
    /// A lease was granted or extended, so its backing must last until its new end.
    GrantOrExtension,
    /// The lease became shorter, or a node or a clock changed.
    Change,
}

/// For how long a majority backs a lease, if the nodes get no further commands.
enum Forecast {
    /// Until the lease ends.
    Lasts,
    /// Until this future time, at which the lease is still valid.
    EndsEarly(TrueTime),
    /// No majority backs the lease even now.
    Gone,
}

impl Checker {
    /// Checks a grant, and records that the client now relies on `lease`. If the lease's keys will
    /// expire too early, returns the time at which the caller must call `recheck_backing`.
    pub(crate) fn observe_grant(
        &mut self,
        nodes: &impl Nodes,
        client: usize,
        now: TrueTime,
        lease: &Lease,
        ends: TrueTime,
    ) -> Option<TrueTime> {
        self.check_mutex(client, now, lease, ends);
        self.check_grant(nodes, client, now, lease);

        let valid_until = lease.valid_until.as_nanos();
        let fence = lease.fence.map(Fence::get);
        let belief = Belief { token: lease.token, fence, valid_until, ends };
        self.clients[client].belief = Some(belief);

        self.check_backing(nodes, client, now, Reason::GrantOrExtension)
    }

    /// Records a new end of the client's lease. Returns the time at which the caller must call
    /// `recheck_backing`; `None` if there is no need.
    pub(crate) fn update_lease_end(
        &mut self,
        nodes: &impl Nodes,
        client: usize,
        now: TrueTime,
        valid_until: u64,
        ends: TrueTime,
    ) -> Option<TrueTime> {
        let belief = self.clients[client].belief.as_mut()?;
        let is_extended = valid_until > belief.valid_until;
        belief.valid_until = valid_until;
        belief.ends = ends;

        let reason = if is_extended { Reason::GrantOrExtension } else { Reason::Change };
        self.check_backing(nodes, client, now, reason)
    }

    /// Updates the lease's end in true time after the client's clock has jumped or changed rate.
    pub(crate) fn update_true_lease_end(&mut self, client: usize, ends: TrueTime) {
        if let Some(belief) = &mut self.clients[client].belief {
            belief.ends = ends;
        }
    }

    /// Returns `true` if any client believes that it holds `resource`, even if its lease has
    /// expired unnoticed.
    pub(crate) fn is_believed(&self, resource: usize) -> bool {
        self.clients.iter().any(|view| view.belief.is_some() && view.resource == resource)
    }

    /// Returns `true` if a client currently relies on a lease with this token.
    pub(crate) fn is_relied_on(&self, token: &Token, now: TrueTime) -> bool {
        let mut beliefs = self.clients.iter().filter_map(|view| view.belief.as_ref());
        beliefs.any(|belief| belief.token == *token && now < belief.ends)
    }

    /// Returns `true` if `Witness` or `LeaseSound` is checked. Only these invariants need to know
    /// which nodes keep a lease's key.
    pub(crate) const fn is_backing_checked(&self) -> bool {
        self.checked.contains(Invariant::Witness) || self.checked.contains(Invariant::LeaseSound)
    }

    /// Checks that a majority of nodes *backs* a client's lease. A node backs the lease if it has
    /// the lease's key, or is barred from voting. If that majority will be lost before the lease
    /// ends, returns the time of the loss, at which the caller must check again.
    pub(crate) fn recheck_backing(
        &mut self,
        nodes: &impl Nodes,
        client: usize,
        now: TrueTime,
    ) -> Option<TrueTime> {
        self.check_backing(nodes, client, now, Reason::Change)
    }

    /// Checks that a majority backs the client's lease until it ends. Returns the future time at
    /// which that backing ends too early; `None` if there is no need to check again.
    fn check_backing(
        &mut self,
        nodes: &impl Nodes,
        client: usize,
        now: TrueTime,
        reason: Reason,
    ) -> Option<TrueTime> {
        if !self.is_backing_checked() {
            return None;
        }

        let view = &self.clients[client];
        let resource = view.resource;
        let belief = view.valid_belief(resource, now)?;
        let keys =
            LeaseKeys { nodes, node_count: view.limits.nodes, resource, token: belief.token };

        match (keys.forecast(now, belief.ends), reason) {
            (Forecast::Lasts, _) => None,
            // A rival could take the lock right now (I1).
            (Forecast::Gone, _) => {
                let broken = judge_backers(resource, client, &keys.backing_by_node(now));
                self.report(now, client, broken);
                None
            }
            // Check again at `at`: the client may still give up the lease before then.
            (Forecast::EndsEarly(at), Reason::Change) => Some(at),
            // The lease is too long from the start (I8).
            (Forecast::EndsEarly(at), Reason::GrantOrExtension) => {
                self.violate(Invariant::LeaseSound, now, Some(client), || {
                    let missing = describe_backers(&keys.backing_by_node(at));
                    let name = TokenName::of(&belief.token);
                    let ends = format_ms(belief.ends);
                    let at = format_ms(at);
                    format!(
                        "c{client} was promised {name} until {ends}, but from {at} on {missing}"
                    )
                });
                Some(at)
            }
        }
    }

    /// Checks that a new lease overlaps no other client's, unless both are readers (I2).
    fn check_mutex(&mut self, client: usize, now: TrueTime, lease: &Lease, ends: TrueTime) {
        let resource = self.clients[client].resource;
        // Treat an already expired lease as lasting 1 ns. With a length of zero it could overlap no
        // other lease, and a grant while another client holds the lock would go unnoticed.
        let ends = ends.max(now + 1);

        let mut overlaps = Vec::new();
        for (other, view) in self.clients.iter().enumerate() {
            let Some(belief) = view.valid_belief(resource, now) else { continue };

            let are_readers = belief.token.is_shared() && lease.token.is_shared();
            if !are_readers {
                let duration = Duration::from_nanos(belief.ends.min(ends) - now);
                overlaps.push(Overlap { holder: other, duration });
            }
        }

        // Tolerate no overlap: unlike a real run, a simulated one has exact times.
        let tolerated = Duration::ZERO;
        if let Some(broken) = judge_exclusion(resource, client, overlaps, tolerated) {
            self.cover(Situation::TwoHolders);
            self.report(now, client, [broken]);
        }
    }
}

/// The keys of one lease on its client's nodes, now or in the future.
struct LeaseKeys<'a, N> {
    nodes: &'a N,
    /// The number of nodes that the client uses.
    node_count: usize,
    resource: usize,
    token: Token,
}

impl<N: Nodes> LeaseKeys<'_, N> {
    fn forecast(&self, now: TrueTime, lease_ends: TrueTime) -> Forecast {
        // Check the lease's last moment first. Without new commands, nodes can only stop backing
        // the lease, so a majority at that moment is also a majority at all earlier times.
        let last_moment = lease_ends - 1;
        if self.is_backed_by_majority(last_moment) {
            Forecast::Lasts
        } else if self.is_backed_by_majority(now) {
            Forecast::EndsEarly(first_time(now, last_moment, |at| !self.is_backed_by_majority(at)))
        } else {
            Forecast::Gone
        }
    }

    fn is_backed_by(&self, node: usize, at: TrueTime) -> bool {
        // A node that is barred from voting, as after a restart, also backs the lease: no rival can
        // get its vote.
        self.nodes.has(node, self.resource, at, &self.token) || self.nodes.is_withheld(node, at)
    }

    fn is_backed_by_majority(&self, at: TrueTime) -> bool {
        let backers = (0..self.node_count).filter(|node| self.is_backed_by(*node, at)).count();
        is_backed(backers, self.node_count)
    }

    fn backing_by_node(&self, at: TrueTime) -> Vec<Backing> {
        (0..self.node_count).map(|node| self.backing(node, at)).collect()
    }

    fn backing(&self, node: usize, at: TrueTime) -> Backing {
        if self.is_backed_by(node, at) {
            Backing::Backs
        } else if self.nodes.owner(node, self.resource, at).is_some() {
            Backing::OtherKey
        } else {
            Backing::NoKey
        }
    }
}

/// Returns the first time after `now`, up to `last`, at which `condition` is true. This is a
/// binary search, so once true, the condition must stay true.
pub(crate) fn first_time(
    now: TrueTime,
    last: TrueTime,
    condition: impl Fn(TrueTime) -> bool,
) -> TrueTime {
    let mut before = now;
    let mut after = last;

    while after - before > 1 {
        let middle = before + (after - before) / 2;
        if condition(middle) {
            after = middle;
        } else {
            before = middle;
        }
    }
    after
}
