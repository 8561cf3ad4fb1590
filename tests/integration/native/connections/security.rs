//! Passwords, users with few ACL permissions, TLS and unix sockets.

use std::env;
use std::fs;
use std::path::Path;
use std::time::Duration;

use redis::{ClientTlsConfig, TlsCertificates};
use redlatch::{Builder, Error, InvalidInput, LockState, Redlatch};
use redlatch_tests::{
    Certificates, ClientAuth, Cluster, Owner, PATIENCE, RedisServer, client_builder, eventually,
    new_client,
};

use crate::support::{
    CHILD, FOREVER, PASSWORD, as_locker, assert_notified, block_on, endless, ends, grant,
    no_quorum, options, run_in_child, turn_of, wait,
};

/// Runs every operation that needs a different ACL permission.
async fn round_trip(redlatch: &Redlatch, resource: &str) -> Result<(), String> {
    let guard = redlatch.try_acquire(resource, options()).await.map_err(|e| e.to_string())?;
    match redlatch.try_acquire(resource, options()).await {
        Err(Error::Contended { .. }) => {}
        other => return Err(format!("a second holder: {other:?}")),
    }
    let inspection = redlatch.inspect(resource).await.map_err(|e| e.to_string())?;
    if !matches!(inspection.state, LockState::Held { .. }) {
        return Err(format!("{inspection:?}"));
    }
    // Wait, because a key that still has its full ttl need not be extended.
    let whole = guard.remaining();
    let later = || guard.remaining() + Duration::from_millis(2) < whole;
    eventually("some of the ttl has passed", async || later()).await;
    guard.extend().await.map_err(|e| e.to_string())?;
    guard.release().await.map_err(|e| e.to_string())
}

// Passwords.

#[tokio::test]
async fn a_password_in_the_url_lets_us_in() {
    let cluster = Cluster::start_with(3, |_, builder| builder.password(PASSWORD));
    let redlatch = new_client(cluster.urls());
    round_trip(&redlatch, "job").await.expect("a round trip");
    // The password also works with the explicit user name `default`.
    let named = cluster.iter().map(|node| format!("redis://default:{PASSWORD}@{}", node.addr()));
    round_trip(&new_client(named), "job").await.expect("a round trip");
}

#[tokio::test]
async fn a_password_may_have_any_characters() {
    let server = RedisServer::start();
    server.command(&["ACL", "SETUSER", "o'neill", "on", ">p@ss:w/rd%?#", "~*", "+@all"]);
    let url = format!("redis://o%27neill:p%40ss%3Aw%2Frd%25%3F%23@{}", server.addr());
    round_trip(&new_client([url]), "job").await.expect("a round trip");
}

// ACL permissions.

/// The ACL permissions that a user needs for resources whose names begin with `job:`.
///
/// This is the table in `docs/permissions.md`: each entry is necessary, and together they are
/// sufficient.
const SCRIPTS: &[&str] = &[
    "~job:*",                  // the lock keys
    "~redlatch:fence:{job:*}", // their fence numbers
    "~redlatch:queue:{job:*}", // who waits for them
    "+evalsha",
    "+eval",
    "+get",
    "+set",
    "+pttl",
    "+pexpire",
    "+del",
    "+time",
    "+zrem",
    "+zrange",
];
/// The additional permissions for notifications.
const NOTIFICATIONS: &[&str] =
    &["&redlatch:notify:*", "+subscribe", "+publish", "+pubsub|numsub", "+zadd"];
/// The additional permissions for the restart guard.
const GUARD: &[&str] = &["~redlatch:run_id", "~redlatch:quarantine", "+info"];
/// The key patterns for locks without fences.
const UNFENCED_KEYS: &[&str] = &["~job:*", "~redlatch:queue:{job:*}"];
/// The permissions for the plain dialect on servers before Redis 8.4 and Valkey 9.0.
const PLAIN: &[&str] = &[
    "~job:*",
    "~redlatch:queue:{job:*}",
    "+set",
    "+evalsha",
    "+eval",
    "+get",
    "+pttl",
    "+pexpire",
    "+del",
    "+zrem",
    "+zrange",
];

