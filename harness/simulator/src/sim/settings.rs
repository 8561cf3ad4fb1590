//! The constants of one simulated run: the plan's parameters in nanoseconds, and the values derived
//! from them.
//!
//! A field of `Settings` without a comment is a copy of the parameter that `plan::Shape` describes.
//!
//! Times are in nanoseconds, unless their names say otherwise.

use redlatch_core::Config;
use redlatch_core::internal::restarts::GRACE;
use redlatch_node::internal::{RESERVATION_MS, WANTED_MS};

use crate::clock::{MICROSECOND, MILLISECOND, SECOND, ms_to_nanos};
use crate::dice::mix;
use crate::plan::{self, Fault, FaultKind, Plan, PlanError, ResourceMode, Retries, Shape, Target};
use crate::system::{Environment, System};

/// For how long a node reserves a key for a waiter, in nanoseconds.
const RESERVATION: u64 = RESERVATION_MS * MILLISECOND;
/// How long clients may take to reconnect after all faults have ended, in nanoseconds.
const RECONNECT_TIME: u64 = 3 * SECOND;
/// The maximum number of queue entries that crashed clients can leave in one queue. Each such entry
/// can delay a grant by `RESERVATION`, because the node reserves the key for a dead waiter.
const MAX_CRASHED_WAITERS: u64 = 8;
/// A queued waiter's longest retry delay, as a multiple of the configured maximum.
const QUEUED_DELAY_FACTOR: u64 = 5;
/// The number of retries for which `recovery_timeout` allows time, after all faults have ended.
const RECOVERY_RETRIES: u64 = 60;
/// A safety factor in `recovery_timeout`. It multiplies the time that the keys and messages left
/// over from the faults need to disappear.
const LEFTOVER_MARGIN: u64 = 4;
/// The maximum number of times that `delay_spread` doubles the retry delay, which prevents an
/// overflow.
const MAX_DOUBLINGS: u32 = 16;
/// The number of ttls for which keys may remain after the faults, because late requests can still
/// set them.
const LEFTOVER_KEY_TTLS: u64 = 4;
/// The commands that one attempt may send to each node: acquire, seal and release.
const COMMANDS_PER_ATTEMPT: u32 = 3;
/// Clients that have split the votes can only separate if their random retry delays differ enough.
/// This is the required difference, in round trips.
const TIE_BREAK_ROUND_TRIPS: u64 = 4;

/// The length of a *cycle*: consecutive seeds select different `Variant`s, which repeat after this
/// many seeds.
const SEEDS_PER_CYCLE: u64 = 4;
/// A run with pollers normally makes a random subset of its clients poll. In one of this many
/// cycles of seeds (see `SEEDS_PER_CYCLE`), all its clients poll instead.
const CYCLES_PER_ALL_POLL: u64 = 8;
/// The maximum number of commands per acquire, for clients that have a budget.
const COMMAND_BUDGET: u32 = 40;
/// The largest skew or jump of a wall clock for which `clocks_agree` still returns `true`.
const MAX_CLOCK_ERROR_MS: u32 = 1_000;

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
    /// Whether clients can learn of a restart in this run (R23).
    pub(super) reports_restarts: bool,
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
        plan.validate()?;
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
            reports_restarts: reports_restarts(plan, environment),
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

    /// Returns `true` if the client sees its connections. One with a budget stands for HTTP.
    pub(super) fn has_sockets(&self, client: usize) -> bool {
        self.environment.reports_outages && self.waiting.budget_of(client).is_none()
    }

    pub(super) const fn round_trip(&self) -> u64 {
        2 * self.latency
    }
}

/// How long a lock may take to recover under a plan, and which demands for progress it cannot be
/// expected to meet.
///
/// In the recovery, each client must get the lock within a time limit. The limit only has to
/// distinguish a slow lock from a stuck lock, so it is a generous sum of everything that can delay
/// a grant.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// The time for each client to get the lock, or to become idle.
    pub(super) recovery_timeout: u64,
    /// How long a node may reject acquires after the lock's last use, by the node's own clock.
    pub(super) max_blocked_time: u64,
    /// The total delay that faults can still cause after they have ended.
    pub(super) lingering_delay: u64,
    /// Whether the lock retries often enough, and with enough variation in its delays, to break a
    /// tie.
    pub(super) can_break_ties: bool,
    /// Whether a client may never get a busy lock, because it always stops waiting before its turn.
    pub(super) may_starve: bool,
}

