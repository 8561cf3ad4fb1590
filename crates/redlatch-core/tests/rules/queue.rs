//! Waiting in the nodes' queues, and being notified.

use std::time::Duration;

use redlatch_core::{Cause, Command, Event, Op, QueuePosition, Reply, Retry};

use crate::support::*;

const SINCE: QueuePosition = QueuePosition::since_millis(1_700_000_000_000);
/// The retry delays are long, so that the tests can tell whether a notification or a timer has
/// triggered an attempt.
const MIN_DELAY: Duration = millis(300);
const MAX_DELAY: Duration = millis(800);

/// Returns an idle lock on `nodes` nodes. It has a queue position, so it joins the queues if it is
/// rejected.
fn queuing(nodes: usize, retry: Retry) -> Rig {
    let mut rig = Rig::new(config(nodes).with_retry(retry.with_delays(MIN_DELAY, MAX_DELAY)));
    rig.lock.set_queue_position(Some(SINCE));
    rig
}

/// Like `queuing`, but the lock has begun to acquire.
fn acquiring(nodes: usize, retry: Retry) -> Rig {
    let mut rig = queuing(nodes, retry);
    rig.acquire();
    rig
}

/// Like `acquiring`, but the attempt was rejected at 0 ms, and its releases are pending.
fn waiting(nodes: usize) -> Rig {
    let mut rig = acquiring(nodes, attempts(9));
    rig.answers(0..nodes / 2 + 1, NO);
    rig.retrying();
    rig.commands();
    rig
}

/// Summarizes `commands` as pairs of a kind and an attempt number, without consecutive duplicates.
/// The kinds are "acquire", "queue" (a release with a queue position) and "leave" (a release
/// without one).
fn told(commands: &[Command]) -> Vec<(&'static str, u32)> {
    let mut told: Vec<_> = commands
        .iter()
        .map(|command| match command.op {
            Op::Acquire { token, .. } => ("acquire", token.attempt()),
            Op::Release { token, position: None } => ("leave", token.attempt()),
            Op::Release { token, position: Some(SINCE) } => ("queue", token.attempt()),
            Op::Release { .. }
            | Op::Seal { .. }
            | Op::Extend { .. }
            | Op::Repair { .. }
            | Op::Peek { .. }
            | Op::Mark { .. }
            | Op::Replace { .. } => panic!("{command:?}"),
        })
        .collect();
    told.dedup();
    told
}

/// R18, R4: a waiter needs no extra command to join the queues. A failed attempt sends a release to
/// every node anyway, and those releases carry the queue position.
#[test]
fn a_lost_attempt_takes_its_place_in_every_queue() {
    let mut rig = acquiring(3, attempts(2));
    rig.answer(0, YES);
    rig.answers([1, 2], NO);
    let commands = rig.commands();
    assert_eq!(told(&commands), [("acquire", 1), ("queue", 1)]);
    assert_eq!(targets(&commands[3..]), set(0..3));
    assert_eq!(commands.len(), 6, "and nothing else is spent");
}

#[test]
fn without_a_place_nothing_is_queued() {
    let mut rig = queuing(3, attempts(2));
    rig.lock.set_queue_position(None);
    rig.acquire();
    rig.answers([1, 2], NO);
    assert_eq!(told(&rig.commands()), [("acquire", 1), ("leave", 1)]);
}

/// R18: a lock joins the queues only if another client holds it and it keeps waiting.
#[test]
fn other_ends_of_an_attempt_leave_the_queues() {
    let grant_and_release: Step = |rig| {
        rig.answers([0, 1], YES);
        rig.release().unwrap();
    };
    let ends: [(&str, u32, Step); _] = [
        ("no answer", 2, |rig| rig.answers([0, 1], UNKNOWN)),
        ("quarantined", 2, |rig| rig.answers([0, 1], quarantined(50))),
        ("the last try", 1, |rig| rig.answers([0, 1], NO)),
        ("cancelled", 2, |rig| rig.release().unwrap()),
        // R12: a holder has no queue position. Its release hands the key over to the next waiter.
        ("released", 1, grant_and_release),
    ];
    for (name, count, end) in ends {
        let mut rig = acquiring(3, attempts(count));
        end(&mut rig);
        assert_eq!(told(&rig.commands()), [("acquire", 1), ("leave", 1)], "{name}");
    }
}

