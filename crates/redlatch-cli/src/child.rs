//! The command that `run` starts.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitCode, ExitStatus};

use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Pid, Signal, getpgrp};
use tokio::process::Child;
use tokio::time::sleep;

use crate::exit::Exit;
use crate::family::Family;
use crate::signals::{STOPS, Terminal};

/// How often to look whether processes that have closed our pipe have ended.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A running command, and what it has started.
pub(crate) struct Running {
    child: Child,
    pid: Pid,
    reach: Reach,
    family: Family,
}

/// Which processes get signals.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reach {
    /// The command alone. It is in our process group, or it could not use the terminal.
    Process,
    /// The process group of the command, with its child processes.
    Group,
}

impl Running {
    /// Starts `command` with these changes to the environment. `None` removes a variable.
    pub(crate) fn start(
        command: &[OsString],
        environment: &[(&str, Option<OsString>)],
        terminal: Terminal,
    ) -> io::Result<Self> {
        let [program, args @ ..] = command else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        let mut command = death_with_us::command(program);
        command.args(args);
        for (name, value) in environment {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        let reach = match terminal {
            Terminal::Present => Reach::Process,
            Terminal::Absent => {
                command.process_group(0);
                Reach::Group
            }
        };
        let (family, inherited) = Family::new()?;
        let child = command.spawn()?;
        drop(inherited);
        let raw = child.id().and_then(|id| i32::try_from(id).ok());
        let pid = raw.and_then(Pid::from_raw).ok_or(io::ErrorKind::NotFound)?;
        Ok(Self { child, pid, reach, family })
    }

    /// Waits until the command has ended. The future may be dropped.
    pub(crate) async fn wait(&mut self) -> io::Result<ExitStatus> {
        self.child.wait().await
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.child.id().is_none()
    }

    /// Waits until all that the command has started has ended. The future may be dropped.
    pub(crate) async fn wait_for_rest(&mut self) {
        self.family.ended().await;
        // Some close all files that they inherit, but stay in the group, or were seen before.
        while self.has_group() || !self.family.members.is_empty() {
            self.family.members.look(self.group());
            if self.family.members.is_empty() {
                return;
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    fn group(&self) -> Option<Pid> {
        (self.reach == Reach::Group).then_some(self.pid)
    }

    /// Whether there is a process in the group, if only one that has ended and that nobody waits
    /// for.
    fn has_group(&self) -> bool {
        self.group().is_some_and(|group| {
            rustix::process::test_kill_process_group(group) != Err(Errno::SRCH)
        })
    }

    /// Passes a signal on to the command, or to its process group.
    pub(crate) fn signal(&mut self, signal: Signal) {
        // If the command ends, its children are harder to find.
        self.family.members.look(self.group());
        self.send(signal);
    }

    /// Asks the command to end.
    pub(crate) fn terminate(&mut self) {
        self.signal(Signal::TERM);
        // A suspended command could not react.
        self.send(Signal::CONT);
    }

    fn send(&self, signal: Signal) {
        // An error means that no process is left.
        let _gone = match self.reach {
            Reach::Group => rustix::process::kill_process_group(self.pid, signal),
            // After it has ended, its pid may belong to another process.
            Reach::Process if self.has_ended() => return,
            Reach::Process => rustix::process::kill_process(self.pid, signal),
        };
    }

    /// Asks what is left to end, after `signal` has ended the command or asked it to end. Nobody is
    /// asked twice: some programs take that for an order to drop their work.
    pub(crate) fn terminate_rest(&mut self, signal: Signal) {
        let had_it = match self.reach {
            Reach::Group if STOPS.contains(&signal) => Some(self.pid),
            // The terminal sends these to its foreground, where redlatch is too.
            Reach::Process if [Signal::INT, Signal::QUIT].contains(&signal) => Some(getpgrp()),
            Reach::Group | Reach::Process => None,
        };
        self.family.members.look(self.group());
        self.family.members.signal(Signal::TERM, had_it);
        // A suspended process could not react.
        self.family.members.signal(Signal::CONT, None);
    }

    /// Kills the command and all that it has started.
    pub(crate) fn kill(&mut self) {
        self.signal(Signal::KILL);
        self.family.members.signal(Signal::KILL, None);
    }

    /// What is left, for messages.
    pub(crate) fn rest(&mut self) -> String {
        self.family.members.look(self.group());
        self.family.members.names()
    }
}

/// The exit code for a command that ended like this.
pub(crate) fn exit(status: ExitStatus) -> Exit {
    match (status.code(), status.signal()) {
        (Some(code), _) => Exit::Command(u8::try_from(code).unwrap_or(u8::MAX)),
        (None, Some(signal)) => Exit::Signal(u8::try_from(signal).unwrap_or(u8::MAX)),
        (None, None) => Exit::Command(u8::MAX),
    }
}

/// Prints why the command was not started, and returns the exit code that shells use for it.
fn not_started(program: &OsStr, error: &io::Error) -> u8 {
    const NOT_FOUND: u8 = 127;
    const NOT_EXECUTABLE: u8 = 126;
    eprintln!("redlatch: cannot run {}: {error}", program.display());
    if error.kind() == io::ErrorKind::NotFound { NOT_FOUND } else { NOT_EXECUTABLE }
}

/// Reports a command that could not be started.
pub(crate) fn exit_not_started(command: &[OsString], error: &io::Error) -> Exit {
    let program = command.first().map(OsString::as_os_str).unwrap_or_default();
    Exit::Command(not_started(program, error))
}

/// If this process was started to become the command, replaces it with the command. Must come first
/// in `main`.
pub(crate) fn become_command() -> Option<ExitCode> {
    death_with_us::become_command().map(ExitCode::from)
}

/// On Linux, the kernel kills the command when redlatch is killed. The command has to request this
/// between fork and exec, where only unsafe code can run. So redlatch starts itself again under
/// another name, requests it, and becomes the command.
#[cfg(target_os = "linux")]
mod death_with_us {
    use std::env;
    use std::ffi::OsStr;
    use std::io;
    use std::os::unix::process::CommandExt;
    use std::path::Path;

    use rustix::process::{Pid, Signal, getpid, getppid, set_parent_process_death_signal};

    /// The name under which redlatch becomes the command.
    const NAME: &str = "redlatch (about to run)";
    /// This program, even if its file was replaced.
    const OURSELVES: &str = "/proc/self/exe";

    pub(super) fn command(program: &OsStr) -> tokio::process::Command {
        if !Path::new(OURSELVES).exists() {
            return tokio::process::Command::new(program);
        }
        let mut command = tokio::process::Command::new(OURSELVES);
        command.arg0(NAME).arg(getpid().to_string()).arg(program);
        command
    }

    pub(super) fn become_command() -> Option<u8> {
        let mut args = env::args_os();
        if args.next().is_none_or(|name| name != NAME) {
            return None;
        }
        let parent = args.next()?.to_str()?.parse().ok().and_then(Pid::from_raw)?;
        let program = args.next()?;
        if let Err(error) = ask_for_death(parent) {
            return Some(super::not_started(&program, &error));
        }
        let error = std::process::Command::new(&program).args(args).exec();
        Some(super::not_started(&program, &error))
    }

    fn ask_for_death(parent: Pid) -> io::Result<()> {
        set_parent_process_death_signal(Some(Signal::KILL))?;
        // If the parent ended before the call above, there will be no signal.
        if getppid() == Some(parent) { Ok(()) } else { Err(io::Error::other("redlatch has ended")) }
    }
}

/// On other systems, the command continues if redlatch is killed.
#[cfg(not(target_os = "linux"))]
mod death_with_us {
    use std::ffi::OsStr;

    pub(super) fn command(program: &OsStr) -> tokio::process::Command {
        tokio::process::Command::new(program)
    }

    pub(super) fn become_command() -> Option<u8> {
        None
    }
}
