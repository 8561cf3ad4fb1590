//! Several attempts: how many, how long, and when the next one begins.

use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::time::Duration;

use redlatch_core::internal::Lock;
use redlatch_core::{Cause, Event, Op, Reply, Retry};

use crate::support::*;

/// Fails the attempt in flight, and confirms its release on every node.
fn reject(rig: &mut Rig) {
    let nodes = rig.lock.config().quorum().nodes().len();
    for node in 0..nodes {
        if released(&rig.last_to(node)).is_none() {
            rig.answer(node, NO);
        }
    }
    rig.answers(0..nodes, NO);
}

/// R13
#[test]
fn attempts_bound_the_retries() {
    for count in 1..=5 {
        let mut rig = Rig::acquiring(config(3).with_retry(attempts(count)));
        for _ in 1..count {
            reject(&mut rig);
            rig.retrying();
            rig.sleep();
        }
        reject(&mut rig);
        assert!(matches!(rig.failed().0, Cause::Contended { .. }));
        assert_eq!(rig.last_to(0).op, Op::Release { token: token(count), position: None });
        assert!(rig.lock.is_idle());
    }
}

/// R13: a limit of one attempt is the same as `Retry::never`, which is also the default.
#[test]
fn a_configuration_has_one_attempt_or_the_policy_that_it_was_given() {
    assert_eq!([config(3).retry(), attempts(1)], [Retry::never(); 2]);
    let retry = attempts(3).with_delays(millis(1), millis(2));
    assert_eq!(config(3).with_retry(retry).retry(), retry);
    assert_ne!(Retry::within(millis(1)), Retry::within(millis(2)));
}

/// R13
#[test]
fn a_wait_bounds_the_retries() {
    let mut rig = Rig::new(config(3).with_retry(Retry::within(millis(1_500))));
    rig.at(100).acquire();
    let mut last = 1;
    loop {
        reject(&mut rig);
        match rig.event() {
            Some(Event::Retrying { at, .. }) => assert!(at < ms(1_600)),
            Some(Event::Failed { cause: Cause::Contended { .. }, .. }) => break,
            other => panic!("unexpected {other:?}"),
        }
        rig.sleep();
        last += 1;
        assert!(last < 200, "the wait does not end");
    }
    assert!(last > 6, "delays of 200 ms at most fit 1,500 ms seven times");
    assert!(rig.now() < ms(1_600));
}

/// R13: retries end when either the wait or the attempts are used up.
#[test]
fn a_wait_and_attempts_bound_the_retries_together() {
    for (wait, count) in [(60_000, NonZeroU32::MIN), (5, NonZeroU32::MAX)] {
        let retry = Retry::within(millis(wait)).with_max_attempts(count);
        let mut rig = Rig::acquiring(config(1).with_retry(retry));
        reject(&mut rig);
        rig.failed();
    }
}

/// R13: the failure is reported in the same call that makes it certain.
#[test]
fn there_is_no_sleep_after_the_last_try() {
    let slow = millis(400);
    let mut rig = Rig::acquiring(config(1).with_retry(attempts(2).with_delays(slow, slow)));
    reject(&mut rig);
    rig.retrying();
    assert_eq!(rig.sleep(), ms(400));
    rig.answer(0, NO);
    rig.failed();
    assert_eq!(rig.now(), ms(400));

    // The lock also fails immediately if the next attempt would begin only after the wait is over.
    let mut rig = Rig::acquiring(config(1).with_retry(Retry::within(slow).with_delays(slow, slow)));
    rig.answer(0, NO);
    rig.failed();
}

/// R13
#[test]
fn the_last_cause_is_the_one_reported() {
    let mut rig = Rig::acquiring(config(3).with_retry(attempts(3)));
    reject(&mut rig);
    assert!(matches!(rig.retrying().1, Cause::Contended { .. }));
    rig.sleep();
    rig.answers([0, 1], quarantined(80));
    assert!(matches!(rig.retrying().1, Cause::Quarantined { .. }));
    rig.answers(0..3, YES);
    rig.sleep();
    rig.answers([0, 1], UNKNOWN);
    assert_eq!(rig.failed().0, Cause::NoQuorum);
}

/// R13
#[test]
fn the_first_attempt_is_made_in_full_however_short_the_wait() {
    for wait in [0, 1, 30] {
        let mut rig = Rig::acquiring(config(3).with_retry(Retry::within(millis(wait))));
        assert_eq!(rig.last_to(0).deadline, ms(NODE_TIMEOUT));
        rig.at(NODE_TIMEOUT - 1).answers([0, 1], YES);
        assert!(matches!(rig.event(), Some(Event::Granted(_))), "a wait of {wait} ms");
    }
}

