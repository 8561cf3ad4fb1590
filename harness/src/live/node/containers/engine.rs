//! Blocking calls to the Docker engine, each with a deadline.
//!
//! The Docker client is async, but the methods of a node block. So the container backend runs its
//! calls on a `Host`, a background thread with a Tokio runtime.

use std::fmt::Display;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use testcontainers::GenericImage;
use testcontainers::bollard::Docker;
use testcontainers::bollard::query_parameters::{
    ListContainersOptionsBuilder, ListImagesOptionsBuilder, RemoveContainerOptionsBuilder,
};
use testcontainers::core::client::docker_client_instance;
use testcontainers::runners::AsyncRunner;

use super::{BUILT_IMAGE, KNOWN_IMAGE};
use crate::live::host::Host;
use crate::live::workspace;

/// The label in which an image with libfaketime gives the value for `LD_PRELOAD`.
const PRELOAD_LABEL: &str = "redlatch.preload";

/// The timeout for Docker calls. A container starts in 0.5 s, but much later on a busy engine.
pub(super) const ENGINE_TIMEOUT: Duration = Duration::from_secs(60);

/// The timeout for pulling an image, which is about 50 MB.
const PULL_TIMEOUT: Duration = Duration::from_secs(300);

/// Advice for a machine without an engine.
const NO_ENGINE: &str = "no Docker engine answers; install and start one (Debian: sudo apt-get install docker.io), or set DOCKER_HOST";

/// An image that the engine has stored.
#[derive(Clone, Debug)]
pub(super) struct Image {
    pub(super) name: String,
    pub(super) tag: String,
    /// The value of `LD_PRELOAD` that loads libfaketime, or `None` if the image lacks it.
    pub(super) preload: Option<String>,
}

/// The engine, and the thread that runs the calls to it.
#[derive(Clone)]
pub(super) struct Engine {
    pub(super) host: Arc<Host>,
    docker: Docker,
}

impl Engine {
    /// Starts the background thread, and checks that the engine answers.
    pub(super) fn connect() -> Result<Self, String> {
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
    pub(super) fn call<T: Send + 'static, E: Display, F>(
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
    pub(super) fn remove_abandoned(&self) -> Result<(), String> {
        // Each container of the harness has this label, which names its owner's temporary folder.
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
                // Another process may be removing it too.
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

    /// Returns the image of this name, or else the default one. Pulls it if necessary.
    pub(super) fn image(&self, wanted: Option<&str>) -> Result<Image, String> {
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
        // The engine lists the images of its default registry under their short names.
        let short = name.trim_start_matches("docker.io/").trim_start_matches("library/");
        let filters = [("reference", vec![format!("{short}:{tag}")])].into();
        let options = ListImagesOptionsBuilder::new().filters(&filters).build();

        // Avoid `inspect_image`, whose arguments differ between testcontainers 0.28 and 0.29.
        let found = self.call(|docker| async move { docker.list_images(Some(options)).await })?;
        let Some(summary) = found.first() else { return Ok(None) };
        Ok(Some(Image { name, tag, preload: summary.labels.get(PRELOAD_LABEL).cloned() }))
    }
}

/// Merges the two errors of `Host::run`: the outer is a timeout, and the inner is the job's own.
fn flatten_timeout<T>(result: io::Result<Result<T, String>>) -> Result<T, String> {
    result.map_err(|timeout| timeout.to_string())?
}

/// Splits `redis:8` into `redis` and `8`. The tag defaults to `latest`.
fn name_and_tag(image: &str) -> (String, String) {
    match image.rsplit_once(':') {
        // A colon before a slash belongs to the registry's port, as in `localhost:5000/redis`.
        Some((name, tag)) if !tag.contains('/') => (name.to_owned(), tag.to_owned()),
        Some(_) | None => (image.to_owned(), "latest".to_owned()),
    }
}
