//! The fake client for unit tests: the default behavior of its nodes, and the test's overrides.

use std::num::NonZeroU32;
use std::time::Duration;

use futures_util::FutureExt;
use redlatch::fake::Cause;
use redlatch::{Error, Guard, LeaseView, LockState, Loss, Options, Outcome, Redlatch, Vote};
use tokio::time::sleep;

/// A duration that no test reaches. Timers that are set to a fraction of it never fire either.
const FOREVER: Duration = Duration::from_secs(600);

fn endless() -> Options {
    Options::new(FOREVER).node_timeout(FOREVER).wait(FOREVER)
}

async fn acquire(redlatch: &Redlatch, resource: &str) -> Guard {
    redlatch.acquire(resource, endless()).await.expect("a free lock")
}

async fn state(redlatch: &Redlatch, resource: &str) -> LockState {
    redlatch.inspect(resource).await.expect("a name").state
}

#[track_caller]
fn assert_contended<T: std::fmt::Debug>(result: Result<T, Error>) {
    assert!(matches!(result, Err(Error::Contended { .. })), "{result:?}");
}

// Without overrides.

#[tokio::test]
async fn a_lock_is_granted_extended_released_and_granted_again_with_a_larger_fence() {
    let (redlatch, _fake) = Redlatch::fake().expect("a fake");
    let first = acquire(&redlatch, "job").await;
    assert!(first.is_valid() && first.remaining() > FOREVER / 2);
    let fence = first.fence().expect("a fence");
    first.extend().await.expect("an extension");
    assert!(matches!(state(&redlatch, "job").await, LockState::Held { remaining: Some(_) }));
    first.release().await.expect("a release");
    assert_eq!(state(&redlatch, "job").await, LockState::Free);
    let second = acquire(&redlatch, "job").await;
    assert!(second.fence().expect("a fence") > fence);
}

#[tokio::test]
async fn a_lock_that_somebody_holds_is_refused_and_others_are_not() {
    let (redlatch, _fake) = Redlatch::fake().expect("a fake");
    let guard = acquire(&redlatch, "job").await;
    let error = redlatch.try_acquire("job", endless()).await.expect_err("it is held");
    let Error::Contended { retry_after: Some(after), votes, .. } = error else {
        panic!("{error:?}")
    };
    assert!(after > FOREVER / 2);
    let refusals = votes.iter().filter(|(_, vote)| matches!(vote, Vote::Rejected { .. })).count();
    assert!(refusals >= 2, "{votes}");
    let other = acquire(&redlatch, "other").await;
    assert!(guard.is_valid() && other.is_valid());
    // Two fakes share no state.
    let (stranger, _fake) = Redlatch::fake().expect("a fake");
    drop(acquire(&stranger, "job").await);
}

#[tokio::test]
async fn whoever_waits_for_a_holder_of_the_same_fake_gets_the_lock_when_it_is_free() {
    let (redlatch, _fake) = Redlatch::fake().expect("a fake");
    let guard = acquire(&redlatch, "job").await;
    let waiter = tokio::spawn({
        let redlatch = redlatch.clone();
        async move { acquire(&redlatch, "job").await.fence() }
    });
    let fence = guard.fence();
    guard.release().await.expect("a release");
    assert!(waiter.await.expect("the waiter ends") > fence);
}

#[tokio::test]
async fn a_guard_that_is_dropped_releases() {
    let (redlatch, _fake) = Redlatch::fake().expect("a fake");
    drop(acquire(&redlatch, "job").await);
    redlatch.shutdown().await;
    assert_eq!(state(&redlatch, "job").await, LockState::Free);
}

#[tokio::test]
async fn a_lock_that_a_shutdown_ends_names_the_shutdown() {
    let (redlatch, _fake) = Redlatch::fake().expect("a fake");
    let (begun, begins) = tokio::sync::oneshot::channel();
    let work = redlatch.using("job", endless(), async |_| {
        begun.send(()).expect("a receiver");
        std::future::pending::<()>().await;
    });
    let shutdown = async {
        begins.await.expect("the work begins");
        redlatch.shutdown_within(Duration::ZERO).await
    };

    let error = tokio::join!(work, shutdown).0.expect_err("the work never ends").to_string();
    assert!(error.contains("shut down"), "{error}");
}

