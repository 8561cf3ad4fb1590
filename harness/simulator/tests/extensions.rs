//! Tests extensions of different lengths alongside renewals, on a network that delays, reorders and
//! drops messages.

use std::time::Duration;

use redlatch_core::internal::Lock;
use redlatch_core::{Command, CommandId, Config, Event, Instant, Op, Quorum, Renewal, Reply, Ttl};
use redlatch_simulator::internal::{Dice, Schedule};

use crate::seed::seeds;

#[path = "../../../tests/simulation/seed.rs"]
mod seed;

const MS: u64 = 1_000_000;
const SEEDS: u64 = 2_000;

#[derive(Clone, Copy, PartialEq)]
enum Bug {
    /// The driver ignores the requested duration, and extends by the configured ttl.
    IgnoresDuration,
    /// The driver attributes each reply to the node's latest command, whose ttl may be longer.
    CreditsLatest,
    /// A short extension truncates a longer ttl, as `SET … PX` would.
    Shortens,
}

enum Due {
    Extend(Ttl),
    Command(Command),
    Reply(CommandId, Reply),
    Timer,
}

#[test]
fn a_lease_lasts_as_long_as_was_asked_and_no_longer_than_its_keys() {
    for seed in seeds(SEEDS) {
        assert_eq!(run(seed, None), Ok(()), "seed {seed}");
    }
    for bug in [Bug::IgnoresDuration, Bug::CreditsLatest, Bug::Shortens] {
        assert!(seeds(SEEDS).any(|seed| run(seed, Some(bug)).is_err()));
    }
}

fn run(seed: u64, bug: Option<Bug>) -> Result<(), &'static str> {
    let (mut dice, mut schedule) = (Dice::new(seed), Schedule::default());
    let ttl = |ms| Ttl::from_millis(ms).expect("a ttl");
    let config = Config::new(Quorum::of(3).expect("three"), ttl(1_000)).expect("a long ttl");
    let mut lock = Lock::new(config.with_renewal(Renewal::up_to(Duration::MAX)));
    lock.acquire(Instant::ZERO, [7; 16], None).expect("a new lock is idle");
    for _ in 0..4 {
        schedule.add(dice.between(100 * MS, 1_500 * MS), Due::Extend(ttl(dice.between(1, 5_000))));
    }
    (0..300).for_each(|tick| schedule.add(tick * 20 * MS, Due::Timer));
    let (mut expiries, mut latest, mut wanted) = ([0; 3], [None; 3], 0);
    while let Some(due) = schedule.advance().filter(|_| schedule.now() < 6_000 * MS) {
        let (at, now) = (schedule.now(), Instant::from_nanos(schedule.now()));
        match due {
            Due::Extend(ttl) => {
                let given = if bug == Some(Bug::IgnoresDuration) { config.ttl() } else { ttl };
                if lock.extend_for(now, given).is_ok() {
                    // Subtract a node timeout, because the call may join an extension that began
                    // that much earlier, and the validity counts from that beginning.
                    let least = config.drift().validity(ttl).saturating_sub(config.node_timeout());
                    wanted = wanted.max(now.saturating_add(least).as_nanos());
                }
            }
            Due::Command(Command { id, op, .. }) => {
                let reply = execute(&mut expiries[id.node().index()], at, op, bug);
                schedule.add(at + dice.between(0, 60 * MS), Due::Reply(id, reply));
            }
            Due::Reply(id, reply) => {
                let wrong = latest[id.node().index()].filter(|_| bug == Some(Bug::CreditsLatest));
                lock.handle_reply(now, wrong.unwrap_or(id), reply);
            }
            Due::Timer => lock.handle_timeout(now),
        }
        while let Some(command) = lock.poll_command() {
            latest[command.id.node().index()] = Some(command.id);
            if !dice.chance(100) {
                schedule.add(at + dice.between(0, 60 * MS), Due::Command(command));
            }
        }
        let is_extended = matches!(lock.poll_event(), Some(Event::Extended(_)));
        let Some(until) = lock.lease().map(|lease| lease.valid_until.as_nanos()) else { continue };
        if expiries.iter().filter(|expiry| **expiry >= until).count() < 2 {
            return Err("the lease outlasts its keys");
        }
        if is_extended && until < wanted {
            return Err("the lease is shorter than the extension");
        }
    }
    Ok(())
}

/// Runs a command on a node whose key has this `expiry`.
fn execute(expiry: &mut u64, now: u64, op: Op, bug: Option<Bug>) -> Reply {
    *expiry = match op {
        Op::Acquire { ttl, .. } => now + ttl.millis() * MS,
        _ if *expiry < now => return Reply::Rejected { remaining: None, fence: None },
        Op::Extend { ttl, .. } if bug == Some(Bug::Shortens) => now + ttl.millis() * MS,
        Op::Extend { ttl, .. } => (now + ttl.millis() * MS).max(*expiry),
        Op::Release { .. } => 0,
        Op::Seal { .. }
        | Op::Repair { .. }
        | Op::Peek { .. }
        | Op::Mark { .. }
        | Op::Replace { .. } => panic!("{op:?}"),
    };
    Reply::Accepted { fence: None }
}
