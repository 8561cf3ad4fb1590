//! Both dialects on every kind of server: the system's `redis-server` (such as Redis 7.0), a Redis
//! that has `DELEX`, and a Valkey that has `DELIFEQ`.

use std::path::Path;

use redlatch::{Error, InvalidInput, LockState, Loss, Outcome, Redlatch};
use redlatch_tests::{Cluster, Owner, RedisServer, RedisServerBuilder, eventually};

use crate::support::{
    FOREVER, as_locker, builder, calls_of, client, contended, grant, options, turn_of, wait,
};

/// A kind of server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// The system's `redis-server`. Debian's is 7.0.
    Usual,
    Redis,
    Valkey,
}

const ALL: [Kind; 3] = [Kind::Usual, Kind::Redis, Kind::Valkey];

impl Kind {
    fn configure(self, builder: RedisServerBuilder) -> RedisServerBuilder {
        let name = match self {
            Self::Usual => return builder,
            Self::Redis => "redis",
            Self::Valkey => "valkey",
        };
        let path = format!("target/servers/{name}/{name}-server");
        let program = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(&path);
        assert!(
            program.exists(),
            "{path} is missing; run `just setup`, which makes it or says how"
        );
        builder.program(program)
    }

    fn cluster(self) -> Cluster {
        Cluster::start_with(3, |_, builder| self.configure(builder))
    }

    fn server(self) -> RedisServer {
        self.configure(RedisServer::builder()).start()
    }

    /// Returns the server's own compare-and-delete command, if it has one.
    fn delete(self) -> Option<&'static str> {
        match self {
            Self::Usual => None,
            Self::Redis => Some("delex"),
            Self::Valkey => Some("delifeq"),
        }
    }
}

/// Returns the kinds that compare and delete without a script, with their commands.
fn newer() -> impl Iterator<Item = (Kind, &'static str)> {
    ALL.into_iter().filter_map(|kind| Some((kind, kind.delete()?)))
}

fn plain(cluster: &Cluster) -> Redlatch {
    builder(cluster).plain().build().expect("a client")
}

fn scripts_run(cluster: &Cluster) -> u64 {
    cluster.iter().map(|node| calls_of(node, "eval") + calls_of(node, "evalsha")).sum()
}

/// Checks the behaviour that all dialects share on all servers.
async fn exercise(cluster: &Cluster, redlatch: &Redlatch, rival: &Redlatch) {
    let guard = cluster.granted(redlatch.acquire("job", options())).await;
    let token = cluster.token("job").await;
    contended(rival.try_acquire("job", options()).await);
    let inspection = rival.inspect("job").await.expect("a name");
    assert!(matches!(inspection.state, LockState::Held { remaining: Some(_) }), "{inspection:?}");
    assert_eq!(inspection.nodes.len(), 3);
    assert!(inspection.nodes.iter().all(|node| node.state.is_ok()), "{inspection:?}");

    // R10: an extension prolongs only our own keys.
    cluster.command(&["PEXPIRE", "job", "60000"]);
    guard.extend().await.expect("an extension");
    cluster.all("it is extended", |node| node.pttl_ms("job") > Some(60_000)).await;
    assert_eq!(cluster.token("job").await, token);
    cluster[0].command(&["DEL", "job"]);
    cluster[1].command(&["SET", "job", "somebody", "PX", "60000"]);
    assert_eq!(guard.extend().await.expect_err("lost").loss(), Some(Loss::Rejected));
    assert_eq!(cluster[0].owner_of("job"), Owner::Nobody);
    assert_eq!(cluster[1].owner_of("job"), Owner::Token("somebody".to_owned()));
    assert!(cluster[1].pttl_ms("job") <= Some(60_000));

    // R12: a release deletes only our own remaining keys.
    assert_eq!(guard.release().await.expect_err("lost").loss(), Some(Loss::Rejected));
    let gone = || cluster[2].owner_of("job") == Owner::Nobody;
    eventually("the last key of ours is gone", async || gone()).await;
    assert_eq!(cluster[1].owner_of("job"), Owner::Token("somebody".to_owned()));
    cluster[1].command(&["DEL", "job"]);

    // A lease that is handed over, and work under a lock.
    let guard = redlatch.acquire("job", options()).await.expect("a free lock");
    let parts = guard.into_parts().expect("a lease");
    let guard = redlatch.adopt(&parts, &options()).expect("a lease");
    guard.extend().await.expect("an extension");
    drop(guard);
    let output = redlatch.using("job", options(), async |lease| lease.is_valid()).await;
    assert_eq!(output, Ok(true));
    cluster.freed("job").await;
    assert_eq!(redlatch.inspect("job").await.expect("a name").state, LockState::Free);
}

