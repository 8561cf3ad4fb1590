//! The system under test: a lock on each client, and the nodes that it talks to.
//!
//! The simulator and the model checker own the time and the network, and reach a lock only through
//! these traits. A [`System`] creates clients and nodes. A [`Client`] turns each [`Input`] into
//! requests and events in an [`Outbox`]. A [`Node`] runs each [`Request`] that arrives, and its
//! reply becomes another input.

pub(crate) mod session;
pub(crate) mod shared;
mod shipped;

use std::borrow::Cow;
use std::fmt::Debug;
use std::hash::Hash;

use redlatch_core::internal::Agreement;
use redlatch_core::internal::wire::KeyState;
use redlatch_core::{
    Config, Event, Instant, Lease, Proposal, QueuePosition, Quorum, Reply, ServerStart, Tally,
    Token,
};
use redlatch_node::{Nonce, Notify, WallMillis};

use crate::history::RequestKind;
use crate::plan::Plan;

pub use session::Sessions;
pub use shared::Shared;
pub use shipped::{CoreClient, CoreRequest, Shipped};
#[cfg(feature = "client")]
pub(crate) use shipped::{asked, is_poll};

/// A lock under test. Implement this trait for your own lock, and [`check`](crate::sim::check) it.
///
/// Redlatch's lock is [`Shipped`]; [`plain`](crate::sim::plain) has requests and nodes for locks
/// that use `SET NX PX`, compare-and-delete, and the like.
pub trait System {
    /// A client's request to a node.
    type Request: Request;
    /// The lock on one client.
    type Client: Client<Request = Self::Request>;
    /// The state of one resource on one node.
    type Node: Node<Request = Self::Request>;

    /// Creates the lock of a client whose process has just started.
    fn client(&self, config: &Config) -> Self::Client;

    /// Creates a node's state for a resource that was never locked.
    fn node(&self) -> Self::Node;

    /// Returns the settings for the client with this number. Override it to change `config` for
    /// some clients, for example to make them readers.
    fn configure(&self, _client: usize, config: Config) -> Config {
        config
    }

    /// Returns how the simulator's resources, nodes and network behave for this system.
    fn environment(&self) -> Environment {
        Environment::CORRECT
    }

    /// Decides which client holds a lock, from the nodes' replies to an inspection.
    fn agreement(&self, quorum: Quorum, answers: &[Option<KeyState>]) -> Agreement {
        Agreement::of(quorum, answers)
    }

    /// Adapts a plan to the features that the lock supports.
    fn adapt<'a>(&self, plan: &'a Plan) -> Cow<'a, Plan> {
        Cow::Borrowed(plan)
    }
}

/// The behaviour of the simulated world around a lock: the resource's check of fences, the nodes'
/// quarantine and correction of timestamps, and the kind of network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Environment {
    /// Whether a resource that checks fences rejects fences below the largest that it has seen.
    pub rejects_old_fences: bool,
    /// How long a node that may have lost keys is quarantined, in percent of the longest ttl.
    pub quarantine_percent: u64,
    /// Whether a node replaces a client's timestamp with its own time if the two are far apart.
    pub corrects_times: bool,
    /// Whether messages travel on connections: in order, and late instead of lost. Clients have to
    /// connect, and nodes may close connections.
    pub has_connections: bool,
    /// Whether clients learn of restarts, and may take longer after a restart or a transient
    /// failure, as Redlatch's drivers do (R21, R23). A client with a limit on requests never does.
    pub reports_outages: bool,
}

impl Environment {
    /// The environment without planted bugs.
    pub const CORRECT: Self = Self {
        rejects_old_fences: true,
        quarantine_percent: 100,
        corrects_times: true,
        has_connections: false,
        reports_outages: false,
    };
}