impl Limits {
    pub(super) fn new(
        plan: &Plan,
        system: &impl System,
        waiting: &Waiting,
    ) -> Result<Self, PlanError> {
        let shape = &plan.shape;
        let environment = system.environment();
        let ttl = ms_to_nanos(shape.ttl_ms);
        let reservation = if shape.queues { RESERVATION } else { 0 };
        // A node that may have lost keys does not vote for a while.
        let quarantine = ms_to_nanos(shape.restart_guard_ms.unwrap_or(0));
        // A writer that has stopped waiting still keeps readers out for a while.
        let writer_claim = if has_readers(shape, system)? { WANTED_MS * MILLISECOND } else { 0 };
        let lingering_delay: u64 = plan.faults.iter().map(lingering_delay_of).sum();

        // The clients reconnect, wait for everything that the faults have left behind, and retry.
        let reconnects = environment.has_connections || environment.reports_outages;
        let connecting = if reconnects { RECONNECT_TIME } else { 0 };
        let grace = if reports_restarts(plan, environment) { GRACE.as_nanos() as u64 } else { 0 };
        let leftovers = LEFTOVER_KEY_TTLS * ttl
            + quarantine
            + grace
            + writer_claim
            + lingering_delay
            + slow_trip_time(shape);
        let wasted_reservations = MAX_CRASHED_WAITERS * reservation;
        let retrying = RECOVERY_RETRIES * max_retry_time(shape);

        Ok(Self {
            recovery_timeout: connecting
                + LEFTOVER_MARGIN * leftovers
                + wasted_reservations
                + retrying,
            max_blocked_time: ttl + reservation + quarantine + writer_claim,
            lingering_delay,
            can_break_ties: can_break_ties(shape, waiting.budget),
            may_starve: may_starve(plan, environment, waiting),
        })
    }
}

/// Returns `true` if a node restarts, and clients look for that. With a restart guard, they don't.
fn reports_restarts(plan: &Plan, environment: Environment) -> bool {
    let is_restart = |fault: &Fault| {
        matches!(fault.kind, FaultKind::Crash { .. } | FaultKind::Failover)
            && matches!(fault.target, Target::Node(_) | Target::All)
    };
    let is_guarded = plan.shape.restart_guard_ms.is_some();
    environment.reports_outages && !is_guarded && plan.faults.iter().any(is_restart)
}

/// Returns `true` if the system has readers. A system with readers always makes client 1 a reader,
/// so it is enough to check that client.
fn has_readers(shape: &Shape, system: &impl System) -> Result<bool, PlanError> {
    Ok(system.configure(1, shape.config()?).is_shared())
}

/// Returns how long one of the network's few very slow messages takes.
fn slow_trip_time(shape: &Shape) -> u64 {
    u64::from(shape.network.latency_us) * MICROSECOND + ms_to_nanos(shape.network.tail_ms)
}

/// Returns the time for an attempt to time out, and for the lock and its application to pause.
fn max_retry_time(shape: &Shape) -> u64 {
    let delay_factor = if shape.queues { QUEUED_DELAY_FACTOR } else { 1 };
    let retry_delay = ms_to_nanos(shape.retries.delay_max_ms) * delay_factor;
    ms_to_nanos(shape.node_timeout_ms) + retry_delay + ms_to_nanos(shape.work.think_ms)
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

/// Returns `true` if a client of a correct lock may never get its turn while other clients keep
/// acquiring.
fn may_starve(plan: &Plan, environment: Environment, waiting: &Waiting) -> bool {
    // A polling client with a limit on commands polls less often, so it notices its turn late. That
    // delay can outlast a few attempts.
    let turns_are_late = waiting.has_pollers() && waiting.budget.is_some();
    turns_are_late || !are_positions_fair(plan, environment, waiting)
}

/// Returns `true` if all clients get their queue positions from about the same clock. Otherwise,
/// one client may always be last.
fn are_positions_fair(plan: &Plan, environment: Environment, waiting: &Waiting) -> bool {
    let clients_choose_positions = environment.has_connections || waiting.has_pollers();
    if !clients_choose_positions {
        // The simulator assigns all positions itself, from one source.
        return true;
    }

    // Each client uses the median of its own nodes' clocks. Clients with different node lists only
    // get similar medians if the clocks stay within the drift allowance.
    let is_drift_allowed = plan.shape.clocks.rate_ppm <= plan.shape.drift_ppm;
    let medians_agree = plan.has_one_node_list() || is_drift_allowed;
    clocks_agree(plan) && medians_agree
}

/// Returns `true` if clients that have split the votes can separate: their random retry delays must
/// be able to differ by several round trips before they stop retrying.
fn can_break_ties(shape: &Shape, budget: Option<u32>) -> bool {
    let spread = delay_spread(shape, max_retries(shape, budget));
    let round_trip = 2 * u64::from(shape.network.latency_us) * MICROSECOND;
    let waits_long_enough = shape.retries.wait_ms.is_none_or(|wait| wait >= shape.ttl_ms);
    spread >= TIE_BREAK_ROUND_TRIPS * round_trip && waits_long_enough
}

/// Returns how often an acquire can retry before it reaches `max_attempts`, or `budget`, its limit
/// on commands.
fn max_retries(shape: &Shape, budget: Option<u32>) -> u32 {
    let attempt_cost = COMMANDS_PER_ATTEMPT * u32::from(shape.nodes);
    let affordable_attempts = budget.unwrap_or(u32::MAX) / attempt_cost;
    shape.retries.max_attempts.min(affordable_attempts).saturating_sub(1)
}

/// Returns by how much two retry delays can differ. The longest delay doubles with each retry: from
/// a minimum of 2 ms, three retries reach 16 ms, which is a spread of 14 ms.
fn delay_spread(shape: &Shape, retries: u32) -> u64 {
    let Retries { delay_min_ms, delay_max_ms, .. } = shape.retries;
    let doubled_ms = u64::from(delay_min_ms) << retries.min(MAX_DOUBLINGS);
    let longest_ms = doubled_ms.min(delay_max_ms.into());
    longest_ms.saturating_sub(delay_min_ms.into()) * MILLISECOND
}

/// Whether a run's waiters may poll, have a command budget, both, or neither.
#[derive(Clone, Copy)]
enum Variant {
    Nothing,
    Budget,
    Pollers,
    PollersAndBudget,
}

impl Variant {
    const fn of(plan: &Plan) -> Self {
        match plan.seed % SEEDS_PER_CYCLE {
            0 | 1 => Self::Nothing,
            2 if plan.shape.queues => Self::Pollers,
            3 if plan.shape.queues => Self::PollersAndBudget,
            // Without a queue, there is nothing to poll.
            _ => Self::Budget,
        }
    }
}

/// How a queued client learns that its turn has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WaitMode {
    Listen,
    Poll,
}

