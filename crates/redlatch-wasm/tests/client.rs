//! The Rust client with in-memory nodes, in simulated time: one thread, no JavaScript.

mod deployed;
mod endings;
mod fake;
mod leases;
mod load;
mod recovery;
mod world;

use std::cell::{Cell, RefCell};
use std::future::{pending, ready};
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::{join, join_all, select};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use redlatch_wasm::{
    Builder, Error, LeaseView, LockState, Loss, Node, NodeError, Options, Redlatch, Runtime as _,
    Task, Upstash, Value, Vote, Webdis,
};

use world::{Fault, World};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn a_lock_is_held_until_it_is_released_and_each_has_a_higher_fence() {
    let world = World::of(3);
    let (one, other) = (world.client(), world.client());
    world.run(async {
        let lock = one.acquire("report", 10 * SECOND).await.unwrap();
        assert!(lock.is_valid() && lock.remaining() > 9 * SECOND);
        let error = other.try_acquire("report", SECOND).await.unwrap_err();
        assert!(error.is_contended(), "{error}");
        assert!(error.to_string().starts_with("lock report is held by another client"), "{error}");
        world.pass(5 * SECOND);
        lock.extend().await.unwrap();
        assert!(lock.remaining() > 9 * SECOND);
        assert_eq!(lock.check().await.unwrap(), lock.remaining());
        let fence = lock.fence();
        lock.release().await.unwrap();
        assert!(other.acquire("report", SECOND).await.unwrap().fence() > fence);
    });
}

#[test]
fn a_lock_that_is_not_renewed_is_lost_before_its_keys_expire() {
    let world = World::of(3);
    let redlatch = world.client();
    world.run(async {
        let limit = Options::new(SECOND).renew_up_to(3_600 * SECOND);
        let lock = redlatch.acquire("report", limit).await.unwrap();
        world.pass(60 * SECOND);
        assert!(lock.is_valid(), "it is renewed");
        world.fault(0, Fault::Silent);
        world.fault(1, Fault::Silent);
        let before = world.now();
        assert_eq!(lock.lost().await, Loss::Expired);
        assert!(world.now() - before <= SECOND && !lock.is_valid());
        assert!(matches!(lock.release().await, Err(Error::Lost { loss: Loss::Expired, .. })));
    });
}

/// After a panic on wasm, timers fire although the work has not returned from its poll. The test
/// imitates that by calling `World::pass`, which fires the timers, from inside the work.
#[test]
fn the_lock_of_work_that_has_panicked_is_neither_renewed_nor_released() {
    let world = World::of(3);
    let redlatch = world.client();
    let call = redlatch.using("report", 10 * SECOND, async |lock| {
        for _ in 0..9 {
            world.pass(SECOND);
            assert!(lock.is_valid() && world.tokens("report").len() == 3);
        }
        world.pass(2 * SECOND);
        assert!(world.tokens("report").is_empty());
        assert_eq!(lock.lost().now_or_never(), Some(Loss::Expired));
    });
    assert!(matches!(world.run(call), Err(Error::Lost { .. })));
}

#[test]
fn a_renewal_that_was_due_in_a_nested_executor_is_sent_when_the_work_yields() {
    for ttl in [SECOND / 5, 30 * SECOND] {
        let world = World::of(3);
        let redlatch = world.client();
        let call = redlatch.using("report", ttl, async |_| {
            for _ in 0..10 {
                world.pass(ttl * 2 / 5);
                world.sleep(Duration::from_millis(1)).await;
            }
            world.sleep(2 * ttl).await;
        });
        assert_eq!(world.run(call), Ok(()), "{ttl:?}");
    }
}

#[test]
fn a_closure_that_blocks_past_its_lease_has_lost_the_lock() {
    let world = World::of(3);
    let redlatch = world.client();
    // The closure blocks while the lock's timers fire. The client cannot tell this from a closure
    // that has panicked before it returned its future.
    let call = redlatch.using("report", 10 * SECOND, |_| {
        world.pass(11 * SECOND);
        ready(())
    });
    assert!(matches!(world.run(call), Err(Error::Lost { .. })));
}

