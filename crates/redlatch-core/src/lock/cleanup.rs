//! Releases a token on the nodes until they confirm it or the keys expire.

use crate::command::{Command, CommandId, Kind, Op, Reply};
use crate::event::Released;
use crate::lease::Token;
use crate::queue::QueuePosition;
use crate::quorum::{MAX_NODES, NodeId, NodeSet, Quorum};
use crate::silence::MAX_PROLONGED;
use crate::time::Instant;

/// Releases the token of a finished attempt or lease on every node that may have it (R4). Retries
/// nodes without a usable reply, with exponential backoff, until all keys have expired (R12).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Cleanup {
    token: Token,
    /// The number of the latest round.
    round: u32,
    /// When the latest round's commands were sent.
    sent: Instant,
    /// 0 while the cleanup is withheld.
    rounds_sent: u32,
    /// Nodes that may still have the token in their key.
    unreleased: NodeSet,
    /// For each node, the first round whose replies count. `reopen` and `start_over` raise it, so
    /// that a reply to an earlier release cannot mark the node as released.
    counts_since: [u32; MAX_NODES],
    unsent: NodeSet,
    /// Nodes whose last release got no usable reply.
    unknown: NodeSet,
    /// Nodes that have not replied to a repair, which may land after their release (R22).
    repairing: NodeSet,
    /// Nodes in `repairing` whose release has found no key. They count as released once they reply
    /// that the repair has not set the key either.
    empty: NodeSet,
    /// While the cleanup is withheld, the nodes whose keys are the reason for that.
    kept: NodeSet,
    /// When to retry the nodes in `unreleased`. The interval doubles each time.
    retry_at: Instant,
    interval_nanos: u64,
    /// When the last key will have expired.
    expires_at: Instant,
    then: Then,
}

/// The outcome that the application waits for while a cleanup runs, if any.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Then {
    /// The application waits for [`Event::Released`](crate::Event::Released).
    Report,
    /// The application waits for the lock, in the nodes' queues.
    Queue,
    Nothing,
}

impl Cleanup {
    pub(crate) fn new(
        now: Instant,
        rounds: &mut u32,
        node_timeout_nanos: u64,
        token: Token,
        nodes: NodeSet,
        expires_at: Instant,
        then: Then,
    ) -> Self {
        let mut cleanup = Self {
            token,
            round: 0,
            sent: now,
            rounds_sent: 0,
            unreleased: nodes,
            counts_since: [0; MAX_NODES],
            unsent: NodeSet::EMPTY,
            unknown: NodeSet::EMPTY,
            repairing: NodeSet::EMPTY,
            empty: NodeSet::EMPTY,
            kept: NodeSet::EMPTY,
            retry_at: now,
            interval_nanos: node_timeout_nanos,
            expires_at,
            then,
        };
        cleanup.send_round(now, rounds);
        cleanup
    }

    /// Sets the nodes that have a repair in flight. If a release finds no key on such a node, the
    /// node counts as released only once it has replied to the repair.
    pub(crate) const fn after_repairs(self, repairing: NodeSet) -> Self {
        Self { repairing, ..self }
    }

    /// R23: withholds the first releases `until` then, or until `send_withheld`, as long as one of
    /// the nodes in `kept` may have the key.
    pub(crate) fn withhold(&mut self, kept: NodeSet, until: Instant) {
        (self.rounds_sent, self.unsent, self.kept) = (0, NodeSet::EMPTY, kept);
        self.interval_nanos /= 2;
        self.retry_at = until.min(self.expires_at);
    }

    pub(crate) const fn kept(&self) -> NodeSet {
        if self.is_withheld() { self.kept } else { NodeSet::EMPTY }
    }

    /// Handles a node's late rejection of an extension.
    pub(crate) fn on_key_gone(&mut self, now: Instant, rounds: &mut u32, node: NodeId) {
        self.kept.remove(node);
        if self.kept.is_empty() {
            self.send_withheld(now, rounds);
        }
    }

    pub(crate) const fn is_withheld(&self) -> bool {
        self.rounds_sent == 0
    }

