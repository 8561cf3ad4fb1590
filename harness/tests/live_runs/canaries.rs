//! A check that has never failed proves nothing, so each scenario must catch a client with a
//! planted bug.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use redlatch_harness::check::Invariant;
use redlatch_harness::internal::{
    Job, SCENARIOS, Scale, Scenario, Setup, Sizes, campaign, scripted,
};
use redlatch_harness::live::adapter::AdapterCommand;
use redlatch_harness::live::node::{Backend, Pace, Processes};
use redlatch_harness::live::plan::Plan;
use redlatch_harness::live::run::{Finding, Problem, Run};
use redlatch_harness::plan::FaultKind;

use crate::alone;

/// The maximum number of runs. Faults wait for clients, but scheduling delays can still make a
/// fault miss every client. Such a run is repeated.
pub(crate) const MAX_RUNS: u64 = 8;
pub(crate) const SIZES: Sizes = Sizes { nodes: 5, clients: 3, pace: Pace::Quick };

pub(crate) fn adapter(name: &str) -> AdapterCommand {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("adapters").join(name);
    let mut adapter = AdapterCommand::load(&folder).expect("an adapter of the tree");
    adapter.install().expect("an adapter that can be installed");
    // Some adapters run the harness, and `load` assumes that the current executable is the harness.
    // Here it is the test binary, so substitute the harness's path.
    let this = std::env::current_exe().expect("the path of this program");
    let words = adapter.argv.iter_mut().filter(|word| **word == this.to_string_lossy());
    words.for_each(|word| *word = env!("CARGO_BIN_EXE_redlatch-harness").to_owned());
    adapter
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_client_that_believes_in_its_lock_for_a_day_is_convicted_and_the_run_ends() {
    // In `slow-link`, many locks are held until they have expired. This client reports a validity
    // of a day, and the run must not wait that long.
    let run = run_toy("slow-link", 1, &["endless-validity"]);
    assert!(!run.findings.is_empty());
}

#[test]
fn slow_links_on_which_no_lock_is_granted_prove_nothing() {
    let mut plan = Scenario::named("slow-link").expect("a scenario").plan(1, SIZES);
    for fault in &mut plan.faults {
        fault.kind = FaultKind::Slow { by_us: plan.shape.ttl_ms * 1_000 };
    }
    let run = run_plan(adapter("native"), plan);
    let why = run.unknown().expect("an unknown verdict");
    assert!(why.contains("no validity was tested"), "{why}");
}

#[test]
fn one_server_that_loses_a_key_has_two_holders_and_a_jump_says_whether_it_was_real() {
    let _alone = alone();
    for (name, backend, real_jumps, is_imitated) in [
        ("eviction", Processes::new(), 0, false),
        ("clock-jump", Processes::new(), 1, false),
        ("clock-jump", Processes::new().without_clocks(), 0, true),
    ] {
        let backend = Arc::new(backend);
        let setup = Arc::new(Setup { backend, adapter: adapter("native"), prefix: name.into() });
        let scenario = Scenario::named(name).expect("a scenario");
        let run = (1..=MAX_RUNS).find_map(|seed| {
            let plan = scenario.plan(seed, Sizes { nodes: 1, ..SIZES });
            let mut last = None;
            let jobs = vec![Job { setup: Arc::clone(&setup), plan }];
            campaign(jobs, 1, None, Scale::ONE, None, |_, _, run| {
                last = Some(run.expect("a run"));
            });
            last.filter(|run| run.unknown().is_none())
                .filter(|run| run.findings.iter().any(|it| it.invariant == Invariant::Mutex))
        });

        let run = run.expect(name);
        assert_eq!(run.real_jumps, real_jumps, "{name}");
        let notes = run.case(String::new()).proven.unwrap_or_default();
        assert_eq!(notes.contains("only changed the ttls"), is_imitated, "{name}: {notes}");
    }
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_client_that_needs_all_nodes_gets_no_lock_to_lose() {
    let run = run_toy("flush", 1, &["all-nodes"]);
    let why = run.unknown().expect("an unknown verdict");
    assert!(why.starts_with("c0 got no lock"), "{why}");
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn each_scenario_convicts_a_client_with_a_planted_bug() {
    let _alone = alone();
    let backend: Arc<dyn Backend + Send + Sync> = Arc::new(Processes::new());
    let toy = adapter("toy");
    let mut left: Vec<_> = SCENARIOS.iter().map(|it| (it.name, it.canary.0, it.canary.1)).collect();
    let mut seen = Vec::new();
    for seed in 1..=MAX_RUNS {
        let job = |(scenario, bug, _): &(&str, &str, &[Problem])| {
            let mut adapter = toy.clone();
            adapter.argv.truncate(1);
            adapter.argv.push((*bug).to_owned());
            let prefix = format!("{bug}-{scenario}");
            let setup = Setup { backend: Arc::clone(&backend), adapter, prefix };
            let plan = Scenario::named(scenario).expect("a scenario").plan(seed, SIZES);
            Job { setup: Arc::new(setup), plan }
        };
        let jobs = left.iter().map(job).collect();
        seen.clear();
        // One at a time: two runs of the toy can stall two cores, and so cause long repeats.
        campaign(jobs, 1, None, Scale::ONE, None, |job, _, run| {
            let run = run.expect("a run");
            let found =
                |problems: &[Problem]| run.violations().any(|it| problems.contains(&it.problem));
            left.retain(|(scenario, _, problems)| {
                *scenario != job.plan.scenario || !found(problems)
            });
            seen.push((job.plan.scenario.clone(), run.unknown().map(str::to_owned), run.findings));
        });
    }
    seen.retain(|(scenario, ..)| left.iter().any(|(name, ..)| name == scenario));
    assert!(left.is_empty(), "not convicted: {left:?}; in the last runs there was {seen:#?}");
}

#[tokio::test]
async fn mixed_answers_convict_a_client_that_counts_its_requests() {
    let client = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/live_runs/webdis_client.py");
    for (names, is_guilty) in [("counter", true), ("random", false)] {
        let adapter = AdapterCommand::new(["python3", client, names].map(str::to_owned).to_vec());
        assert_eq!(
            scripted::run("mixed-answers", &adapter).await.expect(names).is_some(),
            is_guilty,
            "{names}"
        );
    }
}

#[tokio::test]
async fn mixed_answers_do_not_pass_a_client_that_times_out() {
    let client = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/live_runs/webdis_client.py");
    let adapter = AdapterCommand::from(["python3", client, "counter", "times-out"]);
    let error = scripted::run("mixed-answers", &adapter).await.expect_err("no verdict");
    assert!(error.to_string().contains("may have timed out"), "{error}");
}

#[tokio::test]
async fn orphans_convict_a_wrapper_without_a_lock_although_the_child_stalls() {
    let _alone = alone();
    // `$4` is the folder of the scripts. The second wrapper stops the first one's process group.
    let script = r#"if [ -e "$4/group" ]; then
            read -r group < "$4/group"; kill -s STOP -- "-$group"
            (sleep 1; kill -s CONT -- "-$group") &
        else echo $$ > "$4/group"; fi
        exec "$@""#;
    let wrapper = AdapterCommand::from(["sh", "-c", script, "sh"]);
    let violation = scripted::run("orphans", &wrapper).await.expect("a verdict");
    assert!(violation.is_some_and(|seen| seen.contains("which had ended")));
}

#[tokio::test]
async fn orphans_convict_a_flock_that_closes_its_file() {
    let _alone = alone();
    let file = tempfile::NamedTempFile::new().expect("a file");
    for (flag, is_guilty) in [("--close", true), ("--exclusive", false)] {
        let wrapper = ["flock", flag, &file.path().to_string_lossy()].map(str::to_owned);
        assert_eq!(
            scripted::run("orphans", &wrapper.into()).await.expect(flag).is_some(),
            is_guilty,
            "{flag}"
        );
    }
}

#[tokio::test]
async fn readers_convict_a_flock_whose_writers_share() {
    let _alone = alone();
    let file = tempfile::NamedTempFile::new().expect("a file");
    for (flag, is_guilty) in [("-s", true), ("-x", false)] {
        let wrapper =
            ["flock", flag, "--shared", &file.path().to_string_lossy()].map(str::to_owned);
        assert_eq!(
            scripted::run("readers", &wrapper.into()).await.expect(flag).is_some(),
            is_guilty,
            "{flag}"
        );
    }
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn different_lists_convict_a_client_that_does_not_compare_them() {
    let _alone = alone();
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    for (name, is_guilty) in [("rslock", true), ("native", false)] {
        assert_eq!(
            runtime
                .block_on(scripted::run("different-lists", &adapter(name)))
                .expect(name)
                .is_some(),
            is_guilty,
            "{name}"
        );
    }
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_dropped_connection_convicts_a_client_that_does_not_try_a_new_one() {
    let (_alone, runtime) = (alone(), tokio::runtime::Runtime::new().expect("a runtime"));
    for (name, is_guilty) in [("toy", true), ("native", false)] {
        let violation =
            runtime.block_on(scripted::run("idle-connection-dropped", &adapter(name))).expect(name);
        assert_eq!(violation.is_some(), is_guilty, "{name}: {violation:?}");
    }
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn renewal_convicts_a_holder_that_goes_on_believing() {
    let (_alone, toy, native) = (alone(), adapter("toy"), adapter("native"));
    let with = |bug: &str| {
        let mut toy = toy.clone();
        toy.argv.splice(1.., [bug.to_owned()]);
        toy
    };
    let (hanging, silent) = (with("no-timeout"), with("silent-renewal"));
    let found = tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
        tokio::try_join!(
            scripted::run("renewal-silent", &hanging),
            scripted::run("renewal-taken", &silent),
            scripted::run("renewal-gone", &silent),
            scripted::run("renewal-gone", &native),
            scripted::run("renewal-silent", &native),
            scripted::run("renewal-taken", &native)
        )
    });
    assert!(matches!(found, Ok((Some(_), Some(_), Some(_), None, None, None))), "{found:?}");
}

fn stories(run: &Run) -> Vec<String> {
    run.violations().map(Finding::story).collect()
}

fn run_toy(scenario: &str, seed: u64, bugs: &[&str]) -> Run {
    let mut adapter = adapter("toy");
    adapter.argv.splice(1.., bugs.iter().map(|bug| (*bug).to_owned()));
    run_with(adapter, scenario, seed)
}

fn run_with(adapter: AdapterCommand, scenario: &str, seed: u64) -> Run {
    run_plan(adapter, Scenario::named(scenario).expect("a scenario").plan(seed, SIZES))
}

/// Performs one run through `campaign`, which stretches the plan's times, such as its ttl, if the
/// machine is too slow.
fn run_plan(adapter: AdapterCommand, plan: Plan) -> Run {
    let _alone = alone();
    let setup = Setup { backend: Arc::new(Processes::new()), adapter, prefix: "one".to_owned() };
    let mut ended = None;
    campaign(vec![Job { setup: Arc::new(setup), plan }], 1, None, Scale::ONE, None, |_, _, run| {
        ended = Some(run)
    });
    ended.expect("one job").expect("a run")
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_drifting_clock_does_not_hang_a_client_with_timed_waits() {
    let run = run_toy("clock-drift", 1, &[]);
    assert!(run.counts.grants > 0);
    assert!(run.violations().all(|it| it.problem != Problem::Hang), "{:?}", run.findings);
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_client_that_waits_half_a_second_for_a_hung_node_is_not_accused() {
    for seed in 1..=3 {
        let run = run_with(adapter("rslock"), "two-hung", seed);
        assert!(run.violations().count() == 0, "seed {seed}: {:?}", run.findings);
    }
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_failure_names_the_fault_and_quotes_the_client() {
    // Try several seeds, because in some runs another violation comes first.
    let words = ["Faults: n", ": crash", " failed at "];
    let mut seen = Vec::new();
    let is_found = (1..=MAX_RUNS)
        .flat_map(|seed| stories(&run_toy("node-down", seed, &["all-nodes"])))
        .inspect(|story| seen.push(story.clone()))
        .any(|story| words.iter().all(|word| story.contains(word)));
    assert!(is_found, "{seen:#?}");
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_failure_names_the_mistake_if_it_is_a_usual_one() {
    let cases = [
        // Only `calm` releases an expired lock while another client is sure to hold it.
        ("calm", &["delete-any"][..], "which compares no token, hit the key of"),
        ("slow-link", &["validity-from-reply", "no-drift-margin"], "relies on the whole ttl"),
        ("partition-majority", &["extend-expired"], "when its validity had ended"),
    ];
    for (scenario, bugs, words) in cases {
        let mut found = (1..=MAX_RUNS).flat_map(|seed| stories(&run_toy(scenario, seed, bugs)));
        assert!(found.any(|story| story.contains(words)), "{bugs:?}");
    }
}

mod nightly {
    use super::*;

    #[test]
    #[ignore = "takes a minute or more"]
    fn random_plans_find_a_bug_that_needs_two_faults_and_shrink_to_them() {
        let (_alone, folder) = (alone(), tempfile::TempDir::new().expect("a folder"));
        let mut command = Command::new(env!("CARGO_BIN_EXE_redlatch-harness"));
        command.current_dir(&folder).args(["live", "--random", "200", "--seed", "1", "--"]);
        let output = command.args([&adapter("toy").argv[0], "fail-open"]).output().expect("a run");
        let text = String::from_utf8_lossy(&output.stdout);
        assert_eq!(output.status.code(), Some(1), "{text}");
        let replay =
            text.lines().last().and_then(|it| it.strip_prefix("redlatch-harness live --plan "));
        let path = replay.and_then(|words| words.split(' ').next()).expect("a command with a plan");
        let plan = std::fs::read_to_string(folder.path().join(path)).expect("a plan");
        let plan = Plan::from_json(&plan).expect("a plan");
        assert!(plan.faults.len() == 2 && plan.has(FaultKind::ReadOnly), "{text}");
    }
}
