//! The model of one restart among three nodes, without the restart guard (R23 in
//! `docs/protocol.md`).
//!
//! A holder and a contender each run the shipped [`Session`] and [`NodeList`]. The holder calls
//! first, and the contender at any time after that. The first node restarts once, with or without
//! its key. The model is narrower than the general one in these ways:
//!
//! - The contender gets no vote from that node before the restart. Of two clients that share the
//!   node, one has its vote from before, and this is the one that is called the holder.
//! - A tick is as long as the grace, and so is the node timeout. A command runs within its
//!   tick or is lost, and time ends after `Bounds::extensions` ticks. So the doubt, which lasts a
//!   minute, outlasts each lease.
//! - A command and its reply are one step. A client learns of the restart in a step of its own, so
//!   it can still count a vote from before the restart.
//! - A release runs as soon as it is sent. A later release would only cause more rejections.
//! - No client releases a lease, and none asks for a fence or a queue position.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use redlatch_core::internal::restarts::GRACE;
use redlatch_core::{
    Command, Config, Event, Hints, Instant, NodeId, NodeList, NodeSet, Op, Quorum, Renewal, Reply,
    Retry, ServerStart, Session, Ttl,
};
use redlatch_node::internal::Cell;
use redlatch_node::{Node, Value, WallMillis, no_listener};

use super::bounds::{Bounds, BoundsError};
use super::client::nonce;
use super::explore::{Budget, Outcome};
use super::narrow::{Narrow, search};
use crate::check::{Coverage, Invariant, Situation};

const NODES: usize = 3;
/// The index of the node that restarts.
const RESTARTING: usize = 0;
const HOLDER: usize = 0;
const CONTENDER: usize = 1;
const TICK_MS: u64 = GRACE.as_millis() as u64;

/// A model of a restart, with the assumption that one part of the rule needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestartModel {
    /// The contender hears the other two nodes. The holder never reaches the restarted node again.
    Veto,
    /// The contender may miss any node. The holder renews its lock, reconnects within a tick, and
    /// gets the replies to its extensions.
    Grace,
}

/// A planted bug in a driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RestartBug {
    /// An attempt does not see rejections.
    NoVeto,
    /// A client takes the restarted node for one whose grace is over.
    NoGrace,
    /// An attempt is not told of the restart.
    KeepsVote,
    /// A held lock is not told of the restart.
    NoEarlyRenewal,
}

impl RestartModel {
    /// All models. Together they take seconds.
    pub const ALL: [Self; 2] = [Self::Veto, Self::Grace];

    /// Returns the default bounds. A search reads only `extensions`, `validity_ticks` and the
    /// contender's `acquires`, and checks only [`Invariant::Mutex`].
    #[must_use]
    pub fn bounds(self) -> Bounds {
        let validity_ticks = match self {
            Self::Veto => 3,
            // No regular renewal may come in time to hide that the early one is missing.
            Self::Grace => 30,
        };
        Bounds {
            extensions: 4,
            validity_ticks,
            crashes: 1,
            quarantine_ticks: 0,
            invariants: vec![Invariant::Mutex],
            ..Bounds::exclusion(NODES, 2)
        }
    }

    /// Explores every interleaving of Redlatch's sessions within `bounds`, on one thread.
    ///
    /// # Errors
    /// [`BoundsError`] if the bounds are invalid.
    pub fn explore(self, bounds: &Bounds, budget: &Budget) -> Result<Outcome, BoundsError> {
        self.explore_with(None, bounds, budget)
    }

    pub(crate) fn explore_with(
        self,
        bug: Option<RestartBug>,
        bounds: &Bounds,
        budget: &Budget,
    ) -> Result<Outcome, BoundsError> {
        let ttl = Ttl::from_millis(u64::from(bounds.validity_ticks) * TICK_MS)?;
        let config = Config::new(Quorum::of(NODES)?, ttl)?.with_node_timeout(GRACE)?;
        let config = config.with_retry(Retry::never().with_free_attempts(0));

        let model = Search { model: self, bug, bounds, config, reached: Reached::default() };
        Ok(search(model, &format!("restart, {self:?}: {} ticks", bounds.extensions), budget))
    }
}

#[derive(Clone, Debug, Hash)]
struct State {
    ticks: u8,
    clients: [Client; 2],
    nodes: [Cell<1>; NODES],
    /// How often the contender may still call.
    acquires_left: u8,
    restarted_at: Option<u8>,
}

