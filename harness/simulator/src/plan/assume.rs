//! Checks that the faults of a plan stay within the assumptions of its profile.
//!
//! This module also decides whether fences must stay in order under a plan. A fence is derived from
//! the wall clock and from a number that nodes store. So a node can safely lose its fence number,
//! provided that the restart guard keeps it from voting until the clocks have passed that number.
//!
//! | profile | Do majorities overlap, and are clocks bounded? | May nodes lose data? |
//! | --- | --- | --- |
//! | synchronous | yes | only with a restart guard |
//! | lossy | yes | yes |
//! | asynchronous | no | yes |

use crate::plan::{Fault, FaultKind, Keep, Plan, PlanError, Profile, Shape, Target};

/// How far a client's proposed fence, which is its wall-clock time, may be from a node's clock.
/// Beyond that, the node uses its own clock instead.
const TOLERATED_CLOCK_ERROR_MS: u64 = 250;
const ROUNDING_MS: u64 = 1;
/// If two grants are further apart than this gap plus the skew between nodes, the clocks alone keep
/// their fences in order. The gap is twice `TOLERATED_CLOCK_ERROR_MS` (plus rounding), because each
/// of the two fences may be off by that much.
pub(crate) const CLOCK_ORDER_GAP_MS: u64 = 2 * (TOLERATED_CLOCK_ERROR_MS + ROUNDING_MS);
/// Like `CLOCK_ORDER_GAP_MS`, but for a reader after a node has rolled back to older data. This gap
/// is one second longer, because a reader's fence uses the time in whole seconds.
pub(super) const READER_CLOCK_ORDER_GAP_MS: u64 = CLOCK_ORDER_GAP_MS + 1_000;

/// How long simulated nodes keep fence numbers, in milliseconds. This is longer than the clients'
/// default: the checker excuses disordered fences after clock jumps of half the retention, so a
/// shorter one would excuse more runs.
pub(crate) const FENCE_RETENTION_MS: u64 = 60 * 60 * 1_000;
/// Half of the fence retention. If clock jumps add up to this much, a fence number may expire
/// before the node's clock has passed it, or while a client relies on it.
const FENCE_EXPIRING_JUMP_US: u64 = FENCE_RETENTION_MS * 1_000 / 2;

/// Returns an error that names the first assumption that `plan` breaks.
pub(super) fn check(plan: &Plan) -> Result<(), PlanError> {
    let Plan { profile, shape, .. } = plan;
    if shape.restart_guard_ms.is_some_and(|max_ttl| max_ttl < shape.ttl_ms) {
        return Err(PlanError::new("the restart guard is shorter than the ttl"));
    }

    if *profile != Profile::Asynchronous {
        check_majorities_overlap(plan)?;
        check_clocks_are_bounded(plan)?;
    }
    if *profile == Profile::Synchronous {
        check_data_loss_is_guarded(plan)?;
    }
    Ok(())
}

/// Checks that clients of an older release know all nodes except at most one. Otherwise their
/// majority and a newer client's majority could be disjoint.
fn check_majorities_overlap(plan: &Plan) -> Result<(), PlanError> {
    if plan.shape.older.is_some_and(|older| older.nodes + 1 < plan.shape.nodes) {
        return Err(outside_profile(plan.profile, "lists of nodes differ by more than one"));
    }
    Ok(())
}

/// Checks that no clock can make a key expire before the lease that relies on it.
fn check_clocks_are_bounded(plan: &Plan) -> Result<(), PlanError> {
    let Plan { profile, shape, faults, .. } = plan;
    if exceeds_drift_allowance(shape, shape.clocks.rate_ppm) {
        return Err(outside_profile(
            *profile,
            "two clocks are further apart than the lock's drift",
        ));
    }
    for fault in faults {
        if is_unsafe_clock_fault(shape, fault) {
            return Err(outside_profile(
                *profile,
                format_args!("a clock is not as assumed: {fault}"),
            ));
        }
    }
    Ok(())
}

/// Rejects a plan in which a node could vote right after losing keys. The restart guard prevents
/// such votes, but it does not notice an eviction.
fn check_data_loss_is_guarded(plan: &Plan) -> Result<(), PlanError> {
    let Plan { profile, shape, faults, .. } = plan;
    for fault in faults.iter().filter(|fault| loses_node_data(fault)) {
        if shape.restart_guard_ms.is_none() || fault.kind == FaultKind::Evict {
            return Err(outside_profile(
                *profile,
                format_args!("a node forgets, unguarded: {fault}"),
            ));
        }
    }
    Ok(())
}

