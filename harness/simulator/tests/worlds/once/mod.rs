//! Tests a job that runs once, in virtual time. Two invariants hold in every run: no replica skips
//! the job unless another replica has won it, and the job is finished at most once.
//!
//! A replica first takes the lock with a short ttl, as a *claim*. The replica that gets it, the
//! *winner*, extends the claim and runs the job. It then replaces its token with a "done" *mark*,
//! which lasts for `keep`.
//!
//! Not modelled: fences, the restart guard, and nodes that lose their data.

mod world;

use std::time::Duration;

use world::{Bug, End, Fault, KEEP, Outcome, Scenario};

use crate::seed::seeds;

const SEEDS: u64 = 200;
const RECOVERY: Option<Duration> = Some(Duration::from_secs(10));

/// Eight replicas start the job within 2 ms of each other, as under cron.
const RACE: Scenario = Scenario {
    nodes: 3,
    replicas: 8,
    spread_ms: 2,
    wait_ms: 0,
    keep: KEEP,
    round_trip_ms: 80,
    recover_after: None,
    late_ms: 0,
    work_ms: 0,
    max_hold: Duration::MAX,
    needs_life: false,
    fault: None,
    bug: None,
};

/// Seven replicas need a sign of life. They come 20 s after the first has begun a minute of work.
const WATCH: Scenario = Scenario { late_ms: 20_000, work_ms: 60_000, needs_life: true, ..RACE };

fn count(outcome: &Outcome, end: End) -> usize {
    outcome.ends.iter().filter(|it| **it == end).count()
}

fn is_safe(outcome: &Outcome) -> bool {
    outcome.baseless_skips == 0 && count(outcome, End::Ran) <= 1
}

fn lacks_mark(scenario: Scenario, outcome: &Outcome) -> bool {
    count(outcome, End::Ran) > 0 && 2 * outcome.marks[0] <= scenario.nodes
}

/// Returns variants of the scenario with each number of nodes, latency, spread, wait and recovery
/// time.
fn variants(scenario: Scenario) -> impl Iterator<Item = (Scenario, u64)> {
    seeds(SEEDS).map(move |seed| {
        let pick = |step: u64, values: [u64; 2]| values[(seed >> step & 1) as usize];
        let (nodes, round_trip_ms) = (pick(0, [3, 5]) as usize, pick(1, [1, 80]));
        let (spread_ms, wait_ms) = (pick(2, [2, 3_000]), pick(3, [0, 10_000]));
        let recover_after = RECOVERY.filter(|_| pick(4, [0, 1]) == 1);
        (Scenario { nodes, recover_after, round_trip_ms, spread_ms, wait_ms, ..scenario }, seed)
    })
}

#[test]
fn one_replica_runs_the_job_and_the_losers_of_the_race_do_not_fail() {
    for fault in [None, Some(Fault::Down), Some(Fault::Hang), Some(Fault::Frozen)] {
        for (scenario, seed) in variants(Scenario { fault, ..RACE }) {
            let outcome = scenario.run(seed);
            let is_right = count(&outcome, End::Ran) == 1 && count(&outcome, End::Error) == 0;
            assert!(is_safe(&outcome) && is_right, "{scenario:?}, seed {seed}: {outcome:?}");
        }
    }
}

/// Regression test for jitter. Without jitter in the pauses, these seeds split the vote on every
/// retry. On five nodes a replica cannot afford that: the first split vote already uses up most of
/// its request budget.
#[test]
fn replicas_that_save_requests_do_not_stay_in_step() {
    for seed in [809_776_277_000_195, 1_057_874_007_000_003] {
        let outcome = Scenario { nodes: 5, fault: Some(Fault::Hang), ..RACE }.run(seed);
        assert_eq!(count(&outcome, End::Ran), 1, "seed {seed}: {outcome:?}");
    }
}

