//! A whole lock client without I/O: bytes in, bytes out. Needs the feature `alloc`.
//!
//! A [`Client`] is one lock. Your *driver* carries its messages in one of two ways:
//!
//! | transport | take | give back |
//! | --- | --- | --- |
//! | byte streams: TCP, TLS, a tunnel | [`Client::poll_action`] | [`Client::handle_bytes`], [`Client::handle_closed`] |
//! | requests: HTTP, a Redis client | [`Client::poll_request`] | [`Client::handle_reply`], [`Client::handle_error`] |
//!
//! After each call that takes `now`, take all that there is, and set a timer for
//! [`Client::poll_timeout`]. The [first page](crate#embed-it) shows the loop and your four duties.

mod error;
mod node;
mod requests;
mod resp;
mod streams;

use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::time::Duration;

pub use self::error::Error;
use self::error::Failure;
use self::node::Node;
use self::requests::Requests;
pub use self::requests::{Request, RequestId};
use self::streams::Streams;
pub use self::streams::{Action, ConnectionId};
use crate::wire::{Dialect, Keys, Wire};
use crate::{
    Config, Event, Instant, Lease, Loss, NodeClock, NodeList, OtherList, Proposal, Session, Ttl,
};

/// Events are optional, so a driver may never take them.
const MAX_EVENTS: usize = 16;

/// One lock on one resource, with fencing tokens. See [the module](self).
pub struct Client {
    session: Session<Failure>,
    nodes: Vec<Node>,
    resource: String,
    dialect: Dialect,
    list: NodeList,
    other_list: Option<OtherList>,
    clock: NodeClock,
    /// Both of the driver's clocks at the latest acquire.
    began: (Instant, Duration),
    /// The latest instant seen.
    now: Instant,
    requests: Requests,
    streams: Streams,
    outcome: Option<Result<Lease, Error>>,
    events: VecDeque<Event>,
}

impl Client {
    /// Creates a lock on `resource`.
    ///
    /// Each node is a URL such as `redis://user:password@host:6379/2` or
    /// `redis+unix:///run/redis.sock?db=2`, or a bare address. They must be different servers, and
    /// all clients should name them alike.
    ///
    /// # Errors
    /// If a node or the resource is invalid, or `config` is for another number of nodes.
    pub fn new(nodes: &[impl AsRef<str>], resource: &str, config: Config) -> Result<Self, Error> {
        Self::on(Node::parse_all(nodes.iter().map(AsRef::as_ref))?, resource, config)
    }

    /// Creates another lock with the same nodes and settings. It knows what this one has learned:
    /// the nodes' clocks and scripts, and the lists of other clients. A new client can need one
    /// more round trip, and waits up to 25 ms for a node that hangs (R20).
    ///
    /// # Errors
    /// If the resource is invalid.
    pub fn for_resource(&self, resource: &str) -> Result<Self, Error> {
        let new = Self::on(self.nodes.clone(), resource, *self.session.config())?;
        let new = Self { dialect: self.dialect, list: self.list, clock: self.clock, ..new };
        new.wire()?;
        Ok(new)
    }

    fn on(nodes: Vec<Node>, resource: &str, config: Config) -> Result<Self, Error> {
        let quorum = config.quorum();
        if nodes.len() != quorum.nodes().len() {
            return Err(Error::invalid("the quorum must be made for the number of nodes"));
        }
        let names: Vec<_> = nodes.iter().map(Node::name).collect();
        let client = Self {
            session: Session::new(config),
            nodes,
            resource: resource.into(),
            dialect: Dialect::SCRIPTS,
            list: NodeList::new(quorum, names.iter().map(String::as_bytes)),
            other_list: None,
            clock: NodeClock::new(quorum),
            began: (Instant::ZERO, Duration::ZERO),
            now: Instant::ZERO,
            requests: Requests::default(),
            streams: Streams::default(),
            outcome: None,
            events: VecDeque::new(),
        };
        client.wire()?;
        Ok(client)
    }

    /// Keeps a node that may have lost its keys from voting for `max_ttl`, which is the longest ttl
    /// of any client (R16).
    ///
    /// # Errors
    /// If the ttl of this lock is longer.
    pub fn with_restart_guard(mut self, max_ttl: Ttl) -> Result<Self, Error> {
        if self.session.config().ttl() > max_ttl {
            return Err(Error::invalid("the ttl must not be longer than the restart guard"));
        }
        let fence_retention = Dialect::FENCE_RETENTION;
        self.dialect = Dialect::Scripts { restart_guard: Some(max_ttl), fence_retention };
        self.wire()?;
        Ok(self)
    }

