//! Blocking Docker calls for the container of one Redis node.
//!
//! testcontainers creates and removes the container, and reads its output. The other calls go
//! directly to the Docker API. To *freeze* a container is to run `docker pause` on it.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::SystemTime;

use testcontainers::bollard::Docker;
use testcontainers::bollard::errors::Error as EngineError;
use testcontainers::bollard::models::{ContainerInspectResponse, PortBinding};
use testcontainers::bollard::query_parameters::KillContainerOptionsBuilder;
use testcontainers::core::{IntoContainerPort, Mount};
use testcontainers::runners::AsyncRunner;
use testcontainers::{ContainerAsync, ContainerRequest, GenericImage, ImageExt};

use super::engine::{ENGINE_TIMEOUT, Engine, Image};
use crate::live::node::home::CONFIGURATION;
use crate::live::node::launch::last_lines;
use crate::live::node::{NodeError, clock};
use crate::live::workspace;
use crate::port::Port;

/// The path at which the node's folder is mounted in its container.
pub(super) const MOUNT_PATH: &str = "/redlatch";

/// Where a server listens within its container.
pub(super) const CONTAINER_PORT: u16 = 6379;

/// How much of a container's id `docker ps` shows.
const SHORT_ID_LENGTH: usize = 12;

/// The container of one node. It keeps its id and its files when it is restarted.
pub(super) struct Container {
    /// The name by which errors refer to the container's node.
    node_name: String,
    id: String,
    engine: Engine,
    /// The handle of testcontainers, which only `remove` and `quote_output` need. Each takes it
    /// out, because a call on the engine's thread has to own its data. `quote_output` puts it back.
    handle: Mutex<Option<ContainerAsync<GenericImage>>>,
}

impl Container {
    /// Creates and starts a container. Its server may not answer yet.
    pub(super) fn start(
        node_name: &str,
        engine: &Engine,
        request: ContainerRequest<GenericImage>,
    ) -> Result<Self, NodeError> {
        // testcontainers has its own Docker client, so it needs only the engine's thread.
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

    pub(super) fn short_id(&self) -> &str {
        self.id.get(..SHORT_ID_LENGTH).unwrap_or(&self.id)
    }

    /// Starts the container again after it has exited.
    pub(super) fn restart(&self) -> Result<(), NodeError> {
        self.call("start", |docker, id| async move { docker.start_container(&id, None).await })?;
        Ok(())
    }

    pub(super) fn signal(&self, signal: &'static str) -> Result<(), NodeError> {
        let options = KillContainerOptionsBuilder::new().signal(signal).build();
        self.call(
            signal,
            |docker, id| async move { docker.kill_container(&id, Some(options)).await },
        )
    }

    pub(super) fn freeze(&self) -> Result<(), NodeError> {
        self.call("freeze", |docker, id| async move { docker.pause_container(&id).await })
    }

    pub(super) fn unfreeze(&self) -> Result<(), NodeError> {
        self.call("unfreeze", |docker, id| async move { docker.unpause_container(&id).await })
    }

    pub(super) fn is_running(&self) -> Result<bool, NodeError> {
        let details = self.inspect()?;
        Ok(details.state.and_then(|state| state.running).unwrap_or(false))
    }

    /// Returns when the container last started, if the engine reports it.
    pub(super) fn start_time(&self) -> Result<Option<SystemTime>, NodeError> {
        let details = self.inspect()?;
        let timestamp = details.state.and_then(|state| state.started_at);
        Ok(timestamp.and_then(|text| humantime::parse_rfc3339_weak(&text).ok()))
    }

    /// Returns the server's address in Docker's network.
    pub(super) fn internal_addr(&self) -> Result<SocketAddr, NodeError> {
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
    pub(super) fn remove(&mut self) {
        let handle = self.handle.get_mut().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(handle) = handle {
            // If the engine does not answer, the next harness process removes the container.
            let _ = self.engine.host.run(ENGINE_TIMEOUT, async move { handle.rm().await });
        }
    }

    /// Quotes the end of the server's output, for an error. Empty if the engine does not answer.
    pub(super) fn quote_output(&self) -> String {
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
        let answer = self.engine.call(|docker| make_request(docker, id));
        answer.map_err(|error| NodeError::failed(&self.node_name, what, error))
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
pub(super) fn container_request(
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
        // A port that Docker chooses would change with each restart.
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
