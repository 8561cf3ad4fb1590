//! Tests of `doctor`, with a misconfigured server for each problem.

use redlatch_tests::{Cluster, RedisServer};

use crate::support::{Ended, eventually, run};

/// Arguments for a server that passes the health check.
const SAFE: &[&str] = &["--appendonly", "yes", "--appendfsync", "always"];

fn safe() -> RedisServer {
    RedisServer::builder().args(SAFE).start()
}

fn run_doctor(nodes: &[String], args: &[&str]) -> Ended {
    run(nodes, ["doctor", "--json"].iter().chain(args))
}

/// Returns each diagnostic's `kind`, and its `node` if it concerns a single node.
fn diagnostics(ended: &Ended) -> Vec<(String, Option<String>)> {
    let json = ended.json();
    let diagnostics = json["diagnostics"].as_array().expect("diagnostics").iter();
    let text = |value: &serde_json::Value| value.as_str().map(str::to_owned);
    diagnostics
        .map(|diagnostic| {
            // Every diagnostic has a message and a hint.
            assert!(text(&diagnostic["message"]).is_some_and(|text| !text.is_empty()), "{json}");
            assert!(text(&diagnostic["hint"]).is_some_and(|text| !text.is_empty()), "{json}");
            (text(&diagnostic["kind"]).expect("a kind"), text(&diagnostic["node"]))
        })
        .collect()
}

/// Returns the kinds of one node's diagnostics.
fn kinds(ended: &Ended, node: &str) -> Vec<String> {
    let of_node = diagnostics(ended).into_iter().filter(|(_, of)| of.as_deref() == Some(node));
    of_node.map(|(kind, _)| kind).collect()
}

/// Asserts that the only node has exactly the `expected` diagnostics.
#[track_caller]
fn assert_found(server: &RedisServer, url: &str, args: &[&str], expected: &[&str]) -> Ended {
    let ended = run_doctor(&[url.to_owned()], args);
    assert_eq!(kinds(&ended, &server.addr().to_string()), expected, "{ended:?}");
    ended.with_code(if expected.is_empty() { 0 } else { 1 })
}

#[test]
fn the_servers_of_the_compose_file_are_well() {
    let file = include_str!("../../../../compose.yaml");
    let (_, command) = file.split_once("command: redis-server ").expect("the command");
    let args: Vec<_> = command.lines().next().expect("a line").split_whitespace().collect();
    let cluster = Cluster::start_with(5, |_, builder| builder.args(&args));
    let ended = run_doctor(&cluster.urls(), &[]).with_code(0);
    assert_eq!(diagnostics(&ended), []);
}

#[test]
fn three_good_nodes_are_well() {
    let cluster = Cluster::start_with(3, |_, builder| builder.args(SAFE));
    let ended = run(&cluster.urls(), ["doctor"]).with_code(0);
    assert_eq!(ended.stderr, "");
    let (_settings, table) = ended.stdout.split_once("\n\n").unwrap();
    let mut lines = table.lines();
    assert!(lines.next().is_some_and(|head| head.starts_with("NODE")), "{ended:?}");
    for (node, line) in cluster.iter().zip(lines.by_ref()) {
        let words: Vec<_> = line.split_whitespace().take(3).collect();
        assert_eq!(words, [&*node.addr().to_string(), "ok", "Redis"], "{ended:?}");
    }
    assert_eq!(lines.next(), None, "{ended:?}");
}

#[test]
fn nodes_for_tests_are_no_reason_for_a_warning() {
    let cluster = Cluster::start(3);
    let ended = run_doctor(&cluster.urls(), &[]).with_code(0);
    assert_eq!(diagnostics(&ended), [("test_nodes".to_owned(), None)], "{ended:?}");
    // Once one node is persistent, the nodes no longer look like test nodes. Expect warnings about
    // the other two, which may just not be configured yet.
    let safe = safe();
    let urls = [cluster[0].url(), cluster[1].url(), safe.url()];
    let kinds = diagnostics(&run_doctor(&urls, &[]).with_code(1));
    assert!(kinds.iter().all(|(kind, _)| kind == "not_persistent"), "{kinds:?}");
}

