//! Draws a random plan from a seed: first its shape, the parameters of the world, then its faults.
//!
//! The modules `shape` and `fault` draw the details. Chances are in permille, and a value
//! that a list repeats is picked more often. The order of the draws decides which plan a seed
//! gives, so even a draw whose result goes unused must stay in its place.

mod fault;
mod shape;

use self::fault::{KINDS, draw_fault};
use self::shape::{draw_older_release, draw_shape};
use crate::dice::Dice;
use crate::plan::{Fault, FaultKind, Plan, Profile, Sizes, Target, VERSION, assume};

const DAY_MS: u32 = 24 * 60 * 60 * 1_000;

/// Overwrites `plan` with the plan of this seed.
pub(super) fn draw(plan: &mut Plan, seed: u64, profile: Profile, sizes: Sizes) {
    let dice = &mut Dice::new(seed ^ profile as u64);
    plan.version = VERSION;
    plan.seed = seed;
    plan.profile = profile;
    plan.shape = draw_shape(dice, profile, sizes);

    // A second generator, from the inverted seed, so that these draws do not shift those of `dice`.
    let feature_dice = &mut Dice::new(!seed ^ profile as u64);
    plan.shape.queues = feature_dice.chance(600);
    if feature_dice.chance(200) {
        plan.shape.older = Some(draw_older_release(feature_dice, &plan.shape));
    }

    plan.faults.clear();
    add_faults(dice, plan);
}

/// Adds faults of only a few kinds, so that rare combinations occur often (swarm testing).
fn add_faults(dice: &mut Dice, plan: &mut Plan) {
    let enabled_kinds = draw_enabled_kinds(dice);
    let fault_count = dice.pick(&[0, 1, 2, 3, 5, 8, 12]);

    for _ in 0..fault_count {
        let kind = KINDS[pick_set_bit(dice, enabled_kinds)];
        let Some(fault) = draw_fault(dice, plan, kind) else { continue };
        add_if_allowed(plan, fault.clone());

        let is_jump = matches!(fault.kind, FaultKind::Jump { .. });
        let may_spread = is_jump && plan.profile == Profile::Asynchronous;
        if may_spread && dice.chance(500) {
            spread_jump(dice, plan, &fault);
        }
    }
}

/// Draws a mask in which bit i enables `KINDS[i]`. About a quarter are enabled, and at least one.
fn draw_enabled_kinds(dice: &mut Dice) -> u64 {
    // A bit is set in both of two random words with a probability of 1 in 4.
    let random_quarter = dice.next() & dice.next();
    let guaranteed_kind = 1 << dice.between(0, KINDS.len() as u64 - 1);
    let all_kinds = (1 << KINDS.len()) - 1;
    (random_quarter | guaranteed_kind) & all_kinds
}

/// Draws the index of one of the bits that are set in `bits`, which must not be 0.
fn pick_set_bit(dice: &mut Dice, mut bits: u64) -> usize {
    let skipped = dice.between(0, u64::from(bits.count_ones()) - 1);
    for _ in 0..skipped {
        // Clear the lowest bit that is set.
        bits &= bits - 1;
    }
    bits.trailing_zeros() as usize
}

/// Lets several nodes' clocks jump in quick succession, so that keys expire during an attempt.
fn spread_jump(dice: &mut Dice, plan: &mut Plan, jump: &Fault) {
    let two_round_trips_us = u64::from(plan.shape.network.latency_us) * 4;
    let node_count = dice.between(1, plan.shape.nodes.into()) as u8;

    for node in 0..node_count {
        let at_us = jump.at_us + dice.between(0, two_round_trips_us);
        add_if_allowed(plan, Fault { at_us, target: Target::Node(node), ..*jump });
    }
}

/// Adds a fault, unless the plan would then break the assumptions of its profile.
fn add_if_allowed(plan: &mut Plan, fault: Fault) {
    plan.faults.push(fault);
    if assume::check(plan).is_err() {
        plan.faults.pop();
    }
}
