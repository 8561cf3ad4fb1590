//! Draws one fault of a random plan: its target, its parameters and its time.
//!
//! The plan's *profile* limits the choice: only the asynchronous one allows clocks that endanger a
//! lock, and the synchronous one allows data loss only behind a restart guard. A value that a list
//! repeats is picked more often, and chances are in permille. Reordering the draws would change the
//! plan of every seed.

use super::DAY_MS;
use super::shape::max_rate_ppm;
use crate::dice::Dice;
use crate::plan::{
    Direction, Fault, FaultKind, Keep, MAX_CLIENTS, MAX_NODES, Plan, Profile, Target,
};

const DAY_US: u64 = DAY_MS as u64 * 1_000;
/// The rate of a clock that almost stands still.
const SLOWEST_PPM: i64 = -999_999;
/// In the asynchronous profile, a faulty clock drifts this many times as much as the others.
const FAULTY_RATE_FACTOR: i64 = 3;
/// The longest fault and the longest ordinary clock jump, in ttls. Both can outlast any lease.
const MAX_FAULT_TTLS: u64 = 3;
/// The smallest delay of a slow or reordering link.
const MIN_DELAY_US: u64 = 100;
/// If a fault would start after the period with faults, it moves into this first part of it.
const LATEST_START_PERCENT: u64 = 90;
const ALL_NODES_MASK: u64 = (1 << MAX_NODES) - 1;
const ALL_CLIENTS_MASK: u64 = (1 << MAX_CLIENTS) - 1;

/// A kind of fault without its parameters. `draw_details` turns it into a `FaultKind`.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    Crash,
    Pause,
    Cut,
    Split,
    Bridge,
    Ring,
    Slow,
    Loss,
    Duplicate,
    Reorder,
    Rate,
    Jump,
    StoppedClock,
    WallSkew,
    DataLoss,
    HalfScripts,
    Refuse,
}

/// The kinds to pick from. Crashes, pauses and cuts are repeated to make them more frequent.
pub(super) const KINDS: &[Kind] = &[
    Kind::Crash,
    Kind::Crash,
    Kind::Crash,
    Kind::Pause,
    Kind::Pause,
    Kind::Cut,
    Kind::Cut,
    Kind::Split,
    Kind::Bridge,
    Kind::Ring,
    Kind::Slow,
    Kind::Loss,
    Kind::Duplicate,
    Kind::Reorder,
    Kind::Rate,
    Kind::Jump,
    Kind::StoppedClock,
    Kind::WallSkew,
    Kind::DataLoss,
    Kind::HalfScripts,
    Kind::Refuse,
];

/// One random target of each sort. Each kind of fault uses those that suit it.
#[derive(Clone, Copy)]
struct Targets {
    node: Target,
    client: Target,
    /// Either `node` or `client`.
    process: Target,
    /// The links of `node` or of `client`, the link between them, or all links.
    links: Target,
    /// The nodes on one side of a split network.
    node_mask: u8,
    /// The clients on the same side.
    client_mask: u8,
}

/// Draws a fault of this kind; `None` if the plan's profile does not allow it.
pub(super) fn draw_fault(dice: &mut Dice, plan: &Plan, kind: Kind) -> Option<Fault> {
    let (target, fault_kind) = draw_details(dice, plan, kind)?;
    let duration_us = draw_duration_us(dice, plan);
    let at_us = draw_start_us(dice, plan);

    // A fault without a duration draws one too, to keep the order of the draws.
    let for_us = if fault_kind.is_instant() { 0 } else { duration_us };
    Some(Fault { at_us, for_us, target, kind: fault_kind })
}

