//! The shipped lock with a planted bug.

use std::time::Duration;

use redlatch_core::{
    Command, CommandId, Config, Drift, Event, Fence, Instant, Lease, Lock, MAX_NODES, NodeId,
    NodeSet, Op, Reply, Retry, Token, Ttl,
};

use super::registry::{
    ALL, NAMED, NODE, Place, PlantedBug, SYNCHRONOUS, alone, bug, crashing, extending, fencing,
    named, pair, retrying, reviving, unique,
};
use super::{NodeBug, Planted};
use crate::check::Invariant;
use crate::history::Asked;
use crate::model::{Bounds, FOR_GOOD};
use crate::system::{Client, CoreClient, CoreRequest, Input, Outbox, Request};

/// A bug in a client's lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum LockBug {
    /// No bug in the lock.
    None,
    /// It relies on a promise for the whole ttl, without a margin for drift.
    NoDriftMargin,
    /// The validity of a grant counts from the reply that completes the majority.
    ValidFromReply,
    /// A majority is a grant however late it comes, and is used for a moment.
    LateMajority,
    /// Half of the nodes are a majority.
    HalfIsEnough,
    /// All attempts use the token of the first one, those of later calls as well.
    SameToken,
    /// A reply counts for the latest acquire that was sent to its node, whatever it answers.
    AnyReply,
    /// A yes that arrives twice counts twice.
    DuplicateYes,
    /// It believes in its lease until the release is confirmed.
    HeldInRelease,
    /// The validity of an extension counts from its reply.
    ExtendedFromReply,
    /// When one node has extended the key, it believes that all have.
    OneExtendsAll,
    /// The first extension asks each node for half of the ttl, and its replies are not used. That
    /// is harmless unless a node shortens keys.
    ShortFirstExtension,
    /// The reply to one extension counts for the latest.
    AnyExtension,
    /// The fence is the largest number of a majority, and no node is sealed to it.
    LargestFence,
    /// The fence is the smallest number of a majority, and no node is sealed to it.
    SmallestFence,
    /// A node that answers a seal counts as sealed, whatever number it answers.
    AnySeal,
    /// The same, and nodes that answer the acquire late are sealed as well, instead of raising the
    /// fence.
    AnySealOfLatecomers,
    /// An extension revives a lease that has expired.
    Revived,
    /// It takes a rejected extension for one without an answer.
    RejectionIsSilence,
    /// It does not undo a failed attempt.
    NoUndo,
    /// It does not undo a failed attempt at the first of three or more nodes.
    NoUndoAtOneNode,
    /// An attempt ends when a majority says yes, and never because of refusals.
    NoRefusals,
    /// All delays between attempts are equal.
    NoJitter,
    /// It asks one node after the other, and waits for each reply without a deadline.
    OneByOne,
    /// A notification counts as a yes.
    NotifiedIsYes,
    /// Each notification begins another attempt.
    EndlessNotifications,
    /// A node that does not vote counts as a yes.
    QuarantineIsYes,
    /// For a moment after each grant, it reports too long a validity. The moment is short, so that
    /// the lease is never seen without a majority.
    LongerLease,
    /// It swaps neighbouring fences when it reports them. They are still unique, but in the wrong
    /// order.
    SwappedFences,
    /// It reports the end of a release a whole ttl too late if a node does not answer.
    LateRelease,
    /// It reserves half of the ttl for drift, so it loses the lock early.
    HalfValidity,
    /// It never sends a release.
    NeverReleases,
    /// It never wants to be woken.
    NeverWakes,
}

