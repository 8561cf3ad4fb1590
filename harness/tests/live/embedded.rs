//! Embedded nodes work with the real driver, and their faults behave as documented.

use std::io::{ErrorKind, Read};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use redlatch::{Builder, Error, Options, Redlatch, Vote};
use redlatch_core::Op;
use redlatch_core::internal::Waiting;
use redlatch_harness::embedded::{Behaviour, Cluster, State};
use redlatch_harness::plan::Keep;
use redlatch_node::internal::Command;

/// The timeout of every wait in these tests. Only a hang takes this long.
const PATIENCE: Duration = Duration::from_secs(60);
/// Longer than any test runs.
const FOREVER: Duration = Duration::from_secs(600);
const TTL: Duration = Duration::from_secs(30);

fn cluster(count: usize) -> Cluster {
    Cluster::embedded(count).unwrap()
}

fn builder(cluster: &Cluster) -> Builder {
    let builder = Redlatch::builder().connect_timeout(PATIENCE).ask_timeout(PATIENCE);
    cluster.urls().into_iter().fold(builder, Builder::node)
}

fn driver(cluster: &Cluster) -> Redlatch {
    builder(cluster).build().unwrap()
}

fn patient() -> Options {
    Options::new(TTL).node_timeout(PATIENCE).wait(PATIENCE)
}

/// Returns the largest number of nodes on which one client holds the lock on `resource`.
fn holders(cluster: &Cluster, resource: &str) -> usize {
    let owners: Vec<_> = cluster.iter().filter_map(|node| node.owner(resource)).collect();
    let count = |owner| owners.iter().filter(|other| *other == owner).count();
    owners.iter().map(count).max().unwrap_or(0)
}

