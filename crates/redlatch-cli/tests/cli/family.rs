//! `run` when the command has started processes that outlive it.

use redlatch_tests::Cluster;
use rustix::process::{Pid, Signal, test_kill_process};

use crate::support::{Running, SHORT_TTL, eventually, is_free, start_script, started};

fn next_pid(running: &mut Running) -> Pid {
    Pid::from_raw(running.line().parse().expect("a pid")).expect("a pid")
}

#[test]
fn the_lock_is_held_until_a_child_of_the_command_has_cleaned_up() {
    let cluster = Cluster::start(3);
    let child =
        "trap \"echo cleaning; read line; exit\" TERM; echo started; while :; do sleep 0.01; done";
    let mut running =
        start_script(&cluster, &["run", "job"], &format!("echo $$; sh -c '{child}'; :"));
    let shell = next_pid(&mut running);
    running.wait_for("started");
    running.signal(Signal::TERM);
    running.wait_for("cleaning");
    eventually("the shell has ended", || test_kill_process(shell).is_err());
    assert!(!is_free(&cluster, "job"));
    drop(running.stdin());
    running.end().with_code(143);
    assert!(is_free(&cluster, "job"));
}

/// A script that leaves a background process running, and prints its own process id.
const LEAVE: &str = "exec 3<&0; (read line <&3) >/dev/null 2>&1 & echo $$";

#[test]
fn the_lock_is_held_while_anything_goes_on_that_the_command_has_started() {
    let cluster = Cluster::start(3);
    let mut running = start_script(&cluster, &["run", "job"], LEAVE);
    let shell = next_pid(&mut running);
    eventually("the shell has ended", || test_kill_process(shell).is_err());
    assert!(!is_free(&cluster, "job"));
    drop(running.stdin());
    running.end().with_code(0);
    assert!(is_free(&cluster, "job"));
}

#[test]
fn a_daemon_can_be_started_on_purpose() {
    let cluster = Cluster::start(3);
    let mut running = start_script(&cluster, &["run", "--close", "job"], LEAVE);
    let daemon = running.stdin();
    running.end().with_code(0);
    assert!(is_free(&cluster, "job"));
    drop(daemon);
}

#[cfg(target_os = "linux")]
#[test]
fn a_process_in_a_session_of_its_own_is_stopped_when_the_lock_is_lost() {
    let cluster = Cluster::start(3);
    let deaf = "trap \"\" TERM; echo started; while :; do sleep 0.01; done";
    let script = format!("setsid sh -c '{deaf}' & wait");
    let args = ["run", "--ttl", SHORT_TTL, "--grace", "200ms", "job"];
    let running = started(&cluster, &args, &script);
    cluster.iter().take(2).for_each(|node| node.pause());
    // The daemon keeps the standard output open, so `end` returns only if redlatch kills the
    // daemon.
    running.end().with_code(76);
}

#[cfg(target_os = "linux")]
mod on_linux {
    use std::fs;
    use std::io::pipe;
    use std::process::Stdio;

    use super::*;
    use crate::support::{REDLATCH, ended, program, redlatch, run, start};

    /// A daemon that prints its pid, and exits when the script's input is closed.
    const DAEMON: &str = "exec 3<&0; setsid sh -c 'echo $$; exec cat <&3 >/dev/null 2>&1' &";

    fn is_running(pid: Pid) -> bool {
        fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
    }

    #[test]
    fn a_daemon_is_named_and_lives_on() {
        let cluster = Cluster::start(3);
        let mut running = start_script(&cluster, &["run", "job"], DAEMON);
        let (_input, daemon) = (running.stdin(), next_pid(&mut running));
        let said = running.end().with_code(0).stderr;
        assert!(
            said.contains("a daemon goes on")
                && said.contains("use --close")
                && said.contains(&format!("({daemon})")),
            "{said}"
        );
        assert!(is_running(daemon) && is_free(&cluster, "job"));
    }

    #[test]
    fn a_flag_waits_for_daemons_and_a_signal_stops_them() {
        let cluster = Cluster::start(3);
        let script = format!("echo $$; {DAEMON}");
        let mut running = start_script(&cluster, &["run", "--wait-for-daemons", "job"], &script);
        let (_input, shell, daemon) =
            (running.stdin(), next_pid(&mut running), next_pid(&mut running));
        eventually("the shell has ended", || test_kill_process(shell).is_err());
        assert!(!is_free(&cluster, "job"));
        running.signal(Signal::TERM);
        running.end();
        assert!(!is_running(daemon) && is_free(&cluster, "job"));
    }

