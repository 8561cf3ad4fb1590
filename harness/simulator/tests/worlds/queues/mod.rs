//! Tests that all waiters share one queue (R18, R19), in virtual time: the shipped `Session` on
//! model nodes.
//!
//! Not modelled: extensions, the restart guard, connection setup, and a node's processing time.

mod fairness;
mod world;

use redlatch_core::internal::names::MAX_STEPS;
use world::Kind::{Http, Listener, Placed, Poller, Unreachable};
use world::{Bug, Call, Fault, Group, Kind, Scenario};

use crate::kernel::MS;
use crate::seed::{first_seed, seeds};

const SEEDS: u64 = 20;
/// The number of seeds for tests that assert a failure rate. In a rare run, most waiters fail
/// together, and one such outlier must not push the rate above 3%.
const SEEDS_FOR_RATES: u64 = 100;
const ALL_KINDS: [Kind; 5] = [Http, Poller, Listener, Unreachable, Placed];

/// Returns clients that arrive concurrently, wait for up to 10 s, and work for 20 ms.
const fn writers(clients: u64, kind: Kind) -> Group {
    Group {
        kind,
        clients,
        is_reader: false,
        is_fenced: true,
        start_ms: 100,
        step_ms: 0,
        wait_ms: 10_000,
        cancel_ms: None,
        delay_ms: None,
        hold_ms: 20,
        dies: false,
    }
}

const fn readers(clients: u64, kind: Kind) -> Group {
    Group { is_reader: true, ..writers(clients, kind) }
}

/// Returns a writer that holds the lock before the other clients arrive.
const fn holder(hold_ms: u64) -> Group {
    Group { start_ms: 0, hold_ms, ..writers(1, Listener) }
}

const fn far(groups: &[Group]) -> Scenario<'_> {
    Scenario { groups, nodes: 3, round_trip_us: 30_000, busy_ms: 0, fault: None, bug: None }
}

#[test]
fn a_free_lock_costs_two_commands_for_each_node() {
    for (kind, nodes) in ALL_KINDS.into_iter().flat_map(|kind| [1, 3, 5].map(|it| (kind, it))) {
        for group in [writers(1, kind), readers(1, kind)] {
            let calls = Scenario { nodes, ..far(&[group]) }.run(first_seed()).calls;
            assert_eq!(calls[0].requests, 2 * nodes as u64, "{kind:?}");
        }
    }
}

#[test]
fn fifty_waiters_that_come_at_once_are_served_quickly() {
    for (kind, nodes, round_trip_us, max_hand_over_ms) in [
        (Http, 3, 30_000, 85.0),
        (Http, 1, 30_000, 85.0),
        (Poller, 5, 30_000, 90.0),
        (Http, 3, 200, 15.0),
        (Poller, 3, 30_000, 85.0),
        (Poller, 3, 200, 5.0),
        (Unreachable, 3, 30_000, 85.0),
        (Listener, 3, 30_000, 65.0),
        (Placed, 3, 30_000, 65.0),
    ] {
        let groups = [writers(50, kind)];
        let name = format!("50 {kind:?}, {nodes} nodes, {round_trip_us} µs");
        let figures = measure(&name, Scenario { nodes, round_trip_us, ..far(&groups) });
        assert!(figures.is_flawless() && figures.hand_over_ms <= max_hand_over_ms);
        assert!(figures.usual_requests <= 25);
    }
}

#[test]
fn forty_requests_nearly_always_serve_a_short_queue_on_five_nodes() {
    let groups = [writers(5, Http)];
    let with =
        |bug| measure_rates("5 nodes, 5 pollers", Scenario { nodes: 5, bug, ..far(&groups) });
    assert!(with(None).fails_rarely());
    assert!(!with(Some(Bug::HalfBudget)).fails_rarely());
}

/// A call can exceed its request budget for two reasons: to release a key that was set late, and to
/// retry a seal, the command that stores the chosen fence on the nodes that returned a lower one.
#[test]
fn a_long_queue_on_five_nodes_rarely_takes_more_than_forty_requests() {
    let is_rare = |hold_ms, bug| {
        let groups = [Group { hold_ms, ..writers(50, Http) }];
        let figures = measure("5 nodes, 50 pollers", Scenario { nodes: 5, bug, ..far(&groups) });
        figures.beyond_forty_requests <= figures.calls_over_http / 200
    };
    assert!(is_rare(20, None));
    // With longer holds, most waiters use up their budget.
    assert!(is_rare(2_000, None) && !is_rare(2_000, Some(Bug::DoubleBudget)));
}

