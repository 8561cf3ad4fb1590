//! Tests semaphores in virtual time: calls arrive at random, and wait for up to 10 s.
//!
//! Not modelled: fences, renewals, pipelines, and the local queue within a client.

mod world;

use world::{Call, Fault, OUTAGE_AT, Scenario, WAIT};

use crate::kernel::MS;
use crate::restarts::plan::Bug;
use crate::seed::seeds;

/// A waiter counts as overtaken if another call is served first, although it began this much later.
const OVERTAKEN_AFTER: u64 = 5_000 * MS;
/// How many calls may violate a rule that tolerates rare violations: 1 in 1,000 of a transport's
/// roughly 30,000 calls. The rule on the request budget tolerates a tenth of this.
const RARE: usize = 30;
/// The budget of HTTP requests per call, which is enough for five attempts.
const BUDGET: u64 = 40;
/// The hard limit on requests per call. It exceeds `BUDGET`, because a call still releases a key
/// that a node sets after the attempt has failed.
const MAX_REQUESTS: u64 = BUDGET + 5;

#[test]
fn the_rules_hold_on_sockets_for_each_size_load_distance_and_fault() {
    assert_eq!(measure(false).broken_rules(), [""; 0]);
}

#[test]
fn the_rules_hold_over_http_for_each_size_load_distance_and_fault() {
    assert_eq!(measure(true).broken_rules(), [""; 0]);
}

#[test]
fn each_planted_bug_breaks_its_rule() {
    for (bug, is_http, rule) in [
        (Bug::AlwaysFree, false, "too many holders"),
        (Bug::ShortWait, true, "a call gives up early"),
        (Bug::NeverFree, true, "calls give up beside a free permit"),
        (Bug::KeepsSecond, false, "a permit stays held by nobody"),
        (Bug::NeverQueues, false, "waiters are overtaken"),
        (Bug::ForgetsArrival, false, "queues are out of order"),
        (Bug::NoBudget, true, "calls exceed the budget"),
        (Bug::NoBudget, true, "too many requests"),
    ] {
        // Stop at the first run that breaks the rule. The metrics only grow, so the remaining runs
        // would not change the verdict.
        let mut figures = Metrics { is_http, ..Metrics::default() };
        let is_found = scenarios(is_http).any(|(scenario, seed)| {
            figures.add(Scenario { bug: Some(bug), ..scenario }, seed);
            figures.broken_rules().contains(&rule)
        });
        println!("{bug:?}: {figures:?}");
        assert!(is_found, "{bug:?} is not found");
    }
}

/// In an outage, the surviving node has the keys of former holders and of other calls' attempts.
#[test]
fn an_outage_is_not_called_a_full_semaphore() {
    // A call polls at least every 5 s, so it has met the outage if its wait ends that much later.
    let is_misled = |call: &Call| call.is_contended && call.began + WAIT > OUTAGE_AT + 5_000 * MS;
    let misled = |scenario: Scenario, seed| {
        let (calls, _) = scenario.run(seed);
        let max_requests = calls.iter().map(|call| call.requests).max();
        let misled = calls.into_iter().filter(is_misled).count();
        println!("{scenario:?}: {misled} misled, at most {max_requests:?} requests");
        assert!(!scenario.is_http || max_requests <= Some(MAX_REQUESTS), "{scenario:?}");
        misled
    };

    for hangs in [false, true] {
        let runs = || with_fault(Fault::Outage { hangs });
        assert_eq!(runs().map(|(scenario, seed)| misled(scenario, seed)).sum::<usize>(), 0);

        let bug = Some(Bug::OneReplyIsEnough);
        // The bug misleads few calls, so search more seeds.
        let mut search = seeds(50).flat_map(|seed| runs().map(move |(it, _)| (it, seed)));
        assert!(search.any(|(it, seed)| Scenario { bug, ..it }.run(seed).0.iter().any(is_misled)));
    }
}

#[test]
fn a_full_semaphore_is_not_called_an_outage_once_that_is_over() {
    for (scenario, seed) in with_fault(Fault::FullAfterOutage) {
        let (calls, _) = scenario.run(seed);
        let max_requests = calls.iter().map(|call| call.requests).max();
        println!("{scenario:?}: at most {max_requests:?} requests");
        assert!(calls.iter().all(|call| call.is_contended), "{scenario:?}, seed {seed}");
        assert!(!scenario.is_http || max_requests <= Some(MAX_REQUESTS), "{scenario:?}");
    }
}

/// Returns small semaphores with this fault, on each transport and at each latency.
fn with_fault(fault: Fault) -> impl Iterator<Item = (Scenario, u64)> {
    let is_small = |(it, _): &(Scenario, u64)| it.permits <= 8 && it.load_percent == 95;
    let calm = [false, true].into_iter().flat_map(scenarios).filter(|(it, _)| it.fault.is_none());
    calm.filter(is_small).map(move |(it, seed)| (Scenario { fault: Some(fault), ..it }, seed))
}