    pub(crate) fn send_withheld(&mut self, now: Instant, rounds: &mut u32) {
        if self.is_withheld() {
            self.send_round(now, rounds);
        }
    }

    pub(crate) const fn token(&self) -> Token {
        self.token
    }

    /// Returns `true` if `id` is a release of this cleanup's token.
    pub(crate) fn has_sent(&self, id: &CommandId) -> bool {
        self.token == id.token && id.kind == Kind::Release
    }

    /// Returns `true` if the releases put the waiter into the nodes' queues.
    pub(crate) const fn queues(&self) -> bool {
        matches!(self.then, Then::Queue)
    }

    /// Ends the wait, so that the remaining releases carry no queue position.
    pub(crate) const fn leave_queues(&mut self) {
        if self.queues() {
            self.then = Then::Nothing;
        }
    }

    /// Returns the nodes that may still have the token in their key.
    pub(crate) const fn unreleased(&self) -> NodeSet {
        self.unreleased
    }

    pub(crate) const fn expires_at(&self) -> Instant {
        self.expires_at
    }

    pub(crate) const fn has_commands(&self) -> bool {
        !self.unsent.is_empty()
    }

    pub(crate) const fn is_done(&self) -> bool {
        self.unreleased.is_empty()
    }

    /// Returns when the next releases are due.
    pub(crate) const fn timeout(&self) -> Instant {
        if self.is_done() { Instant::MAX } else { self.retry_at }
    }

    /// R9: returns how long progress may prolong the releases. A reply is useful until the keys
    /// have expired. With a short ttl, it also shows that the lock was held to the end.
    pub(crate) fn max_prolonged(&self) -> Instant {
        self.sent.saturating_add(MAX_PROLONGED).max(self.expires_at)
    }

    /// R9: postpones the verdict until `until`, if the `busy` nodes can still confirm the release.
    pub(crate) fn prolong(&mut self, now: Instant, quorum: Quorum, busy: NodeSet, until: Instant) {
        let possible = quorum.nodes().minus(self.unreleased.minus(busy)).minus(self.unknown);
        if self.then == Then::Report && now >= self.retry_at && possible.len() >= quorum.majority()
        {
            self.retry_at = self.retry_at.max(until);
        }
    }

    /// Returns the next node to send a release to.
    pub(crate) const fn poll_node(&mut self) -> Option<NodeId> {
        self.unsent.pop()
    }

    pub(crate) fn release(
        &self,
        node: NodeId,
        position: Option<QueuePosition>,
        node_timeout_nanos: u64,
    ) -> Command {
        release(self.token, position, self.round, self.sent, node, node_timeout_nanos)
    }

    pub(crate) fn on_reply(&mut self, id: &CommandId, reply: &Reply) {
        // R7: ignore the reply to a release from before `counts_since`. That release may have run
        // before the command that set the key.
        if id.round < self.counts_since[id.node.index()] {
            return;
        }

        match reply {
            Reply::Rejected { .. } if self.repairing.contains(id.node) => {
                self.empty.insert(id.node);
            }
            // A rejection means that the key was already gone.
            Reply::Accepted { .. } | Reply::Rejected { .. } => self.mark_released(id.node),
            // R5: a node without a usable reply never counts as released.
            Reply::Unknown | Reply::Quarantined { .. } if self.unreleased.contains(id.node) => {
                self.unknown.insert(id.node);
            }
            Reply::Unknown | Reply::Quarantined { .. } => {}
        }
    }

    /// Handles the reply to a repair. The caller treats an acceptance like any late acceptance
    /// (R6).
    pub(crate) fn on_repair_reply(&mut self, node: NodeId, reply: &Reply) {
        match reply {
            Reply::Unknown => return,
            Reply::Rejected { .. } | Reply::Quarantined { .. } if self.empty.contains(node) => {
                self.mark_released(node);
            }
            Reply::Accepted { .. } | Reply::Rejected { .. } | Reply::Quarantined { .. } => {}
        }
        self.repairing.remove(node);
        self.empty.remove(node);
    }

