//! Nodes whose server or credentials can change: Sentinel, Redis Cluster, DNS names and rotating
//! passwords. Also RESP2 and RESP3.

use std::net::{SocketAddr, TcpListener};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use redis::Value;
use redlatch::{Credentials, Error, InvalidInput, Redlatch};
use redlatch_core::internal::wire::ACQUIRE;
use redlatch_tests::{
    Cluster, Owner, RedisServer, RedisServerBuilder, Sentinels, client_builder, connect,
    eventually, new_client, redis_cluster,
};

use crate::support::{
    FOREVER, PASSWORD, SENTINEL_PASSWORD, acquire_and_check, assert_granted, assert_notified,
    builder, contended, no_quorum, options,
};

// Protocols.

#[tokio::test]
async fn both_versions_of_the_protocol_carry_everything() {
    let server = RedisServer::start();
    for (protocol, version) in [("resp2", "resp=2"), ("resp3", "resp=3")] {
        let node = || client_builder().node(format!("{}?protocol={protocol}", server.url()));
        let guarded = node().restart_guard(FOREVER).build().expect("a client");
        guarded.declare_fresh().await;
        for redlatch in [node().build(), node().plain().build(), Ok(guarded)] {
            let redlatch = redlatch.expect("a client");
            let guard = acquire_and_check(&redlatch, "job").await;
            let clients: String = server.query(&["CLIENT", "LIST"]);
            assert!(clients.contains(version), "{clients}");
            guard.release().await.expect("a release");
            assert_eq!(server.owner_of("job"), Owner::Nobody);
        }
    }
}

// Sentinels.

fn sentinel_url(hosts: &str) -> String {
    let master = Sentinels::MASTER;
    let login = format!("sentinel_username=default&sentinel_password={SENTINEL_PASSWORD}");
    format!("redis+sentinel://:{PASSWORD}@{hosts}/{master}?{login}")
}

/// A master and its replica, and three sentinels that monitor them.
struct Watched {
    sentinels: Sentinels,
    servers: Cluster,
}

impl Watched {
    async fn start() -> Self {
        let servers = Cluster::start_with(2, |_, builder| {
            // Starts replication immediately instead of waiting for more replicas.
            let args = ["--masterauth", PASSWORD, "--repl-diskless-sync-delay", "0"];
            builder.password(PASSWORD).args(&args)
        });
        let port = servers[0].port().to_string();
        servers[1].command(&["REPLICAOF", "127.0.0.1", &port]);
        let synced =
            || servers[0].query::<String>(&["INFO", "replication"]).contains("state=online");
        eventually("the replica follows", async || synced()).await;
        let sentinels = Sentinels::start(3, SENTINEL_PASSWORD, &servers[0], PASSWORD);
        let watched = Self { sentinels, servers };
        let known = || watched.query::<Vec<Value>>("REPLICAS").is_ok_and(|them| them.len() == 1);
        eventually("the replica is known", async || known()).await;
        watched
    }

    fn url(&self) -> String {
        sentinel_url(&self.sentinels.hosts())
    }

    fn query<T: redis::FromRedisValue>(&self, question: &str) -> redis::RedisResult<T> {
        self.sentinels.try_query(SENTINEL_PASSWORD, &[question, Sentinels::MASTER])
    }

    /// Begins a failover to the replica.
    async fn fail_over(&self) {
        let begun = || self.query::<()>("FAILOVER").is_ok();
        eventually("the failover begins", async || begun()).await;
    }

    fn replica_leads(&self) -> bool {
        // Sentinels close all connections to a server whose role they change, including ours.
        let info = self.servers[1].try_query::<String>(&["INFO", "replication"]);
        info.is_ok_and(|info| info.contains("role:master"))
    }
}

/// R5: at worst, the node does not reply during the failover.
#[tokio::test]
async fn a_failover_moves_the_node_and_locks_are_got_meanwhile() {
    let watched = Watched::start().await;
    let others = Cluster::start(2);
    let redlatch = builder(&others).node(watched.url()).build().expect("a client");
    let leads = async |server: usize, resource: &str| {
        let guard = redlatch.try_acquire(resource, options()).await.expect("a majority");
        let has_key = watched.servers[server].owner_of(resource) != Owner::Nobody;
        guard.release().await.expect("a majority");
        has_key
    };
    // Connecting through a sentinel may take longer than the other nodes need to grant the lock.
    eventually("the node is the master", async || leads(0, "first").await).await;
    let held = acquire_and_check(&redlatch, "job").await;
    let owner = || watched.servers[0].owner_of("job");
    eventually("the master has a key", async || owner() != Owner::Nobody).await;

    watched.fail_over().await;
    let meanwhile = async || {
        assert_granted(redlatch.try_acquire("other", options())).await;
        watched.replica_leads()
    };
    eventually("the replica has taken over", meanwhile).await;
    eventually("the node is the new master", async || leads(1, "third").await).await;
    held.release().await.expect("a majority");
}

