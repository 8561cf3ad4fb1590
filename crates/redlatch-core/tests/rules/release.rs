//! Releasing a lock, and the cleanup that follows.

use redlatch_core::{Config, Event, Released, WrongPhase};

use crate::support::*;

/// A lock that was held, and whose release began at this time, in ms.
fn releasing(config: Config, at: u64) -> Rig {
    let mut rig = Rig::held(config);
    rig.at(at).release().expect("it is held");
    rig
}

#[track_caller]
fn outcome(rig: &mut Rig) -> Released {
    let event = rig.event();
    let Some(Event::Released(released)) = event else { panic!("{event:?}") };
    released
}

/// R12: the lease ends before any release command is handed out.
#[test]
fn a_release_drops_the_lease_before_its_first_command() {
    let mut lock = Rig::held(config(3)).lock;
    assert!(lock.is_valid(ms(10)));
    lock.release(ms(10)).unwrap();
    assert!(!lock.is_valid(ms(10)));
    assert_eq!(lock.lease(), None);
    let first = lock.poll_command().unwrap();
    assert_eq!(released(&first), Some(token(1)));
}

/// R12: a released lease stays released, even if a majority then accepts an earlier extension.
#[test]
fn nothing_that_nodes_answer_undoes_a_release() {
    for reply in [YES, NO, UNKNOWN, quarantined(10)] {
        let mut rig = Rig::extending(config(3), 100);
        let extension = rig.commands();
        rig.release().unwrap();
        for command in &extension {
            rig.reply(command, YES);
        }
        rig.answers(0..3, reply);
        assert!(!rig.is_valid(), "{reply:?}");
        assert_eq!(rig.lock.lease(), None, "{reply:?}");
    }
}

/// R12, R4: the release goes to every node, whether or not the node is believed to have the key.
#[test]
fn a_release_goes_to_rejected_and_silent_nodes_too() {
    let mut rig = Rig::acquiring(config(5));
    rig.answer(0, NO);
    rig.answers([1, 2, 3], YES);
    rig.commands();
    rig.release().unwrap();
    rig.assert_releases(1, 0..5);
}

/// R12: a node confirms a release whether it has deleted the key or did not have the token.
#[test]
fn a_majority_that_is_free_of_the_token_confirms_the_release() {
    for replies in [[YES, YES], [YES, NO], [NO, NO]] {
        let mut rig = releasing(config(3), 0);
        rig.decide(&[(2, replies[0]), (0, replies[1])]);
        assert_eq!(outcome(&mut rig), Released::Confirmed);
        assert!(!rig.lock.is_idle(), "one node still owes an answer");
        rig.answer(1, YES);
        assert!(rig.lock.is_idle());
        assert_eq!(rig.event(), None, "told once");
        assert_eq!(rig.lock.poll_timeout(), None);
    }
}

