//! An endpoint for one resource.

use alloc::collections::VecDeque;
use alloc::string::String;
use core::fmt;
use core::time::Duration;

use super::endpoint::is_of_extension;
use super::{Action, ConnectionId, Endpoint, Error, LockId, Request, RequestId};
use crate::{Config, Event, Instant, Lease, Loss, Ttl};

/// The capacity of the event queue. It is bounded, because a driver may never take the events.
const MAX_EVENTS: usize = 16;

/// One lock on one resource, with its own connections. For more than one, use an [`Endpoint`].
///
/// Unlike an endpoint, it releases a lost lock automatically. If other threads work with a copy of
/// the lease, update that copy before you send the client's output to the nodes. That output may
/// contain the release, which can let another client in while those threads still rely on the lock.
#[deprecated(since = "0.1.4", note = "use `Endpoint`, which has any number of locks")]
pub struct Client {
    endpoint: Endpoint,
    resource: String,
    config: Config,
    /// The lock of the latest acquire. Before the first acquire it is 0, which refers to no lock.
    lock: LockId,
    /// Whether `lock` is being acquired, held or released.
    is_busy: bool,
    outcome: Option<Result<Lease, Error>>,
    loss: Option<Loss>,
    events: VecDeque<Event>,
}

impl Client {
    /// Creates a lock on `resource`. The nodes are those of [`Endpoint::new`].
    ///
    /// # Errors
    /// If a node or the resource is invalid, or `config` is for another number of nodes.
    pub fn new(nodes: &[impl AsRef<str>], resource: &str, config: Config) -> Result<Self, Error> {
        Self::on(Endpoint::new(nodes)?, resource, config)
    }

    /// Creates another lock with the same nodes and settings. It inherits this client's cached
    /// state: the nodes' clocks and scripts, and other clients' node lists. Without that state, a
    /// client can need one more round trip, and waits up to 25 ms for a node that hangs (R20).
    ///
    /// # Errors
    /// If the resource is invalid.
    pub fn for_resource(&self, resource: &str) -> Result<Self, Error> {
        Self::on(self.endpoint.sibling(), resource, self.config)
    }

    /// As [`Endpoint::with_restart_guard`].
    ///
    /// # Errors
    /// If the ttl of this lock is longer than `max_ttl`.
    pub fn with_restart_guard(mut self, max_ttl: Ttl) -> Result<Self, Error> {
        self.endpoint = self.endpoint.with_restart_guard(max_ttl);
        self.endpoint.check(&self.resource, &self.config)?;
        Ok(self)
    }

    /// As [`Endpoint::acquire`].
    ///
    /// # Errors
    /// If the previous lock is being acquired or held, or its release waits for a majority.
    pub fn acquire(
        &mut self,
        now: Instant,
        random: [u8; 16],
        unix_time: Duration,
    ) -> Result<(), Error> {
        self.handle_timeout(now);
        if self.is_busy {
            return Err(Error::invalid("the lock is in use; release it, and wait for `is_quiet`"));
        }

        self.lock = self.endpoint.acquire(now, &self.resource, self.config, random, unix_time)?;
        self.is_busy = true;
        self.outcome = None;
        self.loss = None;
        self.events.clear();
        self.handle_timeout(now);
        Ok(())
    }

    /// Returns the result of the latest acquire, or `None` until it is decided. The lease is a
    /// snapshot from the grant: call [`remaining`](Self::remaining) to check that it still holds.
    #[must_use]
    pub fn outcome(&self) -> Option<Result<Lease, Error>> {
        self.outcome.clone()
    }

    /// As [`Endpoint::remaining`].
    pub fn remaining(&mut self, now: Instant) -> Duration {
        self.with(|endpoint, lock| endpoint.remaining(now, lock))
    }

    /// Returns the lease as of the latest input, if the lock was held then.
    #[must_use]
    pub fn lease(&self) -> Option<Lease> {
        self.endpoint.lease(self.lock)
    }

    /// Returns why the lock was lost, if it was.
    #[must_use]
    pub const fn loss(&self) -> Option<Loss> {
        self.loss
    }

