//! Equal plans give equal runs.

use proptest::prelude::*;
use redlatch_simulator::check::Invariants;
use redlatch_simulator::internal::{Campaign, Sessions};
use redlatch_simulator::plan::{Plan, Profile, plans};
use redlatch_simulator::sim::{check, replay};

use crate::seed::{first_seed, seeds};
use crate::{affordable, campaign, passes};

#[test]
fn the_same_seeds_give_the_same_hash_twice_and_with_any_number_of_jobs() {
    for profile in Profile::ALL {
        let hash = |jobs| {
            let campaign = Campaign { jobs, ..campaign(profile, affordable(4_000)) };
            let report = campaign.run(&Sessions::default(), |_| {});
            // Rule out violations first. A violation ends a campaign early, at a seed that depends
            // on the number of jobs, so the hashes would differ.
            assert_eq!(report.failures, [], "{profile:?}");
            (report.hash, report.events, report.coverage)
        };
        let once = hash(1);
        assert_eq!(once, hash(1));
        assert_eq!(once, hash(2));
        assert_eq!(once, hash(5));
    }
}

#[test]
fn recording_changes_nothing_but_that_there_is_a_history() {
    for seed in seeds(50) {
        let plan = Plan::draw(seed, Profile::Lossy);
        let outcome = passes(&plan);
        let (recorded, history) = replay(&plan, &Sessions::default(), Invariants::ALL).unwrap();
        assert_eq!(recorded, outcome);
        assert_eq!(history.hash(), outcome.hash);
        assert!(history.events().is_sorted_by_key(|event| event.time));
        assert!(!history.events().is_empty());
    }
}

#[test]
fn a_history_is_written_as_one_object_a_line() {
    let plan = Plan::calm(first_seed(), Profile::Synchronous);
    let (_, history) = replay(&plan, &Sessions::default(), Invariants::ALL).unwrap();
    let lines = history.to_json_lines();
    assert_eq!(lines.lines().count(), history.events().len());
    for (number, line) in lines.lines().enumerate() {
        let value: serde_json::Value = serde_json::from_str(line).unwrap();
        assert_eq!(value["index"], number);
        assert!(value["time_ns"].is_u64());
        assert!(value["process"].is_string() && value["f"].is_string());
        let phase = value["type"].as_str().unwrap();
        assert!(["invoke", "ok", "fail", "info"].contains(&phase));
    }
    assert!(lines.contains(r#""type":"ok","f":"granted","token":"c"#));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(50))]

    #[test]
    fn a_plan_survives_the_journey_through_json(
        plan in prop::sample::select(&Profile::ALL[..]).prop_flat_map(plans)
    ) {
        let one_line = serde_json::to_string(&plan).unwrap();
        prop_assert_eq!(&Plan::from_json(&one_line).unwrap(), &plan);
        prop_assert_eq!(&Plan::from_json(&plan.to_json_pretty()).unwrap(), &plan);
    }

    #[test]
    fn deleting_a_fault_that_does_nothing_changes_nothing(
        plan in plans(Profile::Synchronous)
    ) {
        // Add a fault on a node that does not exist.
        let mut with = plan.clone();
        with.faults.retain(|fault| !fault.kind.is_instant());
        let without = with.clone();
        with.faults.push(redlatch_simulator::plan::Fault {
            at_us: u64::from(with.shape.horizon_ms) * 1_000,
            for_us: 0,
            target: redlatch_simulator::plan::Target::Node(200),
            kind: redlatch_simulator::plan::FaultKind::Pause,
        });
        let grants = |plan: &Plan| check(plan, &Sessions::default()).map(|outcome| outcome.grants).ok();
        prop_assert_eq!(grants(&with), grants(&without));
    }
}

#[test]
fn a_plan_of_another_version_is_refused() {
    let mut plan = Plan::calm(1, Profile::Lossy);
    plan.version = 99;
    let error = Plan::from_json(&plan.to_json_pretty()).unwrap_err();
    assert_eq!(error.to_string(), "the plan has version 99; this program reads version 1");
}

#[test]
fn plans_read_as_they_were_written_when_the_form_was_new() {
    let json = include_str!("plan-v1.json");
    let plan = Plan::from_json(json).unwrap();
    assert_eq!(plan.to_json_pretty(), json.trim_end());
}
