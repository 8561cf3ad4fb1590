//! Determines which guarantees can be demanded of a client under the faults of a plan.
//!
//! A custom or random plan names a scenario, but may have any faults. If the faults cut off most
//! nodes, no client can get a lock; if they erase keys, no client can prevent two holders. So the
//! scenario is weakened to fit the plan, and a correct client never fails.
//!
//! Locks rely on two assumptions, and `Breaks` names the assumption that a fault breaks: a key
//! lasts for its whole ttl (`Keys`), and a node keeps its data (`Memory`).

use super::{Breaks, HUNG_TTL_MS, Scenario};
use crate::live::plan::{Fault, Plan};
use crate::plan::{FaultKind, Keep, Target};

/// The tolerated drift of one clock: half of the 1 % that clients allow between client and node.
const MAX_DRIFT_PPM: i32 = 5_000;

impl Scenario {
    /// Returns this scenario, without the requirements that no client can meet under the faults of
    /// `plan`.
    pub(in crate::live) fn adjusted_to(&self, plan: &Plan) -> Self {
        let clients = usize::from(plan.shape.clients);
        // It is enough that one client reaches a majority, because the judge only requires that
        // some lock is granted.
        let is_majority_reachable = (0..clients).any(|client| reaches_majority(client, plan));
        let has_wrong_clock = plan.faults.iter().any(is_wrong_clock);
        // Even with a reachable majority, correct clients may get no lock for a while.
        let may_stall = has_wrong_clock || may_wait_beyond_ttl(plan) || may_run_out_of_votes(plan);
        let can_grant_locks = is_majority_reachable && !may_stall;

        let may_expire_early =
            self.breaks == Breaks::Keys || plan.faults.iter().any(ends_keys_early);
        let may_lose_data = self.breaks == Breaks::Memory || plan.faults.iter().any(erases_data);

        // If the faults break both assumptions, choose `Keys`, which waives more. A restart guard
        // makes up for a node that loses its data, but not for keys that vanish early.
        let breaks = if may_expire_early {
            Breaks::Keys
        } else if may_lose_data {
            Breaks::Memory
        } else {
            Breaks::Nothing
        };

        Self {
            needs_progress: self.needs_progress && can_grant_locks,
            // Fencing tokens survive data loss (given a restart guard), and they survive wrong
            // clocks or evicted keys. They do not survive both kinds of fault in one plan.
            breaks_fences: may_lose_data && (may_expire_early || has_wrong_clock),
            needs_exclusion: plan.survivable_restart().is_some(),
            is_outage: self.is_outage && !is_majority_reachable,
            breaks,
            ..*self
        }
    }
}

/// Returns `true` if the faults spare the links from this client to a majority of nodes.
fn reaches_majority(client: usize, plan: &Plan) -> bool {
    let nodes = usize::from(plan.shape.nodes);
    let reachable = (0..nodes).filter(|node| !is_link_blocked(client, *node, plan)).count();
    reachable > nodes / 2
}

/// Returns `true` if some fault may keep `client` from getting the vote of `node`.
fn is_link_blocked(client: usize, node: usize, plan: &Plan) -> bool {
    plan.faults
        .iter()
        .any(|fault| fault.target.is_link(client, node) && may_block_votes(fault, plan))
}

/// Returns `true` if a client with a fixed timeout may wait for an unresponsive node until its lock
/// has expired.
fn may_wait_beyond_ttl(plan: &Plan) -> bool {
    let has_unresponsive_node = plan.faults.iter().any(|fault| {
        hits_all_clients(fault) && matches!(fault.kind, FaultKind::Pause | FaultKind::Cut { .. })
    });
    has_unresponsive_node && plan.shape.ttl_ms < HUNG_TTL_MS
}

/// Returns `true` if the plan has faults of both a node and a client, which together may leave no
/// majority. The failed nodes use up the spare votes. The failed client cannot release its keys,
/// which then block the remaining nodes.
fn may_run_out_of_votes(plan: &Plan) -> bool {
    let blocking_faults = || plan.faults.iter().filter(|fault| may_block_votes(fault, plan));
    let has_failed_node = blocking_faults().any(hits_all_clients);
    let has_failed_client = blocking_faults().any(|fault| !hits_all_clients(fault));
    has_failed_node && has_failed_client
}

/// Returns `true` if `fault` targets a node or all nodes. A fault of a client or its link affects
/// only that client.
const fn hits_all_clients(fault: &Fault) -> bool {
    matches!(fault.target, Target::Node(_) | Target::All)
}

/// Returns `true` if `fault` makes a clock drift by more than clients allow for.
const fn is_wrong_clock(fault: &Fault) -> bool {
    let FaultKind::Rate { ppm } = fault.kind else { return false };
    ppm.unsigned_abs() > MAX_DRIFT_PPM.unsigned_abs()
}

/// Returns `true` if a correct client may get no vote while the fault lasts.
#[expect(clippy::wildcard_enum_match_arm, reason = "in doubt, the client is not accused")]
const fn may_block_votes(fault: &Fault, plan: &Plan) -> bool {
    match fault.kind {
        FaultKind::Duplicate { .. } | FaultKind::ForgetScripts | FaultKind::Rate { .. } => false,
        FaultKind::Slow { by_us } => !plan.shape.allows_delay(by_us),
        _ => true,
    }
}

