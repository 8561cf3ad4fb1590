//! The client for Rust, with nodes in memory, in simulated time: one thread, no JavaScript.

mod world;

use std::cell::{Cell, RefCell};
use std::future::{pending, ready};
use std::rc::Rc;
use std::time::Duration;

use redlatch_wasm::{Error, LockState, Loss, Options, Redlatch, Runtime as _, Vote};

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
        let (worked, ()) = futures_util::future::join(work, revoke).await;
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
fn a_taken_lock_costs_at_most_40_requests() {
    for (nodes, down) in [(1, 0), (3, 0), (3, 1), (3, 2), (3, 3), (5, 2)] {
        let world = World::of(nodes);
        let holder = world.client();
        let lock = world.run(holder.acquire("report", 3_600 * SECOND)).unwrap();
        // The holder registers its list.
        world.pass(SECOND);
        for node in 0..down {
            world.fault(node, Fault::Down);
        }
        world.requests.set(0);
        let error = world.run(world.http_client().acquire("report", 60 * SECOND)).unwrap_err();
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
        assert!(error.to_string().contains("node 1: NOPERM"), "{error}");
        assert!(world.now() < SECOND);
        let votes = error.votes().unwrap();
        assert!(!votes.iter().any(|(_, vote)| matches!(vote, Vote::Rejected { .. })));
    });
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
    let world = World::of(3);
    let (one, other) = (world.client(), world.client());
    let terms = Rc::new(RefCell::new(Vec::new()));
    world.run(async {
        let lead = |client: Redlatch,
                    name: &'static str,
                    terms: usize,
                    log: Rc<RefCell<Vec<_>>>| async move {
            let work = |lock: redlatch_wasm::LeaseView| {
                log.borrow_mut().push((name, lock.fence()));
                let is_last = log.borrow().len() == terms;
                async move { if is_last { name } else { pending().await } }
            };
            client.lead("role", SECOND, pending(), work).await.unwrap()
        };
        let candidates = futures_util::future::select(
            Box::pin(lead(one, "one", 2, terms.clone())),
            Box::pin(lead(other, "other", 2, terms.clone())),
        );
        let revoke = async {
            world.sleep(SECOND).await;
            assert!(world.client().revoke_now("role").await.unwrap());
        };
        futures_util::future::join(candidates, revoke).await;
    });
    let terms = terms.borrow();
    assert!(terms.len() == 2 && terms[0].1 < terms[1].1, "{terms:?}");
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
        futures_util::future::join_all(jobs).await;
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

#[test]
fn work_that_goes_on_is_handed_to_the_worker() {
    let world = World::of(3);
    let handed = Rc::new(RefCell::new(Vec::new()));
    let tasks = handed.clone();
    let redlatch = world.builder().wait_until(move |task| tasks.borrow_mut().push(task));
    let redlatch = redlatch.build().unwrap();
    world.fault(2, Fault::Silent);
    world.run(async {
        redlatch.acquire("report", 10 * SECOND).await.unwrap().release().await.unwrap();
        let tasks = handed.take();
        assert_eq!(tasks.len(), 1);
        futures_util::future::join_all(tasks).await;
        assert!(world.now() >= 10 * SECOND, "the third node may have the key for so long");
    });
}