/// R18: notifications from a majority start the next attempt immediately; notifications from a
/// minority do not.
#[test]
fn a_majority_of_calls_begins_an_attempt() {
    for nodes in 1..=16 {
        let mut rig = waiting(nodes);
        rig.at(20);
        let majority = nodes / 2 + 1;
        rig.notify(0..majority - 1);
        // Two notifications from one node count once.
        rig.notify(0..majority - 1);
        assert_eq!(rig.commands(), [], "{nodes} nodes, and one call too few");
        assert!(rig.lock.poll_timeout() > Some(ms(20)));
        rig.notify([nodes - 1]);
        let commands = rig.commands();
        assert_eq!(told(&commands), [("acquire", 2)]);
        assert_eq!((commands.len(), commands[0].deadline), (nodes, ms(20 + NODE_TIMEOUT)));
    }
}

/// R18: each node may reserve the key for a different waiter. The lock is then free, but no waiter
/// is notified by a majority, so a waiter has to retry on its own.
#[test]
fn a_waiter_that_a_minority_notifies_tries_soon() {
    let soon = ms(320)..=ms(820);
    let mut rig = waiting(4);
    rig.answers(0..4, YES);
    assert!(rig.lock.poll_timeout() >= Some(ms(2_000)), "a queued waiter is patient");
    rig.at(20);
    rig.notify([0, 1]);
    assert!(soon.contains(&rig.lock.poll_timeout().unwrap()));

    let mut rig = waiting(4);
    rig.notify([0]);
    rig.at(20).answers(0..4, YES);
    assert!(soon.contains(&rig.lock.poll_timeout().unwrap()), "notified before it was queued");
}

/// R18: a lock joins a node's queue only if its driver receives that node's notifications.
#[test]
fn a_waiter_queues_only_where_it_is_notified() {
    let mut rig = queuing(3, attempts(2));
    rig.listen_to([1, 9]);
    rig.acquire();
    rig.answers([1, 2], NO);
    let releases = rig.commands().into_iter().skip(3);
    let queues = releases.map(|release| told(&[release])[0].0);
    assert_eq!(queues.collect::<Vec<_>>(), ["leave", "queue", "leave"]);
}

/// R18: when the driver has subscribed to a majority, the lock retries immediately in order to join
/// the queues. It can join them only with the releases that follow a failed attempt.
#[test]
fn a_waiter_asks_again_at_once_when_a_majority_can_notify_it() {
    let mut rig = queuing(3, attempts(9));
    rig.listen_to([]);
    rig.acquire();
    rig.answers([0, 1], NO);
    assert_eq!(told(&rig.commands()), [("acquire", 1), ("leave", 1)]);
    rig.listen_to([2]);
    assert_eq!(rig.commands(), [], "one node of three");
    rig.listen_to([0, 2]);
    assert_eq!(told(&rig.commands()), [("acquire", 2)]);
    // The attempt that follows a subscription does not count as triggered by notifications. So if
    // it fails, notifications can still trigger the next attempt.
    rig.answers(0..2, NO);
    let queues = rig.commands().into_iter().map(|release| told(&[release])[0].0);
    assert_eq!(queues.collect::<Vec<_>>(), ["queue", "leave", "queue"]);
    rig.listen_to([0, 1, 2]);
    assert_eq!(rig.commands(), [], "it is in the queues of a majority");
    rig.notify([0, 1]);
    assert_eq!(told(&rig.commands()), [("acquire", 3)]);
}

/// R13, R18: a client that subscribes late has as many attempts as a client that was subscribed
/// from the start.
#[test]
fn beginning_to_listen_does_not_use_up_an_attempt() {
    let mut rig = queuing(3, attempts(2));
    rig.listen_to([]);
    rig.acquire();
    rig.answers(0..2, NO);
    rig.listen_to(0..3);
    rig.answers(0..2, NO);
    assert_eq!(told(&rig.commands()), [("acquire", 1), ("leave", 1), ("acquire", 2), ("queue", 2)]);
    rig.answers(0..3, YES);
    rig.sleep();
    rig.answers(0..2, NO);
    assert_eq!(told(&rig.commands()), [("acquire", 3), ("leave", 3)]);
}

