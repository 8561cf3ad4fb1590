//! One attempt: promises, votes, and the decision.

use redlatch_core::internal::Lock;
use redlatch_core::{
    Cause, Command, Drift, Event, Loss, NodeId, Op, Proposal, Reply, Retry, Tally,
};

use crate::support::*;

/// R1
#[test]
fn validity_counts_from_the_sending_not_from_the_reply() {
    let mut rig = Rig::new(config(3));
    rig.at(40).acquire();
    rig.at(130).answers([0, 1], YES);
    assert_eq!(rig.next_lease().valid_until, ms(40 + VALIDITY));
}

/// R1: validity counts from when the lock handed out the command, even if a transport resends it.
#[test]
fn a_reply_to_a_repeated_command_counts_from_the_first_sending() {
    let mut rig = Rig::acquiring(config(1));
    let command = rig.last_to(0);
    rig.at(90).reply(&command, YES);
    assert_eq!(rig.next_lease().valid_until, ms(VALIDITY));
    rig.at(99).reply(&command, YES);
    assert_eq!(rig.lock.lease().unwrap().valid_until, ms(VALIDITY));
}

/// R1: the drift margin is ⌈ttl · 1 %⌉ + 2 ms.
#[test]
fn drift_is_taken_off_and_rounded_up() {
    assert_eq!(config(3).validity(), millis(1_000 - 10 - 2));
    let odd = Drift::from_ppm(1).unwrap();
    let config = config(3).with_drift(odd).unwrap();
    assert_eq!(config.validity().as_nanos(), 1_000_000_000 - 1_000 - 2_000_000);
}

/// R2
#[test]
fn a_grant_leaves_more_than_the_least_validity() {
    let usual = config(1).with_node_timeout(millis(5_000)).unwrap();
    let demanding = usual.with_min_validity(millis(700)).unwrap();
    for (config, end) in [(usual, VALIDITY), (demanding, VALIDITY - 700)] {
        for reply_at in [end - 1, end, end + 1] {
            let mut rig = Rig::acquiring(config);
            rig.at(reply_at).answer(0, YES);
            let granted = matches!(rig.event(), Some(Event::Granted(_)));
            assert_eq!([granted, rig.lock.lease().is_some()], [reply_at < end; 2], "{reply_at} ms");
        }
    }
}

/// R2, R8: no time is wasted on an attempt that cannot be granted any more.
#[test]
fn an_attempt_ends_when_too_little_validity_would_be_left() {
    let config = config(3).with_min_validity(millis(VALIDITY - 30)).unwrap();
    let mut rig = Rig::acquiring(config);
    assert!(rig.commands().iter().all(|command| command.deadline == ms(30)));
    assert_eq!(rig.sleep(), ms(30));
    assert!(matches!(rig.event(), Some(Event::Failed { cause: Cause::TooLate, .. })));
}

/// R3
#[test]
fn every_attempt_has_a_token_of_its_own() {
    let mut rig = Rig::new(config(1).with_retry(Retry::within(millis(60_000))));
    let mut tokens = Vec::new();
    rig.acquire();
    for _ in 0..10 {
        let Op::Acquire { token, .. } = rig.last_to(0).op else { panic!("not asked to acquire") };
        assert!(!tokens.contains(&token));
        tokens.push(token);
        rig.answer(0, NO);
        rig.answer(0, NO);
        rig.sleep();
    }
    assert!(tokens.iter().all(|token| token.nonce() == Rig::NONCE), "one nonce per acquire");
}

/// R3: tokens are unique even if the caller breaks the contract and reuses a nonce.
#[test]
fn a_second_acquire_does_not_repeat_the_tokens_of_the_first() {
    let mut rig = Rig::held(config(1));
    rig.release().unwrap();
    rig.answer(0, YES);
    rig.acquire();
    let Op::Acquire { token: second, .. } = rig.last_to(0).op else { panic!("not asked") };
    assert_eq!(second, token(2));
}

/// R3: the attempt number is part of the token, and a release deletes a key with the same nonce and
/// an equal or lower number. So a later attempt's release deletes the first attempt's keys, but the
/// first attempt's release does not delete a later attempt's keys.
#[test]
fn attempts_are_numbered_upwards() {
    assert_eq!(token(7).attempt(), 7);
    assert!(token(7).to_hex() < token(8).to_hex());
    assert_eq!(token(7).to_hex()[..32], token(8).to_hex()[..32]);
}

