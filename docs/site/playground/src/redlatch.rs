//! Redlatch as the native driver runs it: sessions that queue, renew and notice restarts (R23).
//!
//! The simulator's own driver cannot notice a restart, because its links have no connections that
//! close. Here, each reply carries the server's `run_id` in place of the `INFO` on a new
//! connection, and a holder polls for it in place of reconnecting.

use std::time::Duration;

use redlatch_core::{
    Command, Config, Event, Execution, Hints, Instant, Lease, Loss, NodeId, NodeList, Op, Reply,
    ServerStart, Session, Token,
};
use redlatch_node::internal::{Cell, correct_proposal};
use redlatch_node::{Nonce, Notify, WallMillis};
use redlatch_simulator::history::RequestKind;
use redlatch_simulator::sim::{Client, Input, Node, Outbox, Request, System};

/// How often a holder polls the nodes that it watches. This is the longest delay of a real driver's
/// reconnects, so the playground does not notice restarts sooner than an application would.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) struct Redlatch {
    /// Under the restart guard, a driver leaves out R23.
    pub(crate) is_guarded: bool,
}

impl System for Redlatch {
    type Request = Message;
    type Client = Driver;
    type Node = Server;

    fn client(&self, config: &Config) -> Driver {
        Driver {
            config: *config,
            is_guarded: self.is_guarded,
            // A checked list would overwrite the bytes of a nonce that identify a simulated client.
            list: NodeList::unchecked(config.quorum()),
            is_connected: false,
            sessions: Vec::new(),
            is_busy: false,
            poll_at: None,
        }
    }

    fn node(&self) -> Server {
        Server::default()
    }
}

/// One client's side of the lock.
#[derive(Debug)]
pub(crate) struct Driver {
    config: Config,
    is_guarded: bool,
    list: NodeList,
    is_connected: bool,
    /// The unfinished sessions, oldest first. All but the last only clean up.
    sessions: Vec<(Nonce, Session)>,
    /// Whether the application holds the lock, or waits for the result of an acquire or a release.
    is_busy: bool,
    poll_at: Option<Instant>,
}

impl Client for Driver {
    type Request = Message;

    fn input(&mut self, now: Instant, input: Input<Message>, out: &mut Outbox<Message>) {
        // The client has known the servers since before the first fault.
        if !self.is_connected {
            self.is_connected = true;
            for node in self.config.quorum().nodes() {
                self.note_server(now, node, Server::default().run_id);
            }
        }

        // Ignore errors: a call fails only if the lease has just ended, which an event reports too.
        match input {
            Input::Acquire { nonce, proposal, .. } => {
                let mut session = Session::new(self.config);
                session.acquire_on(now, &self.list, nonce, proposal).unwrap_or(());
                session.handle_listening(now, self.config.quorum().nodes());
                self.sessions.push((nonce, session));
                self.is_busy = true;
            }
            Input::Extend => self.with_latest(|session| session.extend(now).unwrap_or(())),
            Input::Release => self.with_latest(|session| session.release(now).unwrap_or(())),
            Input::Reply { node, request, reply } => self.handle_reply(now, node, &request, reply),
            Input::Notification { node, nonce } => {
                if let Some((session, node)) =
                    find(&mut self.sessions, nonce).zip(NodeId::new(node))
                {
                    session.handle_notification(now, node);
                }
            }
            Input::Timeout => {}
        }

        self.run_sessions(now, out);
        self.poll_watched_nodes(now, out);
    }

    fn lose(&mut self, now: Instant, out: &mut Outbox<Message>) -> bool {
        self.with_latest(|session| session.lose(now, Loss::Expired));
        self.input(now, Input::Timeout, out);
        true
    }

    fn wake_at(&self) -> Option<Instant> {
        let timeouts = self.sessions.iter().filter_map(|(_, session)| session.poll_timeout());
        timeouts.chain(self.poll_at).min()
    }

    fn lease(&self) -> Option<Lease> {
        self.sessions.last().and_then(|(_, session)| session.lease())
    }

    fn is_idle(&self) -> bool {
        !self.is_busy
    }
}

impl Driver {
    fn with_latest(&mut self, call: impl FnOnce(&mut Session)) {
        if let Some((_, session)) = self.sessions.last_mut() {
            call(session);
        }
    }

    fn handle_reply(&mut self, now: Instant, node: usize, message: &Message, reply: Reply) {
        if let Some((node, run_id)) = NodeId::new(node).zip(message.run_id) {
            self.note_server(now, node, run_id);
        }

        let Some(Command { id, .. }) = message.command else { return };
        let Some(session) = find(&mut self.sessions, message.token.nonce()) else { return };
        if reply == Reply::Unknown {
            session.handle_absence(now, id, (), Execution::MayHaveRun);
        } else {
            session.handle_answer(now, &mut self.list, id, reply, message.hints);
        }
    }

