//! Runs the user's program for `redlatch-harness rehearse`, and leaves no process behind.
//!
//! The program finds the URLs of the Redis nodes in the environment variable `REDLATCH_NODES`.

use std::fs::File;
use std::io;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::Task;
use crate::live::process::{Process, kill_all_with};
use crate::live::rehearsal::Rehearsal;
use crate::live::rehearsal::output::Output;
use crate::live::rehearsal::timeline::KeyObserver;
use crate::live::run::RunError;

/// How often to check whether the program has exited or has used a new key.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Runs the program, and has `observer` poll the keys that it uses.
///
/// Returns `None` if the program was killed, because it timed out or was cancelled.
pub(super) async fn run(
    cluster: &Rehearsal,
    scenario: &str,
    task: &Task<'_>,
    output: &Output,
    observer: &mut KeyObserver<'_>,
) -> Result<Option<ExitStatus>, RunError> {
    let [program, args @ ..] = task.argv else {
        return Err(RunError::Plan("name a command after --".to_owned()));
    };

    let mut command = Command::new(program);
    let urls = cluster.urls().join(",");
    command.args(args).env("REDLATCH_NODES", &urls).env("REDLATCH_SCENARIO", scenario);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());

    // The ports in the URLs are ours alone, so no unrelated process has this value.
    let _descendants = DescendantsGuard { variable: format!("REDLATCH_NODES={urls}") };
    let mut process =
        start(command).map_err(|error| RunError::Plan(format!("cannot run {program}: {error}")))?;
    output.follow(process.child())?;

    let started = Instant::now();
    while process.is_running() {
        if started.elapsed() >= task.timeout || task.is_cancelled.load(Ordering::Relaxed) {
            break;
        }
        observer.poll_new_keys()?;
        sleep(POLL_INTERVAL).await;
    }

    // The program may have used a new key during the last sleep.
    observer.poll_new_keys()?;
    // If the program is still running, dropping `process` kills it.
    Ok(process.exited())
}

fn start(command: Command) -> io::Result<Process> {
    // In a separate process group, the program would be stopped when it uses the terminal.
    let has_terminal = File::open("/dev/tty").is_ok();
    if has_terminal { Process::start_in_our_group(command) } else { Process::start(command) }
}

/// When dropped, kills all processes that have inherited an environment variable.
///
/// Killing the program's process group is not enough: test runners put their workers into others.
struct DescendantsGuard {
    /// The variable, as `NAME=VALUE`.
    variable: String,
}

impl Drop for DescendantsGuard {
    fn drop(&mut self) {
        kill_all_with(&self.variable);
    }
}