#[test]
fn a_leader_does_no_more_work_once_stop_has_completed() {
    let world = World::of(3);
    let redlatch = world.client();
    let stop = world.sleep(SECOND).shared();
    let call = redlatch.lead("scheduler", 10 * SECOND, stop.clone(), |_| stop.clone());
    assert_eq!(world.run(call), Ok(None));
}

#[test]
fn without_javascript_each_call_fails_and_points_to_the_example() {
    let world = World::of(1);
    let node = || Upstash::new("http://127.0.0.1:1", "token");
    let redlatch = Redlatch::new([node()]).unwrap();
    let with_runtime = || Redlatch::builder().runtime(world.clone());
    let of_upstash = with_runtime().node(node()).build().unwrap();
    let of_webdis = with_runtime().node(Webdis::new("http://127.0.0.1:1")).build().unwrap();

    let errors = world.run(async {
        [
            redlatch.acquire("a", SECOND).await.err(),
            redlatch.once("a", 1, 60 * SECOND, async |_| Ok(())).await.err(),
            redlatch.is_done("a", 1).await.err(),
            redlatch.lead("a", SECOND, pending::<()>(), |_| ready(())).await.err(),
            redlatch.semaphore("a", 2).unwrap().acquire(SECOND).await.err(),
            redlatch.inspect("a").await.err(),
            redlatch.revoke("a").await.err(),
            redlatch.announce("me").await.err(),
            of_upstash.acquire("a", SECOND).await.err(),
            of_webdis.acquire("a", SECOND).await.err(),
        ]
    });
    for error in errors.map(|error| error.unwrap().to_string()) {
        assert!(error.contains("examples/wasi"), "{error}");
    }
}

#[test]
fn work_ends_with_its_lock_and_the_lock_with_its_work() {
    let world = World::of(3);
    let (redlatch, operator) = (world.client(), world.client());
    world.run(async {
        let output = redlatch.using("report", SECOND, async |lock| lock.fence()).await.unwrap();
        assert!(output.is_some());
        assert_eq!(operator.inspect("report").await.unwrap().state, LockState::Free);

        let work = redlatch.using("report", SECOND, async |_| pending::<()>().await);
        let revoke = async {
            world.sleep(SECOND).await;
            assert!(operator.revoke("report").await.unwrap());
        };
        let (worked, ()) = join(work, revoke).await;
        assert!(matches!(worked, Err(Error::Lost { loss: Loss::Rejected, .. })), "{worked:?}");
    });
}

#[test]
fn what_is_dropped_is_released() {
    let world = World::of(3);
    let (one, other) = (world.client(), world.client());
    world.run(async {
        let lock = one.acquire("report", 60 * SECOND).await.unwrap();
        {
            let mut waiting = Box::pin(other.acquire("report", 60 * SECOND));
            assert!(futures_util::poll!(waiting.as_mut()).is_pending());
            world.pass(SECOND);
        }
        drop(lock);
        world.pass(SECOND);
        assert_eq!(one.inspect("report").await.unwrap().state, LockState::Free);
    });
    world.pass(120 * SECOND);
    assert_eq!(world.timers(), 0, "nothing goes on for ever");
}

#[test]
fn a_taken_lock_costs_a_worker_at_most_40_requests() {
    for (nodes, down) in [(1, 0), (3, 0), (3, 1), (3, 2), (3, 3), (5, 2)] {
        let world = World::of(nodes);
        let holder = world.client();
        let lock = world.run(holder.acquire("report", 3_600 * SECOND)).unwrap();
        // Let the holder finish registering its node list, so that those requests are not counted.
        world.pass(SECOND);
        for node in 0..down {
            world.fault(node, Fault::Down);
        }
        world.requests.set(0);
        let waiter = deployed::metered_client(&world);
        let error = world.run(waiter.acquire("report", 60 * SECOND)).unwrap_err();
        assert_eq!(error.is_contended(), down * 2 < nodes, "{error}");
        world.pass(600 * SECOND);
        let requests = world.requests.get();
        drop(lock);
        assert!(requests <= 40, "{requests} with {down} of {nodes} nodes down");
    }
}