/// Draws the target and the parameters of a fault.
fn draw_details(dice: &mut Dice, plan: &Plan, kind: Kind) -> Option<(Target, FaultKind)> {
    let is_asynchronous = plan.profile == Profile::Asynchronous;
    let targets = draw_targets(dice, plan);
    let Targets { node, client, process, links, node_mask, client_mask } = targets;

    Some(match kind {
        // Processes.
        Kind::Crash => draw_crash(dice, plan, targets),
        Kind::Pause => (process, FaultKind::Pause),

        // The network.
        Kind::Cut => {
            let direction = dice.pick(&[Direction::Both, Direction::Requests, Direction::Replies]);
            (links, FaultKind::Cut { direction })
        }
        Kind::Split => (Target::All, FaultKind::Split { nodes: node_mask, clients: client_mask }),
        Kind::Bridge => {
            let bridge = draw_index(dice, plan.shape.nodes);
            (
                Target::All,
                FaultKind::Bridge { nodes: node_mask, clients: client_mask, node: bridge },
            )
        }
        Kind::Ring => {
            (Target::All, FaultKind::MajoritiesRing { first: draw_index(dice, MAX_NODES as u8) })
        }
        Kind::Slow => (links, FaultKind::Slow { by_us: draw_delay_us(dice, plan) }),
        Kind::Loss => (links, FaultKind::Loss { permille: dice.pick(&[100, 500, 900]) }),
        Kind::Duplicate => {
            (links, FaultKind::Duplicate { permille: dice.pick(&[100, 500, 1_000]) })
        }
        Kind::Reorder => (links, FaultKind::Reorder { by_us: draw_delay_us(dice, plan) }),

        // Clocks.
        Kind::Rate => (process, FaultKind::Rate { ppm: draw_rate_ppm(dice, plan) }),
        Kind::Jump if is_asynchronous => draw_arbitrary_jump(dice, plan, targets),
        Kind::Jump => (process, draw_safe_jump(dice, plan, process)),
        Kind::StoppedClock if !is_asynchronous => return None,
        Kind::StoppedClock => (process, dice.pick(&[FaultKind::Freeze, FaultKind::Suspend])),
        Kind::WallSkew => {
            // The clock is either slightly off, or wrong by up to more than a year.
            let max_us = dice.pick(&[ttl_us(plan), 400 * DAY_US]);
            (client, FaultKind::WallSkew { by_us: draw_signed(dice, max_us) })
        }

        // Redis itself.
        Kind::DataLoss if !may_lose_data(plan) => return None,
        Kind::DataLoss => (node, draw_data_loss(dice, plan.profile)),
        Kind::HalfScripts => {
            (node, FaultKind::HalfScripts { permille: dice.pick(&[100, 500, 1_000]) })
        }
        Kind::Refuse => (dice.pick(&[node, Target::All]), FaultKind::Refuse),
    })
}

/// Draws one target of each sort, whichever of them the fault will use.
fn draw_targets(dice: &mut Dice, plan: &Plan) -> Targets {
    let node_index = draw_index(dice, plan.shape.nodes);
    let client_index = draw_index(dice, plan.shape.clients);
    let node = Target::Node(node_index);
    let client = Target::Client(client_index);
    let link = Target::Link(client_index, node_index);

    Targets {
        node,
        client,
        process: if dice.chance(500) { node } else { client },
        links: dice.pick(&[node, client, link, link, Target::All]),
        // The masks cover the largest world. Bits of nodes and clients that do not exist are
        // ignored.
        node_mask: dice.between(1, ALL_NODES_MASK - 1) as u8,
        client_mask: dice.between(0, ALL_CLIENTS_MASK) as u8,
    }
}

/// Nodes may lose data if the profile allows it, or if a restart guard makes it safe.
fn may_lose_data(plan: &Plan) -> bool {
    plan.profile != Profile::Synchronous || plan.shape.restart_guard_ms.is_some()
}

/// Draws the crash of a node or, less often, of a client, and the data that survives it.
fn draw_crash(dice: &mut Dice, plan: &Plan, targets: Targets) -> (Target, FaultKind) {
    let drawn_keep = dice.pick(&[Keep::All, Keep::Synced, Keep::Nothing, Keep::Nothing]);
    let keep = if may_lose_data(plan) { drawn_keep } else { Keep::All };
    let target = if dice.chance(700) { targets.node } else { targets.client };
    (target, FaultKind::Crash { keep })
}