/// Checks that a round trip needs each of `rights` and nothing else.
async fn assert_minimal(rights: &[&str], configure: impl Fn(Builder) -> Builder) {
    let attempt = async |rights: &[&str]| {
        // Each attempt gets a new server, because the previous client still repeats its releases,
        // which remove waiters.
        let server = RedisServer::builder().without_scripts().start();
        // A stale waiter, which the release has to remove.
        server.command(&["ZADD", "redlatch:queue:{job:1}", "1", &"0123456789abcdef".repeat(2)]);
        grant(&server, rights);
        let redlatch = configure(as_locker(&server)).build().expect("a client");
        redlatch.declare_fresh().await;
        round_trip(&redlatch, "job:1").await
    };
    attempt(rights).await.expect("these rights are enough");
    for left_out in rights {
        let others: Vec<_> = rights.iter().copied().filter(|right| right != left_out).collect();
        if *left_out == "+evalsha" {
            attempt(&others).await.expect("the client sends the text each time");
            continue;
        }
        let error = attempt(&others).await.expect_err(&format!("{left_out} is needed"));
        assert!(!error.contains(PASSWORD), "{error}");
    }
}

#[tokio::test]
async fn a_user_needs_these_rights() {
    assert_minimal(SCRIPTS, |builder| builder).await;
}

#[tokio::test]
async fn a_restart_guard_needs_these_rights_in_addition() {
    let rights = [SCRIPTS, GUARD].concat();
    assert_minimal(&rights, |builder| builder.restart_guard(FOREVER)).await;
}

/// R18. Without a notification, the waiter could sleep for an hour.
#[tokio::test]
async fn with_these_rights_in_addition_waiters_are_called() {
    let server = RedisServer::start();
    grant(&server, &[SCRIPTS, NOTIFICATIONS].concat());
    let redlatch = as_locker(&server).build().expect("a client");
    let guard = redlatch.try_acquire("job:1", options()).await.expect("a free lock");
    assert_notified(&redlatch, &server, guard).await;

    let denials = format!("{:?}", server.query::<redis::Value>(&["ACL", "LOG", "100"]));
    assert!(!denials.contains("channel"), "{denials}");
}

/// A client that lacks an ACL permission for notifications polls instead.
#[tokio::test]
async fn whatever_right_to_be_called_is_missing_who_waits_gets_the_lock() {
    for left_out in &NOTIFICATIONS[..4] {
        let server = RedisServer::start();
        let others = NOTIFICATIONS.iter().copied().filter(|right| right != left_out);
        let rights: Vec<_> = SCRIPTS.iter().copied().chain(others).collect();
        grant(&server, &rights);
        let redlatch = as_locker(&server).build().expect("a client");
        let guard = redlatch.try_acquire("job:1", options()).await.expect("a free lock");
        let waiting = wait(&redlatch, "job:1", options());
        let asked = || server.query::<String>(&["INFO", "commandstats"]);
        let refused = |info: &str| info.contains("cmdstat_pttl");
        eventually("it is refused", async || refused(&asked())).await;
        guard.release().await.expect(left_out);
        let guard = turn_of(waiting).await;
        guard.release().await.expect(left_out);
    }
}

#[tokio::test]
async fn the_plain_dialect_needs_these_rights() {
    assert_minimal(PLAIN, Builder::plain).await;
}

#[tokio::test]
async fn without_a_fence_no_right_to_its_key_is_needed() {
    let server = RedisServer::start();
    let commands = SCRIPTS.iter().copied().filter(|right| right.starts_with('+'));
    let rights: Vec<_> = UNFENCED_KEYS.iter().copied().chain(commands).collect();
    grant(&server, &rights);
    let redlatch = as_locker(&server).build().expect("a client");
    let unfenced = options().without_fence();
    let guard = redlatch.try_acquire("job:1", unfenced).await.expect("a free lock");
    guard.extend().await.expect("an extension");
    guard.release().await.expect("a release");
}

