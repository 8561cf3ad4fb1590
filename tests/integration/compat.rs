//! Tests the native driver on every installed server, and prints a table.
//!
//! That covers the servers that the other tests need, and any that `just compat` has installed.

use std::collections::{BTreeSet, HashMap};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use redlatch::{Builder, Error, LockState, Options, Problem, Redlatch, Severity};
use redlatch_tests::{
    Cluster, Owner, PATIENCE, RedisServer, client_builder, eventually, new_client,
};

/// Longer than any test runs.
const FOREVER: Duration = Duration::from_secs(600);

fn options() -> Options {
    Options::new(FOREVER).node_timeout(PATIENCE).wait(6 * PATIENCE)
}

/// Returns the server programs below `target/servers`, and the system's `redis-server`.
fn programs() -> Vec<PathBuf> {
    let servers = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/servers");
    let mut folders = vec![servers.clone()];
    let entries = fs::read_dir(&servers).expect("target/servers; run `just setup`, which makes it");
    folders.extend(entries.map(|entry| entry.expect("an entry").path()));
    let mut programs = vec![PathBuf::from("redis-server")];
    for folder in folders {
        for name in ["redis", "valkey"] {
            let program = folder.join(name).join(format!("{name}-server"));
            programs.extend(program.exists().then_some(program));
        }
    }
    programs
}

struct Servers {
    cluster: Cluster,
}

impl Servers {
    fn start(program: &Path) -> Self {
        Self {
            cluster: Cluster::start_with(3, |_, builder| {
                builder.program(program).without_scripts()
            }),
        }
    }

    fn client(&self, configure: impl Fn(Builder) -> Builder) -> Redlatch {
        let builder = self.cluster.urls().iter().fold(client_builder(), Builder::node);
        configure(builder).build().expect("a client")
    }

    fn info(&self, section: &str) -> String {
        self.cluster[0].query(&["INFO", section])
    }

    fn name(&self) -> String {
        let info = self.info("server");
        let field = |name: &str| info.lines().find_map(|line| line.strip_prefix(name));
        if let Some(version) = field("kvrocks_version:") {
            return format!("Kvrocks {version}");
        }
        match (field("valkey_version:"), field("redis_version:")) {
            (Some(version), _) => format!("Valkey {version}"),
            (None, Some(version)) => format!("Redis {version}"),
            (None, None) => panic!("a server without a version: {info}"),
        }
    }

    /// Acquires a lock, checks that a second acquire is rejected, then extends and releases it.
    async fn round_trip(&self, redlatch: &Redlatch) -> Result<(), String> {
        let guard = redlatch.try_acquire("job", options()).await.map_err(|e| e.to_string())?;
        let refused = redlatch.try_acquire("job", options()).await;
        if !matches!(refused, Err(Error::Contended { .. })) {
            return Err(format!("a second holder: {refused:?}"));
        }
        self.cluster.command(&["PEXPIRE", "job", "60000"]);
        guard.extend().await.map_err(|e| e.to_string())?;
        guard.release().await.map_err(|e| e.to_string())?;
        self.cluster.freed("job").await;
        Ok(())
    }

    async fn fenced(&self) -> Result<String, String> {
        let redlatch = self.client(|builder| builder);
        self.round_trip(&redlatch).await?;
        let mut last = None;
        for resources in [["{a}1", "{a}2"], ["{a}2", "{a}1"]] {
            let guard = redlatch.try_acquire(resources, options()).await;
            let guard = guard.map_err(|error| error.to_string())?;
            if guard.fence() <= last {
                return Err("a fence did not rise".to_owned());
            }
            last = guard.fence();
            guard.release().await.map_err(|error| error.to_string())?;
        }
        Ok("yes".to_owned())
    }

    async fn plain(&self) -> Result<String, String> {
        self.round_trip(&self.client(Builder::plain)).await?;
        Ok("yes".to_owned())
    }

