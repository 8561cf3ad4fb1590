//! One client of the model: the lock under test, the application that calls it, and its messages.
//!
//! The model has no separate network. A request stays in its client's `messages` until a node
//! executes it, and the reply then stays there until the client receives it.
//!
//! `actions` enumerates what a client can do next. `canonical` discards the differences between
//! client states that cannot affect the search.

mod actions;
mod canonical;

use redlatch_core::{
    Cause, CommandId, Event, Instant, Lease, NodeSet, Op, Proposal, Quorum, Reply, Token,
};

pub(crate) use self::actions::ActionResult;
use super::bounds::{Bounds, BoundsError, MARGIN_MS, MAX_CLIENTS, Reductions, TICK_NANOS, Time};
use super::dissect::CLIENT_EPOCH;
use crate::check::{Coverage, Situation};
use crate::system::{CoreRequest, Input, ModelClient, Outbox, System};

/// The positions in a nonce of the client's number, and of the number of its acquire.
const CLIENT_BYTE: usize = 0;
const ACQUIRE_BYTE: usize = 4;

/// Parameters that the clients of a model share.
#[derive(Clone, Debug)]
pub(crate) struct Setup<Client> {
    /// Each client's lock as it is when its process starts.
    locks: Vec<Client>,
    nodes: NodeSet,
    /// The fence that each client proposes. `None` if the model has no fences.
    proposals: Option<[Proposal; MAX_CLIENTS]>,
    pub(crate) time: Time,
    /// Whether a client may give up in the middle of an acquire.
    cancels: bool,
    /// Whether waiters queue on the nodes.
    queues: bool,
    /// Whether each client may poll for its turn instead of listening for a notification. Only a
    /// client that retries has that choice.
    may_poll: [bool; MAX_CLIENTS],
    /// The age in nanoseconds from which all instants count as equal.
    max_age: u64,
    pub(crate) reductions: Reductions,
}

/// A client's lock, its application, and its messages.
///
/// The model has no global clock. Each state has its own, so that the search can replace it with an
/// equivalent state from an earlier or later time.
#[derive(Clone, Debug)]
pub(crate) struct ClientState<Client> {
    /// The client's number.
    pub(crate) client: u8,
    /// Nanoseconds of the client's clock.
    pub(crate) now: u64,
    pub(crate) lock: Client,
    pub(crate) app: App,
    pub(crate) messages: Vec<Message>,
}

/// The application, which calls the lock in every order that the lock permits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct App {
    acquires_left: u8,
    pub(crate) acquires_begun: u32,
    extensions_left: u8,
    pub(crate) stage: Stage,
}

/// The stage of the application's current operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Stage {
    /// Nothing is under way.
    Ready,
    Acquiring,
    BetweenAttempts,
    Held,
    /// The operation is over; the lock may still be cleaning up.
    CleaningUp,
    /// The client has finished its last operation.
    Retired,
}

/// A message between the client and a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Message {
    pub(crate) node: u8,
    pub(crate) op: Op,
    /// The id for the reply; `None` if the client does not wait for it.
    pub(crate) id: Option<CommandId>,
    /// The reply, once the node has carried out the request. Only a message with an id gets one.
    pub(crate) reply: Option<Reply>,
}

impl Message {
    pub(crate) const fn request(&self) -> CoreRequest {
        CoreRequest::new(self.id, self.op)
    }

    /// Returns the client's input for `reply`.
    fn reply_input(&self, reply: Reply) -> Input<CoreRequest> {
        Input::Reply { node: self.node.into(), request: self.request(), reply }
    }
}

/// How the network delivers a request and its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Delivery {
    Once,
    /// The request arrives again later.
    RequestTwice,
    /// Its reply arrives twice.
    ReplyTwice,
    /// The client gets an error, and the request stays pending, so it may still arrive.
    ErrorWhilePending,
}