/// A replica exceeds its budget of 40 requests rather than leave the job undecided. It has to do so
/// only after several split votes in a row, which are more likely if only two nodes respond.
#[test]
fn a_race_on_three_nodes_rarely_takes_more_than_forty_requests() {
    let percent_beyond = |fault, bug| {
        let runs = variants(Scenario { fault, bug, ..RACE });
        let requests = runs.map(|(it, seed)| Scenario { nodes: 3, ..it }.run(seed).max_requests);
        let beyond = requests.filter(|requests| *requests > 40).count() as u64;
        println!("{fault:?}, bug {bug:?}: {beyond} of {SEEDS} races take more than 40 requests");
        100 * beyond / SEEDS
    };
    for (fault, max_percent) in [(None, 1), (Some(Fault::Down), 5), (Some(Fault::Hang), 5)] {
        assert!(percent_beyond(fault, None) <= max_percent);
        assert!(percent_beyond(fault, Some(Bug::NeverPauses)) > max_percent);
    }
}

#[test]
fn a_waiter_runs_the_job_after_the_winner_has_failed() {
    for (scenario, seed) in variants(Scenario { fault: Some(Fault::JobFails), ..RACE }) {
        let outcome = Scenario { wait_ms: 10_000, ..scenario }.run(seed);
        let is_right = count(&outcome, End::Ran) == 1 && count(&outcome, End::Error) == 0;
        assert!(is_safe(&outcome) && is_right, "{scenario:?}, seed {seed}: {outcome:?}");
    }
}

#[test]
fn a_key_on_a_minority_makes_no_replica_skip_the_job() {
    for seed in seeds(SEEDS) {
        let outcome = Scenario { fault: Some(Fault::Leftover), ..RACE }.run(seed);
        assert_eq!(outcome.ends, [End::Error; RACE.replicas], "seed {seed}");
    }
}

#[test]
fn the_invariants_hold_while_messages_are_lost() {
    for (scenario, seed) in variants(Scenario { fault: Some(Fault::Loss), ..RACE }) {
        let outcome = scenario.run(seed);
        let has_ended = outcome.ends.len() == scenario.replicas;
        assert!(is_safe(&outcome) && has_ended, "{scenario:?}, seed {seed}: {outcome:?}");
    }
}

#[test]
fn each_planted_bug_breaks_an_invariant() {
    for (bug, fault) in [
        (Bug::SkipsOnContention, Some(Fault::Frozen)),
        (Bug::NoClaim, Some(Fault::Frozen)),
        (Bug::OneNodeIsEvidence, Some(Fault::Leftover)),
        (Bug::ForgetsRun, None),
    ] {
        let mut runs = variants(Scenario { fault, bug: Some(bug), ..RACE });
        assert!(runs.any(|(scenario, seed)| !is_safe(&scenario.run(seed))), "{bug:?} is not found");
    }
}

#[test]
fn a_finished_job_is_marked_on_a_majority_for_keep_and_no_longer() {
    let is_marked = |(scenario, seed): (Scenario, u64)| {
        let outcome = scenario.run(seed);
        !lacks_mark(scenario, &outcome) && outcome.marks[1] == 0
    };
    for fault in [None, Some(Fault::Hang), Some(Fault::OutageAtEnd)] {
        for run in variants(Scenario { fault, ..RACE }) {
            assert!(is_marked(run), "{run:?}");
        }
    }
    let canary = Scenario { fault: Some(Fault::OutageAtEnd), bug: Some(Bug::MarksOnce), ..RACE };
    assert!(!variants(canary).all(is_marked));
}

/// The winner resends its "done" mark only while its lease lasts. A short lease has time for only a
/// few rounds, and each round can be lost.
#[test]
fn lost_messages_rarely_cost_the_mark_and_then_the_winner_reports_it() {
    let lossy = Scenario { fault: Some(Fault::Loss), ..RACE };
    let rarely = SEEDS as usize / 100;

    let mut unmarked = 0;
    for (scenario, seed) in variants(lossy) {
        let outcome = scenario.run(seed);
        assert_eq!(outcome.marks[1], 0, "{scenario:?}, seed {seed}");
        if lacks_mark(scenario, &outcome) {
            assert!(outcome.is_mark_unconfirmed, "{scenario:?}, seed {seed}: {outcome:?}");
            unmarked += 1;
        }
    }

    let canaries = variants(Scenario { bug: Some(Bug::MarksOnce), ..lossy });
    let with_bug = canaries.filter(|(it, seed)| lacks_mark(*it, &it.run(*seed))).count();
    println!("of {SEEDS} jobs, {unmarked} lack their mark, and {with_bug} with a single round");
    assert!(unmarked <= rarely && with_bug > rarely);
}

