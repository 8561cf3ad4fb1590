//! Redlatch's sessions as a system that the simulator can test.
//!
//! A *driver* does the I/O for a [`Session`], and [`SessionClient`] plays that part here. A session
//! may still be cleaning up when the next session starts, so a client can have several. The driver
//! delivers each input to the session that it concerns, the *recipient*, and then collects outputs.
//!
//! Like a real driver on sockets, it reports transient failures (R21), restarts (R23) and
//! unresponsive nodes. A client with a budget of commands stands for HTTP, and reports none.
//!
//! Each session is wrapped in a `PlantedSession`, which can add a bug for the harness to find.

use std::ops::{Deref, DerefMut};
use std::time::Duration;

use redlatch_core::internal::Agreement;
use redlatch_core::internal::wire::KeyState;
use redlatch_core::{
    Cause, CommandId, Config, Event, Execution, Instant, Lease, Loss, NodeId, NodeList, NodeSet,
    Proposal, QueuePosition, Quorum, Reply, Response, ServerStart, Session, Tally,
};
use redlatch_node::Nonce;
use redlatch_node::internal::Cell;

use crate::history::RequestKind;
use crate::plan::MAX_NODES;
use crate::system::{Client, CoreRequest, Environment, Input, Outbox, Request, System};

/// A session keeps the driver's error for each failed command. Simulated errors have no content.
const NO_DETAILS: () = ();
/// A connection that has had no reply for this long is cold, and gets `OVERTIME` (R21).
const COLD_AFTER: Duration = Duration::from_secs(1);
const OVERTIME: Duration = Duration::from_secs(1);

/// Redlatch's lock as drivers run it, in a [`Session`], and the model of its nodes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sessions {
    pub(crate) bug: SessionBug,
    /// Whether each client listens for notifications, whatever the run's seed selects.
    pub(crate) always_listens: bool,
    pub(crate) ignores_outages: bool,
}

impl Sessions {
    /// Sessions whose clients all wait as the native driver does.
    pub const LISTENING: Self =
        Self { bug: SessionBug::None, always_listens: true, ignores_outages: false };
    /// Sessions whose clients notice neither restarts nor transient failures, as over HTTP.
    pub const WITHOUT_SOCKETS: Self =
        Self { bug: SessionBug::None, always_listens: false, ignores_outages: true };
}

impl System for Sessions {
    type Request = CoreRequest;
    type Client = SessionClient;
    type Node = Cell;

    fn client(&self, config: &Config) -> SessionClient {
        SessionClient::new(config, *self)
    }

    fn environment(&self) -> Environment {
        Environment { reports_outages: !self.ignores_outages, ..Environment::CORRECT }
    }

    fn node(&self) -> Cell {
        Cell::default()
    }

    fn agreement(&self, quorum: Quorum, answers: &[Option<KeyState>]) -> Agreement {
        self.bug.agreement(quorum, answers)
    }
}

/// One client's side of a lock: a driver, and the [`Session`]s of its acquires.
#[derive(Debug)]
pub struct SessionClient {
    config: Config,
    system: Sessions,
    /// The budget of commands for each acquire; `u32::MAX` for no limit.
    max_commands: u32,
    /// State that all of the client's sessions share, such as the offsets of the nodes' clocks.
    node_list: NodeList,
    wait_mode: WaitMode,
    /// The latest time that the clock has shown. Drivers read a clock that never goes back.
    now: Instant,
    /// When each node last replied; `None` if it has refused a connection since.
    replied_at: [Option<Instant>; MAX_NODES],
    /// The unfinished sessions, oldest first.
    sessions: Vec<ActiveSession>,
    /// Whether the application holds the lock, or waits for the result of an acquire or a release.
    is_busy: bool,
    /// Whether a session got the latest reply.
    got_reply: bool,
    /// How each node had replied to the latest round when the latest event was reported.
    votes: Tally,
}

/// How a client waits for a lock that another client holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WaitMode {
    /// The simulator chooses the queue position, and the nodes notify the session.
    AssignedPosition,
    /// The session manages its queue position, and the nodes notify it.
    Listening,
    /// The session manages its queue position, and polls the nodes for its turn.
    Polling,
}

/// A session, with the in-flight commands and the timer that the driver keeps for it.
#[derive(Debug)]
struct ActiveSession {
    /// The random bytes that identify the acquire in tokens and notifications.
    nonce: Nonce,
    session: PlantedSession,
    /// The ids of the in-flight commands. The first reply removes an id, so the session gets only
    /// one reply even if a proxy replays the command.
    pending: Vec<CommandId>,
    wake_at: Option<Instant>,
}