/// Returns each combination of size, load, latency and fault once, with a seed.
fn scenarios(is_http: bool) -> impl Iterator<Item = (Scenario, u64)> {
    let faults = [None, Some(Fault::LongJobs), Some(Fault::Hang), Some(Fault::Deaths)];
    seeds(96).enumerate().map(move |(index, seed)| {
        let scenario = Scenario {
            round_trip_ms: [0, 30, 80][index % 3],
            fault: faults[index / 3 % 4],
            permits: [1, 2, 8, 100][index / 12 % 4],
            load_percent: [95, 40][index / 48],
            is_http,
            bug: None,
        };
        (scenario, seed)
    })
}

fn measure(is_http: bool) -> Metrics {
    let mut figures = Metrics { is_http, ..Metrics::default() };
    for (scenario, seed) in scenarios(is_http) {
        figures.add(scenario, seed);
    }
    println!("{figures:?}");
    figures
}

/// The number of calls in all runs, and the number that have gone wrong in each way.
#[derive(Debug, Default)]
struct Metrics {
    is_http: bool,
    calls: usize,
    beyond_the_permits: usize,
    gave_up_early: usize,
    gave_up_beside_a_free_permit: usize,
    overtaken: usize,
    jumped_a_queue: usize,
    permits_left_over: usize,
    beyond_the_budget: usize,
    max_requests: u64,
}

impl Metrics {
    fn add(&mut self, scenario: Scenario, seed: u64) {
        let (calls, left_over) = scenario.run(seed);
        let max_free = if self.is_http { 2_000 * MS } else { 1_000 * MS };
        self.calls += calls.len();
        self.permits_left_over += left_over;

        for call in &calls {
            self.max_requests = self.max_requests.max(call.requests);
            self.beyond_the_budget += usize::from(call.requests > BUDGET);
            self.overtaken += usize::from(is_overtaken(call, &calls));
            self.jumped_a_queue += usize::from(call.has_jumped_its_queue);
            if let Some(at) = call.granted {
                self.beyond_the_permits += usize::from(holders(&calls, at) > scenario.permits);
            }
            if let Some((at, free_for)) = call.failed {
                self.gave_up_early += usize::from(at < call.began + WAIT);
                self.gave_up_beside_a_free_permit += usize::from(free_for >= max_free);
            }
        }
        print_waits(scenario, &calls);
    }

    /// Returns the violated rules.
    ///
    /// Four rules tolerate rare violations. Over HTTP, a call can lose the race in its last attempt
    /// while another permit is free, or split the vote in each attempt. On sockets, a waiter can be
    /// queued behind two long jobs, or miss its turn in a split vote.
    fn broken_rules(&self) -> Vec<&'static str> {
        let max_beside_a_free_permit = if self.is_http { RARE } else { 0 };
        let rules = [
            ("too many holders", self.beyond_the_permits > 0),
            ("a call gives up early", self.gave_up_early > 0),
            (
                "calls give up beside a free permit",
                self.gave_up_beside_a_free_permit > max_beside_a_free_permit,
            ),
            ("a permit stays held by nobody", self.permits_left_over > 0),
            ("waiters are overtaken", !self.is_http && self.overtaken > RARE),
            ("queues are out of order", self.jumped_a_queue > RARE),
            ("calls exceed the budget", self.is_http && self.beyond_the_budget > RARE / 10),
            ("too many requests", self.is_http && self.max_requests > MAX_REQUESTS),
        ];
        rules.into_iter().filter_map(|(rule, is_broken)| is_broken.then_some(rule)).collect()
    }
}

fn holders(calls: &[Call], at: u64) -> usize {
    let holds = |call: &&Call| call.granted.is_some_and(|from| (from..call.released).contains(&at));
    calls.iter().filter(holds).count()
}

fn is_overtaken(waiter: &Call, calls: &[Call]) -> bool {
    // Count a failed waiter as queued only until 500 ms before its timeout, because it leaves its
    // queues a few round trips early.
    let leaves_at = waiter.failed.map(|_| waiter.began + WAIT - 500 * MS);
    let Some(end) = waiter.granted.or(leaves_at) else { return false };

    let mut later = calls.iter().filter(|call| call.began > waiter.began + OVERTAKEN_AFTER);
    later.any(|call| call.granted.is_some_and(|at| at < end))
}

fn print_waits(scenario: Scenario, calls: &[Call]) {
    let wait_ms = |call: &Call| Some((call.granted? - call.began) / MS);
    let mut waits: Vec<_> = calls.iter().filter_map(wait_ms).collect();
    waits.sort_unstable();

    let [median, p99] = [50, 99].map(|percent| waits[waits.len() * percent / 100]);
    let failed = calls.iter().filter(|call| call.failed.is_some()).count();
    println!("{scenario:?}: waits of {median} and {p99} ms, {failed} failed");
}
