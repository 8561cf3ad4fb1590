//! Draws the candidate faults. A random plan then takes a few of them.
//!
//! Two things limit the candidates. The nodes must support a fault (`node::Ability`): the harness
//! cannot kill a user's own server, for example. And the client must have the features to survive
//! it (`adapter::Ability`): without fencing tokens, for example, no lock survives a paused holder.

use std::ops::RangeInclusive;

use fastrand::Rng;

use crate::live::plan::{Cue, Fault, Shape};
use crate::live::scenario::{DOUBLE_SPEED_PPM, DRIFT_PPM, HALF_SPEED_PPM};
use crate::live::{adapter, node};
use crate::plan::{Direction, FaultKind, Keep, Target};

/// The delay of a slow node, in thousandths of the node timeout.
const DELAY_PERMILLE: RangeInclusive<u32> = 100..=1_000;
/// The jump of a clock, in thousandths of the ttl.
const JUMP_PERMILLE: RangeInclusive<i64> = 500..=4_000;
/// The share of lock commands that a duplicating network delivers twice.
const DUPLICATE_PERMILLE: u16 = 500;
const DIRECTIONS: [Direction; 3] = [Direction::Both, Direction::Requests, Direction::Replies];

/// The faults that random plans may contain.
#[derive(Clone, Debug)]
pub(super) struct FaultPool {
    pub(super) scope: Scope,
    pub(super) node_abilities: Vec<node::Ability>,
}

/// Which faults the client has to survive.
#[derive(Clone, Debug)]
pub(super) enum Scope {
    /// The faults that a correct client with these features survives.
    Claimed(Vec<adapter::Ability>),
    /// All faults, even combinations that no client survives.
    Strict,
}

impl FaultPool {
    pub(super) fn nodes_can(&self, ability: node::Ability) -> bool {
        self.node_abilities.contains(&ability)
    }

    /// Returns the candidate faults for a plan, each with a random target and random times.
    pub(super) fn draw_candidates(&self, shape: Shape, rng: &mut Rng) -> Vec<Fault> {
        let tolerated = self.draw_tolerated(rng);

        let cut = FaultKind::Cut { direction: DIRECTIONS[rng.usize(..DIRECTIONS.len())] };
        // The timeout in milliseconds, times a factor in thousandths, is a delay in microseconds.
        let slow = FaultKind::Slow { by_us: shape.node_timeout_ms * rng.u32(DELAY_PERMILLE) };
        let jump = FaultKind::Jump { by_us: i64::from(shape.ttl_ms) * rng.i64(JUMP_PERMILLE) };
        let late_request = FaultKind::HoldRequest { reset: rng.bool() };
        let lost_reply = if rng.bool() { FaultKind::DropReply } else { FaultKind::ResetReply };

        let mut node_faults = self.server_outages();
        node_faults.extend([cut, FaultKind::Refuse, slow]);
        node_faults.extend(self.clock_and_data_faults(tolerated, jump));

        // The value of `keep` does not matter for a client, which stores no data.
        let mut client_faults = vec![cut, FaultKind::Crash { keep: Keep::Nothing }];
        if tolerated.client_pauses {
            client_faults.push(FaultKind::Pause);
        }

        let mut faults = Vec::new();
        for (target_kind, kinds) in [
            (TargetKind::Node, node_faults),
            (TargetKind::Link, vec![cut, late_request, lost_reply]),
            (TargetKind::Client, client_faults),
            (TargetKind::All, vec![FaultKind::Duplicate { permille: DUPLICATE_PERMILLE }]),
        ] {
            for kind in kinds {
                faults.push(draw_fault(shape, target_kind, kind, rng));
            }
        }
        faults
    }

    /// Chooses the classes of harsher faults that one plan may contain, based on the features that
    /// the client declares.
    fn draw_tolerated(&self, rng: &mut Rng) -> Tolerated {
        // Unless the scope is `Strict`, give each plan either data loss or clock faults, never
        // both. Fencing tokens stay in order if nodes lose their data, or if clocks are wrong and
        // keys vanish early, but not if both happen.
        let prefers_data_loss = rng.bool();
        let claims = match &self.scope {
            Scope::Claimed(claims) => claims,
            Scope::Strict => return Tolerated::ALL,
        };

        let has_fencing = claims.contains(&adapter::Ability::Fence);
        // A restart guard keeps a node that has lost its data from voting until old locks expire.
        let has_restart_guard = claims.contains(&adapter::Ability::Guard);
        let data_loss = has_restart_guard && prefers_data_loss;
        Tolerated {
            data_loss,
            early_expiry: has_fencing && !prefers_data_loss,
            // A client needs no feature to survive a slow clock, which only prolongs keys. But a
            // slow clock is a clock fault, so the rule above applies: don't combine it with data
            // loss.
            slow_clocks: !data_loss,
            client_pauses: has_fencing,
        }
    }

