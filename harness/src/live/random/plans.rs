//! A proptest strategy that draws random plans for live runs, and shrinks those that fail.
//!
//! A *plan* describes one run: its *shape* (the numbers of nodes and clients, and their timeouts),
//! the workload, and the faults. To draw one, the strategy lists candidate faults, shuffles them,
//! and takes the first few that have different targets.
//!
//! A client's *claims* are the features that it says it has, such as fencing tokens. They decide
//! which faults it has to survive.

use std::ops::RangeInclusive;

use fastrand::Rng;
use proptest::prelude::Rng as _;
use proptest::strategy::{NewTree, Strategy, ValueTree};
use proptest::test_runner::TestRunner;

use crate::live::adapter::Ability;
use crate::live::node::Ability as NodeAbility;
use crate::live::plan::{Cue, Fault, Plan, Shape, Work};
use crate::live::scenario::{
    DOUBLE_SPEED_PPM, DRIFT_PPM, HALF_SPEED_PPM, MIN_HOLD_MS, RANDOM, Scenario, Sizes,
};
use crate::plan::{Direction, FaultKind, Keep, Shrinker, Target};

const FAULTS_PER_PLAN: RangeInclusive<usize> = 2..=4;
/// It takes two clients to have two holders.
const MIN_CLIENTS: u8 = 2;
/// The delay of a slow node, in thousandths of the node timeout.
const DELAY_PERMILLE: RangeInclusive<u32> = 100..=1_000;
/// The jump of a clock, in thousandths of the ttl.
const JUMP_PERMILLE: RangeInclusive<i64> = 500..=4_000;
/// The share of lock commands that a duplicating network delivers twice.
const DUPLICATE_PERMILLE: u16 = 500;
const DIRECTIONS: [Direction; 3] = [Direction::Both, Direction::Requests, Direction::Replies];

/// Returns plans of two to four faults that overlap, which every Redlock client should survive.
/// In half of them, a node hangs for longer than a call may take, and locks must still be granted.
///
/// Shrinking leaves out faults and clients. A plan takes seconds on real servers, so it does not
/// search for the shortest durations.
#[must_use]
#[cfg_attr(not(all_promised), doc(hidden))]
pub fn plans(sizes: Sizes) -> Plans {
    Plans { sizes, claims: Some(Vec::new()), nodes: NodeAbility::ALL.into() }
}

/// A proptest strategy that generates plans. See [`plans()`].
#[derive(Clone, Debug)]
pub struct Plans {
    sizes: Sizes,
    /// The abilities that the client claims, which limit the faults. `None` lifts that limit.
    claims: Option<Vec<Ability>>,
    /// The faults that the nodes support.
    nodes: Vec<NodeAbility>,
}

impl Plans {
    /// Adds the faults that a client with these abilities claims to survive: loss of data with a
    /// restart guard; paused clients, evictions and wrong clocks with fences.
    #[must_use]
    pub fn within(self, claims: &[Ability]) -> Self {
        Self { claims: Some(claims.into()), ..self }
    }

    /// Adds all faults, also mixtures that no client survives.
    #[must_use]
    pub fn strict(self) -> Self {
        Self { claims: None, ..self }
    }

    /// Leaves out the faults that nodes with these abilities cannot have.
    #[must_use]
    pub fn on(self, nodes: &[NodeAbility]) -> Self {
        Self { nodes: nodes.into(), ..self }
    }

    fn draw(&self, seed: u64) -> Plan {
        let wants_hang = seed % 2 == 1;
        if wants_hang
            && let Some(scenario) = Scenario::named("node-hung")
            && scenario.fits(self.sizes.nodes)
        {
            return self.add_to_hang(scenario.plan(seed, self.sizes));
        }
        self.draw_freely(seed)
    }

    /// Adds faults that last as long as the hang, and leave the clients a majority.
    fn add_to_hang(&self, plan: Plan) -> Plan {
        let mut rng = Rng::with_seed(plan.seed);

        let target = Target::Node(rng.u8(..plan.shape.nodes));
        let mut hang = Fault { at_ms: 0, target, ..plan.faults[0] };
        if !self.nodes.contains(&NodeAbility::Pause) {
            hang.kind = FaultKind::Cut { direction: Direction::Both };
        }
        let mut plan = Plan { scenario: RANDOM.name.to_owned(), faults: vec![hang], ..plan };
        let hang_requires_grants = requires_grants(&plan);

        let mut candidates = self.candidates(plan.shape, &mut rng);
        candidates.retain(|fault| {
            let is_lasting = fault.for_ms > plan.shape.ttl_ms;
            is_lasting && !matches!(fault.target, Target::Client(_))
        });
        rng.shuffle(&mut candidates);
        let count = rng.usize(FAULTS_PER_PLAN);

        for fault in candidates {
            if plan.faults.len() < count && has_free_target(&fault, &plan) {
                plan.faults.push(Fault { for_ms: hang.for_ms - fault.at_ms, ..fault });
                // Take back a fault that would excuse the client from getting locks.
                if requires_grants(&plan) != hang_requires_grants {
                    plan.faults.pop();
                }
            }
        }

        plan.faults.sort_by_key(|fault| fault.at_ms);
        plan
    }

