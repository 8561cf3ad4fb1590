//! The backend that runs each Redis node in a Docker container.
//!
//! It has three layers. `Engine` connects to Docker and finds the image. `Container` wraps the
//! Docker calls for one container. `ContainerNode` combines those into faults, such as a crash.

use std::fmt::{self, Display};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tempfile::TempDir;
use testcontainers::bollard::Docker;
use testcontainers::bollard::errors::Error as EngineError;
use testcontainers::bollard::models::{ContainerInspectResponse, PortBinding};
use testcontainers::bollard::query_parameters::{
    KillContainerOptionsBuilder, ListContainersOptionsBuilder, ListImagesOptionsBuilder,
    RemoveContainerOptionsBuilder,
};
use testcontainers::core::client::docker_client_instance;
use testcontainers::core::{IntoContainerPort, Mount};
use testcontainers::runners::AsyncRunner;
use testcontainers::{ContainerAsync, ContainerRequest, GenericImage, ImageExt};

use super::home::{CONFIGURATION, Home};
use super::launch::{last_lines, ping, wait_for};
use super::{Ability, Backend, Fsync, Keep, Node, NodeError, clock, in_parallel};
use crate::live::PATIENCE;
use crate::live::host::Host;
use crate::live::pace::Pace;
use crate::live::workspace::{self, Workspace};
use crate::port::Port;

/// The image that `scripts/live-image.sh` builds. It is the default if it exists.
pub(crate) const BUILT_IMAGE: &str = "redlatch-live-redis:latest";

/// The default image if [`BUILT_IMAGE`] does not exist. It is pulled if necessary.
pub(crate) const KNOWN_IMAGE: &str = "redis:8";

/// The path at which the node's folder is mounted in its container.
const MOUNT_PATH: &str = "/redlatch";

/// Where a server listens within its container.
const CONTAINER_PORT: u16 = 6379;

/// How much of a container's id `docker ps` shows.
const SHORT_ID_LENGTH: usize = 12;

/// The name of the image label that declares libfaketime. Its value is used as `LD_PRELOAD`.
const PRELOAD_LABEL: &str = "redlatch.preload";

/// The timeout for Docker calls. A container starts in 0.5 s, but much later on a busy engine.
const ENGINE_TIMEOUT: Duration = Duration::from_mins(1);

/// The timeout for pulling an image, which is about 50 MB.
const PULL_TIMEOUT: Duration = Duration::from_mins(5);

/// Advice for a machine without a Docker engine.
const NO_ENGINE: &str = "no Docker engine answers; install and start one (Debian: sudo apt-get install docker.io), or set DOCKER_HOST";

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
    /// It uses the image that `scripts/live-image.sh` built, or else `redis:8`.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the image, as `name:tag`, `name@digest` or `name:tag@digest`.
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
        let engine = Engine::connect().map_err(|why| backend_error("reach the engine", why))?;
        engine
            .remove_abandoned()
            .map_err(|why| backend_error("remove what dead processes left", why))?;
        let image = engine.image(self.image.as_deref());
        let image = image.map_err(|why| backend_error("find an image", why))?;

        in_parallel(count, |index| {
            let node = ContainerNode::create(index, self.fsync, &engine, &image)?;
            Ok(Arc::new(node) as Arc<dyn Node>)
        })
    }

    fn pace(&self) -> Pace {
        Pace::Containers
    }
}

/// Creates an error that concerns the whole backend rather than one node.
fn backend_error(action: &str, why: String) -> NodeError {
    NodeError::failed("containers", action, why)
}

/// One container, across restarts.
///
/// The server's files (`Home`) are in a folder of the host that is mounted into the container, so
/// the harness can change them while the server is down.
///
/// A *paused* node is suspended in two ways, because neither is enough:
///
/// - Its container is *frozen* (`docker pause`). Unlike a signal, that has taken effect when the
///   call returns.
/// - Its server gets SIGSTOP, which keeps it suspended when `kill` unfreezes the container.
struct ContainerNode {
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
    /// Creates node number `index`, and waits until its server responds.
    fn create(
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

        // Listen on all interfaces: Docker forwards to the container's network interface, not to
        // its loopback address.
        let listen = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), CONTAINER_PORT);
        let mut home = Home::new(folder.path(), Path::new(MOUNT_PATH), listen, fsync);
        // Write the configuration. A new node has no data to discard, hence `Keep::All`.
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

    /// Waits until the server replies to `PING`, and calibrates its clock. Fails early if its
    /// container exits.
    fn wait_ready(&self) -> Result<(), NodeError> {
        let is_running = || self.container.is_running().unwrap_or(false);
        wait_for(|| ping(&self.url()), is_running).map_err(|error| {
            let output = self.container.quote_output();
            self.error("start", format!("{error}; {output}"))
        })?;

        if self.has_faketime {
            let calibrated = self.state().home.calibrate_clock(&self.url());
            calibrated.map_err(|error| self.error("calibrate its clock", error))?;
        }
        Ok(())
    }

    /// Sends `signal`, and waits until the container has exited.
    fn terminate(&self, state: &mut State, signal: &'static str) -> Result<(), NodeError> {
        // Signal only a running container: the engine refuses to signal one that has exited.
        if self.container.is_running()? {
            self.container.signal(signal)?;
            let always_retry = || true;
            wait_for(|| self.check_exited(), always_retry)?;
        }

        state.status = Status::Down;
        state.home.record_stop();
        Ok(())
    }

    /// Returns an error if the container is still running. The message mentions `PATIENCE`, because
    /// `wait_for` retries this check for that long before it passes the error on.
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
            // Unfreeze the container before killing it. SIGSTOP is still in effect, so the server
            // does nothing before it dies.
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

