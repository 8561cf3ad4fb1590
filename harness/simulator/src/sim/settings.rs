//! The constants of one simulated run: the plan's numbers in nanoseconds, and what follows from
//! them.
//!
//! A field without a comment is a copy of the parameter that `plan::Shape` describes.

use redlatch_core::Config;

use crate::clock::{MICROSECOND, ms_to_nanos};
use crate::plan::{self, Plan, PlanError, ResourceMode, Shape};
use crate::sim::limits::Limits;
use crate::sim::waiting::Waiting;
use crate::system::{Environment, System};

/// The plan's numbers in the units of the world: times are nanoseconds.
#[derive(Clone, Debug)]
pub(super) struct Settings {
    pub(super) seed: u64,
    pub(super) resources: usize,
    /// The configurations of clients with even and with odd numbers.
    configs: [Config; 2],
    /// The time at which all faults end.
    pub(super) horizon: u64,
    pub(super) ttl: u64,
    pub(super) node_timeout: u64,
    /// For how long a node that may have lost keys does not vote; `None` without a restart guard.
    pub(super) quarantine_ms: Option<u64>,
    /// How nodes, links and resources behave for the system under test.
    pub(super) environment: Environment,
    pub(super) fenced: bool,
    pub(super) queues: bool,
    /// How each client waits for a busy lock.
    pub(super) waiting: Waiting,
    pub(super) resource_mode: ResourceMode,
    pub(super) sync_interval: u64,
    pub(super) network: plan::Network,
    /// The average time of a message in one direction.
    pub(super) latency: u64,
    pub(super) max_tail_delay: u64,
    pub(super) work: plan::Work,
    pub(super) max_think_time: u64,
    pub(super) max_hold_time: u64,
    /// The limits that the lock must meet after all faults have ended.
    pub(super) limits: Limits,
}

impl Settings {
    pub(super) fn new(plan: &Plan, system: &impl System) -> Result<Self, PlanError> {
        plan.checked()?;
        let shape = &plan.shape;
        let Shape { network, work, .. } = shape;
        let environment = system.environment();

        let waiting = Waiting::new(plan);
        let limits = Limits::new(plan, system, &waiting)?;
        // The percentage is 100, unless a planted bug shortens the quarantine.
        let quarantine_ms = shape
            .restart_guard_ms
            .map(|guard_ms| u64::from(guard_ms) * environment.quarantine_percent / 100);

        Ok(Self {
            seed: plan.seed,
            resources: shape.resources.into(),
            configs: [shape.config()?, shape.of_client(1).config()?],
            horizon: ms_to_nanos(shape.horizon_ms),
            ttl: ms_to_nanos(shape.ttl_ms),
            node_timeout: ms_to_nanos(shape.node_timeout_ms),
            quarantine_ms,
            fenced: shape.fenced,
            queues: shape.queues,
            waiting,
            resource_mode: if shape.fenced { shape.resource } else { ResourceMode::Unfenced },
            environment,
            sync_interval: ms_to_nanos(shape.sync_ms).max(1),
            network: network.clone(),
            latency: u64::from(network.latency_us) * MICROSECOND,
            max_tail_delay: ms_to_nanos(network.tail_ms),
            work: work.clone(),
            max_think_time: ms_to_nanos(work.think_ms),
            max_hold_time: ms_to_nanos(work.hold_ms),
            limits,
        })
    }

    pub(super) const fn config(&self, client: usize) -> &Config {
        &self.configs[client % 2]
    }

    pub(super) const fn round_trip(&self) -> u64 {
        2 * self.latency
    }
}
