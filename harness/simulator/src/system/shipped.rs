//! Redlatch's lock and the model of its nodes as a system under test.
//!
//! This file only adapts types to the simulator's traits: the core's [`Lock`] becomes a [`Client`],
//! and a [`Cell`] becomes a [`Node`].

use redlatch_core::internal::{Lock, Waiting};
use redlatch_core::{
    Command, CommandId, Config, Hints, Instant, Lease, NodeId, Op, QueuePosition, Reply, Token,
};
use redlatch_node::internal::{Cell, Readers, correct_proposal};
use redlatch_node::{Nonce, Notify, WallMillis};

use crate::history::RequestKind;
use crate::plan::FENCE_RETENTION_MS;
use crate::system::{Client, Input, Node, Outbox, Request, System};

/// Redlatch's lock and the model of its nodes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Shipped;

impl System for Shipped {
    type Request = CoreRequest;
    type Client = CoreClient;
    type Node = Cell;

    fn client(&self, config: &Config) -> CoreClient {
        CoreClient::new(*config)
    }

    fn node(&self) -> Cell {
        Cell::default()
    }
}

/// A [`Command`] of the core without its deadline, which the lock enforces itself.
#[derive(Clone, Copy, Debug)]
pub struct CoreRequest {
    /// The id that correlates the reply; `None` if the client does not wait for a reply.
    pub(crate) id: Option<CommandId>,
    pub(crate) op: Op,
    /// The node's time and a poller's status in the queue, which the node returns with its reply;
    /// `None` until the node has run the request.
    pub(crate) hints: Option<Hints>,
}

impl CoreRequest {
    pub(crate) const fn new(id: Option<CommandId>, op: Op) -> Self {
        Self { id, op, hints: None }
    }

    /// Attaches the hints that a real node adds to its reply: its time, and a poller's status in
    /// the queue.
    pub(crate) fn add_hints<const READERS: usize, const WAITERS: usize>(
        &mut self,
        now: WallMillis,
        cell: &Cell<WAITERS>,
        readers: &Readers<READERS>,
    ) {
        let mut hints = Hints::default();
        if self.op.takes_key() {
            hints.node_millis = Some(now);
        }
        hints.standing = readers.standing(cell, now, &self.op);
        self.hints = Some(hints);
    }
}

impl Request for CoreRequest {
    fn asked(&self) -> RequestKind {
        asked(&self.op)
    }

    fn token(&self) -> Token {
        self.op.token()
    }

    fn with_correct_proposal(self, now: WallMillis) -> Self {
        Self { op: correct_proposal(now, self.op), ..self }
    }

    fn is_poll(&self) -> bool {
        is_poll(&self.op)
    }

    fn is_repair(&self) -> bool {
        matches!(self.op, Op::Repair { .. })
    }
}

/// Classifies `op` for the checker and the history.
pub(crate) fn asked(op: &Op) -> RequestKind {
    match op {
        Op::Acquire { .. } | Op::Repair { .. } => RequestKind::Acquire,
        Op::Seal { .. } => RequestKind::Seal,
        Op::Extend { .. } => RequestKind::Extend,
        Op::Release { .. } | Op::Mark { .. } | Op::Replace { .. } => RequestKind::Release,
        // `Connect` stands for every request that changes no lock.
        Op::Peek { .. } => RequestKind::Connect,
    }
}

/// Returns `true` if `op` is a poll: a waiter that gets no notifications joins the queue, or
/// queries whether it is its turn.
pub(crate) fn is_poll(op: &Op) -> bool {
    let polls = |position: &QueuePosition| matches!(position.waiting(), Some(Waiting::Polls(_)));
    matches!(op, Op::Peek { .. })
        || matches!(op, Op::Release { position: Some(position), .. } if polls(position))
}

/// A [`Lock`] whose commands and events are drained after each input, as its contract requires.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct CoreClient {
    pub(crate) lock: Lock,
    /// The nonce of the latest acquire. Notifications for earlier acquires are ignored.
    nonce: Nonce,
}

impl CoreClient {
    pub(crate) const fn new(config: Config) -> Self {
        Self { lock: Lock::new(config), nonce: [0; 16] }
    }

    /// Passes an input to the lock. The caller must then drain the lock.
    pub(crate) fn feed(&mut self, now: Instant, input: Input<CoreRequest>) {
        let lock = &mut self.lock;
        // Ignore errors: a call fails only if the lease has just expired, which the lock also
        // reports as an event.
        match input {
            Input::Acquire { nonce, proposal, position } => {
                self.nonce = nonce;
                lock.set_queue_position(position);
                lock.acquire(now, nonce, proposal).unwrap_or(())
            }
            Input::Notification { node, nonce } => match NodeId::new(node) {
                Some(node) if nonce == self.nonce => lock.handle_notification(now, node),
                // A notification for an earlier acquire only advances the lock's time.
                Some(_) | None => lock.handle_timeout(now),
            },
            Input::Extend => lock.extend(now).unwrap_or(()),
            Input::Release => lock.release(now).unwrap_or(()),
            Input::Reply { request: CoreRequest { id: Some(id), .. }, reply, .. } => {
                lock.handle_reply(now, id, reply);
            }
            // A reply that no command waits for still advances the lock's time.
            Input::Reply { .. } | Input::Timeout => lock.handle_timeout(now),
        }
    }
}

impl Client for CoreClient {
    type Request = CoreRequest;

    fn input(&mut self, now: Instant, input: Input<CoreRequest>, out: &mut Outbox<CoreRequest>) {
        self.feed(now, input);

        while let Some(command) = self.lock.poll_command() {
            out.command(&command);
        }
        while let Some(event) = self.lock.poll_event() {
            out.tell(event);
        }
    }

    fn wake_at(&self) -> Option<Instant> {
        self.lock.poll_timeout()
    }

    fn lease(&self) -> Option<Lease> {
        self.lock.lease()
    }

    fn is_idle(&self) -> bool {
        self.lock.is_idle()
    }
}

impl Outbox<CoreRequest> {
    /// Sends `command` to the node that its id names.
    pub(crate) fn command(&mut self, command: &Command) {
        let request = CoreRequest::new(Some(command.id), command.op);
        self.send(command.id.node().index(), request);
    }
}

// Where a method seems to call itself, it calls the inherent method of `Cell` with that name.
impl<const WAITERS: usize> Node for Cell<WAITERS> {
    type Request = CoreRequest;

    fn apply(&mut self, now: WallMillis, request: &CoreRequest, notify: Notify<'_>) -> Reply {
        self.apply(now, &request.op, notify)
    }

    fn add_hints(&self, now: WallMillis, request: &mut CoreRequest) {
        // The method that tells a polling client where it stands in the queue belongs to `Readers`.
        // This cell has no readers, so pass an empty list.
        let no_readers = Readers::<0>::default();
        request.add_hints(now, self, &no_readers);
    }

    fn expire_fence(&mut self, now: WallMillis) {
        self.expire_fence(now, FENCE_RETENTION_MS);
    }

    fn owner(&self, now: WallMillis) -> Option<Token> {
        self.owner(now)
    }

    fn remaining_ms(&self, now: WallMillis) -> Option<u64> {
        self.key.map(|key| key.expires_at.saturating_sub(now))
    }

    fn fence(&self) -> u64 {
        self.fence
    }

    fn has_waiters(&self) -> bool {
        !self.queue.is_empty()
    }

    fn drop_key(&mut self) {
        self.key = None;
    }

    fn drop_all(&mut self) {
        *self = Self::default();
    }
}
