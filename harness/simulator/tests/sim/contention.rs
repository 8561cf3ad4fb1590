//! Tests many workers on one lock, in virtual time. The results are the same on every machine, so
//! the tests assert on them.

use redlatch_simulator::sim::contention::{Measured, Workers};

use crate::seed::{first_seed, seeds};

fn measured(scenario: Workers) -> Measured {
    measured_with(scenario, first_seed())
}

fn measured_with(scenario: Workers, seed: u64) -> Measured {
    let measured = scenario.run_with_seed(seed).expect("a lock of ten seconds");
    let Measured { sections, share, longest_wait, evenness, commands } = measured;
    let (workers, hung) = (scenario.workers, scenario.hung);
    let how = if scenario.queues { "queues" } else { "polls " };
    println!(
        "{workers:2} workers, {how}, {hung} hung: {sections:6.1} sections/s ({share:.3}), longest wait \
         {longest_wait:5.2} shares, evenness {evenness:.2}, {commands:5.1} commands"
    );
    measured
}

/// The number of commands for one uncontended critical section: five acquires and five releases.
const COMMANDS: f64 = 10.0;

/// Checks the promise of harness/README.md: no time is wasted, and no worker waits longer than it
/// takes for every worker to have one turn.
fn is_good(scenario: Workers, seed: u64, max_commands: f64) -> bool {
    let Measured { share, longest_wait, evenness, commands, .. } = measured_with(scenario, seed);
    // `longest_wait` is 1.0 if a worker waits while every worker has one turn. Allow half a turn
    // more, because the time for such a cycle varies, though by less than half a turn.
    let is_fair = longest_wait <= 1.0 + 0.5 / scenario.workers as f64 && evenness >= 0.975;
    is_fair && share >= 0.995 && commands <= max_commands
}

#[test]
fn alone_nothing_is_in_the_way() {
    let alone = measured(Workers::of(1));
    assert!((0.97..=1.03).contains(&alone.share), "{alone:?}");
    assert!((COMMANDS - 0.5..=COMMANDS + 0.5).contains(&alone.commands), "{alone:?}");
}

#[test]
fn a_crowd_that_queues_wastes_little_and_is_fair_also_while_a_node_hangs() {
    for workers in [2, 8, 16, 64] {
        assert!(is_good(Workers::of(workers), first_seed(), 2.01 * COMMANDS));
    }

    // Require only three good runs of five: while a node hangs, about one run in a hundred has a
    // worker that waits for a second.
    let is_mostly_good =
        |scenario| seeds(5).filter(|seed| is_good(scenario, *seed, 2.25 * COMMANDS)).count() >= 3;
    for workers in [2, 8, 16, 64] {
        assert!(is_mostly_good(Workers { hung: 1, ..Workers::of(workers) }));
    }
    // Check that the test can fail: without queues, the runs are not good.
    assert!(!is_mostly_good(Workers { hung: 1, queues: false, ..Workers::of(8) }));
}

/// Shows that the measurement detects unfairness. Without queues, the worker that releases acquires
/// again before the others retry, so they rarely get a turn.
#[test]
fn a_crowd_that_polls_is_not_as_fair() {
    for workers in [8, 64] {
        let polls = measured(Workers { queues: false, ..Workers::of(workers) });
        assert!(polls.longest_wait > 3.0 && polls.evenness < 0.6, "{polls:?}");
    }
}

/// Queues are ordered by arrival time, but the order must not depend on the hosts' own clocks.
#[test]
fn a_host_whose_clock_is_behind_has_no_advantage() {
    for behind in [20, 500, 15_000] {
        for workers in [2, 4, 16, 64] {
            let scenario = Workers { behind, ..Workers::of(workers) };
            assert!(is_good(scenario, first_seed(), 2.25 * COMMANDS));
        }
    }
    // Check that the test can fail: if hosts do not correct their clocks, even a skew of 20 ms is
    // unfair.
    let wrong = Workers { corrects_clocks: false, behind: 20, ..Workers::of(4) };
    assert!(measured(wrong).evenness < 0.5);
}

#[test]
fn equal_crowds_fare_equally() {
    let scenario = Workers::of(8);
    assert_eq!(scenario.run(), scenario.run());
}

/// Workers make progress even if messages take longer than a reservation lasts.
#[test]
fn a_crowd_on_a_busy_machine_makes_progress() {
    let busy = |workers, delay: u64| Workers {
        delay: delay * 1_000_000,
        // Long enough for about 25 turns of each worker.
        seconds: (delay * 3 / 2).max(120),
        ..Workers::of(workers)
    };
    for workers in [3, 8, 16] {
        for (delay, sections) in [(50, 7.0), (150, 2.5), (400, 0.6)] {
            let measured = measured(busy(workers, delay));
            assert!(measured.sections >= sections && measured.evenness > 0.7, "{measured:?}");
        }
    }
    // Check that the test can fail: without queues, the workers complete about 0.4 critical
    // sections per second, and the loop above requires 2.5.
    let polls = Workers { queues: false, ..busy(16, 150) };
    assert!(measured(polls).sections < 1.0);
}
