//! Diagnostics of nodes, both during normal use and from `check_health`.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use redis::aio::{ConnectionLike, MultiplexedConnection};
use redis::{Cmd, Pipeline, RedisFuture, Value};
use redlatch::{Builder, Diagnostic, HealthReport, Problem, Property, Redlatch, Severity};
use redlatch_tests::{
    Cluster, PATIENCE, RedisServer, client_builder, connect, eventually, in_virtual_time,
    new_client,
};

use crate::support::{FOREVER, assert_granted, builder, client, patient};

/// Server arguments that cause no diagnostic.
const SAFE: &[&str] = &["--appendonly", "yes", "--appendfsync", "always"];

fn safe_cluster(count: usize) -> Cluster {
    Cluster::start_with(count, |_, builder| builder.args(SAFE))
}

async fn check(redlatch: &Redlatch) -> HealthReport {
    redlatch.check_health(patient()).await.expect("options that fit")
}

fn kinds(diagnostics: &[Diagnostic]) -> Vec<&'static str> {
    diagnostics.iter().map(|diagnostic| diagnostic.problem.kind()).collect()
}

/// The diagnostics that `on_diagnostic` has received.
#[derive(Clone, Default)]
struct Diagnostics(Arc<Mutex<Vec<Diagnostic>>>);

impl Diagnostics {
    fn listen(&self, builder: Builder) -> Builder {
        let heard = self.0.clone();
        builder
            .on_diagnostic(move |diagnostic| heard.lock().expect("a list").push(diagnostic.clone()))
    }

    fn count(&self, kind: &str) -> usize {
        let heard = self.0.lock().expect("a list");
        heard.iter().filter(|diagnostic| diagnostic.problem.kind() == kind).count()
    }

    async fn wait_for(&self, kind: &str) {
        eventually(kind, async || self.count(kind) > 0).await;
    }
}

// Warnings.

#[tokio::test]
async fn a_listener_hears_once_of_each_problem_of_a_node() {
    let server = RedisServer::start();
    let heard = Diagnostics::default();
    let redlatch = heard.listen(client_builder().named_node("attic", server.url()));
    let redlatch = redlatch.build().expect("a client");
    let round_trip = async || {
        assert_granted(redlatch.acquire("job", patient())).await;
    };
    round_trip().await;
    heard.wait_for("not_persistent").await;
    // After reconnecting, the client finds the known problem and a new one.
    server.command(&["CONFIG", "SET", "maxmemory", "100mb"]);
    server.command(&["CONFIG", "SET", "maxmemory-policy", "volatile-ttl"]);
    server.command(&["CLIENT", "KILL", "TYPE", "normal"]);
    round_trip().await;
    heard.wait_for("evicts").await;
    assert_eq!((heard.count("not_persistent"), heard.count("evicts")), (1, 1));
    let heard = heard.0.lock().expect("a list");
    for diagnostic in heard.iter() {
        assert_eq!(diagnostic.node.as_deref(), Some("attic"));
        assert_eq!(diagnostic.problem.severity(), Severity::Warning);
        assert!(diagnostic.to_string().starts_with("node attic "), "{diagnostic}");
    }
    assert_eq!(heard.len(), 2, "{heard:?}");
}

#[tokio::test]
async fn a_listener_hears_nothing_of_nodes_with_which_nothing_is_wrong() {
    let guarded = Cluster::start(3);
    let heard = Diagnostics::default();
    let client = |cluster: &Cluster, builder: Builder| {
        let builder = cluster.urls().into_iter().fold(builder, |builder, url| builder.node(url));
        heard.listen(builder).build().expect("a client")
    };
    let safe = safe_cluster(3);
    for redlatch in
        [client(&safe, client_builder()), client(&guarded, client_builder().restart_guard(FOREVER))]
    {
        redlatch.declare_fresh().await;
        assert_granted(redlatch.acquire("job", patient())).await;
        redlatch.shutdown().await;
    }
    // The safe nodes have all been checked. An unsafe node now shows that the callback works.
    let unsafe_server = RedisServer::start();
    let redlatch =
        heard.listen(client_builder().node(unsafe_server.url())).build().expect("a client");
    redlatch.inspect("job").await.expect("a name");
    heard.wait_for("not_persistent").await;
    assert_eq!(kinds(&heard.0.lock().expect("a list")), ["not_persistent"]);
}