#[tokio::test]
async fn a_shutdown_leaves_the_keys_of_a_closure_that_blocks_before_it_returns_its_future() {
    let (redlatch, _fake) = Redlatch::fake().expect("a fake");
    let mut seen = None;
    let work = redlatch.using("job", endless(), |_| {
        pollster::block_on(redlatch.shutdown_within(Duration::ZERO));
        seen = Some(pollster::block_on(state(&redlatch, "job")));
        std::future::ready(())
    });

    assert_eq!(work.await.unwrap_err().loss(), Some(Loss::Shutdown));
    assert!(matches!(seen, Some(LockState::Held { .. })), "{seen:?}");
}

#[tokio::test]
async fn several_resources_are_locked_together() {
    let (redlatch, fake) = Redlatch::fake().expect("a fake");
    let both = ["{order}:stock", "{order}:invoice"];
    let guard = redlatch.acquire(both, endless()).await.expect("two free locks");
    for one in both {
        assert_contended(redlatch.try_acquire(one, endless()).await);
    }
    guard.extend().await.expect("an extension");
    let fence = guard.fence();
    guard.release().await.expect("a release");
    let one = acquire(&redlatch, both[1]).await;
    assert!(one.fence() > fence);
    assert_contended(redlatch.try_acquire(both, endless()).await);
    one.release().await.expect("a release");
    fake.contend(both[0]);
    assert_contended(redlatch.acquire(both, endless()).await);
}

/// R11: the lock is lost because its validity ends, without a call of `Fake::lose`.
#[tokio::test]
async fn a_lock_that_is_not_renewed_is_lost_at_its_end_and_then_free() {
    let (redlatch, _fake) = Redlatch::fake().expect("a fake");
    let lost = async {
        let guard = redlatch.acquire("job", endless().ttl(Duration::from_millis(100))).await?;
        guard.lost().await;
        assert!(!guard.is_valid());
        guard.extend().await
    };
    assert_eq!(lost.await.unwrap_err().loss(), Some(Loss::Expired));
    drop(acquire(&redlatch, "job").await);
}

/// R14: the ttl is shorter than `max_hold`, so the lock lasts until `max_hold` only if it is
/// renewed. This test runs in real time.
#[tokio::test]
async fn a_lock_is_renewed_for_as_long_as_it_may_be_held() {
    let (redlatch, _fake) = Redlatch::fake().expect("a fake");
    let (ttl, max_hold) = (Duration::from_secs(9), Duration::from_secs(10));
    let guard = redlatch.acquire("job", endless().ttl(ttl).renew_up_to(max_hold)).await;
    assert_eq!(guard.expect("a free lock").lost().await, Loss::MaxHold);
}

#[tokio::test]
async fn a_lease_can_be_handed_over_and_is_lost_on_command_there() {
    let (redlatch, fake) = Redlatch::fake().expect("a fake");
    let parts = acquire(&redlatch, "job").await.into_parts().expect("a lease");
    let guard = redlatch.adopt(&parts, &endless()).expect("it is held");
    guard.extend().await.expect("an extension");
    assert!(fake.lose("job"));
    assert!(!guard.is_valid());
}

#[test]
fn programs_without_async_have_it_too() {
    let (redlatch, fake) = Redlatch::fake().expect("a fake");
    let redlatch = redlatch::blocking::Redlatch::from(redlatch);
    let guard = redlatch.acquire("job", endless()).expect("a free lock");
    assert!(fake.lose("job"));
    assert_eq!(guard.wait_until_lost(), Loss::Expired);
    assert!(!guard.is_valid());
}

