//! Finds, signals and reaps the supervised command and all processes that it starts: the *members*
//! of its process tree. A member in a new session is a *daemon*, which may be allowed to keep
//! running. The command's other descendants are *workers*.
//!
//! On Linux, redlatch is a subreaper: orphaned processes are reparented to it. So all members
//! remain descendants of redlatch, whatever files they close and whatever group or session they
//! move to. On other systems, redlatch can only track the command's process group.

use std::ffi::OsString;
use std::io;
use std::iter;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, WaitOptions, getpgrp, kill_process, kill_process_group,
    test_kill_process_group, wait, waitid,
};

use super::command::{self, Environment, Watchdog};
use super::process::Process;
use crate::signals::Terminal;

/// The command and its descendants. The members are not stored, but looked up for each use.
pub(super) struct ProcessTree {
    command: Pid,
    /// The command's exit status, or `None` until it has been reaped.
    status: Option<ExitStatus>,
    /// The command's process group. `None` if it shares redlatch's group, or the group is empty.
    command_group: Option<Pid>,
    /// Descendants of redlatch that existed before the command started, and so are not members. An
    /// example is the `tee` of `exec redlatch > >(tee)`.
    preexisting: Vec<Process>,
    /// The helper process that kills the command if redlatch dies. `None` if it is not running.
    watchdog: Option<Watchdog>,
    /// The members that have already been sent SIGTERM, and must not get another. Members that were
    /// signalled through their process group need not be listed.
    sent_sigterm: Vec<Target>,
}

/// A process of the tree that has not ended.
pub(super) struct Member {
    target: Target,
    group: Option<Pid>,
    name: String,
    ignores_interrupt: bool,
    /// Whether the process runs under a nested redlatch, which forwards signals to it.
    is_nested: bool,
    /// Whether the process created a session, or is in a session that a member created.
    pub(super) is_daemon: bool,
}

/// The recipient of the signals for a member.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Target {
    Process(Pid),
    /// A whole group, whose processes cannot be listed.
    Group(Pid),
}

/// The process group that has already been signalled to stop, and the signal that it received.
#[derive(Clone, Copy)]
pub(super) enum AlreadySignalled {
    None,
    /// The command's own group, if it has one.
    CommandGroup(Signal),
    /// Redlatch's group, to which the terminal sends Ctrl-C.
    ForegroundGroup(Signal),
}

impl ProcessTree {
    /// Starts the command, and a watchdog that kills it if redlatch dies.
    pub(super) fn start(
        command_line: &[OsString],
        environment: &Environment<'_>,
        terminal: Terminal,
    ) -> io::Result<Self> {
        // Become a subreaper, so that orphans are reparented to redlatch. If a sandbox refuses
        // that, orphans are only found by their process group.
        #[cfg(target_os = "linux")]
        let _refused = rustix::process::set_child_subreaper(Some(rustix::process::getpid()));

        // Scan `/proc` for preexisting descendants only if redlatch has children. Usually it has
        // none.
        let preexisting = match Process::current() {
            Some(redlatch) if has_children() => redlatch.descendants(|_| false),
            Some(_) | None => Vec::new(),
        };

        let command = command::start(command_line, environment, terminal)?;
        // Without a terminal, `command::start` creates a group whose id is the command's pid.
        let command_group = match terminal {
            Terminal::Absent => Some(command),
            Terminal::Present => None,
        };
        let watchdog = Watchdog::start(command);

        Ok(Self {
            command,
            status: None,
            command_group,
            preexisting,
            watchdog,
            sent_sigterm: Vec::new(),
        })
    }

    /// Makes the watchdog kill the daemons among `members` too, if redlatch dies. Returns `true`
    /// if there are any, and they have changed.
    pub(super) fn watch_daemons(&mut self, members: &[Member]) -> bool {
        let daemons = members.iter().filter(|member| member.is_daemon);
        let groups = daemons.filter_map(|daemon| daemon.group);
        self.watchdog.as_mut().is_some_and(|watchdog| watchdog.set_other_groups(groups))
    }

    /// Kills the watchdog, so that the remaining members keep running after redlatch exits.
    pub(super) fn detach(self) {
        if let Some(watchdog) = self.watchdog {
            watchdog.dismiss();
        }
    }

