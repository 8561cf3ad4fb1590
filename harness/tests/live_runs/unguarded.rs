//! `restart-without-data` for clients that run without a restart guard.

use redlatch_harness::internal::{Scenario, Sizes};
use redlatch_harness::live::node::Processes;
use redlatch_harness::live::plan::Plan;
use redlatch_harness::live::run::{Problem, Run};

use crate::conclusive::first_conclusive;
use crate::fixture::{SIZES, adapter, harness, has_verdict, run_plans, setup, toy};

#[test]
fn redlatch_keeps_a_second_holder_out_of_three_nodes() {
    let run = run_plans(&setup(Processes::new(), adapter("native")), plan, has_verdict);
    assert!(run.findings.is_empty(), "{:?}", run.findings);
    assert_eq!(run.unknown(), None);
}

#[test]
fn a_client_that_trusts_the_restarted_node_fails() {
    let setup = setup(Processes::new(), toy(&[]));
    let has_two_holders = |run: &Run| run.violations().any(|it| it.problem == Problem::TwoHolders);

    assert!(has_two_holders(&run_plans(&setup, plan, has_two_holders)));
}

#[test]
fn one_server_has_two_holders_which_fail_only_a_strict_run_and_its_replay() {
    let folder = tempfile::TempDir::new().expect("a folder");
    let live = |flags: &[&str]| {
        let line = "live --scenario restart-without-data --seed 0x1 --no-restart-guard --nodes 1";
        // The status 2 means that the run has proved nothing.
        first_conclusive(|_| harness(folder.path(), line, flags), |(status, _)| *status != Some(2))
    };

    let (status, text) = live(&[]);
    assert!(status == Some(0) && text.contains("for lack of a restart guard"), "{text}");

    let (status, text) = live(&["--strict"]);
    assert!(status == Some(1) && text.contains("failure   two holders"), "{text}");
    assert!(text.lines().last().is_some_and(|it| it.contains(" --no-restart-guard ")), "{text}");
}

pub(crate) fn plan(seed: u64) -> Plan {
    let scenario = Scenario::named("restart-without-data").expect("a scenario");
    let plan = scenario.unguarded_plan(seed, Sizes { nodes: 3, ..SIZES });
    // A saved plan has to keep the guard off.
    Plan::from_json(&plan.to_json_pretty()).expect("its own plan")
}
