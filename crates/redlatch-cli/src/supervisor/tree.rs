//! Finds, signals and reaps the supervised command and all processes that it starts: the *members*
//! of its process tree. A member in a new session is a *daemon*, which may be allowed to live on.
//!
//! On Linux, redlatch is a subreaper: a process whose parent ends becomes its child. So all of them
//! stay below it, whatever files they close and whatever group or session they move to. Other
//! systems only have the process group of the command.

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

pub(super) struct ProcessTree {
    command: Pid,
    /// The command's exit status, or `None` until it has been reaped.
    status: Option<ExitStatus>,
    /// The command's process group. `None` if it shares redlatch's group, or the group is empty.
    group: Option<Pid>,
    /// Descendants that predate the command, such as the `tee` of `exec redlatch > >(tee)`.
    preexisting: Vec<Process>,
    watchdog: Option<Watchdog>,
    /// The members that were sent SIGTERM individually.
    sent_sigterm: Vec<Target>,
    /// Whether daemons are left out when the members are terminated or killed.
    pub(super) spares_daemons: bool,
}

/// A process of the tree that has not ended.
pub(super) struct Member {
    target: Target,
    group: Option<Pid>,
    name: String,
    ignores_interrupt: bool,
    /// The process is below another redlatch, which forwards signals to it.
    is_nested: bool,
    /// The process created a session, or is in one that a member created.
    pub(super) is_daemon: bool,
}

/// The recipient of the signals for a member.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Target {
    Process(Pid),
    /// A whole group, whose processes cannot be listed.
    Group(Pid),
}

