//! The default backend, which runs each Redis node as a child process.
//!
//! Signals kill and pause a server. Its port and its files (`Home`) outlive the process, so that it
//! can restart at the same address, with or without its data.

use std::ffi::OsString;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tempfile::TempDir;

use super::clock;
use super::home::{CONFIGURATION, Home};
use super::launch::{launch, ping};
use super::{Ability, Backend, Fsync, Keep, Node, NodeError, in_parallel};
use crate::live::process::Process;
use crate::live::workspace::Workspace;
use crate::port::Port;

/// The error message for a node whose clock cannot be set.
const NO_FAKETIME: &str = "libfaketime is not installed, or was switched off; on Debian: sudo apt-get install \
                           libfaketime";

/// Runs nodes as `redis-server` processes on 127.0.0.1, each with its own folder and port.
///
/// Clock faults need libfaketime to be installed.
#[derive(Clone, Debug)]
pub struct Processes {
    program: OsString,
    fsync: Fsync,
    /// The value of `LD_PRELOAD` that loads libfaketime. `None` disables clock faults.
    preload: Option<String>,
    args: Vec<String>,
}

impl Default for Processes {
    fn default() -> Self {
        let preload = clock::preload();
        Self { program: "redis-server".into(), fsync: Fsync::Off, preload, args: Vec::new() }
    }
}

impl Processes {
    /// Creates a backend that runs the `redis-server` in `PATH`, without persistence.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the server program, by name or path. It must accept the options of Redis 7.0.
    #[must_use]
    pub fn program(mut self, program: impl Into<OsString>) -> Self {
        self.program = program.into();
        self
    }

    /// Sets the fsync policy that the nodes start with.
    #[must_use]
    pub fn fsync(mut self, fsync: Fsync) -> Self {
        self.fsync = fsync;
        self
    }

    /// Disables clock faults, which saves libfaketime's overhead of about 15 µs per command.
    #[must_use]
    pub fn without_clocks(mut self) -> Self {
        self.preload = None;
        self
    }

    /// Adds an argument to the command line, which overrides the configuration.
    #[must_use]
    pub fn arg(mut self, arg: impl Into<String>) -> Self {
        self.args.push(arg.into());
        self
    }
}

impl Backend for Processes {
    fn name(&self) -> &'static str {
        "processes"
    }

    fn start(&self, count: usize) -> Result<Vec<Arc<dyn Node>>, NodeError> {
        in_parallel(count, |index| {
            let node = ProcessNode::new(index, self)?;
            // A new node has no data yet, so there is nothing to discard.
            node.start(Keep::All)?;
            Ok(Arc::new(node) as Arc<dyn Node>)
        })
    }

    fn start_with_true_clocks(&self, count: usize) -> Result<Vec<Arc<dyn Node>>, NodeError> {
        self.clone().without_clocks().start(count)
    }
}

/// One server, across restarts.
struct ProcessNode {
    name: String,
    port: Port,
    config: Processes,
    // Fields are dropped in this order: the process, its folder, the workspace.
    state: Mutex<State>,
    _folder: TempDir,
    _workspace: Arc<Workspace>,
}

#[derive(Debug)]
struct State {
    /// `None` while the node is down.
    process: Option<Process>,
    home: Home,
}

impl fmt::Debug for ProcessNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (process on {})", self.name, self.port.addr())
    }
}

impl ProcessNode {
    /// Reserves a folder and a port for node number `index`. The node is down until `start`.
    fn new(index: usize, config: &Processes) -> Result<Self, NodeError> {
        let name = format!("n{index}");
        let setup_error = |error| NodeError::failed(&name, "make a folder and a port", error);

        let workspace = Workspace::open().map_err(setup_error)?;
        let folder = workspace.part(&name).map_err(setup_error)?;
        let port = Port::reserve().map_err(setup_error)?;

        let listen = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port.number());
        // Unlike a container, a process sees its folder at the same path as the harness.
        let home = Home::new(folder.path(), folder.path(), listen, config.fsync);
        let state = Mutex::new(State { process: None, home });
        let config = config.clone();
        Ok(Self { name, port, config, state, _folder: folder, _workspace: workspace })
    }

    /// Locks the state. Ignores poisoning, because `Drop` must kill the process even after a panic.
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn command_line(&self, home: &Home) -> Command {
        let mut command = Command::new(&self.config.program);
        command.arg(home.folder().join(CONFIGURATION)).args(&self.config.args);
        if let Some(preload) = &self.config.preload {
            command.envs(clock::environment(preload, &home.folder().join(clock::FILE)));
        }
        command
    }

    /// Creates the error for an action that has failed on this node.
    fn error(&self, action: &str, why: impl fmt::Display) -> NodeError {
        NodeError::failed(&self.name, action, why)
    }
}

impl Node for ProcessNode {
    fn name(&self) -> &str {
        &self.name
    }

    fn addr(&self) -> SocketAddr {
        self.port.addr()
    }

    fn url(&self) -> String {
        format!("redis://{}", self.addr())
    }

    fn can(&self, ability: Ability) -> bool {
        match ability {
            Ability::Process
            | Ability::Pause
            | Ability::Wipe
            | Ability::PowerLoss
            | Ability::Command => true,
            Ability::ClockShift | Ability::ClockRate => self.config.preload.is_some(),
        }
    }

    fn kill(&self) -> Result<(), NodeError> {
        let mut state = self.state();
        if let Some(mut process) = state.process.take() {
            process.kill();
            state.home.record_stop();
            // Remove the files that libfaketime has created, since the killed process cannot.
            clock::forget_shared_memory(process.id());
        }
        Ok(())
    }

    fn stop(&self) -> Result<(), NodeError> {
        let mut state = self.state();
        if let Some(process) = &mut state.process {
            process.terminate().map_err(|error| self.error("stop", error))?;
            state.process = None;
            state.home.record_stop();
        }
        Ok(())
    }

    fn start(&self, keep: Keep) -> Result<(), NodeError> {
        self.kill()?;
        let mut state = self.state();
        state.home.prepare(keep).map_err(|error| self.error("write its files", error))?;

        let command = self.command_line(&state.home);
        let process = launch(command, state.home.folder(), || ping(&self.url()));
        state.process = Some(process.map_err(|error| self.error("start", error))?);

        if self.config.preload.is_some() {
            let calibrated = state.home.calibrate_clock(&self.url());
            calibrated.map_err(|error| self.error("calibrate its clock", error))?;
        }
        Ok(())
    }

    fn pause(&self) -> Result<(), NodeError> {
        let mut state = self.state();
        let process = state.process.as_mut().ok_or_else(|| self.error("pause", "it is down"))?;
        process.pause().map_err(|error| self.error("pause", error))
    }

    fn resume(&self) -> Result<(), NodeError> {
        let mut state = self.state();
        let process = state.process.as_mut().ok_or_else(|| self.error("resume", "it is down"))?;
        process.resume().map_err(|error| self.error("resume", error))
    }

    fn set_clock(&self, ahead_ms: i64, rate_ppm: i32) -> Result<(), NodeError> {
        if self.config.preload.is_none() {
            return Err(NodeError::unable(&self.name, Ability::ClockShift, NO_FAKETIME));
        }
        let written = self.state().home.set_clock(ahead_ms, rate_ppm);
        written.map_err(|error| self.error("set its clock", error))
    }

    fn remember(&self, name: &str, value: &str) {
        self.state().home.remember(name, value);
    }
}

impl Drop for ProcessNode {
    fn drop(&mut self) {
        // `kill` never fails for a local process.
        let _ = self.kill();
    }
}
