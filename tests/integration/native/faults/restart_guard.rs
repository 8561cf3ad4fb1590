//! A node that may have lost keys does not vote until those keys would have expired (R16).

use std::fs;
use std::time::Duration;

use redlatch::{Error, Guard, Redlatch, Vote};
use redlatch_core::internal::wire::{MARKER, QUARANTINE};
use redlatch_tests::{Cluster, Owner, RedisServer, in_virtual_time};

use crate::support::{FOREVER, assert_granted, builder, options, start};

/// The longest ttl in use, where a test waits for it in virtual time.
const MAX_TTL: Duration = Duration::from_secs(2);

fn guarded(cluster: &Cluster, max_ttl: Duration) -> Redlatch {
    builder(cluster).restart_guard(max_ttl).build().expect("a client")
}

/// Creates a guarded client and declares its nodes fresh, so that they vote.
async fn fresh(cluster: &Cluster, max_ttl: Duration) -> Redlatch {
    let redlatch = guarded(cluster, max_ttl);
    assert_eq!(redlatch.declare_fresh().await.len(), cluster.len());
    redlatch
}

#[track_caller]
fn assert_quarantined(result: Result<Guard, Error>, max_ttl: Duration) -> Error {
    let error = result.expect_err("nodes that may have forgotten do not vote");
    let Error::Quarantined { remaining, .. } = &error else { panic!("{error:?}") };
    assert!(*remaining <= max_ttl, "{remaining:?}");
    error
}

/// Returns the node's own time, in milliseconds since 1970.
fn clock_of(node: &RedisServer) -> u128 {
    let (seconds, micros): (u128, u128) = node.query(&["TIME"]);
    seconds * 1_000 + micros / 1_000
}

fn text(key: &[u8]) -> &str {
    str::from_utf8(key).expect("text")
}

/// R16.
#[tokio::test]
async fn a_brand_new_cluster_waits_once() {
    let cluster = Cluster::start(3);
    let redlatch = guarded(&cluster, FOREVER);
    let error = redlatch.try_acquire("job", options()).await;
    let error = assert_quarantined(error, FOREVER);
    let Error::Quarantined { remaining, votes, .. } = &error else { panic!("{error:?}") };
    assert!(*remaining > Duration::ZERO);
    let told = votes.iter().filter(
        |(_, vote)| matches!(vote, Vote::Quarantined { remaining } if *remaining > Duration::ZERO),
    );
    assert!(told.count() >= 2, "{votes}");
    let message = error.to_string();
    assert!(message.contains("are new or may have lost data; try again in "), "{message}");
    let named = cluster
        .iter()
        .filter(|node| message.contains(&format!("{}: quarantined, votes in ", node.addr())));
    assert!(named.count() >= 2, "{message}");
    assert_eq!(cluster.owner_of("job"), vec![Owner::Nobody; 3]);

    // As if the time had passed.
    cluster.command(&["DEL", text(QUARANTINE)]);
    assert_granted(redlatch.try_acquire("job", options())).await;
}

/// R16.
#[tokio::test]
async fn a_cluster_that_is_declared_fresh_votes_at_once() {
    let cluster = Cluster::start(3);
    let redlatch = guarded(&cluster, FOREVER);
    let mut names: Vec<_> =
        redlatch.declare_fresh().await.iter().map(ToString::to_string).collect();
    names.sort();
    let mut expected: Vec<_> = cluster.iter().map(|node| node.addr().to_string()).collect();
    expected.sort();
    assert_eq!(names, expected);
    assert!(redlatch.declare_fresh().await.is_empty(), "they were seen before");
    assert_granted(redlatch.try_acquire("job", options())).await;
}

#[tokio::test]
async fn a_node_that_waits_already_does_not_believe_that_it_is_fresh() {
    let cluster = Cluster::start(1);
    let redlatch = guarded(&cluster, FOREVER);
    assert_quarantined(redlatch.try_acquire("job", options()).await, FOREVER);
    assert!(redlatch.declare_fresh().await.is_empty());
    assert_quarantined(redlatch.try_acquire("job", options()).await, FOREVER);
}