    /// Locks in the plain dialect, and returns how it compared the token: a command, or "scripts".
    async fn compares_by(&self) -> Result<String, String> {
        self.cluster.command(&["CONFIG", "RESETSTAT"]);
        self.round_trip(&self.client(Builder::plain)).await?;
        let stats = self.info("commandstats");
        let ways = ["delex", "delifeq", "evalsha"];
        let used = ways.into_iter().find(|way| stats.contains(&format!("cmdstat_{way}:")));
        let used = used.ok_or("nothing has compared")?;
        Ok(if used == "evalsha" { "scripts".to_owned() } else { used.to_uppercase() })
    }

    /// R16.
    async fn guard(&self) -> Result<String, String> {
        let redlatch = self.client(|builder| builder.restart_guard(FOREVER));
        if redlatch.declare_fresh().await.len() != 3 {
            return Err("new nodes are not fresh".to_owned());
        }
        self.round_trip(&redlatch).await?;
        for node in self.cluster.iter().take(2) {
            node.restart();
        }
        match redlatch.try_acquire("other", options()).await {
            Err(Error::Quarantined { .. }) => Ok("yes".to_owned()),
            other => Err(format!("restarted nodes vote: {other:?}")),
        }
    }

    /// Checks that a server without a `run_id` gets a warning about that, and no other warning.
    async fn no_guard(&self) -> Result<String, String> {
        let mut problems = problems(&self.client(|builder| builder.restart_guard(FOREVER))).await;
        problems.retain(|problem| problem.severity() == Severity::Warning);
        let is_right = problems.iter().map(Problem::kind).eq(["no_restart_guard"; 3]);
        if is_right { Ok("no".to_owned()) } else { Err(format!("{problems:?}")) }
    }

    /// R18: the waiter polls only once an hour, unless it is notified.
    async fn called(&self) -> Result<String, String> {
        const HOUR: Duration = Duration::from_secs(3600);
        let redlatch = self.client(|builder| builder);
        let guard = redlatch.try_acquire("awaited", options()).await.map_err(|e| e.to_string())?;
        let waiting = tokio::spawn({
            let options = options().wait(10 * HOUR).retry_delay(Duration::from_millis(1), HOUR);
            let redlatch = redlatch.clone();
            async move { redlatch.acquire("awaited", options).await }
        });
        let queue = "redlatch:queue:{awaited}";
        let queued = |node: &&RedisServer| node.query::<u32>(&["ZCARD", queue]) == 1;
        eventually("it waits in the queues", async || {
            self.cluster.iter().filter(queued).count() >= 2
        })
        .await;
        guard.release().await.map_err(|error| error.to_string())?;
        let called = tokio::time::timeout(PATIENCE, waiting).await.map_err(|_| "nobody calls")?;
        let guard = called.map_err(|e| e.to_string())?.map_err(|e| e.to_string())?;
        guard.release().await.map_err(|error| error.to_string())?;
        Ok("yes".to_owned())
    }

    async fn inspect(&self) -> Result<String, String> {
        let redlatch = self.client(|builder| builder);
        let guard = redlatch.try_acquire("seen", options()).await.map_err(|e| e.to_string())?;
        let held = redlatch.inspect("seen").await.map_err(|error| error.to_string())?;
        guard.release().await.map_err(|error| error.to_string())?;
        if !matches!(held.state, LockState::Held { .. }) {
            return Err(format!("{held:?}"));
        }
        Ok("yes".to_owned())
    }
}

