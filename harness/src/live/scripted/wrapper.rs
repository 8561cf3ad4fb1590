//! Runs shell scripts under a program that holds a lock for them. They signal through files.
//!
//! That program is the *wrapper*, for example `redlatch run`. The scenarios `orphans` and `readers`
//! test it by watching which scripts run at the same time.

use std::fs;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use super::NODES;
use crate::live::node::{Backend, Node, Processes};
use crate::live::process::Process;
use crate::live::run::RunError;
use crate::live::{PATIENCE, POLL_INTERVAL};

/// The servers and the folder that the scripts of one scenario share.
pub(super) struct Scripts {
    pub(super) nodes: Vec<Arc<dyn Node>>,
    folder: TempDir,
}

impl Scripts {
    pub(super) fn new() -> Result<Self, RunError> {
        let nodes = Processes::new().without_clocks().start(NODES)?;
        Ok(Self { nodes, folder: tempfile::tempdir()? })
    }

    /// Runs `script` under `wrapper`. The script gets the shared folder as `$0`.
    pub(super) fn start(&self, wrapper: &[String], script: &str) -> Result<Process, RunError> {
        let [program, args @ ..] = wrapper else {
            return Err(RunError::Plan("name the program that takes the lock".to_owned()));
        };

        let urls: Vec<_> = self.nodes.iter().map(|node| node.url()).collect();
        let mut command = Command::new(program);
        command.args(args).args(["sh", "-c", script]).arg(self.folder.path());
        command.env("REDLATCH_NODES", urls.join(",")).stdin(Stdio::null());
        Process::start(command).map_err(|error| RunError::Plan(format!("{program}: {error}")))
    }

    pub(super) fn touch(&self, file: &str) -> Result<(), RunError> {
        Ok(fs::write(self.folder.path().join(file), "")?)
    }

    pub(super) fn exists(&self, file: &str) -> bool {
        self.folder.path().join(file).exists()
    }

    /// Waits for a file, and returns whether it exists.
    pub(super) fn appears_within(&self, file: &str, within: Duration) -> bool {
        let deadline = Instant::now() + within;
        while !self.exists(file) && Instant::now() < deadline {
            std::thread::sleep(POLL_INTERVAL);
        }
        self.exists(file)
    }

    /// Waits for a command to create `file`. On a timeout, the error refers to it as `name`.
    pub(super) fn wait_for(&self, file: &str, name: &str) -> Result<(), RunError> {
        if !self.appears_within(file, PATIENCE) {
            return Err(RunError::Plan(format!("the program did not run the {name}")));
        }
        Ok(())
    }
}