/// The blocking API is meant for programs without async, but must also work under `#[tokio::main]`.
/// There it must keep working after the task has used up tokio's cooperative scheduling budget.
#[tokio::test]
async fn the_blocking_api_outlasts_the_budget_of_a_task() {
    let redlatch = redlatch::blocking::Redlatch::from(Redlatch::fake().expect("a fake").0);
    for _ in 0..200 {
        redlatch.acquire("job", endless()).expect("a free lock").release().expect("a release");
    }
}

// With overrides.

#[tokio::test]
async fn contention_on_command_is_told_without_the_wait() {
    let (redlatch, fake) = Redlatch::fake().expect("a fake");
    fake.contend("job");
    assert_contended(redlatch.acquire("job", endless()).await);
    assert_contended(redlatch.try_acquire("job", endless()).await);
    let by = std::time::Instant::now() + FOREVER;
    assert_contended(redlatch.acquire_by(by, "job", endless()).await);
    assert_eq!(
        state(&redlatch, "job").await,
        LockState::Held { remaining: Some(Duration::from_secs(30)) }
    );
    drop(acquire(&redlatch, "other").await);
    fake.free("job");
    assert_eq!(state(&redlatch, "job").await, LockState::Free);
    drop(acquire(&redlatch, "job").await);
}

#[tokio::test]
async fn contention_on_command_leaves_the_holder_alone() {
    let (redlatch, fake) = Redlatch::fake().expect("a fake");
    let guard = acquire(&redlatch, "job").await;
    fake.contend("job");
    guard.extend().await.expect("an extension");
    guard.release().await.expect("a release");
    assert_contended(redlatch.acquire("job", endless()).await);
}

#[tokio::test]
async fn a_loss_on_command_has_been_told_when_the_command_returns() {
    let (redlatch, fake) = Redlatch::fake().expect("a fake");
    assert!(!fake.lose("job"), "nobody holds it");
    let guard = acquire(&redlatch, "job").await;
    let other = acquire(&redlatch, "other").await;
    assert!(fake.lose("job"));
    assert!(!guard.is_valid() && guard.remaining().is_zero());
    assert_eq!(guard.lost().await, Loss::Expired);
    assert_eq!(guard.extend().await.unwrap_err().loss(), Some(Loss::Expired));
    assert!(other.is_valid());
    assert!(!fake.lose("job"), "it is lost already");
    // The next holder gets a higher fence, so a resource that has seen it can reject the previous
    // holder's writes.
    let next = acquire(&redlatch, "job").await;
    assert!(next.fence() > guard.fence());
    assert_eq!(guard.release().await.unwrap_err().loss(), Some(Loss::Expired));
    assert!(next.is_valid());
    next.release().await.expect("it is still the next one's");
}

#[tokio::test]
async fn work_under_a_lock_that_is_lost_is_stopped_at_its_next_await() {
    let (redlatch, fake) = Redlatch::fake().expect("a fake");
    let mut steps = Vec::new();
    let work = redlatch.using("job", endless(), async |lease| {
        steps.push(lease.is_valid());
        assert!(fake.lose("job"));
        steps.push(lease.is_valid());
        std::future::pending::<()>().await;
    });
    assert_eq!(work.await.unwrap_err().loss(), Some(Loss::Expired));
    assert_eq!(steps, [true, false]);
}

#[tokio::test]
async fn acquires_fail_with_the_cause_that_was_asked_for() {
    let (redlatch, fake) = Redlatch::fake().expect("a fake");
    fake.fail(Cause::Contended);
    assert_contended(redlatch.acquire("job", endless()).await);
    fake.fail(Cause::NoQuorum);
    let error = redlatch.acquire("job", endless()).await.expect_err("no node answers");
    assert!(matches!(error, Error::NoQuorum { .. }), "{error:?}");
    assert!(error.to_string().contains("the test makes this node fail"), "{error}");
    fake.fail(Cause::Quarantined);
    let error = redlatch.acquire("job", endless()).await.expect_err("no node votes");
    assert!(matches!(error, Error::Quarantined { .. }), "{error:?}");
    fake.reset();
    drop(acquire(&redlatch, "job").await);
}

