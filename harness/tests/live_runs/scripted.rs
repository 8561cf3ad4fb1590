//! Each rule of `redlatch-harness scripted` convicts a client that breaks it, and no other.

use std::thread;

use redlatch_harness::internal::scripted;
use redlatch_harness::live::adapter::AdapterCommand;
use redlatch_harness::live::run::RunError;
use tempfile::NamedTempFile;
use tokio::runtime::Runtime;

use crate::conclusive::first_conclusive;
use crate::fixture::{adapter, toy};

const WEBDIS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/live_runs/webdis_client.py");

#[test]
fn mixed_answers_convict_a_client_that_counts_its_requests() {
    assert_verdicts(&[
        ("mixed-answers", ["python3", WEBDIS, "counter"].into(), true),
        ("mixed-answers", ["python3", WEBDIS, "random"].into(), false),
    ]);
}

#[tokio::test]
async fn mixed_answers_do_not_pass_a_client_that_times_out() {
    let adapter = AdapterCommand::from(["python3", WEBDIS, "counter", "times-out"]);
    let error = scripted::run("mixed-answers", &adapter).await.expect_err("no verdict");
    assert!(error.to_string().contains("may have timed out"), "{error}");
}

#[test]
fn orphans_convict_a_wrapper_without_a_lock_although_the_child_stalls() {
    // `$4` is the folder of the scripts. The second wrapper stops the first one's process group.
    let script = r#"if [ -e "$4/group" ]; then
            read -r group < "$4/group"; kill -s STOP -- "-$group"
            (sleep 1; kill -s CONT -- "-$group") &
        else echo $$ > "$4/group"; fi
        exec "$@""#;
    let seen = violation("orphans", &["sh", "-c", script, "sh"].into());
    assert!(seen.is_some_and(|seen| seen.contains("which had ended")));
}

#[test]
fn orphans_convict_a_flock_that_closes_its_file() {
    let files = [lock_file(), lock_file()];
    assert_verdicts(&[
        ("orphans", flock(&["--close"], &files[0]), true),
        ("orphans", flock(&["--exclusive"], &files[1]), false),
    ]);
}

#[test]
fn readers_convict_a_flock_whose_writers_share() {
    let files = [lock_file(), lock_file()];
    assert_verdicts(&[
        ("readers", flock(&["-s", "--shared"], &files[0]), true),
        ("readers", flock(&["-x", "--shared"], &files[1]), false),
    ]);
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn different_lists_convict_a_client_that_does_not_compare_them() {
    assert_verdicts(&[
        ("different-lists", adapter("rslock"), true),
        ("different-lists", adapter("native"), false),
    ]);
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_dropped_connection_convicts_a_client_that_does_not_try_a_new_one() {
    assert_verdicts(&[
        ("idle-connection-dropped", adapter("toy"), true),
        ("idle-connection-dropped", adapter("native"), false),
    ]);
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn renewal_convicts_a_holder_that_goes_on_believing() {
    assert_verdicts(&[
        ("renewal-silent", toy(&["no-timeout"]), true),
        ("renewal-taken", toy(&["silent-renewal"]), true),
        ("renewal-gone", toy(&["silent-renewal"]), true),
        ("renewal-silent", adapter("native"), false),
        ("renewal-taken", adapter("native"), false),
        ("renewal-gone", adapter("native"), false),
    ]);
}

/// Tests these rules concurrently. Each comes with a client, and whether that client breaks it.
fn assert_verdicts(cases: &[(&str, AdapterCommand, bool)]) {
    thread::scope(|scope| {
        for (rule, client, is_guilty) in cases {
            scope.spawn(move || {
                let seen = violation(rule, client);
                assert_eq!(seen.is_some(), *is_guilty, "{rule}, {:?}: {seen:?}", client.argv);
            });
        }
    });
}

/// Returns how the client breaks the rule, if it does.
fn violation(rule: &str, client: &AdapterCommand) -> Option<String> {
    let run = |_| Runtime::new().expect("a runtime").block_on(scripted::run(rule, client));
    first_conclusive(run, |result| !matches!(result, Err(RunError::Plan(_)))).expect(rule)
}

fn lock_file() -> NamedTempFile {
    NamedTempFile::new().expect("a file")
}

fn flock(flags: &[&str], file: &NamedTempFile) -> AdapterCommand {
    let path = file.path().to_string_lossy();
    let words = [&["flock"], flags, &[&path]].concat();
    AdapterCommand::new(words.into_iter().map(str::to_owned).collect())
}