impl SessionClient {
    fn new(config: &Config, system: Sessions) -> Self {
        let wait_mode =
            if system.always_listens { WaitMode::Listening } else { WaitMode::AssignedPosition };
        Self {
            config: *config,
            system,
            max_commands: u32::MAX,
            // Use an unchecked list, which is not compared with other clients' lists. A checked
            // list writes its own mark into each nonce, which would overwrite the bytes that
            // identify the client to the simulator.
            node_list: NodeList::unchecked(config.quorum()),
            wait_mode,
            now: Instant::ZERO,
            replied_at: [None; MAX_NODES],
            sessions: Vec::new(),
            is_busy: false,
            got_reply: false,
            votes: Tally::default(),
        }
    }

    fn advance_clock(&mut self, now: Instant) {
        self.now = self.now.max(now);
    }

    /// Passes `input` to the session that it concerns. Like all `deliver` methods, it returns the
    /// index of the recipient, if there is one.
    fn deliver(&mut self, input: Input<CoreRequest>) -> Option<usize> {
        match input {
            Input::Acquire { nonce, proposal, position } => {
                Some(self.start_session(nonce, proposal, position))
            }
            // Ignore errors: `extend` and `release` fail only if the lease has just expired, and an
            // event reports that too.
            Input::Extend => {
                self.deliver_to_latest(|session, now| session.extend(now).unwrap_or(()))
            }
            Input::Release => {
                let cold = self.cold_nodes();
                self.deliver_to_latest(|session, now| {
                    if session.release(now).is_ok() {
                        cold.iter().for_each(|node| session.note_cold(node, OVERTIME));
                    }
                })
            }
            Input::Reply { node, request, reply } => {
                self.deliver_reply(node, &request, reply, false)
            }
            Input::Notification { node, nonce } => self.deliver_notification(node, nonce),
            // Nothing to deliver: `run_sessions` checks the timers after every input.
            Input::Timeout => None,
        }
    }

    /// Starts an acquire in a new session, and returns its index.
    fn start_session(
        &mut self,
        nonce: Nonce,
        proposal: Option<Proposal>,
        position: Option<QueuePosition>,
    ) -> usize {
        let mut session = PlantedSession::new(Session::new(self.config), self.system.bug);
        session.set_max_commands(self.max_commands);

        // A new session is idle, so the acquire cannot fail to start.
        match self.wait_mode {
            WaitMode::AssignedPosition => {
                session.set_queue_position(position);
                session.acquire(self.now, nonce, proposal).unwrap_or(());
            }
            WaitMode::Polling => {
                session.acquire_on(self.now, &self.node_list, nonce, proposal).unwrap_or(());
            }
            WaitMode::Listening => {
                session.acquire_on(self.now, &self.node_list, nonce, proposal).unwrap_or(());
                // Subscriptions are not simulated, so they all succeed immediately.
                session.handle_listening(self.now, self.config.quorum().nodes());
            }
        }

        for node in self.cold_nodes() {
            session.note_cold(node, OVERTIME);
        }

        self.is_busy = true;
        self.sessions.push(ActiveSession::new(nonce, session));
        self.sessions.len() - 1
    }

    /// Forwards an application call to the latest session; older sessions only clean up.
    fn deliver_to_latest(
        &mut self,
        call: impl FnOnce(&mut PlantedSession, Instant),
    ) -> Option<usize> {
        let index = self.sessions.len().checked_sub(1)?;
        call(&mut self.sessions[index].session, self.now);
        Some(index)
    }

    fn deliver_reply(
        &mut self,
        node: usize,
        request: &CoreRequest,
        reply: Reply,
        is_denied: bool,
    ) -> Option<usize> {
        // A node adds hints to each request that it runs: its time, and a poller's status.
        let is_refused = request.hints.is_none() && !is_denied;
        self.replied_at[node] = (!is_refused).then_some(self.now);

        let recipient = request.id.and_then(|id| self.take_pending(id));
        self.got_reply = recipient.is_some();
        let (index, id) = recipient.zip(request.id)?;

        let (unresponsive, has_sockets) = (self.unresponsive_nodes(), self.has_sockets());
        let session = &mut self.sessions[index].session;
        session.set_silent(unresponsive);
        match request.hints.filter(|_| reply != Reply::Unknown) {
            Some(hints) => session.handle_answer(self.now, &mut self.node_list, id, reply, hints),
            None if is_denied => session.handle_denial(self.now, id),
            None => session.handle_error(self.now, id, request.asked(), is_refused && has_sockets),
        }
        Some(index)
    }

