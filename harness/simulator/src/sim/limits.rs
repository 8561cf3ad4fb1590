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
/// The maximum number of crashed clients' waiters in one queue. Each wastes one reservation.
const MAX_CRASHED_WAITERS: u64 = 8;
/// A queued waiter's longest retry delay, as a multiple of the configured maximum.
const QUEUED_DELAY_FACTOR: u64 = 5;
/// How many retries a client gets after all faults have ended.
const RECOVERY_RETRIES: u64 = 60;
/// The safety factor on the time that keys and messages need to disappear.
const LEFTOVER_MARGIN: u64 = 4;
/// Keeps the longest retry delay from overflowing.
const MAX_DOUBLINGS: u32 = 16;
/// For how many ttls keys may remain after the faults, as late requests can still set them.
const LEFTOVER_KEY_TTLS: u64 = 4;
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
        // A node that may have lost keys does not vote for a while.
        let quarantine = ms_to_nanos(shape.restart_guard_ms.unwrap_or(0));
        // A writer that has given up still keeps readers out for a while.
        let writer_claim = if has_readers(shape, system)? { WANTED_MS * MILLISECOND } else { 0 };
        let lingering_delay: u64 = plan.faults.iter().map(lingering_delay_of).sum();

        // The clients connect again, wait for all that the faults have left behind, and retry.
        let connecting = if environment.has_connections { RECONNECT_TIME } else { 0 };
        let leftovers = LEFTOVER_KEY_TTLS * ttl
            + quarantine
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

/// A system with readers always makes client 1 a reader, so it is enough to look at that client.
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

/// Whether a client of a correct lock may never get its turn while others keep acquiring.
fn may_starve(plan: &Plan, environment: Environment, waiting: &Waiting) -> bool {
    // Pollers that save commands take their turns late, which can outlast a few attempts.
    let turns_are_late = waiting.has_pollers() && waiting.budget.is_some();
    turns_are_late || !are_positions_fair(plan, environment, waiting)
}

/// Whether all clients get their queue positions from about the same clock. Otherwise, one of them
/// may always be last.
fn are_positions_fair(plan: &Plan, environment: Environment, waiting: &Waiting) -> bool {
    let clients_choose_positions = environment.has_connections || waiting.has_pollers();
    if !clients_choose_positions {
        // The simulator assigns them.
        return true;
    }

    // Each client goes by the median of its own nodes' clocks.
    let is_drift_allowed = plan.shape.clocks.rate_ppm <= plan.shape.drift_ppm;
    let medians_agree = plan.has_one_node_list() || is_drift_allowed;
    clocks_agree(plan) && medians_agree
}

/// Whether clients that have split the votes can separate: their random retry delays must be able
/// to differ by several round trips before they give up.
fn can_break_ties(shape: &Shape, budget: Option<u32>) -> bool {
    let spread = delay_spread(shape, max_retries(shape, budget));
    let round_trip = 2 * u64::from(shape.network.latency_us) * MICROSECOND;
    let waits_long_enough = shape.retries.wait_ms.is_none_or(|wait| wait >= shape.ttl_ms);
    spread >= TIE_BREAK_ROUND_TRIPS * round_trip && waits_long_enough
}

/// Returns how often an acquire can retry before its attempts or its budget run out.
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