#[tokio::test]
async fn a_lock_is_at_risk_while_no_node_answers() {
    let (redlatch, fake) = Redlatch::fake().expect("a fake");
    let guard = acquire(&redlatch, "job").await;
    fake.fail(Cause::NoQuorum);
    let error = guard.extend().await.expect_err("no node answers");
    assert!(matches!(error, Error::AtRisk { .. }), "{error:?}");
    assert!(guard.is_at_risk() && guard.is_valid());
    fake.reset();
    guard.extend().await.expect("an extension");
    assert!(!guard.is_at_risk());
    fake.fail(Cause::NoQuorum);
    let error = guard.release().await.expect_err("no node answers");
    assert!(matches!(error, Error::Unconfirmed { .. }), "{error:?}");
}

#[tokio::test]
async fn a_bypass_grants_everything_to_everybody() {
    let (redlatch, fake) = Redlatch::fake().expect("a fake");
    let before = acquire(&redlatch, "job").await;
    fake.contend("job");
    fake.bypass();
    let one = acquire(&redlatch, "job").await;
    let other = acquire(&redlatch, "job").await;
    for guard in [&before, &one, &other] {
        assert!(guard.is_valid());
        guard.extend().await.expect("an extension");
    }
    // Fences keep growing.
    assert!(before.fence() < one.fence() && one.fence() < other.fence());
    for guard in [before, one, other] {
        guard.release().await.expect("a release");
    }
    fake.reset();
    drop(acquire(&redlatch, "job").await);
}

#[tokio::test]
async fn a_job_that_another_client_has_is_skipped_without_a_wait() {
    let (redlatch, fake) = Redlatch::fake().expect("a client");
    let once = async |run| {
        let options = endless().wait(FOREVER / 2);
        redlatch.run_once("job", run, options, async |_| Ok::<_, Error>(())).await
    };
    assert_eq!([once(1).await, once(1).await], [Ok(Outcome::Ran(())), Ok(Outcome::DoneElsewhere)]);
    fake.contend("job@2");
    assert_eq!(once(2).await, Ok(Outcome::RunningElsewhere));
    fake.fail(Cause::Contended);
    assert_eq!(once(3).await, Ok(Outcome::RunningElsewhere));
}

#[tokio::test]
async fn a_fake_obeys_its_commands_with_any_settings() {
    let builder = || Redlatch::builder().node("redis://unused.invalid").key_prefix("lock:");
    for builder in [Redlatch::builder(), builder().restart_guard(FOREVER), builder().plain()] {
        let (redlatch, fake) = builder.build_fake().expect("a client");
        fake.contend("job");
        assert_contended(redlatch.acquire("job", endless()).await);
        assert!(matches!(state(&redlatch, "job").await, LockState::Held { .. }));
        fake.free("job");
        let guard = acquire(&redlatch, "job").await;
        assert!(fake.lose("job") && !guard.is_valid());
        fake.fail(Cause::NoQuorum);
        assert!(matches!(redlatch.acquire("job", endless()).await, Err(Error::NoQuorum { .. })));
        fake.bypass();
        let _both = (acquire(&redlatch, "job").await, acquire(&redlatch, "job").await);
        fake.reset();

        let options = endless().wait(FOREVER / 2);
        let once =
            async || redlatch.run_once("job", 1, &options, async |_| Ok::<_, Error>(())).await;
        fake.start_job("job", 1);
        assert_eq!(once().await, Ok(Outcome::RunningElsewhere));
        fake.finish_job("job", 1);
        assert_eq!(once().await, Ok(Outcome::DoneElsewhere));
        fake.forget_job("job", 1);
        assert_eq!(once().await, Ok(Outcome::Ran(())));
    }
}

