//! One fan-out of commands and its votes.

use crate::command::{Command, CommandId, Kind, Op};
use crate::lease::Token;
use crate::quorum::{NodeId, NodeSet, Quorum, Tally, Vote};
use crate::time::Instant;

/// A round of commands of one kind, one for each of a set of nodes.
///
/// Validity is computed as if all were sent at `sent`. That is the `now` of the input that started
/// the round, so it is before any byte can leave (R1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Round {
    pub(crate) number: u32,
    pub(crate) sent: Instant,
    pub(crate) deadline: Instant,
    /// Nodes whose command waits to be handed out.
    pub(crate) unsent: NodeSet,
    /// Nodes whose command was handed out.
    pub(crate) sent_to: NodeSet,
    pub(crate) tally: Tally,
}

impl Round {
    pub(crate) fn new(number: u32, sent: Instant, deadline: Instant, nodes: NodeSet) -> Self {
        Self {
            number,
            sent,
            deadline,
            unsent: nodes,
            sent_to: NodeSet::EMPTY,
            tally: Tally::default(),
        }
    }

    /// Returns the command for the next node.
    pub(crate) fn poll(&mut self, token: Token, kind: Kind, op: Op) -> Option<Command> {
        let node = self.unsent.pop()?;
        self.sent_to.insert(node);
        Some(Command { id: self.id(node, token, kind), op, deadline: self.deadline })
    }

    pub(crate) const fn id(&self, node: NodeId, token: Token, kind: Kind) -> CommandId {
        CommandId::new(token, self.sent, self.number, node, kind)
    }

    /// Returns the nodes that may still reply in time.
    pub(crate) const fn pending(&self) -> NodeSet {
        self.unsent.union(self.sent_to).minus(self.tally.answered())
    }

    /// Returns `true` if any reply is still pending.
    pub(crate) const fn is_open(&self) -> bool {
        !self.pending().is_empty()
    }

    /// Returns the nodes that have replied with a vote.
    pub(crate) const fn voters(&self) -> NodeSet {
        self.tally.accepted.union(self.tally.rejected).union(self.tally.quarantined)
    }

    /// R9: moves a deadline that has passed to `until`, if the `busy` nodes can still bring the
    /// voters to a majority.
    pub(crate) fn prolong(&mut self, now: Instant, quorum: Quorum, busy: NodeSet, until: Instant) {
        let awaited = self.pending().intersection(busy);
        let can_help =
            !awaited.is_empty() && self.voters().union(awaited).len() >= quorum.majority();
        if now >= self.deadline && can_help {
            self.deadline = self.deadline.max(until);
        }
    }

    /// R9: at the deadline, nodes that have not replied count as unknown, and commands that were
    /// not handed out are dropped.
    pub(crate) fn expire(&mut self, now: Instant) {
        if now < self.deadline {
            return;
        }

        for node in self.pending() {
            self.tally.record(node, Vote::Unknown);
        }
        self.unsent = NodeSet::EMPTY;
    }
}