/// The invariant and the tier that find each bug.
#[rustfmt::skip]
pub(super) const BUGS: &[PlantedBug] = {
    use Invariant::*;
    use LockBug as L;
    use Place::*;
    &[
        bug("M01", "no margin for drift", lock(L::NoDriftMargin), Witness, Model(pair)),
        bug("M02", "validity counts from the reply", lock(L::ValidFromReply), Witness, Model(pair)),
        bug("M03", "a late majority is a grant", lock(L::LateMajority), Witness, Model(pair)),
        bug("M04", "half of the nodes are enough", lock(L::HalfIsEnough), Witness, Model(named)),
        bug("M07", "a retry has the same token", lock(L::SameToken), Witness, Model(retrying)),
        bug("M08", "a reply is matched by its node only",
            lock(L::AnyReply), Witness, Model(|| Bounds { reductions: NAMED, ..retrying() })),
        bug("M09", "a yes that arrives twice counts twice",
            lock(L::DuplicateYes), Witness, Model(|| Bounds { replies_twice: 1, ..named() })),
        bug("M10", "believed until the release is confirmed",
            lock(L::HeldInRelease), Witness, Model(pair)),
        bug("M13", "an extension counts from its reply",
            lock(L::ExtendedFromReply), Witness, Model(|| extending(1))),
        bug("M14", "one node's extension counts for all",
            lock(L::OneExtendsAll), Witness, Model(|| extending(1))),
        bug("M16", "a shorter extension shortens the key",
            both(L::ShortFirstExtension, NodeBug::ExtendShortens), Witness, Model(|| extending(1))),
        bug("M17", "the reply to one extension counts for the next",
            lock(L::AnyExtension), Witness, Model(|| extending(2))),
        bug("M18", "the largest number is the fence, unsealed",
            lock(L::LargestFence), FenceOrder, Model(|| fencing(NAMED, [5, 1, 1, 0, 0]))),
        bug("M19", "the smallest number is the fence",
            lock(L::SmallestFence), FenceUnique, Model(|| fencing(NAMED, [1, 0, 0, 0, 0]))),
        bug("M21", "a seal counts whatever number is answered",
            lock(L::AnySeal), FenceUnique,
            Model(|| Bounds { requests_twice: 1, ..fencing(NAMED, [0; 5]) })),
        bug("M21b", "the same, and latecomers are sealed too",
            lock(L::AnySealOfLatecomers), FenceUnique, Model(|| fencing(NAMED, [0; 5]))),
        bug("M24", "every call has the same token",
            lock(L::SameToken), FenceUnique,
            Model(|| Bounds { clients: 1, acquires: [2, 1, 1], ..fencing(ALL, [0; 5]) })),
        unique("M25", "extend re-creates keys and revives",
            both(L::Revived, NodeBug::ExtendCreates), HoldOrder,
            Model(|| Bounds { nodes: 2, validity_ticks: 1, reductions: NODE, ..reviving() })),
        bug("M26", "a lapsed lease is revived", lock(L::Revived), HoldOrder, Model(reviving)),
        bug("L1", "a failed attempt is not undone",
            lock(L::NoUndo), NoGhost, Model(|| alone(Invariant::NoGhost))),
        bug("L3", "an attempt ends only when a majority says yes",
            lock(L::NoRefusals), Termination, Model(|| alone(Invariant::Termination))),
        bug("L4", "all retries wait equally long", lock(L::NoJitter), Progress, SYNCHRONOUS),
        bug("L5", "one node after the other, without a deadline",
            lock(L::OneByOne), Termination, Model(|| alone(Invariant::Termination))),
        bug("Q1", "a notification counts as a yes", lock(L::NotifiedIsYes), Witness, SYNCHRONOUS),
        bug("Q6", "notifications begin one attempt after the other",
            lock(L::EndlessNotifications), Api, SYNCHRONOUS),
        unique("X1", "a node that does not vote counts as a yes",
            lock(L::QuarantineIsYes), Mutex,
            Model(|| Bounds { quarantine_ticks: FOR_GOOD, ..crashing() })),
        unique("X4", "the lock tells a longer validity than it relies on",
            lock(L::LongerLease), LeaseSound, SYNCHRONOUS),
        unique("X5", "a failed attempt is not undone at one node",
            lock(L::NoUndoAtOneNode), NoGhost, SYNCHRONOUS),
        unique("X6", "the end of a release is reported too late",
            lock(L::LateRelease), Termination, SYNCHRONOUS),
        unique("X7", "half of the validity is given away",
            lock(L::HalfValidity), NoFalseLoss, SYNCHRONOUS),
        unique("X8", "the lock says that it holds what it releases",
            lock(L::HeldInRelease), Api, SYNCHRONOUS),
        bug("X12", "a lock that its nodes reject still counts as held",
            lock(L::RejectionIsSilence), Api, SYNCHRONOUS),
        unique("X10", "neighbouring fences are swapped",
            lock(L::SwappedFences), FenceOrder, Model(|| fencing(ALL, [1; 5]))),
    ]
};

