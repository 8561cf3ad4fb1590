//! Children that outlive their parent, under a program that runs a command while it holds a lock.
//!
//! That program is the *wrapper*, for example `redlatch run`. If it releases the lock as soon as
//! the command exits, the command's children go on working without it. The commands here are shell
//! scripts, which signal through files in the folder `$0`.

use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use super::wrapper::Scripts;
use crate::live::run::RunError;

/// A script whose child ignores SIGTERM, and touches the file `beat` in a loop.
///
/// The child exits when the file `stop` appears or the folder is removed.
const SPAWN_CHILD: &str = r#"(trap '' TERM
    while [ ! -e "$0/stop" ] && touch "$0/beat"; do sleep 0.02; done) &"#;
/// A script that creates the file `overlap` if the child of `SPAWN_CHILD` is still running.
///
/// It removes `beat`, and looks whether the file comes back. At its end, it creates `done`.
const DETECT_CHILD: &str = r#"rm "$0/beat"; sleep 0.3; [ ! -e "$0/beat" ] || touch "$0/overlap"
    touch "$0/done""#;
/// How long the child works on after its parent has ended.
const ORPHAN_LIFETIME: Duration = Duration::from_secs(2);

/// Checks that a lock is held until a command's orphaned child has exited.
///
/// The command leaves its child behind once by exiting early, and once because of SIGTERM. Returns
/// the violation, if there is one.
///
/// `wrapper` is followed by the command, and finds servers in `REDLATCH_NODES`.
///
/// # Errors
/// [`RunError`] if the wrapper does not run a command.
pub fn orphans(wrapper: &[String]) -> Result<Option<String>, RunError> {
    for (parent_end, how) in
        [(ParentEnd::Exit, "had ended"), (ParentEnd::Sigterm, "was stopped with SIGTERM")]
    {
        if orphan_overlaps_next_holder(wrapper, parent_end)? {
            return Ok(Some(format!(
                "the second command ran beside a child of the first, which {how}. Hold the lock \
                 until all that a command has started has ended"
            )));
        }
    }
    Ok(None)
}

/// How the first command leaves its child behind.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ParentEnd {
    Exit,
    Sigterm,
}

/// Returns whether a second command gets the lock while the child of the first is still running.
fn orphan_overlaps_next_holder(
    wrapper: &[String],
    parent_end: ParentEnd,
) -> Result<bool, RunError> {
    let scripts = Scripts::new()?;
    let last_step = match parent_end {
        ParentEnd::Exit => "",
        // Keep the shell alive until the signal arrives.
        ParentEnd::Sigterm => "wait",
    };

    let mut first = scripts.start(wrapper, &format!("{SPAWN_CHILD} {last_step}"))?;
    scripts.wait_for("beat", "first command")?;
    if parent_end == ParentEnd::Sigterm {
        let pid = Pid::from_child(first.child());
        kill_process(pid, Signal::TERM).map_err(std::io::Error::from)?;
    }

    // Give a faulty wrapper time to run the second command. A correct one waits for the child, so
    // this wait may time out.
    let _second = scripts.start(wrapper, DETECT_CHILD)?;
    scripts.appears_within("done", ORPHAN_LIFETIME);

    // End the child. Now every wrapper has to run the second command.
    scripts.touch("stop")?;
    scripts.wait_for("done", "second command")?;
    Ok(scripts.exists("overlap"))
}
