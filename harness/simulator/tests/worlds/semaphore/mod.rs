//! Semaphores in virtual time: calls arrive at random, and wait for up to 10 s.
//!
//! Left out: fences, renewals, pipelines, and the line within a client.

mod world;

use world::{Bug, Call, Fault, Scenario, WAIT};

use crate::kernel::MS;

/// On sockets, no waiter is passed by a call that came this much later.
const MAX_PASSED_BY: u64 = 5_000 * MS;

fn scenarios() -> impl Iterator<Item = (Scenario, u64)> {
    (0..192).map(|seed| {
        let faults = [None, Some(Fault::LongJobs), Some(Fault::Hang), Some(Fault::Deaths)];
        let scenario = Scenario {
            round_trip_ms: [0, 30, 80][seed % 3],
            fault: faults[seed / 3 % 4],
            load_percent: [40, 95][seed / 12 % 2],
            permits: [1, 2, 8, 100][seed / 24 % 4],
            is_http: seed >= 96,
            bug: None,
        };
        (scenario, seed as u64)
    })
}

/// Returns the rules that a run breaks.
fn violations(scenario: Scenario, seed: u64) -> Vec<&'static str> {
    let (calls, left_over) = scenario.run(seed);
    let served = || calls.iter().filter_map(|call| Some((call, call.granted?)));
    let failed = || calls.iter().filter_map(|call| Some((call, call.failed?)));
    let holders =
        |at| served().filter(move |(call, granted)| (*granted..call.released).contains(&at));
    // A waiter leaves its queues a few round trips before it gives up.
    let leaves_at = |call: &Call| call.failed.map(|_| call.began + WAIT - 500 * MS);
    let is_waiting = |call: &Call, at| call.granted.or(leaves_at(call)) > Some(at);
    let passed_by = served().flat_map(|(later, at)| {
        let waiters = calls.iter().filter(move |call| is_waiting(call, at));
        waiters.map(|waiter| later.began.saturating_sub(waiter.began))
    });
    let passed_by = passed_by.max().unwrap_or(0);
    let requests = calls.iter().map(|call| call.requests).max().unwrap_or(0);
    let mut waits: Vec<_> = served().map(|(call, granted)| (granted - call.began) / MS).collect();
    waits.sort_unstable();
    let ([median, p99], count) =
        ([50, 99].map(|it| waits[waits.len() * it / 100]), failed().count());
    let figures = format!("{count} failed, {requests} requests, passed by {} ms", passed_by / MS);
    println!("{scenario:?}: waits of {median} and {p99} ms, {figures}");
    let max_free = if scenario.is_http { 2_000 * MS } else { 1_000 * MS };
    let is_idle = |(_, (_, free_for))| free_for >= max_free;
    let rules = [
        ("too many holders", served().any(|(_, at)| holders(at).count() > scenario.permits)),
        ("a call gives up early", failed().any(|(call, (at, _))| at < call.began + WAIT)),
        ("a call gives up beside a free permit", failed().any(is_idle)),
        ("a permit stays held by nobody", left_over > 0),
        ("a waiter starves", !scenario.is_http && passed_by > MAX_PASSED_BY),
        ("too many requests", scenario.is_http && requests > 40),
    ];
    rules.into_iter().filter_map(|(rule, is_broken)| is_broken.then_some(rule)).collect()
}

#[test]
fn the_rules_hold_for_each_size_load_transport_distance_and_fault() {
    let runs = scenarios().map(|(scenario, seed)| (scenario, violations(scenario, seed)));
    let broken: Vec<_> = runs.filter(|(_, rules)| !rules.is_empty()).collect();
    assert!(broken.is_empty(), "{broken:#?}");
}

#[test]
fn each_planted_bug_breaks_its_rule() {
    for (bug, is_http, rule) in [
        (Bug::AlwaysFree, false, "too many holders"),
        (Bug::ShortWait, true, "a call gives up early"),
        (Bug::NeverFree, true, "a call gives up beside a free permit"),
        (Bug::KeepsSecond, false, "a permit stays held by nobody"),
        (Bug::ForgetsArrival, false, "a waiter starves"),
        (Bug::NoBudget, true, "too many requests"),
    ] {
        let mut runs = scenarios().filter(|(it, _)| it.is_http == is_http && it.load_percent > 50);
        let breaks =
            |(it, seed)| violations(Scenario { bug: Some(bug), ..it }, seed).contains(&rule);
        assert!(runs.any(breaks), "{bug:?} is not found");
    }
}