/// Each row has a scenario, a check of its outcome, and a planted bug that must fail the check.
/// Each bug is an obvious but wrong implementation.
#[test]
fn outages_and_fills_neither_cancel_nor_repeat_nor_fake_a_job() {
    let runs_once: fn(&Outcome) -> bool = |it| count(it, End::Ran) == 1;
    let fails_nowhere: fn(&Outcome) -> bool =
        |it| count(it, End::Ran) == 1 && count(it, End::Error) == 0;
    let with = |fault| Scenario { fault: Some(fault), ..RACE };
    let duplicate = Scenario { late_ms: 15_000, recover_after: RECOVERY, ..with(Fault::HangAtEnd) };
    let evicted = Scenario { late_ms: 15_000, spread_ms: 3_000, ..with(Fault::Eviction) };
    let brief = Scenario { keep: Duration::from_secs(4), ..with(Fault::CutOff) };
    let alone = |fault| Scenario { nodes: 1, replicas: 1, ..with(fault) };
    for (scenario, is_right, bug) in [
        (brief, runs_once, Bug::LongPatience),
        (alone(Fault::OutageAtClaim), runs_once, Bug::FailsWithClaim),
        (alone(Fault::LostExtension), runs_once, Bug::TrustsOwnKeys),
        (with(Fault::Stall), fails_nowhere, Bug::NoPatience),
        (
            Scenario { late_ms: 3_000, ..with(Fault::CutOffAfterAttempt) },
            fails_nowhere,
            Bug::NoPatience,
        ),
        (evicted, runs_once, Bug::IgnoresCopy),
        (duplicate, runs_once, Bug::FillsAfterMajority),
        (Scenario { replicas: 1, ..with(Fault::Revoked) }, |it| it.marks[0] < 2, Bug::FillsAtOnce),
        (with(Fault::LateMarks), |it| it.marks[1] == 0, Bug::FillsInScript),
    ] {
        for seed in seeds(SEEDS) {
            let outcome = scenario.run(seed);
            assert!(is_right(&outcome), "{scenario:?}, seed {seed}: {outcome:?}");
        }
        let canary = Scenario { bug: Some(bug), ..scenario };
        assert!(seeds(SEEDS).any(|seed| !is_right(&canary.run(seed))), "{bug:?} is not found");
    }
}

/// If three nodes fail each extension immediately, the retries use up the replica's request budget,
/// as in a Cloudflare Worker. Too few requests are then left for a new claim.
#[test]
fn a_replica_whose_extensions_have_used_up_its_requests_fails() {
    let scenario = Scenario { replicas: 1, fault: Some(Fault::OutageAtClaim), ..RACE };
    for seed in seeds(SEEDS) {
        assert_eq!(scenario.run(seed).ends, [End::Error], "seed {seed}");
    }
}

#[test]
fn a_crashed_job_is_skipped_for_its_time_and_then_runs_again() {
    let keep_ms = KEEP.as_millis() as u64;
    for (recover_after, late_ms, bug, runs) in [
        (RECOVERY, 3_000, None, 0),
        (RECOVERY, 10_000, None, 1),
        (None, keep_ms - 1_000, None, 0),
        (None, keep_ms + 1_000, None, 1),
        (None, keep_ms - 1_000, Some(Bug::NoSurplus), 1),
    ] {
        let scenario = Scenario { recover_after, late_ms, bug, fault: Some(Fault::Crash), ..RACE };
        for seed in seeds(SEEDS) {
            let outcome = scenario.run(seed);
            let counts = (count(&outcome, End::Ran), count(&outcome, End::Error));
            assert_eq!(counts, (runs, 0), "{scenario:?}, seed {seed}");
        }
    }
}