/// R13
#[test]
fn a_later_attempt_ends_with_the_wait() {
    let step = millis(40);
    let mut rig =
        Rig::acquiring(config(3).with_retry(Retry::within(millis(100)).with_delays(step, step)));
    rig.answers([0, 1], NO);
    rig.answers([0, 1, 2], YES);
    assert_eq!(rig.sleep(), ms(40));
    assert_eq!(rig.last_to(0).deadline, ms(100), "not 140");
    rig.answer(0, YES);
    assert_eq!(rig.sleep(), ms(100));
    rig.retrying();
    assert_eq!(rig.failed().0, Cause::DeadlineExceeded);
    assert_eq!(targets(&rig.commands()[6..]), set(0..3), "and is undone");
}

/// R13: a majority at the very end of the wait is not a grant, because the caller no longer waits.
#[test]
fn a_grant_at_the_end_of_the_wait_is_none() {
    let step = millis(40);
    for (reply_at, granted) in [(99, true), (100, false)] {
        let retry = Retry::within(millis(100)).with_delays(step, step);
        let mut rig = Rig::acquiring(config(1).with_retry(retry));
        reject(&mut rig);
        rig.sleep();
        rig.at(reply_at).answer(0, YES);
        assert_eq!(rig.is_valid(), granted, "at {reply_at} ms");
    }
}

/// R13: if the timer fires so late that the caller's wait is over, no further attempt starts.
#[test]
fn a_timer_that_fires_after_the_wait_begins_no_attempt() {
    let mut rig = Rig::acquiring(config(1).with_retry(Retry::within(millis(300))));
    reject(&mut rig);
    assert!(matches!(rig.retrying().1, Cause::Contended { .. }));
    rig.commands();
    rig.timeout_at(300);
    assert!(matches!(rig.failed().0, Cause::Contended { .. }), "the last cause");
    assert!(rig.commands().is_empty());
    assert!(rig.lock.is_idle());
}

/// R13: each delay is random, up to a ceiling. The ceiling doubles with every attempt, up to the
/// maximum delay.
#[test]
fn delays_are_a_random_share_of_a_growing_ceiling() {
    let retry = attempts(8).with_delays(millis(10), millis(160));
    let callers: Vec<_> = (0..=255).map(|caller| delays(retry, caller, NO)).collect();
    for (index, ceiling) in [20, 40, 80, 160, 160, 160, 160].into_iter().enumerate() {
        let seen: BTreeSet<_> = callers.iter().map(|delays| delays[index]).collect();
        assert!(seen.iter().all(|it| (millis(10)..=millis(ceiling)).contains(it)), "{seen:?}");
        assert!(seen.len() > 200, "waiters do not wake together");
        assert!(seen.last() > Some(&millis(ceiling * 9 / 10)), "the whole ceiling is used");
    }
}

/// R13: a backoff that starts at zero grows as well.
#[test]
fn a_ceiling_of_nothing_grows() {
    let delays = delays(attempts(12).with_delays(Duration::ZERO, millis(200)), 1, NO);
    assert!((1..12).all(|tries| delays[tries - 1] <= millis((1 << tries).min(200))), "{delays:?}");
    assert!(delays.iter().max() > Some(&millis(50)), "{delays:?}");
}

/// R13: the first attempt gets its full time, however short the wait, unless `ending_in_time` is
/// set.
#[test]
fn a_first_attempt_that_ends_in_time_grants_nothing_after_it() {
    for (retry, ends) in [
        (Retry::within(millis(40)), ms(NODE_TIMEOUT)),
        (Retry::within(millis(40)).ending_in_time(), ms(40)),
    ] {
        let mut rig = Rig::acquiring(config(3).with_retry(retry));
        assert_eq!(rig.last_acquire(0).deadline, ends);
        rig.answer(0, YES);
        rig.timeout_at(40);
        rig.answer(1, YES);
        assert_eq!(rig.lock.lease().is_some(), ends > ms(40));
    }
}

/// R13: a rejection reports the key's remaining ttl, and the waiter retries after that time. But it
/// never waits longer than its own backoff delay, because holders mostly release early.
#[test]
fn a_waiter_waits_until_a_majority_can_be_free() {
    let retry = attempts(2).with_delays(millis(10), millis(200));
    let mut earlier = BTreeSet::new();
    for caller in 0..=255 {
        let delay = |reply| delays(retry, caller, reply)[0];
        let own = delay(NO);
        for useful in [1, 12, 15, 19, 300] {
            let told = delay(no(useful));
            if millis(useful) < own {
                assert!((millis(useful)..=own).contains(&told), "{told:?} of {own:?}");
                if useful == 12 && told < own {
                    earlier.insert(told);
                }
            } else {
                assert_eq!(told, own, "capped");
            }
        }
    }
    assert!(earlier.len() > 150, "what is told is used, and shared out");
}

