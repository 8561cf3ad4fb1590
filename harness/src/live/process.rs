//! Child processes that do not outlive this process, however it exits.
//!
//! `Drop` kills a child when its owner returns or panics. If this process is killed, no destructor
//! runs. So on Linux, each child asks the kernel for SIGKILL when its parent dies
//! (`PR_SET_PDEATHSIG`). That "parent" is the *thread* that forked, and threads of tests and
//! runtimes end early; therefore all children are forked by one thread that lives as long as the
//! process. Other systems have no such call, so there the cleanup script of the
//! harness's workspace kills the servers.

use std::fs;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus};
use std::sync::mpsc::{self, Sender, SyncSender};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Instant;

use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, kill_process, kill_process_group, waitid,
};

use super::{PATIENCE, POLL_INTERVAL};

/// How many times to search for processes to kill, because a process may spawn another meanwhile.
const KILL_PASSES: usize = 3;

/// A command for the forking thread to spawn, and the channel that returns the child.
struct Job {
    command: Command,
    reply_to: SyncSender<io::Result<Child>>,
}

/// The channel to the forking thread. A static is never dropped, so the thread never ends.
static SPAWNER: Mutex<Option<Sender<Job>>> = Mutex::new(None);

/// Starts `command` as a child that dies with this process (on Linux).
///
/// # Errors
///
/// If the program or the forking thread cannot be started.
#[cfg_attr(not(target_os = "linux"), expect(unused_mut, reason = "only Linux changes the command"))]
pub(crate) fn spawn(mut command: Command) -> io::Result<Child> {
    #[cfg(target_os = "linux")]
    die_with_parent(&mut command);

    let (reply_to, result) = mpsc::sync_channel(1);
    let thread_ended = || io::Error::other("the thread that starts processes ended");
    spawner()?.send(Job { command, reply_to }).map_err(|_| thread_ended())?;
    result.recv().map_err(|_| thread_ended())?
}

/// Returns the channel to the forking thread, which the first call starts.
fn spawner() -> io::Result<Sender<Job>> {
    let mut spawner = SPAWNER.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(sender) = &*spawner {
        return Ok(sender.clone());
    }

    let (sender, jobs) = mpsc::channel::<Job>();
    thread::Builder::new().name("spawner".into()).spawn(move || {
        for mut job in jobs {
            // If the caller no longer waits for the child, this thread has to kill it.
            if let Err(mpsc::SendError(child)) = job.reply_to.send(job.command.spawn()) {
                kill_and_wait(child);
            }
        }
    })?;
    Ok(spawner.insert(sender).clone())
}

#[cfg(target_os = "linux")]
fn die_with_parent(command: &mut Command) {
    use rustix::process::{getpid, getppid, set_parent_process_death_signal};

    let parent = getpid();
    // SAFETY: between fork and exec only async-signal-safe calls are made: prctl and getppid, both
    // plain system calls, and nothing allocates.
    unsafe {
        command.pre_exec(move || {
            set_parent_process_death_signal(Some(Signal::KILL))?;
            // Fail if the parent died before the call above, because no signal would arrive.
            if getppid() != Some(parent) {
                return Err(io::ErrorKind::BrokenPipe.into());
            }
            Ok(())
        });
    }
}

fn kill_and_wait(child: io::Result<Child>) {
    if let Ok(mut child) = child {
        let _ = child.kill();
        let _ = child.wait();
    }
}

/// Kills all processes that have this `NAME=VALUE` in their environment. Needs `/proc`.
pub(super) fn kill_all_with(variable: &str) {
    for _ in 0..KILL_PASSES {
        let Ok(entries) = fs::read_dir("/proc") else { continue };
        for entry in entries.flatten() {
            if let Some(pid) = pid_of(&entry)
                && has_variable(&entry, variable)
            {
                // The process may have exited meanwhile.
                let _ = kill_process(pid, Signal::KILL);
            }
        }
    }
}

/// Returns the process that an entry of `/proc` describes, if any.
fn pid_of(entry: &fs::DirEntry) -> Option<Pid> {
    let number = entry.file_name().to_str()?.parse().ok()?;
    Pid::from_raw(number)
}

fn has_variable(process: &fs::DirEntry, variable: &str) -> bool {
    let Ok(environment) = fs::read(process.path().join("environ")) else { return false };
    environment.split(|byte| *byte == 0).any(|entry| entry == variable.as_bytes())
}

/// A child process with its own children, which are paused and killed together. `Drop` kills them.
#[derive(Debug)]
pub struct Process {
    child: Child,
    /// The id of the process, which is also its process group id unless it was started in our
    /// group.
    pid: Pid,
    /// The exit status, once the process has been reaped.
    status: Option<ExitStatus>,
    is_paused: bool,
}

