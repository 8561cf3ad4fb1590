//! The constants of one run: the plan's numbers in nanoseconds, and what follows from them.
//!
//! Most derived values serve the *recovery*, the part of a run after all faults have ended. They
//! say how long a correct lock may need to work again, and what cannot be demanded of it. The seed
//! also selects which waiters *poll* the nodes instead of listening for notifications.

use redlatch_core::Config;
use redlatch_node::{RESERVATION_MS, WANTED_MS};

use crate::clock::{MICROSECOND, MILLISECOND, SECOND};
use crate::dice::mix;
use crate::plan::{self, Fault, FaultKind, Plan, PlanError, ResourceMode, Retries, Shape};
use crate::system::{Environment, System};

/// For how long a node reserves a key for a waiter, in nanoseconds.
pub(super) const RESERVATION: u64 = RESERVATION_MS * MILLISECOND;
/// How long clients may take to connect again when all faults are over, in nanoseconds.
const RECONNECT_TIME: u64 = 3 * SECOND;
/// The maximum number of crashed clients' waiters in one queue.
const MAX_CRASHED_WAITERS: u64 = 8;
/// A queued waiter's longest retry delay, as a multiple of the configured maximum.
const QUEUED_DELAY_FACTOR: u64 = 5;
/// How many retries a client gets after all faults have ended.
const RECOVERY_RETRIES: u64 = 60;
/// The safety factor on the time that keys and messages need to disappear.
const RECOVERY_MARGIN: u64 = 4;
/// The maximum number of commands per acquire, for clients that have a budget.
const COMMAND_BUDGET: u32 = 40;
/// Keeps the longest retry delay from overflowing.
const MAX_DOUBLINGS: u32 = 16;
/// For how many ttls keys may remain after the faults, as late requests can still set them.
const SETTLING_TTLS: u64 = 4;
/// The commands that one attempt may send to each node: acquire, seal and release.
const COMMANDS_PER_ATTEMPT: u32 = 3;
/// By how many round trips retry delays must be able to differ, to break a tie.
const TIE_BREAK_ROUND_TRIPS: u64 = 4;
/// The largest skew or jump with which wall clocks still count as agreeing.
const MAX_CLOCK_ERROR_MS: u32 = 1_000;

/// How a queued client learns that its turn has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WaitMode {
    Listen,
    Poll,
}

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
    /// The correct length of a quarantine. Nodes use `quarantine_ms`, which a planted bug may
    /// shorten.
    pub(super) quarantine: u64,
    pub(super) quarantine_ms: Option<u64>,
    pub(super) environment: Environment,
    pub(super) fenced: bool,
    pub(super) queues: bool,
    /// A bit mask of the clients that poll; `None` if the simulator chooses queue positions, or
    /// there are no queues.
    pollers: Option<u64>,
    max_commands: Option<u32>,
    pub(super) resource_mode: ResourceMode,
    pub(super) sync_interval: u64,
    pub(super) network: plan::Network,
    /// The average time of a message in one direction.
    pub(super) latency: u64,
    pub(super) max_tail_delay: u64,
    pub(super) work: plan::Work,
    pub(super) max_think_time: u64,
    pub(super) max_hold_time: u64,
    /// A generous timeout for the world to recover after all faults have ended.
    pub(super) recovery_timeout: u64,
    /// The total delay that faults can still cause after they have ended.
    pub(super) lingering_delay: u64,
    /// How long a writer that has given up may keep readers out.
    pub(super) reader_lockout: u64,
    /// Whether the lock tries often enough, and at times that differ enough, to break a tie.
    pub(super) can_break_ties: bool,
    /// Whether a client may never get a busy lock, because it always gives up before its turn.
    pub(super) may_starve: bool,
}