fn outside_profile(profile: Profile, what: impl std::fmt::Display) -> PlanError {
    PlanError::new(format!("outside the {profile} profile: {what}"))
}

/// Returns `true` if two clocks that drift by `ppm` in opposite directions exceed the lock's
/// allowance.
fn exceeds_drift_allowance(shape: &Shape, ppm: u32) -> bool {
    2 * u64::from(ppm) > u64::from(shape.drift_ppm)
}

/// Returns `true` if `fault` can make a lease outlast its keys.
///
/// A node's clock that jumps ahead expires keys early, and a client's clock that jumps back or
/// stops makes the client trust its lease for too long.
#[expect(clippy::wildcard_enum_match_arm, reason = "most kinds of fault do nothing here")]
fn is_unsafe_clock_fault(shape: &Shape, fault: &Fault) -> bool {
    match fault.kind {
        FaultKind::Rate { ppm } => exceeds_drift_allowance(shape, ppm.unsigned_abs()),
        FaultKind::Jump { by_us } => match fault.target {
            Target::Node(_) => by_us > 0,
            Target::Client(_) => by_us < 0,
            Target::All => by_us != 0,
            Target::Link(..) => false,
        },
        FaultKind::Freeze | FaultKind::Suspend => true,
        _ => false,
    }
}

/// Returns `true` if `fault` makes a node lose acknowledged writes.
fn loses_node_data(fault: &Fault) -> bool {
    fault.kind.loses_data() && targets_nodes(fault)
}

/// Returns `true` if `fault` rolls a node back to older data, as opposed to deleting data.
pub(super) fn rolls_node_back(fault: &Fault) -> bool {
    let is_rollback =
        matches!(fault.kind, FaultKind::Crash { keep: Keep::Synced } | FaultKind::Failover);
    is_rollback && targets_nodes(fault)
}

const fn targets_nodes(fault: &Fault) -> bool {
    matches!(fault.target, Target::Node(_) | Target::All)
}

/// Returns `true` if a node may lose a fence number before its clock has passed that number, or
/// while a client relies on the number.
pub(super) fn forgets_fences(plan: &Plan) -> bool {
    // An eviction removes only lock keys.
    let loses_fence_numbers =
        plan.faults.iter().any(|fault| loses_node_data(fault) && fault.kind != FaultKind::Evict);
    if loses_fence_numbers {
        return true;
    }

    let jumps = total_node_jumps(plan);
    jumps.back_us >= FENCE_EXPIRING_JUMP_US || jumps.ahead_us >= FENCE_EXPIRING_JUMP_US
}

/// Returns `true` if fences stay in order even if nodes lose data: the restart guard must keep an
/// affected node from voting until the clocks of all nodes have passed the lost fence numbers.
///
/// `order_gap_ms` is how long the clocks need to pass those numbers if they all agree. For example,
/// with a gap of 502 ms, a skew of ±30 ms, and 1% of drift over 2 s of faults, the guard must
/// exceed 502 + 60 + 20 ms.
pub(super) fn is_guard_long_enough(plan: &Plan, order_gap_ms: u64) -> bool {
    let Plan { profile, shape, .. } = plan;
    let Some(guard_ms) = shape.restart_guard_ms else { return false };
    // A guard can keep fences in order only in the synchronous profile. No other profile assumes
    // both bounded clocks and a guard that notices every loss of data.
    if *profile != Profile::Synchronous {
        return false;
    }

    // Add up how far the clocks of two nodes can be apart by the end of the faults.
    let jumps = total_node_jumps(plan);
    let drifted_us = u64::from(shape.horizon_ms) * u64::from(shape.drift_ppm) / 1_000;
    let jumped_us = jumps.back_us + jumps.ahead_us;
    let skew_us = 2 * u64::from(shape.clocks.wall_skew_ms) * 1_000;
    let needed_us = order_gap_ms * 1_000 + skew_us + drifted_us + jumped_us;

    u64::from(guard_ms) * 1_000 > needed_us
}

/// The sum of all jumps of the nodes' clocks, in each direction.
#[derive(Default)]
struct TotalJumps {
    ahead_us: u64,
    back_us: u64,
}

fn total_node_jumps(plan: &Plan) -> TotalJumps {
    let mut total = TotalJumps::default();
    for fault in plan.faults.iter().filter(|fault| targets_nodes(fault)) {
        let FaultKind::Jump { by_us } = fault.kind else { continue };
        if by_us < 0 {
            total.back_us += by_us.unsigned_abs();
        } else {
            total.ahead_us += by_us.unsigned_abs();
        }
    }
    total
}
