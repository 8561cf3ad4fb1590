//! The connection of one invocation to one node. Its commands keep their order, and the runtime
//! closes it when the invocation ends.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use futures_channel::oneshot;
use redlatch_core::connecting::{
    WORKER_HELD_IDLE, WORKER_IDLE, WORKER_MAX_PAUSE, WORKER_MIN_PAUSE,
};
use redlatch_core::embed::node::Server;
use redlatch_core::embed::resp::{Frame, Item, encode};
use redlatch_core::wire::{Diagnosis, STALE_CONNECTION};
use wasm_bindgen_futures::spawn_local;

use super::advice::{self, Step};
use super::socket::Socket;
use crate::invocation::steady;
use crate::nodes::timer::{OnDrop, within};
use crate::nodes::{NodeError, Purpose, Value};

/// The least time for all handshakes. They go on after a shorter timeout, for the next attempt.
const HANDSHAKES: Duration = Duration::from_secs(6);
const UNEXPECTED: &str = "unexpected answer; check that the port is that of Redis";

/// The commands that a link accepts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Takes {
    All,
    /// A release follows a late acquire, so that it cannot overtake it.
    Releases,
    Nothing,
}

struct Command {
    bytes: Vec<u8>,
    purpose: Purpose,
    caller: oneshot::Sender<Result<Value, NodeError>>,
}

pub(super) struct Link {
    server: Rc<Server>,
    socket: Socket,
    step: Cell<Step>,
    takes: Cell<Takes>,
    /// The unanswered commands. While there are any, a task serves them.
    commands: RefCell<VecDeque<Command>>,
    replies: Cell<u64>,
    idle_time: Cell<Duration>,
    /// Why it could not connect, or why its connection has ended.
    error: OnceCell<NodeError>,
    /// When it could not connect, or turned out to lead to the wrong server.
    failed_at: OnceCell<Duration>,
    /// How long it stays in use after that.
    pause: Duration,
    /// The time that its handshakes had, if it was not enough.
    timed_out_after: OnceCell<Duration>,
}

impl Link {
    pub(super) fn open(server: Rc<Server>, pause: Duration) -> Result<Self, NodeError> {
        let socket = Socket::connect(&server.node.address, server.node.needs_tls);
        Ok(Self {
            socket: socket.map_err(|text| advice::of_socket(&server, Step::Connection, &text))?,
            server,
            step: Cell::new(Step::Connection),
            takes: Cell::new(Takes::All),
            commands: RefCell::default(),
            replies: Cell::new(0),
            idle_time: Cell::new(WORKER_IDLE),
            error: OnceCell::new(),
            failed_at: OnceCell::new(),
            pause,
            timed_out_after: OnceCell::new(),
        })
    }

    pub(super) fn leads_to(&self, server: &Server) -> bool {
        self.server.node == server.node
    }

    /// Whether it had a connection, which has ended.
    pub(super) fn is_broken(&self) -> bool {
        self.step.get() == Step::Answer && self.error.get().is_some()
    }

    /// Whether its handshakes timed out sooner than this check may, as after a computation.
    pub(super) fn gave_up_before(&self, purpose: Purpose, timeout: Duration) -> bool {
        purpose == Purpose::Other && self.timed_out_after.get().is_some_and(|it| *it < timeout)
    }

    /// Returns the pause of the link that replaces this one.
    pub(super) fn next_pause(&self) -> Duration {
        let doubled = (2 * self.pause).clamp(WORKER_MIN_PAUSE, WORKER_MAX_PAUSE);
        if self.failed_at.get().is_some() { doubled } else { Duration::ZERO }
    }

    pub(super) fn takes(&self, purpose: Purpose) -> bool {
        if self.failed_at.get().is_some_and(|at| steady() >= *at + self.pause) {
            return false;
        }

        match self.takes.get() {
            Takes::All => !self.socket.is_spoilt(),
            Takes::Releases => purpose == Purpose::Release,
            Takes::Nothing => self.error.get().is_some() && !self.is_broken(),
        }
    }

    /// Closes the connection as soon as its commands have ended.
    pub(super) fn retire(&self) {
        self.takes.set(Takes::Nothing);
        self.close_when_idle();
    }

    pub(super) async fn send(
        self: &Rc<Self>,
        purpose: Purpose,
        args: &[Vec<u8>],
        timeout: Duration,
    ) -> Result<Value, NodeError> {
        if let Some(error) = self.error.get() {
            return Err(error.clone());
        }

        self.socket.stay_open();
        let _cleanup = OnDrop(|| self.close_when_idle());

        // After a refused `SELECT`, a command would run in database 0.
        let bytes = encode(args);
        let is_ready = self.step.get() == Step::Answer;
        if is_ready {
            self.socket.write(&bytes);
        }

        let (caller, answer) = oneshot::channel();
        self.commands.borrow_mut().push_back(Command { bytes, purpose, caller });
        if self.commands.borrow().len() == 1 {
            spawn_local(self.clone().serve(timeout.max(HANDSHAKES)));
        }

        let replies_before = self.replies.get();
        if let Some(Ok(answer)) = within(timeout, answer).await {
            return answer;
        }

        // Handshakes that outlast a short timeout say nothing against the connection.
        let is_stalled = is_ready && self.replies.get() == replies_before;
        if is_stalled && self.takes.get() != Takes::Nothing {
            let awaits_release = purpose != Purpose::Release || self.has_acquirer();
            self.takes.set(if awaits_release { Takes::Releases } else { Takes::Nothing });
        }
        self.choose_idle_time(purpose, None);
        Err(advice::of_timeout(&self.server, self.step.get(), timeout))
    }

