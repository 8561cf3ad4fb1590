//! Works out what a run may demand of a correct lock after all faults have ended.
//!
//! In that part of a run, the *recovery*, each client must get the lock within a time limit. The
//! limit only has to tell a slow lock from a stuck one, so it is a generous sum of everything that
//! can delay a grant. Times are in nanoseconds, unless their names say otherwise.
//!
//! A plan's `Shape` has its parameters other than faults. A *waiter* is a client in a node's queue,
//! and its *position* there is a timestamp. A *poller* is a waiter that asks for its turn instead
//! of being notified. A *budget* limits the commands of one acquire.

use redlatch_node::{RESERVATION_MS, WANTED_MS};

use crate::clock::{MICROSECOND, MILLISECOND, SECOND, ms_to_nanos};
use crate::plan::{Fault, FaultKind, Plan, PlanError, Retries, Shape};
use crate::sim::waiting::{Waiting, clocks_agree};
use crate::system::{Environment, System};

/// For how long a node reserves a key for a waiter, in nanoseconds.
const RESERVATION: u64 = RESERVATION_MS * MILLISECOND;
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
/// Keeps the longest retry delay from overflowing.
const MAX_DOUBLINGS: u32 = 16;
/// For how many ttls keys may remain after the faults, as late requests can still set them.
const SETTLING_TTLS: u64 = 4;
/// The commands that one attempt may send to each node: acquire, seal (which raises the node's
/// fence number) and release.
const COMMANDS_PER_ATTEMPT: u32 = 3;
/// By how many round trips retry delays must be able to differ, to break a tie.
const TIE_BREAK_ROUND_TRIPS: u64 = 4;

/// The time that a lock gets to recover, and the demands that it cannot meet under a plan.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// The time for each client to get the lock, or to become idle.
    pub(super) recovery_timeout: u64,
    /// For how long a node may refuse the lock after its last use, by the node's own clock.
    pub(super) max_blocked_time: u64,
    /// The total delay that faults can still cause after they have ended.
    pub(super) lingering_delay: u64,
    /// Whether the lock tries often enough, and at times that differ enough, to break a tie.
    pub(super) can_break_ties: bool,
    /// Whether a client may never get a busy lock, because it always gives up before its turn.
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
        let lockout = max_lockout(shape, system)?;

        let lingering_delay: u64 = plan.faults.iter().map(lingering_delay_of).sum();
        let latency = u64::from(shape.network.latency_us) * MICROSECOND;
        let slow_trip = latency + ms_to_nanos(shape.network.tail_ms);
        let settling_time = SETTLING_TTLS * ttl + lockout + lingering_delay + slow_trip;

        Ok(Self {
            recovery_timeout: recovery_timeout(shape, environment, settling_time),
            max_blocked_time: ttl + reservation + lockout,
            lingering_delay,
            can_break_ties: can_break_ties(shape, waiting.budget),
            may_starve: may_starve(plan, environment, waiting),
        })
    }
}

/// Returns for how long a node may refuse a lock whose key is free.
fn max_lockout(shape: &Shape, system: &impl System) -> Result<u64, PlanError> {
    // A restarted node does not vote for a while.
    let quarantine = ms_to_nanos(shape.restart_guard_ms.unwrap_or(0));

    // A writer that has given up still keeps readers out for `WANTED_MS`. Systems with readers
    // always make client 1 a reader, so it is enough to look at that client.
    let has_readers = system.configure(1, shape.config()?).is_shared();
    let reader_lockout = if has_readers { WANTED_MS * MILLISECOND } else { 0 };

    Ok(quarantine + reader_lockout)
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

/// Whether a client of a correct lock may never get its turn while others keep acquiring.
fn may_starve(plan: &Plan, environment: Environment, waiting: &Waiting) -> bool {
    // The simulator assigns queue positions, except to clients with connections and in runs with
    // pollers. A client that chooses its own position by a wrong clock may always be last.
    let chooses_positions = environment.has_connections || waiting.has_pollers();
    let has_wrong_clocks = !clocks_agree(plan) || medians_diverge(plan);
    if chooses_positions && has_wrong_clocks {
        return true;
    }

    // Pollers that save commands take their turns late, which can outlast a few attempts.
    waiting.has_pollers() && waiting.budget.is_some()
}

/// A client takes its queue position from the median of its nodes' clocks. Returns whether clients
/// with different nodes can see medians that drift apart beyond the lock's allowance.
fn medians_diverge(plan: &Plan) -> bool {
    !plan.has_one_node_list() && plan.shape.clocks.rate_ppm > plan.shape.drift_ppm
}

/// Whether clients that have split the votes can separate: their random retry delays must be able
/// to differ by several round trips before the attempts run out.
///
/// The longest delay doubles with each retry. From a minimum of 2 ms, three retries reach 16 ms,
/// which is a spread of 14 ms.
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