/// R16: a replica that takes over may have forgotten locks.
#[tokio::test]
async fn a_listener_hears_of_replicas_and_of_servers_that_are_listed_twice() {
    let (node, replica) = (RedisServer::start(), RedisServer::start());
    replica.command(&["REPLICAOF", "127.0.0.1", &node.port().to_string()]);
    eventually("it is replicated", async || {
        node.query::<String>(&["INFO", "replication"]).contains("connected_slaves:1")
    })
    .await;
    let heard = Diagnostics::default();
    let redlatch = heard.listen(client_builder().node(node.url()).node(node.unix_url()));
    let redlatch = redlatch.build().expect("a client");
    redlatch.inspect("job").await.expect("a name");
    heard.wait_for("has_replicas").await;
    heard.wait_for("same_server").await;
}

/// The lists 0, 1, 2 and 0, 1, 4 allow disjoint majorities. Adding or removing one node is safe.
#[test]
fn clients_notice_others_with_other_nodes_or_another_restart_guard() {
    in_virtual_time(async {
        let cluster = safe_cluster(5);
        let listener = Diagnostics::default();
        let client = |nodes: &[usize], builder: Builder| {
            let add = |builder: Builder, node: &usize| {
                // Machines may have different names for a node.
                builder.named_node(format!("{node} of {}", nodes.len()), cluster[*node].url())
            };
            nodes.iter().fold(listener.listen(builder), add).build().expect("a client")
        };
        let lock = async |redlatch: &Redlatch| {
            redlatch.acquire("job", patient()).await.expect("a free lock").release().await
        };
        let settings =
            |node: usize| cluster[node].query::<Option<String>>(&["GET", "redlatch:settings"]);
        let ids = |node: usize| settings(node)?.split(' ').nth(2).map(str::to_owned);

        let mut previous = None;
        for nodes in [&[0, 1, 2][..], &[0, 1, 2, 3]] {
            lock(&client(nodes, client_builder())).await.expect("a release");
            eventually("all nodes have the settings", async || {
                ids(0) != previous && nodes.iter().all(|node| ids(*node) == ids(0))
            })
            .await;
            previous = ids(0);
        }
        assert_eq!(kinds(&listener.0.lock().expect("a list")), Vec::<&str>::new());
        // A health check registers nothing, so a second one finds the same problems.
        for _ in 0..2 {
            let report = check(&client(&[0, 1, 4], client_builder().restart_guard(FOREVER))).await;
            let ours = report.diagnostics.into_iter().filter(|diagnostic| {
                matches!(
                    diagnostic.problem,
                    Problem::OtherNodes { .. } | Problem::OtherRestartGuard { .. }
                )
            });
            let ours: Vec<_> = ours.map(|it| (it.node.expect("a node"), it.problem)).collect();
            let first: Arc<str> = "0 of 3".into();
            let nodes = Problem::OtherNodes { ours: 3, theirs: 3, common: 2 };
            let guard = Problem::OtherRestartGuard { ours: FOREVER, theirs: Duration::ZERO };
            assert_eq!(ours, [(first.clone(), nodes), (first, guard)]);
        }
        lock(&client(&[0, 1, 4], client_builder())).await.expect("a release");
        listener.wait_for("other_nodes").await;
    });
}

#[tokio::test]
async fn a_listener_that_blocks_or_panics_hurts_no_lock() {
    let server = RedisServer::start();
    server.command(&["CONFIG", "SET", "maxmemory", "100mb"]);
    server.command(&["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"]);
    let (release, blocked) = std::sync::mpsc::channel::<()>();
    let blocked = Mutex::new(blocked);
    let builder = client_builder().node(server.url()).on_diagnostic(move |diagnostic| {
        if diagnostic.problem.kind() == "evicts" {
            // Blocks until the test ends.
            let ended = blocked.lock().expect("nobody else waits").recv();
            assert!(ended.is_err(), "nothing is sent");
        }
        panic!("on purpose");
    });
    let redlatch = builder.build().expect("a client");
    for _ in 0..2 {
        let guard = redlatch.acquire("job", patient()).await.expect("a free lock");
        guard.extend().await.expect("an extension");
        guard.release().await.expect("a release");
        server.command(&["CLIENT", "KILL", "TYPE", "normal"]);
    }
    drop(release);
}

// Health checks.