    fn deliver_notification(&mut self, node: usize, nonce: Nonce) -> Option<usize> {
        let index = self.sessions.iter().position(|active| active.nonce == nonce)?;
        if let Some(node) = NodeId::new(node) {
            self.sessions[index].session.handle_notification(self.now, node);
        }
        Some(index)
    }

    /// Removes a command from the in-flight list, and returns the index of the session that waits
    /// for it, if any.
    fn take_pending(&mut self, id: CommandId) -> Option<usize> {
        self.sessions.iter_mut().position(|active| active.remove_pending(id))
    }

    const fn has_sockets(&self) -> bool {
        !self.system.ignores_outages && self.max_commands == u32::MAX
    }

    fn cold_nodes(&self) -> NodeSet {
        let is_cold = |node: &NodeId| {
            self.replied_at[node.index()].is_none_or(|at| self.now >= at.saturating_add(COLD_AFTER))
        };
        self.config.quorum().nodes().iter().filter(|it| self.has_sockets() && is_cold(it)).collect()
    }

    /// Returns the nodes that have sent no reply since a command that is overdue.
    fn unresponsive_nodes(&self) -> NodeSet {
        let shows_silence = |id: &&CommandId| {
            let is_overdue = self.now >= id.sent().saturating_add(self.config.node_timeout());
            is_overdue && self.replied_at[id.node().index()].is_none_or(|at| at <= id.sent())
        };
        let pending = self.sessions.iter().flat_map(|active| &active.pending);
        pending.filter(|_| self.has_sockets()).filter(shows_silence).map(|id| id.node()).collect()
    }

    /// Collects the outputs of the session that received the input (`recipient`), and of any other
    /// session whose timer is due.
    fn run_sessions(&mut self, recipient: Option<usize>, out: &mut Outbox<CoreRequest>) {
        for index in 0..self.sessions.len() {
            let is_due = self.sessions[index].wake_at.is_some_and(|at| at <= self.now);
            if recipient == Some(index) {
                // The session has already seen the current time with the input, so it needs no call
                // of `handle_timeout`.
                self.drain_outputs(index, out);
            } else if is_due {
                self.sessions[index].session.handle_timeout(self.now);
                self.drain_outputs(index, out);
            }
        }
        self.sessions.retain(|active| !active.session.has_finished());
    }

    /// Sends a session's commands, reports its events, and sets its timer.
    fn drain_outputs(&mut self, index: usize, out: &mut Outbox<CoreRequest>) {
        let active = &mut self.sessions[index];
        if active.sends_before_reporting() {
            active.send_commands(out);
        }

        while let Some(event) = active.session.poll_event() {
            // Only a planted bug uses the previous votes.
            self.votes = active.session.votes_after(&self.votes);

            let is_final =
                matches!(event, Event::Failed { .. } | Event::Lost { .. } | Event::Released(_));
            self.is_busy = !is_final;
            out.tell(active.session.prepare_event(event));
        }

        // Send all commands that were not sent before the events.
        active.send_commands(out);
        active.wake_at = active.session.poll_timeout();
    }
}

impl ActiveSession {
    const fn new(nonce: Nonce, session: PlantedSession) -> Self {
        Self { nonce, session, pending: Vec::new(), wake_at: None }
    }

    /// Returns `true` if the driver sends commands before it reports events. Real drivers differ in
    /// this, so a random bit of the nonce decides.
    const fn sends_before_reporting(&self) -> bool {
        let [.., random] = self.nonce;
        random.is_multiple_of(2)
    }

    /// Removes the command from `pending`, and returns whether it was there.
    fn remove_pending(&mut self, id: CommandId) -> bool {
        let Some(index) = self.pending.iter().position(|pending| *pending == id) else {
            return false;
        };
        self.pending.swap_remove(index);
        true
    }

    fn send_commands(&mut self, out: &mut Outbox<CoreRequest>) {
        while let Some(command) = self.session.poll_command() {
            self.pending.push(command.id);
            out.command(&command);
        }
    }
}

// Several of these methods return `true` to tell the checker that this client supports the optional
// feature.
impl Client for SessionClient {
    type Request = CoreRequest;

