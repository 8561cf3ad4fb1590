//! The connection of one invocation to one node. Its commands keep their order, and the runtime
//! closes it when the invocation ends.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;
use std::pin::pin;
use std::rc::{Rc, Weak};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_channel::oneshot;
use redlatch_core::Instant;
use redlatch_core::internal::Server;
use redlatch_core::internal::connecting::{
    WORKER_HANDSHAKES, WORKER_HELD_IDLE, WORKER_IDLE, WORKER_MAX_PAUSE, WORKER_MIN_PAUSE,
};
use redlatch_core::internal::resp::{Frame, Item, encode};
use redlatch_core::internal::silence::{self, MAX_PROLONGED};
use redlatch_core::internal::wire::{Diagnosis, STALE_CONNECTION};
use wasm_bindgen::JsValue;
use wasm_bindgen_futures::spawn_local;

use super::advice::{self, Step};
use super::history::History;
use super::socket::Socket;
use crate::invocation::steady;
use crate::nodes::timer::{OnDrop, within};
use crate::nodes::{NodeError, Progress, Purpose, Value};

/// The cap on the reconnect backoff for the last attempt of a wait. With a lower cap, quick retries
/// would open connections too often.
const LAST_BACKOFF: Duration = WORKER_MIN_PAUSE.saturating_mul(4);

/// The minimum time allowed for all handshakes. If a command times out sooner, the handshakes
/// continue, so that the next attempt can use the connection.
const HANDSHAKES: Duration = Duration::from_secs(6);
const SELECT: &[u8] = b"*2\r\n$6\r\nSELECT\r\n";
const UNEXPECTED: &str = "unexpected answer; check that the port is that of Redis";

/// The commands that a link accepts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Takes {
    All,
    /// Only releases, because the link has *stalled*: a command timed out, and no reply arrived
    /// meanwhile. An acquire may still be pending on this connection. Its release has to use the
    /// same connection, so that it cannot overtake the acquire.
    Releases,
    Nothing,
}

struct Command {
    bytes: Vec<u8>,
    purpose: Purpose,
    /// Identical releases share one command.
    callers: Vec<oneshot::Sender<Result<Value, NodeError>>>,
}

impl Command {
    fn is_abandoned(&self) -> bool {
        self.callers.iter().all(oneshot::Sender::is_canceled)
    }

    fn complete(self, result: &Result<Value, NodeError>) {
        for caller in self.callers {
            let _gone = caller.send(result.clone());
        }
    }
}

pub(super) struct Link {
    number: u64,
    server: Rc<Server>,
    binding: Option<JsValue>,
    history: Rc<History>,
    /// Whether `INFO` was written ahead of the commands (R23).
    has_queried: Cell<bool>,
    socket: Socket,
    /// The first connection step in which commands may be written: `Auth` pipelines them behind the
    /// authentication, and `Reply` holds them back until it has succeeded.
    writes_from: Step,
    step: Cell<Step>,
    takes: Cell<Takes>,
    /// Whether a task is reading the pending replies.
    is_served: Cell<bool>,
    has_sent_acquire: Cell<bool>,
    /// Earlier links to this server that stalled and were replaced. Acquires that were sent on them
    /// may still reach the server.
    stalled: Vec<Weak<Self>>,
    /// Whether this link stalled and was replaced. It then stays open a while longer, so that
    /// [`Self::copy_release`] can send releases behind its late acquires.
    awaits_copies: Cell<bool>,
    /// The server's error if authentication failed while commands were pipelined behind it.
    refusal: OnceCell<NodeError>,
    /// The commands that await a reply.
    commands: RefCell<VecDeque<Command>>,
    /// When the latest reply arrived, or zero if none has.
    replied_at: Cell<Duration>,
    idle_time: Cell<Duration>,
    /// Why the link could not connect, or why its connection ended.
    error: OnceCell<NodeError>,
    /// When the link failed to connect or to authenticate, or got an error that calls for a new
    /// connection (see [`is_stale`]).
    failed_at: OnceCell<Duration>,
    /// The reconnect backoff. For this long after `failed_at`, commands still go to this failed
    /// link instead of opening a new connection.
    backoff: Duration,
}

