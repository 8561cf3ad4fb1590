//! Cases of `run --once` and `revoke` that the shared table of cases in `tests/conformance` cannot
//! express.

use redlatch_tests::{Cluster, unique_resource};
use rustix::process::Signal;

use crate::support::{SHORT_TTL, is_free, run, started};

#[test]
fn a_failed_job_is_named_and_a_host_that_skips_it_is_silent_and_exits_with_0() {
    let cluster = Cluster::start(3);
    let fails =
        |script| run(&cluster.urls(), ["run", "--once", "10m", "report", "--", "sh", "-c", script]);
    assert!(fails("exit 3").with_code(3).stderr.contains("job report has failed with exit code 3"));
    assert_eq!(fails("exit 75").with_code(75).stderr, "", "a line would make the code redlatch's");
    let once = || run(&cluster.urls(), ["run", "--once", "10m", "report", "--", "echo", "ran"]);
    assert_eq!(once().with_code(0).stdout, "ran\n");
    let late = once().with_code(0);
    assert_eq!([late.stdout, late.stderr], ["", ""]);
    let verbose = run(&cluster.urls(), ["run", "-v", "--once", "10m", "report", "--", "true"]);
    assert!(
        verbose.with_code(0).stderr.contains("job report was skipped: another client has run it")
    );
    let status = run(&cluster.urls(), ["status", "report"]).with_code(0);
    assert!(status.stdout.contains(": done; the job can run again in "), "{status:?}");
}

#[test]
fn a_job_that_a_signal_has_stopped_is_not_done_although_it_exits_with_0() {
    let cluster = Cluster::start(3);
    let traps =
        "ulimit -c 0; trap 'exit 0' TERM HUP QUIT; echo started; while :; do sleep 0.01; done";
    let leaves_it =
        "(while kill -0 $$ 2>/dev/null; do sleep 0.01; done; echo started; sleep 600) &";
    for (script, signals) in [
        (traps, &[Signal::TERM, Signal::CONT][..]),
        (traps, &[Signal::HUP]),
        (traps, &[Signal::QUIT]),
        (leaves_it, &[Signal::TERM]),
    ] {
        let job = unique_resource("report");
        let running = started(&cluster, &["run", "--once", "10m", &job], script);
        signals.iter().for_each(|signal| running.signal(*signal));
        running.end().with_code(128 + signals[0].as_raw()).assert_stderr_contains("it is not done");
        assert!(is_free(&cluster, &job));
    }
}

#[test]
fn a_waiter_that_took_the_lock_over_does_not_wait_for_itself() {
    let cluster = Cluster::start(1);
    let nonce = "0123456789abcdef".repeat(2);
    cluster[0].command(&["SET", "job", &format!("{nonce}00000003"), "EX", "600"]);
    cluster[0].command(&["ZADD", "redlatch:queue:{job}", "1", &nonce, "2", &"a".repeat(32)]);
    assert!(run(&cluster.urls(), ["status", "job"]).stdout.contains("1 waiting"));
}

#[test]
fn a_revoked_lock_stops_the_command_of_its_holder() {
    let cluster = Cluster::start(3);
    let nodes = cluster.urls();
    let free = run(&nodes, ["revoke", "job"]).with_code(1);
    assert!(free.stdout.starts_with("job: free\n"), "{free:?}");
    let running = started(&cluster, &["run", "--ttl", SHORT_TTL, "job"], "echo started; read go");
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let holder = format!("job: held by {host} (pid {}) since 2", running.pid());
    crate::support::eventually("status names the holder", || {
        run(&nodes, ["status", "job"]).with_code(0).stdout.starts_with(&holder)
    });
    let revoked = run(&nodes, ["revoke", "job"]).with_code(0);
    assert!(revoked.stdout.starts_with("job: revoked, and free in "), "{revoked:?}");
    running.end().with_code(76);
    run(&nodes, ["revoke", "--now", "job"]);
    assert_eq!(run(&nodes, ["run", "job", "--", "echo", "next"]).with_code(0).stdout, "next\n");
}
