//! Helpers that the native tests share.

use std::env;
use std::ops::Deref;
use std::path::Path;
use std::process;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use redlatch::{Builder, Error, Guard, InvalidInput, LockState, Options, Redlatch};
use redlatch_core::Token;
use redlatch_core::wire::Script;
use redlatch_tests::{
    Cluster, Command, Connections, Fault, FaultProxy, Match, Owner, PATIENCE, RedisServer, Rule,
    Then, client_builder, eventually,
};
use tokio::task::JoinHandle;

/// Longer than any test runs, so a test that passes has not waited for a timeout of this length.
pub(crate) const FOREVER: Duration = Duration::from_secs(600);

/// A retry delay that no test waits for.
pub(crate) const HOUR: Duration = Duration::from_secs(3600);

/// The node timeout in virtual time, or where no node is expected to reply.
pub(crate) const IMPATIENT: Duration = ms(200);

/// The token that [`take`] stores.
pub(crate) const STRANGER: &str = "somebody else";

pub(crate) const PASSWORD: &str = "correct-horse-battery-staple";
pub(crate) const SENTINEL_PASSWORD: &str = "guard-dog";

// Options.

pub(crate) const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Returns options whose ttl and node timeout never expire within a test.
pub(crate) fn endless() -> Options {
    Options::new(FOREVER).node_timeout(FOREVER)
}

/// Returns options with a ttl that outlives the test, and a node timeout that only a hang can
/// reach.
pub(crate) fn patient() -> Options {
    Options::new(FOREVER).node_timeout(PATIENCE)
}

/// Returns the usual options: [`patient`], with a wait that only a hang can exhaust.
pub(crate) fn options() -> Options {
    patient().wait(6 * PATIENCE)
}

/// Returns the usual options with short retry delays, for contended locks.
pub(crate) fn eager() -> Options {
    options().retry_delay(Duration::from_millis(1), Duration::from_millis(20))
}

/// Returns options with a ttl that outlives the test, and the node timeout [`IMPATIENT`].
pub(crate) fn impatient() -> Options {
    Options::new(FOREVER).node_timeout(IMPATIENT)
}

// Clients.

/// Returns a builder with all nodes of `cluster`.
pub(crate) fn builder(cluster: &Cluster) -> Builder {
    cluster.urls().iter().fold(client_builder(), Builder::node)
}

/// Creates a client for all nodes of `cluster`.
pub(crate) fn client(cluster: &Cluster) -> Redlatch {
    builder(cluster).build().expect("a client")
}

/// Starts `count` servers, and creates a client for them.
pub(crate) fn start(count: usize) -> (Cluster, Redlatch) {
    let cluster = Cluster::start(count);
    let redlatch = client(&cluster);
    (cluster, redlatch)
}

/// Returns a builder that authenticates as the user that [`grant`] creates.
pub(crate) fn as_locker(server: &RedisServer) -> Builder {
    client_builder().node(format!("redis://locker:{PASSWORD}@{}", server.addr()))
}

/// Builds a client and waits until it is connected to every node.
pub(crate) async fn ready(builder: Builder) -> Redlatch {
    let redlatch = builder.build().expect("a client");
    connected(&redlatch).await;
    redlatch
}

/// Waits until `redlatch` has a connection to every node.
pub(crate) async fn connected(redlatch: &Redlatch) {
    eventually("every node is connected", async || {
        let inspection = redlatch.inspect("nobody locks this").await.expect("a good name");
        inspection.nodes.iter().all(|node| node.state.is_ok())
    })
    .await;
}

/// Shuts `redlatch` down, and waits until it has handled the replies to all in-flight requests. No
/// guard may be alive, and every node must be responsive.
pub(crate) async fn settled(redlatch: &Redlatch) {
    ends(redlatch.shutdown_within(FOREVER)).await;
}

/// Acquires a lock, and checks that it is exclusive and can be inspected and extended.
pub(crate) async fn acquire_and_check(redlatch: &Redlatch, resource: &str) -> Guard {
    let guard = redlatch.try_acquire(resource, options()).await.expect("a free lock");
    let error = redlatch.try_acquire(resource, options()).await.expect_err("it is taken");
    assert!(matches!(error, Error::Contended { .. }), "{error:?}");
    let inspection = redlatch.inspect(resource).await.expect("a name");
    assert!(matches!(inspection.state, LockState::Held { .. }), "{inspection:?}");
    guard.extend().await.expect("an extension");
    guard
}

/// Checks that an acquire succeeds, and releases its lock.
pub(crate) async fn assert_granted(acquire: impl Future<Output = Result<Guard, Error>>) {
    let guard = ends(acquire).await.expect("a lock");
    ends(guard.release()).await.expect("a release");
}

/// An acquire that runs in a separate task.
pub(crate) type Waiting = JoinHandle<Result<Guard, Error>>;

pub(crate) fn wait(redlatch: &Redlatch, resource: &str, options: Options) -> Waiting {
    let (redlatch, resource) = (redlatch.clone(), resource.to_owned());
    tokio::spawn(async move { redlatch.acquire(resource, options).await })
}