    /// Returns the supported faults that make commands fail, but leave a server's keys intact.
    ///
    /// The most common faults appear twice, so that plans choose them more often.
    fn server_outages(&self) -> Vec<FaultKind> {
        let can_restart = self.nodes_can(node::Ability::Process);
        let can_configure = self.nodes_can(node::Ability::Command);

        let mut kinds = Vec::new();
        if can_restart {
            kinds.extend([FaultKind::Crash { keep: Keep::All }; 2]);
        }
        if self.nodes_can(node::Ability::Pause) {
            kinds.push(FaultKind::Pause);
        }
        // Use `ReadOnly` only on servers that the harness owns, which `can_restart` indicates. The
        // fault restarts nothing, but if the harness were killed during it, a user's own server
        // would stay read-only.
        if can_restart && can_configure {
            kinds.extend([FaultKind::ReadOnly; 2]);
        }
        if can_configure {
            kinds.push(FaultKind::ForgetScripts);
        }
        kinds
    }

    /// Returns the faults that change how long a server keeps its keys. Includes only faults that
    /// the nodes support, and that `tolerated` allows.
    fn clock_and_data_faults(&self, tolerated: Tolerated, jump: FaultKind) -> Vec<FaultKind> {
        let can_drift = self.nodes_can(node::Ability::ClockRate);
        let can_configure = self.nodes_can(node::Ability::Command);
        let can_wipe =
            self.nodes_can(node::Ability::Process) && self.nodes_can(node::Ability::Wipe);

        let mut kinds = Vec::new();
        // Add a slight drift regardless of `tolerated`, because every client has to survive it.
        if can_drift {
            kinds.push(FaultKind::Rate { ppm: DRIFT_PPM });
        }
        if tolerated.slow_clocks && can_drift {
            kinds.push(FaultKind::Rate { ppm: HALF_SPEED_PPM });
        }

        if tolerated.data_loss && can_wipe {
            kinds.push(FaultKind::Crash { keep: Keep::Nothing });
        }
        if tolerated.data_loss && can_configure {
            kinds.push(FaultKind::Flush);
        }

        if tolerated.early_expiry && can_drift {
            kinds.push(FaultKind::Rate { ppm: DOUBLE_SPEED_PPM });
        }
        if tolerated.early_expiry && can_configure {
            kinds.extend([jump, FaultKind::Evict]);
        }
        kinds
    }
}

/// The harsher classes of faults that the client has to survive in one plan.
#[derive(Clone, Copy)]
struct Tolerated {
    /// A node loses all its keys.
    data_loss: bool,
    /// A key vanishes before its ttl, through an eviction or a clock that runs or jumps ahead.
    early_expiry: bool,
    /// A node's clock runs at half speed.
    slow_clocks: bool,
    /// A client is paused for longer than its lock lasts.
    client_pauses: bool,
}

impl Tolerated {
    const ALL: Self =
        Self { data_loss: true, early_expiry: true, slow_clocks: true, client_pauses: true };
}

/// The kind of a fault's target.
#[derive(Clone, Copy)]
enum TargetKind {
    Node,
    Link,
    Client,
    All,
}

/// Draws the target, the start and the duration for a fault of this kind.
fn draw_fault(shape: Shape, target_kind: TargetKind, kind: FaultKind, rng: &mut Rng) -> Fault {
    let node = rng.u8(..shape.nodes);
    let client = rng.u8(..shape.clients);
    let target = match target_kind {
        TargetKind::Node => Target::Node(node),
        TargetKind::Link => Target::Link(client, node),
        TargetKind::Client => Target::Client(client),
        TargetKind::All => Target::All,
    };

    let (at_ms, for_ms) = draw_times(shape, target, kind, rng);
    Fault { when: Cue::Start, at_ms, for_ms, target, kind }
}

/// Draws the start and the duration of a fault, in milliseconds.
///
/// The times make the faults of a plan overlap. With a ttl of 300 ms, a long fault starts by 100 ms
/// and lasts 750 to 900 ms. A short one starts between 100 and 600 ms, during all the long ones.
fn draw_times(shape: Shape, target: Target, kind: FaultKind, rng: &mut Rng) -> (u32, u32) {
    let ttl_ms = shape.ttl_ms;
    let overlap_start_ms = ttl_ms / 3;
    // Draw this even for long faults, which ignore it: skipping the draw would change the plan that
    // each seed generates.
    let short_start_ms = rng.u32(overlap_start_ms..=ttl_ms * 2);

    // A killed client is not restarted, so its crash has no duration, like an instant fault.
    let kills_client = matches!((kind, target), (FaultKind::Crash { .. }, Target::Client(_)));
    if kind.is_instant() || kills_client {
        (short_start_ms, 0)
    } else if affects_one_command(kind) {
        // Make the fault last for two node timeouts, so that the affected command times out in the
        // client.
        (short_start_ms, shape.node_timeout_ms * 2)
    } else {
        let long_start_ms = rng.u32(0..=overlap_start_ms);
        let long_duration_ms = rng.u32(ttl_ms * 5 / 2..=ttl_ms * 3);
        (long_start_ms, long_duration_ms)
    }
}

fn affects_one_command(kind: FaultKind) -> bool {
    matches!(kind, FaultKind::HoldRequest { .. } | FaultKind::DropReply | FaultKind::ResetReply)
}
