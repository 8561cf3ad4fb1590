//! Tests of `Subject`, a lock client under `cargo test`. The example project has a correct client.

use std::path::{Path, PathBuf};

use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::{TestCaseError, TestRunner};
use redlatch_harness::internal::SCENARIOS;
use redlatch_harness::live::node::Processes;
use redlatch_harness::live::plan::Plan;
use redlatch_harness::live::random::Subject;
use redlatch_harness::live::run::{Run, RunError};
use redlatch_harness::plan::FaultKind;

use crate::adapters::{example, python};
use crate::command::{assert_status, harness};
use crate::conclusive::first_conclusive;
use crate::sample::sample;

/// Returns the example adapter of the docs with these edits, on servers without libfaketime.
fn subject(edits: &[(&str, &str)]) -> Subject {
    let source = edits.iter().fold(example(), |source, (old, new)| {
        assert!(source.contains(old), "{old}");
        source.replace(old, new)
    });
    let servers = Processes::new().without_clocks();
    Subject::new(servers, 5, [&python(), "-c", &source]).expect("a client that starts")
}

fn plans(subject: &Subject) -> impl Iterator<Item = Plan> {
    let mut runner = TestRunner::deterministic();
    (0..200).map(move |_| subject.plans().new_tree(&mut runner).expect("a plan").current())
}

fn calm_plan(subject: &Subject) -> Plan {
    Plan { faults: Vec::new(), ..plans(subject).next().expect("a plan") }
}

/// Runs `calm` until it has a verdict, and no stall has made it skip the check `title`.
fn check_calm(subject: &Subject, title: &str) -> Result<Run, RunError> {
    let is_conclusive = |result: &Result<Run, RunError>| match result {
        Ok(run) => !notes(run).contains(&format!("{title} was skipped")),
        Err(error) => matches!(error, RunError::Violated(_)),
    };
    first_conclusive(|seed| subject.check_scenario("calm", seed), is_conclusive)
}

/// Returns the list of what a run has not tested.
fn notes(run: &Run) -> String {
    run.case(String::new()).proven.unwrap_or_default()
}