#[test]
fn listening_changes_nothing_for_a_lock_that_does_not_queue() {
    let mut rig = queuing(3, attempts(9));
    rig.listen_to(0..3);
    let unchanged = |rig: &mut Rig| {
        let before = rig.lock;
        rig.listen_to(0..3);
        assert_eq!(rig.lock, before);
    };
    unchanged(&mut rig);
    rig.acquire();
    rig.commands();
    unchanged(&mut rig);
    rig.answers(0..2, Reply::Unknown);
    rig.commands();
    unchanged(&mut rig);
}

/// R18: only votes grant a lock, never notifications.
#[test]
fn a_call_is_no_vote() {
    let mut rig = waiting(3);
    rig.notify(0..3);
    assert_eq!((rig.is_valid(), rig.event()), (false, None));
    rig.answer(0, YES);
    rig.notify(0..3);
    assert_eq!((rig.is_valid(), rig.event()), (false, None), "one yes and three calls");
    rig.answer(1, YES);
    assert_eq!(rig.next_lease().token, token(2));
}

/// R18: if a node rejects an attempt and then notifies the waiter, it has reserved the key for the
/// waiter's next attempt.
#[test]
fn calls_that_follow_refusals_begin_the_next_attempt_at_once() {
    let mut rig = acquiring(3, attempts(9));
    rig.at(5).answer(0, NO);
    rig.notify([0, 1]);
    assert_eq!(told(&rig.commands()), [("acquire", 1)]);
    rig.at(6).answer(1, NO);
    assert_eq!(rig.retrying().0, ms(6));
    assert_eq!(rig.sleep(), ms(6));
    assert_eq!(told(&rig.commands()), [("queue", 1), ("acquire", 2)]);
}

/// R18: a notification announces that a node has reserved the key. But if that node has accepted
/// the attempt, or has not replied, the attempt may already have used up the reservation.
#[test]
fn calls_of_nodes_that_have_not_rejected_count_for_nothing() {
    let mut rig = acquiring(5, attempts(9));
    rig.answers([0, 1], YES);
    rig.notify(0..5);
    rig.at(5).answers([2, 3, 4], NO);
    assert!(rig.retrying().0 <= ms(5), "three rejected, and called");
    let mut rig = acquiring(5, attempts(9));
    rig.answers([0, 1], YES);
    rig.notify([0, 1, 2, 3]);
    rig.at(5).answers([2, 3, 4], NO);
    assert!(rig.retrying().0 >= ms(305), "two rejected, and called");
}

/// R18: if an attempt that was triggered by notifications fails, the lock ignores notifications
/// until its next attempt. So notifications can never keep a waiter spinning.
#[test]
fn whoever_was_called_for_nothing_is_deaf_for_one_wait() {
    let mut rig = waiting(3);
    rig.notify([0, 1]);
    assert_eq!(told(&rig.commands()), [("acquire", 2)]);
    rig.notify(0..3);
    rig.at(10).answers([0, 1], NO);
    let at = rig.retrying().0;
    assert!(at >= ms(310), "calls during the attempt count for nothing either");
    assert_eq!(told(&rig.commands()), [("queue", 2)], "but it queues");
    rig.notify(0..3);
    assert_eq!(rig.commands(), []);
    rig.answers(0..3, YES);
    assert_eq!(rig.lock.poll_timeout(), Some(at), "and asks as often as if nobody called");
    assert_eq!(rig.sleep(), at);
    rig.answers([0, 1], NO);
    rig.commands();
    rig.retrying();
    rig.notify([0, 1]);
    assert_eq!(told(&rig.commands()), [("acquire", 4)], "it hears again");
}

/// R18: a lock ignores notifications if its attempt failed because of unresponsive or quarantined
/// nodes. The holder's release does not fix those nodes.
#[test]
fn whoever_lost_to_silence_is_deaf() {
    for reply in [UNKNOWN, quarantined(50)] {
        let mut rig = waiting(3);
        rig.answers(0..3, NO);
        rig.sleep();
        rig.answers([0, 1], reply);
        rig.retrying();
        rig.commands();
        rig.notify(0..3);
        assert_eq!(rig.commands(), [], "{reply:?}");
    }
}

/// R18: a waiter that is queued on a majority expects a notification, so it polls rarely. It still
/// polls, in case the notification does not come.
#[test]
fn a_waiter_in_a_majority_of_queues_asks_seldom() {
    for (nodes, told) in (0..=5).map(|told| (5, told)).chain([(3, 3)]) {
        let mut rig = waiting(nodes);
        let before = rig.lock.poll_timeout();
        rig.answers(0..told, YES);
        rig.answers(told..nodes, NO);
        let at = rig.lock.poll_timeout().expect("polling is the safety net");
        if told < 3 {
            assert_eq!(before, Some(at.min(ms(NODE_TIMEOUT))), "it is in {told} queues");
        } else {
            assert!((ms(2_000)..=ms(4_000)).contains(&at), "{at:?}");
        }
    }
}