impl Settings {
    pub(super) fn new(plan: &Plan, system: &impl System) -> Result<Self, PlanError> {
        plan.checked()?;
        let shape = &plan.shape;
        let Shape { network, work, .. } = shape;
        let environment = system.environment();

        let ttl = ms_to_nanos(shape.ttl_ms);
        let max_tail_delay = ms_to_nanos(network.tail_ms);
        let latency = u64::from(network.latency_us) * MICROSECOND;
        let quarantine = ms_to_nanos(shape.restart_guard_ms.unwrap_or(0));

        // In a system with shared locks, client 1 is a reader.
        let has_readers = system.configure(1, shape.config()?).is_shared();
        let reader_lockout = if has_readers { WANTED_MS * MILLISECOND } else { 0 };
        let lingering_delay: u64 = plan.faults.iter().map(lingering_delay_of).sum();
        let settling_time = SETTLING_TTLS * ttl
            + quarantine
            + reader_lockout
            + lingering_delay
            + max_tail_delay
            + latency;

        let pollers = pollers(plan);
        let max_commands = command_budget(plan);

        // A client that chooses its own queue position by a wrong clock may always be last.
        let chooses_positions = environment.has_connections || pollers.is_some();
        let has_unfair_order = chooses_positions && (!clocks_agree(plan) || medians_diverge(plan));
        // Pollers that save commands take their turns late, which can outlast a few attempts.
        let has_slow_queue = pollers.is_some() && max_commands.is_some();

        Ok(Self {
            seed: plan.seed,
            resources: shape.resources.into(),
            configs: [shape.config()?, shape.of_client(1).config()?],
            horizon: ms_to_nanos(shape.horizon_ms),
            ttl,
            node_timeout: ms_to_nanos(shape.node_timeout_ms),
            quarantine,
            quarantine_ms: shape
                .restart_guard_ms
                .map(|guard_ms| u64::from(guard_ms) * environment.quarantine_percent / 100),
            fenced: shape.fenced,
            queues: shape.queues,
            pollers,
            max_commands,
            resource_mode: if shape.fenced { shape.resource } else { ResourceMode::Unfenced },
            environment,
            sync_interval: ms_to_nanos(shape.sync_ms).max(1),
            network: network.clone(),
            latency,
            max_tail_delay,
            work: work.clone(),
            max_think_time: ms_to_nanos(work.think_ms),
            max_hold_time: ms_to_nanos(work.hold_ms),
            recovery_timeout: recovery_timeout(shape, environment, settling_time),
            lingering_delay,
            reader_lockout,
            can_break_ties: can_break_ties(shape, max_commands),
            may_starve: has_unfair_order || has_slow_queue,
        })
    }

    pub(super) const fn config(&self, client: usize) -> &Config {
        &self.configs[client % 2]
    }

    pub(super) const fn round_trip(&self) -> u64 {
        2 * self.latency
    }

    /// Returns how the client waits; `None` if this world leaves clients at their default.
    pub(super) fn wait_mode(&self, client: usize) -> Option<WaitMode> {
        let polls = self.pollers? & (1 << client) != 0;
        Some(if polls { WaitMode::Poll } else { WaitMode::Listen })
    }

    /// Returns the client's budget of commands per acquire. Listeners have no limit.
    pub(super) fn max_commands(&self, client: usize) -> Option<u32> {
        match self.wait_mode(client) {
            Some(WaitMode::Listen) => None,
            Some(WaitMode::Poll) | None => self.max_commands,
        }
    }
}

/// Converts milliseconds to nanoseconds.
fn ms_to_nanos(millis: u32) -> u64 {
    u64::from(millis) * MILLISECOND
}

