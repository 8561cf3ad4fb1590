//! Redlatch's sessions as a system that the simulator can test.
//!
//! A [`Session`] is the state machine of one acquire, from its first attempt until its last key is
//! released. A *driver* does the I/O for it, and [`SessionClient`] plays that part here. A session
//! may still be cleaning up when the next one starts, so the driver routes each input to the right
//! one. Each session is wrapped in a `PlantedSession`, which can add a bug for the harness to find.

mod planted;

use redlatch_core::wire::KeyState;
use redlatch_core::{
    Agreement, CommandId, Config, Event, Instant, Lease, NodeId, NodeList, Quorum, Reply, Session,
    Tally,
};
use redlatch_node::{Cell, Nonce};

use self::planted::PlantedSession;
pub(crate) use self::planted::SessionBug;
use crate::system::{Client, CoreRequest, Input, Outbox, Request, System};

/// Redlatch's lock as drivers run it, in a [`Session`], and the model of its nodes.
#[derive(Clone, Copy, Debug, Default)]
#[cfg_attr(not(all_promised), doc(hidden))]
pub struct Sessions {
    pub(crate) bug: SessionBug,
}

impl System for Sessions {
    type Request = CoreRequest;
    type Client = SessionClient;
    type Node = Cell;

    fn client(&self, config: &Config) -> SessionClient {
        SessionClient::new(config, self.bug)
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
#[cfg_attr(not(all_promised), doc(hidden))]
pub struct SessionClient {
    config: Config,
    bug: SessionBug,
    /// The budget of commands for each acquire; `u32::MAX` for no limit.
    max_commands: u32,
    /// The state that the client's sessions share about their nodes.
    node_list: NodeList,
    wait_mode: WaitMode,
    /// The latest time that the clock has shown. Drivers read a clock that never goes back.
    now: Instant,
    /// The unfinished sessions, oldest first.
    sessions: Vec<ActiveSession>,
    /// Whether the application holds the lock, or waits for an event.
    is_busy: bool,
    /// Whether a session got the latest reply.
    got_reply: bool,
    /// The answers that explain the latest event.
    votes: Tally,
}

/// How a client waits for a lock that is taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WaitMode {
    /// The simulator chooses the queue position, and the session gets no hints from the nodes.
    AssignedPosition,
    /// The session manages its queue position, and the nodes notify it.
    Listening,
    /// The session manages its queue position, and asks the nodes whether it is its turn.
    Polling,
}

/// One call of the simulator, which the driver passes to a session.
#[derive(Clone, Copy)]
enum Call {
    Input(Input<CoreRequest>),
    /// A node has denied access to this request.
    Denial(CoreRequest),
    /// The application has seen the end of its lease.
    LeaseEnded,
}

/// A session, and what its driver keeps for it.
#[derive(Debug)]
struct ActiveSession {
    /// The random bytes that identify the acquire in tokens and notifications.
    nonce: Nonce,
    session: PlantedSession,
    /// Commands without an answer. A proxy may repeat a command, but its client gets one answer.
    pending: Vec<CommandId>,
    wake_at: Option<Instant>,
}

impl SessionClient {
    fn new(config: &Config, bug: SessionBug) -> Self {
        Self {
            config: *config,
            bug,
            max_commands: u32::MAX,
            // A checked list writes its own mark into each nonce. That would overwrite the bytes by
            // which the simulator recognizes the client.
            node_list: NodeList::unchecked(config.quorum()),
            wait_mode: WaitMode::AssignedPosition,
            now: Instant::ZERO,
            sessions: Vec::new(),
            is_busy: false,
            got_reply: false,
            votes: Tally::default(),
        }
    }

    /// Passes `call` to the session that it concerns, and wakes the others whose timers are due.
    fn drive(&mut self, now: Instant, call: Call, out: &mut Outbox<CoreRequest>) {
        self.now = self.now.max(now);
        let target = self.route(call);

        let mut has_any_finished = false;
        for index in 0..self.sessions.len() {
            let active = &mut self.sessions[index];
            if target == Some(index) {
                self.handle_call(index, call);
            } else if active.wake_at.is_some_and(|at| at <= self.now) {
                active.session.handle_timeout(self.now);
            } else {
                continue;
            }

            self.drain_outputs(index, out);
            has_any_finished |= self.sessions[index].session.has_finished();
        }

        if has_any_finished {
            self.sessions.retain(|active| !active.session.has_finished());
        }
    }

