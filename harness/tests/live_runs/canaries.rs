//! A check that has never failed proves nothing, so each scenario must catch a client with a
//! planted bug.

use redlatch_harness::check::Invariant;
use redlatch_harness::internal::{SCENARIOS, Scale, Scenario, Sizes, run};
use redlatch_harness::live::node::Processes;
use redlatch_harness::live::plan::{First, Plan};
use redlatch_harness::live::run::{Finding, Run};
use redlatch_harness::plan::FaultKind;

use crate::conclusive::first_conclusive;
use crate::fixture::{
    SIZES, adapter, harness, has_verdict, plan, run_plan, run_plans, run_scenario, setup, toy,
};
use crate::sample::sample;
use crate::seed::is_in_sample;
use crate::unguarded;

/// The canaries that another test seeks in every run. Their scenarios take turns in the sample.
const SOUGHT_ELSEWHERE: [&str; 7] = [
    // In `the_judge_finds_the_planted_bugs_of_the_simulator`, with the same scenarios.
    "overwrite",
    "half",
    "no-cleanup",
    "no-drift-margin",
    "validity-from-reply",
    // In `a_failure_names_its_cause`.
    "all-nodes",
    // In `renewal_convicts_a_holder_that_goes_on_believing`.
    "no-timeout",
];

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn each_scenario_convicts_a_client_with_a_planted_bug() {
    for scenario in sampled_scenarios() {
        let (bug, problems) = scenario.canary;
        let is_convicted = |run: &Run| run.violations().any(|it| problems.contains(&it.problem));

        let run = run_scenario(toy(&[bug]), scenario.name, is_convicted);
        let (name, why) = (scenario.name, run.unknown());
        assert!(is_convicted(&run), "{name} misses {bug}: {why:?}, {:#?}", run.findings);
    }
}

/// Returns one scenario for each canary, and one of the scenarios whose canary is sought elsewhere.
/// Without sampling, returns all scenarios.
fn sampled_scenarios() -> impl Iterator<Item = &'static Scenario> {
    let group = |it: &Scenario| Some(it.canary.0).filter(|bug| !SOUGHT_ELSEWHERE.contains(bug));

    SCENARIOS.iter().filter(move |scenario| {
        let peers: Vec<_> = SCENARIOS.iter().filter(|it| group(it) == group(scenario)).collect();
        let index = peers.iter().position(|it| it.name == scenario.name);
        is_in_sample(index.expect("its own group"), peers.len())
    })
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_failure_names_its_cause() {
    for (scenario, bugs, words) in [
        // The fault, and a quote of the client.
        ("node-down", &["all-nodes"][..], &["Faults: n", ": crash", " failed at "][..]),
        // Only `calm` releases an expired lock while another client is sure to hold it.
        ("calm", &["delete-any"], &["which compares no token, hit the key of"]),
        ("slow-link", &["validity-from-reply", "no-drift-margin"], &["relies on the whole ttl"]),
        ("partition-majority", &["extend-expired"], &["when its validity had ended"]),
    ] {
        let has_words = |story: String| words.iter().all(|word| story.contains(word));
        let is_named = |run: &Run| run.violations().map(Finding::story).any(has_words);

        let run = run_scenario(toy(bugs), scenario, is_named);
        assert!(is_named(&run), "{bugs:?}: {:?}, {:#?}", run.unknown(), run.findings);
    }
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_client_that_believes_in_its_lock_for_a_day_is_convicted_and_the_run_ends() {
    // In `slow-link`, many locks are held until they have expired. This client reports a validity
    // of a day, and the run must not wait that long.
    let run = run_scenario(toy(&["endless-validity"]), "slow-link", has_verdict);
    assert!(!run.findings.is_empty());
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_run_that_misses_the_point_of_its_scenario_proves_nothing() {
    let mut too_slow = plan("slow-link", 1);
    for fault in &mut too_slow.faults {
        fault.kind = FaultKind::Slow { by_us: too_slow.shape.ttl_ms * 1_000 };
    }
    let mut no_rival = unguarded::plan(1);
    no_rival.shape.clients = 1;
    // The restart waits for a grant that only a targeted client announces.
    let mut no_restart = unguarded::plan(1);
    no_restart.work.first = First::Alike;

    for (client, plan, reason) in sample([
        (adapter("native"), too_slow, "no validity was tested"),
        (toy(&["all-nodes"]), plan("flush", 1), "c0 got no lock"),
        (adapter("native"), no_rival, "no rival"),
        (adapter("native"), no_restart, ""),
    ]) {
        // Bypass `campaign`, which would repeat the run with ever longer times.
        let setup = setup(Processes::new(), client);
        let run = |_| run(&setup, &plan, Scale::ONE).expect("a run");
        let run = first_conclusive(run, |run| run.unknown().is_none_or(|why| why.contains(reason)));

        let why = run.unknown();
        assert!(why.is_some_and(|why| why.contains(reason)), "{reason}: {why:?}");
    }
}

#[test]
fn one_server_that_loses_a_key_has_two_holders_and_a_jump_says_whether_it_was_real() {
    let has_two_holders = |run: &Run| {
        run.unknown().is_none() && run.findings.iter().any(|it| it.invariant == Invariant::Mutex)
    };

    for (name, backend, real_jumps, is_imitated) in [
        ("eviction", Processes::new(), 0, false),
        ("clock-jump", Processes::new(), 1, false),
        ("clock-jump", Processes::new().without_clocks(), 0, true),
    ] {
        let scenario = Scenario::named(name).expect("a scenario");
        let plan = |seed| scenario.plan(seed, Sizes { nodes: 1, ..SIZES });
        let run = run_plans(&setup(backend, adapter("native")), plan, has_two_holders);

        assert!(has_two_holders(&run), "{name}: {:?}, {:#?}", run.unknown(), run.findings);
        assert_eq!(run.real_jumps, real_jumps, "{name}");
        let notes = run.case(String::new()).proven.unwrap_or_default();
        assert_eq!(notes.contains("only changed the ttls"), is_imitated, "{name}: {notes}");
    }
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_correct_client_with_timed_waits_is_not_accused() {
    for (client, plan) in sample([
        // A timed wait of the standard library can hang under a faked clock.
        (toy(&[]), plan("clock-drift", 1)),
        // rslock waits half a second for a hung node.
        (adapter("rslock"), plan("two-hung", 1)),
        (adapter("rslock"), plan("two-hung", 2)),
        (adapter("rslock"), plan("two-hung", 3)),
    ]) {
        let run = run_plan(&setup(Processes::new(), client), plan);
        assert!(run.counts.grants > 0);
        assert!(run.violations().count() == 0, "{:?}: {:?}", run.plan, run.findings);
    }
}

mod nightly {
    use super::*;

    #[test]
    #[ignore = "takes a minute or more"]
    fn random_plans_find_a_bug_that_needs_two_faults_and_shrink_to_them() {
        let folder = tempfile::TempDir::new().expect("a folder");
        let client = [&adapter("toy").argv[0], "fail-open"];
        let (status, text) = harness(folder.path(), "live --random 200 --seed 1 --", &client);
        assert_eq!(status, Some(1), "{text}");

        let replay =
            text.lines().last().and_then(|it| it.strip_prefix("redlatch-harness live --plan "));
        let path = replay.and_then(|words| words.split(' ').next()).expect("a command with a plan");
        let plan = std::fs::read_to_string(folder.path().join(path)).expect("a plan");
        let plan = Plan::from_json(&plan).expect("a plan");
        assert!(plan.faults.len() == 2 && plan.has(FaultKind::ReadOnly), "{text}");
    }
}