/// Awaits a waiter, which must succeed, and returns its guard.
pub(crate) async fn turn_of(waiting: Waiting) -> Guard {
    ends(waiting).await.expect("no panic").expect("the lock")
}

/// Starts a waiter for the lock that `guard` holds, releases the lock, and expects `server` to
/// notify the waiter, which would otherwise retry only after an hour (R18).
pub(crate) async fn assert_notified(redlatch: &Redlatch, server: &RedisServer, guard: Guard) {
    let resource = guard.resources().to_string();
    let waiting = wait(redlatch, &resource, options().wait(10 * HOUR).retry_delay(ms(1), HOUR));
    eventually("it waits in the queue", async || places(server, &resource) == 1).await;
    guard.release().await.expect("a release");
    turn_of(waiting).await.release().await.expect("a release");
}

/// Returns an `Error::Contended`, and panics on any other result.
#[track_caller]
pub(crate) fn contended<T: std::fmt::Debug>(result: Result<T, Error>) -> Error {
    let error = result.expect_err("it is taken");
    assert!(matches!(error, Error::Contended { .. }), "{error:?}");
    error
}

/// Returns an `Error::NoQuorum`, and panics on any other result.
#[track_caller]
pub(crate) fn no_quorum<T: std::fmt::Debug>(result: Result<T, Error>) -> Error {
    let error = result.expect_err("too few nodes answer");
    assert!(matches!(error, Error::NoQuorum { .. }), "{error:?}");
    error
}

/// Returns the reason of an `Error::Invalid`, and panics on any other result.
#[track_caller]
pub(crate) fn invalid<T: std::fmt::Debug>(result: Result<T, Error>) -> InvalidInput {
    match result {
        Err(Error::Invalid(reason)) => reason,
        other => panic!("expected an invalid request, got {other:?}"),
    }
}

pub(crate) fn hex(token: Token) -> String {
    String::from_utf8(token.to_hex().to_vec()).expect("digits")
}

// Servers.

/// Locks `resource` on one node, as another client would.
pub(crate) fn take(server: &RedisServer, resource: &str) {
    server.command(&["SET", resource, STRANGER, "PX", "600000"]);
}

/// Gives the user `locker` these ACL permissions and no others.
pub(crate) fn grant(server: &RedisServer, rights: &[impl AsRef<str>]) {
    let password = format!(">{PASSWORD}");
    let mut command = vec!["ACL", "SETUSER", "locker", "reset", "on", &password];
    command.extend(rights.iter().map(AsRef::as_ref));
    server.command(&command);
}

/// Returns the token that a majority of the nodes currently has.
pub(crate) fn holder(cluster: &Cluster, resource: &str) -> Option<String> {
    let owners = cluster.owner_of(resource);
    let tokens = owners.iter().filter_map(|owner| match owner {
        Owner::Token(token) => Some(token),
        Owner::Nobody | Owner::Unknown => None,
    });
    let held = tokens.max_by_key(|token| cluster.holds(resource, token))?.clone();
    (cluster.holds(resource, &held) * 2 > cluster.len()).then_some(held)
}

pub(crate) fn is_token(owner: &Owner) -> bool {
    matches!(owner, Owner::Token(_))
}

/// Counts the calls of `command`, by clients and by scripts.
pub(crate) fn calls_of(node: &RedisServer, command: &str) -> u64 {
    let info: String = node.query(&["INFO", "commandstats"]);
    let prefix = format!("cmdstat_{command}:calls=");
    let value = info.lines().find_map(|line| line.strip_prefix(&prefix));
    value.map_or(0, |rest| rest.split(',').next().expect("a value").parse().expect("a number"))
}

/// Counts the entries in the queue of `resource`.
pub(crate) fn places(server: &RedisServer, resource: &str) -> usize {
    server.query(&["ZCARD", &format!("redlatch:queue:{{{resource}}}")])
}

/// Returns the notification channels, one for each subscribed client.
pub(crate) fn channels(node: &RedisServer) -> Vec<String> {
    node.query(&["PUBSUB", "CHANNELS", "redlatch:notify:*"])
}

/// Counts the open connections, without the fixture's.
pub(crate) fn connections(server: &RedisServer) -> usize {
    let list: String = server.query(&["CLIENT", "LIST"]);
    // Virtual time pings the server on its Unix socket, without authentication. That connection
    // stays open for a moment if another test forks meanwhile.
    list.lines().filter(|line| line.contains("user=default") && !line.contains(" addr=/")).count()
}

/// Counts the connections that the server has ever accepted, without the one for this query.
pub(crate) fn total_connections(server: &RedisServer) -> u64 {
    let info: String = server.query(&["INFO", "stats"]);
    let value = info.lines().find_map(|line| line.strip_prefix("total_connections_received:"));
    value.expect("a field").trim().parse::<u64>().expect("a number") - 1
}

// Proxies.

