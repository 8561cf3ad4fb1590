//! `run` when its lock is lost, and when redlatch itself is killed.

use redlatch_tests::Cluster;
use rustix::process::Signal;

use crate::support::{SHORT_TTL, is_free, started};

/// A script that cleans up and exits on SIGTERM.
const EXITS_ON_TERM: &str =
    "trap 'echo TERM; exit 0' TERM; echo started; while :; do sleep 0.01; done";
/// A script that keeps running after SIGTERM.
const IGNORES_TERM: &str = "trap 'echo TERM' TERM; echo started; while :; do sleep 0.01; done";

/// Applies the fault `how` to three of the five nodes.
fn break_majority(cluster: &Cluster, how: impl Fn(&redlatch_tests::RedisServer)) {
    cluster.iter().take(3).for_each(how);
}

#[test]
fn a_command_whose_lock_is_lost_is_told_to_end() {
    let cluster = Cluster::start(5);
    let running =
        started(&cluster, &["run", "--ttl", SHORT_TTL, "--grace", "9s", "job"], EXITS_ON_TERM);
    break_majority(&cluster, |node| node.kill());
    // Redlatch exits with 76 regardless of the command's exit code.
    let ended = running.end().with_code(76);
    assert_eq!(ended.stdout, "TERM\n");
    assert!(ended.stderr.contains("could not be renewed"), "{ended:?}");
    assert!(!ended.stderr.contains("killing"), "{ended:?}");
}

#[test]
fn a_command_that_does_not_end_is_killed() {
    let cluster = Cluster::start(5);
    let running =
        started(&cluster, &["run", "--ttl", SHORT_TTL, "--grace", "5s", "job"], IGNORES_TERM);
    break_majority(&cluster, |node| node.pause());
    let ended = running.end().with_code(76);
    assert_eq!(ended.stdout, "TERM\n");
    assert!(ended.stderr.contains("the command did not stop in time; killing it"), "{ended:?}");
}

#[test]
fn a_command_is_killed_within_the_grace_after_a_restart() {
    let cluster = Cluster::start(1);
    let running = started(&cluster, &["run", "--ttl", "3h", "--grace", "1h", "job"], IGNORES_TERM);
    cluster[0].restart();

    let ended = running.end().with_code(76);
    assert_eq!(ended.stdout, "TERM\n");
    assert!(ended.stderr.contains("killing it"), "{ended:?}");
}

#[test]
fn a_lock_whose_keys_are_somebody_elses_is_lost_and_left_to_them() {
    let cluster = Cluster::start(5);
    let running =
        started(&cluster, &["run", "--ttl", SHORT_TTL, "--grace", "9s", "job"], EXITS_ON_TERM);
    break_majority(&cluster, |node| drop(node.command(&["SET", "job", "other"])));
    assert_eq!(running.end().with_code(76).stdout, "TERM\n");
    assert_eq!(cluster.holds("job", "other"), 3);
}

#[test]
fn a_command_is_ended_when_the_lock_was_held_for_as_long_as_is_allowed() {
    let cluster = Cluster::start(3);
    let running = started(
        &cluster,
        &["run", "--ttl", SHORT_TTL, "--max-hold", "12s", "--grace", "9s", "job"],
        EXITS_ON_TERM,
    );
    let ended = running.end().with_code(76);
    assert_eq!(ended.stdout, "TERM\n");
    assert!(ended.stderr.contains("it reached the limit of 12s (--max-hold)"), "{ended:?}");
    assert!(is_free(&cluster, "job"));
}

#[test]
fn a_lock_is_renewed_for_as_long_as_the_command_runs() {
    let cluster = Cluster::start(3);
    // The command runs for longer than the ttl.
    let script = "echo started; sleep 16; echo done";
    let running = started(&cluster, &["run", "--ttl", SHORT_TTL, "--grace", "1ms", "job"], script);
    assert_eq!(running.end().with_code(0).stdout, "done\n");
}

#[test]
fn what_the_command_has_started_is_ended_with_it() {
    let cluster = Cluster::start(5);
    // The shell exits immediately on SIGTERM, but its child ignores SIGTERM. The child keeps the
    // standard output open, so `end` returns only if redlatch kills the child.
    let inner = "trap '' TERM; echo started; while :; do sleep 0.01; done";
    let script = format!("sh -c \"{inner}\" & wait");
    let running =
        started(&cluster, &["run", "--ttl", SHORT_TTL, "--grace", "200ms", "job"], &script);
    break_majority(&cluster, |node| node.pause());
    running.end().with_code(76);
}

#[cfg(target_os = "linux")]
#[test]
fn the_command_does_not_outlive_redlatch() {
    let cluster = Cluster::start(3);
    let mut running =
        started(&cluster, &["run", "--ttl", SHORT_TTL, "job"], "echo started; exec sleep 600");
    running.signal(Signal::KILL);
    assert_eq!(running.ended_by(), Some(Signal::KILL.as_raw()));
    // Wait for EOF on redlatch's standard output. The command shares that pipe, so EOF shows that
    // the command has exited too.
    running.wait_for("");
}