    /// Draws faults without regard to whether they leave the clients a majority.
    fn draw_freely(&self, seed: u64) -> Plan {
        let mut plan = RANDOM.plan(seed, self.sizes);
        // Long enough for a fault at a random time to meet a holder.
        let max_hold_ms = plan.shape.ttl_ms / 4;
        plan.work = Work { hold_ms: (MIN_HOLD_MS, max_hold_ms), ..plan.work };

        let mut rng = Rng::with_seed(seed);
        let mut candidates = self.candidates(plan.shape, &mut rng);
        let count = rng.usize(FAULTS_PER_PLAN);
        rng.shuffle(&mut candidates);

        for fault in candidates {
            if plan.faults.len() < count && has_free_target(&fault, &plan) {
                plan.faults.push(fault);
            }
        }

        plan.faults.sort_by_key(|fault| fault.at_ms);
        plan
    }

    /// Returns the candidate faults for a plan. Common kinds appear twice, to be chosen more often.
    fn candidates(&self, shape: Shape, rng: &mut Rng) -> Vec<Fault> {
        let tolerated = self.draw_tolerated(rng);

        let cut = FaultKind::Cut { direction: DIRECTIONS[rng.usize(..DIRECTIONS.len())] };
        // Milliseconds times thousandths are microseconds.
        let slow = FaultKind::Slow { by_us: shape.node_timeout_ms * rng.u32(DELAY_PERMILLE) };
        let jump = FaultKind::Jump { by_us: i64::from(shape.ttl_ms) * rng.i64(JUMP_PERMILLE) };
        let late_request = FaultKind::HoldRequest { reset: rng.bool() };
        let lost_reply = if rng.bool() { FaultKind::DropReply } else { FaultKind::ResetReply };

        let mut node_faults = self.server_outages();
        node_faults.extend([cut, FaultKind::Refuse, slow]);
        node_faults.extend(self.clock_and_data_faults(tolerated, jump));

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

    /// Decides from the client's claims which of the harsher faults one plan may have.
    fn draw_tolerated(&self, rng: &mut Rng) -> Tolerated {
        // Fencing cannot survive data loss combined with wrong clocks, so pick one of the two.
        let prefers_data_loss = rng.bool();
        let Some(claims) = &self.claims else { return Tolerated::ALL };

        let has_fencing = claims.contains(&Ability::Fence);
        let has_restart_guard = claims.contains(&Ability::Guard);
        let data_loss = has_restart_guard && prefers_data_loss;
        Tolerated {
            data_loss,
            early_expiry: has_fencing && !prefers_data_loss,
            slow_clocks: !data_loss,
            client_pauses: has_fencing,
        }
    }

    /// Returns the supported faults that make commands fail, but leave a server's keys intact.
    fn server_outages(&self) -> Vec<FaultKind> {
        let can_restart = self.nodes.contains(&NodeAbility::Process);
        let can_configure = self.nodes.contains(&NodeAbility::Command);

        let mut kinds = Vec::new();
        if can_restart {
            kinds.extend([FaultKind::Crash { keep: Keep::All }; 2]);
        }
        if self.nodes.contains(&NodeAbility::Pause) {
            kinds.push(FaultKind::Pause);
        }
        if can_restart && can_configure {
            kinds.extend([FaultKind::ReadOnly; 2]);
        }
        if can_configure {
            kinds.push(FaultKind::ForgetScripts);
        }
        kinds
    }

    /// Returns the supported and tolerated faults that change how long a server keeps its keys.
    fn clock_and_data_faults(&self, tolerated: Tolerated, jump: FaultKind) -> Vec<FaultKind> {
        let can_drift = self.nodes.contains(&NodeAbility::ClockRate);
        let can_configure = self.nodes.contains(&NodeAbility::Command);
        let can_wipe =
            self.nodes.contains(&NodeAbility::Process) && self.nodes.contains(&NodeAbility::Wipe);

        let mut kinds = Vec::new();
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
    data_loss: bool,
    early_expiry: bool,
    slow_clocks: bool,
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

    // Long faults overlap for two ttls, and the short ones fall into that time.
    let ttl_ms = shape.ttl_ms;
    let overlap_start_ms = ttl_ms / 3;
    let short_start_ms = overlap_start_ms..=ttl_ms * 2;
    let long_duration_ms = ttl_ms * 5 / 2..=ttl_ms * 3;

    let at_ms = rng.u32(short_start_ms);
    let mut fault = Fault { when: Cue::Start, at_ms, for_ms: 0, target, kind };
    let kills_client = matches!((kind, target), (FaultKind::Crash { .. }, Target::Client(_)));
    if kind.is_instant() || kills_client {
        return fault;
    }

    if affects_one_command(kind) {
        // Long enough for the client to give up on the command.
        fault.for_ms = shape.node_timeout_ms * 2;
    } else {
        fault.at_ms = rng.u32(0..=overlap_start_ms);
        fault.for_ms = rng.u32(long_duration_ms);
    }
    fault
}

fn affects_one_command(kind: FaultKind) -> bool {
    matches!(kind, FaultKind::HoldRequest { .. } | FaultKind::DropReply | FaultKind::ResetReply)
}

/// Whether clients must still get locks during the faults of `plan`, because a majority is healthy.
fn requires_grants(plan: &Plan) -> bool {
    RANDOM.adjusted_to(plan).goes_on
}

/// Whether `plan` has no fault on the same node or client yet. Two such faults would interfere: for
/// example, a node that is down cannot be paused.
fn has_free_target(fault: &Fault, plan: &Plan) -> bool {
    let client = targeted_client(fault);
    let node = targeted_node(fault);

    !plan.faults.iter().any(|planned| {
        let is_same_client = client.is_some() && client == targeted_client(planned);
        let is_same_node = node.is_some() && node == targeted_node(planned);
        is_same_client || is_same_node
    })
}

fn targeted_client(fault: &Fault) -> Option<u8> {
    match fault.target {
        Target::Client(client) | Target::Link(client, _) => Some(client),
        Target::Node(_) | Target::All => None,
    }
}

fn targeted_node(fault: &Fault) -> Option<u8> {
    match fault.target {
        Target::Node(node) | Target::Link(_, node) => Some(node),
        Target::Client(_) | Target::All => None,
    }
}

impl Strategy for Plans {
    type Tree = Box<dyn ValueTree<Value = Plan>>;
    type Value = Plan;

    fn new_tree(&self, runner: &mut TestRunner) -> NewTree<Self> {
        let seed = runner.rng().next_u32().into();
        Ok(Box::new(Shrinker::new(self.draw(seed), simpler)))
    }
}

/// Returns the plans that are simpler by one step: without one fault, or without the last client.
fn simpler(plan: &Plan) -> Vec<Plan> {
    let mut plans = Vec::new();
    for index in 0..plan.faults.len() {
        let mut without_fault = plan.clone();
        without_fault.faults.remove(index);
        plans.push(without_fault);
    }

    let last_client = plan.shape.clients - 1;
    let is_targeted = plan.faults.iter().any(|fault| targeted_client(fault) == Some(last_client));
    if plan.shape.clients > MIN_CLIENTS && !is_targeted {
        let mut without_client = plan.clone();
        without_client.shape.clients -= 1;
        plans.push(without_client);
    }
    plans
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::{Invariant, Invariants};
    use crate::live::scenario::{Breaks, Pace};

    const SIZES: Sizes = Sizes { nodes: 5, clients: 3, pace: Pace::Quick };

    #[test]
    fn plans_stay_within_what_a_client_claims_unless_they_are_strict() {
        let keeps_fences = |it: Invariants| it.contains(Invariant::FenceOrder);
        let demands =
            |plans: Plans| (0..500).map(move |seed| RANDOM.adjusted_to(&plans.draw(seed)));
        let all = [Ability::Fence, Ability::Guard];
        assert!(demands(plans(SIZES)).all(|it| it.promised(&[]) == Invariants::ALL));
        assert!(demands(plans(SIZES).within(&all)).all(|it| keeps_fences(it.promised(&all))));
        for breaks in [Breaks::Memory, Breaks::Keys] {
            assert!(demands(plans(SIZES).within(&all)).any(|it| it.breaks == breaks));
        }
        assert!(demands(plans(SIZES).strict()).any(|it| !keeps_fences(it.promised(&all))));
    }

    #[test]
    fn half_of_the_plans_demand_locks_while_a_node_hangs_for_longer_than_a_call_may_take() {
        let demands = |plan: &Plan| {
            let max_call_ms = plan.shape.wait_ms + plan.shape.ttl_ms + 2_000;
            let lasts = plan.faults.iter().all(|it| it.for_ms > max_call_ms);
            lasts && plan.has(FaultKind::Pause) && RANDOM.adjusted_to(plan).goes_on
        };
        assert_eq!((0..500).map(|seed| plans(SIZES).draw(seed)).filter(demands).count(), 250);
    }

    #[test]
    fn nodes_without_abilities_get_several_faults_of_the_network() {
        for plan in (0..200).map(|seed| plans(SIZES).on(&[]).draw(seed)) {
            assert!(plan.faults.len() >= 2, "{plan:?}");
            let stops_node = |it: &Fault| {
                matches!(it.target, Target::Node(_))
                    && !it.kind.is_of_links()
                    && it.kind != FaultKind::Refuse
            };
            assert!(!plan.faults.iter().any(stops_node), "{plan:?}");
            assert_eq!(Plan::from_json(&plan.to_json_pretty()), Ok(plan));
        }
    }

    #[test]
    fn proptest_shrinks_a_plan_to_the_faults_that_matter() {
        let is_wrong = |plan: &Plan| plan.has(FaultKind::Pause) && plan.has(FaultKind::Refuse);
        let failed = TestRunner::deterministic().run(&plans(SIZES), |plan| {
            proptest::prop_assert!(!is_wrong(&plan));
            Ok(())
        });
        let Err(proptest::test_runner::TestError::Fail(_, plan)) = failed else {
            panic!("{failed:?}")
        };
        assert_eq!((plan.faults.len(), plan.shape.clients), (2, 2));
    }
}