/// R13: `retry_after` is the earliest time at which a majority of q nodes can be free. That is the
/// q-th smallest of the remaining ttls that the nodes reported.
#[test]
fn the_useful_time_is_the_qth_smallest_of_what_was_told() {
    // Columns: the number of nodes, their replies in order until the attempt fails, and the
    // expected `retry_after`.
    let rejected = |remaining| Reply::Rejected { remaining: Some(remaining), fence: None };
    let stories: [(usize, &[Reply], Option<u64>); _] = [
        (1, &[no(70)], Some(70)),
        // Round up: a wait that is a fraction of a millisecond too short would waste an attempt.
        (1, &[rejected(Duration::from_nanos(2_000_001))], Some(3)),
        (3, &[no(70), no(30)], Some(70)),
        (5, &[no(90), no(30), no(60)], Some(90)),
        // A node that accepted counts as free immediately, because the failed attempt releases its
        // key.
        (3, &[YES, no(70), no(30)], Some(30)),
        (5, &[YES, YES, no(90), no(30), no(60)], Some(30)),
        (4, &[YES, no(20), no(80)], Some(80)),
        // A quarantined node reports a time as well.
        (5, &[quarantined(40), no(90), no(30), NO], Some(90)),
        // There is no `retry_after` unless a majority (such as two of three) reports a time. A node
        // that reports none may be free at any time, or never.
        (3, &[NO, no(30)], None),
        (5, &[UNKNOWN, no(90), no(30), NO], None),
    ];
    for (nodes, replies, useful) in stories {
        let mut rig = Rig::acquiring(config(nodes));
        rig.decide(&replies.iter().copied().enumerate().collect::<Vec<_>>());
        let cause = Cause::Contended { retry_after: useful.map(millis) };
        let is_split = replies.contains(&YES);
        let lost = if is_split { rig.retrying().1 } else { rig.failed().0 };
        assert_eq!(lost, cause, "{replies:?}");
    }
}

/// R13: an absurdly long remaining time is ignored.
#[test]
fn an_endless_remaining_time_is_as_good_as_none() {
    let mut rig = Rig::acquiring(config(1).with_retry(attempts(2)));
    rig.answer(0, Reply::Rejected { remaining: Some(Duration::MAX), fence: None });
    let (at, cause) = rig.retrying();
    assert_eq!(cause, Cause::Contended { retry_after: None });
    assert!(at <= ms(2 * 10));
}

/// R13: zero delays are a busy wait, but each attempt is still undone before the next one.
#[test]
fn delays_of_zero_still_undo_first() {
    let retry = attempts(3).with_delays(Duration::ZERO, Duration::ZERO);
    let mut rig = Rig::acquiring(config(1).with_retry(retry));
    rig.answer(0, NO);
    assert_eq!(rig.retrying().0, ms(0));
    assert_eq!(rig.lock.poll_timeout(), Some(ms(0)));
    rig.sleep();
    let told: Vec<_> = rig.commands().iter().map(released).collect();
    assert_eq!(told, [None, Some(token(1)), None], "acquire, release, acquire");
}

/// R13: if the maximum delay is below the minimum delay, the minimum is used.
#[test]
fn delays_that_are_the_wrong_way_round_are_the_shortest() {
    let retry = attempts(2).with_delays(millis(50), millis(7));
    assert_eq!(delays(retry, 1, NO), [millis(50)]);
}

/// R13: the state between two attempts is neither held nor idle.
#[test]
fn a_waiting_lock_is_busy_and_not_held() {
    let mut rig = Rig::acquiring(config(3).with_retry(attempts(2)));
    reject(&mut rig);
    assert!(!rig.is_valid());
    assert!(!rig.lock.is_idle());
    assert!(rig.lock.acquire(rig.now(), [1; 16], None).is_err());
    assert!(rig.extend().is_err());
    assert_eq!(rig.lock.poll_timeout(), Some(rig.retrying().0));
}

/// Returns the delays between the attempts of a caller whose only node always gives this reply.
fn delays(retry: Retry, caller: u8, reply: Reply) -> Vec<Duration> {
    let (mut lock, mut delays) = (Lock::new(config(1).with_retry(retry)), Vec::new());
    lock.acquire(ms(0), u128::from(caller).to_le_bytes(), None).expect("the lock is idle");
    let mut rig = Rig::of(lock, ms(0));
    loop {
        rig.answer(0, reply);
        rig.answer(0, NO);
        let Some(Event::Retrying { at, .. }) = rig.event() else { return delays };
        delays.push(at.saturating_duration_since(rig.now()));
        assert_eq!(rig.sleep(), at);
    }
}