    /// Reaps the children that have exited, and returns the command's exit status if it has ended.
    pub(super) fn try_wait(&mut self) -> Option<ExitStatus> {
        self.reap();
        self.status
    }

    /// Reaps all children that have exited. Returns whether there were any.
    fn reap(&mut self) -> bool {
        let mut has_reaped = false;
        for (pid, status) in reap_children() {
            has_reaped = true;
            // Keep only the first status with this pid: once the command is reaped, another child
            // may get the same pid.
            if pid == self.command && self.status.is_none() {
                self.status = Some(status);
            }
            // Forget a watchdog that has died, so that `detach` does not kill a reused pid.
            self.watchdog.take_if(|watchdog| watchdog.pid() == pid);
        }

        // Forget an empty group: the system may reuse its id for another group.
        self.command_group.take_if(|group| test_kill_process_group(*group) == Err(Errno::SRCH));
        has_reaped
    }

    /// Returns the remaining members, or `None` if the caller has to try again.
    ///
    /// The list is unreliable if a child exited during the scan of `/proc`. That child may have
    /// forked first, and the scan may have missed the new process.
    pub(super) fn members_if_stable(&mut self) -> Option<Vec<Member>> {
        let members = self.members();
        let has_child_exited = self.reap();
        if has_child_exited { None } else { Some(members) }
    }

    /// Lists the members that are still running.
    pub(super) fn members(&self) -> Vec<Member> {
        let whole_group = self.command_group.map(Member::whole_group);
        let Some(redlatch) = Process::current() else {
            // Without `/proc`, only the process group is known.
            return whole_group.into_iter().collect();
        };

        let processes = redlatch.descendants(|process| self.is_unrelated(process));
        let nested = nested_pids(&processes, &redlatch.name);
        // A process in any other session than these two is a daemon. The second entry covers a
        // command that calls `setsid` itself, which makes its pid the session id.
        let worker_sessions = [redlatch.session, Some(self.command)];

        let mut members = Vec::new();
        for process in processes.iter().filter(|process| !process.has_ended) {
            members.push(Member {
                target: Target::Process(process.pid),
                group: process.group,
                name: format!("{} ({})", process.name, process.pid),
                ignores_interrupt: process.ignores_interrupt,
                is_nested: nested.contains(&process.pid),
                is_daemon: !worker_sessions.contains(&process.session),
            });
        }

        // The command's group may have processes that `/proc` does not show as our descendants. So
        // if the scan found no process in that group, add one member that stands for the whole
        // group.
        let is_group_visible = processes.iter().any(|process| process.group == self.command_group);
        if !is_group_visible {
            members.extend(whole_group);
        }
        members
    }

    /// Returns `true` if a descendant of redlatch does not belong to the command.
    fn is_unrelated(&self, process: &Process) -> bool {
        self.preexisting.iter().any(|earlier| earlier.is_same_process(process))
            || self.watchdog.as_ref().is_some_and(|watchdog| watchdog.pid() == process.pid)
    }

    /// Sends a signal to the command's process group, or to the command if it has no such group.
    pub(super) fn signal_group_or_command(&self, signal: Signal) {
        let Some(group) = self.command_group else { return self.signal_command(signal) };
        // Errors are ignored: the supervisor checks later which processes are left.
        let _failed = kill_process_group(group, signal);
    }

    /// Sends a signal to the command alone, unless it has been reaped.
    pub(super) fn signal_command(&self, signal: Signal) {
        // Once the command is reaped, another process may have its pid.
        if self.status.is_none() {
            let _failed = kill_process(self.command, signal);
        }
    }

    /// Sends SIGTERM to the command and all other members.
    pub(super) fn terminate(&mut self) {
        self.signal_group_or_command(Signal::TERM);
        // A suspended process handles TERM only after CONT.
        self.signal_group_or_command(Signal::CONT);
        // Record the command as signalled. If it has no group of its own, `terminate_outside_group`
        // would otherwise send it a second SIGTERM.
        self.sent_sigterm.push(Target::Process(self.command));

        self.terminate_outside_group();
    }

    /// Sends SIGTERM to the members that a SIGTERM to the command's group did not reach.
    pub(super) fn terminate_outside_group(&mut self) {
        self.terminate_remaining(AlreadySignalled::CommandGroup(Signal::TERM));
    }

