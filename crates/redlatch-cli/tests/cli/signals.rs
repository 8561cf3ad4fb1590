//! Signals to `run` and `acquire`, without a terminal.

use redlatch_tests::{Cluster, FaultProxy, unique_resource};
use rustix::process::Signal;

use crate::support::{eventually, is_free, program, redlatch, run, start, start_script, started};

/// A script that prints each signal that it receives, and exits with 3 on TERM.
///
/// The script's `sleep` children receive the same signals, which the shell reports on standard
/// error. `ulimit` keeps those children from dumping core.
const PRINTS_SIGNALS: &str = "
    ulimit -c 0
    for name in HUP INT QUIT USR1 USR2 CONT WINCH; do trap \"echo $name\" $name; done
    trap 'echo TERM; exit 3' TERM
    echo started
    while :; do sleep 0.01; done";

#[test]
fn every_signal_is_passed_on_once() {
    let cluster = Cluster::start(3);
    let mut running = started(&cluster, &["run", "job"], PRINTS_SIGNALS);
    let signals = [
        (Signal::HUP, "HUP"),
        (Signal::INT, "INT"),
        (Signal::QUIT, "QUIT"),
        (Signal::USR1, "USR1"),
        (Signal::USR2, "USR2"),
        (Signal::CONT, "CONT"),
        (Signal::WINCH, "WINCH"),
    ];
    for (signal, name) in signals {
        running.signal(signal);
        running.wait_for(name);
    }
    running.signal(Signal::TERM);
    // Check that no signal was delivered twice. A duplicate would appear before TERM in the output.
    let ended = running.end().with_code(3);
    assert_eq!(ended.stdout, "TERM\n");
    assert!(!ended.stderr.contains("redlatch:"), "{ended:?}");
    assert!(is_free(&cluster, "job"));
}

#[test]
fn a_command_that_a_signal_ends_is_told_by_its_code_and_its_lock_is_released() {
    let cluster = Cluster::start(3);
    for (signal, code) in [(Signal::INT, 130), (Signal::TERM, 143), (Signal::HUP, 129)] {
        let resource = unique_resource("ended");
        let running = started(&cluster, &["run", &resource], "echo started; exec sleep 600");
        running.signal(signal);
        running.end().with_code(code);
        assert!(is_free(&cluster, &resource), "{signal:?}");
    }
}

#[test]
fn an_interrupt_of_the_whole_process_group_comes_once_and_releases_the_lock() {
    let cluster = Cluster::start(3);
    let mut running = started(&cluster, &["run", "job"], PRINTS_SIGNALS);
    let group = || rustix::process::kill_process_group(running.pid(), Signal::INT);
    group().expect("a process group");
    running.wait_for("INT");
    running.signal(Signal::TERM);
    assert_eq!(running.end().with_code(3).stdout, "TERM\n");
    assert!(is_free(&cluster, "job"));
}

#[test]
fn a_command_is_stopped_and_goes_on() {
    let cluster = Cluster::start(3);
    let script = "echo $$; echo started; while read line; do :; done";
    let mut running = start_script(&cluster, &["run", "job"], script);
    let pid = running.line();
    running.wait_for("started");
    running.signal(Signal::TSTP);
    let stat = std::path::PathBuf::from(format!("/proc/{pid}/stat"));
    if stat.exists() {
        eventually("the command stands still", || crate::support::read(&stat).contains(") T "));
    }
    running.signal(Signal::CONT);
    drop(running.stdin());
    running.end().with_code(0);
}

#[test]
fn a_wait_for_a_lock_is_ended_by_a_signal_and_leaves_nothing() {
    let cluster = Cluster::start(3);
    for command in ["run", "acquire"] {
        let resource = unique_resource("waiting");
        let lease = run(&cluster.urls(), ["acquire", &resource]).with_code(0).stdout;
        let proxy = FaultProxy::start(&cluster[0]);
        let mut nodes = cluster.urls();
        nodes[0] = proxy.url();
        let mut args = vec![command, "--wait", "1h", &resource];
        if command == "run" {
            args.extend(["--", "echo", "ran"]);
        }
        let running = start(redlatch(&nodes, args));
        eventually("it has asked", || proxy.count("EVALSHA") >= 1);
        running.signal(Signal::TERM);
        assert_eq!(running.end().with_code(143).stdout, "", "{command}");
        crate::support::run_with_input(&cluster.urls(), &["release"], &lease).with_code(0);
        eventually("the lock is free", || is_free(&cluster, &resource));
    }
}

#[cfg(target_os = "linux")]
#[test]
fn the_end_of_the_command_is_noticed_with_sigchld_blocked() {
    let cluster = Cluster::start(1);
    let args =
        ["--block-signal=CHLD", crate::support::REDLATCH, "run", "job", "--", "sleep", "0.1"];
    start(program("env", &cluster.urls(), args)).end().with_code(0);
}

#[cfg(target_os = "linux")]
#[test]
fn a_signal_that_is_ignored_from_the_start_stays_so() {
    let cluster = Cluster::start(3);
    let script = format!(
        "trap '' HUP; exec {} run job -- sh -c 'echo started; exec sleep 600'",
        crate::support::REDLATCH
    );
    let mut running = start(program("sh", &cluster.urls(), ["-c", &script]));
    running.wait_for("started");
    running.signal(Signal::HUP);
    running.signal(Signal::TERM);
    // Expect 143, the exit code for TERM. If HUP were not ignored, it would have ended the command
    // first.
    running.end().with_code(143);
}