impl Link {
    /// Begins to connect, and retires the `old` link.
    pub(super) fn open(
        server: Rc<Server>,
        binding: Option<JsValue>,
        history: Rc<History>,
        old: Option<&Rc<Self>>,
    ) -> Result<Self, NodeError> {
        static OPENED: AtomicU64 = AtomicU64::new(0);

        let stalled = old.map(Self::retire).unwrap_or_default();
        let socket = Socket::connect(&server.node.address, server.node.needs_tls, binding.as_ref())
            .map_err(|text| {
                advice::of_socket(&server, binding.is_some(), Step::Connection, &text)
            })?;
        // If the handshake selects a database, hold commands back until it has succeeded: after a
        // refused `SELECT`, a pipelined command would run in database 0.
        let has_database = server.handshake().iter().any(|it| it.starts_with(SELECT));
        let awaits_auth = has_database || old.is_some_and(|it| it.next_awaits_auth());

        Ok(Self {
            number: OPENED.fetch_add(1, Ordering::Relaxed),
            server,
            binding,
            history,
            has_queried: Cell::new(false),
            socket,
            writes_from: if awaits_auth { Step::Reply } else { Step::Auth },
            step: Cell::new(Step::Connection),
            takes: Cell::new(Takes::All),
            is_served: Cell::new(false),
            has_sent_acquire: Cell::new(false),
            stalled,
            awaits_copies: Cell::new(false),
            refusal: OnceCell::new(),
            commands: RefCell::default(),
            replied_at: Cell::new(Duration::ZERO),
            idle_time: Cell::new(WORKER_IDLE),
            error: OnceCell::new(),
            failed_at: OnceCell::new(),
            backoff: old.map_or(Duration::ZERO, |it| it.next_backoff()),
        })
    }

    pub(super) fn leads_to(&self, server: &Server, binding: Option<&JsValue>) -> bool {
        self.server.node == server.node && self.binding.as_ref() == binding
    }

    /// Returns `true` if the connection broke after it was ready for commands. A connection whose
    /// authentication failed does not count.
    pub(super) fn is_broken(&self) -> bool {
        self.is_writable() && self.error.get().is_some() && self.refusal.get().is_none()
    }

    /// Returns `true` if the next link holds its commands back until it has authenticated.
    ///
    /// Links start to hold commands back when a failed link is replaced before its backoff has
    /// ended, and stop once a link connects successfully.
    ///
    /// This prevents a reconnect loop. An acquire that is pipelined behind the authentication may
    /// have run even if the connection then fails. That acquire needs a release, which may skip the
    /// backoff and open a new connection. The next acquire would be pipelined on the new
    /// connection, and would need a release in turn.
    fn next_awaits_auth(&self) -> bool {
        let Some(failed_at) = self.failed_at.get() else { return false };
        steady() < *failed_at + self.backoff || self.writes_from == Step::Reply
    }

    /// Returns the backoff of the link that replaces this one.
    fn next_backoff(&self) -> Duration {
        let doubled = (2 * self.backoff).clamp(WORKER_MIN_PAUSE, WORKER_MAX_PAUSE);
        if self.failed_at.get().is_some() { doubled } else { Duration::ZERO }
    }

    pub(super) fn takes(&self, purpose: Purpose, timeout: Duration) -> bool {
        // Cap the backoff at `LAST_BACKOFF` for the last attempt or read of a wait. With a long
        // backoff, that command would fail without reconnecting, even if the node has recovered.
        // The wait's deadline shortens the timeout of its last command, so treat any timeout below
        // `WORKER_HANDSHAKES` as the sign of a last command.
        let is_unreachable = self.error.get().is_some() && self.refusal.get().is_none();
        let is_last_chance =
            matches!(purpose, Purpose::Acquire | Purpose::Other) && timeout < WORKER_HANDSHAKES;
        let max_backoff =
            if is_unreachable && is_last_chance { LAST_BACKOFF } else { self.backoff };
        if self.failed_at.get().is_some_and(|at| steady() >= *at + self.backoff.min(max_backoff)) {
            return false;
        }

        let is_authenticated = self.step.get() == Step::Reply && self.refusal.get().is_none();
        if self.failed_at.get().is_some() && !is_authenticated {
            // During the backoff, keep commands on this failed link instead of reconnecting. There
            // is one exception: if the connection has ended and an acquire may have run on it, a
            // release gets a new connection immediately.
            let is_needed = purpose == Purpose::Release && self.has_sent_acquire.get();
            let has_ended = self.error.get().is_some() || self.socket.is_stale();
            return !(is_needed && has_ended);
        }

        match self.takes.get() {
            Takes::All => !self.socket.is_stale(),
            Takes::Releases => purpose == Purpose::Release,
            Takes::Nothing => false,
        }
    }

