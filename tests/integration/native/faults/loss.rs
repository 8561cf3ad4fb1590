//! How the native client extends, renews and loses locks, on real servers.
//!
//! The comments name other Redlock clients that were observed to fail in these cases.

use std::future::pending;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use redlatch::{Error, Guard, LeaseView, Loss, Options, Vote};
use redlatch_core::internal::wire::{EXTEND, RELEASE};
use redlatch_tests::{
    Fault, FaultProxy, Owner, RedisServer, Rule, Then, eventually, in_virtual_time, unique_resource,
};
use tokio::time::{Instant, sleep};

use crate::support::{
    FOREVER, Nodes, STRANGER, Stopped, answered, connections, count, endless, ends, holder,
    impatient, is_run, ms, runs, settled, struck,
};

/// Waits until the log of `proxy` has `n` extensions.
async fn renewed(proxy: &FaultProxy, n: usize) {
    eventually("it is renewed", async || count(proxy, EXTEND) >= n).await;
}

// Extensions.

/// R10.
#[tokio::test]
async fn an_extension_holds_for_the_ttl_again() {
    let (nodes, redlatch) = Nodes::with_client(3).await;
    let guard = nodes.granted(redlatch.try_acquire("job", endless())).await;
    // As if most of the ttl had passed.
    nodes.command(&["PEXPIRE", "job", "60000"]);
    let token = holder(&nodes.servers, "job").expect("a majority");
    let (before, fence) = (guard.valid_until(), guard.fence());
    ends(guard.extend()).await.expect("three nodes");
    assert!(guard.valid_until() > before);
    nodes.all("it is extended", |node| node.pttl_ms("job") > Some(60_000)).await;
    assert_eq!(nodes.servers.holds("job", &token), 3);
    assert_eq!(guard.fence(), fence);
    nodes.release(guard).await;
}

/// R10.
#[tokio::test]
async fn an_extension_never_shortens_a_key() {
    let (nodes, redlatch) = Nodes::with_client(3).await;
    let options = Options::new(Duration::from_secs(60)).node_timeout(FOREVER);
    let guard = nodes.granted(redlatch.try_acquire("job", options)).await;
    nodes.servers[0].command(&["PEXPIRE", "job", "3600000"]);
    nodes.servers[1].command(&["PERSIST", "job"]);
    ends(guard.extend()).await.expect("three nodes");
    // Wait until the extension has been sent to all nodes.
    let extended = async || nodes.proxies.iter().all(|proxy| count(proxy, EXTEND) == 1);
    eventually("all nodes are asked", extended).await;
    assert!(nodes.servers[0].pttl_ms("job").is_some_and(|left| left > 3_500_000));
    assert_eq!(nodes.servers[1].pttl_ms("job"), Some(-1));
    ends(guard.release()).await.expect("three nodes");
}

/// R10. redlock-rb, rslock and aioredlock delete the lock that they could not extend;
/// DistributedLock calls it lost.
#[test]
fn a_failed_extension_leaves_the_lock_as_it_was() {
    in_virtual_time(async {
        let (nodes, redlatch) = Nodes::with_client(3).await;
        let guard = nodes.granted(redlatch.acquire("job", impatient())).await;
        let token = nodes.token("job").await;
        // Two nodes become unreachable, but keep their data.
        nodes.proxies.iter().skip(1).for_each(FaultProxy::cut);
        for _ in 0..3 {
            let error = ends(guard.extend()).await.expect_err("one node");
            let Error::AtRisk { remaining, votes, .. } = &error else { panic!("{error}") };
            assert!(*remaining > Duration::ZERO);
            assert_eq!(votes.iter().len(), 3);
            assert!(error.to_string().contains(&nodes.proxies[1].addr().to_string()), "{error}");
            assert!(guard.is_valid() && guard.is_at_risk());
            assert_eq!(nodes.servers.holds("job", &token), 3);
        }
        assert_eq!(count(&nodes.proxies[0], RELEASE), 0);
        nodes.heal();
        eventually("it can be extended again", async || ends(guard.extend()).await.is_ok()).await;
        assert!(guard.is_valid() && !guard.is_at_risk());
        drop(guard);
        nodes.freed("job").await;
    });
}