const fn lock(bug: LockBug) -> Planted {
    Planted::lock(bug)
}

const fn both(lock: LockBug, node: NodeBug) -> Planted {
    Planted { node, ..Planted::lock(lock) }
}

/// The shipped lock, with a bug in what goes in or comes out. Each bug uses the fields that it
/// needs.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PlantedLock {
    bug: LockBug,
    client: CoreClient,
    /// The commands of the latest round of acquires or extensions.
    round: Vec<Command>,
    /// Nodes of the round that have said yes.
    yes: NodeSet,
    /// The fence of the round.
    fence: Option<Fence>,
    /// The last request since the latest event.
    asked: Option<Asked>,
    token: Option<Token>,
    lease: Option<Lease>,
    time: Option<Instant>,
}

impl PlantedLock {
    pub(super) fn new(bug: LockBug, config: &Config) -> Self {
        Self {
            bug,
            client: CoreClient::new(spoil_config(bug, *config).unwrap_or(*config)),
            round: Vec::new(),
            yes: NodeSet::EMPTY,
            fence: None,
            asked: None,
            token: None,
            lease: None,
            time: None,
        }
    }

    const fn lock(&mut self) -> &mut Lock {
        &mut self.client.lock
    }

    /// The time that is passed to the lock.
    fn spoil_clock(&mut self, now: Instant) -> Instant {
        match (self.bug, self.client.lock.lease()) {
            (LockBug::LateMajority, _) => self.time.unwrap_or(now),
            (LockBug::Revived, Some(lease)) => {
                now.min(lease.valid_until.saturating_sub(Duration::from_nanos(1)))
            }
            (LockBug::LongerLease, _) => {
                self.time = self.time.filter(|until| now < *until);
                now
            }
            _ => now,
        }
    }

    fn handle_reply(&mut self, now: Instant, mut id: CommandId, op: &Op, mut reply: Reply) {
        let in_round = self.round.iter().any(|command| command.id == id);
        match (self.bug, op, reply) {
            (LockBug::AnyReply, ..) | (LockBug::AnyExtension, Op::Extend { .. }, _) => {
                id = self.sent_to(id.node()).unwrap_or(id);
            }
            (LockBug::HalfIsEnough, _, Reply::Accepted { .. }) if in_round => {
                // The first yes counts twice.
                let is_first = self.yes.is_empty();
                self.yes.insert(id.node());
                if let Some(other) = self.without_yes().filter(|_| is_first) {
                    self.lock().handle_reply(now, id, reply);
                    id = other;
                }
            }
            (LockBug::DuplicateYes, _, Reply::Accepted { .. }) if in_round => {
                if self.yes.contains(id.node()) {
                    id = self.without_yes().unwrap_or(id);
                }
                self.yes.insert(id.node());
            }
            (LockBug::ExtendedFromReply, Op::Extend { .. }, Reply::Accepted { .. }) => {
                self.extend_from(now, id.node(), reply);
            }
            (LockBug::OneExtendsAll, Op::Extend { .. }, Reply::Accepted { .. }) if in_round => {
                for command in self.round.clone() {
                    self.lock().handle_reply(now, command.id, reply);
                }
            }
            (LockBug::ShortFirstExtension, ..) if in_round => {
                reply = Reply::Rejected { remaining: None, fence: None };
            }
            (
                LockBug::LargestFence | LockBug::SmallestFence,
                _,
                Reply::Accepted { fence: Some(fence) },
            ) if in_round => return self.grant_unsealed(now, id.node(), fence),
            (
                LockBug::AnySeal | LockBug::AnySealOfLatecomers,
                Op::Seal { fence, .. },
                Reply::Accepted { .. },
            ) => reply = Reply::Accepted { fence: Some(*fence) },
            (
                LockBug::AnySealOfLatecomers,
                Op::Acquire { .. },
                Reply::Accepted { fence: Some(fence) },
            ) => {
                let below = self.fence.and_then(|sealed| Fence::new(sealed.get() - 1));
                let fence = below.map_or(fence, |below| fence.min(below));
                reply = Reply::Accepted { fence: Some(fence) };
            }
            (LockBug::RejectionIsSilence, Op::Extend { .. }, Reply::Rejected { .. }) => {
                reply = Reply::Unknown;
            }
            (LockBug::NoRefusals, _, Reply::Rejected { .. }) if self.is_acquiring() => return,
            (LockBug::OneByOne, ..) => self.round.retain(|command| command.id != id),
            (LockBug::QuarantineIsYes, _, Reply::Quarantined { .. }) => {
                reply = Reply::Accepted { fence: None };
            }
            _ => {}
        }
        self.lock().handle_reply(now, id, reply);
    }