    /// Stops accepting commands, and closes the connection once its pending commands have
    /// completed. Returns the stalled links that the replacement link has to copy releases to.
    fn retire(self: &Rc<Self>) -> Vec<Weak<Self>> {
        let mut stalled = self.stalled.clone();
        stalled.retain(|link| link.strong_count() > 0);
        if self.takes.replace(Takes::Nothing) == Takes::Releases {
            self.awaits_copies.set(true);
            stalled.push(Rc::downgrade(self));
        }

        self.close_when_idle();
        stalled
    }

    /// Also sends a release on each stalled link, so that it runs after any acquire that is still
    /// pending there.
    pub(super) fn copy_release(&self, args: &[Vec<u8>]) {
        for link in self.stalled.iter().filter_map(Weak::upgrade).filter(|it| it.is_served.get()) {
            let bytes = encode(args);
            link.socket.write(&bytes);
            let command = Command { bytes, purpose: Purpose::Release, callers: Vec::new() };
            link.commands.borrow_mut().push_back(command);
        }
    }

    pub(super) async fn send(
        self: &Rc<Self>,
        purpose: Purpose,
        args: &[Vec<u8>],
        timeout: Duration,
    ) -> Result<Value, NodeError> {
        let refusal = self.refusal.get().filter(|_| purpose != Purpose::Release);
        if let Some(error) = self.error.get().or(refusal) {
            return Err(error.clone());
        }

        self.socket.stay_open();
        let _cleanup = OnDrop(|| self.close_when_idle());

        let bytes = encode(args);
        let is_ready = self.is_writable();
        let (caller, reply) = oneshot::channel();
        self.enqueue(bytes, purpose, caller);
        if !self.is_served.replace(true) {
            spawn_local(self.clone().serve(timeout.max(HANDSHAKES)));
        }

        let sent = steady();
        if let Some(Ok(reply)) = self.until_silent(purpose, timeout, reply).await {
            return reply;
        }

        // Count the link as stalled only if the command was written immediately, and no reply has
        // arrived for its timeout. Handshakes that outlast a short timeout are not a stall.
        let is_stalled =
            is_ready && self.replied_at.get() + timeout <= steady().max(sent + timeout);
        if is_stalled && self.takes.get() != Takes::Nothing {
            let awaits_release = purpose != Purpose::Release || self.has_acquirer();
            self.takes.set(if awaits_release { Takes::Releases } else { Takes::Nothing });
        }
        self.choose_idle_time(purpose, None);
        Err(self.timeout_error(timeout))
    }

    /// Writes a command, or holds it back until the link is writable.
    fn enqueue(
        &self,
        bytes: Vec<u8>,
        purpose: Purpose,
        caller: oneshot::Sender<Result<Value, NodeError>>,
    ) {
        /// How far back to look for the same release. A lock's releases follow each other closely.
        const RECENT: usize = 1_024;

        // R9: let a repeated release share the reply that is still to come. The first release runs
        // after each acquire that has replied here, which is all that R6 needs.
        let mut commands = self.commands.borrow_mut();
        if purpose == Purpose::Release
            && let Some(same) = commands.iter_mut().rev().take(RECENT).find(|it| it.bytes == bytes)
        {
            same.callers.retain(|it| !it.is_canceled());
            return same.callers.push(caller);
        }

        if self.is_writable() {
            self.note_sent(purpose);
            self.socket.write(&bytes);
        }
        commands.push_back(Command { bytes, purpose, callers: vec![caller] });
    }