/// The canary: shows the hazard that the restart guard prevents.
#[tokio::test]
async fn without_the_guard_a_restart_of_all_nodes_lets_a_second_holder_in() {
    let (cluster, redlatch) = start(3);
    let first = cluster.granted(redlatch.acquire("job", options())).await;
    cluster.iter().for_each(RedisServer::restart);
    let second = redlatch.acquire("job", options()).await.expect("no node is left to veto");
    assert!(first.is_valid() && second.is_valid());
    // R15: the fences still order the two holders.
    assert!(second.fence() > first.fence());
}

/// R16.
#[test]
fn with_the_guard_a_restarted_majority_lets_nobody_in_until_the_longest_ttl_has_passed() {
    in_virtual_time(async {
        let cluster = Cluster::start(3);
        let redlatch = fresh(&cluster, MAX_TTL).await;
        let first = cluster.granted(redlatch.acquire("job", options().ttl(MAX_TTL))).await;
        for node in cluster.iter().take(2) {
            node.restart();
        }
        let restarted: Vec<_> = cluster.iter().take(2).map(clock_of).collect();
        let mut refusals = 0;
        let second = loop {
            match guarded(&cluster, MAX_TTL).try_acquire("job", options().ttl(MAX_TTL)).await {
                Ok(second) => break second,
                Err(_) => refusals += 1,
            }
        };
        assert!(!first.is_valid(), "two holders");
        assert!(refusals > 0);
        // The second lock's majority includes a restarted node, which has waited by its own clock.
        let waited = cluster
            .iter()
            .zip(&restarted)
            .filter(|(node, since)| clock_of(node) - **since >= MAX_TTL.as_millis());
        assert!(waited.count() >= 1);
        second.release().await.expect("a release");
    });
}

/// R13, R16.
#[test]
fn an_acquire_waits_for_the_end_of_the_quarantine() {
    in_virtual_time(async {
        let cluster = Cluster::start(3);
        let redlatch = guarded(&cluster, MAX_TTL);
        let guard =
            redlatch.acquire("job", options().ttl(MAX_TTL)).await.expect("the nodes vote again");
        let waiting =
            cluster.iter().filter(|node| node.owner_of(text(QUARANTINE)) != Owner::Nobody);
        assert!(waiting.count() <= 1);
        guard.release().await.expect("a release");
        assert_granted(redlatch.try_acquire("job", options().ttl(MAX_TTL))).await;
    });
}

/// Checks that neither the held lock nor another one can be acquired.
async fn assert_nobody_gets_in(redlatch: &Redlatch) {
    // The third node still has this key, so the error need not be `Quarantined`.
    let error = redlatch.try_acquire("job", options()).await.expect_err("no vote");
    let mut votes = error.votes().expect("votes").iter();
    assert!(votes.any(|(_, vote)| matches!(vote, Vote::Quarantined { .. })), "{error}");
    assert_quarantined(redlatch.try_acquire("other", options()).await, FOREVER);
    assert!(redlatch.declare_fresh().await.is_empty(), "they wait already");
}

/// R16: this key survived, but the client cannot know whether others were lost.
#[tokio::test]
async fn a_node_that_restarts_with_its_data_is_quarantined_as_well() {
    // Otherwise Redis may defer a write while it syncs an earlier one, and lose it in the restart.
    let always = ["--appendfsync", "always"];
    let cluster = Cluster::start_with(3, |_, builder| builder.append_only().args(&always));
    let redlatch = fresh(&cluster, FOREVER).await;
    let guard = cluster.granted(redlatch.acquire("job", options())).await;
    for node in cluster.iter().take(2) {
        node.restart();
    }
    assert!(!cluster.owner_of("job").contains(&Owner::Nobody));
    assert_nobody_gets_in(&redlatch).await;
    // The holder's key survived, so it can still extend the lock.
    guard.extend().await.expect("an extension");
    guard.release().await.expect("a release");
}