    /// As [`Endpoint::extend`].
    pub fn extend(&mut self, now: Instant) {
        self.events.retain(|event| !is_of_extension(event));
        self.with(|endpoint, lock| endpoint.extend(now, lock));
    }

    /// Begins to release the lock, or cancels the acquire. A second call does nothing.
    pub fn release(&mut self, now: Instant) {
        let outcome = self.with(|endpoint, lock| endpoint.release_for_outcome(now, lock));
        if self.outcome.is_none() {
            self.outcome = outcome;
        }
    }

    /// Returns the oldest unread event, for a driver that reports events. Only the latest 16 are
    /// kept.
    pub fn poll_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// As [`Endpoint::poll_timeout`].
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.endpoint.poll_timeout()
    }

    /// As [`Endpoint::handle_timeout`].
    pub fn handle_timeout(&mut self, now: Instant) {
        self.with(|endpoint, _| endpoint.handle_timeout(now));
    }

    /// Returns `true` if the lock has ended, and each node has replied or timed out. A program that
    /// cannot wait until the client [is over](Self::is_over) should wait for this before it exits.
    #[must_use]
    pub fn is_quiet(&self) -> bool {
        self.endpoint.is_lock_quiet(self.lock)
    }

    /// As [`Endpoint::is_over`]. The next acquire opens new connections.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.endpoint.is_over()
    }

    /// As [`Endpoint::poll_action`].
    pub fn poll_action(&mut self) -> Option<Action> {
        self.with(|endpoint, _| endpoint.poll_action())
    }

    /// As [`Endpoint::handle_bytes`].
    pub fn handle_bytes(&mut self, now: Instant, id: ConnectionId, bytes: &[u8]) {
        self.with(|endpoint, _| endpoint.handle_bytes(now, id, bytes));
    }

    /// As [`Endpoint::handle_closed`].
    pub fn handle_closed(&mut self, now: Instant, id: ConnectionId, reason: &str) {
        self.with(|endpoint, _| endpoint.handle_closed(now, id, reason));
    }

    /// As [`Endpoint::poll_request`].
    pub fn poll_request(&mut self) -> Option<Request> {
        self.with(|endpoint, _| endpoint.poll_request())
    }

    /// As [`Endpoint::handle_reply`].
    pub fn handle_reply(&mut self, now: Instant, id: RequestId, reply: &[i64]) {
        self.with(|endpoint, _| endpoint.handle_reply(now, id, reply));
    }

    /// As [`Endpoint::handle_error`].
    pub fn handle_error(&mut self, now: Instant, id: RequestId, error: &str) {
        self.with(|endpoint, _| endpoint.handle_error(now, id, error));
    }

    fn on(endpoint: Endpoint, resource: &str, config: Config) -> Result<Self, Error> {
        endpoint.check(resource, &config)?;
        Ok(Self {
            endpoint,
            resource: resource.into(),
            config,
            lock: 0.into(),
            is_busy: false,
            outcome: None,
            loss: None,
            events: VecDeque::new(),
        })
    }

    /// Runs `call` on the endpoint, and then saves the lock's outcome, loss and events in `self`.
    /// The endpoint forgets a lock once it is over, but the application may ask for them later.
    fn with<T>(&mut self, call: impl FnOnce(&mut Endpoint, LockId) -> T) -> T {
        let output = call(&mut self.endpoint, self.lock);
        while let Some((lock, event)) = self.endpoint.poll_event() {
            if self.outcome.is_none() {
                self.outcome = self.endpoint.outcome(lock);
            }
            if let Event::Lost { loss, .. } = event {
                self.loss = Some(loss);
            }
            if let Event::Failed { .. } | Event::Lost { .. } | Event::Released(_) = event {
                // R17: pass `ZERO`, because there is no `now` here. The endpoint replaces it with
                // the latest time that it has seen.
                self.endpoint.release(Instant::ZERO, lock);
                self.is_busy = false;
            }

            if self.events.len() == MAX_EVENTS {
                self.events.pop_front();
            }
            self.events.push_back(event);
        }

        self.endpoint.disconnect_if_idle();
        output
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("resource", &self.resource).finish_non_exhaustive()
    }
}