/// A local action of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Acquire,
    Extend,
    Release,
    Timer,
    /// Gets a notification from a node.
    Notified {
        node: u8,
    },
    /// Receives the `silent` replies, which have no visible effect, and then the one at index
    /// `last`.
    ReceiveReplies {
        silent: MessageSet,
        last: u8,
    },
}

/// A set of indices into a client's messages, with one bit for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MessageSet(u32);

impl MessageSet {
    const EMPTY: Self = Self(0);

    const fn with(self, index: usize) -> Self {
        Self(self.0 | (1 << index))
    }

    const fn contains(self, index: usize) -> bool {
        (self.0 >> index) & 1 == 1
    }

    /// Whether all members are less than `index`.
    const fn are_all_below(self, index: usize) -> bool {
        self.0 >> index == 0
    }

    pub(crate) fn indices(self) -> impl DoubleEndedIterator<Item = usize> {
        (0..u32::BITS as usize).filter(move |&index| self.contains(index))
    }
}

/// The observable effects of an input.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Effects {
    pub(crate) granted: Option<Lease>,
    /// The situations that occurred, such as a retry.
    pub(crate) coverage: Coverage,
    /// Whether there was a command or an event.
    has_output: bool,
}

impl<Client: ModelClient> Setup<Client> {
    pub(crate) fn new(
        system: &impl System<Client = Client>,
        bounds: &Bounds,
    ) -> Result<Self, BoundsError> {
        if !bounds.has_valid_size() {
            return Err(BoundsError::Size);
        }

        let mut locks = Vec::new();
        for client in 0..bounds.clients {
            let config = system.configure(client, bounds.config(client)?);
            locks.push(system.client(&config));
        }

        let proposals = match &bounds.fences {
            None => None,
            Some(fences) => {
                let proposals = fences.proposals.map(Proposal::from_unix_micros);
                let [Ok(a), Ok(b), Ok(c)] = proposals else { return Err(BoundsError::Empty) };
                Some([a, b, c])
            }
        };

        Ok(Self {
            locks,
            nodes: Quorum::of(bounds.nodes)?.nodes(),
            proposals,
            time: bounds.time,
            cancels: bounds.cancels,
            queues: bounds.queues,
            may_poll: bounds.tries.map(|tries| bounds.queues && tries > 1),
            // Everything older than the ttl has expired, so all such ages count as equal. They
            // differ only in the elapsed time that the lock adds to a later proposal.
            max_age: (u64::from(bounds.validity_ticks) + MARGIN_MS + 1) * TICK_NANOS,
            reductions: bounds.reductions,
        })
    }
}

/// Returns the *nonce* of an acquire, the bytes that identify it in tokens. Real nonces are random.
/// These hold the two numbers, so that a token can be traced to its client.
pub(crate) const fn nonce(client: u8, acquire: u32) -> [u8; 16] {
    let mut nonce = [0; 16];
    nonce[CLIENT_BYTE] = client;
    nonce[ACQUIRE_BYTE] = acquire as u8;
    nonce
}

/// Returns the client that owns a token.
pub(crate) const fn client_of(token: &Token) -> u8 {
    token.nonce()[CLIENT_BYTE]
}

impl<Client: ModelClient> ClientState<Client> {
    pub(crate) fn new(setup: &Setup<Client>, client: u8, bounds: &Bounds) -> Self {
        let index = usize::from(client);
        Self {
            client,
            now: CLIENT_EPOCH,
            lock: setup.locks[index].clone(),
            app: App {
                acquires_left: bounds.acquires[index],
                acquires_begun: 0,
                extensions_left: bounds.extensions,
                stage: Stage::Ready,
            },
            messages: Vec::new(),
        }
    }

    /// Returns the lease that the client believes it holds, by its clock.
    pub(crate) fn belief(&self) -> Option<Lease> {
        self.lock.lease().filter(|lease| self.now < lease.valid_until.as_nanos())
    }

    /// Whether the lock is busy, but has neither a lease nor a timer to end the operation.
    pub(crate) fn is_stuck(&self) -> bool {
        !self.lock.is_idle() && self.lock.lease().is_none() && self.lock.wake_at().is_none()
    }