/// R18: the master notifies waiters, also after a failover.
#[tokio::test]
async fn the_master_that_sentinels_name_notifies_waiters() {
    let watched = Watched::start().await;
    let redlatch = new_client([watched.url()]);
    let guard = redlatch.try_acquire("job", options()).await.expect("a free lock");
    assert_notified(&redlatch, &watched.servers[0], guard).await;

    watched.fail_over().await;
    eventually("the replica has taken over", async || watched.replica_leads()).await;
    let mut guard = None;
    eventually("the node is the new master", async || {
        guard = redlatch.try_acquire("job", options()).await.ok();
        let is_there = watched.servers[1].owner_of("job") != Owner::Nobody;
        guard.is_some() && is_there
    })
    .await;
    assert_notified(&redlatch, &watched.servers[1], guard.expect("a guard")).await;
}

/// R18: for some seconds after a failover, sentinels name different masters. A client subscribes on
/// the master that has its locks.
#[tokio::test]
async fn waiters_are_notified_while_sentinels_disagree() {
    let servers = Cluster::start_with(2, |_, builder| builder.password(PASSWORD));
    let start = |server| Sentinels::start(1, SENTINEL_PASSWORD, server, PASSWORD);
    let (mut first, mut second) = (start(&servers[0]), start(&servers[1]));
    let question = ["GET-MASTER-ADDR-BY-NAME", Sentinels::MASTER];
    let answers = |it: &Sentinels| it.try_query::<Value>(SENTINEL_PASSWORD, &question).is_ok();
    eventually("both sentinels answer", async || answers(&first) && answers(&second)).await;
    let hosts = format!("{},{}", first.hosts(), second.hosts());
    let redlatch = new_client([sentinel_url(&hosts)]);
    second.pause();
    let guard = redlatch.try_acquire("job", options()).await.expect("a free lock");
    second.resume();
    first.pause();
    assert_notified(&redlatch, &servers[0], guard).await;
}

/// R16: a promoted replica has another `run_id`, so it votes only after its master's keys have
/// expired.
#[tokio::test]
async fn the_restart_guard_sees_a_failover() {
    let watched = Watched::start().await;
    let redlatch =
        client_builder().node(watched.url()).restart_guard(FOREVER).build().expect("a client");
    assert_eq!(redlatch.declare_fresh().await.len(), 1);
    let guard = redlatch.try_acquire("job", options()).await.expect("a free lock");
    watched.fail_over().await;
    eventually("the replica has taken over", async || watched.replica_leads()).await;
    let quarantined = async || {
        let result = redlatch.try_acquire("other", options()).await;
        matches!(result, Err(Error::Quarantined { .. }))
    };
    eventually("the new master does not vote", quarantined).await;
    drop(guard);
}

/// R16. The client without a guard is the canary.
#[tokio::test]
async fn the_restart_guard_keeps_one_holder_when_a_primary_crashes_before_its_replica_has_the_lock()
{
    let watched = Watched::start().await;
    let [primary, replica] = &watched.servers[..] else { panic!("there are two") };
    let guarded = || client_builder().node(watched.url()).restart_guard(FOREVER);
    let [first, second] = [guarded(), guarded()].map(|it| it.build().expect("a client"));
    first.declare_fresh().await;
    eventually("the replica follows", async || replica.query::<u64>(&["DBSIZE"]) > 0).await;

    replica.command(&["CONFIG", "SET", "masterauth", "wrong"]);
    replica.command(&["CLIENT", "KILL", "TYPE", "master"]);
    let held = first.try_acquire("job", options()).await.expect("a free lock");
    primary.kill();
    watched.fail_over().await;

    let is_quarantined = async || {
        let error = second.try_acquire("job", options()).await.expect_err("it has a holder");
        matches!(error, Error::Quarantined { .. })
    };
    eventually("the new primary answers", is_quarantined).await;
    assert_granted(new_client([watched.url()]).acquire("job", options())).await;
    assert!(held.is_valid());
}

