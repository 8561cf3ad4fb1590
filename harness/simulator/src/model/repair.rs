//! The model of a lock that is renewed and repaired (R22 in `docs/protocol.md`).
//!
//! A *repair* sets the holder's key again on a node that lacks it. That node is then on
//! *probation*: its vote does not count until it has accepted a later extension.
//!
//! In the general model, any message can be in flight forever. A renewal sends a command to each
//! node on each tick, so that model has too many states before the first probation ends. This model
//! runs the same [`Lock`] on the same nodes, but is narrower in other ways:
//!
//! - It begins with a grant by all nodes but the last, whose acquire is lost.
//! - A repair and its reply can be delayed for any time. An extension gets its reply within its
//!   tick or is lost, except for a bounded number of *late* extensions.
//! - A rival takes a majority in one step, and releases it in one step.
//! - A revoker runs the shipped [`Survey`] and [`Revocation`], and the nodes run their commands.
//! - The holder hands its lock over at most once, and only while a node is on probation. It does
//!   not do so beside a standby, or if its extensions can be late.
//! - Time ends after `Bounds::extensions` ticks, each of which has at most one renewal.
//!
//! A revocation breaks mutual exclusion on purpose, and so does a crash without a quarantine. In
//! these cases, the holder only has to detect the loss: a renewal must fail if it begins after a
//! rival's grant, or after a completed revocation. A violation of this rule is reported as
//! [`Invariant::Api`].

use std::fmt;
use std::hash::Hash;
use std::time::Duration;

use redlatch_core::internal::Lock;
use redlatch_core::internal::inspection::Sighting;
use redlatch_core::internal::recipes::revoke::{Pass, Read, Revocation, Survey};
use redlatch_core::internal::wire::KeyState;
use redlatch_core::{
    CommandId, Config, Event, Instant, NodeId, NodeList, NodeSet, Op, Pattern, Renewal, Reply,
    Token,
};
use redlatch_node::internal::{Cell, reservation};

use super::bounds::{Bounds, BoundsError, MAX_CLIENTS, TICK_MS, TICK_NANOS};
use super::client::nonce;
use super::dissect::{CLIENT_EPOCH, Dissector, TimeFrame, digest, mix};
use super::explore::{Budget, Outcome};
use super::narrow::{Narrow, search};
use super::node::{NodeState, Subscriber};
use crate::check::{Coverage, Invariant, Situation};

const NODES: usize = 3;
/// The node that lacks the key at first.
const LAST_NODE: usize = NODES - 1;
const HOLDER: u8 = 0;
/// The rival or the revoker.
const OPPONENT: u8 = 1;
const STANDBY: u8 = 2;
const OWN_ADDRESSES: [&str; NODES] = ["n0", "n1", "n2"];
const CLIENT_NAMES: [u8; MAX_CLIENTS] = [0, 1, 2];

/// A model of renewal and repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairModel {
    /// The holder is alone, and one extension or its reply may be late.
    Alone,
    /// A rival contends for the lock, and a node that crashes is quarantined.
    Guarded,
    /// A rival contends for the lock, and a node that crashes votes immediately.
    Unguarded,
    /// An operator revokes the lock, and cannot reach one of the nodes.
    Revoked,
    /// As `Revoked`, and a standby may reserve one free node first.
    RevokedBesideStandby,
    /// As `Revoked`, and the holder may hand its lock over.
    RevokedAndHandedOver,
}

/// A planted bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "bugs"), expect(dead_code, reason = "only `bugs` plants them"))]
pub(crate) enum RepairBug {
    /// The lock takes the reply to a repair as the node's promise to keep the key for a full ttl.
    ReplyIsPromise,
    /// A repaired node counts towards the majority as soon as it accepts an extension.
    NoProbation,
    /// The revoker visits each node only once.
    RevokerLooksOnce,
    /// The revoker does not return to a node on which it has replaced a key.
    RevokerTrustsReplaced,
    /// A repair replaces another client's key.
    TakesAnyKey,
    /// A lease does not name the nodes on probation, so its adopter counts them.
    AdopterCountsAll,
    /// An adopter with other addresses takes the nodes on probation for some of its own.
    AdopterGuesses,
}

