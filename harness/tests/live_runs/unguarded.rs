//! `restart-without-data` for clients that run without a restart guard.

use std::process::Command;
use std::sync::Arc;

use redlatch_harness::internal::{Job, Scale, Scenario, Setup, Sizes, campaign, run};
use redlatch_harness::live::node::{Fsync, Processes};
use redlatch_harness::live::plan::{First, Plan};
use redlatch_harness::live::run::{Problem, Run};

use crate::alone;
use crate::canaries::{MAX_RUNS, SIZES, adapter};

#[test]
fn redlatch_keeps_a_second_holder_out_of_three_nodes() {
    let run = run_native(Processes::new(), plan(1));
    assert!(run.findings.is_empty(), "{:?}", run.findings);
    assert_eq!(run.unknown(), None);
}

#[test]
fn a_client_that_trusts_the_restarted_node_fails() {
    // Redlatch trusts a node that has an append-only file, and the fault deletes that file.
    let backend = Processes::new().fsync(Fsync::Never);

    // Try several seeds: a rival that has rarely met the holder may still distrust its list (R20).
    let mut runs = (1..=MAX_RUNS).map(|seed| run_native(backend.clone(), plan(seed)));
    assert!(runs.any(|run| run.violations().any(|it| it.problem == Problem::TwoHolders)));
}

#[test]
fn a_hold_that_no_rival_challenges_proves_nothing() {
    let mut plan = plan(1);
    plan.shape.clients = 1;

    let run = run_native(Processes::new(), plan);
    assert!(run.unknown().is_some_and(|why| why.starts_with("no rival")), "{:?}", run.unknown());
}

#[test]
fn a_restart_that_never_happens_proves_nothing() {
    let mut plan = plan(1);
    // The restart waits for a grant that only a targeted client announces.
    plan.work.first = First::Alike;

    // Bypass `campaign`, which would repeat the run in the hope that the fault happens.
    let _alone = alone();
    let run = run(&native_on(Processes::new()), &plan, Scale::ONE).expect("a run");
    assert!(run.unknown().is_some());
}

#[test]
fn one_server_has_two_holders_which_fail_only_a_strict_run_and_its_replay() {
    let (_alone, folder) = (alone(), tempfile::TempDir::new().expect("a folder"));
    let harness = |line: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_redlatch-harness"));
        let output = command.current_dir(&folder).args(line.split(' ')).output().expect("a run");
        (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned())
    };
    let line = "live --scenario restart-without-data --seed 0x1 --no-restart-guard --nodes 1";

    let (status, text) = harness(line);
    assert!(status == Some(0) && text.contains("for lack of a restart guard"), "{text}");

    let (status, text) = harness(&format!("{line} --strict"));
    assert!(status == Some(1) && text.contains("failure   two holders"), "{text}");
    assert!(text.lines().last().is_some_and(|it| it.contains(" --no-restart-guard ")), "{text}");
}

fn plan(seed: u64) -> Plan {
    let scenario = Scenario::named("restart-without-data").expect("a scenario");
    let plan = scenario.unguarded_plan(seed, Sizes { nodes: 3, ..SIZES });
    // A saved plan has to keep the guard off.
    Plan::from_json(&plan.to_json_pretty()).expect("its own plan")
}

fn native_on(backend: Processes) -> Setup {
    Setup { backend: Arc::new(backend), adapter: adapter("native"), prefix: "unguarded".to_owned() }
}

fn run_native(backend: Processes, plan: Plan) -> Run {
    let _alone = alone();
    let job = Job { setup: Arc::new(native_on(backend)), plan };

    let mut ended = None;
    campaign(vec![job], 1, None, Scale::ONE, None, |_, _, run| ended = Some(run));
    ended.expect("one job").expect("a run")
}