impl Process {
    /// Starts a child that dies with this process (on Linux).
    ///
    /// # Errors
    ///
    /// If the program cannot be started.
    pub fn start(mut command: Command) -> io::Result<Self> {
        // 0 creates a group with the child's id, so that signals reach its descendants too.
        command.process_group(0);
        spawn(command).map(Self::from_child)
    }

    /// Starts a child that shares our terminal. It cannot be paused, and its own children are not
    /// killed with it.
    pub(super) fn start_in_our_group(command: Command) -> io::Result<Self> {
        spawn(command).map(Self::from_child)
    }

    fn from_child(child: Child) -> Self {
        Self { pid: Pid::from_child(&child), child, status: None, is_paused: false }
    }

    /// Returns the child, so that the caller can take its pipes.
    pub fn child(&mut self) -> &mut Child {
        &mut self.child
    }

    /// Returns the process id, even after the process has exited.
    #[must_use]
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Returns the `/proc` folder of each process in the child's group.
    pub(super) fn group(&self) -> Vec<PathBuf> {
        let id = self.id().to_string();
        let is_member = |folder: &PathBuf| {
            // After the name in parentheses come the state, the parent and the group.
            let stat = fs::read_to_string(folder.join("stat")).unwrap_or_default();
            stat.rsplit(')').next().and_then(|rest| rest.split_whitespace().nth(2)) == Some(&id)
        };
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        entries.map(|entry| entry.path()).filter(is_member).collect()
    }

    /// Returns the exit status, or `None` if the process is still running.
    pub fn exited(&mut self) -> Option<ExitStatus> {
        if self.status.is_none() {
            self.status = self.child.try_wait().ok().flatten();
            if self.status.is_some() {
                // Kill the process's descendants too, by signalling its group. The process has been
                // reaped, which would normally free its id for reuse. But that id is also the
                // group's id, which the kernel does not reuse while any descendant exists.
                let _ = kill_process_group(self.pid, Signal::KILL);
            }
        }
        self.status
    }

    /// Returns whether the process is alive. A paused process counts as running.
    pub fn is_running(&mut self) -> bool {
        self.exited().is_none()
    }

    /// Returns whether the process is paused.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// Pauses the process (SIGSTOP), and waits until it has stopped.
    ///
    /// # Errors
    ///
    /// If the process has exited.
    pub fn pause(&mut self) -> io::Result<()> {
        self.signal(Signal::STOP)?;

        // Wait until the process has stopped. Signals are asynchronous, so it could otherwise still
        // act on input that arrives after `pause` has returned. An exit ends the wait too, and
        // `NOWAIT` leaves the exit status for `exited` to collect.
        let until = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        waitid(WaitId::Pid(self.pid), until)?;
        self.is_paused = true;
        Ok(())
    }

    /// Resumes the process (SIGCONT).
    ///
    /// # Errors
    ///
    /// If the process has exited.
    pub fn resume(&mut self) -> io::Result<()> {
        self.signal(Signal::CONT)?;
        self.is_paused = false;
        Ok(())
    }

    /// Sends SIGTERM, and waits until the process has exited.
    ///
    /// # Errors
    ///
    /// If the process is paused, or is still running after 10 s.
    pub fn terminate(&mut self) -> io::Result<()> {
        if !self.is_running() {
            return Ok(());
        }
        if self.is_paused {
            return Err(io::Error::other("it is paused, so that it cannot end"));
        }

        self.signal(Signal::TERM)?;
        let deadline = Instant::now() + PATIENCE;
        while self.is_running() {
            if Instant::now() > deadline {
                let why = format!("it was asked to end, and {PATIENCE:?} later it is still there");
                return Err(io::Error::new(io::ErrorKind::TimedOut, why));
            }
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Kills the process (SIGKILL), even if it is paused, and reaps it. A second call does nothing.
    ///
    /// No SIGCONT is sent first, because a paused process could then handle its pending input.
    pub fn kill(&mut self) -> Option<ExitStatus> {
        if self.is_running() {
            let _ = kill_process_group(self.pid, Signal::KILL);
            // Kill the child directly as well: if it was started in our group, it has no process
            // group of its own.
            let _ = self.child.kill();
            self.status = self.child.wait().ok();
        }
        self.status
    }

    /// Sends a signal to the process and its descendants.
    fn signal(&mut self, signal: Signal) -> io::Result<()> {
        // Don't signal a child that has been reaped: its id may belong to another process by now.
        if !self.is_running() {
            return Err(io::Error::other("the process is not running"));
        }
        Ok(kill_process_group(self.pid, signal)?)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}
