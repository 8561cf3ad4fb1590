//! The handle through which a test inspects one in-memory node, and injects faults into it.
//!
//! The node's `Server` thread serves clients. Most faults only change the `Machine`, which holds
//! the data and the clock, and which the server thread reads for each command.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use redlatch_core::Token;

use super::server::Server;
use super::shared::{Behaviour, Machine, NANOS_PER_MILLI, Shared, State};
use crate::plan::Keep;
use crate::port::Port;

/// One embedded node.
///
/// All calls take `&self`, and take effect before they return. On an idle machine they block for
/// less than a millisecond, except that `restart` waits for up to 3 s if the port is still in use.
pub struct Node {
    port: Port,
    shared: Arc<Shared>,
    /// `None` while the node is down.
    server: Mutex<Option<Server>>,
}

impl Node {
    pub(super) fn start(port: u16, behaviour: Behaviour) -> io::Result<Self> {
        let port = Port::take(port)?;
        let machine = Mutex::new(Machine::new(behaviour));
        let shared = Arc::new(Shared { machine, resumed: tokio::sync::Notify::new() });
        let server = Mutex::new(Some(Server::start(port.addr(), shared.clone())?));
        Ok(Self { port, shared, server })
    }

    /// Returns the `redis://` URL for Redlatch's clients.
    #[must_use]
    pub fn url(&self) -> String {
        format!("redis://{}", self.address())
    }

    /// Returns the node's TCP address.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.port.addr()
    }

    /// Returns whether the node is serving, or which fault it has.
    #[must_use]
    pub fn state(&self) -> State {
        self.machine().state
    }

    /// Stops the node as SIGSTOP does: see [`State::Hung`]. Does nothing if it is down.
    pub fn hang(&self) {
        self.set_state_unless_down(State::Hung);
    }

    /// Drops every request: see [`State::Deaf`]. Does nothing if the node is down.
    pub fn deafen(&self) {
        self.set_state_unless_down(State::Deaf);
    }

    /// Drops every reply: see [`State::Mute`]. Does nothing if the node is down.
    pub fn mute(&self) {
        self.set_state_unless_down(State::Mute);
    }

    /// Ends [`hang`](Self::hang), [`deafen`](Self::deafen) and [`mute`](Self::mute). Does nothing
    /// if the node is down.
    pub fn resume(&self) {
        self.set_state_unless_down(State::Serving);
    }

    fn set_state_unless_down(&self, state: State) {
        let mut machine = self.machine();
        if machine.state != State::Down {
            machine.state = state;
            // Wake the blocked commands. Each checks the new state, and waits again if the node
            // still hangs.
            self.shared.resumed.notify_waiters();
        }
    }

    /// Kills the node: every connection breaks, and new ones are refused.
    pub fn kill(&self) {
        self.machine().state = State::Down;
        // Dropping the server closes its sockets, and waits for its thread.
        *self.server() = None;
    }

    /// Starts the node again, on the same port, with another `run_id` and with the data that it
    /// kept. Kills it first if it is running.
    ///
    /// # Errors
    /// If the port is in use, which can happen on systems other than Linux.
    pub fn restart(&self, keep: Keep) -> io::Result<()> {
        self.kill();

        let mut server = self.server();
        self.machine().restart(keep);
        *server = Some(Server::start(self.address(), self.shared.clone())?);
        Ok(())
    }

    /// Makes the node's wall clock run `rate_ppm` parts per million faster than true time from now
    /// on.
    pub fn drift(&self, rate_ppm: i32) {
        let mut machine = self.machine();
        let elapsed = machine.elapsed_nanos();
        machine.clock.set_rate(elapsed, rate_ppm.into());
    }

    /// Steps the node's wall clock by `millis`, forward or back.
    pub fn jump(&self, millis: i64) {
        let mut machine = self.machine();
        let elapsed = machine.elapsed_nanos();
        machine.clock.jump(elapsed, millis.saturating_mul(NANOS_PER_MILLI as i64));
    }

    /// Returns how far the node's wall clock is ahead of true time, in milliseconds.
    #[must_use]
    pub fn clock_offset_ms(&self) -> i64 {
        let machine = self.machine();
        let elapsed = machine.elapsed_nanos();
        let node_time = i128::from(machine.clock.read(elapsed));
        let true_time = i128::from(machine.start_unix_nanos + elapsed);

        let offset_nanos = (node_time - true_time).clamp(i64::MIN.into(), i64::MAX.into()) as i64;
        offset_nanos / NANOS_PER_MILLI as i64
    }

    /// Delays every command by this much before it runs.
    pub fn slow(&self, delay: Duration) {
        self.machine().delay = delay;
    }

    /// Deletes all data, as `FLUSHALL` does.
    pub fn flush(&self) {
        let mut machine = self.machine();
        machine.sync_disk();
        machine.data.flush();
    }

    /// Deletes the lock key of a resource, as a server that is short of memory does. Returns
    /// whether it was there.
    pub fn evict(&self, resource: impl AsRef<[u8]>) -> bool {
        let mut machine = self.machine();
        machine.sync_disk();

        let was_there = machine.data.key(machine.now(), resource.as_ref()).is_some();
        machine.data.set_key(resource.as_ref(), None);
        was_there
    }

    /// Returns the token in a resource's lock key, or `None` if there is no key.
    ///
    /// This also works while the node is down.
    #[must_use]
    pub fn owner(&self, resource: impl AsRef<[u8]>) -> Option<Token> {
        let machine = self.machine();
        machine.data.key(machine.now(), resource.as_ref()).map(|key| key.token)
    }

    /// Returns how many commands the node has run.
    #[must_use]
    pub fn commands(&self) -> u64 {
        self.machine().commands
    }

    /// Locks the node's data and clock. The node runs no command until the guard is dropped.
    pub(super) fn machine(&self) -> MutexGuard<'_, Machine> {
        self.shared.machine()
    }

    fn server(&self) -> MutexGuard<'_, Option<Server>> {
        self.server.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node")
            .field("url", &self.url())
            .field("state", &self.state())
            .finish_non_exhaustive()
    }
}
