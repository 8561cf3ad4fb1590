//! The blocking client, in a program without any runtime.

use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use redlatch::blocking::Redlatch;
use redlatch::{Error, LockState, Loss};
use redlatch_tests::{Cluster, PATIENCE, eventually_blocking};

use crate::support::{FOREVER, block_on, builder, client, contended, eager, options};

fn blocking_client(cluster: &Cluster) -> Redlatch {
    client(cluster).into()
}

#[test]
fn a_lock_is_taken_extended_and_released() {
    let cluster = Cluster::start(3);
    let redlatch = blocking_client(&cluster);
    let guard = redlatch.acquire("job", options()).expect("a free lock");
    assert!(guard.is_valid());
    assert!(guard.fence().is_some());
    assert!(guard.remaining() > Duration::ZERO && guard.remaining() < FOREVER);
    assert!(guard.valid_until() > Instant::now());
    assert_eq!(guard.view().fence(), guard.fence());
    assert_eq!(guard.resources().to_string(), "job");
    assert!(!guard.is_at_risk());
    cluster.command(&["PEXPIRE", "job", "60000"]);
    guard.extend().expect("an extension");
    let extended = cluster.pttl_ms("job").iter().filter(|left| **left > Some(60_000)).count();
    assert!(extended >= 2);

    contended(redlatch.try_acquire("job", options()));
    let inspection = redlatch.inspect("job").expect("a name");
    assert!(matches!(inspection.state, LockState::Held { .. }), "{inspection:?}");

    guard.release().expect("a release");
    block_on(cluster.freed("job"));
    assert_eq!(redlatch.inspect("job").expect("a name").state, LockState::Free);
    redlatch.try_acquire("job", options()).expect("a free lock").release().expect("a release");
}

#[test]
fn work_is_done_under_a_lock_that_is_renewed_and_released() {
    let cluster = Cluster::start(3);
    let redlatch = blocking_client(&cluster);
    let renewed = options().ttl(Duration::from_secs(15));
    let output = redlatch.using("job", renewed, |lease| {
        assert!(lease.fence().is_some());
        contended(redlatch.try_acquire("job", options()));
        let before = Cell::new(lease.remaining());
        eventually_blocking("it is renewed", || before.replace(lease.remaining()) < before.get());
        lease.is_valid()
    });
    assert_eq!(output, Ok(true));
    block_on(cluster.freed("job"));

    let panics = || redlatch.using("job", options(), |_| panic!("this panic is part of the test"));
    let panicked: Result<Result<(), _>, _> =
        std::panic::catch_unwind(std::panic::AssertUnwindSafe(panics));
    assert!(panicked.is_err());
    block_on(cluster.freed("job"));
}

/// R11: the client cannot stop a thread, so `using` reports the loss when the work returns.
#[test]
fn work_that_outlasts_its_lock_is_told_so() {
    let cluster = Cluster::start(3);
    let redlatch = blocking_client(&cluster);
    let bounded = options().renew_up_to(Duration::from_millis(300));
    let output = redlatch.using("job", bounded, |lease| {
        while lease.is_valid() {
            thread::yield_now();
        }
    });
    let error = output.unwrap_err();
    assert_eq!(error.loss(), Some(Loss::MaxHold));
    assert!(error.to_string().starts_with("lock job was lost: "), "{error}");
    redlatch.shutdown_within(PATIENCE);
    assert!(cluster.is_already_free("job"), "shutdown waits for releases");
}

#[test]
fn a_client_is_made_from_urls_alone() {
    let cluster = Cluster::start(1);
    let redlatch = Redlatch::new(cluster.urls()).expect("a client");
    let guard = redlatch.acquire(["{a}1", "{a}2"], options()).expect("free locks");
    drop(guard);
    redlatch.shutdown_within(PATIENCE);
    assert!(cluster.is_free("{a}1"));
    assert_eq!(redlatch.acquire("job", FOREVER).map(drop), Err(Error::Closed));
    let nobody: [&str; 0] = [];
    assert!(Redlatch::new(nobody).is_err());
}