/// A client's request to a node. The client gets it back with the reply, so it can carry any
/// context that the client needs.
pub trait Request: Copy + Debug {
    /// Returns the kind of the request.
    fn asked(&self) -> RequestKind;
    /// Returns the token of the request.
    fn token(&self) -> Token;
    /// Returns the number of the request's connection, if a client has several to one node.
    fn connection(&self) -> u32 {
        0
    }
    /// Returns the request with its proposed fence, a timestamp, corrected as a node would: if it
    /// is too far from the node's wall clock, `now`, it is replaced with `now`.
    #[must_use]
    fn with_correct_proposal(self, now: WallMillis) -> Self {
        let _ = now;
        self
    }
    /// Returns `true` if this is a poll: a waiter that gets no notifications joins the queue, or
    /// queries whether it is its turn.
    fn is_poll(&self) -> bool {
        false
    }
    /// Returns `true` if this acquire is a holder's repair of a node that has lost its key.
    fn is_repair(&self) -> bool {
        false
    }
}

/// One client's side of a lock: a deterministic state machine without I/O, clock or randomness.
pub trait Client: Debug {
    /// The type of the client's requests to a node.
    type Request;

    /// Handles one input at `now` on the client's clock, and puts the resulting requests and events
    /// into `out`.
    ///
    /// The checker expects the same events as from [`redlatch_core::internal::Lock`]:
    ///
    /// - An acquire ends with `Granted` or `Failed`.
    /// - A held lease ends with a release, or with `Lost` no later than its `valid_until`.
    /// - A release ends with `Released`.
    /// - A release while the lock is being acquired ends with `Failed` immediately.
    fn input(&mut self, now: Instant, input: Input<Self::Request>, out: &mut Outbox<Self::Request>);
    /// Handles the reply of a node that denies access.
    ///
    /// Returns whether the client distinguishes a denial from other errors. If so, it must abandon
    /// an acquire once denials rule out a majority.
    fn handle_denial(
        &mut self,
        now: Instant,
        node: usize,
        request: Self::Request,
        out: &mut Outbox<Self::Request>,
    ) -> bool {
        self.input(now, Input::Reply { node, request, reply: Reply::Unknown }, out);
        false
    }
    /// Handles the first contact with a server's process, before any of its replies. This needs
    /// [`Environment::reports_outages`], and a plan without a restart guard.
    fn handle_server(
        &mut self,
        _now: Instant,
        _node: usize,
        _start: ServerStart,
        _out: &mut Outbox<Self::Request>,
    ) {
    }
    /// Returns `true` if the client reconnects to `node` without waiting for its next request.
    fn watches(&self, _node: usize) -> bool {
        false
    }
    /// Tells the lock that its lease has ended by the application's clock. Returns whether the
    /// client then ends the lease permanently, even if it has just been extended.
    fn lose(&mut self, now: Instant, out: &mut Outbox<Self::Request>) -> bool {
        self.input(now, Input::Timeout, out);
        false
    }
    /// Limits the number of requests per acquire, for nodes that charge for each request. Returns
    /// whether the client supports a limit.
    fn set_max_commands(&mut self, max_commands: u32) -> bool {
        let _ = max_commands;
        false
    }
    /// Lets the client manage its own queue position. It waits for notifications if `listens` is
    /// set, and polls otherwise.
    fn set_waiting(&mut self, _listens: bool) {}
    /// Returns the nodes' replies that led to the latest event, if the client reports them.
    fn votes(&self) -> Option<Tally> {
        None
    }
    /// Returns when the client needs an [`Input::Timeout`], unless another input comes first.
    fn wake_at(&self) -> Option<Instant>;
    /// Returns the lease that the client believes it holds, as of the last input.
    fn lease(&self) -> Option<Lease>;
    /// Returns `true` if the client is ready for an [`Input::Acquire`].
    fn is_idle(&self) -> bool;
    /// Returns `true` if the client is idle and has no background work, such as releasing an
    /// earlier lock.
    fn is_quiet(&self) -> bool {
        self.is_idle()
    }
    /// Returns `true` if the reply in the last input reached the lock. A reply on a closed
    /// connection is lost.
    fn got_reply(&self) -> bool {
        true
    }
}

