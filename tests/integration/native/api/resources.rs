//! Locks on several resources, and names that cannot be locked.

use redlatch::{InvalidInput, LockState, Resources};
use redlatch_tests::{Cluster, Owner, eventually};

use crate::support::{
    builder, client, contended, holder, invalid, options, start, total_connections,
};

const PAIR: [&str; 2] = ["{order:7}:stock", "{order:7}:invoice"];

#[tokio::test]
async fn several_resources_are_locked_and_released_together() {
    let (cluster, redlatch) = start(3);
    let guard = redlatch.acquire(PAIR, options()).await.expect("free locks");
    let token = holder(&cluster, PAIR[0]).expect("a majority");
    assert_eq!(holder(&cluster, PAIR[1]), Some(token));
    assert!(guard.fence().is_some());
    assert_eq!(guard.resources(), &Resources::from(PAIR));
    guard.extend().await.expect("an extension");
    cluster.release(guard).await;
}

#[tokio::test]
async fn sets_that_share_a_resource_exclude_each_other() {
    let (cluster, redlatch) = start(3);
    let first = cluster.granted(redlatch.acquire(["{a:b}1", "{a:b}2"], options())).await;
    for overlap in [vec!["{a:b}2", "{a:b}3"], vec!["{a:b}0", "{a:b}1"], vec!["{a:b}2"]] {
        contended(redlatch.try_acquire(overlap, options()).await);
    }
    cluster.freed("{a:b}3").await;
    cluster.freed("{a:b}0").await;
    let apart = redlatch.try_acquire(["{a:b}3", "{a:b}4"], options()).await.expect("free locks");
    let fence = first.fence();
    first.release().await.expect("a release");
    apart.release().await.expect("a release");
    // R15: the two sets share a key, so their fences are ordered.
    let next = redlatch.acquire(["{a:b}2", "{a:b}3"], options()).await.expect("free locks");
    assert!(next.fence() > fence);
}

#[tokio::test]
async fn a_node_takes_all_resources_or_none() {
    let (cluster, redlatch) = start(3);
    cluster[0].command(&["SET", PAIR[1], "somebody"]);
    let guard = redlatch.acquire(PAIR, options()).await.expect("a majority is free");
    let token = holder(&cluster, PAIR[0]).expect("a majority");
    eventually("two nodes have it", async || cluster.holds(PAIR[1], &token) == 2).await;
    assert_eq!(cluster[0].owner_of(PAIR[0]), Owner::Nobody);
    assert_eq!(cluster[0].owner_of(PAIR[1]), Owner::Token("somebody".to_owned()));
    guard.release().await.expect("a release");

    // If two nodes each have one of the keys, the attempt fails and leaves no key behind.
    cluster[1].command(&["SET", PAIR[0], "somebody"]);
    contended(redlatch.try_acquire(PAIR, options()).await);
    let left = || {
        cluster[2].owner_of(PAIR[0]) == Owner::Nobody
            && cluster[2].owner_of(PAIR[1]) == Owner::Nobody
            && cluster[0].owner_of(PAIR[0]) == Owner::Nobody
            && cluster[1].owner_of(PAIR[1]) == Owner::Nobody
    };
    eventually("nothing is left", async || left()).await;
}

#[tokio::test]
async fn names_that_cannot_be_locked_are_refused_before_any_node_is_asked() {
    let (cluster, redlatch) = start(1);
    let before = total_connections(&cluster[0]);
    let (longest, too_long) = ("x".repeat(1024), "x".repeat(1025));
    let nine: Vec<_> = (0..9).map(|i| format!("{{tag}}{i}")).collect();
    let none: Vec<&str> = Vec::new();
    let table: Vec<(Resources, &str)> = vec![
        (["stock", "invoice"].into(), "a part in braces, as in {order:7}:stock"),
        ([PAIR[0], PAIR[1], PAIR[0]].into(), "resource 3 was named before"),
        ("".into(), "0 bytes; it must have 1 to 1024"),
        (["{t}1", ""].into(), "the name of resource 2 has 0 bytes"),
        (too_long.as_str().into(), "1025 bytes; it must have 1 to 1024"),
        (none.into(), "0 resources were named; a lock takes 1 to 8"),
        (nine.into(), "9 resources were named; a lock takes 1 to 8"),
        ("open}brace".into(), "has a closing brace but no hash tag"),
    ];
    for (resources, expected) in table {
        let error = invalid(redlatch.acquire(&resources, options()).await);
        assert!(matches!(error, InvalidInput::Resources(_)), "{error:?}");
        assert!(error.to_string().contains(expected), "{error}");
    }
    redlatch.shutdown().await;
    assert_eq!(total_connections(&cluster[0]), before + 1);

    let redlatch = client(&cluster);
    let guard = redlatch.acquire(&longest, options()).await.expect("1024 bytes are allowed");
    assert_eq!(cluster.owner_of(&longest), [Owner::Token(holder(&cluster, &longest).expect("it"))]);
    guard.release().await.expect("a release");
}

#[tokio::test]
async fn a_name_is_bytes() {
    let (cluster, redlatch) = start(1);
    let name: &[u8] = b"\x00\xff\r\n $3 {";
    let guard = redlatch.acquire(name, options()).await.expect("a free lock");
    let keys: Vec<Vec<u8>> = cluster[0].query(&["KEYS", "*"]);
    assert!(keys.iter().any(|key| key == name), "{keys:?}");
    assert!(redlatch.try_acquire(name, options()).await.is_err());
    guard.release().await.expect("a release");
}

#[tokio::test]
async fn a_prefix_is_put_before_every_key_and_shown_nowhere() {
    let cluster = Cluster::start(3);
    let prefixed = builder(&cluster).key_prefix("app:").build().expect("a client");
    let plain = client(&cluster);
    let guard = prefixed.acquire("job", options()).await.expect("a free lock");
    assert!(holder(&cluster, "app:job").is_some());
    assert!(cluster.is_free("job"));
    assert_eq!(guard.resources().to_string(), "job");
    let other = plain.acquire("job", options()).await.expect("another key");
    contended(plain.try_acquire("app:job", options()).await);
    let inspection = prefixed.inspect("job").await.expect("a name");
    assert!(matches!(inspection.state, LockState::Held { .. }), "{inspection:?}");
    guard.release().await.expect("a release");
    cluster.freed("app:job").await;
    assert!(holder(&cluster, "job").is_some());
    drop(other);

    let long = "x".repeat(1022);
    let error = invalid(prefixed.acquire(long.as_str(), options()).await).to_string();
    assert!(error.contains("1026 bytes"), "the key is what counts: {error}");
}

#[tokio::test]
async fn a_prefix_may_give_all_names_one_hash_tag() {
    let cluster = Cluster::start(3);
    let redlatch = builder(&cluster).key_prefix("{app}:").build().expect("a client");
    let guard = redlatch.acquire(["stock", "invoice"], options()).await.expect("free locks");
    assert!(holder(&cluster, "{app}:invoice").is_some());
    cluster.taken("{app}:invoice").await;
    let parts = guard.into_parts().expect("a lease");
    assert_eq!(parts.resources.to_string(), "stock, invoice");
    redlatch.release(&parts).await.expect("a release");
    cluster.freed("{app}:invoice").await;
}

#[tokio::test]
async fn several_names_of_which_one_has_no_queue_are_released() {
    let (cluster, redlatch) = start(3);
    let guard = redlatch.acquire(["{b}", "{b}job"], options().without_fence()).await;
    cluster.release(guard.expect("free locks")).await;
}