#[test]
fn pollers_get_as_many_turns_as_listeners() {
    for (poller, listener, hold_ms, round_trip_us) in [
        (Http, Listener, 20, 30_000),
        (Http, Listener, 300, 30_000),
        (Http, Placed, 20, 30_000),
        (Unreachable, Listener, 20, 30_000),
        (Poller, Listener, 300, 30_000),
        (Poller, Listener, 20, 200),
    ] {
        let groups = [poller, listener].map(|kind| Group { hold_ms, ..writers(3, kind) });
        let name = format!("{poller:?} and {listener:?}, {hold_ms} ms, {round_trip_us} µs");
        let figures = measure(&name, Scenario { busy_ms: 10_000, round_trip_us, ..far(&groups) });
        let share = figures.grants[0] as f64 / figures.grants[1] as f64;
        println!("  a poller has {share:.2} of a listener's turns");
        assert!(figures.is_flawless() && share >= 0.8);
    }
}

#[test]
fn a_poller_gets_the_lock_soon_after_a_long_hold_or_waits_to_the_end() {
    for (kind, hold_ms, wait_ms, max_ms) in [
        (Http, 2_000, 10_000, 1_100),
        (Http, 5_000, 10_000, 1_100),
        (Http, 9_000, 10_000, 1_100),
        (Http, 50_000, 60_000, 3_000),
        (Poller, 9_000, 10_000, 500),
        (Poller, 50_000, 60_000, 500),
    ] {
        let waiter = Group { wait_ms, ..writers(1, kind) };
        let figures = measure(&format!("{kind:?}, {hold_ms} ms"), far(&[holder(hold_ms), waiter]));
        assert!(figures.is_flawless() && figures.max_hand_over_ms <= max_ms);
        let figures = measure("  in vain", far(&[holder(wait_ms + 1_000), waiter]));
        assert!(figures.grants[1] == 0 && figures.early + figures.leftovers == 0);
    }
}

#[test]
fn a_dead_poller_blocks_writers_for_a_second_and_readers_for_six() {
    let dead = Group { dies: true, ..writers(1, Http) };
    // Give a listener more time. It learns that the dead poller's reservation has expired only from
    // its own next attempt, up to a second later.
    for (kind, max_ms) in [(Http, 1_000), (Poller, 1_000), (Listener, 1_100)] {
        let groups = [holder(1_000), dead, Group { start_ms: 300, ..writers(1, kind) }];
        let figures = measure(&format!("{kind:?} behind a dead poller"), far(&groups));
        assert!(figures.failed == 0 && figures.max_hand_over_ms <= max_ms);
        let canary =
            measure("  canary", Scenario { bug: Some(Bug::PlacesNeverLapse), ..far(&groups) });
        assert!(canary.failed > 0);

        // The poller dies at 150 ms. Its queue entry lasts for at most 6 s, so it has expired by
        // 6.2 s. A reader that arrives then must get the lock with its only attempt.
        let reading = Group { is_reader: true, ..holder(9_000) };
        let once = Group { start_ms: 6_200, wait_ms: 0, ..readers(1, kind) };
        assert!(measure("  a reader after 6 s", far(&[reading, dead, once])).failed == 0);
        let waiting = Group { start_ms: 300, ..readers(1, kind) };
        let figures = measure("  a reader that waits", far(&[reading, dead, waiting]));
        assert!(figures.failed == 0 && figures.max_wait_ms <= 7_000);
    }
    let living = Group { step_ms: 5, ..writers(40, Http) };
    let groups = [holder(400), living, Group { clients: 5, step_ms: 40, ..dead }];
    assert!(measure("40 pollers and 5 dead ones", far(&groups)).failed == 0);
}