    /// The command of the latest round to `node`.
    fn sent_to(&self, node: NodeId) -> Option<CommandId> {
        self.round.iter().map(|command| command.id).find(|id| id.node() == node)
    }

    /// A command of the latest round to a node that has not said yes.
    fn without_yes(&self) -> Option<CommandId> {
        self.round.iter().map(|command| command.id).find(|id| !self.yes.contains(id.node()))
    }

    fn is_acquiring(&self) -> bool {
        self.asked == Some(Asked::Acquire) && self.client.lock.lease().is_none()
    }

    /// Passes `reply` to the lock as if it answered an extension sent now. A copy of the lock
    /// supplies the command's id.
    fn extend_from(&mut self, now: Instant, node: NodeId, reply: Reply) {
        let mut copy = self.client.lock;
        for command in &self.round {
            copy.handle_reply(now, command.id, Reply::Unknown);
        }
        copy.extend(now).unwrap_or(());
        while let Some(command) = copy.poll_command() {
            if command.id.node() == node {
                self.lock().handle_reply(now, command.id, reply);
            }
        }
    }

    /// Waits for a majority, and then lets each of its nodes answer the same number.
    fn grant_unsealed(&mut self, now: Instant, node: NodeId, fence: Fence) {
        let choose = if self.bug == LockBug::LargestFence { Fence::max } else { Fence::min };
        self.fence = Some(self.fence.map_or(fence, |other| choose(other, fence)));
        self.yes.insert(node);
        if self.yes.len() < self.client.lock.config().quorum().majority() {
            return;
        }
        let reply = Reply::Accepted { fence: self.fence };
        for command in self.round.clone() {
            if self.yes.contains(command.id.node()) {
                self.lock().handle_reply(now, command.id, reply);
            }
        }
    }

    fn handle_notification(&mut self, now: Instant, node: usize) {
        let acquire = NodeId::new(node).and_then(|node| self.sent_to(node));
        match (self.bug, acquire) {
            (LockBug::NotifiedIsYes, Some(id)) if self.is_acquiring() => {
                self.lock().handle_reply(now, id, Reply::Accepted { fence: None });
            }
            (LockBug::EndlessNotifications, _) => {
                self.lock().handle_listening(now, NodeSet::EMPTY);
                self.lock().handle_listening(now, NodeSet::first(MAX_NODES));
            }
            _ => {}
        }
    }

