//! The backend that runs each Redis node in a Docker container.
//!
//! testcontainers creates and removes a container. In between, faults kill, pause and restart it
//! through the Docker API (`Engine`). The server's files (`Home`) are in a folder of the host that
//! is mounted into the container, so the harness can change them while the server is down.

mod engine;

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tempfile::TempDir;
use testcontainers::bollard::Docker;
use testcontainers::bollard::errors::Error as EngineError;
use testcontainers::bollard::models::{ContainerInspectResponse, PortBinding};
use testcontainers::bollard::query_parameters::KillContainerOptionsBuilder;
use testcontainers::core::{IntoContainerPort, Mount};
use testcontainers::runners::AsyncRunner;
use testcontainers::{ContainerAsync, ContainerRequest, GenericImage, ImageExt};

use self::engine::{ENGINE_TIMEOUT, Engine, Image};
use super::clock;
use super::home::{CONFIGURATION, Home};
use super::launch::{last_lines, ping, wait_for};
use super::{Ability, Backend, Fsync, Keep, Node, NodeError, in_parallel};
use crate::live::PATIENCE;
use crate::live::pace::Pace;
use crate::live::workspace::{self, Workspace};
use crate::port::Port;

/// The image that `scripts/live-image.sh` builds. It is the default if it exists.
#[cfg_attr(not(all_promised), doc(hidden))]
pub const BUILT_IMAGE: &str = "redlatch-live-redis:latest";

/// The default image if [`BUILT_IMAGE`] does not exist. It is pulled if necessary.
#[cfg_attr(not(all_promised), doc(hidden))]
pub const KNOWN_IMAGE: &str = "redis:8";

/// The path at which the node's folder is mounted in its container.
const MOUNT_PATH: &str = "/redlatch";

/// Where a server listens within its container.
const PORT: u16 = 6379;

/// How much of a container's id `docker ps` shows.
const SHORT_ID_LENGTH: usize = 12;

/// Runs nodes as containers of one image, each on a fixed port of 127.0.0.1.
///
/// The Docker engine must be local, and able to mount this machine's temporary folder. Servers
/// store their data there, so that the harness can simulate a power loss and clean up.
///
/// Clock faults need an image that has libfaketime and declares it in a label.
/// `scripts/live-image.sh` builds such an image.
#[derive(Clone, Debug)]
pub struct Containers {
    image: Option<String>,
    fsync: Fsync,
}

impl Default for Containers {
    fn default() -> Self {
        Self { image: None, fsync: Fsync::Off }
    }
}

impl Containers {
    /// Creates a backend without persistence.
    ///
    /// It uses the image that `scripts/live-image.sh` built, or else [`KNOWN_IMAGE`].
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the image, as `name:tag`.
    ///
    /// Its `PATH` must contain a `redis-server` that accepts the options of Redis 7.0.
    #[must_use]
    pub fn image(mut self, image: impl Into<String>) -> Self {
        self.image = Some(image.into());
        self
    }

    /// Sets the fsync policy that the nodes start with.
    #[must_use]
    pub fn fsync(mut self, fsync: Fsync) -> Self {
        self.fsync = fsync;
        self
    }
}

impl Backend for Containers {
    fn name(&self) -> &'static str {
        "containers"
    }

    fn start(&self, count: usize) -> Result<Vec<Arc<dyn Node>>, NodeError> {
        let failed = |what: &str, why: String| NodeError::failed("containers", what, why);
        let engine = Engine::connect().map_err(|why| failed("reach the engine", why))?;
        engine.remove_abandoned().map_err(|why| failed("remove what dead processes left", why))?;
        let image = engine.image(self.image.as_deref());
        let image = image.map_err(|why| failed("find an image", why))?;

        in_parallel(count, |index| {
            let node = ContainerNode::start(index, self.fsync, &engine, &image)?;
            Ok(Arc::new(node) as Arc<dyn Node>)
        })
    }

    fn pace(&self) -> Pace {
        Pace::Containers
    }
}

/// One container, across restarts.
struct ContainerNode {
    name: String,
    id: String,
    port: Port,
    /// The value of `LD_PRELOAD` that loads libfaketime, or `None` if the image lacks it.
    preload: Option<String>,
    engine: Engine,
    state: Mutex<State>,
    /// The container. `None` after its removal, and while `quote_output` reads its logs.
    container: Mutex<Option<ContainerAsync<GenericImage>>>,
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
        let id = self.id.get(..SHORT_ID_LENGTH).unwrap_or(&self.id);
        write!(f, "{} (container {id} on {})", self.name, self.port.addr())
    }
}