/// The container of one node. It keeps its id and its files when it is restarted.
///
/// testcontainers creates and removes the container, and reads its output. The other calls go
/// directly to the Docker API.
struct Container {
    /// The name by which errors refer to the container's node.
    node_name: String,
    id: String,
    engine: Engine,
    /// The testcontainers handle, which only `remove` and `quote_output` need. Both take it out,
    /// leaving `None`, because a task on the engine's thread has to own its data. `quote_output`
    /// puts it back afterwards.
    handle: Mutex<Option<ContainerAsync<GenericImage>>>,
}

impl Container {
    /// Creates and starts a container. Its server may not be ready yet.
    fn start(
        node_name: &str,
        engine: &Engine,
        request: ContainerRequest<GenericImage>,
    ) -> Result<Self, NodeError> {
        // Ignore the Docker client that `call` passes in: testcontainers has its own, and needs
        // only the engine's thread.
        let started = engine.call(|_| request.start());
        let handle =
            started.map_err(|why| NodeError::failed(node_name, "start a container", why))?;

        Ok(Self {
            node_name: node_name.to_owned(),
            id: handle.id().to_owned(),
            engine: engine.clone(),
            handle: Mutex::new(Some(handle)),
        })
    }

    fn short_id(&self) -> &str {
        self.id.get(..SHORT_ID_LENGTH).unwrap_or(&self.id)
    }

    /// Starts the container again after it has exited.
    fn restart(&self) -> Result<(), NodeError> {
        self.call("start", |docker, id| async move { docker.start_container(&id, None).await })?;
        Ok(())
    }

    fn signal(&self, signal: &'static str) -> Result<(), NodeError> {
        let options = KillContainerOptionsBuilder::new().signal(signal).build();
        self.call(
            signal,
            |docker, id| async move { docker.kill_container(&id, Some(options)).await },
        )
    }

    fn freeze(&self) -> Result<(), NodeError> {
        self.call("freeze", |docker, id| async move { docker.pause_container(&id).await })
    }

    fn unfreeze(&self) -> Result<(), NodeError> {
        self.call("unfreeze", |docker, id| async move { docker.unpause_container(&id).await })
    }

    fn is_running(&self) -> Result<bool, NodeError> {
        let details = self.inspect()?;
        Ok(details.state.and_then(|state| state.running).unwrap_or(false))
    }

    /// Returns the server's address in Docker's network.
    fn internal_addr(&self) -> Result<SocketAddr, NodeError> {
        let details = self.inspect()?;
        let networks = details.network_settings.and_then(|settings| settings.networks);

        for network in networks.unwrap_or_default().into_values() {
            if let Some(address) = network.ip_address
                && let Ok(ip) = address.parse()
            {
                return Ok(SocketAddr::new(ip, CONTAINER_PORT));
            }
        }
        Err(NodeError::failed(&self.node_name, "tell its address", "it has none; is it down?"))
    }

    /// Stops and deletes the container. Does nothing the second time.
    fn remove(&mut self) {
        let handle = self.handle.get_mut().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(handle) = handle {
            // Ignore errors. If the engine is unresponsive, the next harness process removes the
            // container.
            let _ = self.engine.host.run(ENGINE_TIMEOUT, async move { handle.rm().await });
        }
    }

