//! A lease that is handed to another process.

use std::time::{Duration, SystemTime};

use redlatch::{Builder, LeaseParts, Loss, Redlatch};
use redlatch_core::Token;
use redlatch_tests::{Cluster, client_builder, eventually, in_virtual_time};

use crate::support::{
    FOREVER, client, contended, ends, hex, holder, invalid, options, ready, start,
};

/// Acquires a lock on every node and returns its lease.
async fn parts_of(cluster: &Cluster, redlatch: &Redlatch, resource: &str) -> LeaseParts {
    let guard = cluster.granted(redlatch.acquire(resource, options())).await;
    guard.into_parts().expect("a lease")
}

#[tokio::test]
async fn a_lease_is_handed_over_and_held_on() {
    let cluster = Cluster::start(3);
    let (giver, taker) = (client(&cluster), client(&cluster));
    let guard = cluster.granted(giver.acquire("job", options())).await;
    let token = holder(&cluster, "job").expect("a majority");
    let (fence, view) = (guard.fence(), guard.view());
    let parts = guard.into_parts().expect("a lease");
    assert_eq!(hex(parts.token), token);
    assert_eq!((parts.fence, parts.ttl), (fence, FOREVER));
    assert_eq!(parts.resources.to_string(), "job");
    assert!(parts.valid_until > SystemTime::now());
    eventually("it is somebody else's now", async || !view.is_valid()).await;

    // The lock stays held in transit, even if the giver shuts down.
    drop(view);
    giver.shutdown().await;
    drop(giver);
    assert_eq!(holder(&cluster, "job"), Some(token.clone()));

    // The lease can be rebuilt from text.
    let sent = LeaseParts {
        token: Token::from_hex(token.as_bytes()).expect("a token"),
        resources: "job".into(),
        ..parts.clone()
    };
    assert_eq!(sent, parts);

    let adopted = taker.adopt(&sent, &options()).expect("it is still held");
    assert!(adopted.is_valid());
    assert_eq!(adopted.fence(), fence);
    let left = parts.valid_until.duration_since(SystemTime::now()).expect("it is later");
    assert!(adopted.remaining() <= left, "adopting adds no time");
    cluster.command(&["PEXPIRE", "job", "60000"]);
    adopted.extend().await.expect("an extension");
    cluster.all("it is extended", |node| node.pttl_ms("job") > Some(60_000)).await;
    assert_eq!(holder(&cluster, "job"), Some(token));
    cluster.release(adopted).await;
}

/// `into_parts` consumes the guard. That must not release the lock, whether the client's thread
/// sees the drop or the handover first.
#[tokio::test]
async fn a_guard_that_hands_its_lease_over_releases_nothing() {
    let (cluster, redlatch) = start(1);
    let names: Vec<_> = (0..500).map(|index| format!("job {index}")).collect();
    for name in &names {
        let guard = redlatch.acquire(name.as_str(), options()).await.expect("a free lock");
        guard.into_parts().expect("a lease");
    }
    redlatch.shutdown().await;
    let released = names.iter().filter(|name| holder(&cluster, name).is_none());
    assert_eq!(released.count(), 0);
}

#[tokio::test]
async fn an_adopted_lease_is_a_guard_like_any_other() {
    let (cluster, redlatch) = start(3);
    let parts = parts_of(&cluster, &redlatch, "job").await;
    contended(redlatch.try_acquire("job", options()).await);
    let again = redlatch.adopt(&parts, &options()).expect("a lease").into_parts();
    let again = again.expect("a lease");
    assert_eq!((again.token, again.fence), (parts.token, parts.fence));
    drop(redlatch.adopt(&again, &options()).expect("a lease"));
    cluster.freed("job").await;
    // R15.
    let next = redlatch.acquire("job", options()).await.expect("a free lock");
    assert!(next.fence() > parts.fence);
}

/// R14.
#[test]
fn an_adopted_lease_renews_itself_if_asked() {
    in_virtual_time(async {
        let (cluster, redlatch) = start(3);
        let parts = parts_of(&cluster, &redlatch, "job").await;
        let brief = options().renew_up_to(Duration::from_millis(300));
        let guard = redlatch.adopt(&parts, &brief).expect("a lease");
        let lost = ends(guard.lost()).await;
        assert_eq!(lost, Loss::MaxHold);
    });
}

