//! A proptest strategy that draws random plans for live runs, and shrinks those that fail.
//!
//! To draw a plan, the strategy lists candidate faults, shuffles them, and takes the first few that
//! have different targets.
//!
//! Half of the plans are built around a hung node, and test that the client still gets locks. The
//! others combine faults freely, even if no majority is left.
//!
//! A random plan names `RANDOM` as its scenario. That scenario has no faults of its own. Its
//! requirements are adjusted to each plan: it drops any that a client cannot meet under the plan's
//! faults.

use std::ops::RangeInclusive;

use fastrand::Rng;
use proptest::prelude::Rng as _;
use proptest::strategy::{NewTree, Strategy, ValueTree};
use proptest::test_runner::TestRunner;
use redlatch_simulator::internal::Shrinker;

use super::candidates::{FaultPool, Scope};
use crate::live::adapter;
use crate::live::node::Ability as NodeAbility;
use crate::live::plan::{Fault, Plan, Work};
use crate::live::scenario::{MIN_HOLD_MS, RANDOM, Scenario, Sizes};
use crate::plan::{Direction, FaultKind, Target};

const FAULTS_PER_PLAN: RangeInclusive<usize> = 2..=4;
/// The minimum number of clients. With only one, a run could never show two holders.
const MIN_CLIENTS: u8 = 2;

/// Returns plans of two to four faults that overlap, which every Redlock client should survive.
/// With three or more nodes, half of the plans make a node hang for longer than a call may take,
/// and require that locks are still granted.
///
/// Shrinking leaves out faults and clients. It does not search for the shortest durations, because
/// each plan takes seconds to run on real servers.
#[must_use]
pub(crate) fn plans(sizes: Sizes) -> Plans {
    // Assume a client without optional features, and nodes that support every fault.
    let scope = Scope::Claimed(Vec::new());
    Plans { sizes, pool: FaultPool { scope, node_abilities: NodeAbility::ALL.into() } }
}

/// A proptest strategy that generates plans. See [`Subject::plans`](super::Subject::plans).
#[derive(Clone, Debug)]
pub struct Plans {
    sizes: Sizes,
    /// The faults to choose from.
    pool: FaultPool,
}

impl Plans {
    /// Adds the faults that a client with these abilities claims to survive: loss of data with a
    /// restart guard; paused clients, evictions and wrong clocks with fences.
    #[must_use]
    pub(crate) fn within(mut self, claims: &[adapter::Ability]) -> Self {
        self.pool.scope = Scope::Claimed(claims.into());
        self
    }

    /// Adds all faults, even combinations that no client survives.
    #[must_use]
    pub(crate) fn strict(mut self) -> Self {
        self.pool.scope = Scope::Strict;
        self
    }

    /// Leaves out the faults that nodes with these abilities do not support.
    #[must_use]
    pub fn on(mut self, node_abilities: &[NodeAbility]) -> Self {
        self.pool.node_abilities = node_abilities.into();
        self
    }

    /// Draws the plan for a seed. Odd seeds get a hung node, if the number of nodes allows that.
    fn draw(&self, seed: u64) -> Plan {
        let wants_hang = seed % 2 == 1;
        if wants_hang
            && let Some(scenario) = Scenario::named("node-hung")
            && scenario.fits(self.sizes.nodes)
        {
            return self.draw_around_hang(scenario.plan(seed, self.sizes));
        }
        self.draw_freely(seed)
    }

    /// Draws a plan in which one node hangs, and adds further faults. The added faults end when the
    /// hang ends, and leave a majority of the nodes available.
    ///
    /// `template` is a plan of the scenario `node-hung`. It provides the shape and the workload.
    fn draw_around_hang(&self, template: Plan) -> Plan {
        let mut rng = Rng::with_seed(template.seed);
        let hang = self.draw_hang(&template, &mut rng);
        let mut plan = Plan { scenario: RANDOM.name.to_owned(), faults: vec![hang], ..template };

        let mut candidates = self.pool.draw_candidates(plan.shape, &mut rng);
        candidates.retain(|fault| can_accompany_hang(fault, plan.shape.ttl_ms));
        rng.shuffle(&mut candidates);
        let fault_count = rng.usize(FAULTS_PER_PLAN);

        for candidate in candidates {
            if plan.faults.len() >= fault_count {
                break;
            }
            if !has_free_target(&candidate, &plan) {
                continue;
            }

            // Make the fault end with the hang. The hang starts at 0, so `for_ms` is also its end
            // time, and all candidates start well before then.
            let until_hang_ends_ms = hang.for_ms - candidate.at_ms;
            let fault = Fault { for_ms: until_hang_ends_ms, ..candidate };
            if keeps_grant_requirement(fault, &plan) {
                plan.faults.push(fault);
            }
        }

        plan.faults.sort_by_key(|fault| fault.at_ms);
        plan
    }

