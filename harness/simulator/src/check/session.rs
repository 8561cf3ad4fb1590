//! Explanations, cost, and what else a session decides: which keys it releases late, and
//! when it gives up because access is denied.

use redlatch_core::{Agreement, Cause, Event, NodeId, NodeSet, Tally, Token};

use crate::check::operation::Operation;
use crate::check::{Answer, Checker, ClientView, Invariant, Situation, name};
use crate::clock::TrueTime;
use crate::history::{Answered, Asked, TokenName};
use crate::plan::MAX_NODES;

/// The checker's view of a client's sessions.
#[derive(Debug, Default)]
pub(super) struct SessionView {
    /// Whether an attempt has failed, and the next one has not begun.
    pub(super) is_waiting: bool,
    /// The latest token that was released. Earlier ones are not wanted either.
    released: Option<TokenName>,
    /// An acceptance of an already released token, until the client sends that node another
    /// release.
    pub(super) late: Option<Late>,
    /// The node whose answer the client has just handled, if it has handled one.
    pub(super) answering: NodeSet,
    /// Nodes that denied access with their latest answer in this acquire.
    denied: NodeSet,
    /// For each node, the latest token that it may have in its key, and since when.
    pub(super) owed: [Option<(TokenName, u64)>; MAX_NODES],
    /// How many commands this acquire has cost, and may cost.
    commands: u32,
    max_commands: Option<u32>,
}

/// An acceptance that came too late.
#[derive(Clone, Copy, Debug)]
pub(super) struct Late {
    node: usize,
    token: Token,
    /// Whether the client has to learn of it while the key exists.
    matters: bool,
}

/// The key that an inspection saw on a node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sighting {
    pub(crate) owner: Option<Token>,
    pub(crate) remaining_ms: Option<u64>,
}

impl SessionView {
    pub(super) const fn begin_acquire(&mut self) {
        (self.is_waiting, self.denied, self.commands) = (false, NodeSet::EMPTY, 0);
    }
}

impl Checker {
    /// The client has promised to keep to this limit.
    pub(crate) fn limit_cost(&mut self, client: usize, max_commands: u32) {
        self.clients[client].session.max_commands = Some(max_commands);
    }

    /// An answer has reached the client. `is_taken` says that it reached the lock.
    pub(super) fn note_answer(
        &mut self,
        client: usize,
        reading: u64,
        answer: &Answer,
        is_taken: bool,
    ) {
        let Answer { node, token, asked, answered, sent, is_twice, is_denied } = *answer;
        let view = &mut self.clients[client];
        let (session, limits, of) = (&mut view.session, &view.limits, name(&token));
        if let Some(node) = NodeId::new(node)
            && is_taken
            && of.acquire == view.acquire
        {
            session.answering.insert(node);
            // A node that denies only releases and peeks may still accept an acquire.
            if !is_denied {
                session.denied.remove(node);
            } else if !matches!(asked, Asked::Release | Asked::Connect) {
                session.denied.insert(node);
            }
        }
        let is_release = asked == Asked::Release;
        let is_done = matches!(answered, Answered::Accepted | Answered::Rejected) && is_taken;
        session.owed[node].take_if(|(token, _)| is_release && is_done && *token <= of);
        let has_key = !is_release && asked != Asked::Connect && answered == Answered::Accepted;
        if has_key && session.released >= Some(of) {
            // A client may ignore a duplicate answer, and its release is not visible while it
            // connects.
            let matters = !is_twice && !limits.must_connect && reading < sent + limits.ttl;
            session.late = Some(Late { node, token, matters });
        }
    }

    pub(super) fn note_request(
        &mut self,
        client: usize,
        now: TrueTime,
        reading: u64,
        (node, asked): (usize, Asked),
        token: &Token,
    ) {
        let view = &mut self.clients[client];
        let (session, of) = (&mut view.session, name(token));
        if asked == Asked::Acquire {
            session.owed[node] = Some((of, reading));
        }
        if asked == Asked::Release {
            session.released = session.released.max(Some(of));
            let is_late = |late: &mut Late| late.node == node && late.token == *token;
            if session.late.take_if(is_late).is_some() {
                self.cover(Situation::LateAcceptance);
                return;
            }
        }
        // Seals and extensions do not count, because the client cannot predict their number.
        let is_limited = matches!(asked, Asked::Acquire | Asked::Release | Asked::Connect);
        if !is_limited || of.acquire != view.acquire {
            return;
        }
        session.commands += 1;
        let commands = session.commands;
        if session.max_commands.is_some_and(|max_commands| commands > max_commands) {
            self.violate(Invariant::Termination, now, Some(client), || {
                format!("c{client} sends command {commands} of one acquire")
            });
        }
    }

    /// Checks after every input that late acceptances are released, and that an acquire ends when
    /// too many nodes deny access.
    pub(super) fn check_session(&mut self, client: usize, now: TrueTime) {
        let late = self.clients[client].session.late.take();
        if let Some(Late { node, token, .. }) = late.filter(|late| late.matters) {
            self.violate(Invariant::NoGhost, now, Some(client), || {
                let token = name(&token);
                format!(
                    "n{node} tells c{client} that it has the key of {token}, which was given up, \
                     and c{client} does not release it"
                )
            });
        }
        let operation = self.clients[client].operation;
        if matches!(operation, Operation::SeenOver) {
            self.violate(Invariant::Api, now, Some(client), || {
                format!("c{client} saw the end of its lease, and its lock goes on")
            });
        }
        if matches!(operation, Operation::Acquiring { .. }) && !self.has_access(client) {
            self.violate(Invariant::Termination, now, Some(client), || {
                format!("c{client} goes on to acquire, though most nodes deny access")
            });
        }
    }