#[test]
fn waiters_of_all_kinds_are_served_in_spite_of_faults() {
    use Fault::{Down, Hang, OtherList, Reorder, Restart, Skew};
    let mixed = ALL_KINDS.map(|kind| Group { step_ms: 50, ..writers(4, kind) });
    let mixed = [&[holder(1_000), readers(2, Http), readers(2, Listener)][..], &mixed].concat();
    // Leave out the HTTP clients on five nodes. With that many nodes, their budget of 40 requests
    // allows only ten peeks at the queue, which is too few to outlast faults.
    let unlimited: Vec<_> = mixed.iter().copied().filter(|group| group.kind != Http).collect();
    let pollers = [holder(1_000), writers(20, Http)];
    let one = [holder(5_000), writers(1, Http)];
    let mut beyond_forty_requests = 0;
    for fault in [Down, Hang, Restart, Skew, Reorder, OtherList] {
        for (name, groups, nodes) in [
            ("mixed", &mixed[..], 3),
            ("mixed", &unlimited, 5),
            ("pollers", &pollers, 3),
            ("one", &one, 3),
        ] {
            let scenario = Scenario { nodes, fault: Some(fault), ..far(groups) };
            let figures = measure_rates(&format!("{fault:?}, {name}, {nodes} nodes"), scenario);
            assert!(figures.overlaps == 0 && figures.fails_rarely());
            assert!(figures.leftovers == 0 || fault == Hang);
            beyond_forty_requests += figures.beyond_forty_requests;
        }
    }
    let canary = Scenario { fault: Some(Hang), bug: Some(Bug::HalfBudget), ..far(&pollers) };
    assert!(!measure_rates("  canary", canary).fails_rarely());

    // Allow 30 calls to exceed 40 requests, which is 1 in 500 of the calls over HTTP.
    let rarely = 30;
    assert!(beyond_forty_requests <= rarely);
    let canary = Scenario { fault: Some(Down), bug: Some(Bug::DoubleBudget), ..far(&one) };
    assert!(measure_rates("  canary", canary).beyond_forty_requests > rarely);
}

/// R6: a waiter joins a queue with one release command, and leaves it with another. No queue entry
/// may remain, even if the second command overtakes the first.
#[test]
fn a_waiter_that_gives_up_while_it_joins_leaves_no_place_behind() {
    for waiter in ALL_KINDS.into_iter().flat_map(|kind| [writers(1, kind), readers(1, kind)]) {
        for ms in (30..150).step_by(5) {
            for (wait_ms, cancel_ms) in [(ms, None), (10_000, Some(ms))] {
                let groups = [holder(1_000), Group { start_ms: 500, wait_ms, cancel_ms, ..waiter }];
                let scenario = Scenario { fault: Some(Fault::Reorder), ..far(&groups) };
                let seed = seeds(SEEDS).find(|seed| scenario.run(*seed).leftovers > 0);
                assert_eq!(seed, None, "{:?}, wait {wait_ms}, cancel {cancel_ms:?}", waiter.kind);
            }
        }
    }
}

#[test]
fn waiters_retry_without_peeks_where_nodes_do_not_queue_them() {
    for kind in [Http, Poller, Listener] {
        let groups = [holder(2_000), writers(2, kind)];
        let scenario = Scenario { fault: Some(Fault::NoQueues), ..far(&groups) };
        let figures = measure(&format!("no queues, {kind:?}"), scenario);
        assert!(figures.is_flawless() && figures.peeks == 0);
    }
}

#[test]
fn a_writer_keeps_its_place_and_later_readers_out_however_long_its_delay_is() {
    for (kind, is_reader) in ALL_KINDS[..4].iter().flat_map(|it| [(*it, false), (*it, true)]) {
        let groups = [
            Group { is_reader, ..holder(20_000) },
            Group { wait_ms: 60_000, delay_ms: Some(10_000), ..writers(1, kind) },
            Group { start_ms: 500, step_ms: 1_900, wait_ms: 60_000, ..readers(10, Listener) },
        ];
        let figures = measure(&format!("{kind:?} with long delays, {is_reader}"), far(&groups));
        assert!(figures.failed + figures.overlaps + figures.leftovers == 0);
        // Let HTTP pollers be overtaken occasionally. They poll rarely to save requests, and so can
        // be more than 500 ms late for their turn.
        let rarely = SEEDS / 5;
        assert!(figures.runs_with_passes <= if kind == Http { rarely } else { 0 });
        if kind == Listener && is_reader {
            let canary = Scenario { bug: Some(Bug::NoRenewal), ..far(&groups) };
            assert!(measure("  canary", canary).runs_with_passes > rarely);
        }
    }
}

