//! The JSON schema of a subject's measurements, and of its nodes' statistics.

use std::collections::BTreeMap;

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use crate::scenario::Scenario;

/// A subject's task, which is passed to its process as an argument.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Task {
    /// The subject's name.
    pub subject: String,
    /// The number of threads in the runtime of a subject in Rust.
    pub threads: usize,
    /// The scenario to run.
    pub scenario: Scenario,
    /// The URLs of the nodes.
    pub nodes: Vec<String>,
    /// How long to measure.
    pub seconds: f64,
    /// The number of workers, for programs that do not parse the scenario's name.
    pub workers: usize,
    /// Whether all workers contend for one resource.
    pub contended: bool,
    /// Whether each worker has its own client.
    pub own_clients: bool,
    /// How long to run before measuring, so that the client has detected a fault by then.
    pub settle_seconds: f64,
}

/// A line that a subject's process writes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Line {
    /// The subject is connected and warmed up. The next line that it reads starts the first phase.
    Ready,
    /// A phase is over. The next line that the subject reads starts the next phase, or ends the
    /// task.
    Measured(Box<Measured>),
}

/// A subject's measurements in one phase. Times are in microseconds.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Measured {
    /// The duration of the measurement.
    pub elapsed_us: f64,
    /// Locks acquired and released in that time.
    pub pairs: u64,
    /// Locks acquired and released since the phase began. The nodes' statistics refer to these.
    pub pairs_counted: u64,
    /// Attempts that ended in an error.
    pub errors: u64,
    /// Workers that were still in a call long after the end.
    pub stuck: u64,
    /// The time from calling acquire until release returns, minus the work in between.
    pub pair_us: Spread,
    /// The latency of acquire.
    pub acquire_us: Spread,
    /// The latency of release.
    pub release_us: Spread,
    /// The CPU time that the process used.
    pub cpu_us: f64,
    /// The number of heap allocations, or `None` if the subject does not count them.
    pub allocations: Option<u64>,
    /// The number of bytes allocated.
    pub allocated_bytes: Option<u64>,
    /// The number of locks that were still held at the end, in the scenario `held`.
    pub held: Option<u64>,
    /// The measurements of contending workers.
    pub contention: Option<Contention>,
}

/// Measurements of workers that share one resource.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Contention {
    /// How often each worker got the lock.
    pub turns: Vec<u64>,
    /// The longest wait of any worker. The end of the measurement also ends a wait.
    pub wait_max_us: f64,
    /// The average time for which a worker held the lock.
    pub hold_us: f64,
    /// The time from calling release until acquire returns in another worker.
    pub handover_us: Spread,
    /// How often two workers held the lock at the same time. This must be 0.
    pub violations: u64,
}

/// Percentiles of a latency, in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Spread {
    /// The median.
    pub p50: f64,
    /// The 99th percentile.
    pub p99: f64,
    /// The 99.9th percentile.
    pub p999: f64,
    /// The average.
    pub mean: f64,
    /// The maximum.
    pub max: f64,
}

impl Spread {
    /// Summarizes a histogram of nanoseconds.
    #[must_use]
    pub fn of_nanos(histogram: &Histogram<u64>) -> Self {
        let at = |quantile| micros(histogram.value_at_quantile(quantile));
        Self {
            p50: at(0.5),
            p99: at(0.99),
            p999: at(0.999),
            mean: histogram.mean() / 1_000.0,
            max: micros(histogram.max()),
        }
    }
}

#[expect(clippy::cast_precision_loss, reason = "nanoseconds of minutes are far below 2^53")]
fn micros(nanos: u64) -> f64 {
    nanos as f64 / 1_000.0
}

/// Average statistics of the reachable nodes in one phase.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeStats {
    /// The calls of each command, including calls inside scripts.
    pub calls: BTreeMap<String, f64>,
    /// The number of reads from a node's connections.
    pub reads: f64,
    /// The CPU time that a node used, in microseconds.
    pub cpu_us: f64,
    /// The most calls that a node got in any tenth of a second, as a multiple of the average.
    pub peak: Option<f64>,
}

/// One phase of one subject in one round.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Phase {
    /// The subject's measurements.
    pub measured: Measured,
    /// The nodes' statistics.
    pub seen: NodeStats,
}

/// One subject in one scenario in one round.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Record {
    /// The index of the round.
    pub round: usize,
    /// The scenario.
    pub scenario: Scenario,
    /// The subject's name.
    pub subject: String,
    /// The number of threads in the subject's runtime.
    #[serde(default)]
    pub threads: usize,
    /// The phases that the subject completed.
    pub phases: Vec<Phase>,
    /// The locks left on any node after the subject had exited and all faults were healed.
    pub keys_left: u64,
    /// The reason why the measurement failed, if it did.
    pub failure: Option<String>,
}

/// A whole run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Run {
    /// The start time, in seconds since 1970.
    pub started_unix: u64,
    /// A description of the processors and the Redis version.
    pub machine: String,
    /// How long each measurement took.
    pub seconds: f64,
    /// The subjects that are not installed, each with the command that installs it.
    pub missing: BTreeMap<String, String>,
    /// The average number of processors that other processes used during the run.
    pub others: f64,
    /// The measurements.
    pub records: Vec<Record>,
}
