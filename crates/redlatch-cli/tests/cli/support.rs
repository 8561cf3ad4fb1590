//! Helpers that spawn and observe the CLI. Tests wait for output lines and exits, not for timers.

use std::ffi::OsStr;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, ExitStatus, Output, Stdio};

pub(crate) use redlatch_tests::eventually_blocking as eventually;
use redlatch_tests::{Cluster, Owner};
use rustix::process::{Pid, Signal};
use serde_json::Value;

/// The binary under test.
pub(crate) const REDLATCH: &str = env!("CARGO_BIN_EXE_redlatch");

/// The ttl of a lock that has to be renewed or to expire within a test.
///
/// The CLI runs in real time. It gets a third of this ttl to renew the lock, and a third to stop
/// its command.
pub(crate) const SHORT_TTL: &str = "15s";

/// Builds a `redlatch` command with these nodes in its environment, and none of the developer's
/// settings.
///
/// The process gets its own session, so it has no terminal, however the tests are run.
pub(crate) fn redlatch<S: AsRef<OsStr>>(
    nodes: &[String],
    args: impl IntoIterator<Item = S>,
) -> Command {
    program(REDLATCH, nodes, args)
}

/// Like [`redlatch`], but for a program that starts `redlatch`.
pub(crate) fn program<S: AsRef<OsStr>>(
    program: &str,
    nodes: &[String],
    args: impl IntoIterator<Item = S>,
) -> Command {
    let mut command = bare(program);
    command.args(args);
    // SAFETY: between fork and exec only `setsid` is called, which is async-signal-safe.
    unsafe {
        command.pre_exec(|| rustix::process::setsid().map(drop).map_err(Into::into));
    }
    if !nodes.is_empty() {
        command.env("REDLATCH_NODES", nodes.join(","));
    }
    command
}

/// Builds a command with piped output and the test settings.
pub(crate) fn bare(program: &str) -> Command {
    let mut command = with_default_signals(program);
    for name in ["NODES", "CONFIG", "RESOURCE", "FENCE", "KEY_PREFIX"] {
        command.env_remove(format!("REDLATCH_{name}"));
    }
    // Use the configuration file in this folder instead of the developer's.
    let settings = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cli");
    command.env("XDG_CONFIG_HOME", settings).env("HOME", "/nonexistent");
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Builds a command with default signal dispositions, even if the tests inherited ignored signals,
/// as under nohup or in a script's background job.
fn with_default_signals(program: &str) -> Command {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0);
    let tested = [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM];
    if tested.iter().all(|signal| mask & (1 << (signal.as_raw() - 1)) == 0) {
        return Command::new(program);
    }
    let mut command = Command::new("env");
    command.arg("--default-signal").arg(program);
    command
}

/// The exit code and output of a finished command.
#[derive(Debug)]
pub(crate) struct Ended {
    /// The exit code as shells report it: 128 + N if signal N terminated the process.
    pub(crate) code: Option<i32>,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

fn code(status: ExitStatus) -> Option<i32> {
    status.code().or_else(|| Some(128 + status.signal()?))
}

/// Removes the lines in which the CLI reports, after a second, what it is waiting for.
fn without_progress(stderr: &str) -> String {
    let starts = ["redlatch: waiting for ", "redlatch: the command has ended; the lock is held"];
    let is_progress = |line: &str| starts.iter().any(|start| line.starts_with(start));
    stderr.split_inclusive('\n').filter(|line| !is_progress(line)).collect()
}

impl From<Output> for Ended {
    fn from(output: Output) -> Self {
        Self {
            code: code(output.status),
            stdout: String::from_utf8(output.stdout).expect("UTF-8 on standard output"),
            stderr: without_progress(str::from_utf8(&output.stderr).expect("UTF-8")),
        }
    }
}

impl Ended {
    /// Asserts the exit code, and prints all output on a mismatch.
    #[track_caller]
    pub(crate) fn with_code(self, code: i32) -> Self {
        assert_eq!(self.code, Some(code), "{self:#?}");
        self
    }

    /// Checks that the standard error contains `text`.
    #[track_caller]
    pub(crate) fn assert_stderr_contains(self, text: &str) -> Self {
        assert!(self.stderr.contains(text), "no {text:?}: {self:#?}");
        self
    }

    /// Parses the standard output as JSON.
    #[track_caller]
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.stdout).expect("JSON on standard output")
    }
}

/// Runs a command to completion.
pub(crate) fn ended(mut command: Command) -> Ended {
    command.output().expect("the command starts").into()
}

/// Runs `redlatch` with these arguments to completion.
pub(crate) fn run<S: AsRef<OsStr>>(nodes: &[String], args: impl IntoIterator<Item = S>) -> Ended {
    ended(redlatch(nodes, args))
}

