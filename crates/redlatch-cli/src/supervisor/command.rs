//! Starts the supervised command so that it cannot outlive redlatch, and thus the lock.
//!
//! Two helper processes ensure that. The *launcher* asks Linux to kill it when redlatch dies, and
//! then execs the command. The *watchdog* waits for redlatch to die, and then kills the command's
//! descendants. They are orphans by then, so it finds them by a variable of their environment, and
//! by their process groups.
//!
//! Both helpers have to run our code, and running code between fork and exec requires `unsafe`. So
//! redlatch re-executes itself, with an `argv[0]` that selects the helper. That needs
//! `/proc/self/exe`, so without `/proc` the command is started directly, with no helpers.

use std::collections::{BTreeSet, HashSet};
use std::env;
use std::ffi::{OsStr, OsString};
use std::io::{self, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Child, Command, ExitCode, ExitStatus, Stdio};

use rustix::process::{Pid, Signal, getpid, getppid, kill_process, kill_process_group};

use super::process::Process;
use crate::exit::Exit;
use crate::output::without_passwords;
use crate::signals::Terminal;

/// The `argv[0]` that makes redlatch act as the launcher, which execs the command.
const LAUNCHER: &str = "redlatch (about to run)";
/// The `argv[0]` that makes redlatch act as a [`Watchdog`].
const WATCHDOG: &str = "redlatch (watchdog)";
/// The path of the running executable, valid even if its file was replaced. Linux only.
const CURRENT_EXECUTABLE: &str = "/proc/self/exe";

/// The variable that tells the watchdog which processes descend from its command.
const SUPERVISOR_VARIABLE: &str = "REDLATCH_SUPERVISOR";

/// Changes to the environment. `None` removes a variable.
pub(crate) type Environment<'a> = [(&'a str, Option<OsString>)];

/// Starts the command, which the caller has to reap.
///
/// Without a terminal, the command gets its own process group. With a terminal, it stays in
/// redlatch's group, because only the foreground group may use the terminal.
pub(super) fn start(
    command_line: &[OsString],
    environment: &Environment<'_>,
    terminal: Terminal,
) -> io::Result<Pid> {
    let [program, args @ ..] = command_line else {
        return Err(io::ErrorKind::InvalidInput.into());
    };

    let mut command = match helper_command(LAUNCHER, getpid()) {
        Some(mut launcher) => {
            launcher.arg(program);
            launcher
        }
        None => Command::new(program),
    };
    command.args(args).env(SUPERVISOR_VARIABLE, supervisor_id());

    for (name, value) in environment {
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
    if terminal == Terminal::Absent {
        command.process_group(0);
    }

    let child = command.spawn()?;
    Ok(Pid::from_child(&child))
}

/// Returns a value that no other process of this machine has had since its boot.
fn supervisor_id() -> String {
    format!("{}-{}", getpid(), Process::current().map_or(0, |process| process.start_time))
}

/// A process that kills the command and its descendants if redlatch dies.
///
/// The launcher's parent-death signal is not enough. It kills only the command and not its process
/// group, and Linux clears it when the command changes its user. In both cases, processes would
/// keep running without the lock. See `PR_SET_PDEATHSIG` in `prctl(2)`, man-pages 6.03.
pub(super) struct Watchdog {
    process: Child,
    /// The line of process groups that the watchdog has got last.
    other_groups: String,
}

impl Watchdog {
    /// Starts a watchdog for `command`. Returns `None` if that fails; the command runs regardless.
    pub(super) fn start(command: Pid) -> Option<Self> {
        let mut watchdog = helper_command(WATCHDOG, command)?;
        watchdog.arg(format!("{SUPERVISOR_VARIABLE}={}", supervisor_id()));
        // The watchdog detects redlatch's death as EOF on this pipe. The watchdog gets its own
        // process group, so that a signal to redlatch's group does not kill both processes.
        watchdog.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0);
        Some(Self { process: watchdog.spawn().ok()?, other_groups: String::new() })
    }

    pub(super) fn pid(&self) -> Pid {
        Pid::from_child(&self.process)
    }

    /// Sets the process groups that the watchdog kills besides the command's. Returns `true` if
    /// there are any, and they have changed.
    pub(super) fn set_other_groups(&mut self, groups: impl Iterator<Item = Pid>) -> bool {
        let groups: BTreeSet<_> = groups.map(|group| format!("{group} ")).collect();
        let line = String::from_iter(groups);

        let Some(pipe) = self.process.stdin.as_mut().filter(|_| line != self.other_groups) else {
            return false;
        };

        // Send the line in one write, so that the watchdog never reads half of a number.
        let _gone = pipe.write_all(format!("{line}\n").as_bytes());
        self.other_groups = line;
        !self.other_groups.is_empty()
    }

    /// Kills the watchdog, and leaves the command's processes alone.
    pub(super) fn dismiss(mut self) {
        drop(self.process.kill().and_then(|()| self.process.wait()));
    }
}

/// Prepares to run this program as the helper `name`. Returns `None` without `/proc`.
///
/// `pid` becomes the first argument: redlatch's pid for the launcher, and the command's pid for the
/// watchdog.
fn helper_command(name: &str, pid: Pid) -> Option<Command> {
    if !Path::new(CURRENT_EXECUTABLE).exists() {
        return None;
    }

    let mut command = Command::new(CURRENT_EXECUTABLE);
    command.arg0(name).arg(pid.to_string());
    Some(command)
}