#[derive(Clone, Debug, Hash)]
struct Client {
    session: Session,
    list: NodeList,
    /// The acquire or extension that is on its way to each node.
    commands: [Option<Command>; NODES],
    /// The nodes whose running server the client has noted.
    connected: NodeSet,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    ContenderAcquires,
    /// A node runs a client's command, and the client gets the reply.
    Deliver(usize, NodeId),
    /// The contender's command fails before its node timeout.
    Refuse(NodeId),
    /// A client connects to the restarting node, before or after the restart.
    Connect(usize, NodeId),
    Restart {
        keeps_key: bool,
    },
    Tick,
}

/// The coverage of a search.
#[derive(Debug, Default)]
struct Reached {
    coverage: Coverage,
    has_vetoed: bool,
    has_postponed: bool,
    /// Whether a grant has counted the restarted node.
    has_counted_again: bool,
    has_lost: bool,
}

struct Search<'a> {
    model: RestartModel,
    bug: Option<RestartBug>,
    bounds: &'a Bounds,
    config: Config,
    reached: Reached,
}

impl Narrow for Search<'_> {
    type State = State;
    type Step = Step;

    fn initial(&mut self) -> State {
        let client = |index| Client {
            session: self.session(index),
            list: NodeList::unchecked(self.config.quorum()),
            commands: [None; NODES],
            connected: NodeSet::EMPTY,
        };
        let mut state = State {
            ticks: 0,
            clients: [HOLDER, CONTENDER].map(client),
            nodes: [Cell::default(); NODES],
            acquires_left: self.bounds.acquires[CONTENDER],
            restarted_at: None,
        };

        // It makes no difference when a client reads the start of a node that never restarts.
        for node in NodeSet::first(NODES) {
            self.connect(&mut state, HOLDER, node);
            if node.index() != RESTARTING {
                self.connect(&mut state, CONTENDER, node);
            }
        }
        self.acquire(&mut state, HOLDER);
        state
    }

    fn steps(&self, state: &State) -> Vec<Step> {
        let has_restarted = state.restarted_at.is_some();
        let mut steps = Vec::new();
        if state.clients[CONTENDER].session.is_idle() && state.acquires_left > 0 {
            steps.push(Step::ContenderAcquires);
        }

        for (index, client) in state.clients.iter().enumerate() {
            for node in NodeSet::first(NODES) {
                let is_too_early =
                    node.index() == RESTARTING && index == CONTENDER && !has_restarted;
                if !client.connected.contains(node) {
                    let is_cut_off =
                        self.model == RestartModel::Veto && index == HOLDER && has_restarted;
                    steps.extend((!is_cut_off).then_some(Step::Connect(index, node)));
                } else if client.commands[node.index()].is_some() && !is_too_early {
                    steps.push(Step::Deliver(index, node));
                }
            }
        }

        if self.model == RestartModel::Grace {
            let is_pending = |it: &NodeId| state.clients[CONTENDER].commands[it.index()].is_some();
            let others = NodeSet::first(NODES).iter().filter(|it| it.index() != RESTARTING);
            steps.extend(others.filter(is_pending).map(Step::Refuse));
        }
        if !has_restarted {
            steps.extend([false, true].map(|keeps_key| Step::Restart { keeps_key }));
        }
        if state.ticks < self.bounds.extensions && self.may_tick(state) {
            steps.push(Step::Tick);
        }
        steps
    }

    fn take(&mut self, state: &mut State, step: Step) -> Result<(), Invariant> {
        match step {
            Step::ContenderAcquires => {
                state.acquires_left -= 1;
                self.acquire(state, CONTENDER);
            }
            Step::Deliver(index, node) => self.deliver(state, index, node),
            Step::Refuse(node) => {
                let now = state.now();
                let Client { session, commands, .. } = &mut state.clients[CONTENDER];
                if let Some(command) = commands[node.index()].take() {
                    session.handle_reply(now, command.id, Reply::Unknown);
                }
                self.drain(state, CONTENDER);
            }
            Step::Connect(index, node) => self.connect(state, index, node),
            Step::Restart { keeps_key } => {
                if !keeps_key {
                    state.nodes[RESTARTING] = Cell::default();
                }
                state.restarted_at = Some(state.ticks);
                for client in &mut state.clients {
                    client.connected = client.connected.minus(NodeSet::first(1));
                }
                self.reached.coverage.insert(Situation::NodeCrashed);
            }
            Step::Tick => {
                state.ticks += 1;
                for index in [HOLDER, CONTENDER] {
                    let now = state.now();
                    state.clients[index].commands = [None; NODES];
                    state.clients[index].session.handle_timeout(now);
                    self.drain(state, index);
                }
            }
        }

        let holds = |it: &Client| it.session.lease().is_some_and(|it| state.now() < it.valid_until);
        if state.clients.iter().all(holds) { Err(Invariant::Mutex) } else { Ok(()) }
    }

    fn fingerprint(state: &State) -> Option<u64> {
        if state.acquires_left == 0 && state.clients[CONTENDER].session.is_idle() {
            return None;
        }

        let mut hasher = DefaultHasher::new();
        state.hash(&mut hasher);
        Some(hasher.finish())
    }

    fn describe(&self, state: &State, step: Step) -> String {
        match step {
            Step::ContenderAcquires => format!("c{CONTENDER} calls acquire"),
            Step::Deliver(index, node) => {
                let (node, mut cell) = (node.index(), state.nodes[node.index()]);
                let op = state.clients[index].commands[node].map(|command| command.op);
                let reply = op.map(|op| cell.apply(state.wall(), &op, &mut no_listener));

                let is_accepted = matches!(reply, Some(Reply::Accepted { .. }));
                let verb = if is_accepted { "accepts" } else { "rejects" };
                let kind = match op {
                    Some(Op::Extend { .. }) => "extension",
                    Some(Op::Repair { .. }) => "repair",
                    Some(_) | None => "acquire",
                };
                format!("n{node} {verb} the {kind} of c{index}")
            }
            Step::Refuse(node) => format!("c{CONTENDER} cannot reach n{}", node.index()),
            Step::Connect(index, node) => format!("c{index} reads the start of n{}", node.index()),
            Step::Restart { keeps_key: true } => format!("n{RESTARTING} restarts with its data"),
            Step::Restart { keeps_key: false } => format!("n{RESTARTING} restarts empty"),
            Step::Tick => "a second passes, and the commands in flight are lost".to_owned(),
        }
    }

    fn describe_violation(&self, _: Invariant) -> &'static str {
        "c0 and c1 believe at once that they hold the lock"
    }

    fn coverage(&self) -> (Coverage, Vec<&'static str>) {
        // A contender that hears both other nodes is vetoed, or does not need the restarted one.
        let hears_all = self.model == RestartModel::Veto;
        let situations = [
            ("vetoed", self.reached.has_vetoed),
            ("postponed", self.reached.has_postponed || hears_all),
            ("counted-again", self.reached.has_counted_again || hears_all),
            ("lost", self.reached.has_lost),
        ];
        let missing = situations.into_iter().filter(|(_, is_reached)| !is_reached);
        (self.reached.coverage, missing.map(|(name, _)| name).collect())
    }
}