    const fn mark_released(&mut self, node: NodeId) {
        self.unreleased.remove(node);
        self.unsent.remove(node);
        self.unknown.remove(node);
    }

    /// R6: sends `node` another release, because it accepted a command with the abandoned token
    /// after all.
    pub(crate) fn reopen(
        &mut self,
        now: Instant,
        rounds: &mut u32,
        node: NodeId,
        expires_at: Instant,
    ) {
        let is_withheld_to_the_end = self.is_withheld() && self.retry_at == self.expires_at;
        self.expires_at = self.expires_at.max(expires_at);
        if is_withheld_to_the_end {
            self.retry_at = self.expires_at;
        }
        if self.is_withheld() {
            return self.unreleased.insert(node);
        }
        if self.is_done() {
            self.retry_at = now.plus_nanos(self.interval_nanos).min(self.expires_at);
        }

        self.begin_round(now, rounds);
        self.counts_since[node.index()] = self.round;
        self.unreleased.insert(node);
        self.unsent.insert(node);
        self.unknown.remove(node);
    }

    /// Sends `node` one more release. Unlike after `reopen`, its earlier replies still count.
    pub(crate) fn resend(&mut self, now: Instant, rounds: &mut u32, node: NodeId) {
        if self.is_withheld() {
            return self.unreleased.insert(node);
        }

        self.begin_round(now, rounds);
        self.unsent.insert(node);
    }

    /// R7: ignores replies to earlier rounds from now on.
    pub(crate) const fn start_over(&mut self) {
        self.counts_since = [self.round; MAX_NODES];
    }

    /// Retries the remaining nodes when the backoff has elapsed, and ends when every key has
    /// expired.
    pub(crate) fn advance(&mut self, now: Instant, rounds: &mut u32) {
        if self.is_done() || now < self.retry_at {
            return;
        }

        if now < self.expires_at {
            self.send_round(now, rounds);
        } else {
            self.unknown = self.unreleased;
            self.unreleased = NodeSet::EMPTY;
            self.unsent = NodeSet::EMPTY;
        }
    }

    fn begin_round(&mut self, now: Instant, rounds: &mut u32) {
        *rounds = rounds.wrapping_add(1);
        self.round = *rounds;
        self.sent = now;
    }

    fn send_round(&mut self, now: Instant, rounds: &mut u32) {
        self.begin_round(now, rounds);
        self.rounds_sent = self.rounds_sent.saturating_add(1);
        self.unsent = self.unreleased;
        self.unknown = NodeSet::EMPTY;

        self.retry_at = now.plus_nanos(self.interval_nanos).min(self.expires_at).max(now);
        self.interval_nanos = self.interval_nanos.saturating_add(self.interval_nanos);
    }

    /// Returns the release's outcome as soon as it is certain, if the application waits for it
    /// (`Then::Report`). All later calls return `None`.
    pub(crate) fn report(&mut self, quorum: Quorum) -> Option<Released> {
        let majority = quorum.majority();
        let free = quorum.nodes().minus(self.unreleased).minus(self.unknown).len();
        let possible = quorum.nodes().minus(self.unknown).len();
        let has_retried = self.rounds_sent > 1;

        let released = if free >= majority {
            Released::Confirmed
        } else if possible < majority || has_retried {
            Released::Unconfirmed { expires_at: self.expires_at }
        } else {
            return None;
        };

        if self.then != Then::Report {
            return None;
        }
        self.then = Then::Nothing;
        Some(released)
    }
}

/// Creates a release command for one node.
pub(crate) fn release(
    token: Token,
    position: Option<QueuePosition>,
    round: u32,
    sent: Instant,
    node: NodeId,
    node_timeout_nanos: u64,
) -> Command {
    Command {
        id: CommandId {
            joins: position.is_some(),
            ..CommandId::new(token, sent, round, node, Kind::Release)
        },
        op: Op::Release { token, position },
        deadline: sent.plus_nanos(node_timeout_nanos),
    }
}