    /// Sends SIGTERM to the members that have not been signalled to stop yet.
    ///
    /// No process is signalled twice, because some programs abandon their work on a second signal.
    pub(super) fn terminate_remaining(&mut self, already_signalled: AlreadySignalled) {
        for member in self.members() {
            let was_signalled = self.was_signalled_with_group(&member, already_signalled)
                || self.sent_sigterm.contains(&member.target);

            // Skip a member that runs under a nested redlatch, which forwards SIGTERM to it.
            if !was_signalled && !member.is_nested {
                member.signal(Signal::TERM);
                self.sent_sigterm.push(member.target);
            }
            // Send CONT to every member, even one that was signalled earlier: a suspended process
            // cannot react to its signal.
            member.signal(Signal::CONT);
        }
    }

    /// Returns `true` if a signal to a whole group has already told `member` to stop.
    fn was_signalled_with_group(
        &self,
        member: &Member,
        already_signalled: AlreadySignalled,
    ) -> bool {
        let (group, signal) = match already_signalled {
            AlreadySignalled::None => return false,
            AlreadySignalled::CommandGroup(signal) => (self.command_group, signal),
            AlreadySignalled::ForegroundGroup(signal) => (Some(getpgrp()), signal),
        };

        let is_in_group = group.is_some() && member.group == group;
        // SIGINT does not count if the member ignores it, as the background jobs of a script do.
        let has_ignored_signal = signal == Signal::INT && member.ignores_interrupt;
        is_in_group && !has_ignored_signal
    }

    /// Sends SIGKILL to all members.
    pub(super) fn kill(&self) {
        // Kill the listed members before the command's group. Once the command has died, its
        // descendants may be reparented, and no longer be found.
        for member in self.members() {
            member.signal(Signal::KILL);
        }
        self.signal_group_or_command(Signal::KILL);
    }
}

impl Member {
    /// Creates one member that stands for a whole process group, for when the group's processes
    /// cannot be listed.
    fn whole_group(group: Pid) -> Self {
        Self {
            target: Target::Group(group),
            group: Some(group),
            name: format!("process group {group}"),
            ignores_interrupt: false,
            is_nested: false,
            is_daemon: false,
        }
    }

    fn signal(&self, signal: Signal) {
        let _failed = match self.target {
            Target::Process(pid) => kill_process(pid, signal),
            Target::Group(group) => kill_process_group(group, signal),
        };
    }
}

/// Finds the processes under a nested redlatch, as in `redlatch run a -- redlatch run b -- job`.
///
/// A redlatch is recognized by its process name. Parents must be listed before their children.
fn nested_pids(processes: &[Process], redlatch_name: &str) -> Vec<Pid> {
    let mut inner_redlatches = Vec::new();
    let mut nested = Vec::new();

    for process in processes {
        let has_parent_in = |pids: &[Pid]| process.parent.is_some_and(|pid| pids.contains(&pid));
        if has_parent_in(&inner_redlatches) || has_parent_in(&nested) {
            nested.push(process.pid);
        } else if process.name == redlatch_name {
            inner_redlatches.push(process.pid);
        }
    }
    nested
}

/// Names the first few members, for a message.
///
/// An empty list gives "the command", which may be running unseen if there is no `/proc`.
pub(super) fn list_names(members: &[Member]) -> String {
    const MAX_NAMES: usize = 3;

    let mut names: Vec<_> =
        members.iter().take(MAX_NAMES).map(|member| member.name.clone()).collect();
    if members.len() > MAX_NAMES {
        names.push(format!("{} more", members.len() - MAX_NAMES));
    }
    if names.is_empty() { "the command".to_owned() } else { names.join(", ") }
}

/// Reaps the children that have ended, including orphans.
pub(super) fn reap_children() -> impl Iterator<Item = (Pid, ExitStatus)> {
    let ended = iter::from_fn(|| wait(WaitOptions::NOHANG).ok().flatten());
    ended.map(|(pid, status)| (pid, ExitStatus::from_raw(status.as_raw())))
}

/// Checks whether redlatch has any child process, without waiting for it or reaping it.
fn has_children() -> bool {
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    !matches!(waitid(WaitId::All, options), Err(Errno::CHILD))
}