    /// Returns the index of the session that handles `call`; `None` for a timeout, or if no session
    /// waits for the call. An acquire gets a new session, and a reply marks its command answered.
    fn route(&mut self, call: Call) -> Option<usize> {
        match call {
            Call::Input(Input::Acquire { nonce, .. }) => {
                self.start_session(nonce);
                self.latest_index()
            }
            Call::Input(Input::Extend | Input::Release) | Call::LeaseEnded => self.latest_index(),
            Call::Input(Input::Reply { request, .. }) | Call::Denial(request) => {
                let sender = self.take_pending(&request);
                self.got_reply = sender.is_some();
                sender
            }
            Call::Input(Input::Notification { nonce, .. }) => {
                self.sessions.iter().position(|active| active.nonce == nonce)
            }
            Call::Input(Input::Timeout) => None,
        }
    }

    /// Adds the session for a new acquire. `handle_input` then starts its first attempt.
    fn start_session(&mut self, nonce: Nonce) {
        let mut session = PlantedSession::new(Session::new(self.config), self.bug);
        session.set_max_commands(self.max_commands);
        self.sessions.push(ActiveSession::new(nonce, session));
        self.is_busy = true;
    }

    /// Returns the index of the session that the application uses. Older ones only clean up.
    fn latest_index(&self) -> Option<usize> {
        self.sessions.len().checked_sub(1)
    }

    /// Marks `request` as answered, and returns the index of the session that waits for it, if any.
    fn take_pending(&mut self, request: &CoreRequest) -> Option<usize> {
        let id = request.id?;
        self.sessions.iter_mut().position(|active| active.remove_pending(id))
    }

    fn handle_call(&mut self, index: usize, call: Call) {
        let active = &mut self.sessions[index];
        match call {
            Call::Input(input) => self.handle_input(index, input),
            Call::Denial(request) => {
                if let Some(id) = request.id {
                    active.session.handle_denial(self.now, id);
                }
            }
            Call::LeaseEnded => active.session.handle_end_of_lease(self.now),
        }
    }

    fn handle_input(&mut self, index: usize, input: Input<CoreRequest>) {
        let now = self.now;
        let session = &mut self.sessions[index].session;

        // These calls fail only if the lease has just expired, which is also reported as an event.
        match input {
            Input::Acquire { nonce, proposal, position } => {
                if self.wait_mode == WaitMode::AssignedPosition {
                    session.set_queue_position(position);
                    session.acquire(now, nonce, proposal).unwrap_or(());
                } else {
                    // With a node list, the session chooses its own position.
                    session.acquire_on(now, &self.node_list, nonce, proposal).unwrap_or(());
                }

                if self.wait_mode == WaitMode::Listening {
                    // Subscriptions are not simulated, so they all succeed at once.
                    let all_nodes = session.config().quorum().nodes();
                    session.handle_listening(now, all_nodes);
                }
            }
            Input::Extend => session.extend(now).unwrap_or(()),
            Input::Release => session.release(now).unwrap_or(()),
            Input::Reply { request, reply, .. } => self.handle_reply(index, &request, reply),
            Input::Notification { node, .. } => {
                if let Some(node) = NodeId::new(node) {
                    session.handle_notification(now, node);
                }
            }
            // `drive` handles the timers of all sessions.
            Input::Timeout => {}
        }
    }

    /// Passes a reply to a session: with its hints, as an error, or as it is.
    fn handle_reply(&mut self, index: usize, request: &CoreRequest, reply: Reply) {
        let Some(id) = request.id else { return };
        let session = &mut self.sessions[index].session;

        // Hints are what a node adds to its reply: its clock, and the client's place in the queue.
        let uses_hints = self.wait_mode != WaitMode::AssignedPosition;
        if uses_hints && let Some(hints) = request.hints {
            session.handle_answer(self.now, &mut self.node_list, id, reply, hints);
        } else if reply == Reply::Unknown {
            session.handle_error(self.now, id, request.asked());
        } else {
            session.handle_reply(self.now, id, reply);
        }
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

    /// Whether the driver sends commands before it reports events. Real drivers differ in this, so
    /// a random bit of the nonce decides.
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

// A method that returns `true` tells the checker that this client has the optional feature.
impl Client for SessionClient {
    type Request = CoreRequest;

    fn input(&mut self, now: Instant, input: Input<CoreRequest>, out: &mut Outbox<CoreRequest>) {
        self.drive(now, Call::Input(input), out);
    }

    fn handle_denial(
        &mut self,
        now: Instant,
        _: usize,
        request: CoreRequest,
        out: &mut Outbox<CoreRequest>,
    ) -> bool {
        self.drive(now, Call::Denial(request), out);
        true
    }

    fn lose(&mut self, now: Instant, out: &mut Outbox<CoreRequest>) -> bool {
        self.drive(now, Call::LeaseEnded, out);
        true
    }

    fn set_max_commands(&mut self, max_commands: u32) -> bool {
        self.max_commands = max_commands;
        true
    }

    fn set_waiting(&mut self, listens: bool) {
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