/// R10: the client retries a failed extension until the lease ends.
#[test]
fn a_missed_extension_is_made_up_for_when_nodes_are_back() {
    in_virtual_time(async {
        let (nodes, redlatch) = Nodes::with_client(3).await;
        let ttl = Duration::from_secs(16);
        let options = Options::new(ttl).node_timeout(ms(500));
        let guard = ends(redlatch.acquire("job", options)).await.expect("three nodes");
        let end = Instant::now() + guard.remaining();
        let refusals = nodes.inject(|| runs(EXTEND).nth(1), Fault::DropRequest(Then::Reset));
        let again = nodes.inject(|| runs(EXTEND).nth(1), Fault::DropRequest(Then::Reset));
        let error = ends(guard.extend()).await.expect_err("nobody");
        assert!(matches!(error, Error::AtRisk { .. }), "{error}");
        assert!(guard.is_at_risk() && guard.is_valid());
        for rule in refusals.iter().chain(&again) {
            rule.wait_struck(1).await;
        }
        // The client retries without another call of `extend`.
        eventually("it is extended", async || !guard.is_at_risk()).await;
        assert!(guard.is_valid());
        assert!(Instant::now() + guard.remaining() > end);
        drop(guard);
        nodes.freed("job").await;
    });
}

/// The error must not show replies from an earlier round.
#[test]
fn an_error_tells_the_votes_of_its_own_round() {
    in_virtual_time(async {
        let (nodes, redlatch) = Nodes::with_client(3).await;
        let guard = nodes.granted(redlatch.acquire("job", impatient())).await;
        ends(guard.extend()).await.expect("three nodes");
        eventually("all are asked", async || nodes.proxies.iter().all(|p| count(p, EXTEND) > 0))
            .await;
        nodes.servers[1].pause();
        nodes.servers[2].pause();
        let error = ends(guard.extend()).await.expect_err("one node");
        let Error::AtRisk { votes, .. } = &error else { panic!("{error}") };
        for (name, vote) in votes.iter().skip(1) {
            assert_eq!(*vote, Vote::NoAnswer, "{name} was asleep, but: {error}");
        }
    });
}

/// R11. RedLock.net revives such locks, even if another client held them meanwhile. pottery,
/// node-redlock and redlock-universal do not check the time.
#[test]
fn an_extension_that_comes_too_late_revives_nothing() {
    in_virtual_time(async {
        for fault in [Fault::HoldReply, Fault::HoldRequest] {
            let (nodes, redlatch) = Nodes::with_client(3).await;
            let options = Options::new(ms(600)).node_timeout(FOREVER);
            let guard = ends(redlatch.acquire("job", options)).await.expect("three nodes");
            let extensions = nodes.inject(|| runs(EXTEND), fault);
            let error = ends(guard.extend()).await.expect_err("too late");
            assert_eq!(error.loss(), Some(Loss::Expired));
            assert_eq!(ends(guard.lost()).await, Loss::Expired);
            assert!(!guard.is_valid());

            // Another client acquires the lock meanwhile.
            let rival = nodes.bystander();
            let theirs = ends(rival.acquire("job", endless().wait(FOREVER))).await;
            let theirs = theirs.expect("a lock that is over");
            nodes.heal();
            answered(&extensions).await;
            assert!(!guard.is_valid());
            assert!(theirs.is_valid());
            ends(theirs.release()).await.expect("three nodes");

            // The lease stays lost when the lock is free again.
            assert_eq!(ends(guard.extend()).await.unwrap_err().loss(), Some(Loss::Expired));
            assert!(!guard.is_valid() && guard.remaining() == Duration::ZERO);
            let asked = count(&nodes.proxies[0], EXTEND);
            assert_eq!(asked, 1, "a lock that is lost is not extended");
            drop(guard);
            settled(&redlatch).await;
            settled(&rival).await;
            assert!(nodes.is_free("job"));
        }
    });
}

/// R11: `is_valid` agrees with `lost`, and never changes back from false to true.
#[test]
fn a_guard_that_was_over_is_not_valid_again() {
    in_virtual_time(async {
        let (nodes, redlatch) = Nodes::with_client(3).await;
        let options = Options::new(Duration::from_secs(2)).node_timeout(ms(200));
        let guard = ends(redlatch.acquire("job", options)).await.expect("three nodes");
        // The nodes accept an extension shortly before the lease ends, but their replies arrive
        // after the round has timed out. The retries hang.
        let late = nodes.inject(|| runs(EXTEND).nth(1), Fault::HoldReply);
        let next = nodes.inject(|| runs(EXTEND), Fault::HoldRequest);
        eventually("its life is nearly over", async || guard.remaining() < ms(800)).await;
        let missed = ends(guard.extend()).await.expect_err("nobody answered");
        assert!(matches!(missed, Error::AtRisk { .. }), "{missed}");
        eventually("it is over", async || !guard.is_valid()).await;

        late.iter().chain(&next).for_each(Rule::release);
        for _ in 0..500 {
            sleep(ms(1)).await;
            assert!(!guard.is_valid(), "it was over, and is held again");
        }
        assert_eq!(guard.lost().now_or_never(), Some(Loss::Expired));
    });
}