/// R18: a queue expires a minute after a waiter last joined it. So a waiter with longer retry
/// delays retries early, to renew its position.
#[test]
fn a_waiter_asks_before_its_place_is_gone() {
    let patient = attempts(20).with_delays(MIN_DELAY, Duration::from_secs(600));
    let mut rig = Rig::new(config(3).with_retry(patient));
    rig.lock.set_queue_position(Some(SINCE));
    rig.acquire();
    for _ in 1..20 {
        let began = rig.now();
        rig.answers(0..2, NO);
        rig.answers(0..3, YES);
        let at = rig.sleep();
        let delay = at.saturating_duration_since(began);
        assert!((millis(15_000)..=millis(30_000)).contains(&delay), "{delay:?}");
    }
}

/// R18, R13: a queue position does not extend the requested wait.
#[test]
fn a_place_moves_no_limit() {
    let short = Retry::within(millis(350)).with_delays(millis(10), MAX_DELAY);
    let mut rig = Rig::new(config(3).with_retry(short));
    rig.lock.set_queue_position(Some(SINCE));
    rig.acquire();
    rig.answers([0, 1], NO);
    let (at, mut late) = (rig.retrying().0, rig.clone());
    rig.answers(0..3, YES);
    assert_eq!(rig.lock.poll_timeout(), Some(at), "an attempt after 400 ms would come too late");

    // Notifications cause no attempts beyond `max_attempts`.
    let mut rig = acquiring(3, attempts(2));
    rig.answers([0, 1], NO);
    rig.retrying();
    rig.notify([0, 1]);
    rig.notify(0..3);
    rig.answers([0, 1], NO);
    assert!(matches!(rig.event(), Some(Event::Failed { cause: Cause::Contended { .. }, .. })));
    rig.commands();
    rig.notify(0..3);
    assert_eq!(rig.commands(), []);

    // Notifications cause no attempt after the wait is over, either.
    late.commands();
    late.at(350).notify(0..2);
    assert!(matches!(late.failed().0, Cause::Contended { .. }));
    assert_eq!(told(&late.commands()), [("leave", 1)]);
}

/// R18: a waiter that stops waiting leaves every queue, so that no reachable node reserves a key
/// for it.
#[test]
fn a_wait_that_ends_without_a_grant_leaves_every_queue() {
    let mut rig = waiting(5);
    rig.answers(0..5, YES);
    rig.release().unwrap();
    assert_eq!(rig.failed().0, Cause::Cancelled);
    let commands = rig.commands();
    assert_eq!((told(&commands), targets(&commands)), (vec![("leave", 1)], set(0..5)));
    rig.answers(0..5, NO);
    assert!(rig.lock.is_idle());
}

/// R18, R7: if a node confirms the queue position after the wait has ended, the lock must still
/// send it a release that leaves the queue.
#[test]
fn a_place_that_is_confirmed_too_late_is_left_all_the_same() {
    let mut rig = waiting(3);
    let queued: Vec<Command> = (0..3).map(|node| rig.last_to(node)).collect();
    rig.lock.release(rig.now()).unwrap();
    // The replies arrive before the driver has drained the output of the release.
    for command in &queued {
        rig.reply(command, YES);
    }
    let commands = rig.commands();
    assert_eq!((told(&commands), targets(&commands)), (vec![("leave", 1)], set(0..3)));
    assert!(!rig.lock.is_idle(), "each has yet to answer that");
    rig.answers(0..3, NO);
    assert!(rig.lock.is_idle());
}