#[test]
fn access_that_is_denied_is_not_asked_for_again_and_the_error_says_why() {
    let world = World::of(3);
    world.fault(0, Fault::Denied);
    world.fault(1, Fault::Denied);
    world.run(async {
        let error = world.client().acquire("report", 10 * SECOND).await.unwrap_err();
        assert!(matches!(error, Error::NoQuorum { .. }), "{error:?}");
        assert!(error.to_string().contains("node 1, node 2: NOPERM"), "{error}");
        assert!(world.now() < SECOND);
        let votes = error.votes().unwrap();
        assert!(!votes.iter().any(|(_, vote)| matches!(vote, Vote::Rejected { .. })));
    });
}

#[test]
fn a_lock_that_times_out_before_its_node_says_what_the_node_waits_for() {
    struct Connecting;

    impl Node for Connecting {
        fn send(
            &self,
            _command: Vec<Vec<u8>>,
            _timeout: Duration,
        ) -> impl Future<Output = Result<Value, NodeError>> + 'static {
            pending()
        }

        fn explain_wait(&self, _timeout: Duration) -> Option<String> {
            Some("the login".to_owned())
        }
    }

    let world = World::of(0);
    let redlatch = world.builder().node(Connecting).build().unwrap();
    let error = world.run(redlatch.try_acquire("report", 10 * SECOND)).unwrap_err();
    assert!(error.to_string().contains("the login"), "{error}");
}

#[test]
fn one_of_many_replicas_runs_a_job() {
    let world = World::of(3);
    let runs = Cell::new(0);
    world.run(async {
        let keep = 600 * SECOND;
        let job = async |fails: bool| {
            let run = async |_| {
                runs.set(runs.get() + 1);
                if fails { Err(Error::Closed) } else { Ok(runs.get()) }
            };
            world.client().once("report", "monday", keep, run).await
        };
        assert_eq!(job(true).await, Err(Error::Closed));
        assert_eq!(job(false).await, Ok(Some(2)));
        assert_eq!(job(false).await, Ok(None));
        world.pass(keep + SECOND);
        assert_eq!(job(false).await, Ok(Some(3)));
    });
}

#[test]
fn the_next_candidate_leads_when_the_leader_loses_its_lock() {
    let (world, fences) = (World::of(3), RefCell::new(Vec::new()));
    let work = |lock: LeaseView| {
        fences.borrow_mut().push(lock.fence());
        let is_last = fences.borrow().len() == 2;
        async move {
            if !is_last {
                pending().await
            }
        }
    };
    let lead = async |client: Redlatch| client.lead("role", SECOND, pending(), work).await.unwrap();
    let candidates = select(Box::pin(lead(world.client())), Box::pin(lead(world.client())));
    let revoke = async {
        world.sleep(SECOND).await;
        assert!(world.client().revoke_now("role").await.unwrap());
    };
    world.run(join(candidates, revoke));
    let fences = fences.borrow();
    assert!(fences.len() == 2 && fences[0] < fences[1], "{fences:?}");
}

#[test]
fn a_leader_stops_when_it_is_told_to() {
    let world = World::of(3);
    world.run(async {
        let lead = world.client().lead("role", SECOND, ready(()), |_| pending::<()>()).await;
        assert_eq!(lead, Ok(None));
    });
}

#[test]
fn a_stream_of_readers_does_not_starve_a_writer_that_polls() {
    let world = World::of(3);
    let (readers, is_written) = (Cell::new(0), Cell::new(false));
    let options = || Options::new(10 * SECOND).wait(60 * SECOND);
    let read = async |start| {
        world.sleep(start).await;
        while !is_written.get() {
            let guard = world.client().acquire("db", options().shared()).await.unwrap();
            readers.set(readers.get() + 1);
            world.sleep(2 * SECOND).await;
            readers.set(readers.get() - 1);
            guard.release().await.unwrap();
        }
    };
    let write = async {
        world.sleep(3 * SECOND / 2).await;
        assert_eq!(readers.get(), 2);
        assert_eq!(world.client().using("db", options(), async |_| readers.get()).await, Ok(0));
        is_written.set(true);
    };
    world.run(futures_util::future::join3(read(Duration::ZERO), read(SECOND), write));
}

