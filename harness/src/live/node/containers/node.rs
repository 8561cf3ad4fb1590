//! A Redis node in a Docker container, which faults can kill, restart and pause.
//!
//! The server's files (`Home`) are in a folder of the host that is mounted into the container, so
//! the harness can change them while the server is down.
//!
//! A *paused* node is suspended in two ways, because neither is enough:
//!
//! - Its container is *frozen* (`docker pause`). Unlike a signal, that has taken effect when the
//!   call returns.
//! - Its server gets SIGSTOP, which keeps it suspended when `kill` unfreezes the container.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{fmt, io};

use tempfile::TempDir;

use super::container::{CONTAINER_PORT, Container, MOUNT_PATH, container_request};
use super::engine::{Engine, Image};
use crate::live::PATIENCE;
use crate::live::node::home::Home;
use crate::live::node::launch::{ping, wait_for};
use crate::live::node::{Ability, Fsync, Keep, Node, NodeError};
use crate::live::workspace::Workspace;
use crate::port::Port;

/// One container, across restarts.
pub(super) struct ContainerNode {
    name: String,
    /// The port of 127.0.0.1 that Docker forwards to the server.
    host_port: Port,
    /// Whether the image has libfaketime, which clock faults need.
    has_faketime: bool,
    container: Container,
    state: Mutex<State>,
    // Fields are dropped in this order: the container, its folder, the workspace.
    _folder: TempDir,
    _workspace: Arc<Workspace>,
}

#[derive(Debug)]
struct State {
    home: Home,
    status: Status,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Status {
    Running,
    Paused,
    Down,
}

impl fmt::Debug for ContainerNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let id = self.container.short_id();
        write!(f, "{} (container {id} on {})", self.name, self.host_port.addr())
    }
}

impl ContainerNode {
    /// Creates node number `index`, and waits until its server answers.
    pub(super) fn create(
        index: usize,
        fsync: Fsync,
        engine: &Engine,
        image: &Image,
    ) -> Result<Self, NodeError> {
        let name = format!("n{index}");
        let setup_error =
            |error: io::Error| NodeError::failed(&name, "make a folder and a port", error);

        let workspace = Workspace::open().map_err(setup_error)?;
        let folder = workspace.part(&name).map_err(setup_error)?;
        let host_port = Port::reserve().map_err(setup_error)?;
        let owner_label = workspace.label_for_containers().map_err(setup_error)?;

        // Docker forwards to the container's network interface, so loopback would not do.
        let listen = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), CONTAINER_PORT);
        let mut home = Home::new(folder.path(), Path::new(MOUNT_PATH), listen, fsync);
        // This writes the configuration. A new node has no data to discard.
        home.prepare(Keep::All).map_err(setup_error)?;

        let request = container_request(image, folder.path(), &host_port, &owner_label);
        let container = Container::start(&name, engine, request)?;
        let node = Self {
            name,
            host_port,
            has_faketime: image.preload.is_some(),
            container,
            state: Mutex::new(State { home, status: Status::Running }),
            _folder: folder,
            _workspace: workspace,
        };

        node.record_start_time(&mut node.state())?;
        node.wait_ready()?;
        Ok(node)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Creates the error for an action that has failed on this node.
    fn error(&self, action: &str, why: impl fmt::Display) -> NodeError {
        NodeError::failed(&self.name, action, why)
    }

    /// Replaces the start time that `Home::prepare` has assumed with the one that Docker reports.
    ///
    /// A container starts noticeably later, and libfaketime counts drift from the real start.
    fn record_start_time(&self, state: &mut State) -> Result<(), NodeError> {
        if let Some(started) = self.container.start_time()? {
            state.home.started = started;
        }
        Ok(())
    }

    /// Waits until the server answers `PING`. Gives up early if its container exits.
    fn wait_ready(&self) -> Result<(), NodeError> {
        let is_running = || self.container.is_running().unwrap_or(false);
        wait_for(|| ping(&self.url()), is_running).map_err(|error| {
            let output = self.container.quote_output();
            self.error("start", format!("{error}; {output}"))
        })
    }

    /// Sends `signal`, and waits until the container has exited.
    fn terminate(&self, state: &mut State, signal: &'static str) -> Result<(), NodeError> {
        // The engine refuses to signal a container that has already exited.
        if self.container.is_running()? {
            self.container.signal(signal)?;
            let always_retry = || true;
            wait_for(|| self.check_exited(), always_retry)?;
        }

        state.status = Status::Down;
        state.home.record_stop();
        Ok(())
    }

    /// Fails while the container runs. `wait_for` returns that error only after `PATIENCE`.
    fn check_exited(&self) -> Result<(), NodeError> {
        if self.container.is_running()? {
            return Err(self.error("end", format!("it is still there after {PATIENCE:?}")));
        }
        Ok(())
    }
}