    /// R9: waits for `reply` until the connection has been silent for `timeout`.
    async fn until_silent<T>(
        &self,
        purpose: Purpose,
        timeout: Duration,
        reply: impl Future<Output = T>,
    ) -> Option<T> {
        // A lock limits the wait for its own commands, and their late replies are useful.
        let is_query = matches!(purpose, Purpose::Mark | Purpose::Other);
        let limit = if is_query { MAX_PROLONGED } else { Duration::MAX };

        let sent = Instant::from_duration(steady());
        let (mut now, mut due) = (sent, sent.saturating_add(timeout));
        let mut reply = pin!(reply);
        loop {
            if let Some(reply) = within(due.saturating_duration_since(now), reply.as_mut()).await {
                return Some(reply);
            }

            // workerd can fire a timer some ms early.
            now = Instant::from_duration(steady()).max(due);
            let replied_at = Instant::from_duration(self.replied_at.get());
            due = silence::overdue_at(now, due, sent, replied_at, timeout, limit);
            if due <= now {
                return None;
            }
        }
    }

    /// Returns `None` if the next command gets another link.
    pub(super) fn progress(&self) -> Option<Progress> {
        let silence = steady().saturating_sub(self.replied_at.get());
        let is_open = self.takes.get() == Takes::All && !self.socket.is_stale();
        is_open.then_some(Progress { connection: self.number, silence })
    }

    /// Connects if necessary, and reads replies until all commands have completed.
    async fn serve(self: Rc<Self>, open_timeout: Duration) {
        if let Err(error) = self.run_commands(open_timeout).await {
            let error = self.error.get_or_init(|| self.refusal.get().cloned().unwrap_or(error));
            let is_retired = self.takes.get() == Takes::Nothing;
            if self.step.get() != Step::Reply && !is_retired {
                self.failed_at.get_or_init(steady);
            }
            if self.replied_at.get().is_zero() && !is_retired && !error.is_denied() {
                self.history.note_failure(self.has_queried.get());
            }

            self.takes.set(Takes::Nothing);
            for command in self.commands.take() {
                command.complete(&Err(error.clone()));
            }
        }
        self.is_served.set(false);
        self.close_when_idle();
    }

    async fn run_commands(&self, open_timeout: Duration) -> Result<(), NodeError> {
        if self.step.get() == Step::Connection {
            let opened = within(open_timeout, self.make_writable()).await;
            opened.unwrap_or_else(|| Err(self.timeout_error(open_timeout)))?;
        }

        // Read the replies to the authentication, without a timeout. Keep the connection even if
        // authentication failed, so that a release can follow its acquire: a server whose default
        // user needs no password still runs commands after a wrong password.
        if self.step.get() == Step::Auth {
            if let Some(refusal) = self.read_refusal().await? {
                self.refusal.get_or_init(|| refusal);
                self.failed_at.get_or_init(steady);
            }
            self.step.set(Step::Reply);
        }

        if self.has_queried.get() && self.replied_at.get().is_zero() {
            let (server, persistence) = (self.next_frame().await?, self.next_frame().await?);
            self.replied_at.set(steady());
            if self.refusal.get().is_none() {
                self.history.note_replies(&server, &persistence);
            }
        }

        while !self.commands.borrow().is_empty() {
            let frame = self.next_frame().await?;
            self.note_reply(&frame);
            if let Some(command) = self.commands.borrow_mut().pop_front() {
                let result = self.reply_of(command.purpose, frame);
                self.choose_idle_time(command.purpose, Some(&result));
                command.complete(&result);
            }
        }

        self.socket.rest();
        Ok(())
    }

    /// Connects, then writes the authentication commands and the queued commands.
    async fn make_writable(&self) -> Result<(), NodeError> {
        self.socket.opened().await.map_err(|text| self.failure(&text))?;
        self.step.set(Step::Auth);

        let mut handshake = self.server.handshake().concat();
        if handshake.is_empty() {
            // With nothing to authenticate, send `PING` as the handshake. If the server requires a
            // password, the reply says so, and cannot be confused with a command's own error.
            handshake = encode(&[b"PING".into()]);
        }
        if self.is_writable() {
            self.write_held_back(handshake);
            return Ok(());
        }

        self.socket.write(&handshake);
        if let Some(refusal) = self.read_refusal().await? {
            return Err(refusal);
        }
        self.step.set(Step::Reply);
        self.write_held_back(Vec::new());
        Ok(())
    }