impl ContainerNode {
    fn start(
        index: usize,
        fsync: Fsync,
        engine: &Engine,
        image: &Image,
    ) -> Result<Self, NodeError> {
        let name = format!("n{index}");
        let failed = |what: &str, why: String| NodeError::failed(&name, what, why);
        let not_prepared =
            |error: std::io::Error| failed("make a folder and a port", error.to_string());

        let workspace = Workspace::open().map_err(not_prepared)?;
        let folder = workspace.part(&name).map_err(not_prepared)?;
        let port = Port::reserve().map_err(not_prepared)?;
        let label = workspace.label_for_containers().map_err(not_prepared)?;

        let listen = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), PORT);
        let mut home = Home::new(folder.path(), Path::new(MOUNT_PATH), listen, fsync);
        home.prepare(Keep::All).map_err(not_prepared)?;

        let request = container_request(image, folder.path(), &port, &label);
        let container =
            engine.call(|_| request.start()).map_err(|why| failed("start a container", why))?;
        let state = State { home, status: Status::Running };
        let node = Self {
            id: container.id().to_owned(),
            port,
            preload: image.preload.clone(),
            engine: engine.clone(),
            state: Mutex::new(state),
            container: Mutex::new(Some(container)),
            _folder: folder,
            _workspace: workspace,
            name: name.clone(),
        };

        node.record_start_time(&mut node.state())?;
        node.wait_ready()?;
        Ok(node)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn failed(&self, what: &str, why: impl fmt::Display) -> NodeError {
        NodeError::failed(&self.name, what, why)
    }

    /// Calls the Docker API with this container's id. `what` names the action in an error.
    fn call<T: Send + 'static, F>(
        &self,
        what: &str,
        make_request: impl FnOnce(Docker, String) -> F,
    ) -> Result<T, NodeError>
    where
        F: Future<Output = Result<T, EngineError>> + Send + 'static,
    {
        let id = self.id.clone();
        let answer = self.engine.call(|docker| make_request(docker, id));
        answer.map_err(|error| self.failed(what, error))
    }

    fn inspect(&self) -> Result<ContainerInspectResponse, NodeError> {
        self.call("look at the container", |docker, id| async move {
            docker.inspect_container(&id, None).await
        })
    }

    fn signal(&self, signal: &'static str) -> Result<(), NodeError> {
        let options = KillContainerOptionsBuilder::new().signal(signal).build();
        self.call(
            signal,
            |docker, id| async move { docker.kill_container(&id, Some(options)).await },
        )
    }

    /// Undoes `docker pause`.
    fn unfreeze(&self) -> Result<(), NodeError> {
        self.call("unfreeze", |docker, id| async move { docker.unpause_container(&id).await })
    }

    /// Records the process's start time from the engine. libfaketime measures drift from that time.
    fn record_start_time(&self, state: &mut State) -> Result<(), NodeError> {
        let details = self.inspect()?;
        let started = details.state.and_then(|state| state.started_at);
        if let Some(started) = started.and_then(|at| humantime::parse_rfc3339_weak(&at).ok()) {
            state.home.started = started;
        }
        Ok(())
    }

    fn wait_ready(&self) -> Result<(), NodeError> {
        let answers = wait_for(|| ping(&self.url()), || self.is_running().unwrap_or(false));
        answers.map_err(|error| self.failed("start", format!("{error}; {}", self.quote_output())))
    }

    fn is_running(&self) -> Result<bool, NodeError> {
        let details = self.inspect()?;
        Ok(details.state.and_then(|state| state.running).unwrap_or(false))
    }

    /// Sends `signal`, and waits until the container has exited.
    fn terminate(&self, state: &mut State, signal: &'static str) -> Result<(), NodeError> {
        // The engine refuses to signal a container that has already exited.
        if self.is_running()? {
            self.signal(signal)?;
            let always_retry = || true;
            wait_for(|| self.ensure_ended(), always_retry)?;
        }

        state.status = Status::Down;
        state.home.record_stop();
        Ok(())
    }

    fn ensure_ended(&self) -> Result<(), NodeError> {
        if self.is_running()? {
            return Err(self.failed("end", format!("it is still there after {PATIENCE:?}")));
        }
        Ok(())
    }

    /// Quotes the end of the server's output, for an error.
    fn quote_output(&self) -> String {
        let container = self.container.lock().unwrap_or_else(PoisonError::into_inner).take();
        let Some(container) = container else { return String::new() };

        let output = self.engine.host.run(ENGINE_TIMEOUT, async move {
            let output = container.stdout_to_vec().await.unwrap_or_default();
            let errors = container.stderr_to_vec().await.unwrap_or_default();
            (container, [output, errors].concat())
        });
        let Ok((container, output)) = output else { return String::new() };

        *self.container.lock().unwrap_or_else(PoisonError::into_inner) = Some(container);
        format!("it said:\n{}", last_lines(&output))
    }
}

