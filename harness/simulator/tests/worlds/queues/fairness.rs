//! Tests the throughput and the fairness of workers that compete for one lock, which
//! `harness/README.md` quotes.
//!
//! Each worker acquires, works, waits for its release, and acquires again. That is one *turn*.

use super::world::Kind::Listener;
use super::world::{Bug, Fault, Group, Scenario};
use super::writers;
use crate::kernel::MS;
use crate::seed::first_seed;

const NODES: usize = 5;
const ROUND_TRIP_US: u64 = 200;
const WORK_MS: u64 = 1;
/// The time at the start that is not measured, because the queue is still forming.
const WARM_UP_MS: u64 = 1_000;
/// The commands of one attempt: an acquire and a release for each node.
const ATTEMPT: f64 = 2.0 * NODES as f64;

#[test]
fn a_turn_of_one_worker_costs_its_work_and_two_round_trips() {
    let alone = Crowd::of(1).measure();
    let turn_us = (1_000 * WORK_MS + 2 * ROUND_TRIP_US) as f64;
    let share = alone.turns_per_second * turn_us / 1e6;
    assert!((0.97..=1.03).contains(&share));
    assert_eq!(alone.commands_per_turn, ATTEMPT);
}

#[test]
fn a_crowd_that_queues_wastes_little_and_is_fair_also_while_a_node_hangs() {
    for fault in [None, Some(Fault::Hang)] {
        for workers in [2, 8, 16, 64] {
            assert!(Crowd { fault, ..Crowd::of(workers) }.takes_turns());
        }
    }
}

/// Without queues, the worker that releases acquires again before the others retry.
#[test]
fn a_crowd_without_queues_is_unfair() {
    for (workers, fault) in [(8, None), (64, None), (8, Some(Fault::Hang))] {
        let canary = Crowd { fault, bug: Some(Bug::NoQueues), ..Crowd::of(workers) }.measure();
        assert!(canary.longest_wait_in_turns() > 3.0 * workers as f64 && !canary.is_even());
    }
}

/// Queues are ordered by arrival time, but the order must not depend on the workers' own clocks.
#[test]
fn a_worker_whose_clock_is_behind_has_no_advantage() {
    let behind = |workers, ms| Crowd { fault: Some(Fault::Behind(ms)), ..Crowd::of(workers) };
    for ms in [20, 500, 15_000] {
        for workers in [2, 4, 16, 64] {
            assert!(behind(workers, ms).takes_turns());
        }
    }

    let canary = Crowd { bug: Some(Bug::OrderByOwnClock), ..behind(4, 20) };
    assert!(canary.measure().evenness() < 0.5);
}

#[test]
fn equal_crowds_fare_equally() {
    assert_eq!(Crowd::of(8).measure(), Crowd::of(8).measure());
}

/// Workers make progress even if messages take longer than a reservation lasts.
#[test]
fn a_crowd_on_a_busy_machine_makes_progress() {
    let busy = |workers, delay_ms: u64| Crowd {
        fault: Some(Fault::Delay(delay_ms)),
        // Long enough for about 25 turns of each worker.
        seconds: (delay_ms * 3 / 2).max(120),
        ..Crowd::of(workers)
    };

    for workers in [3, 8, 16] {
        for (delay_ms, is_fenced, min_turns_per_second) in [
            (50, true, 7.0),
            (150, true, 2.5),
            (400, false, 0.6),
            // Nodes replace a proposed fence that arrives this late, so a turn needs a third round
            // trip for the seal.
            (400, true, 0.6 * 2.0 / 3.0),
        ] {
            let figures = Crowd { is_fenced, ..busy(workers, delay_ms) }.measure();
            assert!(figures.turns_per_second >= min_turns_per_second && figures.evenness() > 0.7);
        }
    }

    let canary = Crowd { bug: Some(Bug::NoQueues), ..busy(16, 150) };
    assert!(canary.measure().turns_per_second < 1.0);
}

#[derive(Clone, Copy, Debug)]
struct Crowd {
    workers: u64,
    is_fenced: bool,
    /// The duration of the measurement, after the warm-up.
    seconds: u64,
    fault: Option<Fault>,
    bug: Option<Bug>,
}

impl Crowd {
    const fn of(workers: u64) -> Self {
        Self { workers, is_fenced: true, seconds: 4, fault: None, bug: None }
    }

    /// Returns `true` if the workers are served in rotation, as fast as one worker alone.
    fn takes_turns(self) -> bool {
        let alone = Self { workers: 1, ..self }.measure();
        let crowd = self.measure();

        // Allow half a turn more, because the latency varies.
        let is_prompt = crowd.longest_wait_in_turns() <= self.workers as f64 + 0.5;
        let is_fast = crowd.turns_per_second >= 0.995 * alone.turns_per_second;
        // Waiting costs the one attempt with which a worker joins the queues.
        let is_cheap = crowd.commands_per_turn <= alone.commands_per_turn + 1.01 * ATTEMPT;
        crowd.is_even() && is_prompt && is_fast && is_cheap
    }

    fn measure(self) -> Figures {
        let Self { workers, is_fenced, seconds, fault, bug } = self;
        let listeners = writers(workers, Listener);
        let groups = &[Group { is_fenced, hold_ms: WORK_MS, wait_ms: 60_000, ..listeners }];
        let busy_ms = WARM_UP_MS + 1_000 * seconds;
        let round_trip_us = ROUND_TRIP_US;
        let scenario = Scenario { groups, nodes: NODES, round_trip_us, busy_ms, fault, bug };
        let outcome = scenario.run(first_seed());
        assert_eq!(outcome.overlaps, 0);

        let measured = WARM_UP_MS * MS..busy_ms * MS;
        let mut turns = vec![0; workers as usize];
        let mut commands = 0;
        let mut longest_wait = 0;
        for call in &outcome.calls {
            let waited_until = call.granted.or(call.ended).expect("it has ended");
            if waited_until >= measured.start {
                longest_wait = longest_wait.max(waited_until - call.began);
            }
            if measured.contains(&waited_until) {
                turns[call.client] += u64::from(call.granted.is_some());
                commands += call.requests;
            }
        }

        let all_turns = turns.iter().sum::<u64>() as f64;
        let figures = Figures {
            turns_per_second: all_turns / seconds as f64,
            commands_per_turn: commands as f64 / all_turns,
            fewest_turns: *turns.iter().min().expect("a worker"),
            most_turns: *turns.iter().max().expect("a worker"),
            longest_wait_ms: longest_wait as f64 / MS as f64,
        };
        println!("{self:?}: {figures:.2?}");
        figures
    }
}

#[derive(Debug, PartialEq)]
struct Figures {
    /// The turns of all workers together.
    turns_per_second: f64,
    /// Includes the releases that a call repeats for a hung node, until its ttl has passed.
    commands_per_turn: f64,
    /// The turns of the worker that had the fewest.
    fewest_turns: u64,
    most_turns: u64,
    longest_wait_ms: f64,
}

impl Figures {
    /// Allows one turn of difference, because the measurement ends in the middle of a rotation.
    const fn is_even(&self) -> bool {
        self.most_turns - self.fewest_turns <= 1
    }

    fn evenness(&self) -> f64 {
        self.fewest_turns as f64 / self.most_turns as f64
    }

    fn longest_wait_in_turns(&self) -> f64 {
        self.longest_wait_ms / 1_000.0 * self.turns_per_second
    }
}
