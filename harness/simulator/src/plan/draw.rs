//! Draws a random plan from a seed: first its shape, the parameters of the world, then its faults.
//!
//! Chances are in permille, and a value that a list repeats is picked more often. The order of the
//! draws decides which plan a seed gives, so even a draw whose result goes unused must stay in its
//! place.

use crate::dice::Dice;
use crate::plan::{
    Clocks, Direction, Fault, FaultKind, Keep, MAX_CLIENTS, MAX_NODES, Network, Older, Plan,
    Profile, ResourceMode, Retries, Shape, Sizes, Target, VERSION, Work, assume,
};

const DAY_MS: u32 = 24 * 60 * 60 * 1_000;

/// A value for `max_attempts` that is so high that only `wait_ms` ends an acquire.
const ENDLESS_ATTEMPTS: u32 = 1_000;
const MIN_NODE_TIMEOUT_MS: u32 = 2;
/// The drift of clocks in the asynchronous profile, which is far beyond any lock's allowance.
const ASYNCHRONOUS_RATE_PPM: u32 = 300_000;
/// Extra length for a restart guard that should also keep fences in order. Fences are derived from
/// the clocks, and this gives the clocks time to pass the fence numbers that a node has lost.
const FENCE_ORDER_GUARD_MS: u32 = 1_000;

const DAY_US: u64 = DAY_MS as u64 * 1_000;
/// The rate of a clock that almost stands still.
const SLOWEST_PPM: i64 = -999_999;
/// In the asynchronous profile, a faulty clock drifts this many times as much as the others.
const FAULTY_RATE_FACTOR: i64 = 3;
/// The longest fault and the longest clock jump (other than a jump by days), in ttls. Both can
/// outlast any lease.
const MAX_FAULT_TTLS: u64 = 3;
/// The smallest delay of a slow or reordering link.
const MIN_DELAY_US: u64 = 100;
/// All faults end at `Shape::horizon_ms`, the length of a run's period with faults. If a fault's
/// drawn start is not before that time, a new start is drawn, between 0 and this percentage of
/// `horizon_ms`.
const LATEST_START_PERCENT: u64 = 90;
const ALL_NODES_MASK: u64 = (1 << MAX_NODES) - 1;
const ALL_CLIENTS_MASK: u64 = (1 << MAX_CLIENTS) - 1;

