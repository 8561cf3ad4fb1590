//! Tests R21, the handling of transient failures (*blips*). Each run has one call that does not
//! wait for the lock, and a blip hits either its acquire or its release.

mod world;

use redlatch_core::{Cause, Event, Released};
use redlatch_simulator::internal::Dice;
use world::{Blip, Moment, OVERTIME, Outcome, Scenario};

use crate::kernel::MS;
use crate::restarts::plan::Bug;
use crate::seed::seeds;

const RUNS: u64 = 4_000;

#[test]
fn the_rules_hold_for_each_blip_and_moment() {
    for seed in seeds(RUNS) {
        let scenario = draw(seed);
        let outcome = scenario.run(seed);
        assert_eq!(broken_rules(&scenario, &outcome), [""; 0], "{seed}: {scenario:?} {outcome:?}");
    }
}

#[test]
fn each_planted_bug_breaks_its_rule() {
    for (bug, rule) in [
        (Bug::NeverUnavailable, "a short blip fails the release"),
        (Bug::NeverUnavailable, "the lock stays after an outage"),
        (Bug::NeverCold, "a short blip fails the release"),
        (Bug::NeverCold, "a free lock is refused"),
        (Bug::AlwaysRan, "a loss is missed"),
        (Bug::NeverRan, "a loss is made up"),
        (Bug::AssumesReleases, "its own key counts as busy"),
        (Bug::IgnoresCancel, "a cancelled call goes on"),
    ] {
        let is_found = seeds(RUNS).any(|seed| {
            let scenario = Scenario { bug: Some(bug), ..draw(seed) };
            broken_rules(&scenario, &scenario.run(seed)).contains(&rule)
        });
        assert!(is_found, "{bug:?} does not break: {rule}");
    }
}

fn draw(seed: u64) -> Scenario {
    let mut dice = Dice::new(seed);
    let mut pick = |count: u64| (dice.next() % count) as usize;
    let node_timeout = [50, 500, 5_000][pick(3)] * MS;
    let max_length = [node_timeout, node_timeout + OVERTIME, 40_000 * MS][pick(3)];

    Scenario {
        nodes: [1, 3, 5][pick(3)],
        is_one_down: pick(2) == 0,
        blip: [Blip::None, Blip::Refusal, Blip::Reset, Blip::Handshake, Blip::Dead][pick(5)],
        moment: [Moment::Acquire, Moment::Release][pick(2)],
        loses_keys: pick(3) == 0,
        cancels: pick(4) == 0,
        node_timeout,
        round_trip: node_timeout / [20, 100][pick(2)],
        length: dice.between(MS, max_length - 1),
        bug: None,
    }
}

fn broken_rules(scenario: &Scenario, outcome: &Outcome) -> Vec<&'static str> {
    let is_late = outcome.waited > 2 * scenario.node_timeout + OVERTIME;
    let is_slowed = scenario.blip == Blip::None && outcome.waited > 2 * scenario.round_trip;

    let mut rules = match scenario.moment {
        Moment::Acquire => acquire_rules(scenario, outcome),
        Moment::Release => release_rules(scenario, outcome),
    };
    rules.push(("a call takes too long", is_late || is_slowed));
    rules.into_iter().filter_map(|(rule, is_broken)| is_broken.then_some(rule)).collect()
}

fn acquire_rules(scenario: &Scenario, outcome: &Outcome) -> Vec<(&'static str, bool)> {
    let cause =
        if let Some(Event::Failed { cause, .. }) = outcome.end { Some(cause) } else { None };
    let is_due = scenario.blip == Blip::None || scenario.connects_in_time();
    let is_cancelled = cause == Some(Cause::Cancelled);
    let max_attempts = if scenario.is_cold() { 2 } else { 1 };

    vec![
        ("a free lock is refused", is_due && cause.is_some() && !is_cancelled),
        ("its own key counts as busy", matches!(cause, Some(Cause::Contended { .. }))),
        ("a cancelled call goes on", scenario.cancels && outcome.waited > scenario.cancel_after()),
        ("too many attempts", outcome.attempts > max_attempts),
        ("the validity does not count from the last acquire", outcome.has_wrong_validity),
    ]
}

fn release_rules(scenario: &Scenario, outcome: &Outcome) -> Vec<(&'static str, bool)> {
    let Scenario { blip, length, node_timeout, loses_keys, .. } = *scenario;
    let is_short = length < node_timeout || scenario.connects_in_time();
    let is_confirmed = outcome.end == Some(Event::Released(Released::Confirmed));
    let may_have_run = matches!(blip, Blip::Reset | Blip::Dead);

    // Compute the maximum number of releases. `reminders` counts the quick retries during the blip.
    // In addition, the regular retries with exponential backoff send up to 12 releases within the
    // ttl.
    let reminders = length.min(node_timeout + OVERTIME) / (50 * MS) + length / (1_000 * MS);
    let max_releases = if blip == Blip::None { 1 } else { reminders + 15 };

    vec![
        ("a short blip fails the release", is_short && !is_confirmed),
        ("a confirmed release leaves the lock", is_confirmed && outcome.blocked > outcome.waited),
        ("the lock stays after an outage", outcome.blocked > length + 2_000 * MS),
        ("a loss is missed", loses_keys && is_short && !may_have_run && !outcome.is_lost),
        ("a loss is made up", !loses_keys && outcome.is_lost),
        ("too many releases", outcome.releases > max_releases),
    ]
}