#[test]
fn each_node_has_one_vote_for_a_release() {
    let unconfirmed = Released::Unconfirmed { expires_at: ms(EXPIRY) };
    let stories: [(Replies<'_>, Released); _] = [
        // R5: an unknown reply does not confirm a release. Once too few nodes are left to make a
        // majority, the release ends as unconfirmed.
        (&[(0, YES), (1, UNKNOWN), (2, quarantined(30))], unconfirmed),
        // R7: unknown does not cancel a node's acceptance, or let the node vote twice.
        (&[(0, YES), (0, UNKNOWN), (1, YES)], Released::Confirmed),
        (&[(0, YES), (0, UNKNOWN), (0, YES), (1, YES)], Released::Confirmed),
    ];
    for (replies, released) in stories {
        let mut rig = releasing(config(3), 50);
        rig.decide(replies);
        assert_eq!(outcome(&mut rig), released, "{replies:?}");
    }
}

/// R9: release waits no longer for a node than any other command.
#[test]
fn a_release_that_is_not_answered_is_unconfirmed_at_its_deadline() {
    for nodes in 1..=16 {
        let mut rig = releasing(config(nodes), 50);
        rig.answers(0..nodes / 2, YES);
        assert_eq!(rig.event(), None);
        assert_eq!(rig.sleep(), ms(50 + NODE_TIMEOUT));
        assert_eq!(outcome(&mut rig), Released::Unconfirmed { expires_at: ms(EXPIRY) });
    }
}

/// R12
#[test]
fn nodes_that_did_not_confirm_are_asked_again_at_growing_intervals_until_their_keys_expired() {
    let mut rig = releasing(config(3), 50);
    rig.reply_in_order(&[YES, UNKNOWN]);
    rig.commands();
    let mut asked = vec![ms(50)];
    loop {
        let at = rig.sleep();
        let commands = rig.commands();
        if commands.is_empty() {
            assert_eq!(at, ms(EXPIRY), "the token would have expired by itself");
            break;
        }
        assert_eq!(targets(&commands), set([1, 2]), "the error and the silence, not the yes");
        assert!(commands.iter().all(|command| released(command) == Some(token(1))));
        asked.push(at);
        rig.answer(1, UNKNOWN);
    }
    let intervals: Vec<_> =
        asked.windows(2).map(|pair| pair[1].saturating_duration_since(pair[0])).collect();
    assert_eq!(intervals, [100, 200, 400].map(millis));
    assert!(rig.lock.is_idle());
    assert_eq!(rig.lock.poll_timeout(), None);
}

/// R12: a reply ends the retries.
#[test]
fn a_node_that_confirms_later_is_not_asked_again() {
    let mut rig = releasing(config(3), 0);
    rig.answer(0, YES);
    rig.answers([1, 2], UNKNOWN);
    assert!(matches!(outcome(&mut rig), Released::Unconfirmed { .. }));
    rig.sleep();
    rig.commands();
    rig.answer(1, NO);
    rig.sleep();
    assert_eq!(targets(&rig.commands()), set([2]));
    rig.answer(2, YES);
    assert!(rig.lock.is_idle());
    assert_eq!(rig.event(), None, "the application was told already");
}

/// R12: a reply to the first release still counts after the second release was sent.
#[test]
fn a_late_confirmation_counts() {
    let mut rig = releasing(config(1), 0);
    let first = rig.last_to(0);
    rig.sleep();
    assert!(matches!(outcome(&mut rig), Released::Unconfirmed { .. }));
    rig.reply(&first, YES);
    assert!(rig.lock.is_idle());
}

/// R12: a busy driver may deliver a reply before it handles a timer that is already due. The reply
/// must still count towards confirming the release.
#[test]
fn an_answer_that_completes_the_majority_confirms_although_the_timer_is_due() {
    let mut rig = releasing(config(3), 0);
    rig.answer(0, YES);
    let (second, due) = (rig.last_to(1), rig.lock.poll_timeout().unwrap());
    rig.lock.handle_reply(due, second.id, YES);
    assert_eq!(rig.lock.poll_event(), Some(Event::Released(Released::Confirmed)));
}

/// R12: the reported expiry is computed from the latest extension that was sent, even if that
/// extension got no reply: a node may have run it.
#[test]
fn an_unconfirmed_release_names_when_the_last_key_expires() {
    let mut rig = Rig::extending(config(3), 300);
    rig.at(310).release().unwrap();
    rig.answers([0, 1], UNKNOWN);
    assert_eq!(outcome(&mut rig), Released::Unconfirmed { expires_at: ms(300 + EXPIRY) });
}

/// R12: if the ttl is shorter than the node timeout, the release stops when the key has expired.
#[test]
fn no_release_is_awaited_longer_than_the_key_lives() {
    let config = config(1).with_node_timeout(millis(5_000)).unwrap();
    let mut rig = releasing(config, 0);
    rig.commands();
    assert_eq!(rig.sleep(), ms(EXPIRY));
    assert_eq!(outcome(&mut rig), Released::Unconfirmed { expires_at: ms(EXPIRY) });
    assert!(rig.commands().is_empty());
    assert!(rig.lock.is_idle());
}

/// R12: a lock can be released only once.
#[test]
fn only_what_is_held_or_being_acquired_is_released() {
    let mut rig = Rig::new(config(1));
    assert_eq!(rig.release(), Err(WrongPhase::Idle));
    rig.acquire();
    rig.answer(0, YES);
    rig.release().unwrap();
    assert_eq!(rig.release(), Err(WrongPhase::Idle));
    rig.answer(0, YES);
    assert_eq!(rig.release(), Err(WrongPhase::Idle));
    assert!(rig.commands().len() == 2, "one acquire and one release");
}

/// R12: a lock can be used again as soon as all nodes are free of the token.
#[test]
fn a_released_lock_is_acquired_again() {
    let mut rig = releasing(config(3), 0);
    rig.answers([0, 1], YES);
    outcome(&mut rig);
    assert_eq!(
        rig.lock.acquire(rig.now(), [9; 16], None),
        Err(WrongPhase::NotIdle),
        "node 2 may still have the token"
    );
    rig.answer(2, YES);
    rig.acquire();
    rig.answers([1, 2], YES);
    assert_eq!(rig.next_lease().token, token(2));
}

/// The error names the wrong phase.
#[test]
fn a_wrong_phase_says_what_is_the_matter() {
    for (error, word) in [
        (WrongPhase::NotIdle, "wait until it is idle"),
        (WrongPhase::NotHeld, "not held"),
        (WrongPhase::Idle, "nothing to release"),
    ] {
        assert!(error.to_string().contains(word), "{error}");
    }
}