#[test]
fn an_examination_finds_what_has_changed_since_the_connection_was_made() {
    in_virtual_time(async {
        let cluster = safe_cluster(3);
        let redlatch = client(&cluster);
        assert_eq!(check(&redlatch).await.diagnostics, []);
        cluster[0].command(&["CONFIG", "SET", "appendonly", "no"]);
        cluster[1].pause();
        let report = check(&redlatch).await;
        let [first, second] = report.diagnostics.as_slice() else { panic!("{report:?}") };
        assert_eq!(first.node.as_deref(), Some(&*cluster[0].addr().to_string()));
        assert_eq!(first.problem, Problem::NotPersistent);
        assert_eq!(second.node.as_deref(), Some(&*cluster[1].addr().to_string()));
        // The client was already connected, so the error is a missing reply.
        assert_eq!(
            second.problem,
            Problem::Unreachable { error: "no answer within 1 s".to_owned() }
        );
        cluster[0].command(&["CONFIG", "SET", "appendonly", "yes"]);
        cluster[1].resume();
        assert_eq!(check(&redlatch).await.diagnostics, []);
        // A connection that broke between two checks causes no diagnostic.
        cluster[2].command(&["CLIENT", "KILL", "TYPE", "normal"]);
        assert_eq!(check(&redlatch).await.diagnostics, []);
        assert_eq!(check(&redlatch).await.nodes.len(), 3);
    });
}

#[tokio::test]
async fn a_health_check_leaves_no_key() {
    let cluster = safe_cluster(3);
    let redlatch = builder(&cluster).restart_guard(FOREVER).build().expect("a client");
    assert_eq!(check(&redlatch).await.diagnostics, []);
    cluster.all("no key is left", |server| server.query::<u64>(&["DBSIZE"]) == 0).await;
}

#[test]
fn programs_without_async_can_examine() {
    let server = RedisServer::start();
    let redlatch = new_client([server.url()]);
    let report = redlatch::blocking::Redlatch::from(redlatch).check_health(patient());
    let report = report.expect("options that fit");
    assert_eq!(kinds(&report.diagnostics), ["not_persistent", "one_node"]);
}

/// A connection that rewrites the replies of a real server.
#[derive(Clone)]
struct Disguised {
    connection: MultiplexedConnection,
    disguise: fn(&str, Value) -> Value,
}

impl ConnectionLike for Disguised {
    fn req_packed_command<'a>(&'a mut self, cmd: &'a Cmd) -> RedisFuture<'a, Value> {
        Box::pin(async move {
            let name = cmd.args_iter().next().map(|arg| match arg {
                redis::Arg::Simple(name) => String::from_utf8_lossy(name).into_owned(),
                redis::Arg::Cursor | _ => String::new(),
            });
            let value = self.connection.req_packed_command(cmd).await?;
            Ok((self.disguise)(&name.unwrap_or_default(), value))
        })
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        cmd: &'a Pipeline,
        offset: usize,
        count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        self.connection.req_packed_commands(cmd, offset, count)
    }

    fn get_db(&self) -> i64 {
        self.connection.get_db()
    }
}

async fn disguised(server: &RedisServer, disguise: fn(&str, Value) -> Value) -> Disguised {
    let connection = connect(server.url()).await.expect("a connection");
    Disguised { connection, disguise }
}

fn undisguised(_: &str, value: Value) -> Value {
    value
}

/// Replaces text in a reply to `INFO`.
fn replaced(value: Value, from: &str, to: &str) -> Value {
    let text: String = redis::from_redis_value(value).expect("a text");
    Value::BulkString(text.replace(from, to).into_bytes())
}

/// Adds `by` seconds to a reply to `TIME`.
fn shifted(value: Value, by: i64) -> Value {
    let (seconds, micros): (i64, i64) = redis::from_redis_value(value).expect("a time");
    let text = |number: i64| Value::BulkString(number.to_string().into_bytes());
    Value::Array(vec![text(seconds + by), text(micros)])
}

async fn client_of(servers: &Cluster, disguises: &[fn(&str, Value) -> Value]) -> Redlatch {
    let mut builder = client_builder();
    for (index, (server, disguise)) in servers.iter().zip(disguises).enumerate() {
        builder = builder.connection(format!("node {index}"), disguised(server, *disguise).await);
    }
    builder.build().expect("a client")
}

