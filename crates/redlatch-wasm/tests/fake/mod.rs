//! The test double of the feature `test-util`.

use std::future::pending;
use std::rc::Rc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{join, join_all};
use redlatch_wasm::fake::{Cause, Fake};
use redlatch_wasm::{Error, LockState, Loss, Options, Outcome, Redlatch, Upstash};

use crate::SECOND;

const TTL: Duration = Duration::from_secs(30);

fn with_fake(test: impl AsyncFnOnce(&Redlatch, &Fake)) {
    let builder = Redlatch::builder().node(Upstash::new("no URL", "")).key_prefix("lock:");
    let (redlatch, fake) = builder.restart_guard(2 * TTL).build_fake().expect("a client");
    fake.block_on(test(&redlatch, &fake));
}

#[test]
fn a_contended_lock_is_awaited_in_virtual_time_until_it_is_freed() {
    with_fake(async |redlatch, fake| {
        fake.contend("it");
        let error = redlatch.acquire("it", TTL).await.unwrap_err();
        assert!(error.to_string().starts_with("lock it is held by another client"), "{error}");
        assert!((9 * SECOND..=10 * SECOND).contains(&fake.elapsed()), "{fake:?}");
        assert!(matches!(redlatch.inspect("it").await.unwrap().state, LockState::Held { .. }));

        let free = fake.sleep(SECOND).map(|()| fake.free("it"));
        assert!(join(redlatch.acquire("it", TTL), free).await.0.is_ok());
    });
}

#[test]
fn each_cause_gives_its_error_however_long_the_call_waits() {
    for cause in [Cause::Contended, Cause::NoQuorum, Cause::Quarantined] {
        for wait in [0, 1, 50, 1_000, 10_000, 100_000].map(Duration::from_millis) {
            with_fake(async |redlatch, fake| {
                let options = Options::new(TTL).wait(wait);
                let semaphore = redlatch.semaphore("it", 2).unwrap();
                fake.fail(cause);

                let lock = redlatch.acquire("it", &options).await;
                for result in [lock, semaphore.acquire(&options).await] {
                    match (cause, result) {
                        (Cause::Contended, Err(Error::Contended { .. }))
                        | (Cause::NoQuorum, Err(Error::NoQuorum { .. }))
                        | (Cause::Quarantined, Err(Error::Quarantined { .. })) => {}
                        other => panic!("{wait:?}: {other:?}"),
                    }
                }

                fake.reset();
                assert!(redlatch.try_acquire("it", TTL).await.is_ok(), "{cause:?}, {wait:?}");
            });
        }
    }
}

#[test]
fn every_kind_of_holder_knows_of_its_loss_at_once() {
    with_fake(async |redlatch, fake| {
        let bystander = redlatch.acquire("other", TTL).await.unwrap();
        let lease = redlatch.acquire("adopted", TTL).await.unwrap().hand_over().unwrap();
        for (name, guard) in [
            ("{t}b", redlatch.acquire(["{t}a", "{t}b"], TTL).await),
            ("read", redlatch.acquire("read", Options::new(TTL).shared()).await),
            ("pool#1", redlatch.semaphore("pool", 1).unwrap().acquire(TTL).await),
            ("adopted", redlatch.adopt(&lease)),
        ] {
            let guard = guard.unwrap();
            assert!(fake.lose(name) && !fake.lose(name), "{name}");
            assert_eq!(guard.lost().now_or_never(), Some(Loss::Expired));
            assert!(redlatch.try_acquire(name, TTL).await.unwrap().fence() > guard.fence());
        }

        let job = redlatch.once("job", 1, TTL, async |_| Ok(fake.lose("job@1"))).await;
        assert!(matches!(job, Err(Error::Lost { .. })), "{job:?}");
        assert!(bystander.is_valid());
    });
}

