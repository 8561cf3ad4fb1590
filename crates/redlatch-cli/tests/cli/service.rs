//! The CLI under a service manager. `tests/services` tests the table of signals.

use std::iter;
use std::os::unix::fs::symlink;
use std::process::Stdio;

use redlatch_tests::Cluster;
use rustix::process::Signal;

use crate::support::{
    REDLATCH, Running, SHORT_TTL, ended, eventually, holders, is_free, program, redlatch, run,
    start, start_script, started,
};

/// Returns a script that starts a worker and a daemon, and then runs the shell code `ending`.
///
/// Both processes outlive the script. Each prints a line if it is stopped, and exits when
/// redlatch's input is closed.
fn leaving_both(ending: &str) -> String {
    // Block in `wait` instead of `read`: a shell misses a signal that arrives just before its
    // `read` blocks, but not one that arrives just before a `wait`.
    let process = r#"cat <&3 5>&- & trap "echo $0; exit" TERM; exec 5>&-; wait"#;
    format!(
        "exec 3<&0 4>&1
        : $(sh -c '{process}' worker 5>&1 >&4 & setsid sh -c '{process}' daemon 5>&1 >&4 &)
        {ending}"
    )
}

/// Starts `redlatch ARGS job -- sh -c SCRIPT`, with its log on standard output.
fn start_with_log(cluster: &Cluster, args: &str, script: &str) -> Running {
    let words = ["-c", r#"exec "$0" "$@" 2>&1"#, REDLATCH].into_iter().chain(args.split(' '));
    let mut command = program("sh", &cluster.urls(), words);
    command.args(["job", "--", "sh", "-c", script]).stdin(Stdio::piped());
    start(command)
}

/// Waits until redlatch logs `text`. The script must print nothing before.
#[track_caller]
fn wait_for_log(running: &mut Running, text: &str) {
    let mut log = iter::repeat_with(|| running.line()).take_while(|it| it.starts_with("redlatch"));
    assert!(log.any(|line| line.contains(text)), "no {text:?}");
}

#[test]
fn a_standby_says_once_when_each_outage_begins_and_ends() {
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    node.command(&["SET", "job", "a leader", "PX", "600000"]);
    let mut standby = start_with_log(&cluster, "lead", "echo leads");
    let mut expect = |text| {
        let line = standby.line();
        assert!(line.contains(text), "no {text:?} in {line:?}");
    };
    expect("waiting for lock job");

    node.command(&["SAVE"]);
    node.kill();
    expect("refused");
    node.restart();
    expect("the nodes can be used again");

    // Make the node run out of memory. Only an acquire fails in this kind of outage; an inspection
    // of the lock would not reveal it.
    node.command(&["CONFIG", "SET", "maxmemory", "1"]);
    node.command(&["DEL", "job"]);
    expect("OOM");
    node.command(&["CONFIG", "SET", "maxmemory", "0"]);
    expect("the nodes can be used again");
    expect("elected");
}

#[test]
fn a_leader_says_when_the_next_node_may_be_restarted() {
    let cluster = Cluster::start(3);
    let mut leader = start_with_log(&cluster, &format!("lead --ttl {SHORT_TTL}"), "exec cat");
    wait_for_log(&mut leader, "elected");
    eventually("all nodes have the key", || holders(&cluster, "job") == 3);

    // The lock would not survive the second restart if that came too early.
    for node in [&cluster[0], &cluster[1]] {
        node.restart();
        let lacks = format!("lock job lacks the vote of {}; reboot no other node", node.addr());
        assert_eq!(leader.line(), format!("redlatch: {lacks}"));
        assert_eq!(leader.line(), "redlatch: all nodes vote for lock job again");
    }
}

#[test]
fn a_crash_stops_the_processes_that_would_keep_the_lock() {
    let cluster = Cluster::start(1);
    for (args, ending, code, stopped) in [
        ("lead", "kill -9 $$", 137, "daemon worker"),
        ("run", "kill -9 $$", 137, "daemon worker"),
        ("lead --wait-for-daemons", "kill -9 $$", 137, "daemon worker"),
        ("lead", "exit 3", 3, "daemon worker"),
        ("lead --close", "exit 0", 0, ""),
        ("lead --close", "exit 3", 3, ""),
        ("lead --close", "kill -9 $$", 137, ""),
    ] {
        let args: Vec<_> = args.split(' ').chain(["--grace=1m", "job"]).collect();
        let mut running = start_script(&cluster, &args, &leaving_both(ending));
        let input = running.stdin();
        running.status();
        assert!(is_free(&cluster, "job"));

        drop(input);
        let output = running.end().with_code(code).stdout;
        let mut lines: Vec<_> = output.lines().collect();
        lines.sort_unstable();
        assert_eq!(lines.join(" "), stopped, "{args:?}, {ending}");
    }
}

#[test]
fn what_a_failed_leader_has_started_is_killed_if_it_does_not_stop() {
    let cluster = Cluster::start(1);
    // Both processes keep the standard output open, so `end` returns only if they are killed.
    let script = "trap '' TERM; setsid sleep 600 & sleep 600 & exit 3";
    let running = start_script(&cluster, &["lead", "--grace=200ms", "job"], script);
    running.end().with_code(3).assert_stderr_contains("killing it");
    assert!(is_free(&cluster, "job"));
}

/// Starts a leader whose command leaves only a daemon behind, and waits until redlatch reports it.
///
/// The daemon prints `stopped` if it gets SIGTERM, and exits when redlatch's input is closed.
fn lead_with_daemon(cluster: &Cluster, flags: &str) -> Running {
    let script = r#"exec 3<&0 4>&1
        : $(setsid sh -c 'cat <&3 >&4 & trap "echo stopped; exit" TERM; exec >&4; wait' &)"#;
    let mut running = start_with_log(cluster, &format!("lead {flags}"), script);
    wait_for_log(&mut running, "the lock is held until");
    running
}

/// Returns the next line that is not from redlatch.
fn next_output(running: &mut Running) -> String {
    iter::repeat_with(|| running.line()).find(|it| !it.starts_with("redlatch")).expect("a line")
}

#[test]
fn a_leader_keeps_its_lock_until_its_daemon_ends() {
    let cluster = Cluster::start(1);
    let mut running = lead_with_daemon(&cluster, "--grace=1m");
    assert!(!is_free(&cluster, "job"));

    drop(running.stdin());
    running.end().with_code(0);
    assert!(is_free(&cluster, "job"));
}

#[test]
fn a_signal_stops_the_daemon_of_a_leader() {
    let cluster = Cluster::start(1);
    for flags in ["--grace=1m", "--grace=1m --signal-command-only"] {
        for signal in [Signal::TERM, Signal::INT, Signal::QUIT, Signal::HUP] {
            let mut running = lead_with_daemon(&cluster, flags);
            running.signal(signal);
            assert_eq!(next_output(&mut running), "stopped", "{flags}, {signal:?}");

            running.end().with_code(0);
            assert!(is_free(&cluster, "job"));
        }
    }
}

#[test]
fn a_leader_that_loses_its_lock_stops_its_daemon_before_it_starts_another() {
    let cluster = Cluster::start(1);
    let mut running = lead_with_daemon(&cluster, &format!("--ttl={SHORT_TTL} --grace=1m"));

    run(&cluster.urls(), ["revoke", "--now", "job"]).with_code(0);
    assert_eq!(next_output(&mut running), "stopped");
    wait_for_log(&mut running, "elected");
}

#[test]
fn the_daemon_of_a_leader_does_not_outlive_redlatch() {
    let cluster = Cluster::start(1);
    let mut running = lead_with_daemon(&cluster, "--grace=1m");
    let _input = running.stdin();

    // The daemon keeps the standard output open, so `end` returns only if it is killed.
    running.signal(Signal::KILL);
    running.end().with_code(137);
}

#[test]
fn nor_does_the_daemon_of_a_leader_whose_command_still_runs() {
    let cluster = Cluster::start(1);
    let script = "exec 3<&0; setsid cat <&3 & wait";
    let mut running = start_with_log(&cluster, "lead --verbose --grace=1m", script);
    let _input = running.stdin();
    wait_for_log(&mut running, "watching the daemon");

    running.signal(Signal::KILL);
    running.end().with_code(137);
}

#[test]
fn a_lost_lock_stops_the_daemon_of_a_command_that_has_ended() {
    let cluster = Cluster::start(1);
    let args = format!("run --ttl={SHORT_TTL} --grace=1m");
    let mut running = start_with_log(&cluster, &args, &leaving_both("exit 0"));
    let input = running.stdin();
    wait_for_log(&mut running, "the lock is held until");

    run(&cluster.urls(), ["revoke", "--now", "job"]).with_code(0);
    running.status();

    drop(input);
    let output = running.end().with_code(76).stdout;
    assert!(output.lines().any(|line| line == "daemon"), "{output}");
}

#[test]
fn other_endings_leave_the_lock_to_the_workers() {
    let cluster = Cluster::start(1);
    for (args, code) in [("lead", 0), ("run", 3), ("lead --wait-for-daemons", 3)] {
        let mut running = start_with_log(&cluster, args, &leaving_both(&format!("exit {code}")));
        wait_for_log(&mut running, "the lock is held until");
        drop(running.stdin());
        running.end().with_code(code);
    }
}

#[test]
fn with_the_flag_the_workers_get_a_signal_only_when_the_command_has_ended() {
    let cluster = Cluster::start(1);
    let master = "trap 'echo reloaded' HUP; trap 'echo drained; exit' TERM; echo started
        while :; do sleep 0.01; done";
    let args = ["lead", "--signal-command-only", "--grace=1m", "job"];
    let mut running = started(&cluster, &args, &leaving_both(master));

    running.signal(Signal::HUP);
    running.wait_for("reloaded");
    running.signal(Signal::TERM);
    running.wait_for("drained");
    let mut stopped = [running.line(), running.line()];
    stopped.sort();
    assert_eq!(stopped, ["daemon", "worker"]);
    running.end().with_code(0).assert_stderr_contains("elected");
}

#[test]
fn with_the_flag_a_lost_lock_stops_the_workers_while_the_command_runs() {
    let cluster = Cluster::start(1);
    let args = ["run", "--signal-command-only", "--ttl", SHORT_TTL, "--grace=10m", "job"];
    let mut running = started(&cluster, &args, &leaving_both("trap '' TERM; echo started; cat"));

    run(&cluster.urls(), ["revoke", "--now", "job"]).with_code(0);
    let mut stopped = [running.line(), running.line()];
    stopped.sort();
    assert_eq!(stopped, ["daemon", "worker"]);
    assert!(!running.has_ended());

    drop(running.stdin());
    running.end().with_code(76);
}

#[test]
fn a_later_signal_does_not_hide_a_stop() {
    let cluster = Cluster::start(1);
    let master = "trap 'echo draining' TERM; trap exit USR1; echo started
        while :; do sleep 0.01; done";
    let args = ["run", "--signal-command-only", "--grace=1m", "job"];
    let mut running = started(&cluster, &args, &leaving_both(master));

    running.signal(Signal::TERM);
    running.wait_for("draining");
    running.signal(Signal::USR1);
    eventually("the workers are stopped", || running.has_ended());
}

#[test]
fn a_job_that_an_alarm_has_cut_short_is_not_done() {
    let cluster = Cluster::start(1);
    let script = "trap 'exit 0' ALRM; echo started; while :; do sleep 0.01; done";
    let running = started(&cluster, &["run", "--once=1h", "job"], script);
    running.signal(Signal::ALARM);
    running.end().with_code(142).assert_stderr_contains("not done");
}

#[test]
fn the_command_gets_the_sockets_and_the_watchdog_only_if_they_were_for_redlatch() {
    let cluster = Cluster::start(1);
    for (verb, given, expected) in [("run", "$$", "$$"), ("lead", "$$", "$$"), ("run", "1", "1")] {
        let script = format!(
            r#"LISTEN_PID={given} WATCHDOG_PID={given} exec "$0" {verb} job -- \
            sh -c '[ $LISTEN_PID,$WATCHDOG_PID = {expected},{expected} ] && echo open >&3' 3>&1"#
        );
        let output = ended(program("sh", &cluster.urls(), ["-c", &script, REDLATCH]));
        assert_eq!(output.with_code(0).stdout, "open\n");
    }
}

#[test]
fn an_operator_learns_which_settings_are_used() {
    let cluster = Cluster::start(1);
    let with = |args: &str, variables: &[(&str, &str)]| {
        let mut command = redlatch(&cluster.urls(), args.split(' '));
        command.envs(variables.iter().copied());
        ended(command)
    };

    let origin = r#"redlatch.toml; key prefix "a:""#;
    with("status -v --key-prefix=a: job", &[]).assert_stderr_contains(origin);
    assert!(with("doctor --key-prefix=a:", &[]).stdout.contains(origin));
    let report = with("doctor --json --config=/dev/null --key-prefix=a:", &[]).json();
    assert_eq!([&report["config"], &report["key_prefix"]], ["/dev/null", "a:"]);

    let guess = [("REDLATCH_KEY_PREFIX", "a:")];
    let advice = r#"used the key prefix "" here. If it has held locks, keep that prefix"#;
    with("status job", &guess).with_code(1).assert_stderr_contains(advice);
    for args in [
        "run job -- echo ran",
        "run --once=1h job -- echo ran",
        "lead -q job -- echo ran",
        "acquire job",
    ] {
        assert_eq!(with(args, &guess).with_code(64).assert_stderr_contains(advice).stdout, "");
    }

    let file = cluster[0].directory().join("prefix.toml");
    std::fs::write(&file, "key_prefix = 'a:'").unwrap();
    let from_file = format!("--config={}", file.display());
    for flag in ["--key-prefix=", "--key-prefix=a:", "--key-prefix=b:", &from_file] {
        assert_eq!(with(&format!("run {flag} job -- true"), &guess).with_code(0).stderr, "");
    }
    let other = with(&format!("acquire {from_file} job"), &[("REDLATCH_KEY_PREFIX", "b:")]);
    other.with_code(64).assert_stderr_contains(r#"used the key prefix "a:""#);

    // Use a symlink loop as the configuration folder: not even root can search it.
    let folder = cluster[0].directory().join("loop");
    symlink(&folder, &folder).unwrap();
    let home = [("REDLATCH_CONFIG", ""), ("XDG_CONFIG_HOME", folder.to_str().unwrap())];
    with("status job", &home).assert_stderr_contains("cannot look for");

    let address = cluster[0].url().replace("//", "//:sesame\n@");
    let refused = with("status job", &[("REDLATCH_NODES", &address)]).with_code(64);
    assert!(!refused.assert_stderr_contains("line break").stderr.contains("sesame"));
}