#[tokio::test]
async fn a_right_that_is_missing_is_named() {
    let server = RedisServer::start();
    let redlatch = as_locker(&server).build().expect("a client");
    grant(&server, &["~job:*", "+get"]);
    let error = redlatch.try_acquire("job:1", options()).await.expect_err("no rights");
    let text = error.to_string();
    assert!(text.contains(&format!("{}: NOPERM", server.addr())), "{text}");
    assert!(text.contains("'evalsha'"), "{text}");
    assert!(!text.contains(PASSWORD), "{text}");

    // A key outside the user's key patterns.
    grant(&server, SCRIPTS);
    let error = redlatch.try_acquire("task:1", options()).await.expect_err("no rights");
    let text = error.to_string();
    assert!(text.contains("NOPERM") && text.contains("key"), "{text}");
    assert_eq!(server.owner_of("task:1"), Owner::Nobody);
}

/// Retrying would not help.
#[tokio::test]
async fn an_acquire_ends_at_once_when_access_is_denied() {
    let server = RedisServer::builder().without_scripts().start();
    let stranger = client_builder().node(format!("redis://locker:wrong@{}", server.addr()));
    let cases: [(_, &[&str], _); 3] = [
        (stranger, &[], "WRONGPASS"),
        (as_locker(&server), &["~*", "+get"], "NOPERM"),
        (
            as_locker(&server),
            &["~*", "+evalsha"],
            "has no scripts of this version (run `redlatch load-scripts`)",
        ),
    ];
    for (builder, rights, reason) in cases {
        grant(&server, rights);
        let redlatch = builder.build().expect("a client");
        let acquire = redlatch.acquire("job:1", options().wait(FOREVER));
        let error = ends(acquire).await.expect_err(reason);
        assert!(matches!(error, Error::NoQuorum { .. }), "{error:?}");
        assert!(error.to_string().contains(reason), "{error}");
    }
}

// TLS.

fn tls_cluster(client_auth: ClientAuth) -> Cluster {
    Cluster::start_with(3, |_, builder| builder.password(PASSWORD).tls(client_auth))
}

fn read(path: &Path) -> Vec<u8> {
    fs::read(path).expect("a file of the fixture")
}

/// Returns TLS settings that trust `ca` and present the client certificate of `own`.
fn tls(ca: &Certificates, own: Option<&Certificates>) -> TlsCertificates {
    let client_tls = own.map(|own| ClientTlsConfig {
        client_cert: read(&own.client()),
        client_key: read(&own.client_key()),
    });
    TlsCertificates { client_tls, root_cert: Some(read(&ca.ca())) }
}

fn tls_client(
    cluster: &Cluster,
    certificates: impl Fn(&RedisServer) -> TlsCertificates,
) -> Redlatch {
    let client = |node: &RedisServer| {
        redis::Client::build_with_tls(node.tls_url(), certificates(node)).expect("a client")
    };
    let builder =
        cluster.iter().fold(client_builder(), |builder, node| builder.client(client(node)));
    builder.build().expect("a client")
}

#[tokio::test]
async fn a_certificate_of_our_own_authority_is_trusted() {
    let cluster = tls_cluster(ClientAuth::Optional);
    let redlatch = tls_client(&cluster, |node| tls(node.certificates(), None));
    round_trip(&redlatch, "job").await.expect("a round trip");
}

#[tokio::test]
async fn a_server_that_asks_for_a_certificate_gets_ours() {
    let cluster = tls_cluster(ClientAuth::Required);
    let ours = |node: &RedisServer| tls(node.certificates(), Some(node.certificates()));
    round_trip(&tls_client(&cluster, ours), "job").await.expect("a round trip");

    let none = tls_client(&cluster, |node| tls(node.certificates(), None));
    let stranger = &cluster[0];
    let wrong = tls_client(&cluster, |node| {
        let own = if node.port() == cluster[1].port() { stranger } else { &cluster[1] };
        tls(node.certificates(), Some(own.certificates()))
    });
    for redlatch in [none, wrong] {
        let error = redlatch.try_acquire("job", options()).await.expect_err("no certificate");
        assert_no_quorum(&error, &cluster);
    }
}

