//! Runs scenarios in the simulator, to test the judge of live runs. In the simulator it is known
//! which client is correct, and runs are cheap.

use std::time::Duration;

use redlatch_harness::check::Invariant;
use redlatch_harness::internal::{Breaks, SCENARIOS, Scale, Scenario, Sizes, simulate};
use redlatch_harness::live::adapter::Ability::{self, Cleanup, Extend, Fence, Guard, LostEvent};
use redlatch_harness::live::node::Pace;
use redlatch_harness::live::plan::Plan;
use redlatch_harness::live::run::Problem;
use redlatch_harness::plan::FaultKind;
use redlatch_harness::sim::check;
use redlatch_simulator::internal::Sessions;
use redlatch_simulator::internal::bugs::{LockBug, NodeBug, Planted};

use crate::seed::seeds;

const ALL: &[Ability] = &[Extend, Fence, LostEvent, Guard, Cleanup];
const SIZES: Sizes = Sizes { nodes: 5, clients: 3, pace: Pace::Quick };

fn plans(scenario: &str) -> impl Iterator<Item = Plan> {
    plans_to_search(scenario).take(3)
}

/// Returns many plans, because not every run shows a fault. A search stops at the first match, so
/// spare plans cost nothing.
fn plans_to_search(scenario: &str) -> impl Iterator<Item = Plan> {
    let scenario = Scenario::named(scenario).unwrap();
    seeds(50).map(move |seed| scenario.plan(seed, SIZES))
}

#[test]
fn neither_the_judge_nor_the_checker_accuses_a_lock_that_is_right() {
    let plans = SCENARIOS.iter().flat_map(|scenario| plans(scenario.name));
    for plan in plans.filter(|plan| !plan.has(FaultKind::ForgetScripts)) {
        let (system, name) = (Sessions::default(), format!("{} {}", plan.scenario, plan.seed));
        let run = simulate(&system, ALL, &plan, Scale::ONE).expect(&name);
        assert_eq!((run.case(String::new()).violation, run.unknown()), (None, None), "{name}");
        if let Err(failure) = check(&plan.simulated(&system, ALL).unwrap(), &system) {
            panic!("{name}: {failure}");
        }
    }
}

#[test]
fn faults_that_take_a_key_show_on_a_lock_without_guard_and_fences() {
    let scenarios = SCENARIOS.iter().filter(|scenario| scenario.breaks != Breaks::Nothing);
    // With this seed, client 0 acquires right after a release, so a node's disk may still have the
    // earlier key.
    let after_release =
        Scenario::named("restart-everysec").unwrap().plan(3_255_468_541_000_002, SIZES);
    // With this seed, all early holders release before a fast clock could expire their keys.
    let short_holds = Scenario::named("clock-fast").unwrap().plan(2_841_315_561_000_304, SIZES);
    for plan in scenarios.flat_map(|it| plans(it.name)).chain([after_release, short_holds]) {
        // With sockets, the lock would pause after a restart, which only an unguarded plan allows.
        let run = simulate(&Sessions::WITHOUT_SOCKETS, &[], &plan, Scale::ONE).unwrap();
        let is_shown = run.warnings().any(|it| it.problem == Problem::NoMajority);
        assert!(is_shown && run.violations().count() == 0, "{} {}", plan.scenario, plan.seed);

        let problems = run.case(String::new()).problems;
        let reported: usize = problems.iter().map(|problem| 1 + problem.repeats.len()).sum();
        assert_eq!(reported, run.warnings().count(), "the timeline has every finding");
    }
}

/// Runs 12 seeds, because the seed decides whether waiting clients subscribe to notifications or
/// poll. Half of the seeds have clients that poll, unless the plan has a long clock jump.
#[test]
fn a_jump_of_the_clocks_meets_its_holder_however_clients_wait() {
    for plan in plans_to_search("clock-jump").take(12) {
        let run = simulate(&Sessions::default(), ALL, &plan, Scale::ONE).unwrap();
        assert_eq!(run.unknown(), None, "{}", plan.seed);
    }
}

