//! Supervises the command of `redlatch run` or `lead`, so that it runs only while the lock is held.
//!
//! A [`Supervisor`] lives as long as redlatch and owns its signal handlers. For each lock that is
//! granted, it starts the command and watches it until the lock may be released:
//!
//! - `execution` decides what happens after a signal, an exit or the loss of the lock.
//! - `signal_history` interprets the signals that redlatch has received.
//! - `stage` schedules SIGTERM and SIGKILL, and `loss` has the messages for a lost lock.
//! - `tree` finds and signals the command's processes, which `process` reads from `/proc`.
//! - `command` starts the command so that it cannot outlive redlatch.

mod command;
mod execution;
mod loss;
mod process;
mod signal_history;
mod stage;
mod tree;

use std::ffi::OsString;
use std::pin::pin;

use redlatch::Guard;
use rustix::process::Signal;
use tokio::signal::unix;

use self::command::Environment;
pub(crate) use self::command::act_as_helper;
pub(crate) use self::stage::Limits;
use self::tree::{ProcessTree, reap_children};
use crate::args::ProgramFlags;
use crate::exit::{Exit, Failure};
use crate::output::{self, Log};
use crate::signals::{self, Signals, Terminal};

/// Runs a command, possibly several times, and handles the signals sent to redlatch.
pub(crate) struct Supervisor {
    program: ProgramFlags,
    limits: Limits,
    terminal: Terminal,
    /// Whether the command runs under `lead`. By default, its daemons then keep the lock, and its
    /// failure stops all its processes.
    is_service: bool,
    signals: Signals,
    /// Receives SIGCHLD.
    child_ended: unix::Signal,
    /// The INT, QUIT or TERM that arrived while the command ran, if any. Once it is set,
    /// `unless_stopped` fails immediately, so `lead` does not start the command again.
    shutdown_signal: Option<Signal>,
    /// Whether some processes could not be stopped, and keep running without a lock.
    has_survivors: bool,
    log: Log,
}

/// The result of a command that ended without losing its lock.
pub(crate) struct CommandResult {
    pub(crate) exit: Exit,
    /// The signal that interrupted the command or its descendants, even if the exit code is 0.
    pub(crate) stopped_by: Option<Signal>,
}

impl Supervisor {
    /// Creates a supervisor, and installs its signal handlers.
    ///
    /// Must be called before a lock is taken, so that no signal terminates redlatch while it holds
    /// the lock.
    pub(crate) fn new(program: ProgramFlags, limits: Limits, log: Log) -> Result<Self, Failure> {
        let terminal = Terminal::find();
        let signals = Signals::for_command(terminal)?;
        let child_ended = signals::listen_to(Signal::CHILD)?;

        Ok(Self {
            program,
            limits,
            terminal,
            is_service: false,
            signals,
            child_ended,
            shutdown_signal: None,
            has_survivors: false,
            log,
        })
    }

    /// Treats the command as a long-running service, as `redlatch lead` requires.
    pub(crate) fn treat_as_service(&mut self) {
        self.is_service = true;
        // Without a terminal, ignore HUP while waiting for the lock. In that setting, HUP is a
        // service manager's request to reload the configuration. Standby hosts get it too, and must
        // not exit.
        if self.terminal == Terminal::Absent {
            self.signals.ignore_while_waiting(Signal::HUP);
        }
    }

    /// Waits for `task`. Fails if a terminating signal arrives first, or if INT, QUIT or TERM
    /// arrived during an earlier run of the command.
    pub(crate) async fn unless_stopped<T>(
        &mut self,
        task: impl Future<Output = T>,
    ) -> Result<T, Signal> {
        if let Some(signal) = self.shutdown_signal {
            return Err(signal);
        }

        let mut task = pin!(self.signals.unless_stopped(task));
        loop {
            tokio::select! {
                result = &mut task => return result,
                // Reap exited children while waiting: as PID 1 of a container, redlatch is the
                // parent of all orphans.
                _ = self.child_ended.recv() => reap_children().for_each(drop),
            }
        }
    }

    /// Returns `true` if the command must not be restarted, because it could not be stopped.
    pub(crate) fn has_survivors(&self) -> bool {
        self.has_survivors
    }

    /// Runs the command until the lock of `guard` may be released, or is lost.
    pub(crate) async fn run(
        &mut self,
        guard: &Guard,
        environment: &Environment<'_>,
    ) -> Result<CommandResult, Failure> {
        // Log from a background thread from here on, so that a full standard error pipe cannot keep
        // us from stopping the command.
        output::write_in_background();

        let tree = match ProcessTree::start(&self.program.command, environment, self.terminal) {
            Ok(tree) => tree,
            Err(error) => {
                let program = self.program.command.first().map(OsString::as_os_str);
                let exit = command::report_start_failure(program.unwrap_or_default(), &error);
                return Ok(CommandResult { exit, stopped_by: None });
            }
        };

        execution::supervise(self, tree, guard).await
    }
}