#[tokio::test]
#[ignore = "needs other versions of Redis, and Valkey"]
async fn everything_works_on_every_server_that_is_here() {
    let mut rows = BTreeSet::new();
    let mut failures = Vec::new();
    // Kvrocks has no users and no sentinels, so the other tests omit it.
    let kvrocks =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/servers/kvrocks/kvrocks-server");
    for program in programs().into_iter().chain(kvrocks.exists().then(|| kvrocks.clone())) {
        let servers = Servers::start(&program);
        let name = servers.name();
        // The last check restarts nodes.
        let cells = [
            servers.fenced().await,
            servers.plain().await,
            if program == kvrocks { Ok("scripts".to_owned()) } else { servers.compares_by().await },
            servers.inspect().await,
            if program == kvrocks { Ok("not tested".to_owned()) } else { servers.called().await },
            if program == kvrocks {
                Servers::start(&program).no_guard().await
            } else {
                servers.guard().await
            },
        ];
        let cells = cells.map(|cell| {
            cell.unwrap_or_else(|error| {
                failures.push(format!("{name}: {error}"));
                "NO".to_owned()
            })
        });
        rows.insert(format!("| {name} | {} |", cells.join(" | ")));
    }
    println!(
        "| server | fenced | plain | plain compares by | inspect | waiters are called | restart guard |"
    );
    println!("| --- | --- | --- | --- | --- | --- | --- |");
    for row in &rows {
        println!("{row}");
    }
    assert!(failures.is_empty(), "{failures:#?}");
    for server in ["Redis 6.2.", "Redis 8.", "Valkey"] {
        assert!(rows.iter().any(|row| row.contains(server)), "no {server}: run `just setup`");
    }
}

#[tokio::test]
#[ignore = "needs other versions of Redis, and Valkey"]
async fn readers_and_writers_take_turns_with_the_documented_rights_on_every_server() {
    let rows = include_str!("../../docs/permissions.md").replace("\\|", "|");
    let uses = ["| scripts |", "| to send the scripts", "| queues,", "| shared locks,"];
    let rights = uses.map(|it| {
        rows.lines()
            .find(|row| row.starts_with(it))
            .expect("a row")
            .split('`')
            .nth(1)
            .expect("rights")
    });
    let user = format!("ACL SETUSER a on >PASSWORD resetchannels {}", rights.join(" "));
    for program in programs() {
        let server = RedisServer::builder().program(&program).without_scripts().start();
        server.command(&user.split(' ').collect::<Vec<_>>());
        let redlatch = new_client([format!("redis://a:PASSWORD@{}", server.addr())]);
        let (write, read) = (options(), options().shared());
        let turn = async |options| {
            let guard = redlatch.acquire("job:1", options).await?;
            guard.extend().await?;
            guard.release().await
        };
        let turns =
            futures_util::future::join_all([&read, &write, &read, &write, &read].map(turn)).await;
        assert!(turns.iter().all(Result::is_ok), "{program:?}: {turns:?}");
    }
}

#[tokio::test]
#[ignore = "needs other versions of Redis, and Valkey"]
async fn the_documented_user_can_lock_on_every_server() {
    let mut lines = include_str!("../../docs/permissions.md").lines();
    let line = lines.find(|line| line.starts_with("ACL SETUSER")).expect("the line");
    for program in programs() {
        let server =
            RedisServer::builder().program(&program).without_scripts().append_only().start();
        server.command(&line.split(' ').collect::<Vec<_>>());
        new_client([server.url()]).load_scripts().await;
        let builder = client_builder().node(format!("redis://a:PASSWORD@{}", server.addr()));
        let redlatch = builder.key_prefix("a:").restart_guard(FOREVER).build().expect("a client");
        assert_eq!(problems(&redlatch).await, [], "{program:?}");
        assert_eq!(redlatch.declare_fresh().await.len(), 1, "the check leaves a new node new");
        for name in ["job", "{order:7}:stock"] {
            for kind in [options(), options().shared(), options().without_fence()] {
                let guard = redlatch.acquire(name, kind).await.expect(name);
                guard.extend().await.expect(name);
                let wait = options().wait(Duration::from_millis(300));
                let waited = redlatch.acquire(name, wait).await.expect_err(name);
                assert!(waited.is_contended(), "{waited}");
                guard.release().await.expect(name);
            }
            let permit = redlatch.semaphore(name, 2).expect(name).acquire(options()).await;
            permit.expect(name).release().await.expect(name);
            let job = options().wait(Duration::ZERO);
            for expected in [Some(()), None] {
                let ran = redlatch.once(name, 1, &job, async |_| Ok::<_, Error>(())).await;
                assert_eq!(ran.expect(name), expected);
            }
            let _revoked = redlatch.acquire(name, options()).await.expect(name);
            redlatch.revoke_now(name).await.expect(name);
        }
        let several = ["{order:8}:stock", "{order:8}:invoice"];
        redlatch.using(several, options(), async |_| {}).await.expect("two resources");
        // Some denials only cost a queue position or a notification, so check the ACL log.
        // docs/permissions.md explains why `EVAL` is denied. redis-rs sends its name when it
        // connects.
        let denials = server.query::<Vec<HashMap<String, redis::Value>>>(&["ACL", "LOG"]);
        let objects = denials.iter().map(|denial| format!("{:?}", denial["object"]));
        let is_expected = |it: &String| ["eval", "\"client"].iter().any(|name| it.contains(name));
        assert_eq!(
            objects.filter(|it| !is_expected(it)).collect::<Vec<_>>(),
            [""; 0],
            "{program:?}"
        );
    }
}