impl Node for ContainerNode {
    fn name(&self) -> &str {
        &self.name
    }

    fn addr(&self) -> SocketAddr {
        self.host_port.addr()
    }

    /// Returns the address in Docker's network. The published port is reachable only from the host.
    fn addr_among_nodes(&self) -> Result<SocketAddr, NodeError> {
        self.container.internal_addr()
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
            Ability::ClockShift | Ability::ClockRate => self.has_faketime,
        }
    }

    fn kill(&self) -> Result<(), NodeError> {
        let mut state = self.state();
        match state.status {
            Status::Down => return Ok(()),
            Status::Running => {}
            // SIGSTOP is still in effect, so the server does nothing before it dies.
            Status::Paused => self.container.unfreeze()?,
        }
        self.terminate(&mut state, "SIGKILL")
    }

    fn stop(&self) -> Result<(), NodeError> {
        let mut state = self.state();
        match state.status {
            Status::Down => Ok(()),
            Status::Running => self.terminate(&mut state, "SIGTERM"),
            Status::Paused => {
                Err(self.error("stop", "it is paused, so that it cannot end by itself"))
            }
        }
    }

    fn start(&self, keep: Keep) -> Result<(), NodeError> {
        self.kill()?;
        {
            let mut state = self.state();
            state.home.prepare(keep).map_err(|error| self.error("write its files", error))?;
            self.container.restart()?;
            state.status = Status::Running;
            self.record_start_time(&mut state)?;
        }
        self.wait_ready()
    }

    fn pause(&self) -> Result<(), NodeError> {
        let mut state = self.state();
        match state.status {
            Status::Running => {}
            Status::Paused => return Ok(()),
            Status::Down => return Err(self.error("pause", "it is down")),
        }

        self.container.signal("SIGSTOP")?;
        self.container.freeze()?;
        state.status = Status::Paused;
        Ok(())
    }

    fn resume(&self) -> Result<(), NodeError> {
        let mut state = self.state();
        match state.status {
            Status::Running => return Ok(()),
            Status::Paused => {}
            Status::Down => return Err(self.error("resume", "it is down")),
        }

        self.container.unfreeze()?;
        self.container.signal("SIGCONT")?;
        state.status = Status::Running;
        Ok(())
    }

    fn set_clock(&self, ahead_ms: i64, rate_ppm: i32) -> Result<(), NodeError> {
        if !self.has_faketime {
            let why = "its image has no libfaketime, or no label that tells of it; scripts/live-image.sh builds one";
            return Err(NodeError::unable(&self.name, Ability::ClockShift, why));
        }
        let written = self.state().home.set_clock(ahead_ms, rate_ppm);
        written.map_err(|error| self.error("set its clock", error))
    }

    fn remember(&self, name: &str, value: &str) {
        self.state().home.remember(name, value);
    }
}

impl Drop for ContainerNode {
    fn drop(&mut self) {
        self.container.remove();
    }
}
