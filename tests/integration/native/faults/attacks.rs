//! Attacks by an application that shares nodes with others, and by a malicious server.

use std::env;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use redis::{RedisResult, Value};
use redlatch::Redlatch;
use redlatch_core::internal::wire::{ACQUIRE, RELEASE, RELEASE_SEVERAL};
use redlatch_tests::{Certificates, PATIENCE, RedisServer, client_builder, eventually, new_client};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use tempfile::TempDir;

use crate::support::{
    CHILD, FOREVER, PASSWORD, assert_granted, new_runtime, no_quorum, options, patient,
    run_in_child, turn_of, wait,
};

/// The ACL permissions that `docs/permissions.md` grants to an application with the key prefix
/// `a:`, whose scripts an operator loads.
const RIGHTS: &str = "~a:* ~redlatch:fence:{a:*} ~redlatch:queue:{a:*} +evalsha +get +set +pttl +pexpire +del +time +zrem \
                      +zrange &redlatch:notify:* +subscribe +publish +pubsub|numsub +zadd ~redlatch:run_id:a: \
                      ~redlatch:quarantine:a: ~redlatch:settings:a: ~redlatch:client:a:* +info";

/// Starts a server with the users `a` and `b`, each with permissions for only its own locks.
fn shared_server() -> RedisServer {
    let server = RedisServer::builder().without_scripts().start();
    for user in ["a", "b"] {
        let password = format!(">{PASSWORD}");
        let rights = RIGHTS.replace("a:", &format!("{user}:"));
        let login = ["ACL", "SETUSER", user, "reset", "on", &password];
        let rights: Vec<_> = login.into_iter().chain(rights.split_whitespace()).collect();
        server.command(&rights);
    }
    server
}

fn url(server: &RedisServer, user: &str) -> String {
    format!("redis://{user}:{PASSWORD}@{}", server.addr())
}

fn client(server: &RedisServer, user: &str) -> Redlatch {
    let builder = client_builder().node(url(server, user));
    builder.key_prefix(format!("{user}:")).restart_guard(FOREVER).build().expect("a client")
}

async fn load_scripts(server: &RedisServer) {
    let operator = new_client([server.url()]);
    assert!(operator.load_scripts().await.iter().all(|(_, result)| result.is_ok()));
}

fn attack(server: &RedisServer, args: &[&str]) -> RedisResult<Value> {
    redlatch_harness::internal::ask(url(server, "a"), args, PATIENCE)
}

#[tokio::test]
async fn scripts_that_an_operator_loaded_are_enough() {
    let server = shared_server();
    let redlatch = client(&server, "b");
    let error = redlatch.try_acquire("job", options()).await.expect_err("there are no scripts");
    assert!(error.to_string().contains("run `redlatch load-scripts`"), "{error}");
    let problems = redlatch.check_health(FOREVER).await.expect("a report").diagnostics;
    assert!(problems.iter().any(|it| it.problem.kind() == "scripts_forbidden"), "{problems:?}");

    load_scripts(&server).await;
    redlatch.declare_fresh().await;
    let guard = redlatch.try_acquire("job", options()).await.expect("a lock");
    guard.extend().await.expect("an extension");
    guard.release().await.expect("a release");
    let problems = redlatch.check_health(FOREVER).await.expect("a report").diagnostics;
    assert!(problems.iter().all(|it| it.problem.kind() != "scripts_forbidden"), "{problems:?}");
}

#[tokio::test]
async fn an_application_cannot_reach_the_locks_of_another() {
    let server = shared_server();
    load_scripts(&server).await;
    let (acquire, release) = (ACQUIRE.sha1, RELEASE.sha1);
    let token = "0".repeat(40);
    let fence = "redlatch:fence:{b:job}";
    for args in [
        // Freezes the server.
        &["EVAL", "while true do end", "0"][..],
        &["SCRIPT", "LOAD", "return 1"],
        &["SCRIPT", "FLUSH"],
        &["FLUSHALL"],
        &["CONFIG", "SET", "maxmemory", "1"],
        &["CLIENT", "KILL", "USER", "b"],
        // Spies on other applications.
        &["KEYS", "*"],
        &["PUBSUB", "CHANNELS"],
        &["GET", "b:job"],
        // Breaks and steals locks.
        &["DEL", "b:job"],
        &["SET", "b:job", "mine"],
        &["EVALSHA", release, "2", "b:job", "redlatch:queue:{b:job}", &token, "1"],
        &["EVALSHA", acquire, "2", "b:job", fence, &token, "1000", "1", "1", "1", "0"],
        // A hash tag in the name gives no access to the other application's keys.
        &["EVALSHA", acquire, "2", "a:{b:job}", fence, &token, "1000", "1", "1", "1", "0"],
        // Stalls other applications through their fences, queues and restart guard.
        &["SET", fence, "4503599627370496"],
        &["ZADD", "redlatch:queue:{b:job}", "0", &token],
        &["SET", "redlatch:quarantine:b:", "1"],
        &["SET", "redlatch:run_id:b:", "1"],
    ] {
        let error = attack(&server, args).expect_err(&args.join(" "));
        assert_eq!(error.code(), Some("NOPERM"), "{args:?}: {error}");
    }
    // No argument makes our scripts block the server with a long loop.
    let several = RELEASE_SEVERAL.sha1;
    let endless = attack(&server, &["EVALSHA", several, "1", "a:x", &token, "1000000000000000"]);
    assert!(endless.is_err(), "{endless:?}");

    // One application's long ttl and restart guard do not affect the other.
    let (ours, theirs) = (client(&server, "a"), client(&server, "b"));
    ours.declare_fresh().await;
    theirs.declare_fresh().await;
    let mine = ours.try_acquire("job", options()).await.expect("a lock");
    assert_granted(theirs.try_acquire("job", options())).await;
    mine.release().await.expect("a release");
}

