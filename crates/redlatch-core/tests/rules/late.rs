//! Acceptances that arrive after their attempt was abandoned. Whatever phase the lock is in by
//! then, it sends that node one more release (R6).

use redlatch_core::{Command, Config, Event, Op, Released, Reply};

use crate::support::*;

fn retrying() -> Config {
    config(3).with_retry(attempts_every(5, 50))
}

/// Returns a lock whose attempt has failed, and the acquire that is still in flight to node 2.
/// Nodes 0 and 1 have rejected the attempt, and have replied to its release.
fn lost_but_for_node_2(config: Config) -> (Rig, Command) {
    let mut rig = Rig::acquiring(config);
    let late = rig.last_to(2);
    rig.answers([0, 1], NO);
    rig.answers([0, 1], NO);
    (rig, late)
}

/// Delivers node 2's `reply` to the command `late`. Asserts that the lock sends exactly one release
/// to node 2, with the first attempt's token.
#[track_caller]
fn assert_one_more_release(rig: &mut Rig, late: &Command, reply: Reply) {
    rig.commands();
    rig.reply(late, reply);
    rig.assert_releases(1, [2]);
}

/// R6
#[test]
fn a_late_yes_is_released_when_idle() {
    let (mut rig, late) = lost_but_for_node_2(config(3));
    rig.answer(2, NO);
    assert!(rig.lock.is_idle());
    assert_one_more_release(rig.at(70), &late, YES);
    assert!(!rig.lock.is_idle(), "until the node confirms");
    rig.answer(2, YES);
    assert!(rig.lock.is_idle());
}

/// R6, R9: the extra release has the same timeout as any other release.
#[test]
fn a_late_yes_is_released_while_waiting_and_while_releasing() {
    let lose_again: Step = |rig| {
        rig.sleep();
        rig.answers([0, 1], NO);
    };
    let stories: [(Config, Step, u64); _] = [
        (retrying(), |rig| rig.answer(2, NO), 20),
        (config(3).with_retry(attempts_every(2, 800)), |rig| rig.answer(2, NO), 500),
        // In these rows, node 2 has not replied to its first release. That release may have run
        // before the acquire, so another one is needed.
        (retrying(), |_| {}, 20),
        (config(3), |_| {}, 40),
        (retrying(), lose_again, 50),
    ];
    for (config, meanwhile, at) in stories {
        let (mut rig, late) = lost_but_for_node_2(config);
        meanwhile(&mut rig);
        assert!(!rig.lock.is_idle());
        assert_one_more_release(rig.at(at), &late, YES);
        assert_eq!(rig.last_to(2).deadline, ms(at + NODE_TIMEOUT));
    }
}

/// R6: the held lease belongs to a later attempt, or to a later `acquire`.
#[test]
fn a_late_yes_is_released_while_a_later_attempt_holds() {
    let (mut rig, late) = lost_but_for_node_2(retrying());
    rig.sleep();
    rig.answers(0..3, YES);
    assert_one_more_release(&mut rig, &late, YES);
    assert!(rig.is_valid());
    assert_eq!(rig.lock.lease().unwrap().token, token(2));
}

/// R6: the release in progress belongs to a later attempt.
#[test]
fn a_late_yes_is_released_while_a_later_attempt_is_released() {
    let (mut rig, late) = lost_but_for_node_2(retrying());
    rig.sleep();
    rig.answers(0..3, YES);
    rig.release().unwrap();
    assert_one_more_release(&mut rig, &late, YES);
    rig.answers([0, 1], YES);
    assert!(!rig.lock.is_idle());
}

/// R6: a late acceptance of any command shows that the token was in the key, so it needs a release.
#[test]
fn a_late_yes_to_an_extension_is_released() {
    let mut rig = Rig::extending(config(3), 100);
    let late = rig.last_to(2);
    rig.release().unwrap();
    rig.answers(0..3, YES);
    assert!(rig.lock.is_idle());
    assert_one_more_release(rig.at(180), &late, YES);
}

/// R6
#[test]
fn a_late_yes_to_a_seal_is_released() {
    let mut rig = Rig::new(config(3));
    rig.acquire_fenced(10);
    rig.answer(0, yes(20));
    rig.answer(2, yes(10));
    let late = rig.last_to(2);
    assert!(matches!(late.op, Op::Seal { .. }));
    rig.release().unwrap();
    rig.answers(0..3, YES);
    assert_one_more_release(&mut rig, &late, yes(20));
}