// Renewal.

/// R14. rslock never renews a ttl below half a second, and still reports success.
#[test]
fn short_locks_are_renewed_for_as_long_as_the_work_takes() {
    in_virtual_time(async {
        for ttl in [ms(100), ms(200), ms(400), ms(1_000)] {
            let (nodes, redlatch) = Nodes::with_client(3).await;
            let using = redlatch.using("job", Options::new(ttl), async |lease| {
                sleep(3 * ttl).await;
                lease.is_valid() && !nodes.is_free("job")
            });
            assert_eq!(ends(using).await, Ok(true), "{ttl:?}");
            nodes.left_free(&redlatch, "job").await;
        }
    });
}

/// R14. Redisson renews locks that were released (its issue 7272).
#[test]
fn a_lock_is_renewed_from_its_grant_to_its_release_and_only_if_asked() {
    in_virtual_time(async {
        let (nodes, redlatch) = Nodes::with_client(3).await;
        let options = Options::new(Duration::from_secs(2)).node_timeout(FOREVER).wait(FOREVER);
        let guard = ends(redlatch.acquire("job", options.clone())).await.expect("three nodes");
        ends(guard.lost()).await;
        assert_eq!(count(&nodes.proxies[0], EXTEND), 0);
        drop(guard);

        let options = options.renew_up_to(FOREVER);
        let guard = ends(redlatch.acquire("job", options)).await.expect("three nodes");
        renewed(&nodes.proxies[0], 2).await;
        assert!(guard.is_valid());
        ends(guard.release()).await.expect("three nodes");
        settled(&redlatch).await;
        for proxy in &nodes.proxies {
            let log = proxy.log();
            let last = |script| log.iter().rposition(|command| is_run(command, script));
            assert!(last(EXTEND) < last(RELEASE), "{log:?}");
        }
        assert!(nodes.is_free("job"));
    });
}

/// R14.
#[test]
fn the_longest_hold_ends_a_lock_whatever_its_ttl() {
    in_virtual_time(async {
        let (nodes, redlatch) = Nodes::with_client(3).await;
        let options = endless().renew_up_to(ms(300));
        let guard = ends(redlatch.acquire("job", &options)).await.expect("three nodes");
        assert!(guard.remaining() <= ms(300));
        assert_eq!(ends(guard.lost()).await, Loss::MaxHold);
        assert!(!guard.is_valid());
        nodes.freed("job").await;
        assert_eq!(ends(guard.release()).await.unwrap_err().loss(), Some(Loss::MaxHold));

        let renewed = Options::new(ms(2_000)).node_timeout(ms(500)).renew_up_to(ms(3_000));
        for options in [options, renewed] {
            let stopped = Arc::new(AtomicBool::new(false));
            let using = redlatch.using("job", options, async |_| {
                let _stopped = Stopped(stopped.clone());
                pending::<()>().await;
            });
            assert_eq!(ends(using).await.unwrap_err().loss(), Some(Loss::MaxHold));
            assert!(stopped.load(Ordering::SeqCst));
            nodes.freed("job").await;
        }
    });
}

/// A caller that sees the lease end before the client's timer fires gets the same reason.
#[tokio::test]
async fn the_reason_of_a_loss_does_not_depend_on_who_asks_first() {
    let (_nodes, redlatch) = Nodes::with_client(3).await;
    let options = endless().renew_up_to(ms(50));
    // In real time, because the caller races with the client's thread.
    let over = |lease: &LeaseView| {
        while lease.is_valid() {
            std::hint::spin_loop();
        }
    };
    let outlived = async || {
        let acquire = redlatch.acquire(unique_resource("reason"), &options);
        acquire.await.inspect(|guard| over(&guard.view()))
    };

    for _ in 0..20 {
        let extended = ends(async { outlived().await?.extend().await }).await;
        let released = ends(async { outlived().await?.release().await }).await;
        let using = redlatch.using(unique_resource("reason"), &options, async |lease| over(&lease));
        for result in [extended, released, ends(using).await] {
            assert_eq!(result.unwrap_err().loss(), Some(Loss::MaxHold));
        }
    }
}

