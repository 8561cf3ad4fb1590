//! Fences (R15). A lock's fence is a number that a majority of the nodes has stored with its token.

use redlatch_core::{Cause, Command, Event, Fence, Lease, Loss, Op, Proposal, Reply};

use crate::support::*;

/// An acquire with proposal 100 on `nodes` nodes.
fn fenced(nodes: usize) -> Rig {
    let mut rig = Rig::new(config(nodes));
    rig.acquire_fenced(100);
    rig.commands();
    rig
}

/// Returns a lock whose seal is in flight. Of three nodes, node 0 has replied with fence 100 and
/// node 1 with 105, so the lock is raising node 0's fence to 105.
fn sealing() -> Rig {
    let mut rig = fenced(3);
    rig.reply_in_order(&[yes(100), yes(105)]);
    rig
}

/// Asserts that the new commands are exactly one seal to `number` for each of `nodes`.
fn assert_seals(rig: &mut Rig, number: u64, nodes: impl IntoIterator<Item = usize>) {
    let commands = rig.commands();
    assert_eq!(targets(&commands), set(nodes));
    for command in &commands {
        let Op::Seal { token: t, fence } = command.op else { panic!("{command:?}") };
        assert_eq!((t, fence.get()), (token(1), number));
    }
}

fn proposal(command: &Command) -> u64 {
    let Op::Acquire { proposal: Some(proposal), .. } = command.op else { panic!("{command:?}") };
    proposal.fence().get()
}

/// R15: the usual case.
#[test]
fn one_round_is_enough_when_a_majority_answers_one_number() {
    for nodes in 1..=16 {
        let mut rig = fenced(nodes);
        rig.decide(&each((0..nodes / 2).chain([nodes - 1]), yes(100)));
        assert_eq!(rig.granted().fence, Fence::new(100));
        assert!(rig.commands().is_empty(), "{nodes} nodes");
    }
}