impl RepairModel {
    /// All models but `Revoked`, which the last two include. Together they take seconds.
    pub const ALL: [Self; 5] = [
        Self::Alone,
        Self::Guarded,
        Self::Unguarded,
        Self::RevokedBesideStandby,
        Self::RevokedAndHandedOver,
    ];

    /// Returns the default bounds. A search reads only `extensions`, `validity_ticks`, `crashes`,
    /// `keep`, `quarantine_ticks` and `invariants`.
    #[must_use]
    pub fn bounds(self) -> Bounds {
        let exclusion = Bounds {
            extensions: 4,
            invariants: vec![Invariant::Witness, Invariant::Mutex, Invariant::Api],
            ..Bounds::exclusion(NODES, 2)
        };
        let final_loss = Bounds { invariants: vec![Invariant::Api], ..exclusion.clone() };

        match self {
            Self::Alone => Bounds { clients: 1, validity_ticks: 3, extensions: 5, ..exclusion },
            Self::Guarded => Bounds { crashes: 1, ..exclusion },
            Self::Unguarded => Bounds { crashes: 1, quarantine_ticks: 0, ..final_loss },
            Self::Revoked | Self::RevokedBesideStandby | Self::RevokedAndHandedOver => final_loss,
        }
    }

    /// Explores every interleaving of Redlatch's lock within `bounds`, on one thread.
    ///
    /// # Errors
    /// [`BoundsError`] if the bounds are invalid.
    pub fn explore(self, bounds: &Bounds, budget: &Budget) -> Result<Outcome, BoundsError> {
        self.explore_with(None, bounds, budget)
    }

    const fn hands_over(self) -> bool {
        matches!(self, Self::Guarded | Self::Unguarded | Self::RevokedAndHandedOver)
    }

    pub(crate) fn explore_with(
        self,
        bug: Option<RepairBug>,
        bounds: &Bounds,
        budget: &Budget,
    ) -> Result<Outcome, BoundsError> {
        let config = Bounds { nodes: NODES, invariants: Vec::new(), ..bounds.clone() }.config(0)?;
        let config = config.with_renewal(Renewal::up_to(Duration::MAX));
        let model = Search { model: self, bug, bounds, config, reached: Reached::default() };
        Ok(search(model, &format!("repair, {self:?}: {}", bounds.name()), budget))
    }
}

#[derive(Clone, Debug)]
struct State {
    ticks: u8,
    lock: Lock,
    nodes: [NodeState<Cell<1>>; NODES],
    messages: Vec<Message>,
    opponent: Opponent,
    /// What the revoker has read. The fingerprint omits it: the holder is the only writer, so the
    /// revoker's commands follow from its `Revocation`.
    survey: Option<Survey<[Read; NODES]>>,
    tenure: Tenure,
    /// Whether a standby may still reserve a node.
    has_standby: bool,
    /// Whether the holder may still hand its lock over.
    may_hand_over: bool,
    crashes_left: u8,
    late_left: u8,
    /// The nodes to which a planted bug has sent a repair without the lock's knowledge, so that the
    /// lock has not put them on probation. Each renewal clears the set.
    repaired_secretly: NodeSet,
}

/// An in-flight command of the holder, or the reply to that command.
#[derive(Clone, Copy, Debug)]
struct Message {
    id: CommandId,
    op: Op,
    reply: Option<Reply>,
    /// Whether the message survives the current tick. All other messages are lost when the tick
    /// ends.
    is_late: bool,
    /// Whether the sender has handed its lock over, so that no client gets the reply.
    is_orphan: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Opponent {
    Waiting,
    /// The rival holds the lock until this tick.
    Holding {
        until: u8,
    },
    /// The *revoker*, an operator who revokes the lock, is visiting the nodes that it can reach.
    /// `pass` has the nodes that it has yet to visit in this pass.
    Revoking {
        revocation: Revocation,
        pass: Pass,
    },
    Done,
}

/// Whether the holder may still renew its lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Tenure {
    Unbroken,
    /// A rival was granted the lock, or a revocation is complete.
    Broken,
    /// A renewal has begun after the tenure was broken, and must fail.
    RenewingInVain,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    /// The holder receives the reply to the message at this index. If the node has not executed the
    /// message yet, it does so first.
    Deliver(usize),
    /// A node runs a message, and its reply is late.
    Execute(usize),
    /// Time passes. Messages that are not late are lost, except for the message at this index,
    /// which becomes late.
    Tick(Option<usize>),
    Expire(NodeId),
    Crash(NodeId),
    RivalAcquires {
        without: NodeId,
    },
    RivalReleases,
    RevokerBegins {
        without: NodeId,
    },
    RevokerVisits(NodeId),
    StandbyReserves(NodeId),
    HandOver {
        has_same_addresses: bool,
    },
}