impl Search<'_> {
    fn session(&self, index: usize) -> Session {
        let renews = self.model == RestartModel::Grace && index == HOLDER;
        let renewing = self.config.with_renewal(Renewal::up_to(Duration::MAX));
        Session::new(if renews { renewing } else { self.config })
    }

    /// Returns `true` if the model's assumption allows a tick to pass.
    fn may_tick(&self, state: &State) -> bool {
        let [holder, contender] = &state.clients;
        match self.model {
            RestartModel::Veto => contender.commands[RESTARTING + 1..].iter().all(Option::is_none),
            RestartModel::Grace => {
                let watched = holder.session.watched(state.now(), &holder.list);
                let is_extension = |it: &Command| matches!(it.op, Op::Extend { .. });
                let is_renewing = holder.commands.iter().flatten().any(is_extension);
                watched.minus(holder.connected).is_empty() && !is_renewing
            }
        }
    }

    fn acquire(&mut self, state: &mut State, index: usize) {
        let (now, nonce) = (state.now(), nonce(index as u8, state.acquires_left.into()));
        let Client { session, list, .. } = &mut state.clients[index];
        _ = session.acquire_on(now, list, nonce, None);
        self.drain(state, index);
    }

    fn connect(&mut self, state: &mut State, index: usize, node: NodeId) {
        let now = state.now();
        let restarted_at = state.restarted_at.filter(|_| node.index() == RESTARTING);
        let Some(start) = self.start(node, restarted_at, state.wall()) else { return };

        let client = &mut state.clients[index];
        client.connected.insert(node);
        let has_restarted = client.list.note_server(now, node, start);
        if restarted_at.is_some() && self.bug == Some(RestartBug::NoGrace) {
            // Only a list that has not seen the restart goes by the server's uptime.
            client.list = NodeList::unchecked(self.config.quorum());
            client.list.note_server(now, node, start);
            for other in client.connected.iter().filter(|other| *other != node) {
                self.start(other, None, 0).map(|start| client.list.note_server(now, other, start));
            }
        }

        let is_held = client.session.lease().is_some();
        let bug = if is_held { RestartBug::NoEarlyRenewal } else { RestartBug::KeepsVote };
        if has_restarted && self.bug != Some(bug) {
            client.session.handle_restart(now, node);
            self.drain(state, index);
        }
    }

    /// Returns what the `INFO` of a node shows at `wall`. It shows no snapshot, so that a new
    /// client has only the age of the other nodes to go by.
    fn start(
        &self,
        node: NodeId,
        restarted_at: Option<u8>,
        wall: WallMillis,
    ) -> Option<ServerStart> {
        let mut server = Node::new(node.index() as u64 + 1);
        if let Some(ticks) = restarted_at {
            server.restart_at(u64::from(ticks) * TICK_MS, NODES as u64 + 1, Duration::ZERO);
        }

        let error_ms = if self.bug == Some(RestartBug::NoGrace) { 2 * TICK_MS } else { 0 };
        let reply = server.execute(wall + error_ms, &[b"INFO"], &mut no_listener);
        let Value::Bytes(info) = reply else { return None };
        ServerStart::of(&info, &info)
    }

    fn deliver(&mut self, state: &mut State, index: usize, node: NodeId) {
        let (now, wall) = (state.now(), state.wall());
        let Client { session, list, commands, .. } = &mut state.clients[index];
        let Some(Command { id, op, .. }) = commands[node.index()].take() else { return };
        let mut reply = state.nodes[node.index()].apply(wall, &op, &mut no_listener);
        if self.bug == Some(RestartBug::NoVeto) && matches!(reply, Reply::Rejected { .. }) {
            reply = Reply::Unknown;
        }

        session.handle_answer(now, list, id, reply, Hints::default());
        self.drain(state, index);
    }

    /// Sends a session's commands, and notes its events.
    fn drain(&mut self, state: &mut State, index: usize) {
        let (now, wall) = (state.now(), state.wall());
        let Client { session, commands, .. } = &mut state.clients[index];

        // Drain the commands before each reply, which may begin the next attempt.
        let mut releases = Vec::new();
        loop {
            while let Some(command) = session.poll_command() {
                let is_release = matches!(command.op, Op::Release { .. });
                commands[command.id.node().index()] = (!is_release).then_some(command);
                if is_release {
                    let cell = &mut state.nodes[command.id.node().index()];
                    releases.push((command.id, cell.apply(wall, &command.op, &mut no_listener)));
                }
            }
            let Some((id, reply)) = releases.pop() else { break };
            session.handle_reply(now, id, reply);
        }

        self.reached.has_postponed |= session.is_waiting();
        match session.poll_event() {
            Some(Event::Granted(lease)) => {
                let others = &state.nodes[RESTARTING + 1..];
                let lacks_one = others.iter().any(|node| node.owner(wall) != Some(lease.token));
                self.reached.has_counted_again |= index == CONTENDER && lacks_one;
                self.reached.coverage.insert(Situation::Granted);
            }
            Some(Event::Extended(_)) => self.reached.coverage.insert(Situation::Extended),
            Some(event @ (Event::Failed { .. } | Event::Lost { .. })) => {
                self.reached.has_vetoed |= session.veto().is_some();
                self.reached.has_lost |= matches!(event, Event::Lost { .. });
                // Forget how the call has ended, so that more states are equal.
                *session = self.session(index);
                *commands = [None; NODES];
            }
            Some(Event::Retrying { .. } | Event::AtRisk { .. } | Event::Released(_)) | None => {}
        }
    }
}

impl State {
    const fn now(&self) -> Instant {
        Instant::from_nanos(self.wall() * 1_000_000)
    }

    const fn wall(&self) -> WallMillis {
        self.ticks as u64 * TICK_MS
    }
}