#[tokio::test]
#[ignore = "needs other versions of Redis, and Valkey"]
async fn the_reason_for_which_a_server_grants_no_lock_is_named() {
    type Configure = fn(Builder) -> Builder;
    let (usual, guarded): (Configure, Configure) = (|it| it, |it| it.restart_guard(FOREVER));
    let cases = [
        ("CONFIG SET maxmemory 1", usual, "rejects_locks", "OOM"),
        ("CONFIG SET min-replicas-to-write 1", usual, "rejects_locks", "NOREPLICAS"),
        ("REPLICAOF 127.0.0.1 1", usual, "is_replica", "READONLY"),
        ("ACL SETUSER default -set", usual, "rejects_locks", "run th"),
        ("ACL SETUSER default -info", guarded, "no_restart_guard", "run th"),
        ("ACL SETUSER default -@scripting", usual, "scripts_forbidden", "NOPERM"),
        ("ACL SETUSER default -@scripting -info", Builder::plain, "scripts_forbidden", "release"),
        ("ACL SETUSER default resetkeys ~other", usual, "not_tried", "NOPERM"),
    ];
    for program in programs() {
        for (command, configure, kind, reason) in cases {
            // Redis 6.2 lets scripts write without replicas.
            if reason == "NOREPLICAS" && program.to_string_lossy().contains("oldest") {
                continue;
            }
            let server =
                RedisServer::builder().program(&program).without_scripts().append_only().start();
            server.command(&command.split(' ').collect::<Vec<_>>());
            let redlatch = configure(client_builder().node(server.url())).build().expect(kind);
            let problems = problems(&redlatch).await;
            assert_eq!(problems.first().map(Problem::kind), Some(kind), "{program:?} {problems:?}");
            let error = redlatch.try_acquire("job", options()).await.expect_err(command);
            assert!(error.to_string().contains(reason), "{program:?}: {error}");
            assert_eq!(server.owner_of("job"), Owner::Nobody);
        }
    }
}

/// If one address fronts both servers, the new connection reaches the new primary.
#[tokio::test]
#[ignore = "needs other versions of Redis, and Valkey"]
async fn a_client_connects_again_when_its_server_is_demoted() {
    for program in programs() {
        let server = RedisServer::builder().program(&program).without_scripts().start();
        let proxy = redlatch_tests::FaultProxy::start(&server);
        let redlatch = new_client([proxy.url()]);
        redlatch.using("job", options(), async |_| {}).await.expect("a lock");
        server.command(&["REPLICAOF", "127.0.0.1", "1"]);
        eventually("there is a second connection", async || {
            redlatch.try_acquire("job", options()).await.expect_err("a replica");
            proxy.log().iter().any(|command| command.connection() > 1)
        })
        .await;
    }
}

