//! Tests clients with different lists of nodes (R20), in virtual time: the shipped `Session` and
//! `NodeList` on model nodes.
//!
//! Two lists are *wrong* if they allow disjoint majorities, and therefore two holders. Under R20,
//! an attempt fails despite its majority (a *veto*) if a node reports a holder whose list may be
//! wrong. R20 must catch wrong lists, without penalizing applications whose lists are correct.
//!
//! Not modelled: fences, readers, extensions, clock drift, the restart guard and connection setup.

mod world;

use world::{Bug, Fault, Group, Kind, Metrics, Scenario};

use crate::seed::seeds;

const fn near(nodes: &'static str) -> Group {
    Group { nodes, domain: "", round_trips_ms: [1; 4], kind: Kind::Service }
}

const fn far(nodes: &'static str, domain: &'static str, [a, b, c]: [u64; 3]) -> Group {
    Group { domain, round_trips_ms: [a, b, c, 1], ..near(nodes) }
}

/// Only C is in both lists, so the lists allow disjoint majorities.
const WRONG: Scenario = Scenario {
    groups: &[near("ABC"), near("CDE")],
    clients: 3,
    kind: None,
    seconds: 60,
    ttl_ms: 30_000,
    wait_ms: 10_000,
    hold_ms: 200,
    pause_ms: 200,
    is_cron: false,
    faults: &[],
    faults_every_ms: 100_000,
};
/// Every five seconds, each host starts a process that tries once.
const CRON: Scenario = Scenario {
    kind: Some(Kind::Process),
    seconds: 300,
    wait_ms: 0,
    hold_ms: 1_000,
    pause_ms: 5_000,
    is_cron: true,
    ..WRONG
};
/// Two regions use different host names for the same servers.
const REGIONS: Scenario = Scenario {
    groups: &[far("ABC", ".east", [1, 1, 80]), far("ABC", ".west", [80, 80, 1])],
    seconds: 300,
    pause_ms: 3_000,
    faults: &[Fault::StaleKey],
    ..WRONG
};
/// All clients list the same nodes. Two holders are still possible, because nodes lose data and
/// there is no restart guard. R16 covers that case.
const ONE_LIST: Scenario = Scenario {
    groups: &[
        near("ABC"),
        far("CAB", "", [80, 1, 1]),
        Group { kind: Kind::Process, ..far("BCA", "", [1, 1, 80]) },
        Group { kind: Kind::Request, ..far("ABC", "", [30, 30, 150]) },
    ],
    clients: 1,
    seconds: 4,
    ttl_ms: 2_000,
    wait_ms: 1_000,
    hold_ms: 50,
    pause_ms: 500,
    faults: &[Fault::Restart, Fault::Restore, Fault::Hang, Fault::StaleKey, Fault::Repeat],
    faults_every_ms: 500,
    ..WRONG
};

