//! Waits for nodes that are busy with earlier commands (R9). [`crate::silence`] has the rule.

use core::mem;

use super::{Session, Stage};
use crate::command::{Command, Kind};
use crate::quorum::{NodeId, NodeSet};
use crate::silence;
use crate::time::Instant;

/// What the driver has last reported about the connections that carry a lock's commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Progress {
    /// Before this time, progress changes nothing, and the driver need not look it up.
    matters_from: Instant,
    /// When the latest command was handed out.
    sent_at: Instant,
    /// See [`silence::reads_until`].
    reads_until: Instant,
    /// Since when the lock has had the replies of a majority; `None` while it needs more.
    majority_at: Option<Instant>,
    /// The nodes whose connections have not been silent for a node timeout. That holds for all of
    /// them before `responsive_until`.
    responsive: NodeSet,
    responsive_until: Instant,
    /// Until when the lock waits for the `responsive` nodes. Not after `responsive_until`.
    pub(super) awaited_until: Instant,
    /// See [`Session::take_stalled`].
    stalled: NodeSet,
}

impl Progress {
    pub(super) const NONE: Self = Self {
        matters_from: Instant::MAX,
        sent_at: Instant::ZERO,
        reads_until: Instant::ZERO,
        majority_at: None,
        responsive: NodeSet::EMPTY,
        responsive_until: Instant::ZERO,
        awaited_until: Instant::ZERO,
        stalled: NodeSet::EMPTY,
    };

    /// Records a command. `is_only` means that the lock has no other command in flight.
    pub(super) fn note_sent(&mut self, now: Instant, command: &Command, is_only: bool) {
        // The application can repeat an extension at any time. Other commands are repeated only
        // after their deadline.
        let from = if command.id.kind == Kind::Extend { Instant::ZERO } else { command.deadline };
        self.matters_from = if is_only { from } else { from.min(self.matters_from) };
        self.sent_at = now;
    }

    pub(super) const fn note_withheld(&mut self, node: NodeId) {
        if !self.responsive.contains(node) {
            self.stalled.insert(node);
        }
    }

    pub(super) fn note_majority(&mut self, now: Instant, has_majority: bool) {
        self.majority_at = has_majority.then(|| self.majority_at.unwrap_or(now));
    }

    /// Returns the nodes whose commands are not overdue, even if their deadline has passed.
    pub(super) fn awaited(&self, now: Instant) -> NodeSet {
        if now < self.awaited_until { self.responsive } else { NodeSet::EMPTY }
    }
}

impl<E> Session<E> {
    /// Lets the node timeout measure silence, on connections that reply in order (R9). Call it
    /// before each input, with the input's `now`. Without it, each command has a fixed deadline.
    ///
    /// `replied_at` returns when a node's connection has last replied to any command, even with an
    /// error, or [`Instant::ZERO`] if it never has. Count the reply that you are about to pass on.
    /// It must return `None` unless the lock's latest command to that node is in flight on an
    /// ordered connection, which would also carry the next command. So it returns `None` after a
    /// reconnect, or if a later command's reply shows that the transport has lost this one.
    ///
    /// While it returns a time, the session repeats no command to that node. It waits for the node
    /// until the connection has been silent for a node timeout, within these limits:
    ///
    /// - An attempt lasts at most a third of its validity, and at most 5 s. An extension lasts at
    ///   most a third of the validity, and a release until the keys have expired, or for 5 s.
    /// - Once a majority has replied, the other nodes get one more node timeout.
    pub fn note_progress(
        &mut self,
        now: Instant,
        mut replied_at: impl FnMut(NodeId) -> Option<Instant>,
    ) {
        self.apply_progress(now.max(self.now), &mut replied_at);
    }

    fn apply_progress(
        &mut self,
        now: Instant,
        replied_at: &mut dyn FnMut(NodeId) -> Option<Instant>,
    ) {
        let matters = self.in_flight > 0 && now >= self.progress.matters_from;
        if !matters || self.stage == Stage::HandedOver {
            self.repeats.ordered = NodeSet::EMPTY;
            (self.progress.responsive, self.progress.awaited_until) = (NodeSet::EMPTY, now);
            return;
        }

        let due = self.poll_timeout().unwrap_or(Instant::MAX);
        let timeout_nanos = self.config().node_timeout_nanos();
        let nodes = self.nodes();
        let progress = &mut self.progress;
        let mut ordered = NodeSet::EMPTY;
        progress.responsive = NodeSet::EMPTY;
        progress.responsive_until = Instant::MAX;

        for node in nodes {
            let Some(replied_at) = replied_at(node) else { continue };
            ordered.insert(node);

            let silent_at = replied_at.max(progress.sent_at).plus_nanos(timeout_nanos);
            let reads_until = silence::reads_until(now, due, silent_at, timeout_nanos);
            progress.reads_until = progress.reads_until.max(reads_until);

            let until = replied_at.plus_nanos(timeout_nanos).max(progress.reads_until);
            if now < until {
                progress.responsive.insert(node);
                progress.responsive_until = progress.responsive_until.min(until);
            }
        }

        let for_minority = progress.majority_at.unwrap_or(Instant::MAX).plus_nanos(timeout_nanos);
        let limit = self.lock.max_prolonged().min(for_minority);
        progress.awaited_until =
            if progress.responsive.is_empty() { now } else { progress.responsive_until.min(limit) };

        let awaited = progress.awaited(now);
        self.lock.prolong(now, awaited, progress.awaited_until);
        self.responses.awaited = awaited;
        self.repeats.note_ordered(ordered);
    }

    /// Lets the next command to `node` repeat one in flight, because it gets another connection.
    /// Call it after [`note_progress`](Self::note_progress).
    #[cfg(feature = "alloc")]
    pub(crate) const fn note_replaced(&mut self, node: NodeId) {
        self.repeats.ordered.remove(node);
    }

    /// Returns `true` if the lock still waits for a busy node.
    pub(super) fn awaits_busy_node(&self) -> bool {
        !self.progress.awaited(self.now).is_empty()
    }
}

/// For Redlatch's own drivers.
#[doc(hidden)]
impl<E> Session<E> {
    /// Returns `None` if the [latest report](Self::note_progress) shows no recent progress of
    /// `node`. Otherwise returns when to look again. Until then, the driver must not time out the
    /// node's commands, or count it as unresponsive, even if the lock has stopped waiting for it.
    #[must_use]
    pub fn responsive_until(&self, node: NodeId) -> Option<Instant> {
        self.progress.responsive.contains(node).then_some(self.progress.responsive_until)
    }

    /// Returns the silent nodes from which a repeated command was withheld since the last call.
    /// Their connections may be dead, and without a new command, nothing else would show that.
    pub const fn take_stalled(&mut self) -> NodeSet {
        mem::replace(&mut self.progress.stalled, NodeSet::EMPTY)
    }
}