/// R4: one node accepts, one rejects, one fails, and two are unresponsive.
#[test]
fn a_lost_attempt_is_undone_on_every_node_whatever_it_answered() {
    let mut rig = Rig::acquiring(config(5));
    rig.commands();
    rig.reply_in_order(&[YES, no(300), UNKNOWN]);
    rig.timeout_at(NODE_TIMEOUT);
    assert!(matches!(rig.event(), Some(Event::Retrying { .. })));
    rig.assert_releases(1, 0..5);
}

/// R4: covers each way in which an acquire can end without a grant.
#[test]
fn every_way_out_of_acquiring_releases() {
    let ways: [(&str, usize, Step); _] = [
        ("rejected", 3, |rig| rig.answers(0..2, NO)),
        ("unknown", 3, |rig| rig.answers(0..2, UNKNOWN)),
        ("silent", 3, |rig| rig.timeout_at(NODE_TIMEOUT)),
        ("cancelled", 3, |rig| rig.release().unwrap()),
        // R16: release on a quarantined node too. It may have set the key before it restarted.
        ("quarantined", 2, |rig| rig.answer(0, quarantined(700))),
    ];
    for (name, nodes, leave) in ways {
        println!("{name}");
        let mut rig = Rig::acquiring(config(nodes));
        rig.commands();
        leave(&mut rig);
        rig.assert_releases(1, 0..nodes);
        assert!(!rig.is_valid());
    }
}

/// R4: a node needs no release if the driver never polled its acquire command.
#[test]
fn a_node_that_was_never_asked_is_not_asked_to_release() {
    let mut lock = Lock::new(config(5));
    lock.acquire(ms(0), Rig::NONCE, None).unwrap();
    let first = lock.poll_command().unwrap();
    let second = lock.poll_command().unwrap();
    lock.release(ms(1)).unwrap();
    let released: Vec<_> = core::iter::from_fn(|| lock.poll_command()).collect();
    assert_eq!(targets(&released), targets(&[first, second]));
}

#[test]
fn each_node_has_one_vote_for_a_grant() {
    let stories: [Replies<'_>; _] = [
        // R5: a driver may report an error, and then the reply to a command that it resent.
        &[(0, UNKNOWN), (0, YES), (1, YES)],
        // R7: an acceptance counts once, and later replies do not override it.
        &[(0, YES), (0, YES), (0, YES), (0, YES), (0, YES), (1, YES)],
        &[(0, YES), (0, NO), (1, YES)],
        &[(0, YES), (0, UNKNOWN), (1, YES)],
        // R16: a quarantine does not matter while enough other nodes vote.
        &[(0, quarantined(700)), (1, YES), (2, YES)],
    ];
    for replies in stories {
        let mut rig = Rig::acquiring(config(3));
        rig.decide(replies);
        assert!(matches!(rig.event(), Some(Event::Granted(_))), "{replies:?}");
    }
}

