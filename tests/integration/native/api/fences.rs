//! Fencing tokens (R15).

use std::time::Duration;

use redlatch::{LockState, NodeState};
use redlatch_tests::Cluster;

use crate::support::{builder, contended, holder, invalid, options, start};

/// R15: a lease is granted only when a majority has registered its exact fence.
#[tokio::test]
async fn nodes_whose_numbers_differ_are_brought_to_one_fence() {
    let (cluster, redlatch) = start(3);
    let ahead = 1_u64 << 51;
    for (node, number) in cluster.iter().zip([ahead, ahead + 1_000, ahead + 77]) {
        node.command(&["SET", "redlatch:fence:{job}", &number.to_string()]);
    }
    let guard = redlatch.acquire("job", options()).await.expect("a free lock");
    let fence = guard.fence().expect("a fence");
    let numbers: Vec<u64> =
        cluster.iter().map(|node| node.query(&["GET", "redlatch:fence:{job}"])).collect();
    // A seal with a still larger fence may have been in flight when the grant was decided.
    let registered = numbers.iter().filter(|number| **number >= fence).count();
    assert!(registered >= 2, "{fence} of {numbers:?}");
    assert!(fence > ahead + 77, "above what any majority has: {fence}");
    guard.release().await.expect("a release");

    // Whichever majority grants the next lock, its fence is larger.
    for down in 0..3 {
        cluster[down].pause();
        let next = redlatch.acquire("job", options()).await.expect("two nodes are enough");
        assert!(next.fence() > Some(fence));
        next.release().await.expect("a release");
        cluster[down].resume();
    }
}

#[tokio::test]
async fn a_fence_survives_the_loss_of_a_minority() {
    let (cluster, redlatch) = start(3);
    let guard = cluster.granted(redlatch.acquire("job", options())).await;
    let fence = guard.fence();
    cluster.release(guard).await;
    cluster[1].command(&["FLUSHALL"]);
    let guard = redlatch.acquire("job", options()).await.expect("a free lock");
    assert!(guard.fence() > fence);
}

#[tokio::test]
async fn who_asks_for_no_fence_gets_none_and_leaves_none() {
    let (cluster, redlatch) = start(3);
    let guard = cluster.granted(redlatch.acquire("job", options().without_fence())).await;
    assert_eq!(guard.fence(), None);
    assert_eq!(guard.view().fence(), None);
    guard.extend().await.expect("an extension");
    for node in &cluster {
        let keys: Vec<String> = node.query(&["KEYS", "redlatch:fence:*"]);
        assert_eq!(keys, Vec::<String>::new());
    }
    contended(redlatch.try_acquire("job", options()).await);
    cluster.release(guard).await;
}

#[tokio::test]
async fn a_name_that_can_have_no_fence_can_be_locked_without() {
    let (cluster, redlatch) = start(3);
    let error = invalid(redlatch.acquire("open}brace", options()).await);
    assert!(error.to_string().contains("lock it without a fence"), "{error}");
    let unfenced = options().without_fence();
    let guard = cluster.granted(redlatch.acquire("open}brace", unfenced)).await;
    assert!(holder(&cluster, "open}brace").is_some());
    guard.release().await.expect("a release");
}

/// R15: the fence outlives the lock's key for the configured retention.
#[tokio::test]
async fn a_fence_number_is_kept_for_the_retention() {
    let cluster = Cluster::start(1);
    let days = |days: u64| Duration::from_secs(days * 86_400);
    let redlatch = builder(&cluster).fence_retention(days(30)).build().expect("a client");
    let guard = redlatch.acquire("job", options()).await.expect("a free lock");
    let fence = guard.fence().expect("a fence");
    let left = cluster[0].pttl_ms("redlatch:fence:{job}").expect("a node that runs");
    assert!(left > 29 * 86_400_000 && left <= 30 * 86_400_000, "{left}");
    guard.release().await.expect("a release");
    let inspection = redlatch.inspect("job").await.expect("a name");
    assert_eq!(inspection.state, LockState::Free);
    assert_eq!(inspection.nodes[0].state, Ok(NodeState::Free { fence: Some(fence) }));
}