    /// Whether an `acquire` is under way.
    pub(crate) const fn is_acquiring(&self) -> bool {
        match self.app.stage {
            Stage::Acquiring | Stage::BetweenAttempts => true,
            Stage::Ready | Stage::Held | Stage::CleaningUp | Stage::Retired => false,
        }
    }

    /// Whether the lock is idle and no message is pending.
    pub(crate) fn is_quiescent(&self) -> bool {
        self.lock.is_idle() && self.messages.is_empty()
    }

    /// Returns the requests that no node has run yet, with their indices in `messages`.
    pub(crate) fn requests(&self) -> impl Iterator<Item = (usize, &Message)> {
        self.messages.iter().enumerate().filter(|(_, message)| message.reply.is_none())
    }

    /// Passes one input to the lock, queues its requests, and handles its events.
    fn handle_input(&mut self, input: Input<CoreRequest>) -> Effects {
        let mut out = Outbox::new();
        self.lock.input(Instant::from_nanos(self.now), input, &mut out);
        let mut effects = Effects { has_output: !out.is_empty(), ..Effects::default() };

        for (node, CoreRequest { id, op, .. }) in out.requests {
            match op {
                // No event announces the start of a retry, so its first request does.
                Op::Acquire { .. } if self.app.stage == Stage::BetweenAttempts => {
                    self.app.stage = Stage::Acquiring;
                }
                // A *seal* raises a node's fence number before a grant.
                Op::Seal { .. } => effects.coverage.insert(Situation::Sealed),
                Op::Acquire { .. } | Op::Extend { .. } | Op::Release { .. } => {}
            }
            self.messages.push(Message { node, op, id, reply: None });
        }

        for event in &out.events {
            self.handle_event(event, &mut effects);
        }
        if self.app.stage == Stage::CleaningUp && self.lock.is_idle() {
            self.app.stage = Stage::Ready;
        }
        effects
    }

    /// Advances the application's stage, and records the event in `effects`.
    fn handle_event(&mut self, event: &Event, effects: &mut Effects) {
        if let Event::Retrying { cause: Cause::Contended { .. }, .. }
        | Event::Failed { cause: Cause::Contended { .. }, .. } = event
        {
            effects.coverage.insert(Situation::Contended);
        }

        match event {
            Event::Granted(lease) => {
                self.app.stage = Stage::Held;
                effects.granted = Some(*lease);
                effects.coverage.insert(Situation::Granted);
            }
            Event::Retrying { .. } => {
                self.app.stage = Stage::BetweenAttempts;
                effects.coverage.insert(Situation::Retried);
            }
            Event::Failed { .. } => {
                self.app.stage = Stage::CleaningUp;
                effects.coverage.insert(Situation::Failed);
            }
            Event::Lost { .. } => {
                self.app.stage = Stage::CleaningUp;
                effects.coverage.insert(Situation::Expired);
            }
            Event::Released(_) => self.app.stage = Stage::CleaningUp,
            Event::Extended(_) => effects.coverage.insert(Situation::Extended),
            Event::AtRisk { .. } => effects.coverage.insert(Situation::AtRisk),
        }
    }

    /// Returns the client with `reply` on its way, in answer to the request at `index`.
    pub(crate) fn with_reply(
        &self,
        setup: &Setup<Client>,
        index: usize,
        reply: Reply,
        delivery: Delivery,
    ) -> Self {
        let mut next = self.clone();
        let message = next.messages[index];
        match delivery {
            Delivery::Once | Delivery::ReplyTwice => {
                next.messages.remove(index);
            }
            // The request stays pending.
            Delivery::RequestTwice | Delivery::ErrorWhilePending => {}
        }

        let expects_reply = message.id.is_some();
        if expects_reply {
            let answer = Message { reply: Some(reply), ..message };
            next.messages.push(answer);
            if delivery == Delivery::ReplyTwice {
                next.messages.push(answer);
            }
        }

        next.normalize(setup);
        next
    }
}