#[test]
fn a_semaphore_lets_so_many_in() {
    let world = World::of(3);
    let (inside, most) = (Cell::new(0), Cell::new(0));
    world.run(async {
        let work = async |_| {
            inside.set(inside.get() + 1);
            most.set(inside.get().max(most.get()));
            world.sleep(SECOND).await;
            inside.set(inside.get() - 1);
        };
        let jobs = (0..6).map(|_| async {
            let exports = world.client().semaphore("exports", 2).unwrap();
            exports.using(Options::new(10 * SECOND).wait(600 * SECOND), work).await.unwrap();
        });
        join_all(jobs).await;
        let exports = world.client().semaphore("exports", 2).unwrap();
        let _permits =
            [exports.acquire(SECOND).await.unwrap(), exports.acquire(SECOND).await.unwrap()];
        assert!(exports.try_acquire(SECOND).await.unwrap_err().is_contended());
    });
    assert!((1..=2).contains(&most.get()), "{most:?}");
}

#[test]
fn people_see_who_holds_a_lock() {
    let world = World::of(3);
    let (one, operator) = (world.client(), world.client());
    world.run(async {
        one.announce("worker-7").await.unwrap();
        let lock = one.acquire("report", 60 * SECOND).await.unwrap();
        let seen = operator.inspect("report").await.unwrap();
        assert!(matches!(seen.state, LockState::Held { remaining: Some(_) }), "{seen:?}");
        assert_eq!(&*seen.holder.unwrap().name, "worker-7");
        assert!(operator.revoke("report").await.unwrap());
        let seen = operator.inspect("report").await.unwrap();
        assert!(matches!(seen.state, LockState::Revoked { .. }), "{seen:?}");
        assert!(lock.check().await.is_err());
        assert!(!operator.revoke("other").await.unwrap());
    });
}

/// Returns a client, and the tasks that it passes to its Worker's `wait_until`.
fn in_worker(builder: Builder) -> (Redlatch, Rc<RefCell<Vec<Task>>>) {
    let handed = Rc::new(RefCell::new(Vec::new()));
    let tasks = handed.clone();
    let builder = builder.wait_until(move |task| tasks.borrow_mut().push(task));
    (builder.build().expect("a client"), handed)
}

#[test]
fn the_worker_gets_the_work_of_a_lock_before_its_guard_is_dropped() {
    let world = World::of(3);
    let (redlatch, handed) = in_worker(world.builder());
    world.fault(2, Fault::Silent);
    world.run(async {
        let guard = redlatch.acquire("report", 10 * SECOND).await.unwrap();
        let tasks = handed.take();
        assert_eq!(tasks.len(), 1);
        drop(guard);
        join_all(tasks).await;
        assert!(world.now() >= 10 * SECOND, "the third node may have the key for so long");
    });
}

/// The round trip time to the in-memory nodes.
const ROUND_TRIP: Duration = Duration::from_millis(10);
const DAY: Duration = Duration::from_secs(86_400);

#[test]
fn a_free_lock_costs_6_requests_and_one_round_trip_if_it_is_released_in_the_background() {
    let world = World::of(3);
    let (redlatch, handed) = in_worker(world.http_builder().release_in_background());
    world.run(async {
        redlatch.using("report", 30 * SECOND, async |_| world.sleep(SECOND).await).await.unwrap();
        assert_eq!(world.now(), ROUND_TRIP + SECOND);
        join_all(handed.take()).await;
        assert_eq!(world.requests.get(), 6);
        assert_eq!(redlatch.inspect("report").await.unwrap().state, LockState::Free);
    });
    assert!(matches!(world.builder().release_in_background().build(), Err(Error::Invalid(_))));
}

#[test]
fn work_checks_its_lock() {
    let world = World::of(3);
    let redlatch = world.client();
    let checked = world.run(redlatch.using("report", 60 * SECOND, async |lock| {
        assert!(lock.check().await.unwrap() > SECOND);
        redlatch.revoke("report").await.unwrap();
        lock.check().await
    }));
    assert!(matches!(checked, Err(Error::Lost { loss: Loss::Rejected, .. })), "{checked:?}");
}