// Scripts.

#[tokio::test]
#[ignore = "needs Redis 8 and Valkey"]
async fn the_scripts_work_on_every_kind_of_server() {
    for kind in ALL {
        let cluster = kind.cluster();
        let [redlatch, rival] = [(); 2].map(|()| client(&cluster));
        exercise(&cluster, &redlatch, &rival).await;

        // R15, and several resources.
        let mut last = None;
        for resources in [vec!["{a}1", "{a}2"], vec!["{a}2"], vec!["{a}2", "{a}1"]] {
            let guard = redlatch.acquire(resources, options()).await.expect("free locks");
            assert!(guard.fence() > last, "{kind:?}");
            last = guard.fence();
            guard.release().await.expect("a release");
        }
    }
}

/// R16.
#[tokio::test]
#[ignore = "needs Redis 8 and Valkey"]
async fn the_restart_guard_works_on_every_kind_of_server() {
    for kind in ALL {
        let cluster = kind.cluster();
        let redlatch = builder(&cluster).restart_guard(FOREVER).build().expect("a client");
        assert_eq!(redlatch.declare_fresh().await.len(), 3, "{kind:?}");
        let guard = cluster.granted(redlatch.acquire("job", options())).await;
        for node in cluster.iter().take(2) {
            node.restart();
        }
        let error = redlatch.try_acquire("other", options()).await.expect_err("they forgot");
        assert!(matches!(error, Error::Quarantined { .. }), "{kind:?} {error:?}");
        drop(guard);
    }
}

// Plain.

/// For servers and proxies that forbid scripts.
#[tokio::test]
#[ignore = "needs Redis 8 and Valkey"]
async fn on_newer_servers_the_plain_dialect_runs_no_script() {
    for (kind, delete) in newer() {
        let cluster = kind.cluster();
        exercise(&cluster, &plain(&cluster), &plain(&cluster)).await;
        assert_eq!(scripts_run(&cluster), 0, "{kind:?}");
        for node in &cluster {
            assert!(calls_of(node, delete) > 0, "{kind:?}");
            assert!(calls_of(node, "set") > 0, "{kind:?}");
        }
    }
}

/// Redis below 8.4 and Valkey below 9.0 have no other way to compare and act atomically.
#[tokio::test]
async fn on_the_usual_server_the_plain_dialect_compares_by_scripts() {
    let cluster = Kind::Usual.cluster();
    cluster.command(&["SCRIPT", "FLUSH"]);
    let version = cluster[0].query::<String>(&["INFO", "server"]);
    let redlatch = builder(&cluster).plain().accept_other_nodes().build().expect("a client");
    let guard = cluster.granted(redlatch.acquire("job", options())).await;
    assert_eq!(scripts_run(&cluster), 6, "each connection tries EVALSHA and EVAL once");
    // One `SET` for the lock, and one for the client's name.
    cluster.all("it got two SETs", |node| calls_of(node, "set") == 2).await;
    guard.extend().await.expect("an extension");
    guard.release().await.expect("a release");
    if version.contains("redis_version:7.") {
        assert!(scripts_run(&cluster) > 0);
    }
}

/// Returns a user's ACL permissions on servers that compare without a script, as
/// `docs/permissions.md` lists them for the plain dialect.
fn rights(delete: &'static str) -> [String; 5] {
    let rights = ["~job:*", "+set", &format!("+{delete}"), "+info", "+pttl"];
    rights.map(str::to_owned)
}

