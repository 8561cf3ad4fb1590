//! Draws the shape of a random plan: the parameters of its world, and the lock's settings.
//!
//! Most durations are picked from a few fractions and multiples of the ttl, so that they end well
//! before, near, and after a lock's expiry. A value that a list repeats is picked more often, and
//! chances are in permille. Reordering the draws would change the plan of every seed.

use super::DAY_MS;
use crate::dice::Dice;
use crate::plan::{Clocks, Network, Older, Profile, ResourceMode, Retries, Shape, Sizes, Work};

/// So many attempts that only the wait ends an acquire.
const ENDLESS_ATTEMPTS: u32 = 1_000;
const MIN_NODE_TIMEOUT_MS: u32 = 2;
/// The drift of clocks in the asynchronous profile, which is far beyond any lock's allowance.
const ASYNCHRONOUS_RATE_PPM: u32 = 300_000;
/// A restart guard with this extra length can also keep fences in order: it gives the clocks, from
/// which fences are derived, time to pass the fence numbers that a node has lost.
const FENCE_ORDER_GUARD_MS: u32 = 1_000;

/// Draws a shape that suits `profile`. A number that `sizes` fixes replaces the drawn one.
pub(super) fn draw_shape(dice: &mut Dice, profile: Profile, sizes: Sizes) -> Shape {
    let ttl_ms = dice.pick(&[20, 50, 50, 100, 100, 200, 500]);
    let latency_us = draw_latency_us(dice, profile, ttl_ms);
    let node_timeout_ms = draw_node_timeout_ms(dice, latency_us, ttl_ms);
    let drift_ppm = dice.pick(&[10_000, 10_000, 0, 2_000, 50_000]);

    let restart_guard_ms = draw_restart_guard_ms(dice, profile, ttl_ms);
    // Outside the synchronous profile, there is little to check without fences.
    let fenced = dice.chance(if profile == Profile::Synchronous { 700 } else { 950 });

    let delay_min_ms = dice.pick(&[1, 2, 10]);
    let max_attempts = dice.pick(&[1, 3, 10, ENDLESS_ATTEMPTS]);
    let has_wait_limit = max_attempts == ENDLESS_ATTEMPTS || dice.chance(300);
    let has_renewal = dice.chance(300);

    Shape {
        nodes: sizes.nodes_or(dice.pick(&[3, 3, 3, 5, 5, 1, 2, 4, 6, 7])),
        clients: sizes.clients_or(dice.pick(&[2, 2, 3, 3, 1, 4, 5])),
        resources: dice.pick(&[1, 1, 1, 2]),
        ttl_ms,
        node_timeout_ms,
        drift_ppm,
        retries: Retries {
            max_attempts,
            wait_ms: has_wait_limit.then(|| draw_between(dice, ttl_ms, ttl_ms * 5)),
            delay_min_ms,
            delay_max_ms: delay_min_ms.max(dice.pick(&[5, 20, 100])),
        },
        renewal_ms: has_renewal.then(|| draw_between(dice, ttl_ms / 2, ttl_ms * 4)),
        fenced,
        restart_guard_ms,
        sync_ms: dice.pick(&[ttl_ms / 4, ttl_ms, ttl_ms * 4]),
        resource: draw_resource_mode(dice, fenced),
        network: draw_network(dice, latency_us, ttl_ms),
        work: draw_work(dice, ttl_ms),
        horizon_ms: ttl_ms * dice.pick(&[6, 12, 20]),
        clocks: Clocks {
            rate_ppm: dice.pick(&[0, max_rate_ppm(drift_ppm, profile)]),
            wall_skew_ms: dice.pick(&[0, 1, 30, 10_000, 40 * DAY_MS]),
        },
        // The caller draws these two with another generator.
        queues: false,
        older: None,
    }
}

/// Draws the average latency. Only the asynchronous profile allows more than 5% of the ttl.
fn draw_latency_us(dice: &mut Dice, profile: Profile, ttl_ms: u32) -> u32 {
    let one_percent_us = ttl_ms * 1_000 / 100;
    let max_percent = if profile == Profile::Asynchronous { 20 } else { 5 };

    let latency_us = dice.pick(&[100, 300, 1_000, 3_000, 5 * one_percent_us]);
    latency_us.min(max_percent * one_percent_us)
}