    /// Returns the faulty replacement for `command`.
    fn spoil_command(&mut self, now: Instant, mut command: Command) -> Option<Command> {
        use LockBug as Bug;
        let node = command.id.node();
        match (self.bug, &mut command.op) {
            (Bug::NoDriftMargin, Op::Acquire { ttl, .. } | Op::Extend { ttl, .. }) => {
                *ttl = Ttl::new(self.client.lock.config().validity()).unwrap_or(*ttl);
            }
            (Bug::LateMajority, Op::Acquire { .. }) => {
                self.time.get_or_insert(now);
            }
            (
                Bug::SameToken,
                Op::Acquire { token, .. }
                | Op::Seal { token, .. }
                | Op::Extend { token, .. }
                | Op::Release { token, .. },
            ) => *token = *self.token.get_or_insert(*token),
            (Bug::ShortFirstExtension, Op::Extend { ttl, .. }) if self.is_of_round(&command.id) => {
                *ttl = Ttl::from_millis(u64::from(ttl.as_millis() / 2)).unwrap_or(*ttl);
                self.round.push(command);
            }
            (Bug::NoUndo | Bug::NoUndoAtOneNode, Op::Release { token, position }) => {
                // Two nodes are both needed: the lock could not be taken again.
                let nodes = self.client.lock.config().quorum().nodes().len();
                let is_affected = self.bug == Bug::NoUndo || node.index() == 0 && nodes > 2;
                if is_affected && self.token != Some(*token) {
                    // The node rejects the release of an unknown token, so the lock considers its
                    // key gone.
                    (*token, *position) = (Token::new([u8::MAX; 16], 0), None);
                }
            }
            (Bug::NeverReleases, Op::Release { .. }) => return None,
            (Bug::OneByOne, Op::Acquire { .. }) => {
                self.note(command);
                return None;
            }
            (Bug::AnySealOfLatecomers, Op::Seal { fence, .. }) => {
                self.fence = self.fence.max(Some(*fence));
            }
            (
                Bug::HalfIsEnough
                | Bug::AnyReply
                | Bug::DuplicateYes
                | Bug::LargestFence
                | Bug::SmallestFence
                | Bug::AnySealOfLatecomers
                | Bug::NotifiedIsYes,
                Op::Acquire { .. },
            )
            | (
                Bug::ExtendedFromReply | Bug::OneExtendsAll | Bug::AnyExtension,
                Op::Extend { .. },
            ) => {
                self.note(command);
            }
            _ => {}
        }
        Some(command)
    }

    fn is_of_round(&self, id: &CommandId) -> bool {
        self.round.first().is_none_or(|first| first.id.round() == id.round())
    }

    fn note(&mut self, command: Command) {
        if !self.is_of_round(&command.id) {
            self.round.clear();
            (self.yes, self.fence) = (NodeSet::EMPTY, None);
        }
        self.round.push(command);
    }

    /// The event that the application gets instead of `event`.
    fn spoil_event(&mut self, now: Instant, mut event: Event) -> Event {
        match (self.bug, &mut event) {
            (LockBug::ValidFromReply, Event::Granted(lease)) => {
                lease.valid_until = now.saturating_add(self.client.lock.config().validity());
                self.adopt(now, lease);
            }
            (LockBug::LateMajority, event) => {
                self.time = None;
                if let Event::Granted(lease) = event {
                    let soon = now.saturating_add(Duration::from_millis(1));
                    lease.valid_until = lease.valid_until.max(soon);
                    self.adopt(now, lease);
                }
            }
            (
                LockBug::HeldInRelease,
                Event::Granted(lease) | Event::Extended(lease) | Event::AtRisk { lease, .. },
            ) => self.lease = Some(*lease),
            (
                LockBug::HeldInRelease,
                Event::Released(_) | Event::Lost { .. } | Event::Failed { .. },
            ) => {
                self.lease = None;
            }
            (LockBug::NoUndo | LockBug::NoUndoAtOneNode, Event::Granted(lease)) => {
                self.token = Some(lease.token);
            }
            (LockBug::LongerLease, Event::Granted(_)) => {
                self.time = Some(now.saturating_add(Duration::from_micros(1)));
            }
            _ => {}
        }
        if let Event::Granted(lease)
        | Event::Extended(lease)
        | Event::AtRisk { lease, .. }
        | Event::Lost { lease, .. } = &mut event
        {
            *lease = self.spoil_lease(*lease);
        }
        event
    }

    /// Replaces the lock by one that holds `lease`.
    fn adopt(&mut self, now: Instant, lease: &Lease) {
        let config = *self.client.lock.config();
        *self.lock() = Lock::adopt(config, now, lease);
    }