/// The coverage of a search.
#[derive(Debug, Default)]
struct Reached {
    coverage: Coverage,
    has_repaired: bool,
    /// Whether the vote of a repaired node has decided a renewal.
    has_counted_again: bool,
    /// Whether a renewal has begun after a rival's grant or a revocation.
    has_renewed_in_vain: bool,
    has_handed_over: bool,
}

struct Search<'a> {
    model: RepairModel,
    bug: Option<RepairBug>,
    bounds: &'a Bounds,
    config: Config,
    reached: Reached,
}

impl Narrow for Search<'_> {
    type State = State;
    type Step = Step;

    fn initial(&mut self) -> State {
        let mut state = State {
            ticks: 0,
            lock: Lock::new(self.config),
            nodes: [NodeState::new(Cell::default(), 0, &[]); NODES],
            messages: Vec::new(),
            opponent: Opponent::Waiting,
            survey: None,
            tenure: Tenure::Unbroken,
            has_standby: self.model == RepairModel::RevokedBesideStandby,
            may_hand_over: self.model.hands_over(),
            crashes_left: self.bounds.crashes,
            late_left: u8::from(self.model == RepairModel::Alone),
            repaired_secretly: NodeSet::EMPTY,
        };

        let now = state.now();
        _ = state.lock.acquire(now, nonce(HOLDER, 1), None);
        let acquires: Vec<_> = std::iter::from_fn(|| state.lock.poll_command()).collect();
        for command in acquires.iter().filter(|command| command.id.node().index() != LAST_NODE) {
            let reply = self.execute(&mut state, command.id.node(), &command.op);
            state.lock.handle_reply(now, command.id, reply);
        }

        if let Some(Event::Granted(_)) = state.lock.poll_event() {
            self.reached.coverage.insert(Situation::Granted);
        }
        state
    }

    fn steps(&self, state: &State) -> Vec<Step> {
        let mut steps = Vec::new();
        let has_time = state.ticks < self.bounds.extensions;
        if has_time {
            steps.push(Step::Tick(None));
        }

        for (index, message) in state.messages.iter().enumerate() {
            steps.push(Step::Deliver(index));
            let awaits_reply = message.reply.is_none() && !message.is_orphan;
            if awaits_reply && (message.is_late || state.late_left > 0) {
                steps.push(Step::Execute(index));
            }
            if has_time && !message.is_late && state.late_left > 0 {
                steps.push(Step::Tick(Some(index)));
            }
        }

        for node in all_nodes() {
            if state.nodes[node.index()].expired(true).is_some() {
                steps.push(Step::Expire(node));
            }
            if state.crashes_left > 0 {
                steps.push(Step::Crash(node));
            }
        }

        if state.may_hand_over && state.lock.probation(&self.list(OWN_ADDRESSES)) != 0 {
            steps.extend([true, false].map(|it| Step::HandOver { has_same_addresses: it }));
        }

        match (state.opponent, self.model) {
            (Opponent::Done, _) | (Opponent::Waiting, RepairModel::Alone) => {}
            (Opponent::Waiting, RepairModel::Guarded | RepairModel::Unguarded) => {
                let is_free = |node: NodeId| {
                    let node = &state.nodes[node.index()];
                    node.owner().is_none() && !node.is_quarantined()
                };
                let choices = all_nodes().iter().filter(|it| all_but(*it).iter().all(is_free));
                steps.extend(choices.map(|without| Step::RivalAcquires { without }));
            }
            (
                Opponent::Waiting,
                RepairModel::Revoked
                | RepairModel::RevokedBesideStandby
                | RepairModel::RevokedAndHandedOver,
            ) => {
                steps.extend(all_nodes().iter().map(|without| Step::RevokerBegins { without }));

                let is_free = |node: &NodeId| state.nodes[node.index()].owner().is_none();
                let free = all_nodes().iter().filter(|node| state.has_standby && is_free(node));
                steps.extend(free.map(Step::StandbyReserves));
            }
            (Opponent::Holding { .. }, _) => steps.push(Step::RivalReleases),
            (Opponent::Revoking { pass, .. }, _) => {
                steps.extend(pass.nodes.iter().map(Step::RevokerVisits));
            }
        }
        steps
    }

    fn take(&mut self, state: &mut State, step: Step) -> Result<(), Invariant> {
        match step {
            Step::Deliver(index) => self.deliver(state, index)?,
            Step::Execute(index) => {
                let Message { id, op, .. } = state.messages[index];
                state.messages[index].reply = Some(self.execute(state, id.node(), &op));
                state.make_late(index);
            }
            Step::Tick(late) => {
                state.tick(late);
                state.lock.handle_timeout(state.now());
                self.drain(state)?;
            }
            Step::Expire(node) => {
                let node = &mut state.nodes[node.index()];
                *node = node.expired(true).unwrap_or(*node);
            }
            Step::Crash(node) => {
                let node = &mut state.nodes[node.index()];
                *node = node.crashed(self.bounds.keep, self.bounds.quarantine_ticks);
                state.crashes_left -= 1;
                self.reached.coverage.insert(Situation::NodeCrashed);
            }
            Step::RivalAcquires { without } => {
                let ttl = self.config.ttl();
                let acquire = Op::Acquire { token: opponent_token(), ttl, proposal: None };
                for node in all_but(without) {
                    self.execute(state, node, &acquire);
                }
                let until = state.ticks.saturating_add(self.bounds.validity_ticks);
                state.opponent = Opponent::Holding { until };
                state.tenure = Tenure::Broken;
            }
            Step::RivalReleases => {
                let release = Op::Release { token: opponent_token(), position: None };
                for node in all_nodes() {
                    self.execute(state, node, &release);
                }
                state.opponent = Opponent::Done;
            }
            Step::RevokerBegins { without } => self.begin_revocation(state, without),
            Step::RevokerVisits(node) => self.revoke_on(state, node),
            Step::StandbyReserves(node) => {
                state.nodes[node.index()].reserve(reservation(&nonce(STANDBY, 1)));
                state.has_standby = false;
            }
            Step::HandOver { has_same_addresses } => self.hand_over(state, has_same_addresses)?,
        }
        self.check_exclusion(state)
    }

    fn fingerprint(state: &State) -> Option<u64> {
        (!state.is_final()).then(|| state.fingerprint())
    }

    fn describe(&self, state: &State, step: Step) -> String {
        let run = |index: usize| {
            let message = state.messages[index];
            let node = message.id.node();
            let reply = self.execute(&mut state.clone(), node, &message.op);
            let is_accepted = matches!(reply, Reply::Accepted { .. });
            let verb = if is_accepted { "accepts" } else { "rejects" };
            format!("n{} {verb} {message}", node.index())
        };

        match step {
            Step::Deliver(index) if state.messages[index].reply.is_some() => {
                let message = state.messages[index];
                format!("c0 gets the reply of n{} to {message}", message.id.node().index())
            }
            Step::Deliver(index) if state.messages[index].is_orphan => run(index),
            Step::Deliver(index) => format!("{}, and c0 gets the reply", run(index)),
            Step::Execute(index) => format!("{}, and its reply is delayed", run(index)),
            Step::Tick(_) => format!("{TICK_MS} ms passes"),
            Step::Expire(node) => format!("the key of n{} expires", node.index()),
            Step::Crash(node) => format!("n{} crashes, and is back", node.index()),
            Step::RivalAcquires { without } => {
                format!("c1 is granted the lock by all nodes but n{}", without.index())
            }
            Step::RivalReleases => "c1 releases the lock".to_owned(),
            Step::RevokerBegins { without } => {
                format!("c1 begins to revoke the lock, and cannot reach n{}", without.index())
            }
            Step::RevokerVisits(node) => {
                format!("c1 replaces the token on n{}, if it is there", node.index())
            }
            Step::StandbyReserves(node) => format!("n{} reserves its key for c2", node.index()),
            Step::HandOver { has_same_addresses } => {
                let addresses = if has_same_addresses { "the same" } else { "other" };
                format!("c0 continues in a process that has {addresses} addresses for the nodes")
            }
        }
    }

    fn describe_violation(&self, invariant: Invariant) -> &'static str {
        match (invariant, self.model) {
            (
                Invariant::Api,
                RepairModel::Revoked
                | RepairModel::RevokedBesideStandby
                | RepairModel::RevokedAndHandedOver,
            ) => "c0 renews its lock after it was revoked",
            (Invariant::Api, _) => "c0 renews its lock after c1 was granted it",
            (Invariant::Mutex, _) => "c0 and c1 believe at once that they hold the lock",
            _ => "a client believes that it holds the lock, but only a minority backs it",
        }
    }

    fn coverage(&self) -> (Coverage, Vec<&'static str>) {
        let must_notice = !matches!(self.model, RepairModel::Alone | RepairModel::Guarded);
        let situations = [
            ("repaired", self.reached.has_repaired),
            ("counted-again", self.reached.has_counted_again),
            ("renewed-in-vain", self.reached.has_renewed_in_vain || !must_notice),
            ("handed-over", self.reached.has_handed_over || !self.model.hands_over()),
        ];
        let missing = situations.into_iter().filter(|(_, is_reached)| !is_reached);
        (self.reached.coverage, missing.map(|(name, _)| name).collect())
    }
}