#[tokio::test]
async fn a_fake_has_the_settings_of_its_builder() {
    let builder = Redlatch::builder().restart_guard(FOREVER / 2);
    let (redlatch, _fake) = builder.build_fake().expect("a client");
    assert!(matches!(redlatch.acquire("job", endless()).await, Err(Error::Invalid { .. })));
}

// In virtual time.

const MINUTE: Duration = Duration::from_secs(60);

#[tokio::test(start_paused = true)]
async fn locks_are_granted_renewed_and_lost_by_a_paused_clock() {
    sleep(60 * MINUTE).await;
    let (redlatch, fake) = Redlatch::builder().build_fake_on_tokio().expect("a runtime");
    let began = tokio::time::Instant::now();

    let renewed = redlatch.using("report", MINUTE, async |lock| {
        sleep(10 * MINUTE).await;
        assert_contended(redlatch.try_acquire("report", MINUTE).await);
        tokio::task::spawn_blocking(move || lock.remaining()).await.expect("no panic")
    });
    assert!((MINUTE / 4..MINUTE).contains(&renewed.await.expect("no loss")));

    let guard = redlatch.acquire("report", MINUTE).await.expect("a free lock");
    assert_eq!(guard.view().lost().await, Loss::Expired);
    assert!((10 * MINUTE..11 * MINUTE).contains(&began.elapsed()));

    let cut_off = redlatch.using("report", MINUTE, async |_| {
        fake.fail(Cause::NoQuorum);
        sleep(MINUTE).await;
    });
    assert!(matches!(cut_off.await, Err(Error::Lost { .. })));
}

#[tokio::test(start_paused = true)]
async fn a_leader_leads_and_a_job_is_forgotten_by_a_paused_clock() {
    let (redlatch, _fake) = Redlatch::builder().build_fake_on_tokio().expect("a runtime");
    let led = redlatch.lead("scheduler", MINUTE, sleep(10 * MINUTE), |_| sleep(5 * MINUTE)).await;
    assert_eq!(led.expect("a term"), Some(()));

    let job = async || redlatch.once("mail", 1, MINUTE, async |_| Ok::<_, Error>(())).await.ok();
    assert_eq!([job().await, job().await], [Some(Some(())), Some(None)]);
    sleep(2 * MINUTE).await;
    assert_eq!(job().await, Some(Some(())));
}

#[tokio::test(start_paused = true)]
async fn a_leader_does_no_more_work_once_stop_has_completed() {
    let (redlatch, _fake) = Redlatch::builder().build_fake_on_tokio().expect("a runtime");
    let stop = sleep(MINUTE).shared();
    let led = redlatch.lead("scheduler", MINUTE, stop.clone(), |_| stop.clone()).await;
    assert_eq!(led, Ok(None));
}

#[tokio::test(start_paused = true)]
async fn a_leader_returns_the_output_of_a_closure_that_was_stopped_while_it_ran() {
    let (redlatch, _fake) = Redlatch::builder().build_fake_on_tokio().expect("a runtime");
    let stop = tokio::sync::Notify::new();
    let led = redlatch.lead("scheduler", MINUTE, stop.notified(), |_| {
        stop.notify_one();
        std::future::ready("done")
    });
    assert_eq!(led.await, Ok(Some("done")));
}

#[test]
fn a_builder_shows_its_nodes_and_no_password() {
    let builder = Redlatch::builder().nodes(["redis://:sesame@a:1", "redis://:open/sesame@b"]);
    let shown = format!("{builder:?}");
    assert!(shown.contains("a:1") && !shown.contains("sesame"), "{shown}");
    builder.build_fake_on_tokio().expect_err("there is no runtime");
}

/// Work that keeps `N` bytes across an `await`.
async fn work_of<const N: usize>(_: LeaseView) -> Result<usize, Error> {
    let buffer = [1_u8; N];
    std::future::ready(()).await;
    Ok(std::hint::black_box(&buffer).len())
}

