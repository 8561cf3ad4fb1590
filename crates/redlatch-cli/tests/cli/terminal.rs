//! `run` at a terminal. Each test opens a pseudo-terminal.

use std::fs::{File, OpenOptions};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::process::Stdio;

use redlatch_tests::{Cluster, unique_resource};
use rustix::process::Signal;
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};

use crate::support::{REDLATCH, Running, bare, is_free, run, start};

/// Starts `redlatch run` in the foreground of a terminal. Its standard output is a pipe.
fn start_at_terminal(cluster: &Cluster, resource: &str, script: &str) -> (Running, File) {
    start_program(cluster, REDLATCH, &["run", resource, "--", "sh", "-c", script])
}

fn start_program(cluster: &Cluster, program: &str, args: &[&str]) -> (Running, File) {
    let keyboard = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).expect("a pseudo-terminal");
    grantpt(&keyboard).expect("its other end");
    unlockpt(&keyboard).expect("its other end");
    let name = ptsname(&keyboard, Vec::new()).expect("its name");
    let name = name.to_str().expect("an ASCII name");
    let terminal = OpenOptions::new().read(true).write(true).open(name).expect("its other end");
    let mut command = bare(program);
    command.args(args);
    command.env("REDLATCH_NODES", cluster.urls().join(","));
    command.stdin(Stdio::from(terminal));
    // SAFETY: between fork and exec only `setsid` and `ioctl` are called, plain system calls that
    // are safe there.
    unsafe {
        command.pre_exec(|| {
            rustix::process::setsid()?;
            rustix::process::ioctl_tiocsctty(rustix::stdio::stdin())?;
            Ok(())
        });
    }
    let mut running = start(command);
    running.wait_for("started");
    (running, keyboard.into())
}

#[test]
fn control_c_reaches_the_command_once() {
    let cluster = Cluster::start(3);
    let script = "ulimit -c 0; trap 'echo INT' INT; trap 'echo QUIT' QUIT; trap 'echo USR1' USR1
        trap 'echo TERM; exit 3' TERM; echo started; while :; do sleep 0.01; done";
    let (mut running, mut keyboard) = start_at_terminal(&cluster, "job", script);
    for (key, name) in [(b"\x03", "INT"), (b"\x1c", "QUIT")] {
        keyboard.write_all(key).expect("a key press");
        running.wait_for(name);
    }
    // USR1 and TERM cannot come from a key press, so the terminal has not sent them to the command.
    // Redlatch has to forward them.
    running.signal(Signal::USR1);
    running.wait_for("USR1");
    running.signal(Signal::TERM);
    let ended = running.end().with_code(3);
    assert_eq!(ended.stdout, "TERM\n");
    assert!(is_free(&cluster, "job"));
}

#[test]
fn control_c_releases_the_lock_of_a_command_that_it_ends() {
    let cluster = Cluster::start(3);
    let script = "echo started; exec sleep 600";
    let (running, mut keyboard) = start_at_terminal(&cluster, "job", script);
    keyboard.write_all(b"\x03").expect("a key press");
    running.end().with_code(130);
    assert!(is_free(&cluster, "job"));
}

/// Redlatch has to die of SIGINT itself. If it exited normally, with any exit code, Bash would
/// continue with the rest of the script.
#[test]
fn control_c_ends_the_script_around_the_command() {
    let cluster = Cluster::start(3);
    let script = format!("{REDLATCH} run job -- sh -c 'echo started; exec sleep 600'; echo next");
    let (running, mut keyboard) = start_program(&cluster, "bash", &["-c", &script]);
    keyboard.write_all(b"\x03").expect("a key press");
    assert_eq!(running.end().with_code(130).stdout, "");
    assert!(is_free(&cluster, "job"));
}

#[test]
fn the_command_can_read_the_terminal() {
    let cluster = Cluster::start(3);
    let script = "echo started; read line; echo \"got $line\"";
    let (running, mut keyboard) = start_at_terminal(&cluster, "job", script);
    keyboard.write_all(b"hello\n").expect("key presses");
    assert_eq!(running.end().with_code(0).stdout, "got hello\n");
}

/// A signal sent with `kill` reaches only redlatch, unlike Ctrl-C. So redlatch has to stop the
/// command's descendants itself, or they would outlive the command.
#[cfg(target_os = "linux")]
#[test]
fn whoever_the_command_has_started_ends_with_it() {
    let cluster = Cluster::start(3);
    let endless = "echo started; while :; do sleep 0.01; done";
    let shell = format!("sh -c '{endless}'; :");
    // Also try Python: unlike a shell, it closes inherited file descriptors in its children, so
    // redlatch cannot track them through an inherited pipe.
    let python = format!(
        "exec python3 -c 'import subprocess; subprocess.call([\"sh\", \"-c\", \"{endless}\"])'"
    );
    for (signal, code) in [(Signal::USR1, 138), (Signal::TERM, 143), (Signal::HUP, 129)] {
        for script in [&shell, &python] {
            let resource = unique_resource("started");
            let (running, _keyboard) = start_at_terminal(&cluster, &resource, script);
            running.signal(signal);
            running.end().with_code(code);
            assert!(is_free(&cluster, &resource));
        }
    }
}

