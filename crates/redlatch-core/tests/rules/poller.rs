//! R18: a session without notifications joins the queues, and polls its queue position.

use std::num::NonZeroU32;
use std::time::Duration;

use redlatch_core::internal::Waiting;
use redlatch_core::{
    Command, Hints, NodeList, Op, Proposal, QueuePosition, Retry, Session, Standing,
};

use crate::support::*;

const BEHIND: Standing = Standing::Behind { ahead: 0, remaining: None };

/// Runs a first attempt that two nodes reject. Returns the session, its node list, and the releases
/// that the session then sent.
///
/// `own_millis` is the client's wall clock, and `clocks` are the two nodes' wall clocks (`None` if
/// a node reports no time).
fn rejected(own_millis: u64, clocks: [Option<u64>; 2]) -> (Session, NodeList, Vec<Command>) {
    let config = config(3).with_retry(Retry::within(millis(10_000)));
    let (mut session, mut list) = (Session::new(config), NodeList::unchecked(config.quorum()));
    let proposal = Proposal::from_unix_micros(own_millis * 1_000).ok();
    session.acquire_on(ms(0), &list, Rig::NONCE, proposal).expect("a new session is idle");
    for (command, clock) in drain(&mut session).into_iter().zip(clocks) {
        let mut hints = Hints::default();
        // Add 5 ms: the node reads its clock half-way through the 10 ms round trip.
        hints.node_millis = clock.map(|clock| clock + 5);
        session.handle_answer(ms(10), &mut list, command.id, no(900), hints);
    }
    let releases = drain(&mut session);
    (session, list, releases)
}

fn drain(session: &mut Session) -> Vec<Command> {
    let commands = std::iter::from_fn(|| session.poll_command()).collect();
    while session.poll_event().is_some() {}
    commands
}

fn position(command: &Command) -> Option<QueuePosition> {
    if let Op::Release { position, .. } = command.op { position } else { None }
}

#[test]
fn a_poller_joins_all_queues_at_the_median_of_three_clocks() {
    const NOW: u64 = 1_790_000_000_000;
    for (own, clocks, since) in [
        (NOW, [Some(NOW - 900), Some(NOW + 900)], NOW),
        (NOW - 60_000, [Some(NOW + 5), Some(NOW)], NOW),
        (NOW + 60_000, [Some(NOW + 5), Some(NOW)], NOW + 5),
        (NOW, [None, None], NOW),
    ] {
        let positions: Vec<_> = rejected(own, clocks).2.iter().map(position).collect();
        let expected = QueuePosition::since_millis(since).of(Waiting::Polls(6_000));
        assert_eq!(positions, [Some(expected); 3], "{clocks:?}");
    }
}

#[test]
fn a_slow_answer_does_not_move_a_waiter_but_a_clock_that_was_set_does() {
    const NOW: u64 = 1_790_000_000_000;
    let config = config(3).with_retry(Retry::within(millis(10_000)));
    // A second call begins 20 ms after the first. Columns: the time that the nodes report, when
    // their replies arrive, and the expected queue position.
    for (answered, arrived, since) in [
        (NOW + 21, 60, NOW + 20),
        (NOW + 59, 60, NOW + 20),
        (NOW + 60_020, 20, NOW + 60_020),
        (NOW - 60_000, 20, NOW - 60_000),
    ] {
        let (_, mut list, _) = rejected(NOW, [Some(NOW); 2]);
        let mut session = Session::new(config);
        session.acquire_on(ms(20), &list, Rig::NONCE, None).expect("a new session is idle");
        let mut hints = Hints::default();
        hints.node_millis = Some(answered);
        for command in drain(&mut session).into_iter().take(2) {
            session.handle_answer(ms(arrived), &mut list, command.id, no(900), hints);
        }
        let joined = drain(&mut session).iter().find_map(position);
        assert_eq!(joined.map(QueuePosition::as_millis), Some(since), "{answered} at {arrived}");
    }
}

#[test]
fn the_answer_to_a_peek_decides_what_a_poller_sends_next() {
    for (standing, expected) in
        [(BEHIND, &["peek"][..]), (Standing::Join, &["join"; 3]), (Standing::Turn, &["acquire"; 3])]
    {
        let (mut session, mut list, mut commands) = rejected(1_790_000_000_000, [None; 2]);
        for (now, standing) in [(ms(20), BEHIND), (ms(40), standing)] {
            let mut hints = Hints::default();
            hints.standing = Some(standing);
            for command in commands {
                session.handle_answer(now, &mut list, command.id, YES, hints);
            }
            commands = drain(&mut session);
            if commands.is_empty() {
                session.handle_timeout(session.poll_timeout().expect("it waits"));
                commands = drain(&mut session);
            }
        }
        let name = |it: &Command| match (it.op, position(it).and_then(QueuePosition::waiting)) {
            (Op::Peek { .. }, _) => "peek",
            (Op::Acquire { .. }, _) => "acquire",
            (_, Some(Waiting::Polls(6_000))) => "join",
            (_, _) => "another",
        };
        let sent: Vec<_> = commands.iter().map(name).collect();
        assert_eq!(sent, expected, "{standing:?}");
    }
}

#[test]
fn a_poller_with_a_budget_and_no_deadline_keeps_the_delays_of_its_retries() {
    let counted = Retry::attempts(NonZeroU32::new(20).expect("not zero"));
    for retry in [counted, Retry::within(Duration::MAX)] {
        for standing in [BEHIND, Standing::Turn] {
            let config = config(3).with_retry(retry);
            let mut list = NodeList::unchecked(config.quorum());
            let (mut session, mut now) = (Session::new(config), ms(0));
            session.set_max_commands(40);
            session.acquire_on(now, &list, Rig::NONCE, None).expect("a new session is idle");
            let mut hints = Hints::default();
            hints.standing = Some(standing);
            for _ in 0..1_000 {
                let commands = drain(&mut session);
                if commands.is_empty() {
                    let Some(at) = session.poll_timeout() else { break };
                    now = now.max(at);
                    assert!(now < ms(60_000), "{retry:?}, {standing:?}: asleep until {now:?}");
                    session.handle_timeout(now);
                }
                for command in commands {
                    now = now.saturating_add(millis(1));
                    let is_acquire = matches!(command.op, Op::Acquire { .. });
                    let (reply, hints) =
                        if is_acquire { (no(900), Hints::default()) } else { (YES, hints) };
                    session.handle_answer(now, &mut list, command.id, reply, hints);
                }
            }
            assert!(session.is_over(), "{retry:?}, {standing:?}");
        }
    }
}