    fn input(&mut self, now: Instant, input: Input<CoreRequest>, out: &mut Outbox<CoreRequest>) {
        self.advance_clock(now);
        let recipient = self.deliver(input);
        self.run_sessions(recipient, out);
    }

    fn handle_denial(
        &mut self,
        now: Instant,
        node: usize,
        request: CoreRequest,
        out: &mut Outbox<CoreRequest>,
    ) -> bool {
        self.advance_clock(now);
        let recipient = self.deliver_reply(node, &request, Reply::Unknown, true);
        self.run_sessions(recipient, out);
        true
    }

    fn handle_server(
        &mut self,
        now: Instant,
        node: usize,
        start: ServerStart,
        out: &mut Outbox<CoreRequest>,
    ) {
        self.advance_clock(now);
        let Some(node) = NodeId::new(node) else { return };
        if self.node_list.note_server(self.now, node, start) {
            for index in 0..self.sessions.len() {
                self.sessions[index].session.handle_restart(self.now, node);
                self.drain_outputs(index, out);
            }
        }
    }

    fn watches(&self, node: usize) -> bool {
        let watched =
            self.sessions.iter().flat_map(|it| it.session.watched(self.now, &self.node_list));
        watched.map(NodeId::index).any(|it| it == node)
    }

    fn lose(&mut self, now: Instant, out: &mut Outbox<CoreRequest>) -> bool {
        self.advance_clock(now);
        let recipient = self.deliver_to_latest(PlantedSession::handle_end_of_lease);
        self.run_sessions(recipient, out);
        true
    }

    fn set_max_commands(&mut self, max_commands: u32) -> bool {
        self.max_commands = max_commands;
        true
    }

    fn set_waiting(&mut self, listens: bool) {
        let listens = listens || self.system.always_listens;
        self.wait_mode = if listens { WaitMode::Listening } else { WaitMode::Polling };
    }

    fn votes(&self) -> Option<Tally> {
        Some(self.votes)
    }

    fn wake_at(&self) -> Option<Instant> {
        self.sessions.iter().filter_map(|active| active.wake_at).min()
    }

    fn lease(&self) -> Option<Lease> {
        self.sessions.last().and_then(|latest| latest.session.lease())
    }

    fn is_idle(&self) -> bool {
        !self.is_busy
    }

    fn is_quiet(&self) -> bool {
        self.is_idle() && self.sessions.iter().all(|active| active.session.is_idle())
    }

    fn got_reply(&self) -> bool {
        self.got_reply
    }
}

/// A bug in a driver, or in the sessions that it drives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum SessionBug {
    /// No bug in this layer.
    #[default]
    None,
    /// The driver drops a session as soon as its lock is idle, without waiting for late replies.
    EndsWhenIdle,
    /// A node's acceptance in one round is also reported as its vote in the next round, until the
    /// node replies again.
    EarlierAnswers,
    /// An extension revives a lease after the application has seen its end.
    Revived,
    /// The most frequent reply decides who holds a lock, with or without a majority.
    Plurality,
    /// An acquire is abandoned when one node denies access.
    OneDenial,
    /// An acquire continues when most nodes deny access.
    NoDenial,
    /// Releases are retried even beyond the budget of commands.
    CostlyReleases,
    /// A release is not retried when a node replies with an error.
    OneRelease,
    /// An acquire fails as contended if any node has rejected it, however few have voted.
    OneRejection,
}

impl SessionBug {
    /// Decides which client holds a lock, from the key that each node has reported.
    fn agreement(self, quorum: Quorum, answers: &[Option<KeyState>]) -> Agreement {
        if self != Self::Plurality {
            return Agreement::of(quorum, answers);
        }

        // Shrink the quorum until some reply wins, even without a majority.
        for nodes in (1..=answers.len()).rev() {
            let Ok(smaller_quorum) = Quorum::of(nodes) else { continue };
            let verdict = Agreement::of(smaller_quorum, answers);
            if verdict != Agreement::Undecided {
                return verdict;
            }
        }
        Agreement::Undecided
    }
}

/// A session that may have a bug. Calls that no bug changes reach the session through `Deref`.
///
/// A session has no switches for bugs. So each step that a bug can change is a method here, which
/// does the correct thing unless that bug is planted.
#[derive(Debug)]
struct PlantedSession {
    session: Session,
    bug: SessionBug,
    /// Whether the bug `OneDenial` has cancelled the acquire.
    is_cancelled: bool,
}