fn draw_data_loss(dice: &mut Dice, profile: Profile) -> FaultKind {
    if profile == Profile::Synchronous {
        // This profile relies on the restart guard, which does not notice an eviction.
        dice.pick(&[FaultKind::Flush, FaultKind::Failover])
    } else {
        dice.pick(&[FaultKind::Flush, FaultKind::Failover, FaultKind::Evict])
    }
}

fn draw_delay_us(dice: &mut Dice, plan: &Plan) -> u32 {
    dice.between(MIN_DELAY_US, ttl_us(plan)) as u32
}

/// Draws the drift of a faulty clock: the profile's maximum in either direction, or half of it.
fn draw_rate_ppm(dice: &mut Dice, plan: &Plan) -> i32 {
    let mut max_ppm = i64::from(max_rate_ppm(plan.shape.drift_ppm, plan.profile));
    if plan.profile == Profile::Asynchronous {
        max_ppm *= FAULTY_RATE_FACTOR;
    }
    dice.pick(&[-max_ppm, max_ppm, max_ppm / 2]).max(SLOWEST_PPM) as i32
}

/// Draws a clock jump by days ahead, or by a few ttls in either direction.
fn draw_arbitrary_jump(dice: &mut Dice, plan: &Plan, targets: Targets) -> (Target, FaultKind) {
    if dice.chance(300) {
        // To a node, this looks like days without any request.
        let days: i64 = dice.pick(&[1, 3, 400]);
        let target = dice.pick(&[targets.node, Target::All]);
        return (target, FaultKind::Jump { by_us: days * DAY_US as i64 });
    }

    let by_us = draw_signed(dice, MAX_FAULT_TTLS * ttl_us(plan));
    (targets.process, FaultKind::Jump { by_us })
}

/// Draws a clock jump that costs time, but never safety: a node's goes back by up to half a ttl, so
/// its keys live longer, and a client's goes ahead by up to a ttl, so its lease ends sooner.
fn draw_safe_jump(dice: &mut Dice, plan: &Plan, process: Target) -> FaultKind {
    let by_us = if matches!(process, Target::Node(_)) {
        -draw_up_to(dice, ttl_us(plan) / 2)
    } else {
        draw_up_to(dice, ttl_us(plan))
    };
    FaultKind::Jump { by_us }
}

/// Picks an order of magnitude, and then draws a duration within it.
fn draw_duration_us(dice: &mut Dice, plan: &Plan) -> u64 {
    let ttl_us = ttl_us(plan);
    let longest = dice.pick(&[ttl_us / 20, ttl_us / 2, ttl_us, MAX_FAULT_TTLS * ttl_us]);
    dice.between(longest / 10, longest)
}

/// Draws the start of a fault. It is often near the previous fault, so that one lease sees both.
fn draw_start_us(dice: &mut Dice, plan: &Plan) -> u64 {
    let horizon_us = u64::from(plan.shape.horizon_ms) * 1_000;
    let max_gap_us = ttl_us(plan) / 4;

    let at_us = match plan.faults.last() {
        Some(previous) if dice.chance(400) => {
            let earliest = previous.at_us.saturating_sub(max_gap_us);
            let latest = previous.at_us + previous.for_us + max_gap_us;
            dice.between(earliest, latest)
        }
        Some(_) | None => dice.between(0, horizon_us),
    };
    if at_us < horizon_us {
        return at_us;
    }

    // All faults end at the horizon, so draw an earlier time.
    dice.between(0, horizon_us * LATEST_START_PERCENT / 100)
}

fn ttl_us(plan: &Plan) -> u64 {
    u64::from(plan.shape.ttl_ms) * 1_000
}

fn draw_index(dice: &mut Dice, count: u8) -> u8 {
    dice.between(0, u64::from(count) - 1) as u8
}

fn draw_up_to(dice: &mut Dice, max: u64) -> i64 {
    dice.between(0, max) as i64
}

/// Draws a number in `-max..=max`.
fn draw_signed(dice: &mut Dice, max: u64) -> i64 {
    let magnitude = draw_up_to(dice, max);
    if dice.chance(500) { magnitude } else { -magnitude }
}