/// Acquires, inspects, extends and releases a lock as the user `locker`.
async fn round_trip(server: &RedisServer) -> Result<(), String> {
    let redlatch = as_locker(server).plain().build().expect("a client");
    let guard = redlatch.try_acquire("job:1", options()).await.map_err(|e| e.to_string())?;
    let inspection = redlatch.inspect("job:1").await.map_err(|e| e.to_string())?;
    if !matches!(inspection.state, LockState::Held { .. }) {
        return Err(format!("{inspection:?}"));
    }
    guard.extend().await.map_err(|e| e.to_string())?;
    guard.release().await.map_err(|e| e.to_string())
}

#[tokio::test]
#[ignore = "needs Redis 8 and Valkey"]
async fn on_newer_servers_a_user_needs_these_rights_and_none_to_run_scripts() {
    for (kind, delete) in newer() {
        let server = kind.server();
        let rights = rights(delete);
        grant(&server, &rights);
        round_trip(&server).await.unwrap_or_else(|error| panic!("{kind:?}: {error}"));
        assert_eq!(server.owner_of("job:1"), Owner::Nobody);
        for left_out in &rights {
            server.command(&["FLUSHALL"]);
            let others: Vec<_> =
                rights.iter().filter(|right| *right != left_out).cloned().collect();
            grant(&server, &others);
            let result = round_trip(&server).await;
            assert!(result.is_err(), "{kind:?}: {left_out} is not needed");
        }
    }
}

/// Valkey may pretend to be a Redis that has none of these commands.
#[tokio::test]
#[ignore = "needs Redis 8 and Valkey"]
async fn a_valkey_in_disguise_is_recognised() {
    let disguise = ["--extended-redis-compatibility", "yes"];
    let cluster =
        Cluster::start_with(3, |_, builder| Kind::Valkey.configure(builder).args(&disguise));
    exercise(&cluster, &plain(&cluster), &plain(&cluster)).await;
    assert_eq!(scripts_run(&cluster), 0);
}

#[tokio::test]
#[ignore = "needs Redis 8 and Valkey"]
async fn a_database_that_valkey_denies_is_a_denial_and_has_nothing_to_do_with_scripts() {
    let server = Kind::Valkey.server();
    let rules = ["ACL", "SETUSER", "me", "on", ">secret", "~*", "+@all", "db=1"];
    // Valkey 9.0 has no permissions for databases.
    if server.try_query::<()>(&rules).is_err() {
        return;
    }

    for database in [0, 2] {
        let redlatch =
            redlatch_tests::new_client([format!("redis://me:secret@{}/{database}", server.addr())]);
        let error = redlatch.try_acquire("job", options()).await.expect_err("a denial");
        assert!(error.is_denied() && error.to_string().contains("db=N"), "{error}");

        let report = redlatch.check_health(options()).await.expect("valid options");
        let hints: String = report.diagnostics.iter().map(|it| it.problem.hint()).collect();
        assert!(hints.contains("db=N") && !hints.contains("script"), "{hints}");
    }
}

/// The client chooses the commands for each node separately.
#[tokio::test]
#[ignore = "needs Redis 8 and Valkey"]
async fn one_lock_spans_servers_of_all_kinds() {
    let cluster = Cluster::start_with(3, |index, builder| ALL[index].configure(builder));
    exercise(&cluster, &plain(&cluster), &plain(&cluster)).await;
    for (node, kind) in cluster.iter().zip(ALL) {
        match kind.delete() {
            Some(delete) => {
                assert!(calls_of(node, delete) > 0, "{kind:?}");
                assert_eq!(calls_of(node, "evalsha") + calls_of(node, "eval"), 0, "{kind:?}");
            }
            None => assert!(calls_of(node, "set") > 0, "{kind:?}"),
        }
    }
    let scripts = client(&cluster);
    exercise(&cluster, &scripts, &plain(&cluster)).await;
}

