//! Tests the rules under "When a call ends" in `docs/protocol.md`. A request without `wait_until`
//! ends as soon as its call returns, and commands that are still in flight are lost.

use std::cell::Cell;
use std::future::pending;
use std::time::Duration;

use redlatch_wasm::{LeaseView, Options, Runtime as _};

use crate::world::{Fault, World};

const TTL: Duration = Duration::from_secs(30);
/// Each test case applies one of these faults to the last of three nodes.
const FAULTS: [Fault; 3] = [Fault::None, Fault::Slow(ms(60)), Fault::Silent];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Call {
    Using,
    Semaphore,
    Once,
    Lead,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Ending {
    Returns,
    Fails,
    Limit,
    LostAtRelease,
    /// The work takes this long while the clock stands still.
    Computes(Duration),
}

type Ended = Result<(), Box<dyn std::error::Error>>;

#[test]
fn a_request_may_end_with_its_call_however_the_work_has_ended() {
    for (ending, is_success) in [
        (Ending::Returns, true),
        (Ending::Fails, false),
        (Ending::Limit, false),
        (Ending::LostAtRelease, false),
        (Ending::Computes(TTL / 2), true),
        (Ending::Computes(2 * TTL), false),
    ] {
        for call in [Call::Using, Call::Semaphore, Call::Once, Call::Lead] {
            for fault in FAULTS {
                let case = format!("{call:?}, {ending:?}, {fault:?}");
                let world = World::of(3);
                world.fault(2, fault);
                let ended = world.run(handle_request(&world, call, ending));
                world.end_request();

                assert_eq!(ended.is_ok(), is_success, "{case}: {ended:?}");
                let tokens = ["it", "it#1", "it@1"].map(|name| world.tokens(name)).concat();
                if call == Call::Once && is_success {
                    let marks = tokens.iter().filter(|token| token.is_done()).count();
                    assert_eq!(marks, if fault == Fault::Silent { 2 } else { 3 }, "{case}");
                } else {
                    assert!(tokens.len() < 2, "{case}: the lock is still taken");
                }
            }
        }
    }
}

#[test]
fn a_request_may_end_when_its_leader_was_stopped_at_any_moment() {
    for fault in FAULTS {
        for moment in (0..200).map(ms) {
            let world = World::of(3);
            world.fault(2, fault);
            let work = |_| {
                assert!(world.now() < moment, "{fault:?}: work begins after a stop at {moment:?}");
                pending::<()>()
            };
            let ended = world.run(world.http_client().lead("it", TTL, world.sleep(moment), work));
            world.end_request();

            assert_eq!(ended, Ok(None));
            assert!(world.tokens("it").len() < 2, "{fault:?}, {moment:?}: the lock is still taken");
        }
    }
}

#[test]
fn a_release_that_ends_after_its_lease_is_a_loss_only_if_the_keys_had_expired() {
    // The keys outlive the lease by the allowance for drift, which is 302 ms. The computation
    // begins 50 ms before the lease ends. Both computations thus outlast the lease, but only the
    // longer one outlasts the keys.
    for (computation, is_lost) in [(ms(100), false), (ms(500), true)] {
        let world = World::of(3);
        let released = world.run(async {
            let guard = world.http_client().acquire("it", TTL).await.expect("a free lock");
            world.sleep(guard.remaining() - ms(50)).await;
            world.compute(computation);
            guard.release().await
        });
        assert_eq!(released.is_err_and(|it| it.loss().is_some()), is_lost, "{computation:?}");
    }
}

#[test]
fn a_wait_that_ends_during_an_attempt_leaves_no_key() {
    for wait in (100..260).map(ms) {
        let world = World::of(3);
        let _expiring = world.run(world.client().acquire("it", ms(150))).expect("a free lock");
        let options = Options::new(TTL).wait(wait).retry_delay(ms(200), ms(200));
        let result = world.run(world.http_client().acquire("it", options));
        world.end_request();

        world.pass(ms(1_000));
        assert!(result.is_ok() || world.tokens("it").is_empty(), "{wait:?}");
    }
}

/// Dropping a guard is the one exception to the rules for how calls end: its release runs in the
/// background, which the end of the request cancels. This test also proves that the other tests can
/// detect leftover keys.
#[test]
fn a_guard_that_is_only_dropped_leaves_its_keys_when_the_request_ends() {
    let world = World::of(3);
    drop(world.run(world.http_client().acquire("it", TTL)));
    world.end_request();
    assert_eq!(world.tokens("it").len(), 3);
}

async fn handle_request(world: &World, call: Call, ending: Ending) -> Ended {
    let has_worked = Cell::new(false);
    let work = async |_: LeaseView| -> Ended {
        if has_worked.replace(true) {
            return Err("the leader has lost its first term".into());
        }
        world.sleep(ms(150)).await;
        match ending {
            Ending::Returns => {}
            Ending::Fails => return Err("the work has failed".into()),
            Ending::Limit => pending().await,
            Ending::LostAtRelease => world.flush(),
            Ending::Computes(time) => world.compute(time),
        }
        Ok(())
    };

    let client = world.http_client();
    let limit = if ending == Ending::Limit { ms(1_000) } else { 10 * TTL };
    let options = Options::new(TTL).renew_up_to(limit);
    match call {
        Call::Using => client.using("it", options, work).await?,
        Call::Semaphore => client.semaphore("it", 1)?.using(options, work).await?,
        Call::Once => client.once("it", 1, options, work).await?.ok_or("skipped".into()),
        Call::Lead => client.lead("it", options, pending(), &work).await?.ok_or("stopped")?,
    }
}

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}
