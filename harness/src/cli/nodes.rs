//! The flags that choose the nodes for a test, and their backend. Several commands share them.

use std::sync::Arc;

use clap::ValueEnum;

use super::{CommandLine, Error, quote};
use crate::live::adapter::{AdapterCommand, AdapterError, Limits};
#[cfg(feature = "containers")]
use crate::live::node::Containers;
use crate::live::node::{self, Ability, Backend, External, Processes};
use crate::live::run::{self, RunError};
use crate::live::scenario::Pace;

/// The flags that select the nodes.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Nodes {
    /// How to start nodes
    #[arg(long, value_enum, default_value_t = BackendKind::Processes)]
    backend: BackendKind,
    /// URL of one of your own servers, for `--backend external`; one per node
    #[arg(long = "node", value_name = "URL", num_args = 1.., required_if_eq("backend", "external"))]
    urls: Vec<String>,
    /// Allows the harness to flush and configure your servers
    #[arg(long)]
    disposable: bool,
    /// Number of nodes
    #[arg(long = "nodes", default_value_t = 5, value_parser = clap::value_parser!(u8).range(1..=9))]
    count: u8,
    /// Program to run as a server, or container image
    #[arg(long, value_name = "PROGRAM|IMAGE")]
    server: Option<String>,
    /// Starts the servers without libfaketime, and so without clock faults. A server that bundles
    /// its own C library does not start with libfaketime.
    #[arg(skip)]
    is_faketime_disabled: bool,
}

/// The backend that provides the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum BackendKind {
    /// redis-server processes on this machine
    Processes,
    /// Containers; needs the feature `containers`
    Containers,
    /// Your own servers
    External,
}

impl Nodes {
    /// Creates the backend that the flags select. This starts no node yet.
    pub(crate) fn backend(&self) -> Result<Arc<dyn Backend + Send + Sync>, Error> {
        Ok(match self.backend {
            BackendKind::Processes => {
                let mut processes = Processes::new();
                if let Some(program) = &self.server {
                    processes = processes.program(program);
                }
                if self.is_faketime_disabled {
                    processes = processes.without_clocks();
                }
                Arc::new(processes)
            }
            BackendKind::Containers => self.containers()?,
            BackendKind::External => {
                let external = External::new(self.urls.clone());
                Arc::new(if self.disposable { external.disposable() } else { external })
            }
        })
    }

    #[cfg(feature = "containers")]
    fn containers(&self) -> Result<Arc<dyn Backend + Send + Sync>, Error> {
        Ok(match &self.server {
            Some(image) => Arc::new(Containers::new().image(image)),
            None => Arc::new(Containers::new()),
        })
    }

    #[cfg(not(feature = "containers"))]
    #[expect(clippy::unused_self, reason = "with the feature it is used")]
    fn containers(&self) -> Result<Arc<dyn Backend + Send + Sync>, Error> {
        Err("this build does not support containers: build the harness with --features containers"
            .into())
    }

    /// Explains why these nodes lack an ability.
    pub(crate) fn explain_missing(&self, ability: Ability) -> String {
        let advice = match (ability, self.backend) {
            (Ability::ClockRate, BackendKind::Processes) => {
                "; install libfaketime (Debian: sudo apt-get install libfaketime)"
            }
            (Ability::ClockRate, BackendKind::Containers) => "; the image needs libfaketime",
            _ => "",
        };
        format!("these nodes cannot {ability}{advice}")
    }

    /// Starts a client to query its limits, such as support for only one server.
    pub(crate) fn limits_of(&self, adapter: &AdapterCommand) -> Result<Limits, Error> {
        // Our own client is known to have no limits.
        if adapter.name == "native" {
            return Ok(Limits::default());
        }

        match run::introduce(&*self.backend()?, self.count(), adapter) {
            Ok(hello) => Ok(hello.limits),
            // If `init` hangs, fail now. Each run would either hang as well, or go ahead without
            // knowing the client's limits and blame the client unfairly.
            Err(RunError::Adapter(error @ AdapterError::Hung { .. })) => Err(error.into()),
            // Ignore other errors. If the client cannot start, its first run reports the cause.
            Err(_) => Ok(Limits::default()),
        }
    }

    pub(crate) fn use_single_node(&mut self) {
        self.count = 1;
        self.urls.truncate(1);
    }

    /// Disables clock faults on the nodes.
    pub(crate) fn without_clock_faults(self) -> Self {
        Self { is_faketime_disabled: true, ..self }
    }

    /// Selects another server program or image, with clock faults disabled.
    pub(crate) fn with_server(self, server: &str) -> Self {
        Self { server: Some(server.to_owned()), is_faketime_disabled: true, ..self }
    }

    /// Returns the number of nodes: `--nodes`, or for external servers the number of URLs.
    pub(crate) fn count(&self) -> u8 {
        match self.backend {
            BackendKind::Processes | BackendKind::Containers => self.count,
            BackendKind::External => u8::try_from(self.urls.len()).unwrap_or(u8::MAX),
        }
    }

    /// Returns how many runs may execute in parallel.
    ///
    /// External servers allow only one run at a time, because runs would share their keys and
    /// faults.
    pub(crate) fn jobs(&self, jobs: u8) -> usize {
        if self.backend == BackendKind::External { 1 } else { jobs.into() }
    }

    /// Returns the timing for scenarios. Containers react slowly, so they need longer times.
    pub(crate) const fn pace(&self) -> Pace {
        match self.backend {
            BackendKind::Processes | BackendKind::External => Pace::Quick,
            BackendKind::Containers => Pace::Containers,
        }
    }

    /// Adds these flags to a command line. URLs get a placeholder, as they may contain a password.
    pub(crate) fn add_to(&self, command: &mut CommandLine) {
        if self.backend == BackendKind::External {
            command.option("--backend", "external");
            command.option("--node", "URL…");
            if self.disposable {
                command.arg("--disposable");
            }
            return;
        }

        if self.backend == BackendKind::Containers {
            command.option("--backend", "containers");
        }
        command.option("--nodes", self.count);
        if let Some(server) = &self.server {
            command.option("--server", quote(server));
        }
    }

    /// Starts a node to query its product and version, such as "Valkey 8.0.1".
    pub(crate) fn version(&self) -> Result<String, Error> {
        let backend = self.backend()?;
        let nodes = backend.start(1)?;
        let [node, ..] = nodes.as_slice() else { return Ok(backend.name().to_owned()) };

        let info: String = node.query(&["INFO", "server"])?;
        let field = |name: &str| {
            info.lines().find_map(|line| Some(line.strip_prefix(name)?.trim().to_owned()))
        };

        // Check `valkey_version` first, because Valkey also reports a `redis_version` for
        // compatibility.
        Ok(match (field("valkey_version:"), field("redis_version:")) {
            (Some(version), _) => format!("Valkey {version}"),
            (None, Some(version)) => format!("Redis {version}"),
            (None, None) => "servers of an unknown version".to_owned(),
        })
    }

    /// Returns the abilities of this backend's nodes.
    pub(crate) fn abilities(&self) -> Result<Vec<Ability>, Error> {
        Ok(node::abilities(&*self.backend()?)?)
    }
}