    /// Makes a random node hang from the start, for as long as the node in `template`.
    fn draw_hang(&self, template: &Plan, rng: &mut Rng) -> Fault {
        // The scenario's only fault pauses a node.
        let pause = template.faults[0];
        let target = Target::Node(rng.u8(..template.shape.nodes));

        let kind = if self.pool.nodes_can(NodeAbility::Pause) {
            pause.kind
        } else {
            // These nodes cannot be paused, so hold back the node's traffic instead. To the
            // clients, that looks the same.
            FaultKind::Cut { direction: Direction::Both }
        };
        Fault { at_ms: 0, target, kind, ..pause }
    }

    /// Draws faults without regard to whether they leave the clients a majority.
    fn draw_freely(&self, seed: u64) -> Plan {
        // The scenario `RANDOM` provides the shape and the workload.
        let mut plan = RANDOM.plan(seed, self.sizes);
        // Hold locks long enough that a fault at a random time can hit a holder.
        let max_hold_ms = plan.shape.ttl_ms / 4;
        plan.work = Work { hold_ms: (MIN_HOLD_MS, max_hold_ms), ..plan.work };

        let mut rng = Rng::with_seed(seed);
        let mut candidates = self.pool.draw_candidates(plan.shape, &mut rng);
        let fault_count = rng.usize(FAULTS_PER_PLAN);
        rng.shuffle(&mut candidates);

        for fault in candidates {
            if plan.faults.len() < fault_count && has_free_target(&fault, &plan) {
                plan.faults.push(fault);
            }
        }

        plan.faults.sort_by_key(|fault| fault.at_ms);
        plan
    }
}

/// Returns `true` if `fault` may be prolonged until the hang of a node ends. It must be a lasting
/// fault, such as a cut, and must not target a client, because all clients have to keep working.
///
/// A lasting fault is recognized by its duration: no other fault is drawn to last longer than the
/// ttl.
fn can_accompany_hang(fault: &Fault, ttl_ms: u32) -> bool {
    fault.for_ms > ttl_ms && !matches!(fault.target, Target::Client(_))
}

/// Returns `true` if adding `fault` to `plan` does not change whether the clients must get locks
/// during the faults.
fn keeps_grant_requirement(fault: Fault, plan: &Plan) -> bool {
    let mut with_fault = plan.clone();
    with_fault.faults.push(fault);
    // Compare with `plan`, instead of just requiring grants. If there is only one node and it
    // hangs, `plan` already requires no grants, and any fault may be added.
    requires_grants(&with_fault) == requires_grants(plan)
}

/// Returns `true` if clients must still get locks during the faults of `plan`, because a majority
/// is healthy.
fn requires_grants(plan: &Plan) -> bool {
    let Scenario { needs_progress: must_grant_locks, .. } = RANDOM.adjusted_to(plan);
    must_grant_locks
}

/// Returns `true` if `plan` has no fault on the same node or client yet. Two such faults would
/// interfere: for example, a node that is down cannot be paused.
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
        Ok(Box::new(Shrinker::new(self.draw(seed), simpler_plans)))
    }
}

/// Returns the plans that are simpler by one step: without one fault, or without the last client.
fn simpler_plans(plan: &Plan) -> Vec<Plan> {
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
    use crate::live::adapter::Ability;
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
            lasts && plan.has(FaultKind::Pause) && RANDOM.adjusted_to(plan).needs_progress
        };
        assert_eq!((0..500).map(|seed| plans(SIZES).draw(seed)).filter(demands).count(), 250);
    }

    #[test]
    fn nodes_without_abilities_get_several_faults_of_the_network() {
        for plan in (0..200).map(|seed| plans(SIZES).on(&[]).draw(seed)) {
            assert!(plan.faults.len() >= 2, "{plan:?}");
            let stops_node = |it: &Fault| {
                matches!(it.target, Target::Node(_))
                    && !it.kind.affects_links()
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