/// Returns the timeout for recovery, if old keys and messages last for `settling_time`.
fn recovery_timeout(shape: &Shape, environment: Environment, settling_time: u64) -> u64 {
    let connecting = if environment.has_connections { RECONNECT_TIME } else { 0 };
    // Each crashed waiter wastes one reservation.
    let reserved = if shape.queues { MAX_CRASHED_WAITERS * RESERVATION } else { 0 };

    let delay_factor = if shape.queues { QUEUED_DELAY_FACTOR } else { 1 };
    let pause =
        ms_to_nanos(shape.retries.delay_max_ms) * delay_factor + ms_to_nanos(shape.work.think_ms);
    let retry = pause + ms_to_nanos(shape.node_timeout_ms);

    connecting + reserved + RECOVERY_MARGIN * settling_time + RECOVERY_RETRIES * retry
}

/// Returns one bit for each client that polls. Half of the worlds with queues have pollers, and
/// one in eight of these has no listener.
fn pollers(plan: &Plan) -> Option<u64> {
    let has_pollers = plan.shape.queues && plan.seed % 4 >= 2 && clocks_agree(plan);
    if !has_pollers {
        return None;
    }

    let all_poll = plan.seed % 32 >= 30;
    Some(if all_poll { u64::MAX } else { mix(plan.seed) })
}

/// Gives a budget of commands, as over HTTP, to half of the worlds with pollers and to half of
/// those without queues.
fn command_budget(plan: &Plan) -> Option<u32> {
    let quarter = plan.seed % 4;
    let has_budget = if plan.shape.queues { quarter == 3 } else { quarter >= 2 };
    has_budget.then_some(COMMAND_BUDGET)
}

/// Returns the longest delay that `fault` can still cause after it has ended, in nanoseconds.
fn lingering_delay_of(fault: &Fault) -> u64 {
    if let FaultKind::Jump { by_us } = fault.kind {
        // A jump back makes keys expire later.
        by_us.min(0).unsigned_abs().saturating_mul(MICROSECOND)
    } else if let FaultKind::Slow { by_us } | FaultKind::Reorder { by_us } = fault.kind {
        u64::from(by_us) * MICROSECOND
    } else {
        0
    }
}

/// Whether wall clocks differ by seconds at most. If they differ by more, so do the positions that
/// sessions choose, and a client whose position is always the latest starves on a busy lock.
fn clocks_agree(plan: &Plan) -> bool {
    let max_jump_us = u64::from(MAX_CLOCK_ERROR_MS) * 1_000;
    let has_large_jump = plan.faults.iter().any(|fault| {
        matches!(fault.kind, FaultKind::Jump { by_us } if by_us.unsigned_abs() > max_jump_us)
    });
    plan.shape.clocks.wall_skew_ms <= MAX_CLOCK_ERROR_MS && !has_large_jump
}

/// Whether two lists of nodes can have median clocks that drift apart beyond the lock's allowance.
fn medians_diverge(plan: &Plan) -> bool {
    !plan.has_one_node_list() && plan.shape.clocks.rate_ppm > plan.shape.drift_ppm
}

/// Whether retry delays can differ by several round trips before the attempts run out. Their upper
/// bound doubles with each attempt.
fn can_break_ties(shape: &Shape, max_commands: Option<u32>) -> bool {
    let Retries { max_attempts, wait_ms, delay_min_ms, delay_max_ms } = shape.retries;
    let attempt_cost = COMMANDS_PER_ATTEMPT * u32::from(shape.nodes);
    let affordable_attempts = max_commands.unwrap_or(u32::MAX) / attempt_cost;
    let retries = max_attempts.min(affordable_attempts).saturating_sub(1);

    let doublings = retries.min(MAX_DOUBLINGS);
    let longest_delay_ms = (u64::from(delay_min_ms) << doublings).min(delay_max_ms.into());
    let spread_us = longest_delay_ms.saturating_sub(delay_min_ms.into()) * 1_000;

    let round_trip_us = 2 * u64::from(shape.network.latency_us);
    let waits_long_enough = wait_ms.is_none_or(|wait| wait >= shape.ttl_ms);
    spread_us >= TIE_BREAK_ROUND_TRIPS * round_trip_us && waits_long_enough
}