impl Search<'_> {
    /// Replaces the holder's lock with one that has adopted its lease.
    fn hand_over(&mut self, state: &mut State, has_same_addresses: bool) -> Result<(), Invariant> {
        let Some(lease) = state.lock.lease() else { return Ok(()) };
        let own = self.list(OWN_ADDRESSES);
        let list = match self.bug {
            _ if has_same_addresses => own,
            Some(RepairBug::AdopterGuesses) => self.list(["n2", "n0", "n1"]),
            _ => self.list(["a", "b", "c"]),
        };
        let probation = match self.bug {
            Some(RepairBug::AdopterCountsAll) => 0,
            _ => state.lock.probation(&own),
        };
        state.lock = Lock::adopt_on(self.config, state.now(), &list, &lease, probation);

        state
            .messages
            .retain(|message| matches!(message.op, Op::Repair { .. }) && message.reply.is_none());
        for message in &mut state.messages {
            message.is_orphan = true;
        }

        state.may_hand_over = false;
        self.reached.has_handed_over = true;
        self.drain(state).map(drop)
    }

    fn list(&self, addresses: [&str; NODES]) -> NodeList {
        NodeList::new(self.config.quorum(), addresses.into_iter().map(str::as_bytes))
    }

    fn execute(&self, state: &mut State, node: NodeId, op: &Op) -> Reply {
        let node = &mut state.nodes[node.index()];
        if self.bug == Some(RepairBug::TakesAnyKey) && matches!(op, Op::Repair { .. }) {
            let replace = Op::Replace { token: op.token(), old: Pattern::AnyToken };
            *node = node.apply(&replace, Subscriber::Absent).map_or(*node, |(next, _)| next);
        }

        let Some((next, reply)) = node.apply(op, Subscriber::Absent) else { return Reply::Unknown };
        *node = next;
        reply
    }

    fn deliver(&mut self, state: &mut State, index: usize) -> Result<(), Invariant> {
        let Message { id, op, reply, is_orphan, .. } = state.messages.remove(index);
        let reply = reply.unwrap_or_else(|| self.execute(state, id.node(), &op));
        self.reached.has_repaired |=
            matches!(op, Op::Repair { .. }) && matches!(reply, Reply::Accepted { .. });
        if is_orphan {
            return Ok(());
        }

        state.lock.handle_reply(state.now(), id, reply);
        let is_extended = self.drain(state)?;
        self.reached.has_counted_again |= is_extended && id.node().index() == LAST_NODE;
        Ok(())
    }

    /// Sends the lock's commands, and checks its event. Returns `true` if the event is an
    /// extension.
    fn drain(&mut self, state: &mut State) -> Result<bool, Invariant> {
        if state.lock.lease().is_none() {
            // The lease is over. Reset the lock without sending releases, and keep only the repairs
            // in flight, which can still change a node.
            state.lock = Lock::new(self.config);
            state.messages.retain(|message| {
                matches!(message.op, Op::Repair { .. }) && message.reply.is_none()
            });
            return Ok(false);
        }

        self.send_commands(state);
        let is_extended = matches!(state.lock.poll_event(), Some(Event::Extended(_)));
        if is_extended {
            self.reached.coverage.insert(Situation::Extended);
            self.require(Invariant::Api, state.tenure != Tenure::RenewingInVain)?;
        }
        Ok(is_extended)
    }

    fn send_commands(&mut self, state: &mut State) {
        let skips_probation =
            matches!(self.bug, Some(RepairBug::ReplyIsPromise | RepairBug::NoProbation));

        let mut fork = state.lock;
        while let Some(command) = fork.poll_command() {
            let (mut id, op) = (command.id, command.op);

            if !matches!(op, Op::Repair { .. }) {
                state.repaired_secretly = NodeSet::EMPTY;
                if state.tenure == Tenure::Broken {
                    state.tenure = Tenure::RenewingInVain;
                    self.reached.has_renewed_in_vain = true;
                }
            }

            // A repaired node is normally on *probation*, and has no vote for a while. The lock
            // begins the probation when it emits the repair. To plant a bug that skips the
            // probation, poll the repair only from `fork`, a copy of the lock. The real lock then
            // offers the same repair again after each input, so ignore the repeats.
            if matches!(op, Op::Repair { .. }) && skips_probation {
                if state.repaired_secretly.contains(id.node()) {
                    continue;
                }
                state.repaired_secretly.insert(id.node());
                if self.bug == Some(RepairBug::ReplyIsPromise) {
                    id = self.forge_extension(state, id.node()).unwrap_or(id);
                }
            } else {
                state.lock = fork;
            }
            state.messages.push(Message {
                id,
                op,
                reply: None,
                is_late: matches!(op, Op::Repair { .. }),
                is_orphan: false,
            });
        }
    }

    /// Forges the id of an extension that is sent to `node` now. The lock takes a reply with this
    /// id as the node's promise to keep the key. But the id has the round number of the acquire, so
    /// the reply is not a vote for the current renewal.
    fn forge_extension(&self, state: &State, node: NodeId) -> Option<CommandId> {
        let mut twin = Lock::adopt(self.config, state.now(), &state.lock.lease()?);
        twin.extend(state.now()).ok()?;
        std::iter::from_fn(|| twin.poll_command()).map(|it| it.id).find(|id| id.node() == node)
    }

    /// Lets the revoker read all nodes but one, in one step.
    fn begin_revocation(&self, state: &mut State, without: NodeId) {
        let reads = std::array::from_fn(|index| {
            let (node, token) = (NodeId::new(index).unwrap_or(without), state.nodes[index].owner());
            let remaining = token.map(|_| self.config.ttl().as_duration());
            let key = KeyState { holder: token.map(|_| 0), remaining, fence: None };
            (node, (node != without).then_some(Sighting { key, token }))
        });

        let token = Token::revoking(nonce(OPPONENT, 1));
        let survey = state.survey.insert(Survey { token, is_foreign: false, reads });
        if let Ok(revocation) = survey.begin(self.config.quorum()) {
            self.begin_pass(state, revocation);
        }
    }

    fn begin_pass(&self, state: &mut State, mut revocation: Revocation) {
        while let Ok(mut pass) = revocation.next_pass() {
            if self.bug == Some(RepairBug::RevokerTrustsReplaced) {
                pass.nodes = pass.nodes.minus(revocation.replaced);
            }
            let is_skipped = pass.writer.is_some() && self.bug == Some(RepairBug::RevokerLooksOnce);
            if !pass.nodes.is_empty() && !is_skipped {
                state.opponent = Opponent::Revoking { revocation, pass };
                return;
            }
        }

        state.opponent = Opponent::Done;
        state.tenure = Tenure::Broken;
    }

    /// Runs the replacement of the current pass on `node`.
    fn revoke_on(&self, state: &mut State, node: NodeId) {
        let Opponent::Revoking { mut revocation, mut pass } = state.opponent else { return };
        let Some(survey) = state.survey else { return };

        let reply = self.execute(state, node, &survey.op(pass));
        revocation.handle_reply(node, Some(matches!(reply, Reply::Accepted { .. })));

        pass.nodes.remove(node);
        if pass.nodes.is_empty() {
            self.begin_pass(state, revocation);
        } else {
            state.opponent = Opponent::Revoking { revocation, pass };
        }
    }

    fn check_exclusion(&self, state: &State) -> Result<(), Invariant> {
        let lease = state.lock.lease().filter(|lease| state.now() < lease.valid_until);
        let holder = lease.map(|lease| lease.token);
        let is_rival_valid =
            matches!(state.opponent, Opponent::Holding { until } if state.ticks < until);
        let rival = is_rival_valid.then(opponent_token);
        self.require(Invariant::Mutex, holder.is_none() || rival.is_none())?;

        for token in holder.iter().chain(&rival) {
            let backers = state.nodes.iter().filter(|it| it.has(token) || it.is_quarantined());
            self.require(Invariant::Witness, backers.count() > NODES / 2)?;
        }
        Ok(())
    }

    fn require(&self, invariant: Invariant, holds: bool) -> Result<(), Invariant> {
        if holds || !self.bounds.invariants.contains(&invariant) { Ok(()) } else { Err(invariant) }
    }
}

