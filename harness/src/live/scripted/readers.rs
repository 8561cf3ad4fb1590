//! Checks that readers share a lock and exclude a writer, while a node fails.
//!
//! The program under test is a *wrapper*, such as `redlatch run`, which holds a lock while it runs
//! a command. The commands here are shell scripts, which signal through files in the folder `$0`.

use std::time::Duration;

use super::wrapper::Scripts;
use crate::live::run::RunError;

/// The flag that makes a reader.
const SHARED: &str = "--shared";
/// How long to watch a waiting command, to confirm that it does not start.
const WATCH_TIME: Duration = Duration::from_secs(1);

/// Lets two readers share a lock while a node is killed. A writer has to wait for both, and a third
/// reader for the writer. Returns the violation, if there is one.
///
/// `reader` is a wrapper as for [`orphans`](super::orphans()), with `--shared`. The writer is the
/// same without that flag.
///
/// # Errors
/// [`RunError`] if the wrapper does not run a command.
pub fn readers(reader: &[String]) -> Result<Option<String>, RunError> {
    let writer: Vec<_> = reader.iter().filter(|word| *word != SHARED).cloned().collect();
    if writer == reader {
        return Err(RunError::Plan(format!("name the command of a reader, with {SHARED}")));
    }

    // Each command creates the file NAME, and runs until NAME.stop exists.
    let scripts = Scripts::new()?;
    let start = |wrapper, name| {
        let is_at_work = format!(r#"touch "$0/{name}" && [ ! -e "$0/{name}.stop" ]"#);
        scripts.start(wrapper, &format!("while {is_at_work}; do sleep 0.02; done"))
    };

    // Two readers share the lock, although a node dies between their acquires.
    let _first = start(reader, "first")?;
    scripts.wait_for("first", "first reader")?;
    scripts.nodes[0].kill()?;
    let _second = start(reader, "second")?;
    scripts.wait_for("second", "second reader beside the first")?;

    // The writer must wait until both have ended.
    let _writer = start(&writer, "writer")?;
    for name in ["first", "second"] {
        if scripts.appears_within("writer", WATCH_TIME) {
            return Ok(Some(format!("the writer ran beside the {name} reader")));
        }
        scripts.touch(&format!("{name}.stop"))?;
    }
    scripts.wait_for("writer", "writer")?;

    // A new reader must wait for the writer.
    let _third = start(reader, "third")?;
    if scripts.appears_within("third", WATCH_TIME) {
        return Ok(Some("a reader ran beside the writer".to_owned()));
    }
    scripts.touch("writer.stop")?;
    scripts.wait_for("third", "reader after the writer")?;
    Ok(None)
}