#[test]
fn a_reader_comes_in_unless_a_live_writer_is_ahead() {
    let reading = Group { is_reader: true, ..holder(5_000) };
    for kind in [Http, Poller, Listener] {
        let reader = Group { start_ms: 1_300, wait_ms: 0, ..readers(1, kind) };
        let [once, impatient, patient] =
            [0, 1_000, 10_000].map(|wait_ms| Group { wait_ms, ..writers(1, kind) });
        for (name, groups, is_admitted) in [
            (
                "a writer tried once",
                &[reader, reading, Group { start_ms: 1_200, ..once }][..],
                true,
            ),
            ("a writer gave up", &[reader, reading, impatient], true),
            ("a writer waits", &[reader, reading, patient], false),
            ("one of two gave up", &[reader, reading, patient, impatient, once], false),
        ] {
            let figures = measure(&format!("{kind:?}: {name}"), far(groups));
            assert!(figures.grants[0] == if is_admitted { SEEDS } else { 0 });
            assert!(figures.overlaps + figures.passes + figures.leftovers == 0);
        }
        let groups = [writers(2, kind), readers(4, kind), writers(1, Listener), readers(1, Http)];
        let scenario = Scenario { busy_ms: 5_000, ..far(&groups) };
        assert!(measure(&format!("{kind:?}: readers and writers"), scenario).is_flawless());
    }
}

/// A script scans only `MAX_STEPS` waiters, so it cannot see whether a writer is behind them. Even
/// if more than `MAX_STEPS` readers are queued, they must get the lock once the last writer has
/// left, and must not starve a waiting writer.
#[test]
fn more_readers_than_a_script_sees_follow_the_last_writer_and_starve_no_other() {
    // Returns when the last client of the first group gets the lock for the first time.
    let last_grant_ms = |groups: &[Group], busy_ms, seed| {
        let outcome = Scenario { busy_ms, ..far(groups) }.run_with_capacity::<256, 128>(seed);
        assert_eq!(outcome.overlaps, 0, "seed {seed}");
        let calls = outcome.calls.iter().filter(|call| call.group == 0);
        let grants = calls.take(groups[0].clients as usize).map(|call| call.granted);
        grants.map(|at| at.map_or(u64::MAX, |at| at / MS)).max().expect("a client")
    };
    let many = Group { start_ms: 500, hold_ms: 300, ..readers(MAX_STEPS + 15, Listener) };
    let reading = Group { is_reader: true, ..holder(9_000) };

    for seed in seeds(3) {
        let [leaves, stays] = [1_000, 10_000].map(|wait_ms| {
            last_grant_ms(&[many, reading, Group { wait_ms, ..writers(1, Listener) }], 0, seed)
        });

        // The readers overlap each other for 8 s, so the lock never becomes free unless later
        // readers are kept out.
        let second = Group { start_ms: 800, ..writers(1, Listener) };
        let later = Group { start_ms: 900, step_ms: 40, ..Group { clients: 8, ..many } };
        let writer = last_grant_ms(&[second, holder(1_000), many, later], 8_000, seed);

        println!("readers: {leaves} ms, or {stays} ms if the writer stays; writer: {writer} ms");
        assert!(leaves <= 3_000 && stays >= 9_000 && writer <= 5_000, "seed {seed}");
    }
}

#[test]
fn the_invariants_catch_planted_bugs() {
    let waiters = |kind, start_ms| Group { start_ms, step_ms: 1_000, ..writers(8, kind) };
    let groups = [holder(8_000), waiters(Poller, 100), waiters(Listener, 600)];
    let with = |bug, groups| measure(&format!("bug {bug:?}"), Scenario { bug, ..far(groups) });
    assert!(with(None, &groups).is_flawless());
    for bug in [Bug::ListenersFirst, Bug::OrderByArrival] {
        assert!(with(Some(bug), &groups).passes > 0);
    }
    assert!(with(Some(Bug::AlwaysFree), &groups).overlaps > 0);
    let in_vain = [holder(2_000), Group { wait_ms: 1_000, ..writers(1, Listener) }];
    assert!(with(Some(Bug::NeverLeaves), &in_vain).leftovers > 0);
}

