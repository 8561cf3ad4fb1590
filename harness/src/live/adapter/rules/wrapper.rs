//! Tests a *wrapper*: a program that holds a lock while it runs a command, such as `redlatch run`.
//!
//! The commands are shell scripts, which signal through files in the folder `$0`. The tests watch
//! which of them run at the same time.

use std::cell::{Cell, RefCell};
use std::fs;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use redis::InfoDict;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use super::trial::{NODES, Outcome, RuleError, RuleResult};
use crate::live::finding::{Excuse, Problem};
use crate::live::node::{Backend, Node, Processes};
use crate::live::process::Process;
use crate::live::{PATIENCE, POLL_INTERVAL};

/// A script whose child ignores SIGTERM, keeps the FIFO `alive` open, and touches `beat` in a loop.
///
/// The child exits when the file `stop` appears or the folder is removed. If it lives to see the
/// file `began`, it creates `overlap` and exits. The FIFO replaces stdin, because any other
/// descriptor may carry the lock, as with `flock`.
const SPAWN_CHILD: &str = r#"mkfifo "$0/alive"; (trap '' TERM; exec 0<> "$0/alive"
    while [ ! -e "$0/stop" ] && [ ! -e "$0/began" ] && touch "$0/beat"; do sleep 0.02; done
    [ ! -e "$0/began" ] || touch "$0/overlap") &"#;
/// A script that creates `began`, waits until the child of `SPAWN_CHILD` is gone, and creates
/// `done`.
///
/// Reading the FIFO ends when no process has it open for writing, however slow the child is. The
/// script briefly opens it for writing itself, because opening it for reading would otherwise block
/// if the child is already gone.
const DETECT_CHILD: &str = r#"touch "$0/began"
    cat 3<> "$0/alive" < "$0/alive" 3>&-; touch "$0/done""#;
/// How long the test lets the orphaned child run, on top of the wrapper's startup time. The test
/// stops the child sooner if the second command has already finished.
const ORPHAN_LIFETIME: Duration = Duration::from_secs(2);

/// Checks that a lock is held until a command's orphaned child has exited.
///
/// The test runs twice. First the command leaves its child behind by exiting early, and then by
/// being stopped with SIGTERM.
///
/// The command is appended to `wrapper`, which finds the servers in `REDLATCH_NODES`.
pub(crate) fn orphans(wrapper: &[String]) -> RuleResult {
    for (parent_end, how) in
        [(ParentEnd::Exit, "had ended"), (ParentEnd::Sigterm, "was stopped with SIGTERM")]
    {
        if orphan_overlaps_next_holder(wrapper, parent_end)? {
            return Ok(Outcome::LibraryBug(
                Problem::TwoHolders,
                Excuse::Never,
                format!(
                    "the second command ran beside a child of the first, which {how}. Hold the lock \
                 until all that a command has started has ended"
                ),
            ));
        }
    }
    Ok(Outcome::Passed)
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
) -> Result<bool, RuleError> {
    let scripts = Scripts::new()?;
    let last_step = match parent_end {
        ParentEnd::Exit => "",
        // Keep the shell alive until the signal arrives.
        ParentEnd::Sigterm => "wait",
    };

    let began = Instant::now();
    let mut first = scripts.start(wrapper, &format!("{SPAWN_CHILD} {last_step}"))?;
    scripts.wait_for("beat", "first command")?;
    let start_time = began.elapsed();
    if parent_end == ParentEnd::Sigterm {
        let pid = Pid::from_child(first.child());
        kill_process(pid, Signal::TERM).map_err(std::io::Error::from)?;
    }

    // Start the second command while the child is still running, and give a faulty wrapper time to
    // run it. A correct wrapper holds the lock until the child exits, so `began` need not appear
    // yet.
    let _second = scripts.start(wrapper, DETECT_CHILD)?;
    if scripts.runs_within("began", start_time + ORPHAN_LIFETIME)? {
        scripts.wait_for("done", "second command")?;
    }

    // End the child. Now every wrapper has to run the second command.
    scripts.touch("stop")?;
    scripts.wait_for("done", "second command")?;
    Ok(scripts.exists("overlap"))
}

/// The flag that makes the wrapper take a shared lock.
const SHARED: &str = "--shared";
/// How long to watch a waiting command, to confirm that it does not start.
const WATCH_TIME: Duration = Duration::from_secs(1);

