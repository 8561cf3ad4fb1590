//! Candidates for shrinking a plan.
//!
//! When a plan fails, the shrinker runs these candidates in order, and continues with the first
//! that still fails. Each candidate has one change, to its faults or to its shape.

use crate::plan::{Fault, FaultKind, Plan, Shape};

/// Returns the plans that are one step simpler than `plan`, the largest steps first.
pub(crate) fn simpler(plan: &Plan) -> Vec<Plan> {
    let mut candidates = Vec::new();
    fewer_faults(plan, &mut candidates);
    simpler_shapes(plan, &mut candidates);
    shorter_faults(plan, &mut candidates);
    candidates
}

/// Adds plans with fewer faults: without any, without each half, without each quarter, and so on
/// down to single faults.
fn fewer_faults(plan: &Plan, candidates: &mut Vec<Plan>) {
    let count = plan.faults.len();
    let mut chunk = count;
    while chunk > 0 {
        for start in (0..count).step_by(chunk) {
            let mut without = plan.clone();
            without.faults.drain(start..(start + chunk).min(count));
            candidates.push(without);
        }
        chunk /= 2;
    }
}

/// Adds plans in which one parameter of the world is smaller, or one feature is off.
fn simpler_shapes(plan: &Plan, candidates: &mut Vec<Plan>) {
    let mut add = |change: &dyn Fn(&mut Shape)| {
        let mut candidate = plan.clone();
        change(&mut candidate.shape);
        if candidate.shape != plan.shape && candidate.shape.validate().is_ok() {
            candidates.push(candidate);
        }
    };

    // Try shorter runs.
    for eighths in [1, 2, 4, 6, 7] {
        add(&|shape| shape.horizon_ms = shape.horizon_ms * eighths / 8);
    }
    add(&|shape| shape.horizon_ms = shape.horizon_ms.saturating_sub(1).max(1));

    // A smaller world.
    for nodes in 1..plan.shape.nodes {
        add(&|shape| shape.nodes = nodes);
    }
    for clients in 1..plan.shape.clients {
        add(&|shape| shape.clients = clients);
    }
    add(&|shape| shape.resources = 1);

    // A better network, and better clocks.
    add(&|shape| shape.network.tail_permille = 0);
    add(&|shape| shape.network.loss_permille = 0);
    add(&|shape| shape.network.duplicate_permille = 0);
    add(&|shape| shape.network.ordered = true);
    add(&|shape| shape.clocks.rate_ppm = 0);
    add(&|shape| shape.clocks.wall_skew_ms = 0);

    // Less work under the lock.
    add(&|shape| shape.renewal_ms = None);
    add(&|shape| shape.work.extend_permille = 0);
    add(&|shape| shape.work.access_permille = 0);
    add(&|shape| shape.work.lapse_permille = 0);
    add(&|shape| shape.work.cancel_permille = 0);

    // Fewer retries and features.
    add(&|shape| shape.retries.wait_ms = None);
    add(&|shape| shape.retries.max_attempts = 1);
    add(&|shape| shape.retries.max_attempts = shape.retries.max_attempts.min(3));
    add(&|shape| shape.restart_guard_ms = None);
    add(&|shape| shape.fenced = false);
    add(&|shape| shape.queues = false);
    add(&|shape| shape.older = None);
}

/// Adds plans in which one fault is shorter, weaker, or has rounder times.
#[expect(clippy::wildcard_enum_match_arm, reason = "most kinds of fault do nothing here")]
fn shorter_faults(plan: &Plan, candidates: &mut Vec<Plan>) {
    for number in 0..plan.faults.len() {
        let mut add = |change: &dyn Fn(&mut Fault)| {
            let mut candidate = plan.clone();
            change(&mut candidate.faults[number]);
            if candidate.faults != plan.faults {
                candidates.push(candidate);
            }
        };

        add(&|fault| fault.for_us /= 2);

        // Whole milliseconds are easier to read. Round the duration down, or else round the start
        // down and keep the end.
        add(&|fault| fault.for_us -= fault.for_us % 1_000);
        add(&|fault| {
            fault.for_us += fault.at_us % 1_000;
            fault.at_us -= fault.at_us % 1_000;
        });

        add(&|fault| match &mut fault.kind {
            FaultKind::Jump { by_us } | FaultKind::WallSkew { by_us } => *by_us /= 2,
            FaultKind::Slow { by_us } | FaultKind::Reorder { by_us } => *by_us /= 2,
            FaultKind::Rate { ppm } => *ppm /= 2,
            _ => {}
        });
    }
}