/// R3.
#[tokio::test]
async fn the_dialects_exclude_each_other() {
    let cluster = Kind::Usual.cluster();
    let scripts = client(&cluster);
    exercise(&cluster, &plain(&cluster), &plain(&cluster)).await;
    exercise(&cluster, &scripts, &plain(&cluster)).await;
    exercise(&cluster, &plain(&cluster), &scripts).await;
}

#[tokio::test]
async fn the_plain_dialect_has_no_fence_and_locks_one_resource_at_a_time() {
    let cluster = Kind::Usual.cluster();
    let redlatch = plain(&cluster);
    let guard = cluster.granted(redlatch.acquire("open}brace", options())).await;
    assert_eq!(guard.fence(), None);
    for node in &cluster {
        assert_eq!(node.query::<Vec<String>>(&["KEYS", "redlatch:fence:*"]), Vec::<String>::new());
    }
    guard.release().await.expect("a release");
    let error = redlatch.acquire(["{a}1", "{a}2"], options()).await.expect_err("two");
    assert!(matches!(&error, Error::Invalid(InvalidInput::Resources(_))), "{error:?}");
    assert!(error.to_string().contains("locks one resource at a time"), "{error}");
}

/// R13: `SET NX` does not report the key's ttl, but the client can still wait.
#[tokio::test]
#[ignore = "needs Redis 8 and Valkey"]
async fn the_plain_dialect_waits_for_a_lock() {
    for kind in ALL {
        let cluster = kind.cluster();
        let redlatch = plain(&cluster);
        let guard = redlatch.acquire("job", options()).await.expect("a free lock");
        let error = redlatch.try_acquire("job", options()).await.expect_err("it is taken");
        let Error::Contended { retry_after, .. } = error else { panic!("{error:?}") };
        assert_eq!(retry_after, None);
        let waiter = wait(&redlatch, "job", options());
        let asked: u64 = cluster.iter().map(|node| calls_of(node, "set")).sum();
        let asks = || cluster.iter().map(|node| calls_of(node, "set")).sum::<u64>() > asked;
        eventually("the waiter asks", async || asks()).await;
        guard.release().await.expect("a release");
        drop(turn_of(waiter).await);
    }
}

/// The client refuses to adopt a lease that it could never extend or release.
#[tokio::test]
async fn the_plain_dialect_adopts_no_lease_that_it_cannot_extend() {
    let cluster = Kind::Usual.cluster();
    let scripts = client(&cluster);
    let fenced = scripts.acquire("job", options()).await.expect("a free lock");
    let fenced = fenced.into_parts().expect("a lease");
    let unfenced = options().without_fence();
    let two = scripts.acquire(["{a}1", "{a}2"], unfenced).await.expect("free locks");
    let two = two.into_parts().expect("a lease");
    for parts in [fenced, two] {
        let adopted = plain(&cluster).adopt(&parts, &options());
        assert!(matches!(adopted, Err(Error::Invalid(_))), "{adopted:?}");
        scripts.release(&parts).await.expect("it is still there");
    }
}

#[tokio::test]
#[ignore = "needs Redis 8 and Valkey"]
async fn the_least_rights_of_the_plain_dialect_suffice_for_once_and_revoke() {
    for (kind, delete) in newer() {
        let server = kind.server();
        grant(&server, &["~job*", "+set", &format!("+{delete}"), "+info", "+pttl"]);
        let redlatch = as_locker(&server).plain().build().expect("a client");
        let once = || redlatch.run_once("job", 1, options(), async |_| Ok::<_, Error>(()));
        assert_eq!(once().await, Ok(Outcome::Ran(())), "{kind:?}");
        assert_eq!(once().await, Ok(Outcome::DoneElsewhere), "{kind:?}");
        assert_eq!(redlatch.revoke_now("job@1").await, Ok(true), "{kind:?}");
        server.command(&["HSET", "job:record", "name", "Ann"]);
        server.command(&["EXPIRE", "job:record", "600"]);
        let refusal = redlatch.revoke_foreign("job:record", false).await;
        assert!(matches!(refusal, Err(Error::NotALock { .. })), "{kind:?}: {refusal:?}");
    }
}
