//! A set of independent servers, as a quorum needs them.

use std::ops::Deref;
use std::panic;
use std::slice;
use std::thread;

use redlatch::{Error, Guard};
use tokio::time::timeout;

use crate::builder::RedisServerBuilder;
use crate::server::{Owner, RedisServer};
use crate::wait::{PATIENCE, eventually};

/// Independent [`RedisServer`]s; nothing to do with Redis Cluster.
///
/// The async methods wait for a state of all nodes, and panic after [`PATIENCE`]. A test needs them
/// if its client runs in another process or on the test's runtime, or releases in the background.
#[derive(Debug)]
pub struct Cluster {
    servers: Vec<RedisServer>,
}

impl Cluster {
    /// Starts `count` plain servers concurrently.
    #[must_use]
    pub fn start(count: usize) -> Self {
        Self::start_with(count, |_, builder| builder)
    }

    /// Starts `count` servers concurrently, each configured according to its index.
    #[must_use]
    pub fn start_with(
        count: usize,
        mut configure: impl FnMut(usize, RedisServerBuilder) -> RedisServerBuilder,
    ) -> Self {
        let builders: Vec<_> = (0..count).map(|i| configure(i, RedisServer::builder())).collect();
        let servers = thread::scope(|scope| {
            let starting: Vec<_> =
                builders.into_iter().map(|builder| scope.spawn(|| builder.start())).collect();
            starting
                .into_iter()
                .map(|thread| thread.join().unwrap_or_else(|cause| panic::resume_unwind(cause)))
                .collect()
        });
        Self { servers }
    }

    /// Returns the `redis://` URL of each server.
    #[must_use]
    pub fn urls(&self) -> Vec<String> {
        self.iter().map(RedisServer::url).collect()
    }

    /// Runs one command on each server, like [`RedisServer::command`].
    pub fn command(&self, args: &[&str]) {
        self.iter().for_each(|server| drop(server.command(args)));
    }

    /// Returns the holder of `resource` on each node.
    #[must_use]
    pub fn owner_of(&self, resource: &str) -> Vec<Owner> {
        self.iter().map(|server| server.owner_of(resource)).collect()
    }

    /// Returns the number of nodes on which `token` holds `resource`.
    #[must_use]
    pub fn holds(&self, resource: &str, token: &str) -> usize {
        let holder = Owner::Token(token.to_owned());
        self.owner_of(resource).into_iter().filter(|owner| *owner == holder).count()
    }

    /// Returns the remaining ttl of `resource` on each node, like [`RedisServer::pttl_ms`].
    #[must_use]
    pub fn pttl_ms(&self, resource: &str) -> Vec<Option<i64>> {
        self.iter().map(|server| server.pttl_ms(resource)).collect()
    }

    /// Returns `true` if no responsive node currently has a key for `resource`.
    #[must_use]
    pub fn is_free(&self, resource: &str) -> bool {
        !self.owner_of(resource).iter().any(|owner| matches!(owner, Owner::Token(_)))
    }

    /// Like [`is_free`](Self::is_free), but does not wait for commands in flight. It shows that the
    /// client has waited for them. All nodes must be responsive.
    #[must_use]
    pub fn is_already_free(&self, resource: &str) -> bool {
        self.iter().all(|server| server.place.query(&["EXISTS", resource]) == Ok(false))
    }

    /// Awaits an acquire that must succeed, and waits until the lock is [taken](Self::taken).
    pub async fn granted(&self, acquire: impl Future<Output = Result<Guard, Error>>) -> Guard {
        let guard = timeout(PATIENCE, acquire).await.expect("it ends").expect("a free lock");
        for name in guard.resources().names() {
            self.taken(&String::from_utf8_lossy(name)).await;
        }
        guard
    }

    /// Releases a lock, and waits until it is [freed](Self::freed).
    pub async fn release(&self, guard: Guard) {
        let resources = guard.resources().clone();
        timeout(PATIENCE, guard.release()).await.expect("it ends").expect("a release");
        for name in resources.names() {
            self.freed(&String::from_utf8_lossy(name)).await;
        }
    }

    /// Waits until each responsive node has a key for `resource`.
    pub async fn taken(&self, resource: &str) {
        self.all(&format!("{resource} is taken"), |it| it.owner_of(resource) != Owner::Nobody)
            .await;
    }

    /// Waits until no responsive node has a key for `resource`.
    pub async fn freed(&self, resource: &str) {
        eventually(&format!("{resource} is free"), async || self.is_free(resource)).await;
    }

    /// Waits until `resource` is taken, and returns its token, which all nodes must have.
    pub async fn token(&self, resource: &str) -> String {
        self.taken(resource).await;
        let token: String = self[0].query(&["GET", resource]);
        assert_eq!(self.holds(resource, &token), self.len(), "{:?}", self.owner_of(resource));
        token
    }

    /// Waits until `condition` holds for all nodes.
    pub async fn all(&self, what: &str, condition: impl Fn(&RedisServer) -> bool) {
        eventually(what, async || self.iter().all(&condition)).await;
    }
}

impl Deref for Cluster {
    type Target = [RedisServer];

    fn deref(&self) -> &[RedisServer] {
        &self.servers
    }
}

impl<'a> IntoIterator for &'a Cluster {
    type Item = &'a RedisServer;
    type IntoIter = slice::Iter<'a, RedisServer>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}