/// R11: another client may have held the lock since.
#[tokio::test]
async fn a_lease_that_has_ended_cannot_be_adopted_but_its_keys_are_released() {
    let (cluster, redlatch) = start(3);
    let parts = parts_of(&cluster, &redlatch, "job").await;
    let token = holder(&cluster, "job");
    let ended = LeaseParts { valid_until: SystemTime::now(), ..parts.clone() };
    let long_ago = LeaseParts { valid_until: SystemTime::UNIX_EPOCH, ..parts.clone() };
    for lapsed in [&ended, &long_ago] {
        let error = redlatch.adopt(lapsed, &options()).expect_err("it has ended");
        assert_eq!(error.loss(), Some(Loss::Expired));
        assert!(error.to_string().contains("lock job was lost"), "{error}");
    }
    assert_eq!(holder(&cluster, "job"), token, "a look changes nothing");
    // R12.
    assert_eq!(redlatch.release(&ended).await.unwrap_err().loss(), Some(Loss::Expired));
    cluster.freed("job").await;
}

/// Even if the giver's wall clock is ahead, the taker gets at most one ttl.
#[tokio::test]
async fn a_lease_from_the_future_is_good_for_its_ttl_at_most() {
    let (cluster, redlatch) = start(1);
    let parts = parts_of(&cluster, &redlatch, "job").await;
    let future = LeaseParts { valid_until: SystemTime::now() + 10 * FOREVER, ..parts };
    let guard = redlatch.adopt(&future, &options()).expect("a lease");
    assert!(guard.remaining() < FOREVER);
}

#[tokio::test]
async fn parts_are_released_without_adopting_them() {
    let cluster = Cluster::start(3);
    let (giver, taker) = (client(&cluster), client(&cluster));
    let parts = parts_of(&cluster, &giver, "job").await;
    taker.release(&parts).await.expect("a release");
    cluster.freed("job").await;
    // A second release leaves the next holder's lock alone.
    let other = giver.acquire("job", options()).await.expect("a free lock");
    let token = holder(&cluster, "job");
    let error = taker.release(&parts).await.expect_err("there is nothing to release");
    assert_eq!(error.loss(), Some(redlatch::Loss::Rejected));
    assert_eq!(holder(&cluster, "job"), token);
    assert!(other.is_valid());
}

#[tokio::test]
async fn parts_that_no_lock_can_have_are_refused() {
    let (cluster, redlatch) = start(1);
    let parts = parts_of(&cluster, &redlatch, "job").await;
    for wrong in [
        LeaseParts { ttl: Duration::ZERO, ..parts.clone() },
        LeaseParts { resources: "".into(), ..parts.clone() },
        LeaseParts { resources: ["one", "two"].into(), ..parts.clone() },
    ] {
        invalid(redlatch.adopt(&wrong, &options()));
        invalid(redlatch.release(&wrong).await);
    }
    redlatch.release(&parts).await.expect("a release");
}

#[test]
fn a_lost_lease_has_no_parts() {
    in_virtual_time(async {
        let (_cluster, redlatch) = start(1);
        let brief = options().ttl(Duration::from_millis(300));
        let guard = redlatch.acquire("job", brief).await.expect("a free lock");
        ends(guard.lost()).await;
        assert_eq!(guard.into_parts().unwrap_err().loss(), Some(Loss::Expired));
    });
}

#[tokio::test]
async fn several_resources_and_a_lock_without_a_fence_are_handed_over() {
    let (cluster, redlatch) = start(3);
    let unfenced = options().without_fence();
    let guard = cluster.granted(redlatch.acquire(["{a}1", "{a}2"], unfenced.clone())).await;
    let parts = guard.into_parts().expect("a lease");
    assert_eq!(parts.fence, None);
    let guard = redlatch.adopt(&parts, &unfenced).expect("a lease");
    assert_eq!(guard.fence(), None);
    guard.extend().await.expect("an extension");
    cluster.release(guard).await;
}

#[tokio::test]
async fn a_probation_outlasts_a_hand_over_to_a_client_that_lists_the_nodes_in_reverse() {
    let (cluster, giver) = start(3);
    let reversed = cluster.urls().iter().rev().fold(client_builder(), Builder::node);
    let taker = ready(reversed.accept_other_nodes()).await;

    for (emptied, is_held) in [(2, true), (0, false)] {
        let renewed = options().ttl(Duration::from_secs(6)).renew_up_to(FOREVER);
        let guard = cluster.granted(giver.acquire("job", renewed)).await;
        cluster[2].command(&["DEL", "job"]);
        cluster.taken("job").await;
        let parts = guard.into_parts().expect("a lease");
        assert_ne!(parts.probation, 0);

        cluster[emptied].command(&["DEL", "job"]);
        let guard = taker.adopt(&parts, &options()).expect("it is held");
        assert_eq!(guard.extend().await.is_ok(), is_held, "node {emptied}");
        cluster.command(&["DEL", "job"]);
    }
}