/// Servers that each have a proxy in front.
pub(crate) struct Nodes {
    pub(crate) servers: Cluster,
    pub(crate) proxies: Vec<FaultProxy>,
}

impl Nodes {
    pub(crate) fn start(count: usize) -> Self {
        let servers = Cluster::start(count);
        let proxies = servers.iter().map(FaultProxy::start).collect();
        Self { servers, proxies }
    }

    /// Starts the nodes, and [connects](Self::connect) a client.
    pub(crate) async fn with_client(count: usize) -> (Self, Redlatch) {
        let nodes = Self::start(count);
        let redlatch = nodes.connect().await;
        (nodes, redlatch)
    }

    /// Returns a builder with the proxies as its nodes.
    pub(crate) fn builder(&self) -> Builder {
        self.proxies.iter().map(FaultProxy::url).fold(client_builder(), Builder::node)
    }

    /// Returns a client that is connected to all nodes through the proxies.
    pub(crate) async fn connect(&self) -> Redlatch {
        ready(self.builder()).await
    }

    /// Returns a client that bypasses the proxies. It is not connected yet.
    pub(crate) fn bystander(&self) -> Redlatch {
        // Its node list differs from a proxied client's list, so that client's keys would otherwise
        // block it even on a minority of nodes.
        builder(&self.servers).accept_other_nodes().build().expect("a client")
    }

    /// Locks `resource` on these nodes, as another client would.
    pub(crate) fn take(&self, nodes: impl IntoIterator<Item = usize>, resource: &str) {
        nodes.into_iter().for_each(|node| take(&self.servers[node], resource));
    }

    /// Checks that no node has `resource` once the client has [`settled`].
    pub(crate) async fn left_free(&self, redlatch: &Redlatch, resource: &str) {
        settled(redlatch).await;
        assert!(self.is_free(resource));
    }

    /// Injects a fault on every proxy.
    pub(crate) fn inject(&self, matcher: impl Fn() -> Match, fault: Fault) -> Vec<Rule> {
        self.proxies.iter().map(|proxy| proxy.inject(matcher(), fault)).collect()
    }

    /// Makes the proxies drop every byte, on old and new connections, until `heal` is called.
    pub(crate) fn black_hole(&self) {
        for proxy in &self.proxies {
            proxy.connections(Connections::Hang);
        }
        self.inject(Match::any, Fault::DropRequest(Then::Hang));
    }

    pub(crate) fn heal(&self) {
        self.proxies.iter().for_each(FaultProxy::heal);
    }
}

impl Deref for Nodes {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.servers
    }
}

/// Waits until each rule has hit a command.
pub(crate) async fn struck(rules: &[Rule]) {
    for rule in rules {
        rule.wait_struck(1).await;
    }
}

/// Waits until each rule's server has replied to a command that the rule hit.
pub(crate) async fn answered(rules: &[Rule]) {
    for rule in rules {
        rule.wait_answered(1).await;
    }
}

/// Matches every command that runs `script`, by its SHA (`EVALSHA`) or its source (`EVAL`).
pub(crate) fn runs(script: Script) -> Match {
    Match::any().when(move |command| is_run(command, script))
}

/// Returns `true` if a command runs `script`.
pub(crate) fn is_run(command: &Command, script: Script) -> bool {
    match &*command.name() {
        "EVALSHA" => command.arg(1) == script.sha1,
        "EVAL" => command.arg(1) == script.text,
        _ => false,
    }
}

/// Counts the commands that run `script` in a proxy's log.
pub(crate) fn count(proxy: &FaultProxy, script: Script) -> usize {
    proxy.log().iter().filter(|command| is_run(command, script)).count()
}

// Futures and processes.

/// Awaits `future`, and panics if it hangs.
pub(crate) async fn ends<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(PATIENCE, future).await.expect("it ends")
}

/// Creates a runtime for the calling thread.
pub(crate) fn new_runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime")
}

/// Runs `future` on a new runtime.
pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    new_runtime().block_on(future)
}

/// Sets its flag when the work that owns it is dropped.
pub(crate) struct Stopped(pub(crate) Arc<AtomicBool>);

impl Drop for Stopped {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// The environment variable that marks a child process and carries its argument.
pub(crate) const CHILD: &str = "REDLATCH_TEST_CHILD";

/// Reruns the test `name` of `module` in a child process that trusts the CA `authority`.
pub(crate) fn run_in_child(module: &str, name: &str, about: &str, authority: Option<&Path>) {
    let this = env::current_exe().expect("the path of this program");
    let (_, module) = module.split_once("::").expect("a module of this program");
    let mut child = process::Command::new(this);
    child.arg(format!("{module}::{name}")).args(["--exact", "--nocapture"]).env(CHILD, about);
    child.envs(authority.map(|authority| ("SSL_CERT_FILE", authority)));
    let output = child.output().expect("this program runs again");
    let (out, err) = (output.stdout.escape_ascii(), output.stderr.escape_ascii());
    assert!(output.status.success(), "{out}\n{err}");
    assert!(out.to_string().contains("1 passed"), "{out}");
}