/// Totals and extremes over all seeds. Clients that crash are not counted.
#[derive(Debug, Default)]
struct Metrics {
    /// The number of grants to each group.
    grants: Vec<u64>,
    failed: u64,
    calls_over_http: u64,
    failed_over_http: u64,
    beyond_forty_requests: u64,
    /// Acquires that failed more than 200 ms before the end of their wait.
    early: u64,
    overlaps: u64,
    passes: u64,
    runs_with_passes: u64,
    leftovers: u64,
    peeks: u64,
    hand_over_ms: f64,
    max_hand_over_ms: u64,
    max_wait_ms: u64,
    /// The 90th percentile of the requests per call over HTTP.
    usual_requests: u64,
    max_requests: u64,
}

impl Metrics {
    fn is_flawless(&self) -> bool {
        self.failed + self.overlaps + self.passes + self.leftovers == 0
    }

    /// Returns `true` if only calls over HTTP have failed, and at most 3 % of those. Such a call
    /// can use up its request budget on lost races, and on attempts that R20 vetoes.
    fn fails_rarely(&self) -> bool {
        self.failed == self.failed_over_http && self.failed <= 3 * self.calls_over_http / 100
    }
}

fn measure(name: &str, scenario: Scenario<'_>) -> Metrics {
    measure_seeds(SEEDS, name, scenario)
}

fn measure_rates(name: &str, scenario: Scenario<'_>) -> Metrics {
    measure_seeds(SEEDS_FOR_RATES, name, scenario)
}

/// Runs `count` seeds, and checks the costs that no scenario may exceed.
fn measure_seeds(count: u64, name: &str, scenario: Scenario<'_>) -> Metrics {
    let mut figures = Metrics { grants: vec![0; scenario.groups.len()], ..Metrics::default() };
    let (mut hand_overs, mut requests) = (Vec::new(), Vec::new());
    for seed in seeds(count) {
        let outcome = scenario.run(seed);
        for call in outcome.calls.iter().filter(|call| !scenario.groups[call.group].dies) {
            let Call { group: number, began, granted, ended, peeks, .. } = *call;
            let group = scenario.groups[number];
            let waited_ms = (granted.or(ended).expect("it has ended") - began) / MS;
            assert!(
                is_affordable(&scenario, call, waited_ms),
                "{name}, seed {seed}: {:?} made {} requests",
                group.kind,
                call.requests
            );
            figures.grants[number] += u64::from(granted.is_some());
            figures.failed += u64::from(granted.is_none());
            figures.early += u64::from(granted.is_none() && waited_ms + 200 < group.wait_ms);
            figures.peeks += peeks;
            figures.max_wait_ms = figures.max_wait_ms.max(waited_ms);
            figures.max_requests = figures.max_requests.max(call.requests);
            if group.kind == Http {
                requests.push(call.requests);
                figures.calls_over_http += 1;
                figures.failed_over_http += u64::from(granted.is_none());
                figures.beyond_forty_requests += u64::from(call.requests > 40);
            }
        }
        figures.overlaps += outcome.overlaps;
        figures.passes += outcome.passes;
        figures.runs_with_passes += u64::from(outcome.passes > 0);
        figures.leftovers += outcome.leftovers;
        hand_overs.extend(outcome.hand_overs);
    }
    requests.sort_unstable();
    figures.usual_requests = requests.get(requests.len() * 9 / 10).copied().unwrap_or(0);
    let mean = hand_overs.iter().sum::<u64>() / hand_overs.len().max(1) as u64;
    figures.hand_over_ms = (mean / 100_000) as f64 / 10.0;
    figures.max_hand_over_ms = hand_overs.iter().max().map_or(0, |max| max / MS);
    println!("{name}: {figures:?}");
    figures
}

fn is_affordable(scenario: &Scenario<'_>, call: &Call, waited_ms: u64) -> bool {
    let (group, nodes) = (scenario.groups[call.group], scenario.nodes as u64);
    // Even a waiter without a request budget must not spin. Allow 20 requests per node, and one
    // more for every 30 ms of waiting.
    let is_calm = call.requests <= nodes * (20 + waited_ms / 30);
    match group.kind {
        Http if scenario.bug == Some(Bug::DoubleBudget) => true,
        Http if group.wait_ms > 10_000 => call.requests <= 25 * nodes,
        // Allow one extra request per node. The tests with five nodes and with faults check that
        // calls rarely need it.
        Http if nodes == 5 || scenario.fault.is_some() => call.requests <= 40 + nodes,
        Http => call.requests <= 40,
        Poller | Unreachable | Listener | Placed => is_calm,
    }
}
