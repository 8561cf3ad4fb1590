//! A plan, converted to the units of the world.

use redlatch_core::Config;
use redlatch_node::{RESERVATION_MS, WANTED_MS};

use crate::dice::mix;
use crate::plan::{self, Fault, FaultKind, Plan, PlanError, ResourceMode, Retries, Shape};
use crate::system::{Environment, System};

/// For how long a node reserves a key for a waiter, in nanoseconds.
pub(super) const RESERVATION: u64 = RESERVATION_MS * 1_000_000;
/// How long clients may take to connect again when all faults are over, in nanoseconds.
const CONNECTING: u64 = 3_000_000_000;
/// The maximum number of crashed clients' waiters in one queue.
const MAX_GONE_WAITERS: u64 = 8;

/// The plan's numbers in the units of the world: times are nanoseconds.
#[derive(Clone, Debug)]
pub(super) struct Settings {
    pub(super) seed: u64,
    pub(super) resources: usize,
    /// The configurations of clients with even and with odd numbers.
    configs: [Config; 2],
    pub(super) horizon: u64,
    pub(super) ttl: u64,
    pub(super) node_timeout: u64,
    /// The correct length of a quarantine. Nodes use `quarantine_ms`, which a planted bug may
    /// shorten.
    pub(super) guard: u64,
    pub(super) quarantine_ms: Option<u64>,
    pub(super) environment: Environment,
    pub(super) fenced: bool,
    pub(super) queues: bool,
    /// One bit for each client that polls, if sessions decide how they wait.
    pollers: Option<u64>,
    max_commands: Option<u32>,
    pub(super) mode: ResourceMode,
    pub(super) sync: u64,
    pub(super) network: plan::Network,
    pub(super) latency: u64,
    pub(super) tail: u64,
    pub(super) work: plan::Work,
    pub(super) think: u64,
    pub(super) hold: u64,
    /// A generous timeout for the world to recover after all faults have ended.
    pub(super) patience: u64,
    /// The total delay that faults can still cause after they have ended.
    pub(super) setbacks: u64,
    /// How long a writer that has given up may keep readers out (R19).
    pub(super) wanted: u64,
    /// Whether the lock tries often enough, and at times that differ enough, to break a tie.
    pub(super) can_break_ties: bool,
    /// Whether a client may never get a busy lock, because it always gives up before its turn.
    pub(super) may_starve: bool,
}

impl Settings {
    pub(super) fn new(plan: &Plan, system: &impl System) -> Result<Self, PlanError> {
        plan.checked()?;
        let (shape, environment) = (&plan.shape, system.environment());
        let has_readers = system.configure(1, shape.config()?).is_shared();
        let wanted = if has_readers { WANTED_MS * 1_000_000 } else { 0 };
        let ms = |millis: u32| u64::from(millis) * 1_000_000;
        let (network, work) = (&shape.network, &shape.work);
        let (ttl, node_timeout, tail) =
            (ms(shape.ttl_ms), ms(shape.node_timeout_ms), ms(network.tail_ms));
        let (latency, think) = (u64::from(network.latency_us) * 1_000, ms(work.think_ms));
        let guard = ms(shape.restart_guard_ms.unwrap_or(0));
        let setbacks: u64 = plan.faults.iter().map(setback).sum();
        // Queued waiters retry less often, and each crashed waiter wastes one reservation.
        let (delays, reserved) =
            if shape.queues { (5, MAX_GONE_WAITERS * RESERVATION) } else { (1, 0) };
        let retry = ms(shape.retries.delay_max_ms) * delays + node_timeout + think;
        // Half of the worlds with queues have pollers, and one in eight of these has no listener.
        let pollers = (shape.queues && plan.seed % 4 >= 2 && clocks_agree(plan))
            .then(|| if plan.seed % 32 >= 30 { u64::MAX } else { mix(plan.seed) });
        // Half of the pollers, and half of the clients without queues, have a budget of commands,
        // as over HTTP.
        let max_commands = (plan.seed % 4 >= if shape.queues { 3 } else { 2 }).then_some(40);
        let chooses_positions = environment.has_connections || pollers.is_some();
        let has_unfair_order = chooses_positions && (!clocks_agree(plan) || medians_diverge(plan));
        // Pollers that save commands take their turns late, which can outlast a few attempts.
        let has_slow_queue = pollers.is_some() && max_commands.is_some();
        Ok(Self {
            seed: plan.seed,
            resources: shape.resources.into(),
            configs: [shape.config()?, shape.of_client(1).config()?],
            horizon: ms(shape.horizon_ms),
            ttl,
            node_timeout,
            guard,
            quarantine_ms: shape
                .restart_guard_ms
                .map(|guard| u64::from(guard) * environment.quarantine_percent / 100),
            fenced: shape.fenced,
            queues: shape.queues,
            pollers,
            max_commands,
            mode: if shape.fenced { shape.resource } else { ResourceMode::Unfenced },
            environment,
            sync: ms(shape.sync_ms).max(1),
            network: network.clone(),
            latency,
            tail,
            work: work.clone(),
            think,
            hold: ms(work.hold_ms),
            patience: if environment.has_connections { CONNECTING } else { 0 }
                + reserved
                + 4 * (4 * ttl + guard + wanted + setbacks + tail + latency)
                + 60 * retry,
            setbacks,
            wanted,
            can_break_ties: can_break_ties(shape, max_commands),
            may_starve: has_unfair_order || has_slow_queue,
        })
    }