    fn note_server(&mut self, now: Instant, node: NodeId, run_id: u64) {
        if self.is_guarded {
            return;
        }

        // The uptime can stay 0, because a whole run is shorter than the doubt after a restart.
        let server =
            format!("redis_mode:standalone\r\nrun_id:f{run_id:039}\r\nuptime_in_seconds:0");
        let empty = b"aof_enabled:0\r\nrdb_last_load_keys_loaded:0";
        let Some(start) = ServerStart::of(server.as_bytes(), empty) else { return };
        if self.list.note_server(now, node, start) {
            for (_, session) in &mut self.sessions {
                session.handle_restart(now, node);
            }
        }
    }

    /// Handles the timers that are due, reports all events, and sends all commands.
    fn run_sessions(&mut self, now: Instant, out: &mut Outbox<Message>) {
        for (_, session) in &mut self.sessions {
            if session.poll_timeout().is_some_and(|at| at <= now) {
                session.handle_timeout(now);
            }
            while let Some(event) = session.poll_event() {
                if matches!(event, Event::Failed { .. } | Event::Lost { .. } | Event::Released(_)) {
                    self.is_busy = false;
                }
                out.tell(event);
            }
            while let Some(command) = session.poll_command() {
                let message = Message::new(command.op.token(), Some(command));
                out.send(command.id.node().index(), message);
            }
        }
        self.sessions.retain(|(_, session)| !session.is_over());
    }

    fn poll_watched_nodes(&mut self, now: Instant, out: &mut Outbox<Message>) {
        let Some(((_, session), lease)) = self.sessions.last().zip(self.lease()) else {
            self.poll_at = None;
            return;
        };

        let next = now.saturating_add(POLL_INTERVAL);
        if *self.poll_at.get_or_insert(next) <= now {
            self.poll_at = Some(next);
            for node in session.watched(now, &self.list) {
                out.send(node.index(), Message::new(lease.token, None));
            }
        }
    }
}

fn find(sessions: &mut [(Nonce, Session)], nonce: Nonce) -> Option<&mut Session> {
    sessions.iter_mut().find(|(own, _)| *own == nonce).map(|(_, session)| session)
}

/// A request to a node, which returns it with the reply.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Message {
    token: Token,
    /// `None` for a poll of the `run_id`.
    command: Option<Command>,
    hints: Hints,
    /// `None` unless a server has replied.
    run_id: Option<u64>,
}

impl Message {
    fn new(token: Token, command: Option<Command>) -> Self {
        Self { token, command, hints: Hints::default(), run_id: None }
    }
}

impl Request for Message {
    fn asked(&self) -> RequestKind {
        match self.command.map(|command| command.op) {
            Some(Op::Acquire { .. } | Op::Repair { .. }) => RequestKind::Acquire,
            Some(Op::Seal { .. }) => RequestKind::Seal,
            Some(Op::Extend { .. }) => RequestKind::Extend,
            Some(Op::Release { .. } | Op::Mark { .. } | Op::Replace { .. }) => RequestKind::Release,
            Some(Op::Peek { .. }) | None => RequestKind::Connect,
        }
    }

    fn token(&self) -> Token {
        self.token
    }

    fn with_correct_proposal(mut self, now: WallMillis) -> Self {
        if let Some(command) = &mut self.command {
            command.op = correct_proposal(now, command.op);
        }
        self
    }

    fn is_repair(&self) -> bool {
        self.command.is_some_and(|command| matches!(command.op, Op::Repair { .. }))
    }
}

/// A Redis server without persistence.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Server {
    cell: Cell,
    run_id: u64,
}

impl Node for Server {
    type Request = Message;

    fn apply(&mut self, now: WallMillis, message: &Message, notify: Notify<'_>) -> Reply {
        match &message.command {
            Some(command) => self.cell.apply(now, &command.op, notify),
            None => Reply::Accepted { fence: None },
        }
    }

    fn add_hints(&self, now: WallMillis, message: &mut Message) {
        message.run_id = Some(self.run_id);
        if message.command.is_some_and(|command| command.op.takes_key()) {
            message.hints.node_millis = Some(now);
        }
    }

    fn owner(&self, now: WallMillis) -> Option<Token> {
        self.cell.owner(now)
    }

    fn fence(&self) -> u64 {
        self.cell.fence
    }

    fn drop_key(&mut self) {
        self.cell.key = None;
    }

    /// Starts a new process, because only a crash deletes all data in the playground.
    fn drop_all(&mut self) {
        *self = Self { cell: Cell::default(), run_id: self.run_id + 1 };
    }
}