#[test]
fn a_clock_that_differs_by_more_than_the_allowance_for_drift_is_found() {
    in_virtual_time(async {
        let cluster = safe_cluster(3);
        let ahead = |name: &str, value| if name == "TIME" { shifted(value, 7) } else { value };
        let behind = |name: &str, value| if name == "TIME" { shifted(value, -3600) } else { value };
        let redlatch = client_of(&cluster, &[ahead, undisguised, behind]).await;
        // A ttl of 10 s allows 102 ms of drift.
        let report = redlatch.check_health(Duration::from_secs(10)).await.expect("a ttl");
        let diagnostics = &report.diagnostics;
        let [one, other] = diagnostics.as_slice() else { panic!("{report:?}") };
        for (diagnostic, node, apart) in [(one, "node 2", 3600), (other, "node 0", 7)] {
            assert_eq!(diagnostic.node.as_deref(), Some(node));
            let Problem::ClockDiffers { by, from, allowance } = &diagnostic.problem else {
                panic!("{report:?}")
            };
            assert_eq!((&**from, *allowance), ("node 1", Duration::from_millis(102)));
            // The round trips are deducted from the difference.
            let apart = Duration::from_secs(apart);
            assert!(
                *by <= apart + Duration::from_millis(1) && *by + PATIENCE >= apart,
                "{diagnostic}"
            );
        }
        let readings: Vec<_> = report.nodes.iter().flat_map(|node| node.clock).collect();
        assert!(readings[0].ahead_us > readings[1].ahead_us, "{readings:?}");
        assert!(readings[2].ahead_us < readings[1].ahead_us, "{readings:?}");
        // A ttl of 800 s allows 8.002 s, so the node that is 7 s ahead passes.
        let longer = redlatch.check_health(Duration::from_secs(800)).await.expect("a ttl");
        assert_eq!(kinds(&longer.diagnostics), ["clock_differs"], "{longer:?}");
    });
}

#[tokio::test]
async fn a_server_is_too_old_only_if_it_cannot_lock() {
    let cluster = safe_cluster(3);
    fn claiming(version: &str, name: &str, value: Value) -> Value {
        let claim = format!("redis_version:{version}\r\nwas:");
        if name == "INFO" { replaced(value, "redis_version:", &claim) } else { value }
    }
    let old = |name: &str, value| claiming("6.0.16", name, value);
    let new = |name: &str, value| claiming("10.1", name, value);
    let redlatch = client_of(&cluster, &[old, new, undisguised]).await;
    assert_eq!(check(&redlatch).await.diagnostics, []);
    cluster.command(&["ACL", "SETUSER", "default", "-set"]);
    let mut report = check(&redlatch).await;
    report.diagnostics.retain(|it| matches!(it.problem, Problem::OldServer { .. }));
    let expected = Problem::OldServer { version: "6.0.16".to_owned() };
    let diagnostic = Diagnostic { node: Some("node 0".into()), problem: expected };
    assert_eq!(report.diagnostics, [diagnostic]);
}

/// Some services omit fields, and some servers reply differently from Redis.
#[tokio::test]
async fn what_a_node_leaves_out_is_told_to_be_unknown() {
    let cluster = safe_cluster(3);
    fn silent(name: &str, value: Value) -> Value {
        if name == "INFO" { Value::BulkString(Vec::new()) } else { value }
    }
    fn strange(name: &str, value: Value) -> Value {
        match name {
            "INFO" => replaced(value, "maxmemory_policy:", "policy:"),
            "TIME" => Value::Okay,
            _ => value,
        }
    }
    cluster[1].command(&["CONFIG", "SET", "maxmemory", "100mb"]);
    let redlatch = client_of(&cluster, &[silent, strange, undisguised]).await;
    let report = check(&redlatch).await;
    let untold: Vec<_> = report
        .diagnostics
        .iter()
        .map(|diagnostic| {
            let Problem::Unverified { properties, command, .. } = &diagnostic.problem else {
                panic!("{diagnostic:?}")
            };
            (properties.clone(), *command)
        })
        .collect();
    let all = vec![
        Property::Identity,
        Property::Version,
        Property::Replication,
        Property::Eviction,
        Property::Persistence,
    ];
    let expected =
        [(all, "INFO"), (vec![Property::Eviction], "INFO"), (vec![Property::Clock], "TIME")];
    assert_eq!(untold, expected);
}