/// The command is a Python program, because Python closes inherited file descriptors in the workers
/// that it spawns. Redlatch has to find such workers without the help of an inherited pipe.
#[cfg(target_os = "linux")]
#[test]
fn the_lock_is_held_for_workers_that_outlive_the_command() {
    let cluster = Cluster::start(3);
    let worker = "while kill -0 $0 2>/dev/null; do sleep 0.01; done; echo alone; read line";
    let job = "import os, subprocess, sys; print('started', flush=True); \
               subprocess.Popen(['sh', '-c', sys.argv[1], str(os.getpid())])";
    let args = ["run", "job", "--", "python3", "-c", job, worker];
    let (mut running, mut keyboard) = start_program(&cluster, REDLATCH, &args);
    running.wait_for("alone");
    let next = ["run", "--wait", "0", "job", "--", "true"];
    crate::support::run(&cluster.urls(), next).with_code(75);
    keyboard.write_all(b"\n").expect("the terminal is open");
    running.end().with_code(0);
    assert!(is_free(&cluster, "job"));
}

/// Only on Linux can redlatch tell whether a signal came from a key press or from `kill`.
#[cfg(target_os = "linux")]
mod origins {
    use std::fs::File;
    use std::io::Write;
    use std::iter;
    use std::time::{Duration, Instant};

    use redlatch_tests::Cluster;
    use rustix::process::{Signal, WaitId, WaitIdOptions, waitid};

    use super::start_program;
    use crate::support::{REDLATCH, Running, eventually};

    const KEYS: [(u8, Signal, &str); 2] =
        [(0x03, Signal::INT, "SIGINT"), (0x1c, Signal::QUIT, "SIGQUIT")];

    /// Prints the signals that it gets, and exits after a minute without a signal.
    const REPORTER: &str = "from signal import *
wanted = [SIGINT, SIGQUIT, SIGUSR1]
pthread_sigmask(SIG_BLOCK, wanted)
print('started', flush=True)
while got := sigtimedwait(wanted, 60):
    print(Signals(got.si_signo).name, flush=True)";

    #[test]
    fn a_signal_from_a_process_is_passed_on_and_one_from_a_key_is_not() {
        let cluster = Cluster::start(1);
        let (mut running, mut keyboard) = start_reporter(&cluster);
        for (key, signal, name) in KEYS {
            running.signal(signal);
            running.wait_for(name);

            // Suspend redlatch until the command has reported the key press. Otherwise, if redlatch
            // wrongly forwarded the signal, the kernel could coalesce the two signals.
            running.signal(Signal::STOP);
            waitid(WaitId::Pid(running.pid()), WaitIdOptions::STOPPED).expect("a child");
            keyboard.write_all(&[key]).expect("a key press");
            running.wait_for(name);

            running.signal(Signal::CONT);
            assert_eq!(passed_on(&mut running), "");
        }
    }

    #[test]
    fn a_key_that_a_wrapper_forwards_is_not_passed_on_but_a_later_signal_is() {
        let cluster = Cluster::start(1);
        let (mut running, mut keyboard) = start_reporter(&cluster);
        for (key, signal, name) in KEYS {
            let mut copies = String::new();
            eventually("the test forwards a key within 0.5 s", || {
                let begun = Instant::now();
                keyboard.write_all(&[key]).expect("a key press");
                running.wait_for(name);
                assert_eq!(passed_on(&mut running), "");

                running.signal(signal);
                copies = passed_on(&mut running);
                begun.elapsed() < Duration::from_millis(500)
            });
            assert_eq!(copies, "");
        }

        eventually("INT is passed on again", || {
            running.signal(Signal::INT);
            passed_on(&mut running).contains("SIGINT")
        });
    }

    fn start_reporter(cluster: &Cluster) -> (Running, File) {
        start_program(cluster, REDLATCH, &["run", "job", "--", "python3", "-c", REPORTER])
    }

    /// Returns the signals that redlatch has forwarded to the command. Sends USR1 as an end marker,
    /// which redlatch handles after those signals.
    fn passed_on(running: &mut Running) -> String {
        running.signal(Signal::USR1);
        iter::repeat_with(|| running.line())
            .inspect(|line| assert_ne!(line, "", "the command has ended"))
            .take_while(|line| line != "SIGUSR1")
            .collect()
    }
}

#[test]
fn a_node_that_may_evict_is_named_once_except_under_cron() {
    let cluster = Cluster::start(1);
    cluster[0].command(&["CONFIG", "SET", "maxmemory", "100mb"]);
    cluster[0].command(&["CONFIG", "SET", "maxmemory-policy", "volatile-lru"]);

    for (args, warnings) in [
        ("run job -- true", 0),
        ("status job", 0),
        ("doctor -v", 0),
        ("lead -q job -- true", 0),
        ("lead job -- true", 1),
        ("run -v job -- true", 1),
        ("status -v job", 1),
        ("acquire -v other", 1),
    ] {
        let stderr = run(&cluster.urls(), args.split(' ')).stderr;
        assert_eq!(stderr.matches("may evict").count(), warnings, "{args}: {stderr}");
    }

    let script = r#"echo started; exec "$0" run job -- true 2>/dev/tty"#;
    let (running, screen) = start_program(&cluster, "sh", &["-c", script, REDLATCH]);
    running.end().with_code(0);
    let mut lines = BufReader::new(screen).lines().map_while(Result::ok);
    assert!(lines.any(|line| line.contains("may evict") && line.contains("noeviction")));
}