/// An input to a client's lock.
#[derive(Clone, Copy, Debug)]
pub enum Input<R> {
    /// The application acquires the lock. This input is only sent when the lock is idle.
    Acquire {
        /// Random bytes for tokens, never used before.
        nonce: [u8; 16],
        /// The client's wall clock, if a fence is wanted.
        proposal: Option<Proposal>,
        /// The queue position, if the client queues on the nodes.
        position: Option<QueuePosition>,
    },
    /// A node notifies a waiter that the key is reserved for that waiter.
    Notification {
        /// The index of the node that sent the notification.
        node: usize,
        /// The nonce of the waiter's acquire, which may already have ended.
        nonce: Nonce,
    },
    /// The application extends the lock.
    Extend,
    /// The application releases the lock, or cancels the acquire.
    Release,
    /// A node replies.
    Reply {
        /// The index of the node that replied.
        node: usize,
        /// The request.
        request: R,
        /// The reply.
        reply: Reply,
    },
    /// A timer fires.
    Timeout,
}

/// The requests and events that a client's lock produces for one input.
#[derive(Debug)]
pub struct Outbox<R> {
    /// Each request, with the index of its destination node.
    pub(crate) requests: Vec<(u8, R)>,
    pub(crate) events: Vec<Event>,
}

impl<R> Outbox<R> {
    pub(crate) const fn new() -> Self {
        Self { requests: Vec::new(), events: Vec::new() }
    }

    pub(crate) fn clear(&mut self) {
        self.requests.clear();
        self.events.clear();
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.requests.is_empty() && self.events.is_empty()
    }

    /// Sends a request to a node.
    pub fn send(&mut self, node: usize, request: R) {
        self.requests.push((node as u8, request));
    }

    /// Reports an event to the application.
    pub fn tell(&mut self, event: Event) {
        self.events.push(event);
    }
}

/// One node's data for one resource.
pub trait Node: Copy + Debug + PartialEq {
    /// The type of the requests that the node runs.
    type Request;

    /// Runs one request atomically, at `now` on the node's wall clock. A node with a queue notifies
    /// the waiter for which it reserves the key.
    fn apply(&mut self, now: WallMillis, request: &Self::Request, notify: Notify<'_>) -> Reply;
    /// Adds the node's time and a poller's status in the queue to a request that has just run, even
    /// if its script has failed. The client gets the request back with the reply.
    fn add_hints(&self, _now: WallMillis, _request: &mut Self::Request) {}
    /// Deletes the fence number if it has expired.
    fn expire_fence(&mut self, _now: WallMillis) {}
    /// Returns the token in the key, if the key has not expired.
    fn owner(&self, now: WallMillis) -> Option<Token>;
    /// Returns `true` if the node keeps the key for this token, alone or among readers.
    fn has(&self, now: WallMillis, token: &Token) -> bool {
        self.owner(now) == Some(*token)
    }
    /// Returns the key's remaining ttl in milliseconds, if the key has a ttl and the node reports
    /// it.
    fn remaining_ms(&self, now: WallMillis) -> Option<u64> {
        let _ = now;
        None
    }
    /// Returns the fence number, or 0 if there is none.
    fn fence(&self) -> u64;
    /// Returns `true` if a client is in the queue.
    fn has_waiters(&self) -> bool {
        false
    }
    /// Deletes the key, as an expiry, an eviction or a crash does. The fence number stays.
    fn drop_key(&mut self);
    /// Deletes all data, as a flush or a crash without persistence does.
    fn drop_all(&mut self);
}

/// A `Client` that the model checker can store and compare.
pub trait ModelClient: Client<Request = CoreRequest> + Clone + Eq + Hash + Send + Sync {}

impl<C: Client<Request = CoreRequest> + Clone + Eq + Hash + Send + Sync> ModelClient for C {}

/// A `Node` that the model checker can store and compare.
pub trait ModelNode: Node<Request = CoreRequest> + Eq + Hash + Send + Sync {}

impl<N: Node<Request = CoreRequest> + Eq + Hash + Send + Sync> ModelNode for N {}