#[tokio::test]
async fn the_doctor_accepts_replicas_with_the_guard_and_a_primary_that_needs_them() {
    let watched = Watched::start().await;
    for (has_guard, min_replicas, is_warned) in
        [(true, "0", true), (false, "1", true), (true, "1", false)]
    {
        watched.servers[0].command(&["CONFIG", "SET", "min-replicas-to-write", min_replicas]);
        let builder = client_builder().node(watched.url());
        let builder = if has_guard { builder.restart_guard(FOREVER) } else { builder };
        let kinds = problems(&builder.build().expect("a client")).await;
        assert_eq!(kinds.contains(&"has_replicas"), is_warned, "{has_guard}, {min_replicas}");
    }
}

async fn problems(redlatch: &Redlatch) -> Vec<&'static str> {
    let report = redlatch.check_health(options()).await.expect("a report");
    report.diagnostics.iter().map(|it| it.problem.kind()).collect()
}

#[tokio::test]
async fn scripts_are_loaded_into_the_replicas_behind_sentinels_and_other_replicas_are_named() {
    let watched = Watched::start().await;
    let [primary, replica] = &watched.servers[..] else { panic!("there are two") };
    replica.command(&["SCRIPT", "FLUSH"]);
    let named = format!("its replica {}", replica.addr());

    for (url, left_out, is_loaded) in [(primary.url(), vec![named], 0), (watched.url(), vec![], 1)]
    {
        let results = new_client([url]).load_scripts_and_list_replicas().await;
        assert_eq!(results[0].1, Ok(left_out));
        assert_eq!(replica.query::<Vec<u8>>(&["SCRIPT", "EXISTS", ACQUIRE.sha1]), [is_loaded]);
    }
}