/// Returns the sizes of the futures of `using`, `once`, `lead` and a semaphore's `using`.
fn sizes<const N: usize>(redlatch: &Redlatch) -> [usize; 4] {
    fn size(future: impl Future + Send + Sync) -> usize {
        size_of_val(&future)
    }

    let (ttl, semaphore) =
        (Duration::from_secs(30), redlatch.semaphore("exports", 2).expect("a name"));
    [
        size(redlatch.using("report", ttl, work_of::<N>)),
        size(redlatch.once("report", 1, ttl, work_of::<N>)),
        size(redlatch.lead("scheduler", ttl, std::future::pending(), work_of::<N>)),
        size(semaphore.using(ttl, work_of::<N>)),
    ]
}

/// A call's future must contain its work only once. If each call kept several copies, a few nested
/// calls would overflow the stack.
#[test]
fn a_call_keeps_one_copy_of_its_work_and_is_send_and_sync() {
    const WORK: usize = 16 * 1_024;
    let (redlatch, _fake) = Redlatch::fake().expect("a client");
    for (empty, full) in sizes::<0>(&redlatch).into_iter().zip(sizes::<WORK>(&redlatch)) {
        assert!(full - empty <= WORK + WORK / 20, "{empty} bytes became {full}");
    }
}

/// Defines async functions, each of which calls the next.
macro_rules! chain {
    ($last:ident) => {
        async fn $last() {}
    };
    ($name:ident $next:ident $($rest:ident)*) => {
        chain!($next $($rest)*);
        async fn $name() {
            $next().await;
        }
    };
}

chain!(deep_work a b c d e f g h i j k l m n o p q r s t u v w x y z);

/// Fails to compile if Redlatch wraps the work in more `async` layers. With more layers, rustc
/// would reach its recursion limit while proving that the future is `Send`.
#[tokio::test]
async fn work_that_is_26_calls_deep_compiles_below_lead_once_and_using() {
    async fn job(redlatch: &Redlatch) -> Result<(), Error> {
        redlatch.using("order", endless(), async |_| deep_work().await).await
    }
    async fn term(redlatch: &Redlatch) -> Result<Option<()>, Error> {
        redlatch.once("job", 1, endless().wait(MINUTE), async |_| job(redlatch).await).await
    }
    async fn serve(redlatch: &Redlatch) {
        let led = redlatch.lead("role", endless(), std::future::pending(), |_| term(redlatch));
        assert_eq!(led.await, Ok(Some(Ok(Some(())))));
    }

    let (redlatch, _fake) = Redlatch::fake().expect("a client");
    tokio::spawn(async move { serve(&redlatch).await }).await.expect("no panic");
}

/// R14
#[tokio::test(start_paused = true)]
async fn work_keeps_its_lock_for_hours_and_is_reported_once_unless_it_has_a_limit() {
    let (sender, mut reports) = tokio::sync::mpsc::unbounded_channel();
    let builder = Redlatch::builder().on_diagnostic(move |diagnostic| {
        if matches!(diagnostic.problem, redlatch::Problem::LongHold { .. }) {
            sender.send(diagnostic.to_string()).expect("a receiver");
        }
    });
    let (redlatch, _fake) = builder.build_fake_on_tokio().expect("a runtime");
    let semaphore = redlatch.semaphore("pool", 1).expect("a semaphore");

    // The first renewal of `daily` comes long after the report.
    let (ttl, day) = (5 * MINUTE, 24 * 60 * MINUTE);
    let work = |_| sleep(130 * MINUTE);
    let job = async |_| {
        sleep(130 * MINUTE).await;
        Ok::<_, Error>(())
    };
    let before_the_hour = async {
        sleep(59 * MINUTE).await;
        assert!(reports.is_empty());
        sleep(2 * MINUTE).await;
        assert_eq!(reports.len(), 4);
    };
    let (lock, daily, permit, job, leader, limited, ()) = tokio::join!(
        redlatch.using("report", ttl, work),
        redlatch.using("daily", day, work),
        semaphore.using(ttl, work),
        redlatch.once("job", 1, ttl, job),
        redlatch.lead("leader", ttl, std::future::pending(), work),
        redlatch.using("limited", Options::new(ttl).renew_up_to(90 * MINUTE), work),
        before_the_hour,
    );
    assert_eq!([lock, daily, permit], [Ok(()), Ok(()), Ok(())]);
    assert_eq!([job, leader], [Ok(Some(())), Ok(Some(()))]);
    assert_eq!(limited.expect_err("a limit").loss(), Some(Loss::MaxHold));

    let mut reports: Vec<_> = std::iter::from_fn(|| reports.try_recv().ok()).collect();
    reports.sort();
    let names = reports.iter().map(|it| it.split_once(" has been held for an hour").map(|it| it.0));
    let expected = ["lock daily", "lock job@1", "lock pool#1", "lock report"];
    assert!(names.eq(expected.map(Some)), "{reports:?}");
}