/// Runs `redlatch` to completion, with `input` on its standard input.
pub(crate) fn run_with_input(nodes: &[String], args: &[&str], input: &str) -> Ended {
    let mut command = redlatch(nodes, args);
    let mut child = command.stdin(Stdio::piped()).spawn().expect("the command starts");
    let mut stdin = child.stdin.take().expect("a pipe");
    // The write may fail: a process that rejects its arguments does not read its input.
    drop(stdin.write_all(input.as_bytes()));
    drop(stdin);
    child.wait_with_output().expect("the command ends").into()
}

/// A running command. `Drop` kills it, so that a failed test leaks no process.
pub(crate) struct Running {
    child: Child,
    stdout: BufReader<ChildStdout>,
}

/// Spawns a command without waiting for it.
pub(crate) fn start(mut command: Command) -> Running {
    let mut child = command.spawn().expect("the command starts");
    let stdout = BufReader::new(child.stdout.take().expect("a pipe"));
    Running { child, stdout }
}

/// Starts `redlatch ARGS -- sh -c SCRIPT`, with a standard input that stays open until the test
/// closes it.
pub(crate) fn start_script(cluster: &Cluster, args: &[&str], script: &str) -> Running {
    let mut command = redlatch(&cluster.urls(), [args, &["--", "sh", "-c", script]].concat());
    command.stdin(Stdio::piped());
    start(command)
}

/// Like [`start_script`], but waits until the script prints `started`.
pub(crate) fn started(cluster: &Cluster, args: &[&str], script: &str) -> Running {
    let mut running = start_script(cluster, args, script);
    running.wait_for("started");
    running
}

impl Running {
    pub(crate) fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    /// Takes the process's standard input, if it is piped.
    pub(crate) fn stdin(&mut self) -> Option<ChildStdin> {
        self.child.stdin.take()
    }

    /// Waits for the next line on standard output. Returns an empty string at EOF.
    pub(crate) fn line(&mut self) -> String {
        let mut line = String::new();
        self.stdout.read_line(&mut line).expect("standard output");
        line.trim_end().to_owned()
    }

    #[track_caller]
    pub(crate) fn wait_for(&mut self, expected: &str) {
        assert_eq!(self.line(), expected);
    }

    pub(crate) fn signal(&self, signal: Signal) {
        rustix::process::kill_process(self.pid(), signal).expect("it runs");
    }

    /// Waits until the process has exited, and both it and its descendants have closed its standard
    /// output.
    pub(crate) fn end(mut self) -> Ended {
        let (mut stdout, mut stderr) = (String::new(), String::new());
        self.stdout.read_to_string(&mut stdout).expect("standard output");
        if let Some(mut pipe) = self.child.stderr.take() {
            pipe.read_to_string(&mut stderr).expect("standard error");
        }
        Ended { code: code(self.status()), stdout, stderr: without_progress(&stderr) }
    }

    pub(crate) fn has_ended(&mut self) -> bool {
        self.child.try_wait().expect("the child is ours to wait for").is_some()
    }

    pub(crate) fn status(&mut self) -> ExitStatus {
        self.child.wait().expect("the child is ours to wait for")
    }

    /// Waits for the process, and returns the signal that terminated it.
    pub(crate) fn ended_by(&mut self) -> Option<i32> {
        self.status().signal()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// Counts the nodes on which any client holds the lock.
pub(crate) fn holders(cluster: &Cluster, resource: &str) -> usize {
    let owners = cluster.owner_of(resource);
    owners.iter().filter(|owner| matches!(owner, Owner::Token(_))).count()
}

/// Returns `true` if the lock can be acquired: a majority of all nodes has no key for it. Keys left
/// on a slow minority expire.
pub(crate) fn is_free(cluster: &Cluster, resource: &str) -> bool {
    holders(cluster, resource) < cluster.len().div_ceil(2)
}

/// Returns the holder's token from the first node that has a token.
pub(crate) fn token(cluster: &Cluster, resource: &str) -> Option<String> {
    cluster.owner_of(resource).into_iter().find_map(|owner| match owner {
        Owner::Token(token) => Some(token),
        Owner::Nobody | Owner::Unknown => None,
    })
}

/// Reads a file to a string.
pub(crate) fn read(path: &Path) -> String {
    std::fs::read_to_string(path).expect("a readable file")
}

/// Returns the value of a word `key=value` in a line.
pub(crate) fn word<'a>(line: &'a str, key: &str) -> &'a str {
    let value = line.split_whitespace().find_map(|word| word.strip_prefix(key)?.strip_prefix('='));
    value.unwrap_or_else(|| panic!("no {key} in {line}"))
}