/// Describes a container that runs Redis as the current user, with `folder` mounted.
fn container_request(
    image: &Image,
    folder: &Path,
    port: &Port,
    label: &str,
) -> ContainerRequest<GenericImage> {
    let user =
        format!("{}:{}", rustix::process::getuid().as_raw(), rustix::process::getgid().as_raw());
    let binding = PortBinding {
        host_ip: Some(Ipv4Addr::LOCALHOST.to_string()),
        host_port: Some(port.number().to_string()),
    };
    let mount = Mount::bind_mount(folder.display().to_string(), MOUNT_PATH);

    // Skip the image's entry point. It would change the user, and then the harness could not
    // delete the server's files.
    let mut request = GenericImage::new(&image.name, &image.tag)
        .with_entrypoint("redis-server")
        .with_exposed_port(PORT.tcp())
        .with_cmd([format!("{MOUNT_PATH}/{CONFIGURATION}")])
        .with_mount(mount)
        .with_user(user)
        .with_label(workspace::LABEL, label)
        .with_startup_timeout(ENGINE_TIMEOUT)
        .with_host_config_modifier(move |config| {
            let bindings = [(format!("{PORT}/tcp"), Some(vec![binding.clone()]))];
            config.publish_all_ports = Some(false);
            config.port_bindings = Some(bindings.into());
        });

    if let Some(preload) = &image.preload {
        let clock_file = Path::new(MOUNT_PATH).join(clock::FILE);
        for (name, value) in clock::environment(preload, &clock_file) {
            request = request.with_env_var(name, value);
        }
    }
    request
}

impl Node for ContainerNode {
    fn name(&self) -> &str {
        &self.name
    }

    fn addr(&self) -> SocketAddr {
        self.port.addr()
    }

    /// Returns the address in Docker's network. The published port is reachable only from the host.
    fn addr_among_nodes(&self) -> Result<SocketAddr, NodeError> {
        let details = self.inspect()?;
        let networks = details.network_settings.and_then(|settings| settings.networks);

        for network in networks.unwrap_or_default().into_values() {
            if let Some(address) = network.ip_address
                && let Ok(ip) = address.parse()
            {
                return Ok(SocketAddr::new(ip, PORT));
            }
        }
        Err(self.failed("tell its address", "it has none; is it down?"))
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
            Ability::ClockShift | Ability::ClockRate => self.preload.is_some(),
        }
    }

    fn kill(&self) -> Result<(), NodeError> {
        let mut state = self.state();
        match state.status {
            Status::Down => return Ok(()),
            Status::Running => {}
            // SIGSTOP is still in effect, so the server does nothing before it dies.
            Status::Paused => self.unfreeze()?,
        }
        self.terminate(&mut state, "SIGKILL")
    }

    fn stop(&self) -> Result<(), NodeError> {
        let mut state = self.state();
        match state.status {
            Status::Down => Ok(()),
            Status::Running => self.terminate(&mut state, "SIGTERM"),
            Status::Paused => {
                Err(self.failed("stop", "it is paused, so that it cannot end by itself"))
            }
        }
    }

    fn start(&self, keep: Keep) -> Result<(), NodeError> {
        self.kill()?;
        {
            let mut state = self.state();
            state.home.prepare(keep).map_err(|error| self.failed("write its files", error))?;
            self.call(
                "start",
                |docker, id| async move { docker.start_container(&id, None).await },
            )?;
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
            Status::Down => return Err(self.failed("pause", "it is down")),
        }

        // Pause in both ways: the signal lasts until the server is killed, and the engine's pause
        // has taken effect when the call returns.
        self.signal("SIGSTOP")?;
        self.call("freeze", |docker, id| async move { docker.pause_container(&id).await })?;
        state.status = Status::Paused;
        Ok(())
    }

    fn resume(&self) -> Result<(), NodeError> {
        let mut state = self.state();
        match state.status {
            Status::Running => return Ok(()),
            Status::Paused => {}
            Status::Down => return Err(self.failed("resume", "it is down")),
        }

        self.unfreeze()?;
        self.signal("SIGCONT")?;
        state.status = Status::Running;
        Ok(())
    }

    fn set_clock(&self, ahead_ms: i64, rate_ppm: i32) -> Result<(), NodeError> {
        if self.preload.is_none() {
            let why = "its image has no libfaketime, or no label that tells of it; scripts/live-image.sh builds one";
            return Err(NodeError::unable(&self.name, Ability::ClockShift, why));
        }
        let written = self.state().home.set_clock(ahead_ms, rate_ppm);
        written.map_err(|error| self.failed("set its clock", error))
    }

    fn remember(&self, name: &str, value: &str) {
        self.state().home.remember(name, value);
    }
}

impl Drop for ContainerNode {
    fn drop(&mut self) {
        let container = self.container.get_mut().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(container) = container {
            // If the engine does not answer, the next harness process removes the container.
            let _ = self.engine.host.run(ENGINE_TIMEOUT, async move { container.rm().await });
        }
    }
}
