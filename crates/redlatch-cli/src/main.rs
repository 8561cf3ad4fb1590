#![forbid(unsafe_code)]
//! The `redlatch` CLI, which runs commands and scripts while holding a distributed lock. See
//! `redlatch --help`.

#[cfg(not(unix))]
compile_error!(
    "the command `redlatch` needs Unix signals; use the crate `redlatch` on this system"
);

mod acquire;
mod args;
mod config;
mod doctor;
mod document;
mod exit;
mod generate;
mod lease;
mod nesting;
mod output;
mod provision;
mod run;
mod shutdown;
mod signals;
mod status;
mod supervisor;
mod usage;

use std::io;
use std::process::ExitCode;
use std::thread;
use std::time::Duration;

use crate::args::{Command, Verbosity};
use crate::exit::{Exit, Failure};
use crate::output::Log;

/// How long the CLI waits at its end for warnings that other threads are still writing.
const MAX_DIAGNOSTICS_WAIT: Duration = Duration::from_millis(250);

fn main() -> ExitCode {
    // Check first whether this process is a helper: redlatch starts copies of itself to launch and
    // to watch the command.
    if let Some(code) = supervisor::act_as_helper() {
        return code;
    }

    let raw_args: Vec<_> = std::env::args_os().collect();
    let arguments = match usage::parse(&raw_args) {
        Ok(arguments) => arguments,
        Err(error) if error.use_stderr() => {
            eprint!("{}", usage::describe(error, &raw_args));
            return Exit::Usage.into();
        }
        // Clap returns the help and the version as errors.
        Err(text) => return text.print().map_or(Exit::File, |()| Exit::Done).into(),
    };

    let log = Log::new(arguments.command.verbosity());
    let exit = execute(arguments.command, log).unwrap_or_else(|failure| {
        log.fail(&failure);
        match arguments.exit_if_denied {
            Some(code) if failure.is_denied => Exit::Command(code),
            Some(_) | None => failure.exit,
        }
    });

    output::flush();
    if let Exit::Signal(number) = exit {
        signals::terminate_by(number);
    }
    exit.into()
}

fn execute(command: Command, log: Log) -> Result<Exit, Failure> {
    match command {
        Command::Run(args) => block_on(run::run(args, log)),
        Command::Lead(args) => block_on(run::lead(args, log)),
        Command::Acquire(args) => block_on(lease::acquire(args, log)),
        Command::Extend(args) => block_on(lease::extend(args, log)),
        Command::Release(args) => block_on(lease::release(args, log)),
        Command::Status(args) => block_on(status::status(args)),
        Command::Revoke(args) => block_on(status::revoke(args)),
        Command::Doctor(args) => block_on(doctor::doctor(args)),
        Command::DeclareFresh(args) => block_on(provision::declare_fresh(args)),
        Command::LoadScripts(args) => block_on(provision::load_scripts(args, log)),
        Command::Completions { shell } => generate::completions(shell),
        Command::Man { command } => generate::man(command.as_deref()),
    }
}

/// Runs `task` on the main thread.
///
/// The supervised command asks Linux to kill it when its parent dies. For Linux, the parent is the
/// thread that spawned the command, not the process.
///
/// If a worker thread spawned the command and then exited, the command would be killed. See the
/// warning about `PR_SET_PDEATHSIG` in `prctl(2)`, man-pages 6.03.
fn block_on(task: impl Future<Output = Result<Exit, Failure>>) -> Result<Exit, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| {
        Failure::new(Exit::Internal, format!("cannot start the event loop: {error}"))
    })?;

    // The client needs a thread, and another for lookups and diagnostics. tokio would panic.
    try_threads(2).map_err(|error| {
        Failure::new(Exit::Internal, format!("cannot start the threads of the client: {error}"))
    })?;

    let result = runtime.block_on(task);

    // The client reports diagnostics in `spawn_blocking`, and a shutdown drops the tasks that have
    // not started. They start in order, so all of them have started once this one has run.
    if try_threads(1).is_ok() {
        drop(runtime.block_on(runtime.spawn_blocking(|| ())));
    }

    // Wait only briefly for those tasks. tokio also resolves host names in `spawn_blocking`, so a
    // hung DNS lookup would keep the CLI from exiting. See `Runtime::shutdown_timeout` in tokio
    // 1.54.
    runtime.shutdown_timeout(MAX_DIAGNOSTICS_WAIT);
    result
}

/// Fails unless `count` further threads can run concurrently.
fn try_threads(count: usize) -> io::Result<()> {
    let Some(others) = count.checked_sub(1) else { return Ok(()) };
    thread::Builder::new().spawn(move || try_threads(others))?.join().unwrap_or(Ok(()))
}

impl Command {
    /// Returns the subcommand's verbosity flags.
    fn verbosity(&self) -> &Verbosity {
        match self {
            Self::Run(args) => &args.common.verbosity,
            Self::Lead(args) => &args.common.verbosity,
            Self::Acquire(args) => &args.common.verbosity,
            Self::Extend(args) => &args.common.verbosity,
            Self::Release(args) => &args.common.verbosity,
            Self::Status(args) => &args.common.verbosity,
            Self::Revoke(args) => &args.common.verbosity,
            Self::Doctor(args) => &args.common.verbosity,
            Self::DeclareFresh(args) => &args.common.verbosity,
            Self::LoadScripts(args) => &args.common.verbosity,
            Self::Completions { .. } | Self::Man { .. } => {
                &Verbosity { quiet: false, verbose: false }
            }
        }
    }
}
