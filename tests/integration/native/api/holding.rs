//! The state and the operations of a guard.

use std::time::{Duration, Instant};

use redlatch::{Drift, Loss};
use redlatch_tests::{Cluster, in_virtual_time};

use crate::support::{FOREVER, Nodes, client, endless, ends, options, start};

/// A ttl that a test waits for, in virtual time.
const SHORT: Duration = Duration::from_millis(300);

/// R1: the validity counts from before the first byte was sent, minus the drift margin.
#[tokio::test]
async fn a_guard_tells_how_long_it_is_good_for() {
    let (_cluster, redlatch) = start(3);
    let before = Instant::now();
    let guard = redlatch.acquire("job", options()).await.expect("a free lock");
    let validity = FOREVER - FOREVER / 100 - Duration::from_millis(2);
    assert!(guard.remaining() <= validity);
    assert!(guard.remaining() > Duration::ZERO);
    assert!(guard.valid_until() <= Instant::now() + validity);
    assert!(guard.valid_until() > before);
    assert!(guard.is_valid());
    assert!(!guard.is_at_risk());
    assert_eq!(guard.resources().to_string(), "job");
    let view = guard.view();
    assert!(view.is_valid());
    assert!(view.remaining() <= validity);
    assert_eq!(view.fence(), guard.fence());

    let careful = options().drift(Drift::from_ppm(500_000).expect("half"));
    let guard = redlatch.acquire("other", careful).await.expect("a free lock");
    assert!(guard.remaining() < FOREVER / 2);
}

#[tokio::test]
async fn extensions_asked_for_at_once_are_all_answered() {
    let cluster = Cluster::start(3);
    let guard = client(&cluster).acquire("job", options()).await.expect("a free lock");
    let all = futures_util::future::join_all((0..20).map(|_| guard.extend())).await;
    assert!(all.iter().all(Result::is_ok), "{all:?}");
}

/// R11: a timer reports the loss, so no node needs to reply.
#[test]
fn a_lock_that_is_not_extended_is_lost_for_good() {
    in_virtual_time(async {
        let (cluster, redlatch) = start(3);
        let guard = cluster.granted(redlatch.acquire("job", options().ttl(SHORT))).await;
        let (fence, view) = (guard.fence(), guard.view());
        for node in &cluster {
            node.pause();
        }
        let lost = ends(guard.lost()).await;
        assert_eq!(lost, Loss::Expired);
        assert!(!guard.is_valid());
        assert!(!view.is_valid());
        assert_eq!(guard.remaining(), Duration::ZERO);
        assert!(guard.valid_until() <= Instant::now());
        for node in &cluster {
            node.resume();
        }
        assert_eq!(guard.extend().await.unwrap_err().loss(), Some(Loss::Expired));
        assert_eq!(guard.lost().await, Loss::Expired, "a later call gets the loss, too");
        assert_eq!(view.into_lost().await, Loss::Expired);
        assert_eq!(
            (guard.fence(), guard.is_valid()),
            (fence, false),
            "what is written late is refused"
        );
        let error = guard.release().await.expect_err("it is lost");
        assert_eq!(error.loss(), Some(Loss::Expired));
        assert!(error.to_string().contains("was not extended in time"), "{error}");
    });
}

#[tokio::test]
async fn a_guard_that_is_dropped_is_released() {
    let (nodes, redlatch) = Nodes::with_client(3).await;
    drop(redlatch.acquire("job", options()).await.expect("a free lock"));
    nodes.freed("job").await;
    let guard = redlatch.acquire("job", options()).await.expect("a free lock");
    // The guard outlives its client.
    drop(redlatch);
    assert!(guard.is_valid());
    guard.extend().await.expect("an extension");
    nodes.release(guard).await;

    // A shutdown waits for the release on all nodes.
    let redlatch = nodes.connect().await;
    drop(ends(redlatch.try_acquire("other", endless())).await.expect("a free lock"));
    nodes.left_free(&redlatch, "other").await;
}