/// The process group that has already been asked to stop, and the signal that it got.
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
        command: &[OsString],
        environment: &Environment<'_>,
        terminal: Terminal,
    ) -> io::Result<Self> {
        // A sandbox may refuse this. Then orphans are only found by their process group.
        #[cfg(target_os = "linux")]
        let _refused = rustix::process::set_child_subreaper(Some(rustix::process::getpid()));

        // Usually there are no children yet, which saves a scan of `/proc`.
        let preexisting = match Process::current() {
            Some(redlatch) if has_children() => redlatch.descendants(|_| false),
            Some(_) | None => Vec::new(),
        };

        let command = command::start(command, environment, terminal)?;
        let group = match terminal {
            Terminal::Absent => Some(command),
            Terminal::Present => None,
        };
        let watchdog = Watchdog::start(command);

        Ok(Self {
            command,
            status: None,
            group,
            preexisting,
            watchdog,
            sent_sigterm: Vec::new(),
            spares_daemons: false,
        })
    }

    /// Lets the members that are left outlive redlatch.
    pub(super) fn detach(self) {
        if let Some(watchdog) = self.watchdog {
            watchdog.dismiss();
        }
    }

    /// How the command has ended, if it has.
    pub(super) fn status(&mut self) -> Option<ExitStatus> {
        self.reap();
        self.status
    }

    /// Reaps all children that have exited. Returns whether there were any.
    fn reap(&mut self) -> bool {
        let mut has_reaped = false;
        for (pid, status) in reap_children() {
            has_reaped = true;
            if pid == self.command {
                self.status.get_or_insert(status);
            }
            self.watchdog.take_if(|watchdog| watchdog.pid() == pid);
        }

        // Forget an empty group: the system may reuse its id for another one.
        self.group.take_if(|group| test_kill_process_group(*group) == Err(Errno::SRCH));
        has_reaped
    }

    /// Returns the remaining members, or `None` if the caller has to try again.
    ///
    /// The list is unreliable if a child exited during the scan, because it may have forked first.
    pub(super) fn members_if_stable(&mut self) -> Option<Vec<Member>> {
        let members = self.members();
        let has_child_exited = self.reap();
        if has_child_exited { None } else { Some(members) }
    }

    /// Lists the members that are still running.
    pub(super) fn members(&self) -> Vec<Member> {
        let whole_group = self.group.map(Member::whole_group);
        let Some(redlatch) = Process::current() else {
            // Without `/proc`, only the process group is known.
            return whole_group.into_iter().collect();
        };

        let processes = redlatch.descendants(|process| self.is_unrelated(process));
        let nested = nested_pids(&processes, &redlatch.name);
        // The command does not count as a daemon, even if it creates a session.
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

        // The group may have processes that `/proc` does not show as our descendants.
        let is_group_visible = processes.iter().any(|process| process.group == self.group);
        if !is_group_visible {
            members.extend(whole_group);
        }
        members
    }

    /// Whether a descendant of redlatch does not belong to the command.
    fn is_unrelated(&self, process: &Process) -> bool {
        self.preexisting.iter().any(|earlier| earlier.is_same_process(process))
            || self.watchdog.as_ref().is_some_and(|watchdog| watchdog.pid() == process.pid)
    }

    /// Passes a signal on to the process group of the command, or at a terminal to the command.
    pub(super) fn signal_group_or_command(&self, signal: Signal) {
        let Some(group) = self.group else { return self.signal_command(signal) };
        // Errors are ignored: the supervisor checks later which processes are left.
        let _failed = kill_process_group(group, signal);
    }

    pub(super) fn signal_command(&self, signal: Signal) {
        // Once the command is reaped, another process may have its pid.
        if self.status.is_none() {
            let _failed = kill_process(self.command, signal);
        }
    }

    /// Asks the command and all other members to end.
    pub(super) fn terminate(&mut self) {
        self.signal_group_or_command(Signal::TERM);
        // A suspended process handles TERM only after CONT.
        self.signal_group_or_command(Signal::CONT);
        self.sent_sigterm.push(Target::Process(self.command));

        self.terminate_outside_group();
    }

    /// Sends SIGTERM to the members that a SIGTERM to the command's group did not reach.
    pub(super) fn terminate_outside_group(&mut self) {
        self.terminate_remaining(AlreadySignalled::CommandGroup(Signal::TERM));
    }

    /// Sends SIGTERM to the members that have not been asked to stop yet.
    ///
    /// No process is asked twice, because some programs then abandon their work.
    pub(super) fn terminate_remaining(&mut self, already_signalled: AlreadySignalled) {
        for member in self.members_to_stop() {
            let was_asked = self.was_asked_with_group(&member, already_signalled)
                || self.sent_sigterm.contains(&member.target);

            if !was_asked && !member.is_nested {
                member.signal(Signal::TERM);
                self.sent_sigterm.push(member.target);
            }
            member.signal(Signal::CONT);
        }
    }

    /// Whether the signal to a whole group has already asked `member` to stop.
    fn was_asked_with_group(&self, member: &Member, already_signalled: AlreadySignalled) -> bool {
        let (group, signal) = match already_signalled {
            AlreadySignalled::None => return false,
            AlreadySignalled::CommandGroup(signal) => (self.group, signal),
            AlreadySignalled::ForegroundGroup(signal) => (Some(getpgrp()), signal),
        };

        let is_in_group = group.is_some() && member.group == group;
        // The background jobs of a script ignore SIGINT.
        let has_ignored_signal = signal == Signal::INT && member.ignores_interrupt;
        is_in_group && !has_ignored_signal
    }

    pub(super) fn kill(&self) {
        // Kill the members first, because they may be impossible to find once the command ends.
        for member in self.members_to_stop() {
            member.signal(Signal::KILL);
        }
        self.signal_group_or_command(Signal::KILL);
    }

    pub(super) fn members_to_stop(&self) -> Vec<Member> {
        let mut members = self.members();
        if self.spares_daemons {
            members.retain(|member| !member.is_daemon);
        }
        members
    }
}

impl Member {
    /// Stands for the processes of a group that the system does not show.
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

/// Finds the processes below another redlatch. Parents must be listed before their children.
fn nested_pids(processes: &[Process], own_name: &str) -> Vec<Pid> {
    let mut supervisors = Vec::new();
    let mut nested = Vec::new();

    for process in processes {
        let has_parent_in = |pids: &[Pid]| process.parent.is_some_and(|pid| pids.contains(&pid));
        if has_parent_in(&supervisors) || has_parent_in(&nested) {
            nested.push(process.pid);
        } else if process.name == own_name {
            supervisors.push(process.pid);
        }
    }
    nested
}

/// The first few members, for a message.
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

fn has_children() -> bool {
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    !matches!(waitid(WaitId::All, options), Err(Errno::CHILD))
}