/// A lock that is not renewed looks like the lock of a winner that has died.
#[tokio::test(start_paused = true)]
async fn a_job_without_a_sign_of_life_fails_unless_the_call_has_opted_out() {
    let (redlatch, _fake) = Redlatch::builder().build_fake_on_tokio().expect("a runtime");
    let _dead = acquire(&redlatch, "job@1").await;
    let (keep, work) = (Options::new(FOREVER), async |_| Ok::<_, Error>(()));
    let began = tokio::time::Instant::now();

    assert_eq!(redlatch.run_once("job", 1, &keep, work).await, Ok(Outcome::RunningElsewhere));
    for options in [keep.clone().wait(Duration::ZERO), keep.clone().max_attempts(NonZeroU32::MIN)] {
        assert_eq!(redlatch.once("job", 1, options, work).await, Ok(None));
    }
    assert_eq!(began.elapsed().as_secs(), 0);

    let error = redlatch.once("job", 1, &keep, work).await.expect_err("a dead winner");
    assert_eq!(began.elapsed().as_secs(), 15);
    let Error::Blocked { retry_after: Some(after), .. } = error else { panic!("{error}") };
    assert!((584..=585).contains(&after.as_secs()), "{after:?}");
    for words in ["may still be working", "only if you know", "may run again in 10 min"] {
        assert!(error.to_string().contains(words), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_is_skipped_after_its_winner_has_shown_life() {
    let (redlatch, _fake) = Redlatch::builder().build_fake_on_tokio().expect("a runtime");
    let work = async |_| {
        sleep(2 * MINUTE).await;
        Ok::<_, Error>(())
    };
    let late = async {
        sleep(MINUTE).await;
        tokio::time::timeout(MINUTE / 6, redlatch.once("job", 1, FOREVER, work)).await
    };
    let (first, late) = tokio::join!(redlatch.once("job", 1, FOREVER, work), late);
    assert_eq!((first, late), (Ok(Some(())), Ok(Ok(None))));
}

#[tokio::test(start_paused = true)]
async fn it_shows_a_busy_lock_the_end_of_an_outage_and_a_crashed_winner() {
    let (redlatch, fake) = Redlatch::builder().build_fake_on_tokio().expect("a runtime");
    fake.contend("seat");
    fake.finish_job("job", 1);
    fake.fail(Cause::NoQuorum);
    assert!(matches!(redlatch.is_done("job", 1).await, Err(Error::NoQuorum { .. })));

    fake.recover();
    assert!(redlatch.is_done("job", 1).await.unwrap());
    let busy = redlatch.try_acquire("seat", FOREVER).await.unwrap_err();
    assert!(matches!(busy, Error::Contended { retry_after: Some(_), .. }), "{busy:?}");
    assert!(!busy.to_string().contains("never"), "{busy}");

    fake.crash_job("job", 2);
    let crashed = redlatch.once("job", 2, FOREVER, async |_| Ok::<_, Error>(())).await.unwrap_err();
    assert!(matches!(crashed, Error::Blocked { retry_after: Some(_), .. }), "{crashed:?}");
}