#[test]
fn its_json_has_the_documented_fields() {
    let cluster = Cluster::start_with(3, |_, builder| builder.args(SAFE));
    cluster[2].kill();
    let ended = run_doctor(&cluster.urls(), &[]).with_code(1);
    let json = ended.json();
    assert_eq!(json["version"], 1);
    let (node, dead) = (&json["nodes"][0], &json["nodes"][2]);
    assert_eq!(node["node"], cluster[0].addr().to_string());
    assert!(node["server"].as_str().is_some_and(|server| server.starts_with("Redis ")), "{json}");
    for field in ["latency_us", "clock_uncertainty_us"] {
        assert!(node[field].as_u64().is_some(), "{json}");
    }
    assert!(node["clock_ahead_us"].as_i64().is_some(), "{json}");
    assert_eq!(dead["node"], cluster[2].addr().to_string());
    for field in ["server", "latency_us", "clock_ahead_us", "clock_uncertainty_us"] {
        assert!(dead[field].is_null(), "{json}");
    }
    let diagnostic = &json["diagnostics"][0];
    assert_eq!(diagnostic["node"], dead["node"]);
    assert_eq!(
        (&diagnostic["kind"], &diagnostic["severity"]),
        (&"unreachable".into(), &"warning".into())
    );
}

#[test]
fn each_finding_is_a_row_with_what_to_do() {
    let server = RedisServer::builder().args(&["--maxmemory", "100mb"]).start();
    server.command(&["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"]);
    let ended = run(&[server.url()], ["doctor"]).with_code(1);
    let rows = |state: &str| {
        let is_row = |line: &&str| line.split_whitespace().nth(1) == Some(state);
        ended.stdout.lines().filter(is_row).count()
    };
    assert_eq!((rows("warning"), rows("advice"), rows("ok")), (2, 1, 0), "{ended:?}");
    assert_eq!(ended.stdout.matches("→ ").count(), 3, "{ended:?}");
    for text in ["allkeys-lru", "maxmemory-policy noeviction", "restart guard", "(all)"] {
        assert!(ended.stdout.contains(text), "no {text}: {ended:?}");
    }
    // Ignore the checkout's path when checking line widths: the configuration file's path is not
    // wrapped, and its length depends on where the checkout is.
    for line in ended.stdout.replace(env!("CARGO_MANIFEST_DIR"), "").lines() {
        assert!(line.chars().count() <= 100, "{line}");
    }
}

// Data loss.

#[test]
fn a_node_that_forgets_when_it_is_restarted_is_found_unless_there_is_a_restart_guard() {
    let server = RedisServer::start();
    assert_found(&server, &server.url(), &[], &["not_persistent"]);
    assert_found(&server, &server.url(), &["--restart-guard", "10m"], &[]);
    // Snapshots do not count as persistence, because a snapshot lacks the latest locks.
    server.command(&["CONFIG", "SET", "save", "1 1"]);
    assert_found(&server, &server.url(), &[], &["not_persistent"]);
    assert_found(&server, &server.url(), &["--plain"], &["not_persistent"]);
}

#[test]
fn a_node_that_syncs_after_it_answers_is_found_unless_there_is_a_restart_guard() {
    let server = RedisServer::builder().append_only().start();
    for policy in ["everysec", "no"] {
        server.command(&["CONFIG", "SET", "appendfsync", policy]);
        let ended = assert_found(&server, &server.url(), &[], &["syncs_later"]);
        assert!(ended.stdout.contains(&format!("appendfsync {policy}")), "{ended:?}");
        assert_found(&server, &server.url(), &["--restart-guard", "10m"], &[]);
    }
    server.command(&["CONFIG", "SET", "appendfsync", "always"]);
    assert_found(&server, &server.url(), &[], &[]);
}

#[test]
fn a_node_that_may_evict_our_keys_is_found() {
    let server = safe();
    server.command(&["ACL", "SETUSER", "default", "-hset"]);
    let policies = [
        "allkeys-lru",
        "allkeys-lfu",
        "allkeys-random",
        "volatile-lru",
        "volatile-lfu",
        "volatile-random",
        "volatile-ttl",
    ];
    for policy in policies {
        server.command(&["CONFIG", "SET", "maxmemory", "100mb"]);
        server.command(&["CONFIG", "SET", "maxmemory-policy", policy]);
        let found = ["evicts", "evicts_jobs"];
        let found = if policy.starts_with("volatile") { &found } else { &found[..1] };
        let ended = assert_found(&server, &server.url(), &[], found);
        assert!(ended.stdout.contains(policy), "{ended:?}");
        // The policy only matters if `maxmemory` is set.
        server.command(&["CONFIG", "SET", "maxmemory", "0"]);
        assert_found(&server, &server.url(), &[], &[]);
    }
    server.command(&["CONFIG", "SET", "maxmemory", "100mb"]);
    server.command(&["CONFIG", "SET", "maxmemory-policy", "noeviction"]);
    assert_found(&server, &server.url(), &[], &[]);
}