    /// Checks that each key of a client that has become quiet is released or has expired.
    pub(crate) fn check_rest(&mut self, client: usize, now: TrueTime, reading: u64) {
        let ClientView { session, limits, .. } = &self.clients[client];
        // Where each command costs something, releases are not repeated for ever.
        if limits.must_connect || session.max_commands.is_some() {
            return;
        }
        let is_left = |(_, since): &(TokenName, u64)| reading < since + limits.ttl;
        let left = session.owed.map(|owed| owed.filter(is_left));
        if let Some((node, Some((token, _)))) = left.iter().enumerate().find(|(_, it)| it.is_some())
        {
            self.violate(Invariant::NoGhost, now, Some(client), || {
                format!("c{client} rests, though n{node} has not said that it released {token}")
            });
        }
    }

    /// Whether a majority of the nodes does not deny access.
    fn has_access(&self, client: usize) -> bool {
        let view = &self.clients[client];
        view.limits.nodes - view.session.denied.len() >= view.limits.majority
    }

    /// The client explains an event with these votes. They have to be those that decided it. Comes
    /// before `observe_event`.
    pub(crate) fn check_explanation(
        &mut self,
        client: usize,
        now: TrueTime,
        event: &Event,
        votes: &Tally,
    ) {
        let view = &self.clients[client];
        let (tally, is_of_attempt) = match event {
            Event::Retrying { tally, .. } | Event::Failed { tally, .. } => (tally, true),
            Event::AtRisk { tally, .. } => (tally, false),
            Event::Granted(_) | Event::Extended(_) | Event::Lost { .. } | Event::Released(_) => {
                return;
            }
        };
        // An answer can come just after the deadline, which counts first.
        let mut changed = view.session.answering.intersection(tally.unknown);
        if is_of_attempt && view.sealed {
            // A node that accepts the lock can reject its fence.
            changed = changed.union(tally.accepted);
        }
        if view.session.is_waiting {
            // Other nodes may have answered since the attempt failed.
            let decided = tally.accepted.union(tally.rejected);
            changed = changed.union(NodeSet::first(MAX_NODES).minus(decided));
        }
        let differ =
            |told: NodeSet, counted: NodeSet| told.minus(changed) != counted.minus(changed);
        if differ(votes.accepted, tally.accepted)
            || differ(votes.rejected, tally.rejected)
            || differ(votes.quarantined, tally.quarantined)
            // An attempt can end before a node is late.
            || !votes.unknown.minus(changed).minus(tally.unknown).is_empty()
        {
            self.violate(Invariant::Api, now, Some(client), || {
                let (told, counted) = (in_words(votes), in_words(tally));
                format!("c{client} explains a failure: {told}; but what counted is: {counted}")
            });
        }
        if let Event::Failed { cause: Cause::NoQuorum, .. } = event {
            self.check_quorum(client, now, tally);
        }
    }

    /// Checks that too few nodes answered an acquire that failed for lack of a quorum.
    fn check_quorum(&mut self, client: usize, now: TrueTime, tally: &Tally) {
        let view = &self.clients[client];
        let others = view.limits.nodes - tally.unknown.union(view.session.denied).len();
        // A node that has accepted the lock may not have answered the seal.
        if others >= view.limits.majority && !view.sealed {
            self.violate(Invariant::Api, now, Some(client), || {
                format!("c{client} gives up for want of a quorum, but {others} nodes can give one")
            });
        }
    }

    /// The client has inspected its lock. A majority has to have had that key when it was asked.
    pub(crate) fn check_inspection(
        &mut self,
        client: usize,
        now: TrueTime,
        verdict: Agreement,
        sightings: &[Option<Sighting>],
    ) {
        let majority = self.clients[client].limits.majority;
        let seen = || sightings.iter().flatten();
        let is_common = |owner: Option<Token>, remaining_ms| {
            let is_same = |it: &&Sighting| {
                it.owner == owner && it.remaining_ms.unwrap_or(u64::MAX) >= remaining_ms
            };
            seen().filter(is_same).count() >= majority
        };
        let (what, is_right) = match verdict {
            Agreement::Free => ("is free", is_common(None, 0)),
            Agreement::Held { remaining, node } => {
                let owner = sightings[node.index()].and_then(|sighting| sighting.owner);
                let remaining_ms = remaining.map_or(u64::MAX, |left| left.as_millis() as u64);
                ("is held", owner.is_some() && is_common(owner, remaining_ms))
            }
            Agreement::Undecided => {
                ("may be held or free", !seen().any(|sighting| is_common(sighting.owner, 0)))
            }
        };
        if !is_right {
            self.violate(Invariant::Api, now, Some(client), || {
                let owner_of = |(node, sighting): (usize, &Option<Sighting>)| {
                    let owner = sighting.as_ref()?.owner;
                    let owner = owner.map_or("none".into(), |owner| name(&owner).to_string());
                    Some(format!("n{node} had {owner}"))
                };
                let owners: Vec<_> = sightings.iter().enumerate().filter_map(owner_of).collect();
                format!(
                    "c{client} finds that the lock {what}, but of its keys {}",
                    owners.join(", ")
                )
            });
        }
    }
}

/// Formats the votes for a message.
fn in_words(tally: &Tally) -> String {
    let Tally { accepted, rejected, unknown, .. } = tally;
    let votes = [(accepted, "accepted"), (rejected, "rejected"), (unknown, "did not answer")];
    let votes = votes.iter().flat_map(|(nodes, vote)| {
        nodes.iter().map(move |node| format!("n{} {vote}", node.index()))
    });
    votes.collect::<Vec<_>>().join(", ")
}