    /// Begins to acquire the lock. Drive the client until it has an [`outcome`](Self::outcome).
    ///
    /// `random` must be new each time. `unix_time` only proposes a fence: a wrong one costs a round
    /// trip.
    ///
    /// # Errors
    /// If the previous lock is still being acquired, held or released.
    pub fn acquire(
        &mut self,
        now: Instant,
        random: [u8; 16],
        unix_time: Duration,
    ) -> Result<(), Error> {
        let micros = self.clock.correct(micros(unix_time));
        // The nodes replace a proposal that is not near their time.
        let proposal = Proposal::from_unix_micros(micros).or(Proposal::from_unix_micros(1_000_000));
        let proposal = proposal.map_err(Error::invalid)?;
        self.session.acquire_on(now, &self.list, random, Some(proposal)).map_err(Error::invalid)?;
        (self.began, self.outcome, self.other_list) = ((now, unix_time), None, None);
        self.events.clear();
        self.advance(now);
        Ok(())
    }

    /// Returns the result of the latest acquire, or `None` until it is decided. The lease is that
    /// of the grant: ask [`remaining`](Self::remaining) whether it still holds.
    #[must_use]
    pub fn outcome(&self) -> Option<Result<Lease, Error>> {
        self.outcome.clone()
    }

    /// Returns how long the lock is still held. Once a held lock has returned zero, it stays lost,
    /// even if the answer to an extension was on its way (R11).
    pub fn remaining(&mut self, now: Instant) -> Duration {
        self.handle_timeout(now);
        self.lease().map_or(Duration::ZERO, |it| it.valid_until.saturating_duration_since(self.now))
    }

    /// Returns the lease as of the latest input, if the lock was held then.
    #[must_use]
    pub fn lease(&self) -> Option<Lease> {
        self.session.lease()
    }

    /// Returns why the lock was lost, if it was.
    #[must_use]
    pub const fn loss(&self) -> Option<Loss> {
        self.session.loss()
    }

    /// Begins to extend the lock, if it is held. With a [`Renewal`](crate::Renewal), the client
    /// does that by itself.
    pub fn extend(&mut self, now: Instant) {
        let _not_held = self.session.extend(now);
        self.advance(now);
    }

    /// Begins to release the lock, or cancels the acquire. A second call does nothing.
    pub fn release(&mut self, now: Instant) {
        let _idle = self.session.release(now);
        self.advance(now);
    }

    /// Returns the next of the latest 16 events, for a driver that reports them.
    pub fn poll_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// Returns when to call [`handle_timeout`](Self::handle_timeout).
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.session.poll_timeout()
    }

    /// Does what is due at `now`. Early, late and repeated calls are harmless.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.session.handle_timeout(now);
        self.advance(now);
    }

    /// Whether the lock has ended, and each node has answered or timed out. A program that cannot
    /// wait until the client [is over](Self::is_over) should wait for this before it exits.
    #[must_use]
    pub fn is_quiet(&self) -> bool {
        self.session.is_quiet()
    }

    /// Whether nothing is left to do, not even for a late answer. Close all connections then: the
    /// next acquire opens new ones.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.session.is_over()
    }

    fn wire(&self) -> Result<Wire<'_>, Error> {
        let keys = Keys::new(&[self.resource.as_bytes()]).map_err(Error::invalid)?;
        keys.check_fence_keys().map_err(Error::invalid)?;
        let wire = Wire::new(keys, self.dialect).map_err(Error::invalid)?.with_hints();
        if self.session.config().is_shared() {
            wire.check_shared().map_err(Error::invalid)?;
        }
        Ok(wire)
    }

    /// Collects the commands and events of the session. Every input ends with this.
    fn advance(&mut self, now: Instant) {
        self.now = self.now.max(now);
        self.other_list = self.list.poll_warning().or(self.other_list);
        loop {
            while let Some(command) = self.session.poll_command() {
                self.requests.add(command, self.nodes[command.id.node().index()].call);
            }
            if let Some(event) = self.session.poll_event() {
                self.note(event);
            } else if let Some(id) = self.requests.pop_surplus() {
                self.session.handle_failure(now, id, Failure::new(error::SILENT, &[]), false);
            } else {
                break;
            }
        }
        if self.is_over() {
            self.streams.forget_all();
            // The session counts its open commands, also across acquires.
            for id in self.requests.drain() {
                self.session.handle_failure(now, id, Failure::new(error::SILENT, &[]), false);
            }
        }
    }

    fn note(&mut self, event: Event) {
        if let Event::Granted(lease) = event {
            self.outcome = Some(Ok(lease));
        } else if let Event::Failed { cause, .. } = event {
            self.outcome = Some(Err(Error::not_acquired(self, cause)));
        }
        if self.events.len() == MAX_EVENTS {
            self.events.pop_front();
        }
        self.events.push_back(event);
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("resource", &self.resource).finish_non_exhaustive()
    }
}

fn micros(time: Duration) -> u64 {
    time.as_micros().try_into().unwrap_or(u64::MAX)
}
