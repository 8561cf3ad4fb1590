//! The repair of nodes that have lost a held lock's key, and their probation (R22).

use redlatch_core::internal::Lock;
use redlatch_core::internal::recipes::mark::{MarkEnd, Marking};
use redlatch_core::{Command, Config, Event, Loss, NodeList, Op, Renewal, Reply};

use crate::support::{
    NO, Rig, UNKNOWN, YES, config, millis, node, quarantined, set, targets, token,
};

fn renewed() -> Config {
    config(3).with_renewal(Renewal::up_to(millis(3_600_000)))
}

/// Waits for the next renewal, and lets the nodes reply to it in turn.
fn renew(rig: &mut Rig, replies: [Reply; 3]) -> Option<Event> {
    rig.sleep();
    assert_eq!(targets(&rig.commands()), set(0..3));
    rig.reply_in_order(&replies);
    rig.event()
}

/// Returns a held lock whose repair of node 2 is in flight.
fn repairing() -> Rig {
    let mut rig = Rig::held(renewed());
    renew(&mut rig, [YES, YES, NO]);

    let commands = rig.commands();
    assert_eq!(targets(&commands), set([2]));
    assert!(matches!(commands[0].op, Op::Repair { token: own, .. } if own == token(1)));
    rig
}

const ADDRESSES: [&str; 3] = ["a:1", "b:1", "c:1"];

fn list(addresses: [&str; 3]) -> NodeList {
    NodeList::new(renewed().quorum(), addresses.into_iter().map(str::as_bytes))
}

/// Hands the lock over to a client that has these addresses, and does not renew it.
fn hand_over(rig: &Rig, from: [&str; 3], to: [&str; 3]) -> Rig {
    let lease = rig.lock.lease().expect("it is held");
    let probation = rig.lock.probation(&list(from));
    Rig::of(Lock::adopt_on(config(3), rig.now(), &list(to), &lease, probation), rig.now())
}

/// Extends the lock a moment later. Returns `true` if that has lengthened the lease.
fn extend(rig: &mut Rig, replies: [Reply; 3]) -> bool {
    let before = rig.lock.lease().expect("it is held").valid_until;
    rig.at(rig.now().as_nanos() / 1_000_000 + 1).extend().expect("it is held");
    rig.commands();
    rig.reply_in_order(&replies);
    // During a probation, an adopter's extension has a second round.
    if rig.lock.poll_timeout() == Some(rig.now()) {
        rig.sleep();
        rig.reply_in_order(&replies);
    }

    let is_longer = rig.lock.lease().is_some_and(|lease| lease.valid_until > before);
    assert_eq!(matches!(rig.event(), Some(Event::Extended(_))), is_longer);
    is_longer
}

#[test]
fn only_a_renewal_that_a_majority_has_accepted_repairs_and_only_where_it_was_rejected() {
    for replies in [[YES, YES, YES], [YES, YES, UNKNOWN], [YES, UNKNOWN, NO]] {
        let mut rig = Rig::held(renewed());
        renew(&mut rig, replies);
        assert_eq!(rig.commands(), [], "{replies:?}");
    }

    let mut rig = Rig::extending(renewed(), 10);
    rig.commands();
    rig.reply_in_order(&[YES, YES, NO]);
    assert_eq!(rig.commands(), [], "the application has extended it");
}

#[test]
fn an_extension_repairs_once_a_renewal_is_due_and_later_renewals_keep_the_key() {
    let ttl = renewed().ttl().millis();
    for extended_for in [ttl, 10 * ttl] {
        let mut rig = Rig::held(renewed());
        // Each extension postpones the timer's renewal.
        for (at, repaired) in [(ttl / 5, set([])), (2 * ttl / 5, set([2]))] {
            rig.at(at).extend_for(extended_for);
            assert_eq!(targets(&rig.commands()), set(0..3));
            rig.reply_in_order(&[YES, YES, NO]);
            rig.event();
            assert_eq!(targets(&rig.commands()), repaired, "at {at} ms, for {extended_for} ms");
        }

        rig.answer(2, YES);
        for _ in 0..3 {
            let expiry = rig.now().saturating_add(millis(ttl / 2));
            renew(&mut rig, [YES; 3]);
            assert!(rig.now() < expiry, "for {extended_for} ms");
        }
    }
}

#[test]
fn a_distant_node_is_repaired_although_the_work_extends_before_each_of_its_replies() {
    let mut rig = Rig::held(renewed());
    let (mut in_flight, mut has_key) = (Vec::<Command>::new(), false);

    for at in (0..renewed().ttl().millis()).step_by(100) {
        rig.at(at).extend().expect("it is held");
        rig.answers(0..2, YES);
        rig.event();

        for command in std::mem::take(&mut in_flight) {
            has_key |= matches!(command.op, Op::Repair { .. });
            rig.reply(&command, if has_key { YES } else { NO });
        }
        in_flight.extend(rig.commands().into_iter().filter(|it| it.id.node() == node(2)));
    }

    assert!(has_key);
    assert!(extend(&mut rig, [NO, YES, YES]), "it has passed its probation");
}