impl PlantedSession {
    const fn new(session: Session, bug: SessionBug) -> Self {
        Self { session, bug, is_cancelled: false }
    }

    /// Handles a node's denial of access, as after a wrong password.
    fn handle_denial(&mut self, now: Instant, id: CommandId) {
        // With `NoDenial`, the session treats the denial as an ordinary error.
        let is_denied = self.bug != SessionBug::NoDenial;
        self.session.handle_failure(now, id, NO_DETAILS, is_denied);

        // A release before the grant cancels the acquire.
        if self.bug == SessionBug::OneDenial && self.session.lease().is_none() {
            self.is_cancelled = self.session.release(now).is_ok();
        }
    }

    /// Handles any other failure of a command.
    fn handle_error(&mut self, now: Instant, id: CommandId, kind: RequestKind, is_transient: bool) {
        if self.bug == SessionBug::OneRelease && kind == RequestKind::Release {
            // Hide the error, so that the session does not retry the release.
            self.session.handle_reply(now, id, Reply::Accepted { fence: None });
        } else if is_transient {
            // The network may have duplicated the command, and the other copy may have run.
            self.session.handle_absence(now, id, NO_DETAILS, Execution::MayHaveRun);
        } else {
            let is_denied = false;
            self.session.handle_failure(now, id, NO_DETAILS, is_denied);
        }
    }

    /// Ends the lease permanently, because the application has seen it expire.
    fn handle_end_of_lease(&mut self, now: Instant) {
        if self.bug == SessionBug::Revived {
            // The session only learns the time, so a lease that was just extended stays valid.
            self.session.handle_timeout(now);
            return;
        }
        self.session.lose(now, Loss::Expired);
    }

    /// Returns the votes that explain a new event. Only `EarlierAnswers` uses `previous`.
    fn votes_after(&self, previous: &Tally) -> Tally {
        if self.bug == SessionBug::EarlierAnswers {
            return count_votes(&self.session, previous.accepted);
        }
        count_votes(&self.session, NodeSet::EMPTY)
    }

    /// Returns `event` as the application gets it. The bugs `OneDenial`, `OneRejection` and
    /// `CostlyReleases` act here, when an acquire fails.
    fn prepare_event(&mut self, mut event: Event) -> Event {
        if let Event::Failed { cause, tally } = &mut event {
            // `OneDenial` abandons the acquire by cancelling it, so replace the cause `Cancelled`.
            if self.is_cancelled {
                *cause = Cause::NoQuorum;
            }
            if self.bug == SessionBug::OneRejection && !tally.rejected.is_empty() {
                *cause = Cause::Contended { retry_after: None };
            }
            // `CostlyReleases` removes the limit on commands. The acquire has failed, so this
            // affects only the releases that are left to send.
            if self.bug == SessionBug::CostlyReleases {
                self.session.set_max_commands(u32::MAX);
            }
        }
        event
    }

    /// Returns `true` if the driver can drop the session.
    fn has_finished(&self) -> bool {
        let ends_early = self.bug == SessionBug::EndsWhenIdle && self.session.is_idle();
        self.session.is_over() || ends_early
    }
}

impl Deref for PlantedSession {
    type Target = Session;

    fn deref(&self) -> &Session {
        &self.session
    }
}

impl DerefMut for PlantedSession {
    fn deref_mut(&mut self) -> &mut Session {
        &mut self.session
    }
}

/// Tallies the responses to a session's latest round. A node in `stale_acceptances` that has not
/// responded is tallied as having accepted.
fn count_votes(session: &Session, stale_acceptances: NodeSet) -> Tally {
    let all_nodes = (0..).map_while(NodeId::new);

    let mut votes = Tally::default();
    for (node, response) in all_nodes.zip(session.responses()) {
        match response {
            Response::Accepted => votes.accepted.insert(node),
            Response::Rejected { .. } => votes.rejected.insert(node),
            // In a tally, the quarantined nodes are a subset of the unknown nodes.
            Response::Quarantined { .. } => {
                votes.unknown.insert(node);
                votes.quarantined.insert(node);
            }
            Response::OnProbation | Response::Failed(()) | Response::Overdue => {
                votes.unknown.insert(node);
            }
            Response::Pending if stale_acceptances.contains(node) => votes.accepted.insert(node),
            Response::Pending => {}
        }
    }
    votes
}