#[test]
fn a_failed_attempt_names_its_cause_and_the_first_answer_of_each_node() {
    let contended = |after: Option<u64>| Cause::Contended { retry_after: after.map(millis) };
    let closed = |remaining| Cause::Quarantined { remaining: millis(remaining) };
    let stories: [(Replies<'_>, Cause); _] = [
        // R5: unknown is neither an acceptance nor a rejection.
        (&[(0, YES), (1, UNKNOWN), (2, UNKNOWN)], Cause::NoQuorum),
        (&[(0, UNKNOWN), (1, UNKNOWN)], Cause::NoQuorum),
        // R7: a rejection counts once, and later replies do not override it.
        (&[(0, NO), (0, NO), (0, NO), (0, NO), (0, NO), (1, NO)], contended(None)),
        (&[(0, NO), (0, YES), (1, NO)], contended(None)),
        (&[(0, NO), (0, UNKNOWN), (1, NO)], contended(None)),
        // R16: a quarantined node counts as unknown. The cause reports the shortest remaining
        // quarantine.
        (&[(0, YES), (1, quarantined(700)), (2, quarantined(400))], closed(400)),
        (&[(0, UNKNOWN), (1, quarantined(700))], closed(700)),
        // R16: the cause is `Contended` if the nodes that rejected the acquire are the reason why
        // it has no majority.
        (&[(0, quarantined(700)), (1, no(50)), (2, NO)], contended(Some(700))),
        (&[(0, quarantined(700)), (1, no(50)), (2, UNKNOWN)], closed(700)),
        (&[(0, no(50)), (1, no(60))], contended(Some(60))),
        (&[(0, no(50)), (1, UNKNOWN), (2, no(60))], contended(Some(60))),
    ];
    for (replies, cause) in stories {
        let mut rig = Rig::acquiring(config(3));
        rig.decide(replies);
        assert_eq!(rig.failed(), (cause, tally_of(replies)), "{replies:?}");
    }
}

/// Counts the first reply of each node.
fn tally_of(replies: Replies<'_>) -> Tally {
    let who = |is_it: fn(&Reply) -> bool| {
        let first = |node| replies.iter().find(|it| it.0 == node);
        set((0..16).filter(|node| first(*node).is_some_and(|it| is_it(&it.1))))
    };
    Tally {
        accepted: who(|it| matches!(it, Reply::Accepted { .. })),
        rejected: who(|it| matches!(it, Reply::Rejected { .. })),
        unknown: who(|it| matches!(it, Reply::Unknown | Reply::Quarantined { .. })),
        quarantined: who(|it| matches!(it, Reply::Quarantined { .. })),
    }
}

#[test]
fn an_attempt_that_is_repeated_names_the_nodes_too() {
    let replies = [(4, YES), (0, no(80)), (3, UNKNOWN), (1, quarantined(60)), (2, NO)];
    let mut rig = Rig::acquiring(config(5));
    rig.decide(&replies);
    let Some(Event::Retrying { tally, .. }) = rig.event() else { panic!("not lost") };
    assert_eq!((tally, tally.answered()), (tally_of(&replies), set(0..5)));
}

/// R7
#[test]
fn a_reply_to_an_earlier_attempt_is_no_vote() {
    for reply in [YES, NO] {
        let mut rig = Rig::acquiring(config(3).with_retry(Retry::within(millis(9_000))));
        let first = rig.commands();
        rig.answers([0, 1], NO);
        rig.answers([0, 1, 2], NO);
        rig.sleep();
        let second = rig.commands();
        assert!(matches!(second.last().unwrap().op, Op::Acquire { token: t, .. } if t == token(2)));
        first.iter().for_each(|command| rig.reply(command, reply));
        rig.retrying();
        assert_eq!((rig.is_valid(), rig.event()), (false, None), "{reply:?}");
        second.iter().filter(|it| is_acquire(it)).take(2).for_each(|it| rig.reply(it, YES));
        assert!(rig.is_valid(), "{reply:?}");
    }
}

/// R7: to simulate unknown nodes, the test delivers replies to the commands of another lock that
/// has more nodes.
#[test]
fn a_reply_of_an_unknown_node_changes_nothing() {
    let many = Rig::acquiring(config(16));
    let mut rig = Rig::acquiring(config(3));
    let before = rig.lock;
    for node in 3..16 {
        let stray = many.last_to(node);
        for reply in [YES, NO, UNKNOWN, quarantined(9)] {
            rig.reply(&stray, reply);
            assert_eq!(rig.lock, before);
        }
    }
    assert_eq!(NodeId::new(16), None);
}

/// R8
#[test]
fn an_attempt_ends_as_soon_as_a_majority_has_accepted_or_rejected() {
    for nodes in 1..=16 {
        let [mut won, mut lost] = [(); 2].map(|()| Rig::acquiring(config(nodes)));
        won.decide(&each(0..=nodes / 2, YES));
        assert!(matches!(won.event(), Some(Event::Granted(_))), "{nodes} nodes");
        lost.decide(&each(0..=nodes / 2, NO));
        assert!(matches!(lost.event(), Some(Event::Failed { .. })), "{nodes} nodes");
    }
}

/// R8: each row has the replies that end the attempt. The other nodes hang.
#[test]
fn an_attempt_is_contended_only_if_a_majority_has_voted() {
    let contended = Cause::Contended { retry_after: None };
    for (nodes, replies, cause) in [
        (2, &[NO, NO][..], contended),
        (2, &[NO, UNKNOWN], Cause::NoQuorum),
        (2, &[UNKNOWN], Cause::NoQuorum),
        (3, &[NO, NO], contended),
        (3, &[NO, UNKNOWN, NO], contended),
        (3, &[NO, UNKNOWN, UNKNOWN], Cause::NoQuorum),
        (3, &[UNKNOWN, UNKNOWN], Cause::NoQuorum),
        (4, &[NO, NO, NO], contended),
        (5, &[UNKNOWN, NO, NO, NO], contended),
        (5, &[NO, NO, UNKNOWN, UNKNOWN, UNKNOWN], Cause::NoQuorum),
        (5, &[NO, UNKNOWN, UNKNOWN, UNKNOWN], Cause::NoQuorum),
    ] {
        let mut rig = Rig::acquiring(config(nodes));
        rig.decide(&replies.iter().copied().enumerate().collect::<Vec<_>>());
        assert_eq!(rig.failed().0, cause, "{replies:?} of {nodes} nodes");
    }
}

/// R8: the key on the surviving node may be another client's attempt in the same outage.
#[test]
fn a_rejection_beside_a_failed_node_and_a_hung_one_is_an_outage() {
    let mut rig = Rig::acquiring(config(3));
    rig.reply_in_order(&[NO, UNKNOWN]);
    assert_eq!(rig.event(), None);

    assert_eq!(rig.sleep(), ms(NODE_TIMEOUT));
    assert_eq!(rig.failed().0, Cause::NoQuorum);
}

/// R8
#[test]
fn a_tie_is_lost() {
    for nodes in (2..=16).step_by(2) {
        let mut rig = Rig::acquiring(config(nodes));
        rig.decide(&[each(0..nodes / 2, YES), each(nodes / 2..nodes, NO)].concat());
        assert!(matches!(rig.retrying().1, Cause::Contended { .. }), "{nodes} nodes");
        assert!(!rig.is_valid());
    }
}

/// R8: a split vote does not mean that the lock is held. The attempt is retried although only one
/// attempt was requested, but not forever.
#[test]
fn a_split_vote_is_settled_within_one_call() {
    let mut rig = Rig::acquiring(config(3));
    rig.answer(0, YES);
    rig.answers([1, 2], no(60_000));
    assert!(matches!(rig.event(), Some(Event::Retrying { .. })));
    let mut settled = rig.clone();
    settled.sleep();
    settled.answers([0, 1], YES);
    settled.granted();

    let mut taken = rig.clone();
    taken.sleep();
    taken.answers([0, 1], no(60_000));
    assert!(matches!(taken.event(), Some(Event::Failed { cause: Cause::Contended { .. }, .. })));

    rig.commands();
    let mut repeats = 1;
    loop {
        rig.sleep();
        let Some(command) = rig.commands().into_iter().find(is_acquire) else { continue };
        repeats += 1;
        rig.reply(&command, YES);
        rig.answers((0..3).filter(|node| *node != command.id.node().index()), no(60_000));
        match rig.event() {
            Some(Event::Retrying { .. }) => {}
            Some(Event::Failed { .. }) => break,
            other => panic!("neither repeated nor given up, but {other:?}"),
        }
    }
    assert_eq!(repeats, 9, "eight repeats, and the attempt that was asked for");
}

fn is_acquire(command: &Command) -> bool {
    matches!(command.op, Op::Acquire { .. })
}

/// R8, R9
#[test]
fn if_every_node_is_silent_the_attempt_ends_at_its_deadline() {
    for nodes in 1..=16 {
        let mut rig = Rig::acquiring(config(nodes));
        assert_eq!(rig.sleep(), ms(NODE_TIMEOUT));
        let (cause, tally) = rig.failed();
        assert_eq!(cause, Cause::NoQuorum);
        assert_eq!(tally, Tally { unknown: set(0..nodes), ..Tally::default() });
    }
}

/// R8: only a reply or the deadline ends an attempt.
#[test]
fn an_early_timeout_changes_nothing() {
    let mut rig = Rig::acquiring(config(3));
    rig.answer(0, YES);
    for early in 0..NODE_TIMEOUT {
        rig.timeout_at(early);
        assert_eq!(rig.event(), None);
        assert_eq!(rig.lock.poll_timeout(), Some(ms(NODE_TIMEOUT)));
    }
}

/// R9: checks the deadline of each kind of command.
#[test]
fn every_kind_of_command_has_the_node_timeout() {
    let config = config(2).with_node_timeout(millis(70)).unwrap();
    let mut rig = Rig::new(config);
    rig.at(10).acquire_fenced(500);
    let acquire = rig.last_to(0);
    let (ttl, proposal) = (config.ttl(), Proposal::from_unix_micros(500).ok());
    assert_eq!(acquire.op, Op::Acquire { token: token(1), ttl, proposal });
    assert_eq!(acquire.deadline, ms(80));
    rig.at(20).answer(0, yes(500));
    rig.at(30).answer(1, yes(501));
    let seal = rig.last_to(0);
    assert!(matches!(seal.op, Op::Seal { .. }));
    assert_eq!(seal.deadline, ms(100));
    rig.at(40).answer(0, yes(501));
    rig.at(50).extend().unwrap();
    let extend = rig.last_to(0);
    assert!(matches!(extend.op, Op::Extend { .. }));
    assert_eq!(extend.deadline, ms(120));
    rig.at(60).release().unwrap();
    let release = rig.last_to(0);
    assert_eq!(released(&release), Some(token(1)));
    assert_eq!(release.deadline, ms(130));
}

/// R9: the state machine enforces the deadline itself, and a later reply is not a vote.
#[test]
fn a_yes_at_the_deadline_is_too_late() {
    for (reply_at, granted) in [(NODE_TIMEOUT - 1, true), (NODE_TIMEOUT, false)] {
        let mut rig = Rig::acquiring(config(3));
        rig.answer(0, YES);
        rig.at(reply_at).answer(1, YES);
        assert_eq!(rig.is_valid(), granted, "at {reply_at} ms");
    }
}

/// R9: a command's deadline is never later than the end of the validity, even if the node timeout
/// is longer.
#[test]
fn no_deadline_is_beyond_what_the_round_is_good_for() {
    let config = config(1).with_node_timeout(millis(30_000)).unwrap();
    let mut rig = Rig::acquiring(config);
    assert_eq!(rig.last_to(0).deadline, ms(VALIDITY));
    rig.answer(0, YES);
    rig.at(500).extend().unwrap();
    assert_eq!(rig.last_to(0).deadline, ms(VALIDITY), "Lost is told then");
    rig.timeout_at(VALIDITY);
    rig.event();
    assert!(matches!(rig.event(), Some(Event::Lost { loss: Loss::Expired, .. })));
}

/// R16: the cause is not `Quarantined` if the quarantined node's vote would not have made a
/// majority either.
#[test]
fn a_quarantine_does_not_explain_the_silence_of_all_others() {
    let mut rig = Rig::acquiring(config(5));
    rig.answer(0, quarantined(700));
    rig.sleep();
    assert_eq!(rig.failed().0, Cause::NoQuorum);
}

/// R17
#[test]
fn an_earlier_now_counts_as_the_latest_seen() {
    let mut back = Rig::new(config(3));
    back.timeout_at(5_000);
    let mut straight = back.clone();
    straight.acquire();
    back.at(10).acquire();
    assert_eq!(back.lock, straight.lock);
    assert_eq!(back.commands(), straight.commands());

    for now in [4_000, 0, 4_999] {
        back.at(now).answer(0, YES);
    }
    back.at(0).answer(1, YES);
    assert_eq!(back.next_lease().valid_until, ms(5_000 + VALIDITY));
}

/// R17: a deadline that has passed stays passed.
#[test]
fn time_that_goes_backwards_revives_nothing() {
    let mut rig = Rig::held(config(3));
    rig.timeout_at(VALIDITY);
    assert!(matches!(rig.event(), Some(Event::Lost { .. })));
    rig.at(0);
    assert!(!rig.is_valid());
    assert!(rig.extend().is_err());

    let mut rig = Rig::held(config(3));
    rig.timeout_at(VALIDITY - 1);
    rig.timeout_at(1);
    assert_eq!((rig.at(0).is_valid(), rig.lock.lease().unwrap().valid_until), (true, ms(VALIDITY)));
    assert!(!rig.lock.is_valid(ms(VALIDITY)));
}

/// R17: `is_valid` uses the latest instant that any input has supplied.
#[test]
fn an_old_now_does_not_make_a_lease_valid() {
    let mut rig = Rig::held(config(1));
    assert!(rig.is_valid());
    let _ = rig.lock.extend(ms(VALIDITY - 1));
    assert!(rig.lock.is_valid(ms(0)));
    let _ = rig.lock.extend(ms(VALIDITY));
    assert!(!rig.lock.is_valid(ms(0)));
}