async fn eventually(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !condition().await {
        assert!(Instant::now() < deadline, "waited {PATIENCE:?} in vain: {what}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

#[tokio::test]
async fn the_driver_locks_extends_and_releases() {
    let cluster = cluster(5);
    let redlatch = driver(&cluster);
    let guard = redlatch.acquire("report", patient()).await.unwrap();
    assert!(guard.fence().is_some());
    eventually("all have the token", async || holders(&cluster, "report") == 5).await;
    guard.extend().await.unwrap();
    let refused = redlatch.try_acquire("report", patient()).await.unwrap_err();
    assert!(matches!(refused, Error::Contended { .. }), "{refused}");
    guard.release().await.unwrap();
    redlatch.shutdown().await;
    assert_eq!(holders(&cluster, "report"), 0);
}

#[tokio::test]
async fn the_driver_bears_two_of_five_that_hang_and_no_third() {
    let cluster = cluster(5);
    let redlatch = driver(&cluster);
    cluster[0].hang();
    cluster[1].deafen();
    let guard = redlatch.acquire("report", patient()).await.unwrap();
    assert_eq!(holders(&cluster, "report"), 3);
    guard.release().await.unwrap();

    cluster[2].mute();
    let options = Options::new(TTL).node_timeout(Duration::from_millis(50));
    let error = redlatch.try_acquire("report", options).await.unwrap_err();
    let Error::NoQuorum { votes, .. } = error else { panic!("{error}") };
    assert!(votes.iter().take(3).all(|(_, vote)| matches!(vote, Vote::NoAnswer)), "{votes}");
}

#[tokio::test]
async fn the_health_check_finds_nothing_but_that_they_keep_no_data() {
    let cluster = cluster(3);
    let report = driver(&cluster).check_health(TTL).await.unwrap();
    let kinds: Vec<_> = report.diagnostics.iter().map(|it| it.problem.kind()).collect();
    assert_eq!(kinds, ["not_persistent"; 3], "{report:?}");
}

/// R4, R6: commands that a hung node executes late are undone as well.
#[tokio::test]
async fn commands_that_waited_in_a_hung_node_are_carried_out_late_and_undone() {
    let cluster = cluster(3);
    let redlatch = driver(&cluster);
    // Connect to every node before one of them hangs.
    redlatch.acquire("warm-up", patient()).await.unwrap().release().await.unwrap();
    eventually("all are free", async || holders(&cluster, "warm-up") == 0).await;
    let before = cluster[0].commands();
    cluster[0].hang();
    let guard = redlatch.acquire("report", patient()).await.unwrap();
    guard.release().await.unwrap();
    assert_eq!(cluster[0].commands(), before, "it does nothing while it hangs");
    cluster[0].resume();
    eventually("it has caught up", async || cluster[0].commands() > before).await;
    eventually("nothing is left", async || holders(&cluster, "report") == 0).await;
}

#[tokio::test]
async fn a_node_that_was_killed_refuses_connections_and_comes_back() {
    let cluster = cluster(3);
    let redlatch = driver(&cluster);
    redlatch.acquire("a", patient()).await.unwrap().release().await.unwrap();
    cluster[1].kill();
    assert_eq!(cluster[1].state(), State::Down);
    refused(cluster[1].address()).await;
    let guard = redlatch.acquire("b", patient()).await.unwrap();
    assert_eq!(holders(&cluster, "b"), 2);
    guard.release().await.unwrap();

    cluster[1].restart(Keep::All).unwrap();
    eventually("the driver is back on it", async || {
        let guard = redlatch.acquire("c", patient()).await.unwrap();
        let all = holders(&cluster, "c") == 3;
        drop(guard.release().await);
        all
    })
    .await;
}

/// R16, end to end: with the real driver, over TCP.
#[tokio::test]
async fn a_node_that_forgot_does_not_vote() {
    let cluster = cluster(3);
    let redlatch = builder(&cluster).restart_guard(FOREVER).build().unwrap();
    assert_eq!(redlatch.declare_fresh().await.len(), 3);
    let guard = redlatch.acquire("report", patient()).await.unwrap();
    eventually("all have the token", async || holders(&cluster, "report") == 3).await;
    for index in [0, 1] {
        cluster[index].restart(Keep::Nothing).unwrap();
    }
    // Without the restart guard, the two empty nodes would be a majority for another client.
    eventually("both say that they may have forgotten", async || {
        let error = redlatch.try_acquire("report", patient()).await.unwrap_err();
        let votes = error.votes().unwrap();
        votes.iter().filter(|(_, vote)| matches!(vote, Vote::Quarantined { .. })).count() == 2
    })
    .await;
    assert!(guard.is_valid());
}

#[tokio::test]
async fn keys_expire_by_the_node_s_own_clock() {
    let cluster = cluster(3);
    let redlatch = driver(&cluster);
    let guard = redlatch.acquire("report", patient()).await.unwrap();
    eventually("all have the token", async || holders(&cluster, "report") == 3).await;
    cluster[0].jump(30_001);
    assert_eq!(cluster[0].owner("report"), None);
    assert!(cluster[0].clock_offset_ms() >= 30_000);
    cluster[0].jump(-30_001);
    assert!(cluster[0].owner("report").is_some(), "nobody looked, so it is still there");
    cluster[1].drift(99_000_000); // a hundred times as fast
    eventually("30 s have passed for it", async || cluster[1].owner("report").is_none()).await;
    assert!(cluster[2].evict("report"));
    assert!(!cluster[2].evict("report"));
    drop(guard);
}

#[tokio::test]
async fn a_slow_node_delays_nobody_else() {
    let cluster = cluster(3);
    let redlatch = driver(&cluster);
    let warm_up = redlatch.acquire("warm-up", patient()).await.unwrap();
    eventually("all are connected", async || holders(&cluster, "warm-up") == 3).await;
    warm_up.release().await.unwrap();
    let slow = Duration::from_secs(2);
    cluster[0].slow(slow);
    cluster[1].slow(FOREVER);
    let begin = Instant::now();
    let guard = redlatch.acquire("report", patient()).await.unwrap();
    assert!(begin.elapsed() >= slow);
    assert_eq!(holders(&cluster, "report"), 2);
    drop(guard);
}

#[tokio::test]
async fn the_plain_dialect_works_too() {
    let cluster = cluster(3);
    let redlatch = builder(&cluster).plain().build().unwrap();
    let guard = redlatch.acquire("report", patient()).await.unwrap();
    guard.extend().await.unwrap();
    eventually("all have the token", async || holders(&cluster, "report") == 3).await;
    guard.release().await.unwrap();
    redlatch.shutdown().await;
    assert_eq!(holders(&cluster, "report"), 0);
}

/// R18. A subscribed waiter polls only once an hour here, unless a node notifies it.
#[tokio::test]
async fn nodes_notify_waiters() {
    const HOUR: Duration = Duration::from_secs(3600);
    static HAS_LISTENER: AtomicBool = AtomicBool::new(false);
    let noting_listeners: Behaviour = |node, now, command, notify| {
        if let Command::Op { op: Op::Release { position: Some(position), .. }, .. } = command
            && matches!(position.waiting(), Some(Waiting::Listens(_)))
        {
            HAS_LISTENER.store(true, Ordering::Relaxed);
        }
        node.run(now, command, notify)
    };
    let cluster = Cluster::builder(1).behaviour(noting_listeners).start().unwrap();
    let (holder, waiter) = (driver(&cluster), driver(&cluster));
    let options = patient().ttl(FOREVER);
    let guard = holder.acquire("report", options.clone()).await.unwrap();
    let options = options.wait(10 * HOUR).retry_delay(HOUR, HOUR);
    let waiting = tokio::spawn(async move { waiter.acquire("report", options).await.unwrap() });

    // Release only once the waiter is queued and subscribed. After an earlier release, the waiter's
    // first attempt or a poll (a *peek*) would find the lock free without a notification.
    eventually("the waiter listens in the queue", async || HAS_LISTENER.load(Ordering::Relaxed))
        .await;
    guard.release().await.unwrap();
    let granted = tokio::time::timeout(PATIENCE, waiting).await.expect("a notification");
    assert!(granted.unwrap().is_valid());
}

#[tokio::test]
async fn everything_ends_with_the_cluster() {
    let cluster = cluster(2);
    let addresses: Vec<_> = cluster.iter().map(|node| node.address()).collect();
    let open = TcpStream::connect(addresses[0]).unwrap();
    open.set_read_timeout(Some(PATIENCE)).unwrap();
    drop(cluster);
    // A connection that the node had not accepted yet is reset.
    let end = (&open).read(&mut [0]).map_err(|error| error.kind());
    assert!(matches!(end, Ok(0) | Err(ErrorKind::ConnectionReset)), "{end:?}");
    for address in addresses {
        refused(address).await;
    }
}

#[test]
fn a_port_that_is_taken_is_told() {
    let cluster = cluster(1);
    let port = cluster[0].address().port();
    let error = Cluster::builder(1).port(port).start().unwrap_err();
    assert!(error.to_string().contains(&port.to_string()), "{error}");
}

/// Waits until `address` refuses connections. This can take a moment: if another test is spawning a
/// child process, that child has a copy of the listening socket until its `exec`.
async fn refused(address: std::net::SocketAddr) {
    eventually("connections are refused", async || TcpStream::connect(address).is_err()).await;
}