#[test]
fn a_failed_extension_names_a_node_on_probation() {
    let world = World::of(3);
    world.run(async {
        let options = Options::new(60 * SECOND).renew_up_to(3600 * SECOND);
        let guard = world.client().acquire("report", options).await.unwrap();
        world.sleep(SECOND).await;
        world.flush_node(2);
        while world.tokens("report").len() < 3 {
            world.sleep(SECOND).await;
        }

        world.fault(1, Fault::Silent);
        let error = guard.extend().await.unwrap_err();
        let votes: Vec<_> = error.votes().unwrap().iter().map(|(_, vote)| vote).collect();
        assert_eq!(votes, [&Vote::Accepted, &Vote::NoAnswer, &Vote::OnProbation], "{error}");
    });
}

#[test]
fn neither_a_check_nor_the_mark_of_a_job_counts_a_node_on_probation() {
    // The first renewal repairs node 2. Node 1 then loses the key before the second.
    let lose_two = async |world: &World| {
        world.flush_node(2);
        while world.tokens("report").len() + world.tokens("report@1").len() < 3 {
            world.sleep(SECOND).await;
        }
        world.flush_node(1);
    };

    let world = World::of(3);
    let checked = world.run(world.client().using("report", 60 * SECOND, async |lock| {
        world.sleep(SECOND).await;
        lose_two(&world).await;
        assert_eq!(lock.check().await.unwrap_err().loss(), Some(Loss::Rejected));
    }));
    assert_eq!(checked.unwrap_err().loss(), Some(Loss::Rejected));

    let world = World::of(3);
    let ran = world.run(world.client().once("report", "1", 600 * SECOND, async |_| {
        world.sleep(SECOND).await;
        lose_two(&world).await;
        Ok::<_, Error>(())
    }));
    assert_eq!(ran.unwrap_err().loss(), Some(Loss::Rejected));
}

#[test]
fn once_costs_9_requests_and_waits_for_a_hung_node_only_briefly_and_without_wait_until() {
    for (fault, has_wait_until, delay) in [
        (Fault::None, false, Duration::ZERO),
        (Fault::Silent, true, Duration::ZERO),
        (Fault::Silent, false, SECOND / 4),
    ] {
        let world = World::of(3);
        let builder = world.http_builder();
        let builder = if has_wait_until { builder.wait_until(drop) } else { builder };
        let redlatch = builder.build().unwrap();
        world.fault(2, fault);
        world.run(async {
            let run = redlatch.once("job", 1, DAY, async |_| Ok::<_, Error>(world.now()));
            assert_eq!(run.await, Ok(Some(2 * ROUND_TRIP)));
            assert!(world.now() == 3 * ROUND_TRIP + delay && world.requests.get() <= 9);
            assert_eq!(redlatch.is_done("job", 1).await, Ok(true));
            assert_eq!(world.now(), 4 * ROUND_TRIP + delay);
        });
    }
}

#[test]
fn the_keys_of_a_once_that_failed_make_no_other_replica_skip_the_job() {
    let world = World::of(3);
    let job = async || world.http_client().once("job", 1, DAY, async |_| Ok::<_, Error>(())).await;
    // The request ends after the nodes have accepted, but before their replies arrive.
    world.run(async {
        let mut attempt = Box::pin(job());
        assert!(futures_util::poll!(attempt.as_mut()).is_pending());
        world.pass(ROUND_TRIP * 3 / 4);
        std::mem::forget(attempt);
        world.end_request();
    });
    assert_eq!(world.run(job()), Ok(Some(())));
}

#[test]
fn a_waiter_whose_first_attempt_met_failing_nodes_still_learns_that_the_job_is_done() {
    let world = World::of(3);
    let options = Options::new(DAY).wait(10 * SECOND);
    let job =
        async || world.http_client().once("job", 1, &options, async |_| Ok::<_, Error>(())).await;
    let fail = |fault| (0..3).for_each(|node| world.fault(node, fault));
    assert_eq!(world.run(job()), Ok(Some(())));
    fail(Fault::Down);
    let recover = async { (world.sleep(SECOND / 10).await, fail(Fault::None)) };
    assert_eq!(world.run(join(job(), recover)).0, Ok(None));
    fail(Fault::Denied);
    assert!(matches!(world.run(job()), Err(Error::NoQuorum { .. })));
    assert!(world.now() < SECOND, "{:?}", world.now());
}