#[tokio::test]
async fn a_forged_notification_gives_no_lock_and_delays_nobody() {
    let server = shared_server();
    load_scripts(&server).await;
    let redlatch = client(&server, "b");
    redlatch.declare_fresh().await;
    let guard = redlatch.try_acquire("job", options()).await.expect("a lock");
    let waiting = wait(&redlatch, "job", options());
    let queue = "redlatch:queue:{b:job}";
    eventually("it waits", async || server.query::<u32>(&["ZCARD", queue]) == 1).await;
    // Assume that the attacker knows what only the operator can see.
    let waiter: Vec<String> = server.query(&["ZRANGE", queue, "0", "0"]);
    let channels: Vec<String> = server.query(&["PUBSUB", "CHANNELS", "redlatch:notify:*"]);
    for message in [waiter[0].as_str(), "", "\u{1b}[2J", &"f".repeat(1_000_000)] {
        for channel in &channels {
            attack(&server, &["PUBLISH", channel, message]).expect("it may do that");
        }
    }
    assert!(guard.extend().await.is_ok() && !waiting.is_finished());
    guard.release().await.expect("a release");
    turn_of(waiting).await.release().await.expect("a release");
}

/// A script blocks the server, so its work must be bounded.
#[tokio::test]
async fn one_release_removes_only_some_of_the_waiters_that_are_gone() {
    const WAITERS: usize = 10_000;
    let server = shared_server();
    load_scripts(&server).await;
    let redlatch = client(&server, "a");
    redlatch.declare_fresh().await;
    let guard = redlatch.try_acquire("job", options()).await.expect("a lock");
    let waiters: Vec<_> = (0..WAITERS).map(|waiter| format!("{waiter:032x}")).collect();
    let mut add = vec!["ZADD", "redlatch:queue:{a:job}"];
    add.extend(waiters.iter().flat_map(|waiter| ["1", waiter]));
    attack(&server, &add).expect("its own queue");
    guard.release().await.expect("a release");
    let left: usize = server.query(&["ZCARD", "redlatch:queue:{a:job}"]);
    assert!((WAITERS - 100..WAITERS).contains(&left), "{left}");
}

/// Starts a server that replies `OK` until it receives `last`, and then sends an endless reply.
/// Returns its address and the number of bytes sent.
fn endless_server(
    last: &'static [u8],
    tls: Option<Arc<ServerConfig>>,
) -> (SocketAddr, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address");
    let sent = Arc::new(AtomicUsize::new(0));
    let count = sent.clone();
    thread::spawn(move || {
        for stream in listener.incoming() {
            let (stream, count, tls) = (stream.expect("a client"), count.clone(), tls.clone());
            thread::spawn(move || match tls {
                None => reply_endlessly(stream, last, &count),
                Some(config) => {
                    let session = ServerConnection::new(config).expect("a session");
                    reply_endlessly(StreamOwned::new(session, stream), last, &count);
                }
            });
        }
    });
    (address, sent)
}

fn reply_endlessly(mut stream: impl Read + Write, last: &[u8], sent: &AtomicUsize) {
    let mut buffer = [0; 4096];
    while !last.is_empty() {
        match stream.read(&mut buffer) {
            Ok(0) | Err(_) => return,
            Ok(read) if buffer[..read].windows(last.len()).any(|part| part == last) => break,
            Ok(read) => {
                let commands = buffer[..read].iter().filter(|byte| **byte == b'*').count();
                if stream.write_all(&b"+OK\r\n".repeat(commands)).is_err() {
                    return;
                }
            }
        }
    }
    if stream.write_all(b"$1000000000000\r\n").is_ok() {
        while let Ok(written) = stream.write(&[b'x'; 65_536]) {
            sent.fetch_add(written, Ordering::Relaxed);
        }
    }
}

fn server_config(certificates: &Certificates) -> Arc<ServerConfig> {
    let certificate = CertificateDer::from_pem_file(certificates.server()).expect("a certificate");
    let key = PrivateKeyDer::from_pem_file(certificates.server_key()).expect("a key");
    #[expect(deprecated, reason = "the provider that the client chooses")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config =
        ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = config.expect("TLS 1.3").with_no_client_auth();
    Arc::new(config.with_single_cert(vec![certificate], key).expect("a key that fits"))
}

#[test]
fn an_endless_answer_ends_the_connection() {
    const NAME: &str = "an_endless_answer_ends_the_connection";
    // An upper bound for the kernel's socket buffers at both ends.
    const BUFFERS: usize = 16 * 1024 * 1024;
    let runtime = new_runtime();
    let acquire = async |url: &str| {
        let redlatch = new_client([url]);
        let error = no_quorum(redlatch.acquire("job", patient().wait(Duration::ZERO)).await);
        let (text, (_, address)) = (error.to_string(), url.split_once("://").expect("a URL"));
        assert!(text.contains(address) && text.contains("256 KiB"), "{text}");
    };
    if let Ok(url) = env::var(CHILD) {
        return runtime.block_on(acquire(&url));
    }
    let folder = TempDir::new().expect("a folder");
    let certificates = Certificates::generate(folder.path());
    for last in [&b""[..], b"INFO"] {
        let (address, sent) = endless_server(last, None);
        runtime.block_on(acquire(&format!("redis://{address}")));
        assert!(sent.load(Ordering::Relaxed) < BUFFERS, "{sent:?}");

        let (address, sent) = endless_server(last, Some(server_config(&certificates)));
        let url = format!("rediss://{address}");
        run_in_child(module_path!(), NAME, &url, Some(&certificates.ca()));
        assert!(sent.load(Ordering::Relaxed) < BUFFERS, "TLS: {sent:?}");
    }
}