impl State {
    const fn now(&self) -> Instant {
        Instant::from_nanos(CLIENT_EPOCH + self.ticks as u64 * TICK_NANOS)
    }

    /// Returns `true` if the holder can have no further effect.
    fn is_final(&self) -> bool {
        self.lock.is_idle() && self.messages.is_empty()
    }

    fn tick(&mut self, late: Option<usize>) {
        if let Some(index) = late {
            self.make_late(index);
        }
        self.messages.retain(|message| message.is_late);
        self.nodes = self.nodes.map(|node| node.tick());
        self.ticks += 1;
    }

    fn make_late(&mut self, index: usize) {
        if !std::mem::replace(&mut self.messages[index].is_late, true) {
            self.late_left -= 1;
        }
    }

    /// Hashes the state. States that differ only in the order of nodes get the same hash.
    fn fingerprint(&self) -> u64 {
        let now = self.now().as_nanos();
        let frame = TimeFrame { epoch: CLIENT_EPOCH, now, max_age: u64::MAX };
        let mut form = Dissector::new(frame, CLIENT_NAMES);
        (&self.lock, self.opponent, self.tenure, self.repaired_secretly).hash(&mut form);
        (self.ticks, self.crashes_left, self.late_left).hash(&mut form);
        (self.has_standby, self.may_hand_over).hash(&mut form);

        let mut nodes: [u64; NODES] = std::array::from_fn(|node| {
            mix(digest(&form.nodes[node]), digest(&self.nodes[node].canonical_form(CLIENT_NAMES)))
        });
        for Message { id, op, reply, is_late, is_orphan } in &self.messages {
            let fields = Dissector::without_node_id(frame, CLIENT_NAMES, &(id, op, reply));
            // An orphan's id has no further effect.
            let fields = if *is_orphan { Vec::new() } else { fields };
            // Add the hashes, so that the order of messages does not matter.
            let node = &mut nodes[id.node().index()];
            *node = node.wrapping_add(mix(digest(&fields), u64::from(*is_late)));
        }

        nodes.sort_unstable();
        nodes.into_iter().fold(digest(&form.scalars), mix)
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if matches!(self.op, Op::Repair { .. }) { "repair" } else { "extension" };
        let sent_ms = (self.id.sent().as_nanos() - CLIENT_EPOCH) / TICK_NANOS * TICK_MS;
        write!(f, "the {kind} sent at {sent_ms} ms")
    }
}

const fn opponent_token() -> Token {
    Token::new(nonce(OPPONENT, 1), 1)
}

const fn all_nodes() -> NodeSet {
    NodeSet::first(NODES)
}

fn all_but(node: NodeId) -> NodeSet {
    all_nodes().minus(NodeSet::from_iter([node]))
}