/// Checks that two readers can share a lock, even if a node is killed between their acquires. A
/// writer has to wait for both readers, and a third reader has to wait for the writer.
///
/// `reader` is a wrapper as for `orphans`, with `--shared`. The writer is the
/// same without that flag.
pub(crate) fn readers(reader: &[String]) -> RuleResult {
    let writer: Vec<_> = reader.iter().filter(|word| *word != SHARED).cloned().collect();
    if writer == reader {
        return Err(RuleError::Skipped(format!("name the command of a reader, with {SHARED}")));
    }

    // Each command creates the file NAME, and runs until NAME.stop exists.
    let scripts = Scripts::new()?;
    let start = |wrapper, name| {
        let is_at_work = format!(r#"touch "$0/{name}" && [ ! -e "$0/{name}.stop" ]"#);
        scripts.start(wrapper, &format!("while {is_at_work}; do sleep 0.02; done"))
    };

    // Two readers share the lock, although a node dies between their acquires.
    let began = Instant::now();
    let _first = start(reader, "first")?;
    scripts.wait_for("first", "first reader")?;
    // Add the first reader's startup time to the time for which later commands are watched. A
    // wrapper that is still starting looks the same as one that waits for the lock.
    let watch_time = began.elapsed() + WATCH_TIME;
    scripts.nodes[0].kill()?;
    let _second = start(reader, "second")?;
    scripts.wait_for("second", "second reader beside the first")?;

    // The writer must wait until both have ended.
    let _writer = start(&writer, "writer")?;
    for name in ["first", "second"] {
        if scripts.runs_within("writer", watch_time)? {
            return Ok(Outcome::LibraryBug(
                Problem::TwoHolders,
                Excuse::Never,
                format!("the writer ran beside the {name} reader"),
            ));
        }
        scripts.touch(&format!("{name}.stop"))?;
    }
    scripts.wait_for("writer", "writer")?;

    // A new reader must wait for the writer.
    let _third = start(reader, "third")?;
    if scripts.runs_within("third", watch_time)? {
        return Ok(Outcome::LibraryBug(
            Problem::TwoHolders,
            Excuse::Never,
            "a reader ran beside the writer".to_owned(),
        ));
    }
    scripts.touch("writer.stop")?;
    scripts.wait_for("third", "reader after the writer")?;
    Ok(Outcome::Passed)
}

/// The servers and the folder that the shell scripts of one test share.
struct Scripts {
    nodes: Vec<Arc<dyn Node>>,
    folder: TempDir,
    /// The value of `connections` before the first wrapper started, and before the latest one did.
    initial_connections: Vec<Option<u64>>,
    latest_connections: RefCell<Vec<Option<u64>>>,
    /// How many times `connections` has connected to each node.
    probes: Cell<u64>,
}

impl Scripts {
    fn new() -> Result<Self, RuleError> {
        let nodes = Processes::new().without_clocks().start(NODES)?;
        let scripts = Self {
            nodes,
            folder: tempfile::tempdir()?,
            initial_connections: Vec::new(),
            latest_connections: RefCell::default(),
            probes: Cell::new(0),
        };
        Ok(Self { initial_connections: scripts.connections(), ..scripts })
    }

    /// Runs `script` under `wrapper`. The script gets the shared folder as `$0`.
    fn start(&self, wrapper: &[String], script: &str) -> Result<Process, RuleError> {
        let [program, args @ ..] = wrapper else {
            return Err(RuleError::Skipped("name the program that takes the lock".to_owned()));
        };

        self.latest_connections.replace(self.connections());

        let urls: Vec<_> = self.nodes.iter().map(|node| node.url()).collect();
        let mut command = Command::new(program);
        command.args(args).args(["sh", "-c", script]).arg(self.folder.path());
        command.env("REDLATCH_NODES", urls.join(",")).stdin(Stdio::null());
        Process::start(command).map_err(|error| RuleError::Skipped(format!("{program}: {error}")))
    }

    fn touch(&self, file: &str) -> Result<(), RuleError> {
        Ok(fs::write(self.folder.path().join(file), "")?)
    }

    fn exists(&self, file: &str) -> bool {
        self.folder.path().join(file).exists()
    }

    /// Returns whether the latest wrapper runs its command, which creates `file`, within this time.
    ///
    /// A wrapper that is still starting looks like one that waits for the lock. So it is an error
    /// if it has not connected to a node, although an earlier wrapper has.
    fn runs_within(&self, file: &str, within: Duration) -> Result<bool, RuleError> {
        if self.appears_within(file, within) {
            return Ok(true);
        }

        let has_grown = |old: &[Option<u64>], new: &[Option<u64>]| {
            old.iter().zip(new).any(|(old, new)| old.is_some() && new > old)
        };
        let latest = self.latest_connections.borrow();
        let uses_nodes = has_grown(&self.initial_connections, &latest);
        if uses_nodes && !has_grown(&latest, &self.connections()) {
            return Err(RuleError::Disturbed("the program was too slow to connect to a node"));
        }
        Ok(false)
    }

    /// Returns how many connections each node has accepted, besides those of this method. `None`
    /// for a node that is down.
    fn connections(&self) -> Vec<Option<u64>> {
        self.probes.set(self.probes.get() + 1);
        let count = |node: &Arc<dyn Node>| {
            let stats: InfoDict = node.query(&["INFO", "stats"]).ok()?;
            stats.get::<u64>("total_connections_received")?.checked_sub(self.probes.get())
        };
        self.nodes.iter().map(count).collect()
    }

    /// Waits for a file, and returns whether it exists.
    fn appears_within(&self, file: &str, within: Duration) -> bool {
        let deadline = Instant::now() + within;
        while !self.exists(file) && Instant::now() < deadline {
            std::thread::sleep(POLL_INTERVAL);
        }
        self.exists(file)
    }

    /// Waits for a command to create `file`. On a timeout, the error calls that command `name`.
    fn wait_for(&self, file: &str, name: &str) -> Result<(), RuleError> {
        if !self.appears_within(file, PATIENCE) {
            return Err(RuleError::Skipped(format!("the program did not run the {name}")));
        }
        Ok(())
    }
}