    /// Quotes the end of the server's output, for an error message. Returns an empty string if the
    /// engine is unresponsive.
    fn quote_output(&self) -> String {
        let taken = self.handle.lock().unwrap_or_else(PoisonError::into_inner).take();
        let Some(handle) = taken else { return String::new() };

        let result = self.engine.host.run(ENGINE_TIMEOUT, async move {
            let stdout = handle.stdout_to_vec().await.unwrap_or_default();
            let stderr = handle.stderr_to_vec().await.unwrap_or_default();
            (handle, [stdout, stderr].concat())
        });
        let Ok((handle, output)) = result else { return String::new() };

        *self.handle.lock().unwrap_or_else(PoisonError::into_inner) = Some(handle);
        format!("it said:\n{}", last_lines(&output))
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
        let response = self.engine.call(|docker| make_request(docker, id));
        response.map_err(|error| NodeError::failed(&self.node_name, what, error))
    }

    fn inspect(&self) -> Result<ContainerInspectResponse, NodeError> {
        self.call("look at the container", |docker, id| async move {
            docker.inspect_container(&id, None).await
        })
    }
}

/// Describes a container that runs Redis as the current user, with `folder` mounted.
///
/// `owner_label` lets the cleanup find the container if the harness is killed.
fn container_request(
    image: &Image,
    folder: &Path,
    host_port: &Port,
    owner_label: &str,
) -> ContainerRequest<GenericImage> {
    let user =
        format!("{}:{}", rustix::process::getuid().as_raw(), rustix::process::getgid().as_raw());
    let binding = PortBinding {
        host_ip: Some(Ipv4Addr::LOCALHOST.to_string()),
        host_port: Some(host_port.number().to_string()),
    };
    let mount = Mount::bind_mount(folder.display().to_string(), MOUNT_PATH);

    // Skip the image's entry point. It would change the user, and then the harness could not
    // delete the server's files.
    let mut request = GenericImage::new(&image.name, &image.tag)
        .with_entrypoint("redis-server")
        .with_exposed_port(CONTAINER_PORT.tcp())
        .with_cmd([format!("{MOUNT_PATH}/{CONFIGURATION}")])
        .with_mount(mount)
        .with_user(user)
        .with_label(workspace::LABEL, owner_label)
        .with_startup_timeout(ENGINE_TIMEOUT)
        // Bind a fixed host port: a port that Docker chooses would change with each restart.
        .with_host_config_modifier(move |config| {
            let bindings = [(format!("{CONTAINER_PORT}/tcp"), Some(vec![binding.clone()]))];
            config.publish_all_ports = Some(false);
            config.port_bindings = Some(bindings.into());
        });

    // If the image has libfaketime, load it, so that faults can set the server's clock.
    if let Some(preload) = &image.preload {
        let clock_file = Path::new(MOUNT_PATH).join(clock::FILE);
        for (name, value) in clock::environment(preload, &clock_file) {
            request = request.with_env_var(name, value);
        }
    }
    request
}

/// An image that the engine has stored.
#[derive(Clone, Debug)]
struct Image {
    name: String,
    tag: String,
    /// The value of `LD_PRELOAD` that loads libfaketime, or `None` if the image lacks it.
    preload: Option<String>,
}

/// A client for the Docker engine, and the thread that runs its API calls.
///
/// The Docker client is async, but the methods of a node block. So the container backend runs its
/// calls on a `Host`, a background thread with a Tokio runtime.
#[derive(Clone)]
struct Engine {
    host: Arc<Host>,
    docker: Docker,
}

impl Engine {
    /// Starts the background thread, and checks that the engine responds.
    fn connect() -> Result<Self, String> {
        let host = Host::start("containers").map_err(|error| error.to_string())?;
        let connecting = host.run(ENGINE_TIMEOUT, async {
            let docker = docker_client_instance().await.map_err(|error| error.to_string())?;
            docker.ping().await.map_err(|error| error.to_string())?;
            Ok::<_, String>(docker)
        });

        let docker = flatten_timeout(connecting).map_err(|why| format!("{NO_ENGINE}: {why}"))?;
        Ok(Self { host, docker })
    }