/// Draws a timeout within which a healthy node can answer.
fn draw_node_timeout_ms(dice: &mut Dice, latency_us: u32, ttl_ms: u32) -> u32 {
    let two_round_trips_ms = latency_us * 4 / 1_000;
    let timeout_ms = dice.pick(&[ttl_ms / 10, ttl_ms / 5, ttl_ms / 2, ttl_ms]);
    timeout_ms.max(two_round_trips_ms).max(MIN_NODE_TIMEOUT_MS)
}

/// Draws for how long a restarted node does not vote. The lossy profile has no such guard.
fn draw_restart_guard_ms(dice: &mut Dice, profile: Profile, ttl_ms: u32) -> Option<u32> {
    let has_guard = profile != Profile::Lossy && dice.chance(600);
    if !has_guard {
        return None;
    }
    Some(dice.pick(&[ttl_ms, ttl_ms * 2, ttl_ms * 2 + FENCE_ORDER_GUARD_MS]))
}

/// Draws the accesses whose fences the resource checks. Without fences, the draw goes unused.
fn draw_resource_mode(dice: &mut Dice, fenced: bool) -> ResourceMode {
    use ResourceMode::{FencedReadsAndWrites, FencedWrites, Unfenced};

    let mode = dice.pick(&[Unfenced, FencedWrites, FencedReadsAndWrites, FencedReadsAndWrites]);
    if fenced { mode } else { Unfenced }
}

fn draw_work(dice: &mut Dice, ttl_ms: u32) -> Work {
    Work {
        think_ms: dice.pick(&[ttl_ms / 10, ttl_ms / 2, ttl_ms]),
        hold_ms: dice.pick(&[ttl_ms / 10, ttl_ms / 2, ttl_ms * 3 / 2, ttl_ms * 3]),
        extend_permille: dice.pick(&[0, 300, 700]),
        access_permille: dice.pick(&[0, 300, 700]),
        lapse_permille: dice.pick(&[0, 0, 100]),
        cancel_permille: dice.pick(&[0, 0, 50]),
        // Only plans that are converted from live runs have workers that never check their lock.
        careless: false,
    }
}

/// Draws the settings of clients that are not upgraded yet: maybe a node fewer, or a shorter ttl.
pub(super) fn draw_older_release(dice: &mut Dice, shape: &Shape) -> Older {
    let missing_nodes = dice.between(0, 1) as u8;
    // The older release has the same node timeout, so keep its ttl at least that long.
    let shorter_ttl_ms = (shape.ttl_ms / 2).max(shape.node_timeout_ms);
    Older {
        nodes: (shape.nodes - missing_nodes).max(1),
        ttl_ms: dice.pick(&[shape.ttl_ms, shorter_ttl_ms]),
    }
}

fn draw_network(dice: &mut Dice, latency_us: u32, ttl_ms: u32) -> Network {
    Network {
        latency_us,
        tail_permille: dice.pick(&[0, 0, 5, 50, 200]),
        tail_ms: dice.pick(&[ttl_ms / 10, ttl_ms, ttl_ms * 2]),
        loss_permille: dice.pick(&[0, 0, 10, 100]),
        duplicate_permille: dice.pick(&[0, 0, 20, 200]),
        ordered: dice.chance(400),
    }
}

/// Returns the maximum drift of one clock. Two clocks share the lock's allowance, `drift_ppm`.
pub(super) fn max_rate_ppm(drift_ppm: u32, profile: Profile) -> u32 {
    match profile {
        Profile::Synchronous | Profile::Lossy => drift_ppm / 2,
        Profile::Asynchronous => ASYNCHRONOUS_RATE_PPM,
    }
}

fn draw_between(dice: &mut Dice, low: u32, high: u32) -> u32 {
    dice.between(low.into(), high.into()) as u32
}