#[test]
fn a_paused_client_writes_late_unless_it_has_fences() {
    let is_late = |plan: Plan| {
        let [bare, fenced] =
            [&[], ALL].map(|it| simulate(&Sessions::default(), it, &plan, Scale::ONE).unwrap());
        bare.warnings().any(|finding| finding.problem == Problem::LateWrite)
            && fenced.counts.rejected_writes > 0
    };
    assert!(plans_to_search("client-paused").any(is_late));
}

#[test]
fn stretched_times_change_no_verdict() {
    let scale = Scale::new(Pace::Quick, Some(Duration::from_secs(2)));
    let plans = SCENARIOS.iter().filter_map(|scenario| plans(scenario.name).next());
    for plan in plans.filter(|plan| !plan.has(FaultKind::ForgetScripts)) {
        assert_eq!(scale.plan(&plan).shape.ttl_ms, 4 * plan.shape.ttl_ms);
        let run = simulate(&Sessions::default(), ALL, &plan, scale).unwrap();
        assert_eq!(
            (run.case(String::new()).violation, run.unknown()),
            (None, None),
            "{}",
            plan.scenario
        );
    }
    let system = Planted::node(NodeBug::ReleaseKeepsTheKey);
    let is_found = |plan| simulate(&system, ALL, &plan, scale).unwrap().violations().count() > 0;
    assert!(plans_to_search("calm").any(is_found));
}

#[test]
fn a_long_ttl_leaves_a_slow_link_within_a_fixed_timeout_of_half_a_second() {
    let scale = Scale::new(Pace::Quick, Some(Duration::from_secs(8)));
    for fault in plans("slow-link").flat_map(|plan| scale.plan(&plan).faults) {
        let FaultKind::Slow { by_us } = fault.kind else { panic!("{fault}") };
        // The round trip must still exceed the drift margin, about 80 ms at this ttl. Otherwise
        // that margin would protect a client that does not subtract the delay from its validity.
        assert!((80_000..500_000).contains(&(2 * by_us)), "{fault}");
    }
}

/// `live_runs` relies on these rows: the gate only samples the same bugs on real servers.
#[test]
fn the_judge_finds_the_planted_bugs_of_the_simulator() {
    for (scenario, system, invariant) in [
        ("calm", Planted::node(NodeBug::AcquireOverwrites), Invariant::Mutex),
        ("calm", Planted::node(NodeBug::ReleaseKeepsTheKey), Invariant::NoGhost),
        ("clock-drift", Planted::lock(LockBug::NoDriftMargin), Invariant::Witness),
        ("slow-link", Planted::lock(LockBug::ValidFromReply), Invariant::Witness),
        ("even-split", Planted::lock(LockBug::HalfIsEnough), Invariant::Witness),
        ("reply-lost", Planted::lock(LockBug::NoUndo), Invariant::NoGhost),
    ] {
        let mut runs = plans_to_search(scenario)
            .map(|plan| simulate(&system, ALL, &plan, Scale::ONE).unwrap());
        assert!(runs.any(|run| run.violations().any(|it| it.invariant == invariant)), "{system:?}");
    }
}

#[test]
fn a_plan_that_cannot_be_simulated_says_why() {
    let mut long = plans("calm").next().unwrap();
    long.work.during_ms = u32::MAX;
    let error = simulate(&Sessions::default(), ALL, &long, Scale::ONE).unwrap_err();
    assert_eq!(error.to_string(), "the plan takes longer than 180s");

    let plan = plans("scripts-flushed").next().unwrap();
    let error = simulate(&Sessions::default(), ALL, &plan, Scale::ONE).unwrap_err();
    assert_eq!(error.to_string(), "the simulator cannot inject this fault: scripts forgotten");
}