#[test]
fn the_key_of_a_winner_lives_long_on_a_node_that_gets_the_acquire_late() {
    let world = World::of(3);
    let redlatch = world.http_client();
    world.fault(2, Fault::Slow(SECOND / 2));
    let recover = async { (world.sleep(ROUND_TRIP / 2).await, world.fault(2, Fault::None)) };
    let job = redlatch.once("job", 1, DAY, async |_| {
        world.sleep(60 * SECOND).await;
        world.fault(0, Fault::Down);
        Ok::<_, Error>(redlatch.inspect("job@1").await?.state)
    });
    let (state, _) = world.run(join(job, recover));
    assert!(matches!(state, Ok(Some(LockState::Held { .. }))), "{state:?}");
}

#[test]
fn one_of_many_replicas_runs_a_job_and_none_fails_when_the_winner_fails_late_or_a_node_hangs() {
    for (wait, fault) in [(10 * SECOND, Fault::None), (Duration::ZERO, Fault::Silent)] {
        let world = World::of(3);
        let runs = Cell::new(0);
        let work = async |_| {
            let fails = runs.replace(runs.get() + 1) == 0 && !wait.is_zero();
            world.sleep(9_600 * SECOND / 1_000).await;
            if fails { Err(Error::Closed) } else { Ok(()) }
        };
        world.fault(2, fault);
        let options = Options::new(DAY).wait(wait);
        let replicas: Vec<_> = (0..20).map(|_| world.http_client()).collect();
        let results =
            world.run(join_all(replicas.iter().map(|it| it.once("job", 1, &options, work))));
        let is_fine = |result: &_| matches!(result, &Ok(_) | &Err(Error::Closed));
        assert!(results.iter().all(is_fine), "{results:?}");
        assert_eq!(results.iter().filter(|it| **it == Ok(Some(()))).count(), 1);
    }
}

#[test]
fn a_failed_attempt_has_released_its_keys_when_it_returns() {
    let world = World::of(3);
    world.fault(1, Fault::Silent);
    world.fault(2, Fault::Silent);
    let error = world.run(world.http_client().try_acquire("report", DAY)).unwrap_err();
    assert!(error.to_string().contains("`node_timeout`"), "{error}");
    world.end_request();
    world.fault(1, Fault::None);
    assert!(world.run(world.client().try_acquire("report", DAY)).is_ok());
}

#[test]
fn fifty_waiters_learn_within_half_a_second_that_a_job_is_done() {
    for (seconds, failures) in [(0, 0), (1, 0), (3, 0), (1, 2)] {
        let world = World::of(3);
        let (runs, done_at) = (Cell::new(0), Cell::new(Duration::ZERO));
        let work = async |_| {
            runs.set(runs.get() + 1);
            world.sleep(seconds * SECOND).await;
            done_at.set(world.now());
            if runs.get() > failures { Ok(()) } else { Err(Error::Closed) }
        };
        let options = Options::new(DAY).wait(10 * SECOND);
        let replicas: Vec<_> = (0..50).map(|_| world.http_client()).collect();
        let results =
            world.run(join_all(replicas.iter().map(|it| it.once("job", 1, &options, work))));
        assert_eq!(results.iter().filter(|it| **it == Ok(None)).count(), 49 - failures);
        assert_eq!(runs.get(), 1 + failures);
        assert!(failures > 0 || world.now() - done_at.get() < SECOND / 2, "{:?}", world.now());
        assert!(world.requests.get() <= 50 * 40, "{}", world.requests.get());
    }
}

