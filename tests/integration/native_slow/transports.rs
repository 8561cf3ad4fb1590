//! Nodes behind a custom transport, here the example that uses fred.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use redlatch::transport::{Error, Reply, Transport};
use redlatch::{Options, Redlatch};
use redlatch_example_fred::Fred;
use redlatch_tests::{RedisServer, client_builder, eventually, new_client};
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::support::{FOREVER, channels, endless, ends};

fn fred(server: &RedisServer) -> Fred {
    server.url().parse().expect("a URL")
}

fn client(transport: impl Transport) -> Redlatch {
    let builder = client_builder().connect_timeout(FOREVER);
    builder.transport("a", transport).build().expect("a client")
}

/// A transport that cannot subscribe.
struct SendOnly(Fred);

impl Transport for SendOnly {
    async fn send(&self, command: &[&[u8]]) -> Result<Reply, Error> {
        self.0.send(command).await
    }
}

/// Lets `waiter` wait for a lock, and releases the lock when the queue `is_ready`.
async fn hand_over(
    server: &RedisServer,
    waiter: &Redlatch,
    options: Options,
    is_ready: impl Fn(&[String]) -> bool,
) {
    let holder = new_client([server.url()]);
    let held = ends(holder.acquire("job", endless())).await.expect("it is free");
    let fence = held.fence();
    let release = async {
        let queue = || server.query::<Vec<String>>(&["ZRANGE", "redlatch:queue:{job}", "0", "-1"]);
        eventually("it waits", async || is_ready(&queue())).await;
        held.release().await.expect("it is held");
    };
    let (next, ()) = ends(async { tokio::join!(waiter.acquire("job", options), release) }).await;
    let next = next.expect("its turn");
    assert!(next.fence() > fence);
    ends(next.release()).await.expect("it is held");
}

#[tokio::test]
async fn a_waiter_is_notified_through_its_transport_also_after_the_subscription_was_lost() {
    let server = RedisServer::start();
    let waiter = client(fred(&server));
    // A listener's entry in the queue is its bare nonce. The retry delay rules out polling.
    let listens = |queue: &[String]| queue.iter().any(|place| place.len() == 32);
    let options = endless().wait(10 * FOREVER).retry_delay(FOREVER, FOREVER);
    hand_over(&server, &waiter, options.clone(), listens).await;

    server.command(&["CLIENT", "KILL", "TYPE", "pubsub"]);
    eventually("it subscribes again", async || channels(&server).len() == 1).await;
    hand_over(&server, &waiter, options, listens).await;

    ends(waiter.shutdown()).await;
    eventually("it unsubscribes", async || channels(&server).is_empty()).await;
}

#[tokio::test]
async fn a_waiter_whose_transport_cannot_subscribe_has_a_place_in_the_queue() {
    let server = RedisServer::start();
    let waiter = client(SendOnly(fred(&server)));
    hand_over(&server, &waiter, endless().wait(FOREVER), |queue| !queue.is_empty()).await;
    assert_eq!(channels(&server), [""; 0]);
}

#[tokio::test]
async fn a_wrong_password_ends_the_wait_and_is_not_shown() {
    let server = RedisServer::start();
    let url = format!("redis://nobody:s3cret@{}", server.addr());
    let redlatch = client(url.parse::<Fred>().expect("a URL"));
    let error = ends(redlatch.acquire("job", endless().wait(FOREVER))).await.expect_err("denied");
    let text = error.to_string();
    assert!(text.contains("WRONGPASS") && !text.contains("s3cret"), "{text}");
}

#[tokio::test]
async fn a_node_that_is_down_is_named_and_gets_no_old_commands_when_it_is_back() {
    let server = RedisServer::start();
    server.kill();
    let transport = fred(&server);
    for _ in 0..3 {
        let error = ends(transport.send(&[b"INCR", b"old"])).await.expect_err("it is down");
        assert!(error.to_string().contains("refused"), "{error}");
    }
    server.restart();
    let is_back = async || transport.send(&[b"GET", b"old"]).await.ok() == Some(Reply::Nil);
    eventually("it answers, and has not counted", is_back).await;
}

/// A transport that replies to `INFO` with nil, and to other commands with the function's result.
struct Broken(fn() -> Result<Reply, Error>);

impl Transport for Broken {
    async fn send(&self, command: &[&[u8]]) -> Result<Reply, Error> {
        if command[0] == b"INFO" { Ok(Reply::Nil) } else { self.0() }
    }
}

#[tokio::test]
async fn the_error_of_a_lock_says_what_the_transport_has_done() {
    for (transport, cause) in [
        (Broken(|| Err("the tunnel is closed".into())), "a: the tunnel is closed"),
        (Broken(|| Ok(Reply::Error("-OOM no\r\nmemory\r\n".into()))), "a: OOM no  memory"),
        (Broken(|| panic!("a bug")), "a: the transport panicked"),
    ] {
        let options = endless().wait(Duration::ZERO);
        let error = ends(client(transport).acquire("job", options)).await.expect_err("no vote");
        assert!(error.to_string().contains(cause), "{error}");
    }
}

/// A transport that rejects the first acquire and accepts the second. With `is_late` it does the
/// opposite, and replies to the first acquire only when the test allows it.
struct Scripted {
    is_late: bool,
    may_answer: watch::Receiver<bool>,
    acquires: AtomicUsize,
    late_releases: Arc<AtomicUsize>,
}

impl Transport for Scripted {
    async fn send(&self, command: &[&[u8]]) -> Result<Reply, Error> {
        if command[0] != b"SET" {
            self.late_releases.fetch_add((*self.may_answer.borrow()).into(), Ordering::Relaxed);
            return Ok(Reply::Array(vec![Reply::Int(0)]));
        }
        let is_first = self.acquires.fetch_add(1, Ordering::Relaxed) == 0;
        if is_first && self.is_late {
            self.may_answer.clone().wait_for(|may| *may).await?;
        }
        Ok(if is_first == self.is_late { Reply::Bytes("OK".into()) } else { Reply::Nil })
    }
}

/// R6. The client runs on the test's thread, so that it gets both replies in one scheduler pass.
#[tokio::test]
async fn late_acquires_that_are_answered_together_are_all_released() {
    let (gate, may_answer) = watch::channel(false);
    let late_releases = Arc::new(AtomicUsize::new(0));
    let builder = client_builder().plain().accept_other_nodes().anonymous();
    let builder = (0..5).fold(builder.runtime(Handle::current()), |builder, node| {
        let (may_answer, late_releases) = (may_answer.clone(), late_releases.clone());
        let acquires = AtomicUsize::new(0);
        let transport = Scripted { is_late: node >= 3, may_answer, acquires, late_releases };
        builder.transport(node.to_string(), transport)
    });
    let redlatch = builder.build().expect("a client");
    let _held = ends(redlatch.acquire("job", endless().wait(FOREVER))).await.expect("attempt 2");
    gate.send_replace(true);
    eventually("both are released", async || late_releases.load(Ordering::Relaxed) == 2).await;
}