/// R18, R6: one release joins the queue and a later one leaves it. The node may have run them in
/// either order, regardless of the order of its replies. So if the node confirms the join after the
/// wait has ended, the lock sends the leaving release again.
#[test]
fn a_place_that_is_confirmed_after_its_waiter_has_left_is_left_again() {
    let endings: [(&str, Step); 4] = [
        ("leaving", |rig| rig.release().unwrap()),
        ("left", |rig| {
            rig.release().unwrap();
            rig.answers(0..3, NO);
        }),
        ("cancelled in the next attempt", |rig| {
            rig.notify(0..2);
            rig.release().unwrap();
        }),
        ("granted and released", |rig| {
            rig.notify(0..2);
            rig.answers(0..2, YES);
            rig.release().unwrap();
        }),
    ];
    for (name, end) in endings {
        let mut rig = waiting(3);
        let join = rig.last_to(2);
        end(&mut rig);
        rig.commands();
        let leave = rig.last_to(2).op;
        rig.reply(&join, YES);
        let commands = rig.commands();
        assert_eq!((commands[0].op, targets(&commands)), (leave, set([2])), "{name}");
        rig.reply(&commands[0], YES);
        assert_eq!(rig.commands(), [], "{name}");
    }
}

/// R18, R6: a late acceptance causes one more release. That release has the queue position only
/// while the lock still waits, so it does not requeue a waiter that has left.
#[test]
fn a_late_release_queues_as_its_waiter_does() {
    let mut rig = waiting(3);
    let late = rig.last_acquire(2);
    rig.answers(0..3, YES);
    rig.reply(&late, YES);
    assert_eq!(told(&rig.commands()), [("queue", 1)], "it waits");
    rig.answer(2, YES);
    rig.sleep();
    rig.commands();
    rig.reply(&late, YES);
    assert_eq!(told(&rig.commands()), [("queue", 1)], "it goes on waiting if this attempt is lost");
    rig.answers([0, 1], YES);
    rig.next_lease();
    rig.reply(&late, YES);
    assert_eq!(told(&rig.commands()), [("leave", 1)], "it holds the lock");
}

/// R18: a notification can arrive in any phase, including when the lock no longer waits.
#[test]
fn calls_outside_a_wait_and_calls_of_unknown_nodes_change_nothing() {
    let (idle, held) = (Rig::new(config(3)), Rig::held(config(3)));
    let mut releasing = held.clone();
    releasing.release().unwrap();
    for (mut rig, nodes) in [(idle, 0..3), (held, 0..3), (releasing, 0..3), (waiting(3), 3..16)] {
        let before = rig.lock;
        rig.notify(nodes);
        assert_eq!(rig.lock, before);
    }
}

/// R18: notifications during one wait do not count for the next wait.
#[test]
fn a_minority_of_calls_is_forgotten_with_its_wait() {
    let mut rig = waiting(3);
    rig.notify([0]);
    rig.answers(0..3, YES);
    rig.sleep();
    rig.answers([0, 1], NO);
    rig.retrying();
    rig.commands();
    rig.notify([1]);
    assert_eq!(rig.commands(), [], "one in this wait");
    rig.notify([0]);
    assert_eq!(told(&rig.commands()), [("acquire", 3)]);
}

/// R18, R11: a notification is an input like any other, so due timeouts are handled first.
#[test]
fn a_call_is_a_chance_to_notice_the_time() {
    let mut rig = Rig::held(config(3));
    rig.at(VALIDITY).notify([0]);
    assert!(matches!(rig.event(), Some(Event::Lost { .. })));
    let mut rig = waiting(3);
    let at = rig.lock.poll_timeout().expect("a release to repeat");
    rig.at(at.as_nanos() / 1_000_000).notify([0]);
    assert_eq!(told(&rig.commands()), [("queue", 1)], "asked again");
}

#[test]
fn a_place_is_never_nothing() {
    assert_eq!(QueuePosition::since_millis(0), QueuePosition::since_millis(1));
    assert_eq!(SINCE.as_millis(), 1_700_000_000_000);
    assert!(QueuePosition::since_millis(5) < QueuePosition::since_millis(6));
}

/// R5, R18: two clients may each have the key on half of the responsive nodes. A client's attempt
/// then fails without waiting for an unresponsive node, because the attempt's keys would block the
/// other client during that wait.
#[test]
fn a_contended_attempt_does_not_wait_for_nodes_that_have_been_silent() {
    let mut rig = queuing(5, attempts(9));
    rig.lock.set_silent(set(4..5));
    rig.acquire();
    rig.decide(&[(0, YES), (1, YES), (2, NO), (3, NO)]);
    rig.retrying();

    let mut alone = queuing(5, attempts(9));
    alone.lock.set_silent(set(2..5));
    alone.acquire();
    alone.answers([0, 1], YES);
    assert_eq!(alone.event(), None, "without another client there is nothing to give up for");
    alone.answer(4, YES);
    alone.granted();
}
