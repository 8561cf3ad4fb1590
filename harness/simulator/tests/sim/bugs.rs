//! Tests that each planted bug is found by the expected tier, for the expected reason.

use std::collections::BTreeSet;

use redlatch_simulator::check::Invariant;
use redlatch_simulator::internal::bugs::{BUGS, Evidence, Place, Seen, Verdict, run_one};
use redlatch_simulator::model::Budget;

/// Asserts that a bug is found. `just harness bugs` runs the whole registry; these tests run only
/// the bugs that are quick to judge.
fn is_found(id: &str) {
    let row = run_one(id, Budget::default()).expect("there is such a bug");
    assert!(row.is_as_expected(), "{row}");
    let Verdict::Found(finding) = &row.verdict else { panic!("{row}") };
    assert!(!finding.sentence.is_empty() && finding.steps > 0);
    match &finding.evidence {
        Evidence::Story(story) => {
            assert_eq!(story.steps.len(), finding.steps);
            assert!(!story.history.events().is_empty());
            assert!(story.history.events().is_sorted_by_key(|event| event.time));
        }
        Evidence::Counterexample(found) => assert!(found.plan.validate().is_ok()),
    }
}

#[test]
fn every_bug_has_a_name_of_its_own() {
    let ids: BTreeSet<&str> = BUGS.iter().map(|bug| bug.id).collect();
    assert_eq!(ids.len(), BUGS.len());
}

#[test]
fn every_invariant_has_a_bug_that_no_other_sees() {
    for invariant in Invariant::ALL {
        let is_unique = BUGS.iter().any(|bug| bug.found_by == invariant && bug.seen == Seen::Once);
        assert!(is_unique, "{invariant} could be left out");
    }
}

#[test]
fn bugs_of_time_and_of_telling_are_found_by_the_simulator() {
    let bugs = BUGS.iter().filter(|bug| matches!(bug.place, Place::Simulator(..)));
    let bugs = bugs.filter(|bug| bug.seen != Seen::Once);
    assert!(bugs.clone().count() >= 8);
    bugs.for_each(|bug| is_found(bug.id));
}

#[test]
fn bugs_of_locks_nodes_readers_and_pollers_are_found_by_the_model() {
    let exclusive = ["M02", "M05", "M10", "M11", "M18", "L1", "L2", "L3", "L5", "Q2", "Q5", "Q7"];
    exclusive.into_iter().chain(["W5b", "W6b", "W7b"]).for_each(is_found);
}

#[test]
fn an_outage_that_is_called_a_busy_lock_is_found() {
    is_found("S9");
}

#[test]
fn bugs_of_repair_are_found_by_the_model() {
    ["P1", "P2", "P3", "P4", "P5", "P6", "P7", "P8"].into_iter().for_each(is_found);
}

#[test]
fn a_bug_in_each_part_of_the_restart_rule_is_found_by_the_model() {
    ["D1", "D2", "D3", "D4"].into_iter().for_each(is_found);
}

#[test]
fn there_is_no_verdict_on_a_bug_that_does_not_exist() {
    assert!(run_one("M99", Budget::default()).is_none());
}