/// R14
#[test]
fn replicas_that_need_a_sign_of_life_skip_the_job_of_a_living_winner() {
    let fails_nowhere = |(scenario, seed): (Scenario, u64)| {
        let outcome = scenario.run(seed);
        is_safe(&outcome) && count(&outcome, End::Ran) == 1 && count(&outcome, End::Error) == 0
    };
    for scenario in [
        WATCH,
        Scenario { late_ms: 0, ..WATCH },
        Scenario { late_ms: 0, work_ms: 0, ..WATCH },
        Scenario { work_ms: 22_000, ..WATCH },
        Scenario { keep: 24 * KEEP, ..WATCH },
        Scenario { keep: Duration::from_secs(12), ..WATCH },
        Scenario { max_hold: Duration::from_secs(90), ..WATCH },
        Scenario { fault: Some(Fault::Down), ..WATCH },
        Scenario { fault: Some(Fault::Hang), ..WATCH },
    ] {
        for run in variants(scenario) {
            assert!(fails_nowhere(run), "{run:?}: {:?}", run.0.run(run.1));
        }
    }

    // The outage would outlast a short `recover_after`.
    for (scenario, seed) in variants(Scenario { fault: Some(Fault::OutageWhileWorking), ..WATCH }) {
        let scenario = Scenario { recover_after: None, ..scenario };
        assert!(fails_nowhere((scenario, seed)), "{scenario:?}, seed {seed}");
    }
    assert!(!variants(Scenario { bug: Some(Bug::NoHeartbeats), ..WATCH }).all(fails_nowhere));
}

#[test]
fn no_replica_that_needs_a_sign_of_life_skips_the_job_of_a_dead_winner() {
    let crash = Scenario { fault: Some(Fault::Crash), late_ms: 1_000, ..WATCH };
    let late_crash = Scenario { fault: Some(Fault::CrashAtEnd), work_ms: 22_000, ..WATCH };
    for scenario in [crash, late_crash, Scenario { work_ms: 17_000, ..late_crash }] {
        for (scenario, seed) in variants(scenario) {
            for wait_ms in [scenario.wait_ms, 40_000] {
                let outcome = Scenario { wait_ms, ..scenario }.run(seed);
                assert!(
                    is_safe(&outcome),
                    "{scenario:?}, wait {wait_ms}, seed {seed}: {outcome:?}"
                );
            }
        }

        let mut canaries = variants(Scenario { bug: Some(Bug::TrustsKey), ..scenario });
        assert!(canaries.any(|(scenario, seed)| !is_safe(&scenario.run(seed))));
    }

    for (scenario, seed) in variants(crash) {
        let outcome = Scenario { recover_after: None, ..scenario }.run(seed);
        assert_eq!(outcome.ends, [End::Error; RACE.replicas - 1], "{scenario:?}, seed {seed}");
        assert!(outcome.slowest_error_ms < 16_000, "{scenario:?}, seed {seed}: {outcome:?}");
    }
}

/// The dead winner's key begins to look like a claim while the replicas watch it.
#[test]
fn a_replica_reports_an_outage_only_if_it_cannot_see_the_nodes() {
    let recover_after = Some(Duration::from_secs(20));
    let dead = Scenario { fault: Some(Fault::Crash), late_ms: 1_000, recover_after, ..WATCH };
    let fault = Some(Fault::OutageWhileWorking);
    let blind = Scenario { fault, wait_ms: 7_500, needs_life: false, ..WATCH };

    for seed in seeds(SEEDS) {
        assert_eq!(dead.run(seed).outages, 0, "seed {seed}");
        assert_eq!(blind.run(seed).outages, RACE.replicas - 1, "seed {seed}");
    }
}

#[test]
fn a_replica_that_may_not_wait_skips_a_job_whose_mark_was_evicted() {
    let (fault, bug) = (Some(Fault::Eviction), Some(Bug::NoPatience));
    let evicted = Scenario { replicas: 2, late_ms: 15_000, fault, bug, ..RACE };
    for seed in seeds(SEEDS) {
        assert_eq!(evicted.run(seed).ends, [End::Ran, End::Done], "seed {seed}");
    }
}

#[test]
fn only_a_replica_with_a_wait_takes_over_a_job_whose_key_goes_early() {
    let failing = Scenario { fault: Some(Fault::JobFails), late_ms: 500, work_ms: 1_000, ..WATCH };
    for seed in seeds(SEEDS) {
        let without_wait = failing.run(seed);
        assert_eq!(count(&without_wait, End::Error), RACE.replicas - 1, "seed {seed}");

        let with_wait = Scenario { wait_ms: 10_000, ..failing }.run(seed);
        let counts = (count(&with_wait, End::Ran), count(&with_wait, End::Error));
        assert_eq!(counts, (1, 0), "seed {seed}");
    }
}