/// Slow nodes do not block the work during a renewal.
#[test]
fn work_goes_on_while_an_extension_is_under_way() {
    in_virtual_time(async {
        let (nodes, redlatch) = Nodes::with_client(3).await;
        let options = Options::new(Duration::from_secs(3)).node_timeout(FOREVER);
        let result = ends(redlatch.using("job", options, async |lease| {
            let extensions = nodes.inject(|| runs(EXTEND), Fault::HoldRequest);
            struck(&extensions).await;
            // With rslock, the work would be stalled here.
            tokio::task::yield_now().await;
            assert!(lease.is_valid());
            nodes.heal();
            answered(&extensions).await;
            "done"
        }));
        assert_eq!(result.await, Ok("done"));
    });
}

/// The caller gets the work's result. node-redlock and pottery replace that result with the
/// release's error.
#[test]
fn a_release_that_fails_does_not_mask_what_the_work_says() {
    in_virtual_time(async {
        let nodes = Nodes::start(3);
        let redlatch = nodes.bystander();
        let options = impatient();
        let result = ends(redlatch.using("job", options.clone(), async |_| {
            nodes.servers.iter().for_each(RedisServer::pause);
            Err::<(), _>("the work failed")
        }));
        assert_eq!(result.await, Ok(Err("the work failed")));
        nodes.servers.iter().for_each(RedisServer::resume);
        nodes.freed("job").await;

        let result = ends(redlatch.using("job", options, async |_| {
            nodes.servers.iter().for_each(RedisServer::kill);
            7
        }));
        assert_eq!(result.await, Ok(7));
    });
}

// Loss.

/// A fault that takes a majority away from a held lock.
#[derive(Clone, Copy, Debug)]
enum MajorityFault {
    Killed,
    Hung,
    BlackHoles,
    Refused,
    Flushed,
}

impl MajorityFault {
    const ALL: [Self; 5] =
        [Self::Killed, Self::Hung, Self::BlackHoles, Self::Refused, Self::Flushed];

    fn begin(self, nodes: &Nodes) {
        let majority = || nodes.servers.iter().take(2);
        match self {
            Self::Killed => majority().for_each(RedisServer::kill),
            Self::Hung => majority().for_each(RedisServer::pause),
            Self::BlackHoles => nodes.black_hole(),
            Self::Refused => nodes.proxies.iter().take(2).for_each(FaultProxy::cut),
            Self::Flushed => majority().for_each(|server| drop(server.command(&["FLUSHALL"]))),
        }
    }
}

/// R11: every kind of loss stops the work. node-redlock reports the loss one ttl too late, or
/// hangs.
#[test]
fn work_is_stopped_when_a_majority_is_lost() {
    in_virtual_time(async {
        for trouble in MajorityFault::ALL {
            let (nodes, redlatch) = Nodes::with_client(3).await;
            let stopped = Arc::new(AtomicBool::new(false));
            let seen: Mutex<Option<LeaseView>> = Mutex::default();
            let result = ends(redlatch.using("job", ms(1_000), async |lease| {
                let _stopped = Stopped(stopped.clone());
                *seen.lock().expect("no panic") = Some(lease);
                // An acquire that is still in flight would not be flushed.
                nodes.taken("job").await;
                trouble.begin(&nodes);
                pending::<()>().await;
            }));
            let loss = match trouble {
                MajorityFault::Flushed => Loss::Rejected,
                MajorityFault::Killed
                | MajorityFault::Hung
                | MajorityFault::BlackHoles
                | MajorityFault::Refused => Loss::Expired,
            };
            let error = result.await.unwrap_err();
            assert_eq!(error.loss(), Some(loss), "{trouble:?}");
            assert!(error.to_string().starts_with("lock job was lost: "), "{error}");
            assert!(stopped.load(Ordering::SeqCst), "{trouble:?}");
            let lease = seen.into_inner().expect("no panic").expect("the work began");
            assert!(!lease.is_valid(), "{trouble:?}");
            assert!(lease.fence().is_some(), "the fence stays, so that late writes are refused");
            ends(redlatch.shutdown()).await;
        }
    });
}

/// `using` reports the loss even if the work returns normally after the lease has ended, whether
/// the work yields or blocks its thread.
#[tokio::test]
async fn work_that_ends_after_its_lock_is_not_done_under_it() {
    for blocks in [false, true] {
        let (nodes, redlatch) = Nodes::with_client(3).await;
        let result =
            ends(redlatch.using("job", endless().ttl(ms(500)).wait(FOREVER), async |lease| {
                MajorityFault::Killed.begin(&nodes);
                while lease.is_valid() {
                    match blocks {
                        true => std::thread::sleep(ms(5)),
                        false => tokio::task::yield_now().await,
                    }
                }
            }));
        assert_eq!(result.await.unwrap_err().loss(), Some(Loss::Expired), "blocks: {blocks}");
    }
}