/// A named scenario, and the upper limit of its metric, in percent.
type Check = (&'static str, Scenario, f64);

/// Scenarios with wrong node lists. The metric is the share of contended acquires that end with two
/// holders.
const WRONG_LISTS: [Check; 4] = [
    ("busy services", WRONG, 1.0),
    ("other databases", Scenario { groups: &[near("ABC"), near("abC")], ..WRONG }, 1.0),
    ("cron", CRON, 5.0),
    ("the common node is far", Scenario { groups: FAR, hold_ms: 1_000, ..QUIET }, 30.0),
];
const FAR: &[Group] = &[far("ABC", "", [1, 1, 80]), far("CDE", "", [80, 1, 1])];
const QUIET: Scenario = Scenario { clients: 2, seconds: 300, pause_ms: 5_000, ..WRONG };

/// Scenarios that R20 must not penalize. The metric is the share of acquires that fail.
const INNOCENTS: [Check; 6] = [
    ("other names", REGIONS, 0.5),
    ("other names, processes", Scenario { kind: Some(Kind::Process), ..REGIONS }, 5.0),
    ("other names, requests", Scenario { kind: Some(Kind::Request), ..REGIONS }, 5.0),
    ("other names, cron", Scenario { groups: THREE_REGIONS, clients: 2, ..CRON }, 3.0),
    ("a node is added", Scenario { groups: &[near("ABC"), near("ABCD")], ..REGIONS }, 0.5),
    ("a node is removed", Scenario { groups: &[near("ABCD"), near("BCD")], ..REGIONS }, 0.5),
];
const THREE_REGIONS: &[Group] = &[
    far("ABC", ".east", [1, 80, 80]),
    far("ABC", ".north", [80, 1, 80]),
    far("ABC", ".west", [80, 80, 1]),
];
const SEEDS: u64 = 20;

#[test]
fn with_one_list_no_fault_makes_the_rule_refuse_a_lock() {
    let mut all = Metrics::default();
    for seed in seeds(10_000) {
        ONE_LIST.run(seed, None, &mut all);
        let Metrics { vetoes, warnings, refusals, lost, .. } = all;
        assert_eq!([vetoes, warnings, refusals, lost], [0; 4], "seed {seed}: {all:?}");
    }
    println!("one list, 10,000 seeds: {all:?}");
    assert!(all.grants > all.acquires / 2 && all.server_checks > 1_000, "{all:?}");

    // Compare the failure rate with and without R20, because faults and contention make some calls
    // time out anyway. R20 adds failures in only one way, the "first wait": before its first grant,
    // a new client waits for the remaining nodes, and holds its keys meanwhile. With this many
    // seeds, the differences between the rates vary by about 0.1 percentage points.
    let on = percent(all.failed, all.acquires);
    let [no_wait, off] = [Bug::NoFirstWait, Bug::RuleOff].map(|bug| {
        let mut figures = Metrics::default();
        seeds(10_000).for_each(|seed| ONE_LIST.run(seed, Some(bug), &mut figures));
        percent(figures.failed, figures.acquires)
    });
    println!("one list: {on:.2} % fail; no first wait: {no_wait:.2} %; rule off: {off:.2} %");
    assert!(no_wait < off + 0.5 && on < off + 2.5);

    // Check that the test can fail: with wrong lists, the same scenario has vetoes and warnings.
    let wrong = measure(&Scenario { groups: WRONG.groups, ..ONE_LIST }, None);
    assert!(wrong.vetoes > 0 && wrong.warnings > 0, "{wrong:?}");
}

/// A server that is listed twice gets each acquire twice, and its second reply reveals the
/// duplicate. If that reply is late or lost, a new client can get a majority of distinct servers
/// before it notices the duplicate. So this test tolerates a few grants.
#[test]
fn a_server_that_is_listed_twice_is_nearly_always_noticed() {
    let faulty = Scenario { groups: const { &[near("AAB")] }, ..ONE_LIST };
    let calm = Scenario { faults: &[], ..faulty };
    let is_noticed = |scenario, bug| {
        let figures = measure(scenario, bug);
        println!("listed twice: {figures:?}");
        figures.refusals > 0 && figures.grants <= figures.acquires / 20
    };

    assert!(is_noticed(&calm, None) && is_noticed(&faulty, None));

    // Check that the test can fail. A client that lives for one call can detect the duplicate only
    // while it delays its first grant to wait for the remaining nodes.
    let groups = const { &[Group { kind: Kind::Process, ..near("AAB") }] };
    let processes = Scenario { groups, ..calm };
    assert!(is_noticed(&processes, None));
    assert!(!is_noticed(&processes, Some(Bug::NoFirstWait)));
}

#[test]
fn wrong_lists_rarely_have_two_holders() {
    assert_eq!(WRONG_LISTS.map(|check| is_caught(&check, None)), [true; _]);
}

#[test]
fn without_the_rule_wrong_lists_nearly_always_have_two_holders() {
    let figures = measure(&WRONG, Some(Bug::RuleOff));
    let share = percent(figures.two_holders, figures.contended);
    println!("busy services, rule off: two holders in {share:.2} % of {}", figures.contended);
    assert!(share > 90.0, "{figures:?}");
}

#[test]
fn other_names_and_the_steps_of_a_move_rarely_cost_a_lock_and_never_end_one() {
    assert_eq!(INNOCENTS.map(|check| is_spared(&check, None)), [true; _]);
}

#[test]
fn each_part_of_the_rule_is_needed() {
    let [services, databases, cron, far] = &WRONG_LISTS;
    let [names, _, _, names_cron, ..] = &INNOCENTS;
    let passed = [
        is_caught(services, Some(Bug::NoVeto)),
        is_caught(services, Some(Bug::DigestOfLabels)),
        is_caught(databases, Some(Bug::DigestWithoutDatabase)),
        is_caught(cron, Some(Bug::NoFirstWait)),
        is_caught(far, Some(Bug::SuspectsNotAwaited)),
        is_spared(names_cron, Some(Bug::VetoNotRepeated)),
        is_spared(names, Some(Bug::NeverHarmless)),
        is_spared(names, Some(Bug::EndsGrantedLock)),
    ];
    assert_eq!(passed, [false; _]);
}

#[test]
fn equal_seeds_give_equal_figures() {
    assert_eq!(measure(&ONE_LIST, None), measure(&ONE_LIST, None));
}

fn is_caught((name, scenario, max): &Check, bug: Option<Bug>) -> bool {
    let Metrics { two_holders, contended, lost, .. } = measure(scenario, bug);
    let share = percent(two_holders, contended);
    println!("{name}, bug {bug:?}: two holders in {share:.2} % of {contended}, {lost} lost");
    share < *max && lost == 0
}

fn is_spared((name, scenario, max): &Check, bug: Option<Bug>) -> bool {
    let Metrics { failed, acquires, lost, two_holders, vetoes, .. } = measure(scenario, bug);
    let share = percent(failed, acquires);
    println!("{name}, bug {bug:?}: {share:.2} % of {acquires} fail, {vetoes} vetoes, {lost} lost");
    assert_eq!(two_holders, 0, "{name}: all majorities meet");
    share < *max && lost == 0
}

fn measure(scenario: &Scenario, bug: Option<Bug>) -> Metrics {
    let mut figures = Metrics::default();
    seeds(SEEDS).for_each(|seed| scenario.run(seed, bug, &mut figures));
    figures
}

fn percent(part: u64, whole: u64) -> f64 {
    assert!(whole >= 1_000, "{whole} cases are too few for a share");
    100.0 * part as f64 / whole as f64
}
