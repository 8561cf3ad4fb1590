//! The harness's link as a fixture: it panics instead of returning errors.

use std::net::SocketAddr;
use std::sync::Arc;

use redlatch_harness::live::proxy::{Command, Connections, Fate, Fault, Link, Match};

use crate::server::RedisServer;
use crate::virtual_time::VirtualTime;

/// A [`Link`] in front of one server; it works on a thread of its own.
#[derive(Debug)]
pub struct FaultProxy {
    link: Arc<Link>,
}

impl FaultProxy {
    /// Starts a proxy in front of `server`'s plain TCP port; it stays valid over restarts.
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
        Self { link }
    }

    /// `redis://` URL of the server's default user, by way of this proxy.
    #[must_use]
    pub fn url(&self) -> String {
        self.link.url()
    }

    /// The address that the proxy listens on.
    #[must_use]
    pub fn addr(&self) -> SocketAddr {
        self.link.addr()
    }

    /// As [`Link::inject`].
    pub fn inject(&self, matcher: Match, fault: Fault) -> Rule {
        Rule(self.link.inject(matcher, fault))
    }

    /// As [`Link::connections`].
    pub fn connections(&self, mode: Connections) {
        self.link.connections(mode).expect("the proxy obeys");
    }

    /// As [`Link::reset_all`].
    pub fn reset_all(&self) {
        self.link.reset_all().expect("the proxy obeys");
    }

    /// Breaks all connections, and refuses new ones.
    pub fn cut(&self) {
        self.connections(Connections::Refuse);
        self.reset_all();
    }

    /// As [`Link::heal`].
    pub fn heal(&self) {
        self.link.heal().expect("the proxy obeys");
    }

    /// All commands seen, in the order in which they came from the clients.
    ///
    /// Each counts once, whether it was duplicated, held or dropped later. The handshakes of
    /// clients (`CLIENT SETINFO`, `AUTH`, `HELLO`) are commands too.
    ///
    /// # Panics
    ///
    /// If there were too many since the last [`clear_log`](Self::clear_log).
    #[must_use]
    pub fn log(&self) -> Vec<Command> {
        let log = self.link.log();
        // An incomplete log could let a test pass by mistake.
        assert_eq!(log.missed, 0, "too many commands: call clear_log in between");
        let from_client = log.commands.into_iter().filter(|logged| logged.fate != Fate::Copied);
        from_client.map(|logged| logged.command).collect()
    }

    /// How many commands of this name were seen, by the [`log`](Self::log).
    ///
    /// # Panics
    ///
    /// As [`log`](Self::log).
    #[must_use]
    pub fn count(&self, name: &str) -> usize {
        self.log().iter().filter(|command| command.is(name)).count()
    }

    /// Forgets the commands seen so far.
    pub fn clear_log(&self) {
        self.link.clear_log();
    }
}

/// An injected fault, as [`redlatch_harness::live::proxy::Rule`].
#[derive(Clone, Debug)]
pub struct Rule(redlatch_harness::live::proxy::Rule);

impl Rule {
    /// How many commands it struck; a held one counts from the moment it is held.
    #[must_use]
    pub fn struck(&self) -> usize {
        self.0.struck()
    }

    /// How many of those the server has answered, whether or not the client got the answer.
    #[must_use]
    pub fn answered(&self) -> usize {
        self.0.answered()
    }

    /// Waits until it struck `n` commands in all.
    ///
    /// # Panics
    ///
    /// If that takes longer than [`PATIENCE`](redlatch_harness::live::PATIENCE).
    pub async fn wait_struck(&self, n: usize) {
        self.0.wait_struck(n).await.unwrap_or_else(|error| panic!("{error}"));
    }

    /// Waits until the server has answered `n` of the commands that it struck, and so has surely
    /// handled them; both copies of a duplicated one.
    ///
    /// # Panics
    ///
    /// If that takes longer than [`PATIENCE`](redlatch_harness::live::PATIENCE).
    pub async fn wait_answered(&self, n: usize) {
        self.0.wait_answered(n).await.unwrap_or_else(|error| panic!("{error}"));
    }

    /// Ends the rule: it matches no more commands, and forwards those that it held.
    pub fn release(&self) {
        self.0.release();
    }
}
