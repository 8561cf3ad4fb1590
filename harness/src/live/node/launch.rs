//! Starts a server, and waits until it responds.

use std::fmt::Display;
use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::Instant;

use super::{ask, clock};
use crate::live::process::Process;
use crate::live::secrets::hide_secrets;
use crate::live::{PATIENCE, POLL_INTERVAL, workspace};

/// How many lines of a server's output an error quotes.
const MAX_QUOTED_LINES: usize = 15;
const TOO_OLD: &str = "The harness needs Redis 7.0 or later, or Valkey. Put such a \
    `redis-server` first in the PATH. `live` and `rehearse` also take `--server`, or older servers \
    of your own with `--backend external`.";

/// Starts a server that writes its output to `folder`, and returns when `probe` succeeds.
///
/// # Errors
/// If the server cannot be run, exits, or does not respond within [`PATIENCE`]. The error quotes
/// the server's output.
pub fn launch<T, E: Display>(
    mut command: Command,
    folder: &Path,
    probe: impl FnMut() -> Result<T, E>,
) -> io::Result<Process> {
    let program = command.get_program().display().to_string();
    let output_path = folder.join("output");
    let output = File::options().create(true).append(true).open(&output_path)?;
    command.stdin(Stdio::null()).stderr(output.try_clone()?).stdout(output);

    let mut process = Process::start(command).map_err(|error| cannot_run(&program, &error))?;
    // Record the pid, so that the cleanup can find the server if the harness is killed.
    fs::write(folder.join(workspace::PID_FILE), format!("{}\n", process.id()))?;

    let ready = wait_for(probe, || process.is_running());
    // Unlink libfaketime's files now, so that they cannot leak if the server is killed.
    clock::forget_shared_memory(process.id());

    if let Err(error) = ready {
        let quoted = last_lines(&fs::read(output_path)?);
        let message = format!("{program} did not start: {error}; its output:\n{quoted}");
        return Err(io::Error::other(message));
    }
    Ok(process)
}

/// Adds advice to the error of a program that could not be started.
fn cannot_run(program: &str, error: &io::Error) -> io::Error {
    let advice = match program {
        "redis-server" => {
            "install it (Debian: sudo apt-get install redis-server), or name another with --server"
        }
        _ => "is it installed?",
    };
    io::Error::new(error.kind(), format!("cannot run {program} ({error}); {advice}"))
}

/// Returns the end of a server's output, to quote in an error. Appends `TOO_OLD` if the output
/// shows that the server's version is too old.
pub(super) fn last_lines(output: &[u8]) -> String {
    let output = hide_secrets(&String::from_utf8_lossy(output));
    let lines: Vec<_> = output.lines().collect();
    let quoted = lines[lines.len().saturating_sub(MAX_QUOTED_LINES)..].join("\n");

    // Redis quotes the first line of its configuration that it does not understand. If that is
    // `appenddirname`, which Redis 7.0 introduced, the server is too old.
    if quoted.contains(">>> 'appenddirname") {
        return format!("{quoted}\n{TOO_OLD}");
    }
    quoted
}

pub(super) fn ping(url: &str) -> Result<String, String> {
    ask(url, &["PING"], PATIENCE).map_err(|error| format!("it does not answer PING: {error}"))
}

/// Retries `probe` until it succeeds, `should_retry` returns `false`, or [`PATIENCE`] has elapsed.
pub(super) fn wait_for<T, E>(
    mut probe: impl FnMut() -> Result<T, E>,
    mut should_retry: impl FnMut() -> bool,
) -> Result<(), E> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        match probe() {
            Err(_) if should_retry() && Instant::now() < deadline => thread::sleep(POLL_INTERVAL),
            result => return result.map(drop),
        }
    }
}