    /// Reads the replies to the authentication commands. Returns the first refusal, or `None` if
    /// the server accepted them. `Err` means that the connection failed.
    async fn read_refusal(&self) -> Result<Option<NodeError>, NodeError> {
        let commands = self.server.handshake();
        if commands.is_empty() {
            let Frame::Error(text) = self.next_frame().await? else { return Ok(None) };
            let forbids_ping = text.starts_with("NOPERM") || text.contains("unknown command");
            return Ok((!forbids_ping).then(|| advice::of_auth(&self.server, &text)));
        }

        for _ in commands {
            let frame = self.next_frame().await?;
            if let Frame::Error(text) = &frame {
                return Ok(Some(advice::of_auth(&self.server, text)));
            } else if frame != Frame::Ok {
                return Ok(Some(NodeError::new(UNEXPECTED)));
            }
        }
        Ok(None)
    }

    /// Writes `bytes`, followed by `INFO` and the queued commands in the same write.
    fn write_held_back(&self, mut bytes: Vec<u8>) {
        if let Some(query) = self.history.query() {
            self.has_queried.set(true);
            bytes.extend(query);
        }

        // Drop commands that their callers have abandoned, except releases, which are still useful.
        let mut commands = self.commands.borrow_mut();
        commands.retain(|it| it.purpose == Purpose::Release || !it.is_abandoned());
        for command in &*commands {
            self.note_sent(command.purpose);
            bytes.extend(&command.bytes);
        }
        self.socket.write(&bytes);
    }

    fn is_writable(&self) -> bool {
        [self.writes_from, Step::Reply].contains(&self.step.get())
    }

    fn note_sent(&self, purpose: Purpose) {
        if purpose != Purpose::Release {
            self.has_sent_acquire.set(true);
        }
    }

    /// Converts a reply into the command's result. After failed authentication, every command gets
    /// the authentication error, except for a release that succeeded or got `NOSCRIPT`. A release
    /// can succeed because the server may still run commands as its default user. The caller needs
    /// to see `NOSCRIPT` to resend the release with the script's source.
    fn reply_of(&self, purpose: Purpose, frame: Frame) -> Result<Value, NodeError> {
        let has_failed = matches!(&frame, Frame::Error(text) if !text.starts_with("NOSCRIPT"));
        match self.refusal.get() {
            Some(refusal) if purpose != Purpose::Release || has_failed => Err(refusal.clone()),
            _ => value_of(frame),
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
        self.replied_at.set(steady());

        if matches!(frame, Frame::Error(text) if is_stale(text)) {
            self.failed_at.get_or_init(steady);
        } else if self.takes.get() == Takes::Releases {
            self.takes.set(Takes::All);
        }
    }

    /// Sets the idle timeout after a command: `WORKER_HELD_IDLE` if a renewal or a release will
    /// follow, and `WORKER_IDLE` once the lock has ended. `result` is `None` if the command timed
    /// out.
    fn choose_idle_time(&self, purpose: Purpose, result: Option<&Result<Value, NodeError>>) {
        match (purpose, result) {
            (Purpose::Release | Purpose::Mark, _) => self.idle_time.set(WORKER_IDLE),
            (Purpose::Other, _) | (_, Some(Err(_))) => {}
            (Purpose::Acquire, Some(Ok(reply))) if is_rejection(reply) => {}
            (Purpose::Acquire | Purpose::Hold, _) => self.idle_time.set(WORKER_HELD_IDLE),
        }
    }

    fn has_acquirer(&self) -> bool {
        let is_acquirer = |it: &Command| it.purpose != Purpose::Release && !it.is_abandoned();
        self.commands.borrow().iter().any(is_acquirer)
    }

    fn close_when_idle(&self) {
        if self.commands.borrow().iter().all(Command::is_abandoned) {
            let is_retired = self.takes.get() == Takes::Nothing;
            let retired_time = if self.awaits_copies.get() { WORKER_IDLE } else { Duration::ZERO };
            self.socket.close_after(if is_retired { retired_time } else { self.idle_time.get() });
        }
    }

    pub(super) fn explain_wait(&self, timeout: Duration) -> Option<String> {
        let (has_binding, has_replied) = (self.binding.is_some(), self.history.has_replied());
        advice::of_wait(&self.server, has_binding, has_replied, self.step.get(), timeout)
    }

    fn timeout_error(&self, timeout: Duration) -> NodeError {
        advice::of_timeout(self.explain_wait(timeout))
    }

    fn failure(&self, text: &str) -> NodeError {
        advice::of_socket(&self.server, self.binding.is_some(), self.step.get(), text)
    }
}

/// Returns `true` if this error calls for a new connection, which may lead to another server.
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