/// Returns the problems of a client's nodes, without the advice to add more nodes.
/// The test deletes the mark, as an eviction does. Its copy has no ttl, so Redis would spare it.
#[tokio::test]
#[ignore = "needs other versions of Redis, and Valkey"]
async fn a_finished_job_outlasts_the_eviction_of_its_mark_if_the_server_can_keep_a_copy() {
    const COPY: &str = "job@1#done{job@1}";
    let mut protected = 0;
    for program in programs() {
        let server = RedisServer::builder().program(&program).without_scripts().start();
        let redlatch = client_builder().node(server.url()).build().expect("a client");
        let keep = || Options::new(FOREVER).node_timeout(PATIENCE);
        let has_run = async || {
            let output = redlatch.once("job", 1, keep(), async |_| Ok::<_, Error>(())).await;
            output.expect("a healthy server").is_some()
        };
        let evict = || server.command(&["DEL", "job@1"]);

        assert!(has_run().await);
        assert_eq!(server.query::<i64>(&["PTTL", COPY]), -2, "{program:?} does not evict");
        evict();

        server.command(&["CONFIG", "SET", "maxmemory", "100mb"]);
        server.command(&["CONFIG", "SET", "maxmemory-policy", "volatile-lru"]);
        assert!(has_run().await);
        if problems(&redlatch).await.iter().any(|it| it.kind() == "evicts_jobs") {
            assert_eq!(server.query::<i64>(&["PTTL", COPY]), -2, "{program:?} has left a key");
            continue;
        }

        protected += 1;
        assert_eq!(server.query::<i64>(&["PTTL", COPY]), -1);
        let left: [i64; 1] = server.query(&["HTTL", COPY, "FIELDS", "1", "mark"]);
        assert!((1..=600).contains(&left[0]), "{left:?}");
        let mark: String = server.query(&["GET", "job@1"]);

        evict();
        assert!(!has_run().await, "{program:?}");
        assert_eq!(server.query::<String>(&["GET", "job@1"]), mark, "earlier releases see it too");
        evict();
        assert_eq!(redlatch.is_done("job", 1).await, Ok(true));
        evict();
        redlatch.revoke_now("job@1").await.expect("a revocation");

        // This user has only the permissions of 0.2.0.
        server.command(&["ACL", "SETUSER", "default", "-@hash", "-info"]);
        assert!(has_run().await, "{program:?} has kept a revoked job");
        assert!(!has_run().await);
        assert_eq!(server.query::<i64>(&["PTTL", COPY]), -2);
    }
    assert!(protected >= 2, "the newest Redis and Valkey keep a copy");
}

async fn problems(redlatch: &Redlatch) -> Vec<Problem> {
    let diagnostics = redlatch.check_health(options()).await.expect("a report").diagnostics;
    diagnostics.into_iter().filter(|it| it.node.is_some()).map(|it| it.problem).collect()
}

#[tokio::test]
#[ignore = "needs other versions of Redis, and Valkey"]
async fn a_sentinel_of_every_server_is_recognised() {
    for program in programs() {
        let folder = tempfile::tempdir().expect("a folder");
        let (config, socket) = (folder.path().join("sentinel.conf"), folder.path().join("socket"));
        fs::write(&config, format!("port 0\nunixsocket {}\n", socket.display())).expect("a file");
        let mut sentinel = tokio::process::Command::new(&program);
        sentinel.arg(config).arg("--sentinel").stdout(std::process::Stdio::null());
        let _sentinel = sentinel.kill_on_drop(true).spawn().expect("a sentinel");
        let redlatch = new_client([format!("unix:{}", socket.display())]);
        eventually("the error says what it is", async || {
            let error = redlatch.try_acquire("job", options()).await.expect_err("no locks there");
            error.to_string().contains("is a sentinel")
        })
        .await;
    }
}
