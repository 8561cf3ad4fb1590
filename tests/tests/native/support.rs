//! Helpers that the native tests share.

use std::env;
use std::path::Path;
use std::process;
use std::time::Duration;

use redlatch::{Options, Redlatch};
use redlatch_core::wire::{Script, all_scripts};
use redlatch_tests::{
    Cluster, Command, Connections, Fault, FaultProxy, Match, Owner, PATIENCE, RedisServer, Rule,
    Then, client_builder, eventually, new_client,
};

/// Longer than any test runs, so a test that passes has not waited for a timeout of this length.
pub(crate) const FOREVER: Duration = Duration::from_secs(600);

/// The token that [`take`] stores.
pub(crate) const STRANGER: &str = "somebody else";

/// Servers with a proxy before each, and their scripts loaded, so that an acquire is one command.
pub(crate) struct Nodes {
    pub(crate) servers: Cluster,
    pub(crate) proxies: Vec<FaultProxy>,
}

impl Nodes {
    pub(crate) fn start(count: usize) -> Self {
        let servers = Cluster::start(count);
        for server in &servers {
            load_scripts(server);
        }
        let proxies = servers.iter().map(FaultProxy::start).collect();
        Self { servers, proxies }
    }

    /// Returns a client that is connected to all nodes through the proxies.
    pub(crate) async fn connect(&self) -> Redlatch {
        let redlatch = new_client(self.proxies.iter().map(FaultProxy::url));
        connected(&redlatch).await;
        redlatch
    }

    /// Returns a client that bypasses the proxies. It is not connected yet.
    pub(crate) fn bystander(&self) -> Redlatch {
        // Its node list differs from that of a proxied client, whose keys would otherwise keep it
        // out even on a minority.
        let builder = client_builder().accept_other_nodes();
        self.servers.urls().iter().fold(builder, redlatch::Builder::node).build().expect("a client")
    }

    /// Injects a fault on every proxy.
    pub(crate) fn inject(&self, matcher: impl Fn() -> Match, fault: Fault) -> Vec<Rule> {
        self.proxies.iter().map(|proxy| proxy.inject(matcher(), fault)).collect()
    }

    /// From now on, until `heal`, the proxies swallow every byte, on old and new connections.
    pub(crate) fn black_hole(&self) {
        for proxy in &self.proxies {
            proxy.connections(Connections::Hang);
        }
        self.inject(Match::any, Fault::DropRequest(Then::Hang));
    }

    pub(crate) fn heal(&self) {
        self.proxies.iter().for_each(FaultProxy::heal);
    }

    /// Whether no node that answers has a key for `resource`.
    pub(crate) fn are_free(&self, resource: &str) -> bool {
        let owners = self.servers.owner_of(resource);
        owners.iter().all(|owner| matches!(owner, Owner::Nobody | Owner::Unknown))
    }

    /// Waits until every node has a key for `resource`: a grant needs a majority only, and what the
    /// others were sent may still be on its way.
    pub(crate) async fn taken(&self, resource: &str) {
        let what = format!("all nodes have a key for {resource}");
        let is_token = |owner: &Owner| matches!(owner, Owner::Token(_));
        eventually(&what, async || self.servers.owner_of(resource).iter().all(is_token)).await;
    }

    /// Waits until no node that answers has a key for `resource`.
    pub(crate) async fn freed(&self, resource: &str) {
        let what = format!("the keys of {resource} are gone");
        eventually(&what, async || self.are_free(resource)).await;
    }
}

pub(crate) fn load_scripts(server: &RedisServer) {
    for script in all_scripts() {
        server.command(&["SCRIPT", "LOAD", script.text]);
    }
}

/// Waits until `redlatch` has a connection to every node.
pub(crate) async fn connected(redlatch: &Redlatch) {
    eventually("every node is connected", async || {
        let inspection = redlatch.inspect("nobody locks this").await.expect("a good name");
        inspection.nodes.iter().all(|node| node.state.is_ok())
    })
    .await;
}

/// Locks `resource` on one node, as another client would.
pub(crate) fn take(server: &RedisServer, resource: &str) {
    server.command(&["SET", resource, STRANGER, "PX", "600000"]);
}

/// Options whose ttl and node timeout never pass within a test.
pub(crate) fn endless() -> Options {
    Options::new(FOREVER).node_timeout(FOREVER)
}

/// Awaits `future`, and panics if it hangs.
pub(crate) async fn ends<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(PATIENCE, future).await.expect("it ends")
}

/// Shuts `redlatch` down, and waits until it has handled the answers to all pending requests. No
/// guard may be alive, and no node silent.
pub(crate) async fn settled(redlatch: &Redlatch) {
    ends(redlatch.shutdown_within(FOREVER)).await;
}

/// Every command that runs `script`, by its hash or by its text.
pub(crate) fn runs(script: Script) -> Match {
    Match::any().when(move |command| is_run(command, script))
}

/// Whether a command runs `script`.
pub(crate) fn is_run(command: &Command, script: Script) -> bool {
    match &*command.name() {
        "EVALSHA" => command.arg(1) == script.sha1,
        "EVAL" => command.arg(1) == script.text,
        _ => false,
    }
}

/// How many commands that run `script` a proxy has seen.
pub(crate) fn count(proxy: &FaultProxy, script: Script) -> usize {
    proxy.log().iter().filter(|command| is_run(command, script)).count()
}

/// The environment variable that marks a child process and carries its argument.
pub(crate) const CHILD: &str = "REDLATCH_TEST_CHILD";

/// Runs the test `name` of `module` again, in a process of its own that trusts `authority`.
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