#[tokio::test]
async fn an_error_names_the_primary_that_is_down_or_the_login_of_the_sentinels() {
    let watched = Watched::start().await;
    watched.servers[0].kill();
    let without_login = watched.url().split('?').next().expect("a URL").to_owned();
    let down = format!("the primary {}: Connection refused", watched.servers[0].addr());

    for (url, expected) in [(watched.url(), &*down), (without_login, "sentinel_password")] {
        let error = no_quorum(new_client([url]).try_acquire("job", options()).await).to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test]
async fn a_sentinel_that_hangs_or_is_down_is_in_nobodys_way() {
    let watched = Watched::start().await;
    let hung = TcpListener::bind("127.0.0.1:0").expect("a port");
    let hung_addr = hung.local_addr().expect("its address");
    let down = Cluster::start(1);
    down[0].kill();
    let hosts = format!("{hung_addr},{},{}", down[0].addr(), watched.sentinels.hosts());
    let redlatch = new_client([sentinel_url(&hosts)]);
    acquire_and_check(&redlatch, "job").await.release().await.expect("a release");
    assert_eq!(format!("{redlatch:?}").matches(PASSWORD).count(), 0);
}

#[tokio::test]
async fn what_is_wrong_with_sentinels_is_told_without_passwords() {
    let watched = Watched::start().await;
    let wrong_name = watched.url().replace(Sentinels::MASTER, "nobody");
    let wrong_login = watched.url().replace(SENTINEL_PASSWORD, "s3cret");
    for (url, reason) in
        [(wrong_name, "knows no primary nobody"), (wrong_login, "sentinel 127.0.0.1")]
    {
        let redlatch = new_client([url]);
        let error = redlatch.try_acquire("job", options()).await.expect_err("no node");
        let text = format!("{error} {error:?}");
        assert!(text.contains(reason), "{text}");
        for secret in [PASSWORD, SENTINEL_PASSWORD, "s3cret"] {
            assert!(!text.contains(secret), "{text}");
        }
    }
}

#[test]
fn an_address_with_several_hosts_that_does_not_work_is_told_without_its_password() {
    let table = [
        "redis+sentinel://:s3cret@host",
        "redis+sentinel://:s3cret@/mymaster",
        "redis+sentinel://:s3cret@one,,two/mymaster",
        "redis+sentinel://:s3cret@host:port/mymaster",
        "redis+sentinel://:s3cret@host/mymaster/s3cret",
        "redis+sentinel://host/mymaster?sentinel_username=s3cret",
        "redis+sentinel://host/mymaster?s3cret=1",
        "redis+cluster://:s3cret@one:7000,two:port",
        "redis+cluster://:s3cret@",
        "redis+cluster://host?s3cret=1",
    ];
    for url in table {
        let error = client_builder().node(url).build().expect_err(url);
        assert!(
            matches!(&error, Error::Invalid(InvalidInput::Address { index: 0, .. })),
            "{url}: {error:?}"
        );
        let text = format!("{error} {error:?}");
        assert!(!text.contains("s3cret"), "{url}: {text}");
    }
}

// Redis Cluster.

async fn three_masters() -> Cluster {
    redis_cluster(0, |builder| builder, RedisServer::port).await
}

/// Returns the URL of a Redis Cluster, with the addresses of its three masters.
fn cluster_url(servers: &Cluster) -> String {
    let hosts: Vec<_> = servers.iter().take(3).map(|server| server.addr().to_string()).collect();
    format!("redis+cluster://{}", hosts.join(","))
}

#[tokio::test]
async fn a_redis_cluster_is_one_node() {
    let servers = three_masters().await;
    let redlatch = new_client([cluster_url(&servers)]);
    let plain = client_builder().node(cluster_url(&servers)).plain().build().expect("a client");
    // These names cover the slots of all three masters.
    for name in ["a", "b", "c", "d", "e", "f"] {
        let guard = acquire_and_check(&redlatch, name).await;
        assert!(guard.fence().is_some());
        guard.release().await.expect("a release");
        acquire_and_check(&plain, name).await.release().await.expect("a release");
    }
    let guard = redlatch.try_acquire(["{order:7}:stock", "{order:7}:invoice"], options()).await;
    let guard = guard.expect("free locks");
    guard.extend().await.expect("an extension");
    guard.release().await.expect("a release");
    let fences = |it: &RedisServer| it.query::<Vec<String>>(&["KEYS", "redlatch:fence:*"]);
    assert!(servers.iter().all(|it| !fences(it).is_empty()), "every server has fences");
}

#[tokio::test]
async fn the_doctor_reads_the_settings_of_each_server_of_a_cluster() {
    let servers = three_masters().await;
    servers.command(&["CONFIG", "SET", "appendonly", "yes"]);
    let redlatch = new_client([cluster_url(&servers)]);
    assert_eq!(problems(&redlatch).await, ["one_node"]);

    servers[1].command(&["CONFIG", "SET", "maxmemory", "1gb", "maxmemory-policy", "volatile-lru"]);
    servers[2].command(&["CONFIG", "SET", "appendfsync", "everysec"]);
    servers.command(&["ACL", "SETUSER", "default", "-hset"]);
    assert_eq!(problems(&redlatch).await, ["evicts", "evicts_jobs", "syncs_later", "one_node"]);
}

#[tokio::test]
async fn the_doctor_finds_any_one_server_of_a_cluster_that_rejects_locks() {
    let servers = three_masters().await;
    let redlatch = new_client([cluster_url(&servers)]);
    for server in &servers {
        server.command(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
        assert!(problems(&redlatch).await.contains(&"rejects_locks"), "{}", server.addr());
        server.command(&["CONFIG", "SET", "min-replicas-to-write", "0"]);
    }
    assert!(!problems(&redlatch).await.contains(&"rejects_locks"));
}

#[tokio::test]
async fn the_doctor_finds_a_cluster_that_is_listed_once_for_each_of_its_servers() {
    let servers = three_masters().await;
    let urls = servers.iter().map(|server| format!("redis+cluster://{}", server.addr()));
    let kinds = problems(&new_client(urls)).await;
    assert_eq!(kinds.iter().filter(|it| **it == "same_server").count(), 2, "{kinds:?}");
}

#[tokio::test]
async fn a_dead_primary_of_a_cluster_is_named_without_advice_to_use_a_cluster() {
    let servers = three_masters().await;
    servers.command(&["CONFIG", "SET", "cluster-node-timeout", "600000"]);
    // Find the server that owns the slot of "job".
    let dead = servers.iter().find(|it| it.try_query::<()>(&["EXISTS", "job"]).is_ok());
    let dead = dead.expect("an owner");
    dead.kill();
    let (redlatch, address) = (new_client([cluster_url(&servers)]), dead.addr());

    let error = no_quorum(redlatch.try_acquire("job", options()).await).to_string();
    assert!(error.contains(&format!("to {address}, which cannot be reached")), "{error}");
    assert!(!error.contains("redis+cluster"), "{error}");

    let report = redlatch.check_health(options()).await.expect("a report");
    let first = report.diagnostics[0].to_string();
    assert!(first.contains(&format!("no connection to its primary {address}")), "{first}");
    assert!(report.diagnostics[0].problem.hint().contains("check that the server runs"));
}

#[tokio::test]
async fn a_timeout_names_the_primary_of_a_cluster_that_has_gone_silent() {
    let servers = three_masters().await;
    servers.command(&["CONFIG", "SET", "cluster-node-timeout", "600000"]);
    let silent = servers.iter().find(|it| it.try_query::<()>(&["EXISTS", "job"]).is_ok());
    let silent = silent.expect("an owner");

    // Only timeouts reveal an unresponsive server. Both steps are retried, so a stall fails
    // neither.
    let redlatch = Redlatch::builder().node(cluster_url(&servers)).build().expect("a client");
    let lock = async || redlatch.try_acquire("job", Duration::from_secs(5)).await;
    eventually("it is connected", async || lock().await.is_ok()).await;

    silent.pause();
    let expected = format!("no answer in time: no connection to its primary {}", silent.addr());
    let is_named = async || lock().await.is_err_and(|it| it.to_string().contains(&expected));
    eventually("the error names the server", is_named).await;
}

/// `docs/permissions.md` adds this ACL permission for the servers of a Redis Cluster.
#[tokio::test]
async fn a_user_of_a_redis_cluster_needs_to_see_its_slots() {
    const RIGHTS: &str = "~job:* ~redlatch:fence:{job:*} ~redlatch:queue:{job:*} +evalsha +eval \
        +get +set +pttl +pexpire +del +time +zrem +zrange";
    let servers = three_masters().await;
    let url = cluster_url(&servers).replacen("://", &format!("://locker:{PASSWORD}@"), 1);
    let password = format!(">{PASSWORD}");
    let user = ["ACL", "SETUSER", "locker", "reset", "on", password.as_str()];
    let attempt = async |right: &str| {
        for server in &servers {
            let rights: Vec<_> = RIGHTS.split(' ').chain([right]).collect();
            server.command(&[&user, rights.as_slice()].concat());
        }
        let redlatch = new_client([&url]);
        let guard = redlatch.try_acquire("job:1", options()).await?;
        guard.extend().await.expect("an extension");
        guard.release().await.expect("a release");
        Ok::<_, Error>(())
    };
    attempt("+cluster|slots").await.expect("these rights are enough");
    let error = no_quorum(attempt("+ping").await);
    assert!(!error.to_string().contains(PASSWORD), "{error}");
}

fn id(server: &RedisServer) -> String {
    server.query(&["CLUSTER", "MYID"])
}

/// Starts to migrate the slot of `job`. Returns the old server, the new server, and the slot.
fn begin_to_move(servers: &Cluster) -> (&RedisServer, &RedisServer, String) {
    let slot: u16 = servers[0].query(&["CLUSTER", "KEYSLOT", "job"]);
    let home = usize::from(slot / 5461).min(2);
    let (from, to, slot) = (&servers[home], &servers[(home + 1) % 3], slot.to_string());
    to.command(&["CLUSTER", "SETSLOT", &slot, "IMPORTING", &id(from)]);
    from.command(&["CLUSTER", "SETSLOT", &slot, "MIGRATING", &id(to)]);
    (from, to, slot)
}

/// The old server replies `ASK` while the slot migrates, and `MOVED` afterwards.
#[tokio::test]
async fn a_lock_follows_its_slot_to_another_server() {
    let servers = three_masters().await;
    let redlatch = new_client([cluster_url(&servers)]);
    let guard = acquire_and_check(&redlatch, "job").await;
    let (from, to, slot) = begin_to_move(&servers);
    for key in from.query::<Vec<String>>(&["CLUSTER", "GETKEYSINSLOT", &slot, "10"]) {
        from.command(&["MIGRATE", "127.0.0.1", &to.port().to_string(), &key, "0", "5000"]);
    }
    guard.extend().await.expect("an extension on the way");
    for server in [to, from] {
        server.command(&["CLUSTER", "SETSLOT", &slot, "NODE", &id(to)]);
    }
    contended(redlatch.try_acquire("job", options()).await);
    let first = guard.fence();
    guard.release().await.expect("a release");
    // R15: the new server has the fence too.
    let guard = redlatch.try_acquire("job", options()).await.expect("a free lock");
    assert!(guard.fence() > first);
}

/// While a slot moves, Redis rejects a command with several keys unless they all exist.
#[tokio::test]
async fn a_lock_is_released_while_its_slot_is_being_moved() {
    let servers = three_masters().await;
    let redlatch = new_client([cluster_url(&servers)]);
    let guard = acquire_and_check(&redlatch, "job").await;
    let (from, _, slot) = begin_to_move(&servers);
    guard.release().await.expect("a release");
    let keys = from.query::<Vec<String>>(&["CLUSTER", "GETKEYSINSLOT", &slot, "10"]);
    assert_eq!(keys, ["redlatch:fence:{job}"]);
}

#[tokio::test]
async fn a_server_in_the_address_of_a_redis_cluster_may_hang() {
    let servers = three_masters().await;
    let hung = TcpListener::bind("127.0.0.1:0").expect("a port");
    let first = format!("://{},", hung.local_addr().expect("its address"));
    let url = cluster_url(&servers).replacen("://", &first, 1);
    let redlatch = client_builder().connect_timeout(FOREVER).node(url).build().expect("a client");
    acquire_and_check(&redlatch, "job").await.release().await.expect("a release");
}

/// A Redis Cluster in which the first master, which has the slot of `job`, has a replica.
struct Replicated {
    servers: Cluster,
}

impl Replicated {
    async fn start() -> Self {
        // Starts replication immediately instead of waiting for more replicas.
        let configure =
            |builder: RedisServerBuilder| builder.args(&["--repl-diskless-sync-delay", "0"]);
        let this = Self { servers: redis_cluster(1, configure, RedisServer::port).await };
        let synced = async || {
            let info: String = this.master().query(&["INFO", "replication"]);
            info.contains("state=online")
        };
        eventually("the replica follows", synced).await;
        this
    }

    fn master(&self) -> &RedisServer {
        &self.servers[0]
    }

    fn replica(&self) -> &RedisServer {
        &self.servers[3]
    }

    /// Waits until all running servers know that the replica has been promoted.
    async fn replica_leads(&self) {
        let id: String = self.replica().query(&["CLUSTER", "MYID"]);
        let sees_it_lead = |server: &RedisServer| {
            let nodes: String = server.query(&["CLUSTER", "NODES"]);
            let replica = nodes.lines().find(|line| line.starts_with(&id));
            replica.is_some_and(|line| line.contains("master"))
        };
        let running = || self.servers.iter().filter(|server| server.is_running());
        eventually("the replica leads", async || running().all(sees_it_lead)).await;
    }
}

#[tokio::test]
async fn a_lock_outlives_a_failover_in_a_cluster_that_was_in_no_hurry() {
    let cluster = Replicated::start().await;
    let redlatch = new_client([cluster_url(&cluster.servers)]);
    let guard = acquire_and_check(&redlatch, "job").await;
    // The master waits until the replica has everything.
    let begun = async || cluster.replica().try_query::<()>(&["CLUSTER", "FAILOVER"]).is_ok();
    eventually("the failover begins", begun).await;
    cluster.replica_leads().await;
    // The new master may briefly report the cluster as down, which fails an extension.
    eventually("the new master extends it", async || guard.extend().await.is_ok()).await;
    contended(redlatch.try_acquire("job", options()).await);
    let first = guard.fence();
    guard.release().await.expect("a release");
    assert_eq!(cluster.replica().owner_of("job"), Owner::Nobody);
    // R15: the new server has the fence too.
    let guard = redlatch.try_acquire("job", options()).await.expect("a free lock");
    assert!(guard.fence() > first);
}

/// `docs/failover.md` warns of this: after such a failover, a second client gets the lock. Its
/// fence comes from a clock and is still larger, so a resource that checks fences stays safe.
#[tokio::test]
async fn a_replica_that_lagged_forgets_a_lock_and_grants_a_larger_fence() {
    let cluster = Replicated::start().await;
    let redlatch = new_client([cluster_url(&cluster.servers)]);
    cluster.replica().pause();
    // Disconnects the replica, so that later writes do not reach its socket buffer.
    cluster.master().command(&["CLIENT", "KILL", "TYPE", "REPLICA"]);
    let first = acquire_and_check(&redlatch, "job").await;
    cluster.master().kill();
    cluster.replica().resume();
    let forced = async || cluster.replica().try_query::<()>(&["CLUSTER", "FAILOVER", "TAKEOVER"]);
    eventually("the replica takes over", async || forced().await.is_ok()).await;
    cluster.replica_leads().await;
    let granted = async || {
        let Ok(second) = redlatch.try_acquire("job", options()).await else { return false };
        assert!(first.is_valid() && second.is_valid(), "two holders");
        assert!(second.fence() > first.fence());
        true
    };
    eventually("somebody else is granted the lock", granted).await;
}

#[test]
fn a_redis_cluster_has_no_restart_guard() {
    let cluster = client_builder().node("redis+cluster://host").restart_guard(FOREVER).build();
    assert!(matches!(cluster, Err(Error::Invalid(InvalidInput::Options(_)))), "{cluster:?}");
}

// Credentials that change.

#[tokio::test]
async fn a_password_that_changes_is_asked_for_at_each_connection() {
    let server = RedisServer::start();
    server.command(&["ACL", "SETUSER", "locker", "reset", "on", ">first", "~*", "+@all"]);
    let password = Arc::new(Mutex::new("first"));
    let given = password.clone();
    let provider = move |node: &str| {
        assert!(node.starts_with("127.0.0.1:"), "{node}");
        let password = *given.lock().expect("no panic");
        std::future::ready(Ok::<_, String>(Credentials::new("locker", password)))
    };
    let redlatch =
        client_builder().node(server.url()).credentials(provider).build().expect("a client");
    let guard = acquire_and_check(&redlatch, "job").await;
    let kill = || server.command(&["CLIENT", "KILL", "USER", "locker"]);

    // The password changes only on the server: authentication fails, and the error hides the
    // password.
    server.command(&["ACL", "SETUSER", "locker", "resetpass", ">second"]);
    kill();
    let error = redlatch.try_acquire("other", options()).await.expect_err("a wrong password");
    let text = format!("{error} {error:?}");
    assert!(text.contains("127.0.0.1") && !text.contains("first"), "{text}");

    *password.lock().expect("no panic") = "second";
    let let_in = async || redlatch.try_acquire("other", options()).await.is_ok();
    eventually("the new password is used", let_in).await;
    guard.release().await.expect("a release");
    assert!(!format!("{:?}", Credentials::new("locker", "second")).contains("second"));
}

#[tokio::test]
async fn a_password_that_is_rotated_during_the_login_denies_no_call() {
    let server = RedisServer::builder().password(PASSWORD).start();
    let is_first = AtomicBool::new(true);
    let provider = move |_: &str| {
        let password = if is_first.swap(false, SeqCst) { "former" } else { PASSWORD };
        std::future::ready(Ok::<_, String>(Credentials::password(password)))
    };
    let builder = client_builder().node(format!("redis://{}", server.addr()));
    let redlatch = builder.credentials(provider).build().expect("a client");
    assert_granted(redlatch.try_acquire("job", options())).await;
}

/// redis-rs reconnects to each server with the old password. Only some interleavings expose the
/// resulting rejection to a call.
#[tokio::test]
async fn a_password_that_is_rotated_on_a_cluster_denies_no_call() {
    let servers = three_masters().await;
    servers.command(&["ACL", "SETUSER", "locker", "on", ">0", "~*", "+@all"]);
    let password = Arc::new(Mutex::new(0));
    let given = password.clone();
    let provider = move |_: &str| {
        let password = given.lock().expect("no panic").to_string();
        std::future::ready(Ok::<_, String>(Credentials::new("locker", password)))
    };
    let builder = client_builder().node(cluster_url(&servers));
    let redlatch = builder.credentials(provider).build().expect("a client");

    for round in 1..=30 {
        servers.command(&["ACL", "SETUSER", "locker", &format!(">{round}")]);
        *password.lock().expect("no panic") = round;
        servers.command(&["ACL", "SETUSER", "locker", &format!("<{}", round - 1)]);
        servers[round % 3].command(&["CLIENT", "KILL", "USER", "locker"]);
        assert_granted(redlatch.acquire(format!("job:{round}"), options())).await;
    }
}

#[tokio::test]
async fn a_provider_that_fails_or_panics_is_asked_again() {
    let server = RedisServer::builder().password(PASSWORD).start();
    let (is_first, is_sealed) = (AtomicBool::new(true), Arc::new(AtomicBool::new(true)));
    let vault = Arc::clone(&is_sealed);
    let provider = move |_: &str| {
        let (is_first, is_sealed) = (is_first.swap(false, SeqCst), vault.load(SeqCst));
        async move {
            assert!(!is_first, "the first time it panics");
            if is_sealed { Err("the vault is sealed") } else { Ok(Credentials::password(PASSWORD)) }
        }
    };
    let url = format!("redis://{}", server.addr());
    let redlatch = client_builder().node(url).credentials(provider).build().expect("a client");
    let acquire = async || redlatch.try_acquire("job", options()).await;
    eventually("the error is that of the provider", async || {
        let text = acquire().await.expect_err("no credentials").to_string();
        assert!(!text.contains(PASSWORD), "{text}");
        text.contains("no credentials: the vault is sealed")
    })
    .await;
    is_sealed.store(false, SeqCst);
    eventually("it is let in at last", async || acquire().await.is_ok()).await;
}

// DNS names that change.

/// Resolves every name to these addresses.
struct Names(Arc<Mutex<Vec<SocketAddr>>>);

impl redis::io::AsyncDNSResolver for Names {
    fn resolve<'a, 'b: 'a>(
        &'a self,
        host: &'b str,
        _port: u16,
    ) -> redis::RedisFuture<'a, Box<dyn Iterator<Item = SocketAddr> + Send + 'a>> {
        assert!(host.starts_with("node."), "{host}");
        let addresses = self.0.lock().expect("no panic").clone();
        Box::pin(async move {
            Ok(Box::new(addresses.into_iter()) as Box<dyn Iterator<Item = _> + Send>)
        })
    }
}

/// Returns a client that has used a node by its DNS name, and the addresses of that name.
async fn named(server: &RedisServer) -> (Redlatch, Arc<Mutex<Vec<SocketAddr>>>) {
    let addresses = Arc::new(Mutex::new(vec![server.addr()]));
    let names = Names(addresses.clone());
    let node = client_builder().node("redis://node.example").dns_resolver(names);
    let redlatch = node.build().expect("a client");
    acquire_and_check(&redlatch, "job").await.release().await.expect("a release");
    (redlatch, addresses)
}

#[tokio::test]
async fn a_name_is_resolved_at_each_connection() {
    let servers = Cluster::start(2);
    let (redlatch, addresses) = named(&servers[0]).await;

    // The old address stays in the list, and the client uses the address that responds.
    *addresses.lock().expect("no panic") = vec![servers[0].addr(), servers[1].addr()];
    servers[0].kill();
    let moved = async || redlatch.try_acquire("job", options()).await.is_ok();
    eventually("the name leads to the other server", moved).await;
    let fences: Vec<String> = servers[1].query(&["KEYS", "redlatch:fence:*"]);
    assert_eq!(fences, ["redlatch:fence:{job}"]);
}

/// A failover of MemoryDB loses no data, but `INFO` does not say so.
#[tokio::test]
async fn memorydb_is_recognized_by_its_name() {
    let server = RedisServer::start();
    for (name, is_memory_db) in
        [("node.memorydb.eu-west-1.amazonaws.com", true), ("node.example", false)]
    {
        let names = Names(Arc::new(Mutex::new(vec![server.addr()])));
        let node = client_builder().node(format!("redis://{name}")).dns_resolver(names);
        let report = node.build().expect("a client").check_health(options()).await;
        let diagnostics = report.expect("options that fit").diagnostics;
        let forgets = diagnostics.iter().any(|it| it.problem.kind() == "not_persistent");
        assert_eq!(forgets, !is_memory_db, "{diagnostics:?}");
    }
}

/// Simulates a DNS failover in which the old server becomes a replica of the new one.
#[tokio::test]
async fn a_node_that_has_become_a_replica_is_looked_for_anew() {
    let servers = Cluster::start(2);
    let (redlatch, addresses) = named(&servers[0]).await;
    *addresses.lock().expect("no panic") = vec![servers[1].addr()];
    // `REPLICAOF` closes no connection.
    servers[0].command(&["REPLICAOF", "127.0.0.1", &servers[1].port().to_string()]);
    let moved = async || redlatch.try_acquire("job", options()).await.is_ok();
    eventually("the name leads to the other server", moved).await;
}

#[tokio::test]
async fn a_connector_is_called_for_each_connection() {
    let server = RedisServer::start();
    let calls = Arc::new(Mutex::new(0));
    let (counted, url) = (calls.clone(), server.url());
    let connect = move || {
        *counted.lock().expect("no panic") += 1;
        connect(url.clone())
    };
    let redlatch = client_builder().connector("mine", connect).build().expect("a client");
    acquire_and_check(&redlatch, "job").await.release().await.expect("a release");
    assert_eq!(*calls.lock().expect("no panic"), 1);
    server.restart();
    let again = async || redlatch.try_acquire("job", options()).await.is_ok();
    eventually("a new connection works", again).await;
    assert_eq!(*calls.lock().expect("no panic"), 2);
}