#[test]
fn an_outage_ends_the_work_before_its_lock_expires() {
    with_fake(async |redlatch, fake| {
        let work = async |_| {
            fake.fail(Cause::NoQuorum);
            pending::<()>().await;
        };
        assert!(matches!(redlatch.using("it", TTL, work).await, Err(Error::Lost { .. })));
        assert!((TTL - SECOND..TTL).contains(&fake.elapsed()), "{fake:?}");
    });
}

#[test]
fn the_test_sets_the_state_of_a_job() {
    with_fake(async |redlatch, fake| {
        let run = || redlatch.run_once("job", 1, TTL, async |_| Ok::<_, Error>(()));
        fake.start_job("job", 1);
        assert_eq!(run().await, Ok(Outcome::RunningElsewhere));
        fake.contend("job@2");
        for run in [1, 2] {
            let skipped = redlatch.once("job", run, TTL, async |_| Ok::<_, Error>(()));
            assert_eq!(skipped.await, Ok(None));
        }
        fake.finish_job("job", 1);
        assert_eq!(run().await, Ok(Outcome::DoneElsewhere));
        fake.forget_job("job", 1);
        assert_eq!(run().await, Ok(Outcome::Ran(())));
        assert_eq!(run().await, Ok(Outcome::DoneElsewhere));
        fake.sleep(TTL + SECOND).await;
        assert_eq!(run().await, Ok(Outcome::Ran(())));
        fake.bypass();
        assert_eq!(run().await, Ok(Outcome::Ran(())));
    });
}

#[test]
fn competing_calls_take_turns() {
    with_fake(async |redlatch, fake| {
        let options = Options::new(TTL).wait(10 * TTL);
        let call = |_| redlatch.using("it", &options, async |_| fake.sleep(SECOND).await);
        assert_eq!(join_all((0..20).map(call)).await, vec![Ok(()); 20]);
        assert!(fake.elapsed() >= 20 * SECOND);
    });
}

#[test]
fn a_guard_outlives_block_on_and_nothing_outlives_the_fake() {
    let owned = Rc::new(());
    let watched = Rc::downgrade(&owned);
    let builder = Redlatch::builder().wait_until(move |_| drop(owned.clone()));
    let (redlatch, fake) = builder.build_fake().unwrap();

    drop(fake.block_on(redlatch.acquire("it", TTL)).unwrap());
    let guard = fake.block_on(redlatch.try_acquire("it", TTL)).unwrap();
    drop((fake, redlatch, guard));
    assert!(watched.upgrade().is_none());
}

#[test]
fn a_lock_on_another_executor_fails_with_the_remedy() {
    let (redlatch, _fake) = Redlatch::fake().unwrap();
    let error = redlatch.acquire("it", TTL).now_or_never().unwrap().unwrap_err();
    assert!(error.to_string().contains("inside `block_on`"), "{error}");
}

#[test]
#[should_panic = "no timer left"]
fn a_test_that_is_stuck_panics() {
    with_fake(async |_, _| pending().await);
}

#[test]
fn it_shows_a_busy_lock_the_end_of_an_outage_and_a_crashed_winner() {
    with_fake(async |redlatch, fake| {
        fake.contend("seat");
        fake.finish_job("job", 1);
        fake.fail(Cause::NoQuorum);
        assert!(matches!(redlatch.is_done("job", 1).await, Err(Error::NoQuorum { .. })));

        fake.recover();
        assert!(redlatch.is_done("job", 1).await.unwrap());
        let busy = redlatch.try_acquire("seat", TTL).await.unwrap_err();
        assert!(matches!(busy, Error::Contended { retry_after: Some(_), .. }), "{busy:?}");
        assert!(!busy.to_string().contains("never"), "{busy}");

        fake.crash_job("job", 2);
        let crashed = redlatch.once("job", 2, TTL, async |_| Ok::<_, Error>(())).await.unwrap_err();
        assert!(matches!(crashed, Error::Blocked { retry_after: Some(_), .. }), "{crashed:?}");
    });
}