/// The kinds to pick from. Crashes, pauses and cuts are repeated to make them more frequent.
const KINDS: &[Kind] = &[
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

/// Returns the plan of this seed.
pub(super) fn draw(seed: u64, profile: Profile, sizes: Sizes) -> Plan {
    let dice = &mut Dice::new(seed ^ profile as u64);
    let shape = draw_shape(dice, profile, sizes);
    let mut plan = Plan { version: VERSION, seed, profile, shape, faults: Vec::new() };

    // Use a second generator, seeded with the inverted seed, so that these draws do not change the
    // sequence of `dice`.
    let feature_dice = &mut Dice::new(!seed ^ profile as u64);
    plan.shape.queues = feature_dice.chance(600);
    if feature_dice.chance(200) {
        plan.shape.older = Some(draw_older_release(feature_dice, &plan.shape));
    }

    add_faults(dice, &mut plan);
    plan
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

/// Draws a shape that suits `profile`. A number that `sizes` fixes replaces the drawn number.
///
/// Most durations are picked from a few fractions and multiples of the ttl, so that they end well
/// before, near, and after a lock's expiry.
fn draw_shape(dice: &mut Dice, profile: Profile, sizes: Sizes) -> Shape {
    let ttl_ms = dice.pick(&[20, 50, 50, 100, 100, 200, 500]);
    let latency_us = draw_latency_us(dice, profile, ttl_ms);
    let node_timeout_ms = draw_node_timeout_ms(dice, latency_us, ttl_ms);
    let drift_ppm = dice.pick(&[10_000, 10_000, 0, 2_000, 50_000]);

    let restart_guard_ms = draw_restart_guard_ms(dice, profile, ttl_ms);
    // Nearly always use fences in the lossy and asynchronous profiles. Mutual exclusion is not
    // checked there, so little would be left to check without fences.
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
        // The caller, `draw`, sets these two fields from a second generator.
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

/// Draws a timeout within which a healthy node can reply.
fn draw_node_timeout_ms(dice: &mut Dice, latency_us: u32, ttl_ms: u32) -> u32 {
    let two_round_trips_ms = latency_us * 4 / 1_000;
    let timeout_ms = dice.pick(&[ttl_ms / 10, ttl_ms / 5, ttl_ms / 2, ttl_ms]);
    timeout_ms.max(two_round_trips_ms).max(MIN_NODE_TIMEOUT_MS)
}

/// Draws the restart guard: the time during which a restarted node does not vote. The lossy profile
/// has no such guard.
fn draw_restart_guard_ms(dice: &mut Dice, profile: Profile, ttl_ms: u32) -> Option<u32> {
    let has_guard = profile != Profile::Lossy && dice.chance(600);
    if !has_guard {
        return None;
    }
    Some(dice.pick(&[ttl_ms, ttl_ms * 2, ttl_ms * 2 + FENCE_ORDER_GUARD_MS]))
}

/// Draws which accesses the resource checks for their fence. Without fences, the result is always
/// `Unfenced`. A number is still drawn, because skipping it would shift all later draws.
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

/// Draws the settings of clients that are not upgraded yet. They may know one node fewer, or use a
/// shorter ttl.
fn draw_older_release(dice: &mut Dice, shape: &Shape) -> Older {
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

/// Returns the maximum drift of one clock without faults. Except in the asynchronous profile, that
/// is half of the lock's allowance `drift_ppm`, because two clocks can drift in opposite
/// directions.
fn max_rate_ppm(drift_ppm: u32, profile: Profile) -> u32 {
    match profile {
        Profile::Synchronous | Profile::Lossy => drift_ppm / 2,
        Profile::Asynchronous => ASYNCHRONOUS_RATE_PPM,
    }
}

fn draw_between(dice: &mut Dice, low: u32, high: u32) -> u32 {
    dice.between(low.into(), high.into()) as u32
}

/// A kind of fault without its parameters. `draw_details` turns it into a `FaultKind`.
#[derive(Clone, Copy)]
enum Kind {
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

/// One random target of each sort. Each kind of fault uses the targets that suit it.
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
///
/// The plan's profile limits the choice: only the asynchronous profile allows clocks that endanger
/// a lock, and the synchronous profile allows data loss only behind a restart guard.
fn draw_fault(dice: &mut Dice, plan: &Plan, kind: Kind) -> Option<Fault> {
    let (target, fault_kind) = draw_details(dice, plan, kind)?;
    let duration_us = draw_duration_us(dice, plan);
    let at_us = draw_start_us(dice, plan);

    // An instantaneous fault discards the duration. It is drawn anyway, because skipping it would
    // shift all later draws and change the seed's plan.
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

/// Draws one target of each sort, including the targets that the fault will not use.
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
        // No `Evict` here: this profile relies on the restart guard, which does not notice an
        // eviction.
        dice.pick(&[FaultKind::Flush, FaultKind::Failover])
    } else {
        dice.pick(&[FaultKind::Flush, FaultKind::Failover, FaultKind::Evict])
    }
}

fn draw_delay_us(dice: &mut Dice, plan: &Plan) -> u32 {
    dice.between(MIN_DELAY_US, ttl_us(plan)) as u32
}

/// Draws the drift of a faulty clock: the profile's maximum in either direction, or half of it. In
/// the asynchronous profile, the drift is then multiplied by `FAULTY_RATE_FACTOR`.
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
        // To a node, this looks like days without any request, so its fence numbers expire.
        let days: i64 = dice.pick(&[1, 3, 400]);
        let target = dice.pick(&[targets.node, Target::All]);
        return (target, FaultKind::Jump { by_us: days * DAY_US as i64 });
    }

    let by_us = draw_signed(dice, MAX_FAULT_TTLS * ttl_us(plan));
    (targets.process, FaultKind::Jump { by_us })
}

/// Draws a clock jump that can delay progress, but never violates safety.
///
/// A node's clock goes back by up to half a ttl, so its keys live longer. A client's clock goes
/// ahead by up to a ttl, so its lease ends sooner.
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

/// Draws the start of a fault. The start is often near the previous fault, so that both faults
/// affect one lease.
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

    // The fault would start at or after `horizon_ms`, when all faults end, so draw an earlier time.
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