    pub(super) const fn config(&self, client: usize) -> &Config {
        &self.configs[client % 2]
    }

    /// Whether the client listens to notifications, if its sessions decide how they wait.
    pub(super) fn listens(&self, client: usize) -> Option<bool> {
        self.pollers.map(|pollers| pollers >> client & 1 == 0)
    }

    pub(super) fn max_commands(&self, client: usize) -> Option<u32> {
        self.max_commands.filter(|_| self.listens(client) != Some(true))
    }
}

/// Returns the longest delay that `fault` can still cause after it has ended, in nanoseconds.
fn setback(fault: &Fault) -> u64 {
    if let FaultKind::Jump { by_us } = fault.kind {
        by_us.min(0).unsigned_abs().saturating_mul(1_000)
    } else if let FaultKind::Slow { by_us } | FaultKind::Reorder { by_us } = fault.kind {
        u64::from(by_us) * 1_000
    } else {
        0
    }
}

/// Whether wall clocks differ by seconds at most. If they differ by more, so do the positions that
/// sessions choose, and a client whose position is always the latest starves on a busy lock.
fn clocks_agree(plan: &Plan) -> bool {
    let is_far =
        |kind| matches!(kind, FaultKind::Jump { by_us } if by_us.unsigned_abs() > 1_000_000);
    plan.shape.clocks.wall_skew_ms <= 1_000 && !plan.faults.iter().any(|fault| is_far(fault.kind))
}

/// Whether two lists of nodes can have median clocks that drift apart beyond the lock's allowance.
fn medians_diverge(plan: &Plan) -> bool {
    !plan.has_one_list() && plan.shape.clocks.rate_ppm > plan.shape.drift_ppm
}

/// Whether retry delays can differ by several round trips before the attempts run out. Their upper
/// bound doubles with each attempt.
fn can_break_ties(shape: &Shape, max_commands: Option<u32>) -> bool {
    let Retries { max_attempts, wait_ms, delay_min_ms, delay_max_ms } = shape.retries;
    // Each attempt may cost three commands to each node.
    let affordable = max_commands.unwrap_or(u32::MAX) / (3 * u32::from(shape.nodes));
    let doublings = max_attempts.min(affordable).saturating_sub(1).min(16);
    let ceiling = (u64::from(delay_min_ms) << doublings).min(delay_max_ms.into());
    let spread_us = ceiling.saturating_sub(delay_min_ms.into()) * 1_000;
    spread_us >= 8 * u64::from(shape.network.latency_us)
        && wait_ms.is_none_or(|wait| wait >= shape.ttl_ms)
}
