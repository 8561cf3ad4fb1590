//! Runs the two example drivers of `redlatch-core` for custom transports on real servers.

use super::*;

use redlatch_core::embed::{self, Endpoint};
use redlatch_core::{Cause, Config, Quorum, Renewal, Retry};
use redlatch_tests::{Cluster, Fault, FaultProxy, Match, PATIENCE, eventually};

#[expect(dead_code, reason = "it has a `main`, for people")]
#[path = "../../../crates/redlatch-core/examples/custom_transport.rs"]
mod example;

#[expect(dead_code, reason = "it has a `main`, for people")]
#[path = "../../../crates/redlatch-core/examples/blocking_transport.rs"]
mod blocking;

const RESOURCE: &str = "report";

fn addresses(cluster: &Cluster) -> Vec<String> {
    cluster.iter().map(RedisServer::url).collect()
}

fn config(nodes: usize) -> Config {
    Config::new(Quorum::of(nodes).expect("a quorum"), ttl(15_000))
        .and_then(|config| config.with_node_timeout(Duration::from_secs(10)))
        .expect("legal times")
        .with_retry(Retry::within(PATIENCE))
        .with_renewal(Renewal::up_to(Duration::from_secs(3_600)))
}

fn endpoint(nodes: &[String]) -> Endpoint {
    Endpoint::new(nodes).expect("an endpoint")
}

async fn acquire(nodes: &[String]) -> Result<example::Guard, example::Error> {
    example::Driver::start(endpoint(nodes)).acquire(RESOURCE, config(nodes.len())).await
}

async fn nothing_is_left(cluster: &Cluster) {
    let is_free = || cluster.owner_of(RESOURCE).iter().all(|owner| *owner == Owner::Nobody);
    eventually("all keys are gone", async || is_free()).await;
}

#[tokio::test]
async fn one_client_waits_while_another_holds_the_lock() {
    let cluster = Cluster::start(3);
    let nodes = addresses(&cluster);
    let first = acquire(&nodes).await.expect("a free lock");
    assert!(!first.remaining().is_zero());
    let second = tokio::spawn(async move { acquire(&nodes).await });
    // The second client's first attempt is over once it has begun another attempt.
    let scripts = async || -> usize {
        let stats: String = cluster[0].query(&["INFO", "commandstats"]);
        let calls = stats.split("cmdstat_evalsha:calls=").nth(1).expect("a script ran");
        calls.split(',').next().and_then(|calls| calls.parse().ok()).expect("a number")
    };
    eventually("the second client has tried twice", async || scripts().await >= 4).await;
    assert!(!second.is_finished());
    drop(first);
    let second = second.await.expect("no panic").expect("the lock is free again");
    drop(second);
    nothing_is_left(&cluster).await;
}

/// R6, R12: late grants are released, and releases are repeated.
#[tokio::test]
async fn nodes_that_were_hung_are_released_as_well() {
    let cluster = Cluster::start(5);
    cluster[0].pause();
    cluster[1].pause();
    let guard = acquire(&addresses(&cluster)).await.expect("three of five agree");
    drop(guard);
    cluster[0].resume();
    cluster[1].resume();
    nothing_is_left(&cluster).await;
}

#[tokio::test]
async fn an_acquire_that_is_dropped_leaves_nothing() {
    let cluster = Cluster::start(3);
    cluster.iter().for_each(RedisServer::pause);
    let nodes = addresses(&cluster);
    let pending = acquire(&nodes);
    tokio::time::timeout(Duration::from_millis(1), pending)
        .await
        .map(drop)
        .expect_err("no node answers");
    cluster.iter().for_each(RedisServer::resume);
    nothing_is_left(&cluster).await;
}

#[tokio::test]
async fn a_lock_whose_keys_were_deleted_is_lost() {
    let cluster = Cluster::start(3);
    let guard = acquire(&addresses(&cluster)).await.expect("a free lock");
    for node in &cluster.iter().collect::<Vec<_>>()[..2] {
        eventually("it has the lock", async || node.owner_of(RESOURCE) != Owner::Nobody).await;
        node.command(&["DEL", RESOURCE]);
    }
    eventually("a renewal finds the loss", async || guard.remaining().is_zero()).await;
}

#[tokio::test]
async fn the_blocking_driver_releases_a_guard_that_is_dropped() {
    let cluster = Cluster::start(3);
    let driver = blocking::Driver::start(endpoint(&addresses(&cluster)));
    let guard = driver.acquire(RESOURCE, config(3)).expect("a free lock");
    let once = config(3).with_retry(Retry::never());
    let error = driver.acquire(RESOURCE, once).map(drop).expect_err("it is locked");
    let error: &embed::Error = error.downcast_ref().expect("a cause");
    assert!(matches!(error.cause(), Some(Cause::Contended { .. })), "{error}");
    drop(guard);
    nothing_is_left(&cluster).await;
}

/// Only a renewal can notice this before the ttl has passed.
#[tokio::test]
async fn the_blocking_driver_loses_a_lock_whose_keys_were_deleted() {
    let cluster = Cluster::start(3);
    let driver = blocking::Driver::start(endpoint(&addresses(&cluster)));
    let guard = driver.acquire(RESOURCE, config(3)).expect("a free lock");
    assert!(!guard.remaining().is_zero());
    for node in &cluster.iter().collect::<Vec<_>>()[..2] {
        eventually("it has the lock", async || node.owner_of(RESOURCE) != Owner::Nobody).await;
        node.command(&["DEL", RESOURCE]);
    }
    let deadline = tokio::time::Instant::now() + Duration::from_secs(12);
    eventually("a renewal finds the loss", async || guard.remaining().is_zero()).await;
    assert!(tokio::time::Instant::now() < deadline);
}

/// The late replies keep the lock alive, so the endpoint reports neither `Extended` nor `Lost`.
#[test]
fn an_extension_of_the_blocking_driver_fails_if_each_answer_is_late() {
    let server = RedisServer::start();
    let proxy = FaultProxy::start(&server);
    let driver = blocking::Driver::start(endpoint(&[proxy.url()]));
    let config = Config::new(Quorum::of(1).expect("a quorum"), ttl(600_000)).expect("a config");
    let mut guard = driver.acquire(RESOURCE, config.with_retry(Retry::within(PATIENCE))).unwrap();

    let late = config.node_timeout() + Duration::from_millis(200);
    let _rule = proxy.inject(Match::any(), Fault::DelayReply(late));
    let error = guard.extend_for(config.ttl()).expect_err("no answer is in time");
    assert!(error.to_string().contains("in time"), "{error}");
    assert!(!guard.remaining().is_zero());
}

#[rustfmt::skip]
#[cfg(target_os = "linux")]
mod of_the_manual {
use redlatch_core::Instant;

fn now() -> Instant {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::Boottime); // macOS: Monotonic
    time.try_into().map_or(Instant::MAX, Instant::from_duration)
}

fn random_bytes() -> [u8; 16] {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).expect("the system has random bytes");
    bytes
}

#[test]
fn the_clock_and_the_random_bytes_work() {
    let (_, block) = include_str!("../../../docs/embedding.md").split_once("```rust\nfn now").unwrap();
    let (block, _) = block.split_once("```").unwrap();
    assert!(include_str!("custom_transport.rs").contains(block), "copy the block into this file");

    assert!(now() < Instant::MAX);
    assert_ne!(random_bytes(), random_bytes());
}
}
