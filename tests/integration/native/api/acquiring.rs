//! Tests of acquires, and of how long they wait.

use std::time::{Duration, Instant};

use redlatch::{Error, Guard, Options, Vote};
use redlatch_core::Token;
use redlatch_core::internal::wire::{ACQUIRE, RELEASE};
use redlatch_tests::{Cluster, PATIENCE, in_virtual_time};

use crate::support::{
    FOREVER, Nodes, assert_granted, client, contended, count, ends, holder, invalid, ms, options,
    start, take, total_connections,
};

#[tokio::test]
async fn a_free_lock_is_acquired_on_every_node() {
    let (cluster, redlatch) = start(3);
    let guard = redlatch.acquire("job", options()).await.expect("a free lock");
    assert!(guard.is_valid());
    let token = holder(&cluster, "job").expect("a majority");
    assert!(Token::from_hex(token.as_bytes()).is_ok(), "{token}");
    assert_eq!(cluster.token("job").await, token);
    cluster.release(guard).await;
}

#[tokio::test]
async fn a_duration_alone_is_enough_to_ask_for() {
    let (_cluster, redlatch) = start(1);
    let guard: Guard = redlatch.acquire("job", FOREVER).await.expect("a free lock");
    assert!(redlatch.try_acquire("job", Duration::from_secs(30)).await.is_err());
    drop(guard);
}

#[tokio::test]
async fn a_taken_lock_is_refused_with_the_time_until_it_is_free() {
    let cluster = Cluster::start(3);
    let (ours, theirs) = (client(&cluster), client(&cluster));
    let guard = cluster.granted(ours.acquire("job", options())).await;
    let holder_before = holder(&cluster, "job");
    let error = theirs.try_acquire("job", options()).await.expect_err("it is taken");
    let Error::Contended { retry_after: Some(after), votes, .. } = &error else {
        panic!("{error:?}")
    };
    assert!(*after > Duration::ZERO && *after <= FOREVER, "{after:?}");
    let refused = votes.iter().filter(|(_, vote)| matches!(vote, Vote::Rejected { .. })).count();
    assert!(refused >= 2, "{votes}");
    assert!(error.to_string().contains(": no, for "), "{error}");
    assert_eq!(holder(&cluster, "job"), holder_before);
    cluster.release(guard).await;
    assert_granted(theirs.try_acquire("job", options())).await;
}

#[test]
fn an_acquire_waits_until_the_holders_key_expires() {
    in_virtual_time(async {
        let (cluster, redlatch) = start(3);
        cluster.command(&["SET", "job", "a holder that is gone", "PX", "200"]);
        let guard = redlatch.acquire("job", options()).await.expect("the lock");
        // A minority of the keys may have a moment left.
        assert!(cluster.holds("job", "a holder that is gone") <= 1);
        assert!(guard.is_valid());
    });
}

/// R13.
#[test]
fn attempts_are_bounded_by_their_number() {
    in_virtual_time(async {
        let (nodes, redlatch) = Nodes::with_client(1).await;
        take(&nodes.servers[0], "job");
        let few = options()
            .max_attempts(3.try_into().expect("not zero"))
            .retry_delay(Duration::from_millis(1), Duration::from_millis(2));
        contended(redlatch.acquire("job", few).await);
        redlatch.shutdown().await;
        assert_eq!(count(&nodes.proxies[0], ACQUIRE), 3);
        // One release follows each acquire (R4). The client may send one more when it begins to
        // listen for notifications, and one when it leaves the queue.
        let releases = count(&nodes.proxies[0], RELEASE);
        assert!((3..=5).contains(&releases), "{releases}");
    });
}

/// R13: the client sends nothing after the caller's deadline.
#[tokio::test]
async fn a_deadline_that_has_passed_asks_no_node() {
    let (cluster, redlatch) = start(3);
    let before: Vec<_> = cluster.iter().map(total_connections).collect();
    for deadline in [Instant::now(), Instant::now().checked_sub(PATIENCE).expect("uptime")] {
        let error = redlatch.acquire_by(deadline, "job", options()).await.expect_err("too late");
        assert!(matches!(error, Error::DeadlineExceeded { votes: None, .. }));
        assert!(error.to_string().contains("had already passed"), "{error}");
    }
    redlatch.shutdown().await;
    for (node, before) in cluster.iter().zip(before) {
        // The first call of `total_connections` added one connection.
        assert_eq!(total_connections(node), before + 1);
    }
}