    #[test]
    fn a_child_that_redlatch_had_before_is_not_waited_for() {
        let cluster = Cluster::start(1);
        let script = "exec 3<&0; cat <&3 >/dev/null 2>&1 & exec \"$0\" run job -- true";
        let mut command = program("sh", &cluster.urls(), ["-c", script, REDLATCH]);
        command.stdin(Stdio::piped());
        let mut running = start(command);
        let _input = running.stdin();
        assert_eq!(running.end().with_code(0).stderr, "");
    }

    #[test]
    fn orphans_leave_no_zombies() {
        let cluster = Cluster::start(1);
        let mut running =
            start_script(&cluster, &["run", "job"], "sh -c 'sleep 0.1 & echo $!'; cat");
        let orphan = next_pid(&mut running);
        eventually("it is reaped", || test_kill_process(orphan).is_err());
        drop(running.stdin());
        running.end().with_code(0);
    }

    #[test]
    fn the_workers_die_with_redlatch() {
        let cluster = Cluster::start(1);
        let nested = format!("'{REDLATCH}' run -n {} inner -- timeout 600", cluster[0].url());
        let wrappers = ["", "env -i", "timeout 600", "timeout 600 env -i", "setsid -w", &nested];
        for (index, wrapper) in wrappers.iter().enumerate() {
            let script = format!("{wrapper} sh -c 'echo $$; exec sleep 600'; true");
            let mut running = start_script(&cluster, &["run", &format!("job{index}")], &script);
            let worker = next_pid(&mut running);
            let children = format!("/proc/{0}/task/{0}/children", running.pid());
            let count = |children: String| children.split_whitespace().count();
            eventually("the watchdog runs", || fs::read_to_string(&children).map_or(2, count) == 2);
            running.signal(Signal::KILL);
            eventually(&format!("the worker below `{wrapper}` has ended"), || !is_running(worker));
        }
    }

    #[test]
    fn without_room_for_a_thread_the_error_names_that() {
        // No thread can have a stack of this size. A limit on processes would not bind root.
        let mut command = redlatch(&Cluster::start(1).urls(), ["run", "job", "--", "true"]);
        command.env("RUST_MIN_STACK", (1_u64 << 60).to_string());
        ended(command).with_code(70).assert_stderr_contains("cannot start the thread");
    }

    #[test]
    fn a_log_that_nobody_reads_does_not_delay_the_stop() {
        let cluster = Cluster::start(1);
        let (_reader, writer) = pipe().expect("a pipe");
        let args = ["run", "--max-hold", "10s", "job", "--", "sh", "-c", "echo $$; exec yes >&2"];
        let mut command = redlatch(&cluster.urls(), args);
        command.stderr(writer);
        let mut running = start(command);
        let job = next_pid(&mut running);
        eventually("the command has ended", || !is_running(job));
    }

    #[test]
    fn a_leader_that_loses_its_lock_while_it_stops_is_not_started_again() {
        let cluster = Cluster::start(1);
        let script = "trap 'echo stopping' TERM; echo started; while :; do sleep 0.01; done";
        let mut running = started(&cluster, &["lead", "--ttl", SHORT_TTL, "job"], script);
        running.signal(Signal::TERM);
        running.wait_for("stopping");
        run(&cluster.urls(), ["revoke", "--now", "job"]).with_code(0);
        assert!(!running.end().with_code(143).stdout.contains("started"));
    }

    #[test]
    fn a_daemon_is_asked_to_end_although_the_command_does_not() {
        let cluster = Cluster::start(1);
        let daemon = "trap \"echo asked; exit\" TERM; echo started; while :; do sleep 0.01; done";
        let script = format!("setsid sh -c '{daemon}' & trap '' TERM; cat");
        let mut running =
            started(&cluster, &["run", "--ttl", SHORT_TTL, "--grace", "10m", "job"], &script);
        run(&cluster.urls(), ["revoke", "--now", "job"]).with_code(0);
        running.wait_for("asked");
        drop(running.stdin());
        running.end().with_code(76);
    }

    #[test]
    fn a_job_that_ignores_an_interrupt_is_terminated() {
        let cluster = Cluster::start(1);
        let script = "(echo started; exec sleep 600) & wait";
        let running = started(&cluster, &["run", "job"], script);
        running.signal(Signal::INT);
        assert_eq!(running.end().with_code(130).stderr, "");
    }

    #[test]
    fn few_open_files_are_enough() {
        let cluster = Cluster::start(3);
        let script = "ulimit -n 32; exec \"$0\" run job -- echo ran";
        let ended = ended(program("sh", &cluster.urls(), ["-c", script, REDLATCH])).with_code(0);
        assert_eq!(ended.stdout, "ran\n");
    }
}