/// R6: only an acceptance shows that the token may still be in the key.
#[test]
fn a_late_no_or_unknown_needs_no_release() {
    for reply in [NO, no(50), UNKNOWN, quarantined(10)] {
        for settle in [true, false] {
            let (mut rig, late) = lost_but_for_node_2(retrying());
            if settle {
                rig.answer(2, NO);
            }
            rig.commands();
            rig.reply(&late, reply);
            assert!(rig.commands().is_empty(), "{reply:?}");
        }
    }
}

/// R6: a late acceptance of a release only confirms that the key is gone.
#[test]
fn a_late_yes_to_a_release_needs_no_release() {
    let (mut rig, _) = lost_but_for_node_2(retrying());
    let late = rig.last_to(2);
    assert_eq!(released(&late), Some(token(1)));
    rig.sleep();
    rig.commands();
    rig.reply(&late, YES);
    assert!(rig.commands().is_empty());
}

/// R6, R11: a late acceptance is handled after a lost lease as after a failed attempt.
#[test]
fn a_late_yes_after_a_loss_is_released_and_revives_nothing() {
    let mut rig = Rig::extending(config(3), VALIDITY - 10);
    let late = rig.last_to(2);
    rig.timeout_at(VALIDITY);
    assert!(matches!(rig.event(), Some(Event::Lost { .. })));
    rig.answers(0..3, NO);
    assert_one_more_release(rig.at(VALIDITY + 5), &late, YES);
    assert!(!rig.is_valid());
}

/// R6: the key may live for a whole ttl after the acquire's reply, however late that reply is. So
/// the release is retried for that long.
#[test]
fn a_late_yes_is_worth_a_release_for_a_whole_ttl() {
    let (mut rig, late) = lost_but_for_node_2(config(3));
    rig.answer(2, NO);
    rig.at(5_000).reply(&late, YES);
    let mut last = ms(5_000);
    while !rig.lock.is_idle() {
        last = rig.sleep();
    }
    assert_eq!(last, ms(5_000 + EXPIRY));
}

/// R6, R7: transports do not guarantee order, so a release can overtake its acquire and find no
/// key. The reply to that release does not show that the key is gone, even if it arrives after the
/// acquire's reply.
#[test]
fn an_old_no_to_a_release_does_not_answer_the_one_more() {
    let mut rig = Rig::acquiring(config(3));
    rig.answers([0, 1], YES);
    let acquire = rig.last_to(2);
    rig.release().unwrap();
    let first = rig.last_to(2);
    rig.reply_in_order(&[YES, UNKNOWN]);
    rig.granted();
    rig.reply(&acquire, YES);
    assert_eq!(released(&rig.last_to(2)), Some(token(1)));

    rig.reply(&first, NO);
    assert_ne!(rig.event(), Some(Event::Released(Released::Confirmed)), "node 2 has the token");
    rig.timeout_at(NODE_TIMEOUT);
    assert!(targets(&rig.commands()[6..]).contains(node(2)), "and is asked again");
}

/// R6: an idle lock can handle late replies from one node after another.
#[test]
fn two_late_nodes_are_both_released() {
    let mut rig = Rig::acquiring(config(3));
    let late = rig.commands();
    rig.answers([0, 1], UNKNOWN);
    rig.answers([0, 1, 2], NO);
    rig.commands();
    rig.reply(&late[1], YES);
    rig.reply(&late[2], YES);
    rig.assert_releases(1, [1, 2]);
}

/// R6, R7: each late node's release is confirmed independently of the other nodes.
#[test]
fn two_late_nodes_confirm_in_any_order() {
    for order in [[1, 2], [2, 1]] {
        let mut rig = Rig::acquiring(config(5));
        let late = rig.commands();
        rig.answers([0, 3, 4], NO);
        rig.answers([0, 3, 4], NO);
        rig.at(10).reply(&late[1], YES);
        rig.at(20).reply(&late[2], YES);
        assert!(!rig.lock.is_idle());
        rig.at(30).answers(order, YES);
        assert!(rig.lock.is_idle(), "both said that they are free of it");
    }
}