#[test]
fn a_user_who_has_only_the_keys_of_its_prefix_learns_what_it_lacks() {
    let server = safe();
    server.command(&["ACL", "SETUSER", "a", "on", ">x", "~lock:*", "&*", "+@all"]);
    let url = [server.url().replace("//", "//a:x@")];

    let ended = run_doctor(&url, &["--key-prefix", "lock:"]).with_code(1);
    let lacks = "lacks ~redlatch:fence:{lock:*} ~redlatch:queue:{lock:*}";
    assert!(ended.stdout.contains(lacks), "{ended:?}");

    // That is enough for names with a hash tag.
    server.command(&["ACL", "SETUSER", "a", "~redlatch:fence:lock:*", "~redlatch:queue:lock:*"]);
    let ended = run_doctor(&url, &["--key-prefix", "lock:"]);
    assert!(!ended.stdout.contains("rejects_locks"), "{ended:?}");

    // Without the prefix, the doctor cannot know which names the user may lock.
    let ended = run_doctor(&url, &[]);
    assert!(kinds(&ended, &server.addr().to_string()).contains(&"not_tried".to_owned()));
}

// Servers.

/// R16: a replica that takes over may have forgotten locks.
#[test]
fn a_node_with_a_replica_is_found_and_so_is_a_replica() {
    let (node, replica) = (safe(), safe());
    replica.command(&["REPLICAOF", "127.0.0.1", &node.port().to_string()]);
    eventually("it is replicated", || {
        let info: String = node.query(&["INFO", "replication"]);
        info.contains("connected_slaves:1")
    });
    let ended = assert_found(&node, &node.url(), &[], &["has_replicas"]);
    assert!(ended.stdout.contains("has 1 replica;"), "{ended:?}");
    assert_found(&replica, &replica.url(), &[], &["is_replica"]);
}

#[test]
fn a_server_with_two_addresses_is_found() {
    let (server, other) = (safe(), safe());
    let ended = run_doctor(&[server.url(), server.unix_url(), other.url()], &[]).with_code(1);
    let found = diagnostics(&ended);
    let [(kind, Some(node))] = found.as_slice() else { panic!("{ended:?}") };
    assert_eq!(kind, "same_server");
    let json = ended.json();
    let text = json["diagnostics"][0]["message"].as_str().expect("a text");
    let (tcp, unix) = (server.addr().to_string(), server.unix_url());
    let unix = unix.rsplit("://").next().expect("a path");
    // Accept either address: the diagnostic is reported for whichever connected later.
    let expected = if *node == tcp { unix } else { tcp.as_str() };
    assert_eq!(text, format!("is the same server as {expected}"));
}

#[test]
fn nodes_that_are_down_or_hang_are_found_in_bounded_time() {
    let cluster = Cluster::start_with(3, |_, builder| builder.args(SAFE));
    cluster[0].kill();
    cluster[1].pause();
    let ended = run_doctor(&cluster.urls(), &[]).with_code(1);
    for node in cluster.iter().take(2) {
        assert_eq!(kinds(&ended, &node.addr().to_string()), ["unreachable"], "{ended:?}");
    }
    assert_eq!(diagnostics(&ended).len(), 2, "{ended:?}");
    assert!(ended.stdout.contains("not connected within 10000 ms"), "{ended:?}");
}

#[test]
fn a_node_that_takes_too_long_to_answer_is_found() {
    let server = safe();
    // Set a node timeout of 1 ns, so that the node is always slow. A node counts as slow if its
    // reply takes more than half of the node timeout.
    let ended = assert_found(&server, &server.url(), &["--node-timeout", "1ns"], &["slow"]);
    assert!(ended.json()["nodes"][0]["latency_us"].as_u64().is_some(), "{ended:?}");
}

#[test]
fn an_even_number_of_nodes_is_advised_against_and_nothing_more() {
    for (count, kind) in [(1, Some("one_node")), (2, Some("even_count")), (3, None)] {
        let cluster = Cluster::start_with(count, |_, builder| builder.args(SAFE));
        let ended = run_doctor(&cluster.urls(), &[]).with_code(0);
        let expected: Vec<_> = kind.map(|kind| (kind.to_owned(), None)).into_iter().collect();
        assert_eq!(diagnostics(&ended), expected, "{ended:?}");
    }
}