/// Checks that the error is `NoQuorum`, names a majority of the nodes and shows no password.
#[track_caller]
fn assert_no_quorum(error: &Error, cluster: &Cluster) {
    assert!(matches!(error, Error::NoQuorum { .. }), "{error:?}");
    let text = error.to_string();
    let failed = cluster.iter().filter(|node| {
        let url = node.tls_url();
        let addr = url.rsplit('@').next().expect("an address");
        [": ", ", "].iter().any(|next| text.contains(&format!("{addr}{next}")))
    });
    assert!(failed.count() >= 2, "{text}");
    assert!(!text.contains(PASSWORD), "{text}");
}

/// Redlatch chooses the crypto provider, so rustls does not panic if other crates enable several.
#[tokio::test]
async fn a_certificate_of_another_authority_is_trusted_by_neither_a_client_nor_a_url() {
    let cluster = tls_cluster(ClientAuth::Optional);
    let other = RedisServer::builder().tls(ClientAuth::Optional).start();
    let of_urls = new_client(cluster.iter().map(RedisServer::tls_url));
    for redlatch in [of_urls, tls_client(&cluster, |_| tls(other.certificates(), None))] {
        let error = redlatch.try_acquire("job", options()).await.expect_err("an unknown issuer");
        assert_no_quorum(&error, &cluster);
        assert!(error.to_string().contains("certificate"), "{error}");
    }
}

/// An environment variable selects the system's certificates, so the test needs a child process.
#[test]
fn a_url_with_tls_trusts_the_systems_certificates() {
    const NAME: &str = "a_url_with_tls_trusts_the_systems_certificates";
    if let Ok(url) = env::var(CHILD) {
        let round_trip = async { round_trip(&new_client([url]), "job").await };
        return block_on(round_trip).expect("a round trip");
    }
    let server = RedisServer::builder().password(PASSWORD).tls(ClientAuth::Optional).start();
    let ca = server.certificates().ca();
    run_in_child(module_path!(), NAME, &server.tls_url(), Some(&ca));
}

/// The crypto provider is global to the process, so the test needs a child process.
#[test]
fn whoever_gives_a_client_with_tls_need_not_choose_a_crypto_provider() {
    const NAME: &str = "whoever_gives_a_client_with_tls_need_not_choose_a_crypto_provider";
    if let Ok(url) = env::var(CHILD) {
        let certificates = TlsCertificates { client_tls: None, root_cert: None };
        let given = redis::Client::build_with_tls(url, certificates).expect("a client");
        let redlatch = client_builder().client(given).build().expect("a client");
        assert!(rustls::crypto::CryptoProvider::get_default().is_some(), "{redlatch:?}");
        return;
    }
    run_in_child(module_path!(), NAME, "rediss://nobody.invalid", None);
}

/// Both sides may wait for the other, so the connect timeout has to end the attempt.
#[tokio::test]
async fn tls_to_a_port_without_it_and_the_reverse_are_errors_in_time() {
    let server = RedisServer::builder().tls(ClientAuth::Optional).start();
    let tls_port = server.tls_url().replace("rediss", "redis");
    for url in [format!("rediss://{}", server.addr()), tls_port] {
        let (_, address) = url.split_once("://").expect("a URL");
        let expected = format!("cannot lock job: {address}: ");
        let brief = client_builder().connect_timeout(Duration::from_millis(300)).node(url);
        let redlatch = brief.build().expect("a client");
        let acquire = redlatch.try_acquire("job", options());
        let error = tokio::time::timeout(2 * PATIENCE, acquire).await.expect("an end");
        let error = no_quorum(error);
        assert!(error.to_string().starts_with(&expected), "{error}");
    }
}

