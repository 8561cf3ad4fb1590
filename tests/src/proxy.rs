//! The harness's link as a fixture: it panics instead of returning errors.

use std::net::SocketAddr;
use std::sync::Arc;

use redlatch_harness::live::proxy::{Command, Connections, Fate, Fault, Link, Match};

use crate::in_flight::Routes;
use crate::server::RedisServer;
use crate::virtual_time::VirtualTime;

/// A [`Link`] in front of one server. It runs on a separate thread.
#[derive(Debug)]
pub struct FaultProxy {
    link: Arc<Link>,
    /// The routes to the server. They include this proxy until its first fault.
    routes: Routes,
}

impl FaultProxy {
    /// Starts a proxy in front of `server`'s plain TCP port. The proxy survives server restarts.
    ///
    /// # Panics
    ///
    /// If the server has only a unix socket.
    #[must_use]
    pub fn start(server: &RedisServer) -> Self {
        let link = Arc::new(Link::alone(&server.url(), server.addr()).expect("a proxy"));
        if let Some(time) = VirtualTime::current() {
            let link = Arc::downgrade(&link);
            time.wait_for(move || link.upgrade().iter().for_each(|it| it.ping().expect("it runs")));
        }
        server.routes.add(link.addr());
        Self { link, routes: server.routes.clone() }
    }

    /// Returns the `redis://` URL of the server's default user, through this proxy.
    #[must_use]
    pub fn url(&self) -> String {
        self.link.url()
    }

    /// Returns the address that the proxy listens on.
    #[must_use]
    pub fn addr(&self) -> SocketAddr {
        self.link.addr()
    }

    /// Injects a fault. See [`Link::inject`].
    pub fn inject(&self, matcher: Match, fault: Fault) -> Rule {
        self.prepare_fault();
        Rule(self.link.inject(matcher, fault))
    }

    /// Sets how new connections are handled. See [`Link::connections`].
    pub fn connections(&self, mode: Connections) {
        self.prepare_fault();
        self.link.connections(mode).expect("the proxy obeys");
    }

    /// Resets all connections. See [`Link::reset_all`].
    pub fn reset_all(&self) {
        self.routes.wait_for_replies();
        self.link.reset_all().expect("the proxy obeys");
    }

    /// Breaks all connections, and refuses new ones.
    pub fn cut(&self) {
        self.connections(Connections::Refuse);
        self.reset_all();
    }

    /// Ends the faults. See [`Link::heal`].
    pub fn heal(&self) {
        self.link.heal().expect("the proxy obeys");
    }

    /// Returns all commands seen, in the order in which they arrived from the clients.
    ///
    /// Each command appears once, even if it was later duplicated, held or dropped. The log
    /// includes the clients' handshakes (`CLIENT SETINFO`, `AUTH`, `HELLO`).
    ///
    /// # Panics
    ///
    /// If the log has overflowed since the last [`clear_log`](Self::clear_log).
    #[must_use]
    pub fn log(&self) -> Vec<Command> {
        self.routes.wait_for_replies();
        let log = self.link.log();
        // An incomplete log could let a test pass by mistake.
        assert_eq!(log.missed, 0, "too many commands: call clear_log in between");
        let from_client = log.commands.into_iter().filter(|logged| logged.fate != Fate::Copied);
        from_client.map(|logged| logged.command).collect()
    }

    /// Returns the number of commands with this name in the [`log`](Self::log).
    ///
    /// # Panics
    ///
    /// If the log has overflowed, like [`log`](Self::log).
    #[must_use]
    pub fn count(&self, name: &str) -> usize {
        self.log().iter().filter(|command| command.is(name)).count()
    }

    /// Clears the command log.
    pub fn clear_log(&self) {
        self.routes.wait_for_replies();
        self.link.clear_log();
    }

    /// Keeps a new fault from hitting the commands of earlier calls.
    fn prepare_fault(&self) {
        self.routes.wait_for_replies();
        self.routes.remove(self.addr());
    }
}

/// An injected fault. Wraps [`redlatch_harness::live::proxy::Rule`].
#[derive(Clone, Debug)]
pub struct Rule(redlatch_harness::live::proxy::Rule);

impl Rule {
    /// Returns the number of commands that the fault has hit. A held command counts from the moment
    /// it is held.
    #[must_use]
    pub fn struck(&self) -> usize {
        self.0.hits()
    }

    /// Returns the number of hit commands that the server has replied to, whether or not the client
    /// received the reply.
    #[must_use]
    pub fn answered(&self) -> usize {
        self.0.replied()
    }

    /// Waits until the fault has hit `n` commands in total.
    ///
    /// # Panics
    ///
    /// If that takes longer than [`PATIENCE`](redlatch_harness::internal::PATIENCE).
    pub async fn wait_struck(&self, n: usize) {
        self.0.wait_hits(n).await.unwrap_or_else(|error| panic!("{error}"));
    }

    /// Waits until the server has replied to `n` of the hit commands, and so has certainly executed
    /// them. A duplicated command needs the replies to both copies.
    ///
    /// # Panics
    ///
    /// If that takes longer than [`PATIENCE`](redlatch_harness::internal::PATIENCE).
    pub async fn wait_answered(&self, n: usize) {
        self.0.wait_replied(n).await.unwrap_or_else(|error| panic!("{error}"));
    }

    /// Ends the rule: it matches no more commands, and forwards those that it held.
    pub fn release(&self) {
        self.0.release();
    }
}