/// R13.
#[test]
fn a_deadline_is_kept() {
    let cluster = Cluster::start(3);
    let redlatch = blocking_client(&cluster);
    let error = redlatch.acquire_by(Instant::now(), "job", options()).expect_err("it is late");
    assert!(matches!(error, Error::DeadlineExceeded { votes: None, .. }));
    let later = Instant::now() + FOREVER;
    let guard = redlatch.acquire_by(later, "job", options()).expect("a free lock");
    let soon = Instant::now() + Duration::from_millis(200);
    assert!(redlatch.acquire_by(soon, "job", options()).is_err());
    assert!(guard.is_valid());
}

/// R11.
#[test]
fn a_thread_waits_for_the_loss() {
    let cluster = Cluster::start(3);
    let redlatch = blocking_client(&cluster);
    let lost = |resource| {
        let guard = redlatch.acquire(resource, options()).expect("a free lock");
        block_on(cluster.taken(resource));
        thread::scope(|scope| {
            let waiting = scope.spawn(|| guard.wait_until_lost());
            cluster.command(&["DEL", resource]);
            assert_eq!(guard.extend().unwrap_err().loss(), Some(Loss::Rejected));
            assert_eq!(waiting.join().expect("no panic"), Loss::Rejected);
        });
        assert!(!guard.is_valid());
        guard
    };

    assert_eq!(lost("one").release().unwrap_err().loss(), Some(Loss::Rejected));
    assert_eq!(lost("other").into_parts().unwrap_err().loss(), Some(Loss::Rejected));
}

#[test]
fn a_lease_is_handed_over() {
    let cluster = Cluster::start(3);
    let (giver, taker) = (blocking_client(&cluster), blocking_client(&cluster));
    let guard = giver.acquire("job", options()).expect("a free lock");
    let fence = guard.fence();
    block_on(cluster.taken("job"));
    let parts = guard.into_parts().expect("a lease");
    drop(giver);
    let guard = taker.adopt(&parts, &options()).expect("a lease");
    assert_eq!(guard.fence(), fence);
    guard.extend().expect("an extension");
    let parts = guard.into_parts().expect("a lease");
    taker.release(&parts).expect("a release");
    block_on(cluster.freed("job"));
    let ended = redlatch::LeaseParts { valid_until: std::time::SystemTime::now(), ..parts };
    let error = taker.adopt(&ended, &options()).expect_err("it has ended");
    assert_eq!(error.loss(), Some(Loss::Expired));
    assert_eq!(taker.release(&ended).unwrap_err().loss(), Some(Loss::Expired));
}

/// R16.
#[test]
fn nodes_are_declared_fresh() {
    let cluster = Cluster::start(3);
    let builder = builder(&cluster).restart_guard(FOREVER);
    let redlatch: Redlatch = builder.build().expect("a client").into();
    assert_eq!(redlatch.declare_fresh().len(), 3);
    assert!(redlatch.declare_fresh().is_empty());
    redlatch.try_acquire("job", options()).expect("a free lock").release().expect("a release");
}

/// Half of the threads share a client, and the others have one client each.
#[test]
fn threads_exclude_each_other() {
    let cluster = Cluster::start(3);
    let eager = eager();
    let (inside, shared) = (AtomicUsize::new(0), blocking_client(&cluster));
    thread::scope(|scope| {
        for worker in 0..6 {
            let redlatch = if worker < 3 { shared.clone() } else { blocking_client(&cluster) };
            let (inside, eager) = (&inside, eager.clone());
            scope.spawn(move || {
                for _ in 0..5 {
                    let guard = redlatch.acquire("job", &eager).expect("a turn");
                    assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0, "somebody is inside");
                    thread::yield_now();
                    assert_eq!(inside.fetch_sub(1, Ordering::SeqCst), 1);
                    guard.release().expect("a release");
                }
            });
        }
    });
    block_on(cluster.freed("job"));
}

#[test]
fn a_guard_moves_between_threads_and_is_released_where_it_is_dropped() {
    let cluster = Cluster::start(3);
    let redlatch = blocking_client(&cluster);
    let guard = redlatch.acquire("job", options()).expect("a free lock");
    let view = guard.view();
    drop(redlatch);
    let told = thread::spawn(move || guard.is_valid()).join().expect("no panic");
    assert!(told);
    block_on(cluster.freed("job"));
    assert!(!view.is_valid());
}
