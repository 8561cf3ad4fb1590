//! Children that outlive their parent, under a program that runs a command while it holds a lock.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use super::NODES;
use crate::live::node::{Backend, Processes};
use crate::live::process::Process;
use crate::live::run::RunError;
use crate::live::{LOOK_EVERY, PATIENCE};

/// Starts a child that finishes its work in spite of SIGTERM. It ends with its folder at the
/// latest.
const PARENT: &str = r#"(trap '' TERM
    while [ ! -e "$0/stop" ] && touch "$0/beat"; do sleep 0.02; done) &"#;
/// Notes whether that child is still at work.
const SECOND: &str = r#"rm "$0/beat"; sleep 0.3; [ ! -e "$0/beat" ] || touch "$0/overlap"
    touch "$0/done""#;
/// How long the child works on after its parent has ended.
const CHILD_WORKS: Duration = Duration::from_secs(2);

/// Runs two commands under one lock, of which the first leaves a child behind: because it ends
/// early, and because of SIGTERM. Returns the violation, if there is one.
///
/// `wrapper` is followed by the command, and finds servers in `REDLATCH_NODES`.
///
/// # Errors
/// [`RunError`] if the wrapper does not run a command.
pub fn orphans(wrapper: &[String]) -> Result<Option<String>, RunError> {
    let [program, args @ ..] = wrapper else {
        return Err(RunError::Plan("name the program that runs commands under a lock".to_owned()));
    };
    for (is_stopped, how) in [(false, "had ended"), (true, "was stopped with SIGTERM")] {
        let nodes = Processes::new().without_clocks().start(NODES)?;
        let urls = nodes.iter().map(|node| node.url()).collect::<Vec<_>>().join(",");
        let folder = tempfile::tempdir()?;
        let file = |name| folder.path().join(name);
        let start = |script: &str| {
            let mut command = Command::new(program);
            command.args(args).args(["sh", "-c", script]).arg(folder.path());
            command.env("REDLATCH_NODES", &urls).stdin(Stdio::null());
            Process::start(command).map_err(|error| RunError::Plan(format!("{program}: {error}")))
        };
        let not_run = |which| RunError::Plan(format!("{program} did not run the {which} command"));
        let mut first = start(&format!("{PARENT} {}", if is_stopped { "wait" } else { "" }))?;
        if !appears(&file("beat"), PATIENCE) {
            return Err(not_run("first"));
        }
        if is_stopped {
            let pid = Pid::from_child(first.child());
            kill_process(pid, Signal::TERM).map_err(std::io::Error::from)?;
        }
        let _second = start(SECOND)?;
        appears(&file("done"), CHILD_WORKS);
        fs::write(file("stop"), "")?;
        if !appears(&file("done"), PATIENCE) {
            return Err(not_run("second"));
        }
        if file("overlap").exists() {
            return Ok(Some(format!(
                "the second command ran beside a child of the first, which {how}. Hold the lock \
                 until all that a command has started has ended"
            )));
        }
    }
    Ok(None)
}

fn appears(file: &Path, within: Duration) -> bool {
    let deadline = Instant::now() + within;
    while !file.exists() && Instant::now() < deadline {
        std::thread::sleep(LOOK_EVERY);
    }
    file.exists()
}