#[test]
fn an_extension_of_the_work_ends_a_probation_between_two_renewals() {
    let mut rig = repairing();
    rig.answer(2, YES);

    assert!(extend(&mut rig, [YES; 3]));
    assert!(extend(&mut rig, [NO, YES, YES]), "it has passed its probation");
}

#[test]
fn a_repaired_node_does_not_count_before_it_has_passed_its_probation() {
    for order in [[0, 1, 2], [2, 1, 0], [1, 2, 0]] {
        let mut rig = repairing();
        rig.answer(2, YES);

        rig.sleep();
        let renewal = rig.commands();
        for node in order {
            rig.reply(&renewal[node], if node == 0 { NO } else { YES });
        }
        assert_eq!(rig.lost().1, Loss::Rejected, "{order:?}");
    }
}

#[test]
fn a_lock_outlasts_the_loss_of_each_node_in_turn_and_keeps_its_fence() {
    let mut rig = Rig::held(renewed());
    let fence = rig.lock.lease().expect("it is held").fence;

    for node in (0..3).cycle().take(9) {
        let mut replies = [YES; 3];
        replies[node] = NO;
        renew(&mut rig, replies);
        assert_eq!(targets(&rig.commands()), set([node]));
        rig.answer(node, YES);

        let event = renew(&mut rig, [YES; 3]);
        assert!(matches!(event, Some(Event::Extended(it)) if it.fence == fence), "{event:?}");
    }
}

#[test]
fn a_quarantined_node_is_repaired_again_after_each_renewal() {
    let mut rig = repairing();
    rig.answer(2, quarantined(500));

    renew(&mut rig, [YES, YES, NO]);
    assert_eq!(targets(&rig.commands()), set([2]));
}

#[test]
fn a_node_whose_reply_to_the_repair_was_lost_needs_one_more_renewal() {
    for (renewals, is_held) in [(1, false), (2, true)] {
        let mut rig = repairing();
        rig.answer(2, UNKNOWN);
        for _ in 0..renewals {
            renew(&mut rig, [YES; 3]);
        }

        renew(&mut rig, [NO, YES, YES]);
        assert_eq!(rig.lock.lease().is_some(), is_held, "after {renewals} renewals");
    }
}

#[test]
fn an_adopter_counts_all_nodes_but_the_one_on_probation_in_any_order() {
    for (addresses, repaired) in
        [(ADDRESSES, 2), (["c:1", "b:1", "a:1"], 0), (["b:1", "c:1", "a:1"], 1)]
    {
        for node in 0..3 {
            for reply in [NO, UNKNOWN] {
                let mut replies = [YES; 3];
                replies[node] = reply;
                let mut rig = hand_over(&repairing(), ADDRESSES, addresses);
                assert_eq!(
                    extend(&mut rig, replies),
                    node == repaired,
                    "{addresses:?}: {replies:?}"
                );
            }
        }
    }
}

#[test]
fn one_extension_of_an_adopter_ends_a_probation() {
    for addresses in [ADDRESSES, ["x:1", "y:1", "z:1"], [""; 3]] {
        for extensions in 0..2 {
            let mut rig = hand_over(&repairing(), ADDRESSES, addresses);
            for _ in 0..extensions {
                assert!(extend(&mut rig, [YES; 3]));
            }

            let has_passed = extensions == 1;
            assert_eq!(rig.lock.probation(&list(addresses)) == 0, has_passed);
            let mut next = hand_over(&rig, addresses, ADDRESSES);
            assert_eq!(extend(&mut next, [YES, NO, YES]), has_passed, "{addresses:?}");
            assert_eq!(extend(&mut rig, [YES, NO, YES]), has_passed, "{addresses:?}");
        }
    }
}

#[test]
fn a_repair_that_lands_after_the_release_is_released_too() {
    let mut rig = repairing();
    let repair = rig.last_to(2);
    renew(&mut rig, [YES, YES, UNKNOWN]);
    rig.release().expect("it is held");
    rig.assert_releases(1, 0..3);
    rig.reply_in_order(&[YES, YES, NO]);
    assert!(!rig.lock.is_idle());

    rig.reply(&repair, YES);
    rig.assert_releases(1, [2]);
}

#[test]
fn the_mark_of_a_node_on_probation_hides_no_loss_and_counts_like_a_fill() {
    for (second, before_round_ends, end) in [
        (Some(true), Some(MarkEnd::Stored), MarkEnd::Stored),
        (Some(false), Some(MarkEnd::Lost), MarkEnd::Lost),
        (None, None, MarkEnd::Stored),
    ] {
        let marking = Marking::new(renewed().quorum(), millis(60_000), millis(10_000), false);
        let mut marking = Marking { on_probation: set([2]), ..marking };
        marking.next(millis(0), true).expect("a first round");

        for (index, reply) in [(2, Some(true)), (0, Some(true)), (1, second)] {
            if let Some(is_stored) = reply {
                marking.handle_answer(node(index), is_stored);
                marking.take_fills(millis(1), false);
            }
        }
        assert_eq!(marking.end(), before_round_ends, "{second:?}");

        marking.take_fills(millis(500), true);
        assert_eq!(marking.end(), Some(end), "{second:?}");
    }
}