// Unix sockets.

#[tokio::test]
async fn nodes_are_reached_by_unix_sockets() {
    let cluster = Cluster::start_with(3, |_, builder| builder.unix_only().password(PASSWORD));
    let redlatch = new_client(cluster.iter().map(RedisServer::unix_url));
    round_trip(&redlatch, "job").await.expect("a round trip");
    // Two failures decide the attempt, so the error might not name a third.
    cluster.iter().take(2).for_each(RedisServer::kill);
    let error = redlatch.try_acquire("other", options()).await.expect_err("two are down");
    let text = error.to_string();
    for node in cluster.iter().take(2) {
        let socket = node.directory().join("redis.sock");
        assert!(text.contains(&socket.display().to_string()), "{text}");
    }
    assert!(!text.contains(PASSWORD), "{text}");
}

// Addresses that do not work.

#[test]
fn an_address_that_does_not_work_is_told_without_its_password() {
    let table = [
        "http://user:s3cret@host",
        "redis:/user:s3cret@host",
        "user:s3cret@host:6379",
        "redis://user:s3cret@",
        "redis://:s3cret@:6379",
        "redis://user:s3cret@host:99999",
        "redis://user:s3cret@host:port",
        "redis://user:s3cret@host/database",
        "redis://user:s3cret@host/0?protocol=s3cret",
        "redis://user:s3cret@ho st",
        "redis://user:s3cret@[::1",
        "redis://user:s3cret@0.0.0.0",
        "rediss://user:s3cret@host/#s3cret",
        "redis+unix://user:s3cret@/run/redis.sock",
        "redis+unix://?pass=s3cret",
        "s3cret",
        "",
    ];
    for url in table {
        let build = client_builder().node("redis://fine").node(url).build();
        let error = build.expect_err(url);
        assert!(
            matches!(&error, Error::Invalid(InvalidInput::Address { index: 1, .. })),
            "{url}: {error:?}"
        );
        let text = format!("{error} {error:?}");
        assert!(text.contains("the address of node 2 is invalid: "), "{url}: {text}");
        assert!(text.contains("use redis://HOST:PORT"), "{url}: {text}");
        assert!(!text.contains("s3cret"), "{url}: {text}");
    }
}

#[tokio::test]
async fn a_script_that_a_node_lacks_is_named_until_it_is_loaded() {
    use redlatch::Problem;
    use redlatch_core::internal::wire::{MARK, RELEASE};
    use redlatch_core::wire::all_scripts;

    let server = RedisServer::builder().without_scripts().start();
    for script in all_scripts().filter(|script| ![RELEASE, MARK].contains(script)) {
        server.command(&["SCRIPT", "LOAD", script.text]);
    }
    grant(&server, &[SCRIPTS, &["-eval", "~redlatch-doctor-*", "~redlatch:*"]].concat());
    let (sender, mut reported) = tokio::sync::mpsc::unbounded_channel();
    let builder = as_locker(&server).on_diagnostic(move |it| drop(sender.send(it.clone())));
    let redlatch = builder.build().expect("a client");

    // No caller sees the error of this release.
    drop(redlatch.acquire("job:1", endless()).await.expect("a lock"));
    let release = Problem::MissingScripts { scripts: vec!["release"] };
    while reported.recv().await.expect("a diagnostic").problem != release {}

    let missing = async || {
        let report = redlatch.check_health(endless()).await.expect("a report");
        let mut problems = report.diagnostics.into_iter().map(|it| it.problem);
        problems.find(|it| it.kind() == "missing_scripts")
    };
    let problem = missing().await.expect("a diagnostic");
    assert_eq!(problem, Problem::MissingScripts { scripts: vec!["release", "mark"] });
    assert!(problem.hint().contains("load-scripts"));

    server.load_scripts();
    assert_eq!(missing().await, None);
    round_trip(&redlatch, "job:2").await.expect("a lock");
}