    /// Runs a Docker API call, and blocks for at most `ENGINE_TIMEOUT`.
    fn call<T: Send + 'static, E: Display, F>(
        &self,
        make_request: impl FnOnce(Docker) -> F,
    ) -> Result<T, String>
    where
        F: Future<Output = Result<T, E>> + Send + 'static,
    {
        let request = make_request(self.docker.clone());
        let job = async { request.await.map_err(|error| error.to_string()) };
        flatten_timeout(self.host.run(ENGINE_TIMEOUT, job))
    }

    /// Removes the containers that killed harness processes have left behind.
    fn remove_abandoned(&self) -> Result<(), String> {
        // List the containers with the harness's label. Its value names the temporary folder of the
        // process that created the container.
        let filters = [("label", vec![workspace::LABEL])].into();
        let options = ListContainersOptionsBuilder::new().all(true).filters(&filters).build();
        let containers =
            self.call(|docker| async move { docker.list_containers(Some(options)).await })?;

        for container in containers {
            let owner = container.labels.and_then(|labels| labels.get(workspace::LABEL).cloned());
            if let Some(id) = container.id
                && let Some(owner) = owner
                && workspace::is_abandoned(&owner)
            {
                // Ignore errors: another process may be removing the same container.
                let _ = self.remove(id);
            }
        }
        Ok(())
    }

    fn remove(&self, id: String) -> Result<(), String> {
        // `v` also removes the container's anonymous volumes.
        let options = RemoveContainerOptionsBuilder::new().force(true).v(true).build();
        self.call(|docker| async move { docker.remove_container(&id, Some(options)).await })
    }

    /// Returns the image of this name, or else the default image. Pulls it if necessary.
    fn image(&self, wanted: Option<&str>) -> Result<Image, String> {
        match wanted {
            Some(wanted) => self.find_or_pull(wanted),
            None => match self.find_local(BUILT_IMAGE)? {
                Some(image) => Ok(image),
                None => self.find_or_pull(KNOWN_IMAGE),
            },
        }
    }

    fn find_or_pull(&self, wanted: &str) -> Result<Image, String> {
        if let Some(image) = self.find_local(wanted)? {
            return Ok(image);
        }

        let (name, tag) = name_and_tag(wanted);
        let pulling = self.host.run(PULL_TIMEOUT, async move {
            GenericImage::new(name, tag).pull_image().await.map(drop).map_err(|e| e.to_string())
        });
        flatten_timeout(pulling).map_err(|error| {
            format!("{wanted} is not here and cannot be pulled ({error}); on Debian, scripts/live-image.sh builds one")
        })?;

        self.find_local(wanted)?.ok_or_else(|| format!("{wanted} was pulled, and is not here"))
    }

    /// Looks for an image among those that the engine has stored.
    fn find_local(&self, wanted: &str) -> Result<Option<Image>, String> {
        let (name, tag) = name_and_tag(wanted);
        // Strip the default registry's prefix: the engine lists its images under their short names.
        let short = name.trim_start_matches("docker.io/").trim_start_matches("library/");
        let filters = [("reference", vec![format!("{short}:{tag}")])].into();
        let options = ListImagesOptionsBuilder::new().filters(&filters).build();

        // Avoid `inspect_image`, whose arguments differ between testcontainers 0.28 and 0.29.
        let found = self.call(|docker| async move { docker.list_images(Some(options)).await })?;
        let Some(summary) = found.first() else { return Ok(None) };
        Ok(Some(Image { name, tag, preload: summary.labels.get(PRELOAD_LABEL).cloned() }))
    }
}

/// Merges the two errors of `Host::run`: the outer is a timeout, and the inner is the job's error.
fn flatten_timeout<T>(result: io::Result<Result<T, String>>) -> Result<T, String> {
    result.map_err(|timeout| timeout.to_string())?
}

/// Splits `redis:8` into `redis` and `8`. The tag defaults to `latest`.
///
/// A digest is split at its colon too: `redis@sha256:ab` becomes `redis@sha256` and `ab`. That
/// works because testcontainers joins name and tag with a colon again.
fn name_and_tag(image: &str) -> (String, String) {
    // Drop the tag from `redis:8@sha256:ab`: Docker ignores it, and stores the image without it.
    if let Some((tagged, digest)) = image.split_once('@')
        && let Some((algorithm, hash)) = digest.split_once(':')
    {
        let (name, _) = name_and_tag(tagged);
        return (format!("{name}@{algorithm}"), hash.to_owned());
    }

    match image.rsplit_once(':') {
        // A colon before a slash belongs to the registry's port, as in `localhost:5000/redis`.
        Some((name, tag)) if !tag.contains('/') => (name.to_owned(), tag.to_owned()),
        Some(_) | None => (image.to_owned(), "latest".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::name_and_tag;

    #[test]
    fn a_digest_replaces_the_tag_of_an_image() {
        for (image, expected) in [
            ("redis:8", "redis:8"),
            ("host:5000/redis", "host:5000/redis:latest"),
            ("redis@sha256:ab", "redis@sha256:ab"),
            ("redis:8@sha256:ab", "redis@sha256:ab"),
            ("host:5000/redis@sha256:ab", "host:5000/redis@sha256:ab"),
            ("host:5000/redis:8@sha256:ab", "host:5000/redis@sha256:ab"),
        ] {
            let (name, tag) = name_and_tag(image);
            assert_eq!(format!("{name}:{tag}"), expected);
        }
    }
}