/// R1, R11: the holder learns of the loss before another client can get the lock.
#[test]
fn nobody_else_holds_the_lock_before_its_loss_is_told() {
    in_virtual_time(async {
        let (nodes, redlatch) = Nodes::with_client(3).await;
        let resource = unique_resource("handover");
        let options = Options::new(ms(3_000)).renew_up_to(FOREVER);
        let guard = ends(redlatch.acquire(&resource, options)).await.expect("three nodes");
        let holder = tokio::spawn({
            let (lost, view) = (guard.lost(), guard.view());
            async move {
                let loss = lost.await;
                assert!(!view.is_valid());
                (loss, Instant::now())
            }
        });
        let rival = tokio::spawn({
            let (rival, resource, view) = (nodes.bystander(), resource.clone(), guard.view());
            async move {
                let theirs = rival.acquire(&resource, endless().wait(FOREVER)).await;
                let at = Instant::now();
                assert!(!view.is_valid(), "two holders");
                (theirs.expect("a lock that is over"), at)
            }
        });
        renewed(&nodes.proxies[0], 1).await;
        // Only the holder is cut off.
        nodes.black_hole();
        let (loss, told) = ends(holder).await.expect("no panic");
        let (theirs, acquired) = ends(rival).await.expect("no panic");
        assert_eq!(loss, Loss::Expired);
        assert!(told < acquired);
        assert!(theirs.is_valid() && !guard.is_valid());
    });
}

/// R12: releasing a lost lock deletes only its own keys.
#[test]
fn a_release_after_the_loss_touches_no_rival() {
    in_virtual_time(async {
        let (nodes, redlatch) = Nodes::with_client(3).await;
        let releases: Vec<_> = nodes.inject(|| runs(RELEASE), Fault::HoldRequest);
        let guard = ends(redlatch.acquire("job", ms(500))).await.expect("three nodes");
        assert_eq!(ends(guard.lost()).await, Loss::Expired);
        let rival = nodes.bystander();
        let theirs = ends(rival.acquire("job", endless().wait(FOREVER))).await.expect("its turn");
        // The first holder's cleanup arrives while the second holder has the lock.
        releases[0].wait_struck(1).await;
        nodes.heal();
        assert_eq!(ends(guard.release()).await.unwrap_err().loss(), Some(Loss::Expired));
        settled(&redlatch).await;
        let owners = nodes.servers.owner_of("job");
        assert!(owners.iter().filter(|owner| matches!(owner, Owner::Token(_))).count() >= 2);
        ends(theirs.extend()).await.expect("it still has the lock");
        ends(theirs.release()).await.expect("three nodes");
    });
}

/// R10, R11: a lock that another client has taken by force is lost at the next renewal, long before
/// its lease ends. The renewal neither restores the lock nor touches the other client's keys.
#[test]
fn a_stolen_lock_is_lost_with_the_next_renewal() {
    in_virtual_time(async {
        let (nodes, redlatch) = Nodes::with_client(3).await;
        let options = Options::new(ms(1_500)).renew_up_to(FOREVER);
        let guard = nodes.granted(redlatch.acquire("job", options)).await;
        nodes.take(0..3, "job");
        assert_eq!(ends(guard.lost()).await, Loss::Rejected);
        assert!(!guard.is_valid());
        drop(guard);
        settled(&redlatch).await;
        assert_eq!(nodes.servers.holds("job", STRANGER), 3);
    });
}

/// R12: a release is not a loss.
#[test]
fn lost_pends_for_ever_after_a_release() {
    in_virtual_time(async {
        let (nodes, redlatch) = Nodes::with_client(3).await;
        let acquire = async || {
            let options = Options::new(ms(1_000));
            let guard: Guard = ends(redlatch.acquire("job", options)).await.expect("free");
            guard
        };
        let released = acquire().await;
        let mut futures = vec![Box::pin(released.lost())];
        let view = released.view();
        ends(released.release()).await.expect("three nodes");
        assert!(!view.is_valid());
        assert!(view.into_lost().now_or_never().is_none());
        let dropped = acquire().await;
        futures.push(Box::pin(dropped.lost()));
        drop(dropped);
        nodes.freed("job").await;

        // Waits until the leases would have expired and the client has shut down.
        let over = acquire().await;
        ends(over.lost()).await;
        drop(over);
        settled(&redlatch).await;
        drop(redlatch);
        nodes.all("the client is gone", |server| connections(server) == 0).await;
        for lost in &mut futures {
            assert_eq!(lost.now_or_never(), None);
        }
    });
}
