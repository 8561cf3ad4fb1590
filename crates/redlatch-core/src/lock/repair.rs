//! Writes a held lock's token again on the nodes that have lost it (R22).
//!
//! The diagram shows the states of one node, as the holder sees them. When a node goes on
//! probation, the holder sends it a *repair*, which is an acquire with the lock's token.
//!
//! ```text
//!            the node rejects a renewal that a majority accepts
//!   voting ──────────────────────────────────────────────────────▶ on probation
//!     ▲                                                               │ the node confirms that
//!     │      the node and a majority of other nodes                   │ it has the token
//!     │      accept a later extension                                 ▼
//!     └─────────────────────────────────────────────────────────── restored (still on probation)
//! ```
//!
//! A repaired node does not vote immediately, because its reply to the repair proves too little. A
//! delayed repair can land after another client has held the lock. And a replayed repair finds its
//! token already in the key, so the node accepts it without extending the key. So the node stays on
//! probation until a majority of other nodes accepts a later extension. The nodes of that majority
//! have had the token throughout, which shows that no other client has held the lock.
//!
//! A probation outlasts a hand-over, because the lease names the nodes. An adopter that has other
//! addresses for the nodes cannot tell which are meant. Its first two extensions therefore need
//! every node: the first shows that all have the token, and the second ends any probation.

use crate::command::{CommandId, Kind, Reply};
use crate::quorum::{MAX_NODES, NodeId, NodeSet, Quorum, Tally, Verdict};
use crate::renewal;
use crate::time::Instant;

/// The repairs of one lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Repairs {
    /// The nodes that were sent a repair, and whose replies do not count as promises or votes yet.
    /// Always a minority.
    on_probation: NodeSet,
    /// The nodes on probation that have replied that they have the token.
    restored: NodeSet,
    /// The nodes on probation whose latest repair has no reply yet, and so may still run.
    in_flight: NodeSet,
    /// Whether any node was ever sent a repair.
    has_repaired: bool,
    /// How many more extensions every node must accept, because an adopted lease has nodes on
    /// probation that this client cannot identify. Until then, `on_probation` is empty.
    unanimous_left: u8,
    /// The latest extension of each kind. Work may extend its lock more often than a distant node
    /// can reply, so its extensions must not replace the renewal. Both stay `None` for a lock that
    /// neither makes repairs nor was adopted during a probation.
    renewal: Option<Extension>,
    /// It began after `renewal`.
    other: Option<Extension>,
}

/// The replies to an extension. They are still collected after its round is decided,
/// because some nodes often reply after the majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Extension {
    round: u32,
    sent: Instant,
    is_won: bool,
    /// The nodes that were `restored` before this extension began. Only they can end their
    /// probation by accepting it.
    candidates: NodeSet,
    accepted: NodeSet,
    rejected: NodeSet,
    /// The nodes in `rejected` that were sent a repair.
    repaired: NodeSet,
}

impl Repairs {
    /// Continues the probations of an adopted lease. Only a minority can be on probation, so more
    /// `suspects` mean that the nodes are unidentified.
    pub(super) fn adopted(quorum: Quorum, suspects: NodeSet) -> Self {
        if quorum.nodes().minus(suspects).len() >= quorum.majority() {
            Self { on_probation: suspects, ..Self::default() }
        } else {
            Self { unanimous_left: 2, ..Self::default() }
        }
    }

    /// Returns the nodes that may be on probation. Their acceptances are no promises.
    pub(super) const fn suspects(&self, quorum: Quorum) -> NodeSet {
        if self.needs_all_nodes() { quorum.nodes() } else { self.on_probation }
    }

    /// Returns the nodes that may be on a probation that a previous owner of the lease has begun.
    pub(super) const fn inherited(&self, quorum: Quorum) -> NodeSet {
        if self.has_repaired { NodeSet::EMPTY } else { self.suspects(quorum) }
    }

    /// Returns `true` if the next extension can end a probation.
    pub(super) const fn can_pass(&self) -> bool {
        self.unanimous_left == 1 || !self.restored.is_empty()
    }

    pub(super) const fn needs_all_nodes(&self) -> bool {
        self.unanimous_left > 0
    }

    /// Returns the verdict on an extension.
    pub(super) fn verdict(&self, quorum: Quorum, tally: &Tally) -> Verdict {
        if !self.needs_all_nodes() {
            quorum.verdict(tally)
        } else if tally.accepted == quorum.nodes() {
            Verdict::Won
        } else if tally.accepted == tally.answered() {
            Verdict::Pending
        } else {
            Verdict::Failed
        }
    }

    pub(super) const fn on_probation(&self) -> NodeSet {
        self.on_probation
    }