    /// The lease that the application sees instead of `lease`.
    fn spoil_lease(&self, lease: Lease) -> Lease {
        match (self.bug, self.time) {
            (LockBug::SameToken, _) => Lease { token: self.token.unwrap_or(lease.token), ..lease },
            (LockBug::LongerLease, Some(_)) => {
                let more = self.client.lock.config().ttl().as_duration() / 4;
                Lease { valid_until: lease.valid_until.saturating_add(more), ..lease }
            }
            (LockBug::SwappedFences, _) => {
                // 2 and 3, 4 and 5, and so on.
                let swapped = lease.fence.and_then(|fence| Fence::new(fence.get() ^ 1));
                Lease { fence: swapped.or(lease.fence), ..lease }
            }
            _ => lease,
        }
    }
}

impl Client for PlantedLock {
    type Request = CoreRequest;

    fn input(&mut self, now: Instant, input: Input<CoreRequest>, out: &mut Outbox<CoreRequest>) {
        let first = self.round.first().copied();
        let lock_time = self.spoil_clock(now);
        match input {
            Input::Reply { request: CoreRequest { id: Some(id), op, .. }, reply, .. } => {
                self.handle_reply(lock_time, id, &op, reply);
            }
            Input::Notification { node, .. } => {
                self.client.feed(lock_time, input);
                self.handle_notification(lock_time, node);
            }
            Input::Acquire { .. }
            | Input::Extend
            | Input::Release
            | Input::Reply { .. }
            | Input::Timeout => self.client.feed(lock_time, input),
        }
        while let Some(command) = self.lock().poll_command() {
            self.asked = Some(CoreRequest::new(None, command.op).asked());
            if let Some(command) = self.spoil_command(now, command) {
                out.command(&command);
            }
        }
        let next = self.round.first().filter(|next| first != Some(**next));
        if let (LockBug::OneByOne, Some(next)) = (self.bug, next) {
            out.command(next);
        }
        while let Some(event) = self.lock().poll_event() {
            self.asked = None;
            let event = self.spoil_event(now, event);
            out.tell(event);
        }
    }

    fn wake_at(&self) -> Option<Instant> {
        let at = self.client.wake_at();
        match (self.bug, self.client.lease()) {
            (LockBug::LateMajority, _) => at.filter(|_| self.time.is_none()),
            (LockBug::Revived, Some(lease)) => at.filter(|at| *at != lease.valid_until),
            (LockBug::NoRefusals, _) => at.filter(|_| !self.is_acquiring()),
            (LockBug::OneByOne, _) => at.filter(|_| self.round.is_empty()),
            (LockBug::LongerLease, _) => at.into_iter().chain(self.time).min(),
            (LockBug::LateRelease, _) if self.asked == Some(Asked::Release) => {
                let late = self.client.lock.config().ttl().as_duration();
                at.map(|at| at.saturating_add(late))
            }
            (LockBug::NeverWakes, _) => None,
            _ => at,
        }
    }

    fn lease(&self) -> Option<Lease> {
        self.client.lease().or(self.lease).map(|lease| self.spoil_lease(lease))
    }

    fn is_idle(&self) -> bool {
        self.client.is_idle()
    }
}

/// The configuration with the bug, if that is where the bug is.
fn spoil_config(bug: LockBug, config: Config) -> Option<Config> {
    match (bug, config.renewal()) {
        (LockBug::NoDriftMargin, renewal) => {
            // Its validity is the ttl of `config`.
            let drift = Drift::from_ppm(0)?;
            let ttl = config.ttl().as_duration() + drift.margin(config.ttl());
            let longer = Config::new(config.quorum(), Ttl::new(ttl).ok()?).ok()?;
            let longer = longer.with_drift(drift).ok()?.with_min_validity(config.min_validity());
            let longer = longer.ok()?.with_node_timeout(config.node_timeout()).ok()?;
            let longer = longer.with_retry(config.retry());
            Some(renewal.map_or(longer, |renewal| longer.with_renewal(renewal)))
        }
        (LockBug::NoJitter, _) => {
            let retry = config.retry().with_delays(Retry::MIN_DELAY, Retry::MIN_DELAY);
            Some(config.with_retry(retry))
        }
        (LockBug::HalfValidity, _) => config.with_drift(Drift::from_ppm(500_000)?).ok(),
        _ => None,
    }
}