#[test]
fn waiting_for_a_job_or_a_permit_costs_a_worker_at_most_40_requests() {
    let world = World::of(3);
    let (holder, waiter) = (world.http_client(), deployed::metered_client(&world));
    let names = (1..=100).map(|permit| format!("exports#{permit}")).chain(["job@1".to_owned()]);
    let _held = world.run(join_all(names.map(|name| holder.acquire(name, DAY))));
    let options = Options::new(DAY).wait(10 * SECOND);
    let cost = |wait: &dyn Fn()| {
        world.pass(SECOND);
        world.requests.set(0);
        wait();
        world.pass(60 * SECOND);
        assert!(world.requests.get() <= 40, "{}", world.requests.get());
    };
    let exports = waiter.semaphore("exports", 100).unwrap();
    cost(&|| assert!(world.run(exports.acquire(&options)).unwrap_err().is_contended()));
    let job = || waiter.run_once("job", 1, &options, async |_| Ok::<_, Error>(()));
    cost(&|| assert_eq!(world.run(job()), Ok(redlatch_wasm::Outcome::RunningElsewhere)));
}

#[test]
fn nodes_on_another_continent_grant_a_short_lock() {
    let world = World::of(3);
    (0..3).for_each(|node| world.fault(node, Fault::Slow(SECOND / 2)));
    assert!(world.run(world.http_client().try_acquire("report", 2 * SECOND)).is_ok());
}

#[test]
fn a_node_has_the_url_of_a_proxy_and_shows_no_secret() {
    for url in ["redis://default:s3cret@host:6379", "host:6379", ""] {
        let error = Redlatch::new([Upstash::new(url, "s3cret")]).err().unwrap().to_string();
        assert!(error.contains("https://") && !error.contains("s3cret"), "{error}");
    }
    let variable = |name: &str| match name {
        "KV_REST_API_URL" => Some("https://host/s3cret?_token=s3cret"),
        "KV_REST_API_TOKEN" => Some("s3cret"),
        _ => None,
    };
    let shown = format!("{:?}", Upstash::from_env(variable).unwrap());
    assert!(shown.contains("host") && !shown.contains("s3cret"), "{shown}");
    assert!(Upstash::from_env(|_| Some("")).is_err());
}

#[test]
fn a_token_over_plain_http_is_worth_a_warning() {
    let warning = |node: Upstash| node.check_settings().unwrap();
    let text = warning(Upstash::new("http://host", "s3cret")).unwrap();
    assert!(text.contains("plain HTTP") && !text.contains("s3cret"), "{text}");
    assert_eq!(warning(Upstash::new("http://host", "s3cret").insecure()), None);
    assert_eq!(warning(Upstash::new("https://host", "s3cret")), None);
    let is_silent = |host| warning(Upstash::new(format!("http://{host}"), "s3cret")).is_none();
    for host in ["localhost", "LOCALHOST:80/a@b", "127.0.0.1:80", "127.9.8.7", "[::1]", "[::1]:80"]
    {
        assert!(is_silent(host), "{host}");
    }
    let others = "localhost.example.com a.localhost 127.0.0.1.example.com 128.0.0.1 0127.0.0.1 \
        0.0.0.0 [::] [::1:1] localhost@example.com localhost:80@example.com example.com/@localhost \
        example.com#@localhost example.com\\@localhost";
    for host in others.split(' ') {
        assert!(!is_silent(host), "{host}");
    }
}

#[test]
fn a_burst_that_takes_longer_than_the_node_timeout_is_granted_in_full() {
    for (is_http, millis, count) in [(false, 1, 300), (true, 17, 60)] {
        let world = World::of(3);
        (0..3).for_each(|node| world.fault(node, Fault::Congested(Duration::from_millis(millis))));
        let client = if is_http { world.http_client() } else { world.client() };
        let calls = (0..count).map(|id| client.try_acquire(format!("job:{id}"), 30 * SECOND));
        assert_eq!(world.run(join_all(calls)).into_iter().find_map(Result::err), None);
    }
}

#[test]
fn an_outage_ends_calls_that_have_no_slot_with_their_wait() {
    let world = World::of(1);
    world.fault(0, Fault::Silent);
    let (client, options) = (world.client(), Options::new(30 * SECOND).wait(2 * SECOND));
    let results =
        world.run(join_all((0..500).map(|id| client.acquire(format!("job:{id}"), &options))));
    assert!(matches!(results.last(), Some(Err(Error::NoQuorum { .. }))));
    assert!((2 * SECOND..3 * SECOND).contains(&world.now()), "{:?}", world.now());
}