/// R16: `FLUSHALL` also deletes the marker.
#[tokio::test]
async fn a_node_that_was_flushed_is_quarantined() {
    let cluster = Cluster::start(3);
    let redlatch = fresh(&cluster, FOREVER).await;
    let guard = cluster.granted(redlatch.acquire("job", options())).await;
    for node in cluster.iter().take(2) {
        node.command(&["FLUSHALL"]);
    }
    assert_nobody_gets_in(&redlatch).await;
    assert!(guard.is_valid());
}

/// R16: a snapshot from before the lock has the marker of a process that has ended.
#[tokio::test]
async fn a_node_that_was_restored_from_an_old_snapshot_is_quarantined() {
    // The fixture disables automatic snapshots, but a server still loads one.
    let cluster = Cluster::start(3);
    let redlatch = fresh(&cluster, FOREVER).await;
    for node in &cluster {
        node.command(&["SAVE"]);
        fs::copy(node.directory().join("dump.rdb"), node.directory().join("old.rdb"))
            .expect("a snapshot");
    }
    drop(redlatch);
    let restore = |node: &RedisServer| {
        node.kill();
        fs::rename(node.directory().join("old.rdb"), node.directory().join("dump.rdb"))
            .expect("a snapshot");
        node.restart();
        assert_ne!(node.owner_of(text(MARKER)), Owner::Nobody, "the snapshot has a marker");
    };
    let redlatch = guarded(&cluster, FOREVER);
    let first = cluster.granted(redlatch.acquire("job", options())).await;
    cluster.iter().take(2).for_each(restore);
    assert_eq!(cluster[0].owner_of("job"), Owner::Nobody, "the snapshot has no lock");
    assert_nobody_gets_in(&redlatch).await;
    assert!(first.is_valid());
}

/// R16: a lease must not outlast the quarantine.
#[test]
fn a_ttl_above_the_longest_is_refused() {
    in_virtual_time(async {
        let cluster = Cluster::start(3);
        let redlatch = fresh(&cluster, MAX_TTL).await;
        let longer = options().ttl(MAX_TTL + Duration::from_millis(1));
        let error = redlatch.try_acquire("job", longer).await.expect_err("it is too long");
        let message = error.to_string();
        assert!(message.contains("the ttl is longer than the restart guard"), "{message}");
        assert_eq!(cluster.owner_of("job"), vec![Owner::Nobody; 3]);
        let longest = options().ttl(MAX_TTL);
        assert_granted(redlatch.try_acquire("job", longest)).await;
    });
}

/// R16: the quarantine ends without an operator.
#[test]
fn a_minority_in_quarantine_hurts_nobody_and_votes_again_after() {
    in_virtual_time(async {
        let cluster = Cluster::start(3);
        let redlatch = fresh(&cluster, MAX_TTL).await;
        redlatch.using("job", options().ttl(MAX_TTL), async |_| {}).await.expect("a free lock");
        cluster[0].restart();
        let guard =
            redlatch.try_acquire("job", options().ttl(MAX_TTL)).await.expect("two are enough");
        assert_eq!(cluster[0].owner_of("job"), Owner::Nobody);
        guard.release().await.expect("a release");

        // With the second node down, a majority needs the first.
        cluster[1].kill();
        let guard = redlatch.acquire("job", options().ttl(MAX_TTL)).await.expect("it votes again");
        assert_ne!(cluster[0].owner_of("job"), Owner::Nobody);
        guard.release().await.expect("a release");
    });
}

/// R16: five nodes tolerate two that do not vote, for either reason.
#[tokio::test]
async fn nodes_in_quarantine_and_nodes_that_are_down_add_up() {
    let cluster = Cluster::start(5);
    let redlatch = fresh(&cluster, FOREVER).await;
    cluster[0].kill();
    cluster[1].restart();
    assert_granted(redlatch.acquire("job", options())).await;
    cluster[2].restart();
    assert_quarantined(redlatch.try_acquire("job", options()).await, FOREVER);
    cluster[3].kill();
    let error = redlatch.try_acquire("job", options()).await.expect_err("one votes");
    assert!(matches!(error, Error::Quarantined { .. } | Error::NoQuorum { .. }), "{error:?}");
}