/// Asserts that a calm plan fails with `cause`, and returns the folder of the failure.
#[track_caller]
fn assert_fails(subject: &Subject, cause: &str) -> PathBuf {
    let plan = calm_plan(subject);
    let Err(TestCaseError::Fail(reason)) = subject.check(&plan) else { panic!("no failure") };

    let text = reason.message();
    assert!(text.contains(cause) && text.contains(&format!("{:#x}", plan.seed)), "{text}");
    let (_, timeline) = text.split_once("timeline: ").expect("a path");
    let timeline = Path::new(timeline.trim());
    assert!(timeline.exists(), "{text}");
    timeline.parent().expect("a folder").to_owned()
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_client_that_gets_no_lock_does_not_pass() {
    assert_fails(&subject(&[("if node.set(", "if False and node.set(")]), "proved nothing");
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_violation_can_be_replayed_and_a_run_that_proves_nothing_does_not_replace_it() {
    let subject = subject(&[("nx=True, ", "")]);
    let folder = assert_fails(&subject, "holder");
    assert_status(&harness(&folder, &["replay", "."]), 1);

    let void = Plan { scenario: "none".to_owned(), ..calm_plan(&subject) };
    assert!(matches!(subject.check(&void), Err(TestCaseError::Reject(_))));
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_slow_first_connection_is_no_grant_of_an_expired_lock() {
    // The first acquire sleeps for longer than the ttl, as if it were connecting slowly. It then
    // reports a validity of 0, like a client that counts the validity from the start of its call.
    let subject = subject(&[
        ("    while True:", "    time.sleep(0 if count else ttl_ms / 900)\n    while True:"),
        (": valid_ms}", ": valid_ms if count > 1 else 0}"),
    ]);
    subject.check(&calm_plan(&subject)).expect("a correct client");
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn calm_warns_of_a_renewal_that_never_runs_and_is_silent_on_abilities_that_are_not_claimed() {
    let subject = subject(&[("OPS = {", "OPS = {\"acquire_renewed\": acquire, ")]);
    let run = check_calm(&subject, "Renewal in the background").expect("only a warning");

    let is_warned = run.warnings().any(|it| it.story().contains("expired on healthy nodes"));
    assert!(is_warned, "{:?}", run.findings);
    let skipped = notes(&run);
    assert!(!skipped.contains("`extend`"), "{skipped}");
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn calm_judges_a_named_key_and_lists_only_what_the_adapter_offers() {
    let [hashes, names] = crate::adapters::HASHED_KEY;
    let broken =
        r#"OPS = {"acquire_renewed": lambda it: dict(ok=False, kind="other", error="typo"), "#;

    for (edits, listed, unlisted) in sample([
        (&[hashes, names][..], "", &["lock's key", "Renewal"][..]),
        (&[hashes], "No node had the lock's key", &["extensions, ", "Renewal"]),
        (&[("OPS = {", broken)], "Renewal in the background was skipped", &[]),
    ]) {
        let text = notes(&subject(edits).check_scenario("calm", 1).expect("a correct client"));
        assert!(text.contains(listed) && !unlisted.iter().any(|it| text.contains(it)), "{text}");
    }
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_validity_above_the_ttl_fails_a_scenario_without_rules() {
    let subject = subject(&[(": valid_ms}", ": ttl_ms + 1 if count == 1 else valid_ms}")]);
    let Err(RunError::Violated(text)) = subject.check_scenario("client-killed", 1) else {
        panic!("no failure")
    };
    assert!(text.contains("exceeds the ttl"), "{text}");
}

/// Renews a lock until its handle is gone, and reports each failure as a loss.
const RENEWAL: &str = r#"
import threading
RENEW = RELEASE.replace("'DEL', KEYS[1]", "'PEXPIRE', KEYS[1], ARGV[2]")

def renew(handle, ttl_ms):
    try:
        while time.sleep(ttl_ms / 3000) or node.eval(RENEW, 1, *locks[handle], ttl_ms):
            pass
    finally:
        print(json.dumps({"event": "lost", "handle": handle}), flush=True)

def acquire_renewed(request):
    reply = acquire(request)
    threading.Thread(target=renew, args=[reply["handle"], request["ttl_ms"]], daemon=True).start()
    return reply

OPS = {"acquire_renewed": acquire_renewed, "#;

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn calm_fails_a_renewal_that_outlives_a_failed_release() {
    let subject = subject(&[
        ("OPS = {", RENEWAL),
        ("locks.pop(request[\"handle\"])", "locks[request['handle']]"),
        ("    return {}\n", "    del locks[request['handle']]\n    return {}\n"),
    ]);

    let Err(RunError::Violated(text)) = check_calm(&subject, "A release that fails") else {
        panic!("no failure")
    };
    assert!(text.contains("Stop the renewal before the release"), "{text}");
}

#[test]
fn all_scenarios_that_apply_are_run_and_one_that_proves_nothing_does_not_pass() {
    // The adapter replies only when `Subject::new` starts it, so no scenario can prove anything. It
    // recognizes that start by a `ttl_max_ms` of 1000, which no scenario uses.
    let hello = r#"{"id":1,"ok":true,"name":"quitter","caps":[],"one_server":true}"#;
    let script = format!("read it; case $it in *ttl_max_ms?:1000,*) echo '{hello}'; read it; esac");
    let servers = Processes::new().without_clocks();
    let subject = Subject::new(servers, 5, ["sh", "-c", &script]).expect("a client that starts");

    let Err(RunError::Unknown(text)) = subject.check_all_scenarios(1) else { panic!("a verdict") };
    let was_run = |name: &&str| text.lines().any(|line| line.starts_with(&format!("{name}, ")));
    let left_out: Vec<_> = SCENARIOS.iter().map(|it| it.name).filter(|it| !was_run(it)).collect();
    let untested = "clock-skew";
    let impossible = ["two-hung", "even-split", "clock-drift", "clock-fast", "clock-slow"];
    assert_eq!(
        left_out.iter().filter(|it| **it != untested).copied().collect::<Vec<_>>(),
        impossible
    );
    let notes = subject.check_scenario(untested, 1).expect("no error").case(String::new()).proven;
    assert!(notes.is_some_and(|notes| notes.contains("wall clocks of clients were not tested")));
}

/// Checks the `Debug` output, because that is what Rust prints when a test returns an error.
#[test]
#[ignore = "needs the adapters of `just setup`"]
fn an_error_that_a_test_returns_is_plain_text_with_a_remedy() {
    let error = subject(&[]).check_scenario("node-dwon", 1).expect_err("a typing error");

    let text = format!("{error:?}");
    assert!(text.starts_with(r#"there is no scenario "node-dwon"; choose from "#), "{text}");
    assert!(text.contains("node-down"), "{text}");
}

#[tokio::test]
#[ignore = "needs the adapters of `just setup`"]
async fn plans_fit_the_client_and_the_servers() {
    let whole_seconds =
        [("px=ttl_ms", "ex=ttl_ms // 1000"), ("\"caps\"", "\"ttl_step_ms\": 1000, \"caps\"")];
    let subject = subject(&whole_seconds);
    subject.check(&calm_plan(&subject)).expect("a correct client");

    for plan in plans(&subject) {
        assert_eq!(plan.shape.nodes, 1);
        assert!(!plan.faults.iter().any(|it| matches!(it.kind, FaultKind::Rate { .. })));
    }
    assert!(subject.check_scenario("clock-drift", 1).is_err());
}