/// How the clients of one run wait.
///
/// A client listens for notifications, or polls. A client that does not listen may also have a
/// *budget*, a limit on commands per acquire, as over HTTP. Plans have no fields for these choices,
/// so consecutive seeds cycle through a few `Variant`s.
#[derive(Clone, Copy, Debug)]
pub(super) struct Waiting {
    /// One bit for each client: set if it polls, clear if it listens. `None` in a run without
    /// pollers.
    poller_mask: Option<u64>,
    /// The maximum number of commands per acquire, for the clients that do not listen; `None` for
    /// no limit.
    budget: Option<u32>,
}

impl Waiting {
    pub(super) fn new(plan: &Plan) -> Self {
        let budget = Some(COMMAND_BUDGET);
        match Variant::of(plan) {
            Variant::Nothing => Self { poller_mask: None, budget: None },
            Variant::Budget => Self { poller_mask: None, budget },
            Variant::Pollers => Self { poller_mask: draw_poller_mask(plan), budget: None },
            Variant::PollersAndBudget => Self { poller_mask: draw_poller_mask(plan), budget },
        }
    }

    /// Returns `true` if clients may poll. All clients then choose their own queue positions.
    const fn has_pollers(&self) -> bool {
        self.poller_mask.is_some()
    }

    /// Returns the mode to set on the client's lock. Only runs with pollers set a mode.
    pub(super) fn mode_of(&self, client: usize) -> Option<WaitMode> {
        let polls = self.poller_mask? & (1 << client) != 0;
        Some(if polls { WaitMode::Poll } else { WaitMode::Listen })
    }

    /// Returns the client's maximum number of commands per acquire; `None` for no limit. A client
    /// that listens for notifications never has a limit.
    pub(super) fn budget_of(&self, client: usize) -> Option<u32> {
        match self.mode_of(client) {
            Some(WaitMode::Listen) => None,
            Some(WaitMode::Poll) | None => self.budget,
        }
    }
}

/// Selects the clients that poll: a random subset, or sometimes all of them. Returns `None` if the
/// run cannot have pollers.
fn draw_poller_mask(plan: &Plan) -> Option<u64> {
    // Use no pollers if the clocks disagree. In a run with pollers, clients choose their own queue
    // positions, which are timestamps. One client could then always be last, and starve even if the
    // lock is correct.
    if !clocks_agree(plan) {
        return None;
    }

    let cycle = plan.seed / SEEDS_PER_CYCLE;
    let all_poll = cycle % CYCLES_PER_ALL_POLL == CYCLES_PER_ALL_POLL - 1;
    Some(if all_poll { u64::MAX } else { mix(plan.seed) })
}

/// Returns `true` if no clock's jump or initial skew exceeds `MAX_CLOCK_ERROR_MS`, so that wall
/// clocks differ by seconds at most.
///
/// If they differ by more, the queue positions that clients choose differ too, and a client whose
/// position is always the latest starves on a busy lock.
fn clocks_agree(plan: &Plan) -> bool {
    let max_jump_us = u64::from(MAX_CLOCK_ERROR_MS) * 1_000;
    let has_large_jump = plan.faults.iter().any(|fault| {
        matches!(fault.kind, FaultKind::Jump { by_us } if by_us.unsigned_abs() > max_jump_us)
    });
    plan.shape.clocks.wall_skew_ms <= MAX_CLOCK_ERROR_MS && !has_large_jump
}