    /// Runs until all commands have ended.
    async fn serve(self: Rc<Self>, patience: Duration) {
        if let Err(error) = self.answer_commands(patience).await {
            self.error.get_or_init(|| error.clone());
            if self.step.get() != Step::Answer {
                self.failed_at.get_or_init(steady);
            }

            self.takes.set(Takes::Nothing);
            for command in self.commands.take() {
                let _gone = command.caller.send(Err(error.clone()));
            }
        }
        self.close_when_idle();
    }

    async fn answer_commands(&self, patience: Duration) -> Result<(), NodeError> {
        if self.step.get() != Step::Answer {
            let Some(login) = within(patience, self.log_in()).await else {
                self.timed_out_after.get_or_init(|| patience);
                return Err(advice::of_timeout(&self.server, self.step.get(), patience));
            };
            login?;
            self.write_held_back();
        }

        while !self.commands.borrow().is_empty() {
            let frame = self.next_frame().await?;
            self.note_reply(&frame);
            if let Some(command) = self.commands.borrow_mut().pop_front() {
                let answer = value_of(frame);
                self.choose_idle_time(command.purpose, Some(&answer));
                let _gone = command.caller.send(answer);
            }
        }

        self.socket.rest();
        Ok(())
    }

    async fn log_in(&self) -> Result<(), NodeError> {
        self.socket.opened().await.map_err(|text| self.failure(&text))?;
        self.step.set(Step::Login);

        let commands = self.server.handshake();
        if commands.is_empty() {
            return self.ping().await;
        }

        self.socket.write(&commands.concat());
        for _ in commands {
            let frame = self.next_frame().await?;
            if let Frame::Error(text) = &frame {
                return Err(advice::of_login(&self.server, text));
            } else if frame != Frame::Ok {
                return Err(NodeError::new(UNEXPECTED));
            }
        }
        Ok(())
    }

    /// The kernel accepts connections even for a server that hangs, or that expects TLS.
    async fn ping(&self) -> Result<(), NodeError> {
        self.socket.write(&encode(&[b"PING".into()]));
        let Frame::Error(text) = self.next_frame().await? else { return Ok(()) };

        let is_forbidden = text.starts_with("NOPERM") || text.contains("unknown command");
        if is_forbidden { Ok(()) } else { Err(advice::of_login(&self.server, &text)) }
    }

    fn write_held_back(&self) {
        self.step.set(Step::Answer);

        // Only a release is of use after its caller has given up.
        let mut commands = self.commands.borrow_mut();
        commands.retain(|it| it.purpose == Purpose::Release || !it.caller.is_canceled());
        for command in &*commands {
            self.socket.write(&command.bytes);
        }
    }

    async fn next_frame(&self) -> Result<Frame, NodeError> {
        match self.socket.next_frame().await {
            Ok(Frame::Invalid) => Err(self.failure(UNEXPECTED)),
            Ok(frame) => Ok(frame),
            Err(text) => Err(self.failure(&text)),
        }
    }

    fn note_reply(&self, frame: &Frame) {
        self.replies.update(|count| count + 1);

        if matches!(frame, Frame::Error(text) if is_stale(text)) {
            self.failed_at.get_or_init(steady);
        } else if self.takes.get() == Takes::Releases {
            self.takes.set(Takes::All);
        }
    }

    /// Keeps the connection for longer if a renewal or a release is to follow this command.
    fn choose_idle_time(&self, purpose: Purpose, answer: Option<&Result<Value, NodeError>>) {
        match (purpose, answer) {
            (Purpose::Release | Purpose::Mark, _) => self.idle_time.set(WORKER_IDLE),
            (Purpose::Other, _) | (_, Some(Err(_))) => {}
            (Purpose::Acquire, Some(Ok(reply))) if is_rejection(reply) => {}
            (Purpose::Acquire | Purpose::Hold, _) => self.idle_time.set(WORKER_HELD_IDLE),
        }
    }

    fn has_acquirer(&self) -> bool {
        let is_acquirer = |it: &Command| it.purpose != Purpose::Release && !it.caller.is_canceled();
        self.commands.borrow().iter().any(is_acquirer)
    }

    fn close_when_idle(&self) {
        if self.commands.borrow().iter().all(|it| it.caller.is_canceled()) {
            let is_retired = self.takes.get() == Takes::Nothing;
            self.socket.close_after(if is_retired { Duration::ZERO } else { self.idle_time.get() });
        }
    }

    fn failure(&self, text: &str) -> NodeError {
        advice::of_socket(&self.server, self.step.get(), text)
    }
}

/// Whether this answer asks for a new connection, which may lead to another server.
fn is_stale(error: &str) -> bool {
    let is_of_replica = Diagnosis::of(error.as_bytes()) == Some(Diagnosis::ReadOnly);
    is_of_replica || STALE_CONNECTION.iter().any(|code| error.starts_with(code))
}

fn is_rejection(reply: &Value) -> bool {
    let Value::Array(items) = reply else { return *reply == Value::Nil };
    items.first() == Some(&Value::Int(0))
}

fn value_of(frame: Frame) -> Result<Value, NodeError> {
    let of_item = |item| match item {
        Item::Nil => Value::Nil,
        Item::Integer(integer) => Value::Int(integer),
        Item::Text(text) => Value::Text(text),
    };
    match frame {
        Frame::Ok => Ok(Value::Text(b"OK".into())),
        Frame::Item(item) => Ok(of_item(item)),
        Frame::Items(items) => Ok(Value::Array(items.into_iter().map(of_item).collect())),
        Frame::Integers(items) => Ok(Value::Array(items.into_iter().map(Value::Int).collect())),
        Frame::Error(text) => Err(advice::of_command(&text)),
        Frame::Invalid => Err(NodeError::new(UNEXPECTED)),
    }
}