// Users.

#[test]
fn a_node_that_does_not_let_us_in_is_found_and_no_password_is_shown() {
    let server = RedisServer::builder().args(SAFE).password("opensesame").start();
    let nobody = format!("redis://{}", server.addr());
    let wrong = server.url().replace("opensesame", "barley");
    let unknown = format!("redis://alibaba:barley@{}", server.addr());
    for url in [nobody, wrong, unknown] {
        for args in [&[][..], &["-v"]] {
            let ended = assert_found(&server, &url, args, &["denied"]);
            let said = format!("{}{}", ended.stdout, ended.stderr);
            assert!(!said.contains("barley") && !said.contains("opensesame"), "{ended:?}");
        }
    }
    let ended = assert_found(&server, &server.url(), &[], &[]);
    assert!(!ended.stdout.contains("opensesame"), "{ended:?}");
}

#[test]
fn what_a_user_may_not_ask_is_told_to_be_unknown() {
    let all_but = |denied: &[&'static str]| [&["~*", "+@all"][..], denied].concat();
    let cases = [
        ("info", all_but(&["-info"]), "INFO"),
        ("config", all_but(&["-config"]), "CONFIG GET"),
        ("time", all_but(&["-time"]), "TIME"),
    ];
    for (name, rules, command) in cases {
        let server = RedisServer::builder().args(SAFE).user("locker", "s3same", &rules).start();
        let url = server.url_as("locker");
        // Without `TIME`, expect `rejects_locks` too, because the lock script also reads the time.
        let expected = &["rejects_locks", "unverified"][usize::from(name != "time")..];
        let ended = assert_found(&server, &url, &[], expected);
        let json = ended.json();
        let diagnostic = &json["diagnostics"][expected.len() - 1];
        assert_eq!(diagnostic["severity"], "unknown", "{ended:?}");
        let text = diagnostic["message"].as_str().expect("a text");
        assert!(text.starts_with(&format!("rejects {command} (NOPERM")), "{text}");
        let hint = diagnostic["hint"].as_str().expect("a hint");
        assert!(hint.contains(&format!("+{name}")), "{hint}");
        assert!(!ended.stdout.contains("s3same"), "{ended:?}");
    }
    // Forbid `CONFIG`, so that `doctor` cannot read the fsync policy. Expect no `unverified`
    // diagnostic for that: the policy matters only with an append-only file and no restart guard,
    // and this server has no such file.
    let rules = all_but(&["-config"]);
    let server = RedisServer::builder().user("locker", "s3same", &rules).start();
    let url = server.url_as("locker");
    assert_found(&server, &url, &[], &["not_persistent"]);
    assert_found(&server, &url, &["--restart-guard", "10m"], &[]);
}

#[test]
fn scripts_that_are_forbidden_are_found() {
    let cases: [(&[&str], &[&str]); 3] = [
        (&["-eval"], &["scripts_forbidden", "missing_scripts"]),
        (&["-eval", "-evalsha"], &["scripts_forbidden"]),
        // Forbidding only `EVALSHA` is harmless: the client sends the script's source (`EVAL`) each
        // time.
        (&["-evalsha"], &[]),
    ];
    for (denied, found) in cases {
        let rules = [&["~*", "+@all"], denied].concat();
        let server = RedisServer::builder().args(SAFE).user("locker", "s3same", &rules);
        let server = server.without_scripts().start();
        let ended = assert_found(&server, &server.url_as("locker"), &[], found);
        assert_eq!(ended.stdout.contains("NOPERM"), !found.is_empty(), "{ended:?}");
    }
    let renamed =
        [SAFE, &["--rename-command", "EVALSHA", "", "--rename-command", "EVAL", ""]].concat();
    let server = RedisServer::builder().args(&renamed).start();
    assert_found(&server, &server.url(), &[], &["scripts_forbidden"]);
}

#[test]
fn a_server_that_does_not_sync_while_it_saves_is_found() {
    let server = safe();
    server.command(&["CONFIG", "SET", "no-appendfsync-on-rewrite", "yes"]);
    assert_found(&server, &server.url(), &[], &["no_sync_on_rewrite"]);
}