/// R8, R15
#[test]
fn the_fence_is_the_first_number_that_a_majority_answers() {
    let stories: [(&[u64], Replies<'_>, u64); _] = [
        // The fence need not be the largest number in the replies.
        (&[130, 100, 100], &[(3, yes(100))], 100),
        // Nodes 0 and 1 have lost the token, but 2 and 4 can still be sealed to node 3's fence.
        (&[100, 101, 102], &[(0, NO), (1, NO), (3, yes(103)), (4, yes(103)), (2, yes(103))], 103),
        // R5: an error in a seal is neither an acceptance nor a rejection.
        (&[100, 105, 101], &[(0, UNKNOWN), (2, UNKNOWN), (3, yes(105)), (4, yes(105))], 105),
    ];
    for (numbers, replies, fence) in stories {
        let mut rig = fenced(5);
        rig.reply_in_order(&numbers.iter().copied().map(yes).collect::<Vec<_>>());
        rig.decide(replies);
        assert_eq!(rig.granted().fence, Fence::new(fence), "{numbers:?}");
    }
}

/// R15
#[test]
fn lower_numbers_are_sealed_to_the_largest() {
    let mut rig = fenced(3);
    rig.at(10).answer(0, yes(100));
    assert!(rig.commands().is_empty(), "there is no majority yet");
    rig.at(20).answer(1, yes(105));
    assert_seals(&mut rig, 105, [0]);
    assert_eq!(rig.event(), None);
    rig.at(30).answer(0, yes(105));
    let lease = rig.granted();
    assert_eq!(lease.fence, Fence::new(105));
    assert_eq!(lease.valid_until, ms(VALIDITY), "R1: the seal promised nothing");
}

/// R10: a node that rejects a seal no longer has the token. It stops counting for the lock, even if
/// the rejection arrives after the grant.
#[test]
fn a_late_rejection_of_a_seal_ends_the_promise_of_its_node() {
    let mut rig = sealing();
    assert_seals(&mut rig, 105, [0]);
    let seal = rig.last_to(0);
    rig.answer(2, yes(105));
    rig.granted();
    rig.reply(&seal, NO);
    assert!(rig.is_valid(), "two of three nodes have it");
    rig.at(200).extend().unwrap();
    rig.answer(1, NO);
    assert!(matches!(rig.event(), Some(Event::Lost { loss: Loss::Rejected, .. })));
}

/// R15: only nodes that have the token and a lower fence are sealed.
#[test]
fn only_nodes_that_hold_the_token_are_sealed() {
    let mut rig = fenced(5);
    rig.reply_in_order(&[rejected_at(300), yes(105), yes(100), yes(105)]);
    assert_seals(&mut rig, 105, [2]);
    // Node 4 replies late with a lower fence, so it is sealed too. The seal is still for 105: node
    // 0 reported 300, but a fence in a rejection is ignored.
    rig.answer(4, yes(101));
    assert_seals(&mut rig, 105, [4]);
    rig.answer(4, yes(105));
    assert_eq!(rig.granted().fence, Fence::new(105));
}

/// R15: if a late reply has a higher fence, the lock seals the nodes to that fence instead.
#[test]
fn a_late_larger_number_raises_the_mark() {
    let mut rig = fenced(5);
    rig.reply_in_order(&[yes(100), yes(103), yes(105)]);
    assert_seals(&mut rig, 105, [0, 1]);
    rig.answer(3, yes(110));
    assert_seals(&mut rig, 110, [0, 1, 2]);
    rig.answers([0, 1], yes(110));
    assert_eq!(rig.granted().fence, Fence::new(110));
}

/// R15: the lock may move on to a higher fence while a seal is in flight. A node that accepts the
/// old seal still counts for the old seal's fence.
#[test]
fn an_answer_to_an_earlier_mark_counts_for_that_mark() {
    let mut rig = sealing();
    let seal = rig.last_to(0);
    rig.answer(2, yes(110));
    rig.commands();
    rig.reply(&seal, yes(105));
    assert_eq!(rig.granted().fence, Fence::new(105), "registered on 0 and 1");
}

/// R15, R7: the lock has moved on to a higher fence, and sent a new seal. An `Unknown` reply to the
/// old seal must not count as the reply to the new one.
#[test]
fn an_old_unknown_does_not_answer_a_newer_seal() {
    let mut rig = sealing();
    let old = rig.last_to(0);
    rig.commands();
    rig.answer(2, yes(110));
    assert_seals(&mut rig, 110, [0, 1]);
    rig.reply(&old, UNKNOWN);
    rig.decide(&[(1, UNKNOWN), (0, yes(110))]);
    assert_eq!(rig.granted().fence, Fence::new(110));
}

/// R8, R15
#[test]
fn a_rejected_seal_loses_the_attempt_if_no_other_majority_is_left() {
    let mut rig = fenced(3);
    rig.answer(2, NO);
    rig.reply_in_order(&[yes(100), yes(105)]);
    rig.commands();
    rig.answer(0, NO);
    rig.failed();
    rig.assert_releases(1, 0..3);
}

/// R9
#[test]
fn a_seal_that_is_not_answered_in_time_is_unknown() {
    let mut rig = fenced(3);
    rig.at(10).answer(0, yes(100));
    rig.at(20).answer(1, yes(105));
    rig.at(30).answer(2, NO);
    assert_eq!(rig.sleep(), ms(20 + NODE_TIMEOUT));
    let (_, tally) = rig.failed();
    assert_eq!(tally.accepted, set([0, 1]), "they have the token");
    assert_eq!(targets(&rig.commands()), set(0..3));
}

/// R9, R15: the acquire commands and a seal have separate deadlines, so neither cuts the other
/// short.
#[test]
fn a_seal_may_outlast_the_silence_of_other_nodes() {
    let mut rig = fenced(3);
    rig.at(10).answer(0, yes(100));
    rig.at(90).answer(1, yes(105));
    assert_eq!(rig.sleep(), ms(NODE_TIMEOUT));
    assert_eq!(rig.event(), None, "node 2 is unknown now, node 0 still being sealed");
    rig.at(180).answer(0, yes(105));
    assert_eq!(rig.granted().fence, Fence::new(105));
}

/// R15
#[test]
fn a_yes_without_a_number_is_no_vote_for_a_fenced_lock() {
    let mut rig = fenced(3);
    rig.answers(0..2, YES);
    let (cause, tally) = rig.failed();
    assert_eq!(cause, Cause::NoQuorum);
    assert_eq!(tally.unknown, set([0, 1]));

    let mut rig = fenced(2);
    rig.reply_in_order(&[yes(100), yes(101)]);
    rig.answer(0, YES);
    rig.failed();
}

/// R15: a fence in a reply is ignored if no fence was requested.
#[test]
fn a_lock_without_a_proposal_has_no_fence() {
    let mut rig = Rig::acquiring(config(3));
    rig.reply_in_order(&[yes(5), yes(6)]);
    assert_eq!(rig.granted().fence, None);
}

/// R15
#[test]
fn a_repeated_answer_registers_a_node_once() {
    let mut rig = fenced(3);
    rig.answers([0; 3], yes(100));
    assert_eq!(rig.event(), None);
    rig.answer(1, yes(105));
    rig.answers([0; 3], yes(104));
    assert_eq!(rig.event(), None, "104 is neither");
}

/// R15: fences stay below 2^53. Proposals are limited to half of that range, which leaves the other
/// half for increments.
#[test]
fn a_proposal_above_2_to_the_52_is_rejected() {
    assert!(Proposal::from_unix_micros(1 << 52).is_ok());
    for micros in [0, (1 << 52) + 1, 1 << 53, u64::MAX] {
        let error = Proposal::from_unix_micros(micros).unwrap_err().to_string();
        assert!(error.contains("set the clock"), "{error}");
    }
    assert_eq!(Fence::new(0), None);
    assert_eq!(Fence::new(1 << 53), None);
    assert!(Fence::new((1 << 53) - 1).is_some());
    assert!(Fence::new(7) < Fence::new(8));
}

/// Fails an attempt, confirms its releases, and returns the next attempt's proposal.
fn next_proposal(first: u64, replies: &[Reply], at: u64) -> u64 {
    let mut rig = Rig::new(config(3).with_retry(attempts_every(2, at)));
    rig.acquire_fenced(first);
    rig.reply_in_order(replies);
    rig.answers(0..3, YES);
    assert_eq!(rig.sleep(), ms(at));
    proposal(&rig.last_to(0))
}

fn rejected_at(fence: u64) -> Reply {
    Reply::Rejected { remaining: None, fence: Fence::new(fence) }
}

/// R15: a retry proposes a fence above every fence that the nodes have reported. With a lower
/// proposal, the nodes would reply with different fences again.
#[test]
fn the_next_attempt_proposes_more_than_any_number_heard() {
    let soon = 1;
    assert_eq!(next_proposal(100, &[NO, NO], soon), 1_100, "the clock went on");
    assert_eq!(next_proposal(100, &[rejected_at(9_000), NO], soon), 9_001);
    assert_eq!(next_proposal(100, &[rejected_at(9_000), rejected_at(10_000)], soon), 10_001);
    assert_eq!(next_proposal(100, &[yes(20_000), rejected_at(10_000), NO], soon), 20_001);
    assert_eq!(next_proposal(100, &[rejected_at(9_000), NO], 50), 50_100);
}

/// R15
#[test]
fn no_proposal_grows_beyond_2_to_the_52() {
    let max = Proposal::MAX;
    assert_eq!(next_proposal(max, &[NO, NO], 1), max);
    assert_eq!(next_proposal(5, &[rejected_at(Fence::MAX), NO], 1), max);
}

/// R15: a new acquire call ignores the fences that were reported to the previous call.
#[test]
fn a_new_acquire_proposes_what_it_was_given() {
    let mut rig = fenced(1);
    rig.answer(0, rejected_at(9_000));
    rig.answer(0, NO);
    rig.acquire_fenced(200);
    assert_eq!(proposal(&rig.last_to(0)), 200);
}

/// R15, R10
#[test]
fn a_lease_keeps_its_token_and_its_fence_through_extensions_and_late_answers() {
    let mut rig = fenced(3);
    let identity = |lease: Lease| (lease.token, lease.fence);
    rig.answers([0, 1], yes(101));
    assert_eq!(identity(rig.granted()), (token(1), Fence::new(101)));
    rig.answer(2, yes(170));
    assert_eq!(rig.lock.lease().unwrap().fence, Fence::new(101));
    rig.at(300).extend().unwrap();
    assert_eq!(rig.last_to(0).op, Op::Extend { token: token(1), ttl: config(3).ttl() });
    rig.answers([1, 2], YES);
    assert_eq!(identity(rig.next_lease()), (token(1), Fence::new(101)));
}

/// R15, R1: a node that rejects its seal withdraws its promise.
#[test]
fn a_rejected_seal_takes_the_nodes_promise_back() {
    let mut rig = sealing();
    rig.decide(&[(0, NO), (2, yes(105))]);
    assert_eq!(rig.granted().fence, Fence::new(105), "nodes 1 and 2 are a majority");
    // Of nodes 1 and 2, only node 1 accepts the extension. Node 0 has withdrawn its earlier
    // promise, so it counts again only because it accepts the extension too.
    rig.at(300).extend().unwrap();
    rig.answer(1, YES);
    rig.answer(0, YES);
    assert_eq!(rig.next_lease().valid_until, ms(300 + VALIDITY), "a new yes is a new promise");
}

/// R6, R15: a quarantined node has no vote, so the seal goes only to the nodes that accepted.
#[test]
fn a_quarantined_node_is_not_registered() {
    let mut rig = fenced(3);
    rig.reply_in_order(&[quarantined(500), yes(100), yes(104)]);
    assert_seals(&mut rig, 104, [1]);
    rig.answer(1, yes(104));
    assert_eq!(rig.granted().fence, Fence::new(104));
}

/// R5, R15: an attempt that fails only because nodes are unresponsive is not reported as contended.
#[test]
fn seals_that_are_not_answered_are_no_contention() {
    let mut rig = fenced(3);
    rig.reply_in_order(&[yes(100), yes(105), yes(107)]);
    rig.answers([0, 1], Reply::Unknown);
    assert_eq!(rig.failed().0, Cause::NoQuorum);
}
