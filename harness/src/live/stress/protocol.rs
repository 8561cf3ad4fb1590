//! The messages between the stress test and the child process that runs its clients.
//!
//! The parent writes lines to the child's standard input. The child replies with JSON lines:
//!
//! 1. The parent sends `Init`, and the child replies `Ready`.
//! 2. On `go`, the child starts a worker for each client, and reports `Counts` periodically.
//! 3. On `stop`, it ends the workers, and sends its `Report`.
//! 4. It exits when standard input is closed.

use serde::{Deserialize, Serialize};

use super::{Counts, Finding, StressBug};

/// The configuration that the parent sends as the first line of input.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Init {
    /// Sets of proxy URLs, each with one URL for each node. A client uses one set.
    #[serde(rename = "ways")]
    pub(super) proxy_sets: Vec<Vec<String>>,
    /// The direct URL of each node, which bypasses the proxies.
    pub(super) nodes: Vec<String>,
    pub(super) clients: u16,
    pub(super) resources: Vec<String>,
    pub(super) ttl_ms: u64,
    pub(super) seed: u64,
    /// A deliberate bug, which shows that the test can fail.
    pub(super) plant: Option<StressBug>,
}

/// The final report of the clients' process.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Report {
    pub(super) counts: Counts,
    /// The first findings. `found` counts all of them.
    pub(super) findings: Vec<Finding>,
    pub(super) found: u64,
    /// The number of Tokio tasks that are still alive after all clients have shut down.
    pub(super) tasks: usize,
}

/// A line of output from the clients' process.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Line {
    Ready,
    Counts(Counts),
    Report(Report),
}

/// The instructions that start and stop the clients. They follow the `Init` line.
pub(super) const GO: &str = "go";
pub(super) const STOP: &str = "stop";