#[test]
fn a_deadline_ends_the_wait_for_a_taken_lock() {
    in_virtual_time(async {
        let (cluster, redlatch) = start(3);
        let far = Instant::now() + FOREVER;
        let guard = cluster.granted(redlatch.acquire_by(far, "job", options())).await;
        let token = holder(&cluster, "job").expect("a majority");
        let deadline = Instant::now() + Duration::from_secs(5);
        let error = redlatch.acquire_by(deadline, "job", options().wait(FOREVER)).await;
        let error = error.expect_err("it is taken");
        assert!(
            matches!(error, Error::Contended { .. } | Error::DeadlineExceeded { .. }),
            "{error:?}"
        );
        assert_eq!(holder(&cluster, "job"), Some(token));
        assert!(guard.is_valid());
    });
}

/// R9: the deadline also cuts a longer node timeout short.
#[test]
fn a_deadline_ends_the_wait_for_silent_nodes() {
    in_virtual_time(async {
        let (cluster, redlatch) = start(3);
        assert_granted(redlatch.acquire("warm", options())).await;
        cluster[0].pause();
        cluster[1].pause();
        let deadline = Instant::now() + Duration::from_secs(5);
        let patient = options().node_timeout(FOREVER).wait(FOREVER);
        let acquire = redlatch.acquire_by(deadline, "job", patient);
        let error = ends(acquire).await.expect_err("silence");
        let votes = error.votes().expect("nodes were asked");
        assert!(
            matches!(error, Error::DeadlineExceeded { .. } | Error::NoQuorum { .. }),
            "{error:?}"
        );
        assert!(votes.iter().take(2).all(|(_, vote)| *vote == Vote::NoAnswer), "{votes}");
        assert!(error.to_string().contains(&format!("{}: no answer yet", cluster[0].addr())));
        // R4, R12: the client releases the third node's key, and the keys that the other nodes set
        // late.
        cluster[0].resume();
        cluster[1].resume();
        cluster.freed("job").await;
    });
}

/// R2: no arithmetic overflows, and the client sends no pointless command.
#[tokio::test]
async fn a_ttl_that_cannot_work_is_refused_before_any_node_is_asked() {
    let (cluster, redlatch) = start(1);
    let before = total_connections(&cluster[0]);
    let (range, too_short) = ("1 ms to 100 years", "leaves no validity");
    for (asked, variant, text) in [
        (Options::new(Duration::ZERO), "Ttl(", range),
        (Options::new(Duration::from_micros(1_500)), "Ttl(", "whole milliseconds"),
        (Options::new(Duration::from_secs(1 << 32)), "Ttl(", range),
        (Options::new(Duration::MAX), "Ttl(", "ttl"),
        (Options::new(ms(1)), "Config(TtlTooShort", too_short),
        (Options::new(ms(2)), "Config(TtlTooShort", too_short),
        (Options::new(ms(100)).min_validity(ms(97)), "Config(", too_short),
        (options().min_validity(FOREVER), "Config(", too_short),
        (options().node_timeout(Duration::ZERO), "Config(NodeTimeoutZero", "node timeout is zero"),
    ] {
        let reason = invalid(redlatch.acquire("job", asked.clone()).await);
        assert!(format!("{reason:?}").starts_with(variant), "{asked:?}: {reason:?}");
        assert!(reason.to_string().contains(text), "{asked:?}: {reason}");
    }
    redlatch.shutdown().await;
    assert_eq!(total_connections(&cluster[0]), before + 1);

    // A very short ttl leaves almost no validity.
    if let Ok(guard) = ends(client(&cluster).acquire("job", ms(4))).await {
        assert!(guard.remaining() < ms(2));
    }
}