#[test]
fn a_job_that_cannot_begin_while_its_run_is_remembered_is_refused() {
    let world = World::of(1);
    world.fault(0, Fault::Congested(Duration::from_millis(30)));
    let client = world.http_client();
    let job = |id| client.once("job", id, 4 * SECOND, async |_| Ok::<_, Error>(()));
    let results = world.run(join_all((0..100).map(job)));
    assert!(matches!(results[..], [Ok(Some(())), .., Err(Error::Overloaded { .. })]));
}

#[test]
fn workers_that_take_permits_again_and_again_do_not_overtake_a_waiter_on_sockets() {
    let (world, overtaken, is_served) = (World::of(3), Cell::new(0), Cell::new(false));
    let semaphore = || world.client().semaphore("exports", 2).unwrap();
    let arrival = SECOND / 2;
    let worker = async |millis| {
        while !is_served.get() {
            let came_later = world.now() > arrival;
            let work = async |_| {
                overtaken.set(overtaken.get() + u32::from(came_later && !is_served.get()));
                world.sleep(Duration::from_millis(millis)).await;
            };
            semaphore().using(30 * SECOND, work).await.unwrap();
        }
    };
    let waiter = async {
        world.sleep(arrival).await;
        semaphore().using(30 * SECOND, async |_| is_served.set(true)).await.unwrap();
    };
    world.run(async { futures_util::join!(worker(190), worker(210), waiter) });
    assert_eq!(overtaken.get(), 0);
}

#[test]
fn the_number_of_permits_is_stored_again_for_as_long_as_a_semaphore_is_in_use() {
    for (holds, length) in [(1, 900 * SECOND), (1_000, SECOND * 9 / 10)] {
        let world = World::of(1);
        let semaphore = world.client().semaphore("exports", 2).unwrap();
        world.run(async {
            for _ in 0..holds {
                semaphore.using(3_600 * SECOND, async |_| world.sleep(length).await).await.unwrap();
            }
        });
        world.pass(3_600 * SECOND);

        let minutes: Vec<_> = world.comparisons.take().iter().map(|it| it.as_secs() / 60).collect();
        assert_eq!(minutes, [0, 4, 8, 12], "{holds} holds");
    }
}

#[test]
fn calls_that_are_not_polled_keep_no_slots() {
    let world = World::of(1);
    let client = world.http_client();
    world.run(async {
        let calls = (0..20).map(|id| client.acquire(format!("job:{id}"), 30 * SECOND));
        let mut parked: FuturesUnordered<_> = calls.collect();
        drop(parked.next().await);
        drop(client.acquire("inner", 30 * SECOND).await.unwrap());
        assert!(world.now() < SECOND);
        assert!(parked.all(|result| ready(result.is_ok())).await);
    });
}

/// Work that keeps `N` bytes across an `await`.
async fn work_of<const N: usize>(_: LeaseView) -> Result<usize, Error> {
    let buffer = [1_u8; N];
    std::future::ready(()).await;
    Ok(std::hint::black_box(&buffer).len())
}

/// Returns the sizes of the futures of `using`, `once`, `lead` and a semaphore's `using`.
fn sizes<const N: usize>(redlatch: &Redlatch) -> [usize; 4] {
    let (ttl, semaphore) =
        (Duration::from_secs(30), redlatch.semaphore("exports", 2).expect("a name"));
    [
        size_of_val(&redlatch.using("report", ttl, work_of::<N>)),
        size_of_val(&redlatch.once("report", 1, ttl, work_of::<N>)),
        size_of_val(&redlatch.lead("scheduler", ttl, std::future::pending(), work_of::<N>)),
        size_of_val(&semaphore.using(ttl, work_of::<N>)),
    ]
}

/// If each call kept several copies of its work, a few nested calls would overflow the stack.
#[test]
fn a_call_keeps_one_copy_of_its_work() {
    const WORK: usize = 16 * 1_024;
    let redlatch = World::of(1).client();
    for (empty, full) in sizes::<0>(&redlatch).into_iter().zip(sizes::<WORK>(&redlatch)) {
        assert!(full - empty <= WORK + WORK / 20, "{empty} bytes became {full}");
    }
}
