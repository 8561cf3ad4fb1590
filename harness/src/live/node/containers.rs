//! The backend that runs each Redis node in a Docker container.
//!
//! It has three layers. `engine` connects to Docker and finds the image. `container` wraps the
//! Docker calls for one container. `node` combines those into faults, such as a crash or a pause.

mod container;
mod engine;
mod node;

use std::sync::Arc;

use self::engine::Engine;
use self::node::ContainerNode;
use super::{Backend, Fsync, Node, NodeError, in_parallel};
use crate::live::pace::Pace;

/// The image that `scripts/live-image.sh` builds. It is the default if it exists.
#[cfg_attr(not(all_promised), doc(hidden))]
pub const BUILT_IMAGE: &str = "redlatch-live-redis:latest";

/// The default image if [`BUILT_IMAGE`] does not exist. It is pulled if necessary.
#[cfg_attr(not(all_promised), doc(hidden))]
pub const KNOWN_IMAGE: &str = "redis:8";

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