    pub(super) const fn in_flight(&self) -> NodeSet {
        self.in_flight
    }

    /// Returns the latest time for the next renewal. A repaired key has only the lock's ttl, even
    /// if a longer extension makes the other keys last. It would expire if renewals followed those.
    pub(super) const fn renew_by(&self, now: Instant, validity_nanos: u64) -> Instant {
        if self.has_repaired { renewal::after(now, validity_nanos) } else { Instant::MAX }
    }

    /// Records the start of an extension. Only a renewal leads to repairs.
    pub(super) const fn on_extension(&mut self, now: Instant, round: u32, is_renewal: bool) {
        let extension = Some(Extension {
            round,
            sent: now,
            is_won: false,
            candidates: self.restored,
            accepted: NodeSet::EMPTY,
            rejected: NodeSet::EMPTY,
            repaired: NodeSet::EMPTY,
        });
        (self.renewal, self.other) =
            if is_renewal { (extension, None) } else { (self.renewal, extension) };
    }

    /// Records that a majority without the nodes on probation has accepted the latest extension.
    pub(super) fn on_won(&mut self) {
        self.unanimous_left = self.unanimous_left.saturating_sub(1);
        if let Some(latest) = self.extensions().last() {
            latest.is_won = true;
        }
    }

    /// Prevents further repairs.
    pub(super) const fn stop(&mut self) {
        if let Some(renewal) = &mut self.renewal {
            renewal.repaired = NodeSet::first(MAX_NODES);
        }
    }

    fn extensions(&mut self) -> impl Iterator<Item = &mut Extension> {
        self.renewal.iter_mut().chain(&mut self.other)
    }

    pub(super) fn on_reply(&mut self, id: &CommandId, reply: &Reply) {
        let (node, is_on_probation) = (id.node, self.on_probation.contains(id.node));

        // R7: ignore earlier rounds. Their acceptances may date from before the node lost the key.
        if self.extensions().all(|it| id.round != it.round && id.sent <= it.sent) {
            return;
        }
        let extension = self.extensions().find(|it| it.round == id.round);

        match (id.kind, reply) {
            (Kind::Extend, Reply::Rejected { .. }) => {
                if let Some(extension) = extension {
                    extension.rejected.insert(node);
                }
                self.extensions().for_each(|it| it.candidates.remove(node));
                self.restored.remove(node);
            }
            // Mark the node as restored if it accepts an extension, which also shows that it has
            // the token. This covers a node whose reply to the repair was lost.
            (Kind::Extend, Reply::Accepted { .. }) if is_on_probation => {
                if let Some(extension) = extension.filter(|it| !it.rejected.contains(node)) {
                    extension.accepted.insert(node);
                    self.in_flight.remove(node);
                    self.restored.insert(node);
                }
            }
            (Kind::Repair, Reply::Accepted { .. }) => {
                self.in_flight.remove(node);
                self.restored.insert(node);
            }
            (Kind::Repair, Reply::Rejected { .. } | Reply::Quarantined { .. }) => {
                self.in_flight.remove(node);
            }
            (
                Kind::Acquire
                | Kind::Seal
                | Kind::Extend
                | Kind::Repair
                | Kind::Release
                | Kind::Peek,
                _,
            ) => {}
        }
    }

    /// Ends the probation of the `candidates` that have accepted an extension that was won. Returns
    /// these nodes, and the extension's send time, from which their promises count.
    pub(super) fn take_passed(&mut self) -> Option<(NodeSet, Instant)> {
        let (passed, sent) = self.extensions().filter(|it| it.is_won).find_map(|it| {
            let passed = it.candidates.intersection(it.accepted);
            (!passed.is_empty()).then_some((passed, it.sent))
        })?;

        self.extensions().for_each(|it| it.candidates = it.candidates.minus(passed));
        self.on_probation = self.on_probation.minus(passed);
        self.restored = self.restored.minus(passed);
        Some((passed, sent))
    }

    /// Returns the nodes whose repair has yet to be sent.
    pub(super) const fn due(&self) -> NodeSet {
        match self.renewal {
            Some(it) if it.is_won => it.rejected.minus(it.repaired),
            Some(_) | None => NodeSet::EMPTY,
        }
    }

    /// Puts a node whose repair is due on probation. Returns it, and the round of its repair.
    pub(super) fn pop_due(&mut self, among: NodeSet) -> Option<(NodeId, u32)> {
        let node = self.due().intersection(among).pop()?;
        let renewal = self.renewal.as_mut()?;

        renewal.repaired.insert(node);
        self.in_flight.insert(node);
        self.on_probation.insert(node);
        self.has_repaired = true;
        Some((node, renewal.round))
    }
}