/// Returns `true` if `fault` may remove a key while its holder still relies on it.
const fn ends_keys_early(fault: &Fault) -> bool {
    if matches!(fault.target, Target::Client(_)) {
        // A slow clock on a client has the same effect as a fast clock on a node.
        return matches!(fault.kind, FaultKind::Rate { ppm } if ppm < -MAX_DRIFT_PPM);
    }

    let runs_fast = matches!(fault.kind, FaultKind::Rate { ppm } if ppm > MAX_DRIFT_PPM);
    let jumps_ahead = matches!(fault.kind, FaultKind::Jump { by_us } if by_us > 0);
    runs_fast || jumps_ahead || matches!(fault.kind, FaultKind::Evict)
}

/// Returns `true` if `fault` may make a node lose data.
fn erases_data(fault: &Fault) -> bool {
    // The crash of a client leaves the nodes as they are.
    if matches!(fault.target, Target::Client(_)) {
        return false;
    }

    let is_lossy_crash = matches!(fault.kind, FaultKind::Crash { keep } if keep != Keep::All);
    is_lossy_crash || matches!(fault.kind, FaultKind::Flush | FaultKind::Failover)
}

#[cfg(test)]
mod tests {
    use std::ops::Range;
    use std::time::Duration;

    use super::super::{Group, Pace, SCENARIOS, Sizes};
    use super::*;
    use crate::live::judge::HANG_TOLERANCE;
    use crate::live::record::{FaultRecord, Record};

    fn plan(name: &str, seed: u64, nodes: u8) -> Plan {
        let sizes = Sizes { nodes, clients: 3, pace: Pace::Quick };
        Scenario::named(name).expect("a scenario").plan(seed, sizes)
    }

    #[test]
    fn each_fault_lasts_long_enough_to_judge_what_its_scenario_demands() {
        let ms = |millis: u32| Duration::from_millis(millis.into());
        let on_time = |fault: &Fault| FaultRecord {
            began: Some(ms(fault.at_ms)),
            ended: Some(ms(fault.at_ms + fault.for_ms)),
            ..FaultRecord::default()
        };
        let record = |scenario, plan: &Plan| {
            let faults = plan.faults.iter().map(on_time).collect();
            Record::read(scenario, plan, &[], Vec::new(), faults, ms(0)..ms(plan.work.during_ms))
        };

        for scenario in SCENARIOS {
            let plan = plan(scenario.name, 1, 5);
            let Record { progress_window, outage, .. } = record(scenario, &plan);
            assert!(progress_window.is_some() || scenario.group != Group::Node, "{scenario:?}");

            let is_judged = |it: Range<_>| it.end - it.start > HANG_TOLERANCE + plan.ttl() / 4;
            assert_eq!(outage.is_some_and(is_judged), scenario.is_outage, "{scenario:?}");
        }

        // In the first ttl after a node becomes a replica, grants do not count. The exception is a
        // plan from a file, if its fault is too short to leave out a whole ttl.
        let read_only = Scenario::named("node-read-only").expect("a scenario");
        for (for_ms, start_ms) in [(1_750, 562), (750, 62)] {
            let mut plan = plan(read_only.name, 1, 5);
            plan.faults[0] = Fault { at_ms: 0, for_ms, ..plan.faults[0] };
            let window = record(read_only, &plan).progress_window.expect("a window");
            assert_eq!(window.start.as_millis(), start_ms);
        }
    }

    #[test]
    fn a_scenario_has_a_plan_even_for_nodes_that_it_does_not_fit() {
        for (scenario, nodes) in SCENARIOS.iter().flat_map(|it| [1, 2, 4].map(|nodes| (it, nodes)))
        {
            assert_eq!(plan(scenario.name, 1, nodes).scenario, scenario.name);
        }
    }

    #[test]
    fn the_plans_of_a_scenario_keep_its_demands() {
        for (seed, nodes) in (0..20).flat_map(|seed| [3, 5, 7].map(|nodes| (seed, nodes))) {
            for scenario in SCENARIOS.iter().filter(|scenario| scenario.fits(nodes)) {
                let Scenario { needs_progress, is_outage, breaks, .. } =
                    scenario.adjusted_to(&plan(scenario.name, seed, nodes));
                assert_eq!(
                    (needs_progress, is_outage, breaks),
                    (scenario.needs_progress, scenario.is_outage, scenario.breaks),
                    "{scenario:?}"
                );
            }
        }
    }

    #[test]
    fn a_single_node_grants_no_lock_while_it_fails_and_is_killed_only_once() {
        for name in ["node-down", "node-hung", "node-read-only", "restart-with-data"] {
            let scenario = Scenario::named(name).expect("a scenario");
            let plan = plan(name, 1, 1);
            assert!(scenario.fits(1) && !scenario.adjusted_to(&plan).needs_progress, "{name}");
            assert_eq!(plan.faults.len(), 1, "{name}");
        }
    }

    #[test]
    fn the_faults_of_a_plan_count_and_not_the_name_of_its_scenario() {
        let calm = Scenario::named("calm").expect("a scenario");
        assert!(!calm.adjusted_to(&plan("partition-majority", 1, 5)).needs_progress);
        assert_eq!(calm.adjusted_to(&plan("flush", 1, 5)).breaks, Breaks::Memory);
        assert_eq!(calm.adjusted_to(&plan("clock-jump", 1, 5)).breaks, Breaks::Keys);
        let outage = Scenario::named("partition-majority").expect("a scenario");
        assert!(!outage.adjusted_to(&plan("node-down", 1, 5)).is_outage);
    }
}