/// Acts as the launcher or the watchdog if `helper_command` started this process, and otherwise
/// returns `None`. Must be called first in `main`.
pub(crate) fn act_as_helper() -> Option<ExitCode> {
    let mut args = env::args_os();
    let name = args.next().filter(|name| name == LAUNCHER || name == WATCHDOG)?;
    let pid = args.next()?.to_str()?.parse().ok().and_then(Pid::from_raw)?;

    if name == WATCHDOG {
        run_watchdog(pid);
        kill_all_with(args.next()?.to_str()?);
        return Some(ExitCode::SUCCESS);
    }

    let program = args.next()?;
    let error = launch(pid, &program, args);
    Some(report_start_failure(&program, &error).into())
}

/// Replaces this process with `program`, which dies with `parent`. Returns only on failure.
fn launch(parent: Pid, program: &OsStr, args: env::ArgsOs) -> io::Error {
    if let Err(error) = die_with_parent(parent) {
        return error;
    }

    let mut command = Command::new(program);
    inherit_systemd_pids(parent, &mut command);
    command.args(args).exec()
}

/// Passes systemd's sockets and keep-alive timer (`WatchdogSec`) from `parent` on to the command.
///
/// systemd sets `LISTEN_PID` and `WATCHDOG_PID` to the only process that may use these features,
/// which is `parent`. This changes them to the launcher's pid, which the command keeps after exec.
///
/// With the pid of redlatch in `LISTEN_PID`, `sd_listen_fds` would tell the command that it has no
/// sockets (`sd-daemon.c` of systemd).
fn inherit_systemd_pids(parent: Pid, command: &mut Command) {
    let names_parent = |variable| env::var(variable).is_ok_and(|pid| pid == parent.to_string());

    if names_parent("LISTEN_PID") {
        // Also remove `LISTEN_PIDFDID`, which newer versions of systemd set. It is optional, and
        // would still identify the parent.
        command.env("LISTEN_PID", getpid().to_string()).env_remove("LISTEN_PIDFDID");
    }
    if names_parent("WATCHDOG_PID") {
        command.env("WATCHDOG_PID", getpid().to_string());
    }
}

/// Waits until redlatch dies, and then kills the command, and the process groups in the last line
/// that redlatch has sent.
fn run_watchdog(command: Pid) {
    let start_time = || Process::read(command).map(|process| process.start_time);
    let original_start = start_time();

    // This blocks until the pipe from redlatch closes.
    let other_groups = io::stdin().lines().map_while(Result::ok).last().unwrap_or_default();
    for group in other_groups.split(' ').filter_map(|it| Pid::from_raw(it.parse().ok()?)) {
        let _gone = kill_process_group(group, Signal::KILL);
    }

    // Kill nothing if the pid now belongs to another process: the command may have ended long ago.
    let is_pid_reused = start_time().is_some_and(|start| Some(start) != original_start);
    if !is_pid_reused {
        // Kill both the group and the process. At a terminal, the command has no group of its own,
        // so only `kill_process` reaches it.
        let _gone = kill_process_group(command, Signal::KILL);
        let _gone = kill_process(command, Signal::KILL);
    }
}

/// Kills each process that has this `variable`, and the group that it leads, whose other processes
/// may have cleared their environment. Repeats that for any process that has forked meanwhile.
fn kill_all_with(variable: &str) {
    let mut killed = HashSet::new();
    loop {
        let count = killed.len();
        // Spare the watchdog of a nested redlatch, which has to kill the processes of its own.
        let is_work =
            |it: &Process| it.lists("environ", variable) && !it.lists("cmdline", WATCHDOG);
        for Process { pid, .. } in Process::all().filter(is_work) {
            let _leads_none = kill_process_group(pid, Signal::KILL);
            let _gone = kill_process(pid, Signal::KILL);
            killed.insert(pid);
        }
        if killed.len() == count {
            return;
        }
    }
}

/// Asks Linux to kill this process when `parent` ends.
fn die_with_parent(parent: Pid) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;

    // Check that the parent is still alive: if it ended before the call above, there will be no
    // signal.
    if getppid() == Some(parent) { Ok(()) } else { Err(io::Error::other("redlatch has ended")) }
}

/// Converts the command's exit status into redlatch's exit status.
pub(super) fn exit_for(status: ExitStatus) -> Exit {
    match (status.code(), status.signal()) {
        (Some(code), _) => Exit::Command(u8::try_from(code).unwrap_or(u8::MAX)),
        (None, Some(signal)) => Exit::Signal(u8::try_from(signal).unwrap_or(u8::MAX)),
        (None, None) => Exit::Command(u8::MAX),
    }
}

/// Prints why the command was not started, and returns the exit code that shells use for that
/// failure.
pub(super) fn report_start_failure(program: &OsStr, error: &io::Error) -> Exit {
    const NOT_FOUND: u8 = 127;
    const NOT_EXECUTABLE: u8 = 126;

    let message = format!("redlatch: cannot run {}: {error}", program.display());
    eprintln!("{}", without_passwords(message));
    Exit::Command(if error.kind() == io::ErrorKind::NotFound { NOT_FOUND } else { NOT_EXECUTABLE })
}
