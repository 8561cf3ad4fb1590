//! Repeats no command on a connection while its reply can still come there (R9).
//!
//! TCP retransmits already, so a repetition would only lengthen the queue of a busy node, or pile
//! up behind a hung one. To the lock, a command that is withheld looks like one that the network
//! delays or loses, which the protocol tolerates.

use crate::command::{Command, CommandId, Kind, Reply};
use crate::lock::Lock;
use crate::quorum::{MAX_NODES, NodeSet};
use crate::time::Instant;

/// The commands that a lock has in flight on each node's current connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Repeats {
    /// The nodes whose replies can still come. Only commands to them are withheld.
    pub(super) ordered: NodeSet,
    /// The nodes that owe the reply to an acquire, which was sent at `acquired_at`.
    acquiring: NodeSet,
    acquired_at: [Instant; MAX_NODES],
    extending: NodeSet,
    /// The nodes that owe the reply to a job's claim. Its first extension waits for that.
    pub(super) claiming: NodeSet,
    /// The nodes whose latest command is a release, after which they can have no key.
    releasing: NodeSet,
    /// The nodes whose latest release puts the waiter into their queue.
    joining: NodeSet,
    /// The latest round of acquires or extensions, and the nodes that have yet to be sent it. A
    /// withheld release is dropped instead, because the lock retries releases.
    withheld: Option<(Command, NodeSet)>,
}

impl Repeats {
    pub(super) const NONE: Self = Self {
        ordered: NodeSet::EMPTY,
        acquiring: NodeSet::EMPTY,
        acquired_at: [Instant::ZERO; MAX_NODES],
        extending: NodeSet::EMPTY,
        claiming: NodeSet::EMPTY,
        releasing: NodeSet::EMPTY,
        joining: NodeSet::EMPTY,
        withheld: None,
    };

    /// Forgets the commands to all other nodes: a new connection starts afresh.
    pub(super) const fn note_ordered(&mut self, nodes: NodeSet) {
        self.ordered = nodes;
        self.acquiring = self.acquiring.intersection(nodes);
        self.extending = self.extending.intersection(nodes);
        self.releasing = self.releasing.intersection(nodes);
    }

    /// Returns `true` if the command must not be sent now.
    pub(super) fn is_repetition(&self, id: &CommandId, node_timeout_nanos: u64) -> bool {
        let node = id.node;
        let follows_its_like = match id.kind {
            // Let attempts overlap on a node that is merely distant. Its vote would otherwise come
            // a round trip later, too late for a veto (R20, R23).
            Kind::Acquire => {
                let due = self.acquired_at[node.index()].plus_nanos(node_timeout_nanos);
                self.acquiring.contains(node) && id.sent >= due
            }
            Kind::Extend => self.extending.contains(node),
            // A waiter that leaves must say so, or the node would reserve the key for it.
            Kind::Release => {
                self.releasing.contains(node) && (id.joins || !self.joining.contains(node))
            }
            // Only a node's own reply leads to one of these.
            Kind::Seal | Kind::Repair | Kind::Peek => false,
        };
        (follows_its_like && self.ordered.contains(node)) || self.follows_claim(id)
    }

    pub(super) fn follows_claim(&self, id: &CommandId) -> bool {
        id.kind == Kind::Extend && id.round == 1 && self.claiming.contains(id.node)
    }

    pub(super) fn withhold(&mut self, command: Command) {
        if command.id.kind == Kind::Release {
            return;
        }

        let of_round = self.withheld.filter(|(other, _)| other.id.round == command.id.round);
        let mut nodes = of_round.map_or(NodeSet::EMPTY, |(_, nodes)| nodes);
        nodes.insert(command.id.node);
        self.withheld = Some((command, nodes));
    }

    /// Returns a withheld command whose predecessor has completed, if the lock still wants it.
    pub(super) fn poll_withheld(&mut self, lock: &Lock) -> Option<Command> {
        self.withheld.take_if(|(command, _)| !lock.wants(&command.id));
        let (command, nodes) = self.withheld.as_mut()?;

        let blocked = if command.id.kind == Kind::Extend { self.extending } else { self.acquiring };
        let claiming = if command.id.kind == Kind::Extend { self.claiming } else { NodeSet::EMPTY };
        let node = nodes.minus(blocked.intersection(self.ordered).union(claiming)).pop()?;
        nodes.remove(node);
        Some(Command { id: CommandId { node, ..command.id }, ..*command })
    }

    pub(super) fn note_sent(&mut self, now: Instant, id: &CommandId) {
        let node = id.node;
        if let Some((command, nodes)) = &mut self.withheld
            && command.id.kind == id.kind
        {
            nodes.remove(node);
        }

        if id.kind != Kind::Peek {
            self.releasing.remove(node);
            self.joining.remove(node);
        }
        match id.kind {
            Kind::Acquire if !self.acquiring.contains(node) => {
                self.acquiring.insert(node);
                self.acquired_at[node.index()] = now;
            }
            Kind::Extend => self.extending.insert(node),
            Kind::Release => self.releasing.insert(node),
            Kind::Acquire | Kind::Seal | Kind::Repair | Kind::Peek => {}
        }
        if id.joins {
            self.joining.insert(node);
        }
    }

    pub(super) fn note_completed(&mut self, id: &CommandId, reply: &Reply) {
        // A later command has overtaken the acquire, so it has taken another connection.
        if *reply != Reply::Unknown && id.sent > self.acquired_at[id.node.index()] {
            self.acquiring.remove(id.node);
        }

        match id.kind {
            Kind::Acquire => {
                self.acquiring.remove(id.node);
                self.claiming.remove(id.node);
            }
            Kind::Extend => self.extending.remove(id.node),
            Kind::Release => self.releasing.remove(id.node),
            Kind::Seal | Kind::Repair | Kind::Peek => {}
        }

        // R6: the release in flight may have overtaken this command, as after `NOSCRIPT`. Only the
        // driver knows whether it has.
        if matches!(reply, Reply::Accepted { .. }) {
            self.releasing.remove(id.node);
        }
    }
}
