//! What may be demanded under a plan. A plan of one's own names a scenario, but may have any
//! faults.

use super::{Breaks, Scenario};
use crate::live::plan::{Fault, Plan};
use crate::plan::{FaultKind, Keep, Target};

/// Clients allow for 1 % between their clock and that of a node, so each may be off by half of it.
const MAX_DRIFT_PPM: i32 = 5_000;

impl Scenario {
    /// This scenario, without the demands that the faults of `plan` make impossible.
    pub(in crate::live) fn under(&self, plan: &Plan) -> Self {
        let (nodes, clients) = (usize::from(plan.shape.nodes), usize::from(plan.shape.clients));
        let has_majority = |client| {
            let is_spared = |node: &usize| {
                let hinders = |it: &Fault| it.target.is_link(client, *node) && hinders(it, plan);
                !plan.faults.iter().any(hinders)
            };
            2 * (0..nodes).filter(is_spared).count() > nodes
        };
        let is_reachable = (0..clients).any(has_majority);
        let is_broken =
            |it| self.breaks == it || plan.faults.iter().any(|fault| breaks(fault) == it);
        Self {
            goes_on: self.goes_on && is_reachable,
            is_outage: self.is_outage && !is_reachable,
            breaks: [Breaks::Keys, Breaks::Memory]
                .into_iter()
                .find(|it| is_broken(*it))
                .unwrap_or(Breaks::Nothing),
            ..*self
        }
    }
}

/// Whether a correct client may get no vote while the fault lasts.
#[expect(clippy::wildcard_enum_match_arm, reason = "in doubt, the client is not accused")]
const fn hinders(fault: &Fault, plan: &Plan) -> bool {
    match fault.kind {
        FaultKind::Duplicate { .. } | FaultKind::ForgetScripts | FaultKind::Rate { .. } => false,
        // There and back, with a third to spare.
        FaultKind::Slow { by_us } => 3 * by_us as u64 > plan.shape.node_timeout_ms as u64 * 1_000,
        _ => true,
    }
}

const fn breaks(fault: &Fault) -> Breaks {
    match (fault.kind, fault.target) {
        (FaultKind::Rate { ppm }, Target::Client(_)) if ppm < -MAX_DRIFT_PPM => Breaks::Keys,
        (_, Target::Client(_)) => Breaks::Nothing,
        (FaultKind::Rate { ppm }, _) if ppm > MAX_DRIFT_PPM => Breaks::Keys,
        (FaultKind::Jump { by_us: 1.. } | FaultKind::Evict, _) => Breaks::Keys,
        (FaultKind::Crash { keep: Keep::All }, _) => Breaks::Nothing,
        (FaultKind::Crash { .. } | FaultKind::Flush | FaultKind::Failover, _) => Breaks::Memory,
        _ => Breaks::Nothing,
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Pace, SCENARIOS, Sizes};
    use super::*;

    fn plan(name: &str, seed: u64, nodes: u8) -> Plan {
        let sizes = Sizes { nodes, clients: 3, pace: Pace::Quick };
        Scenario::named(name).expect("a scenario").plan(seed, sizes)
    }

    #[test]
    fn the_plans_of_a_scenario_keep_its_demands() {
        for (seed, nodes) in (0..20).flat_map(|seed| [3, 5, 7].map(|nodes| (seed, nodes))) {
            for it in SCENARIOS.iter().filter(|it| it.fits(nodes)) {
                let Scenario { goes_on, is_outage, breaks, .. } =
                    it.under(&plan(it.name, seed, nodes));
                assert_eq!(
                    (goes_on, is_outage, breaks),
                    (it.goes_on, it.is_outage, it.breaks),
                    "{it:?}"
                );
            }
        }
    }

    #[test]
    fn the_faults_of_a_plan_count_and_not_the_name_of_its_scenario() {
        let calm = Scenario::named("calm").expect("a scenario");
        assert!(!calm.under(&plan("partition-majority", 1, 5)).goes_on);
        assert_eq!(calm.under(&plan("flush", 1, 5)).breaks, Breaks::Memory);
        assert_eq!(calm.under(&plan("clock-jump", 1, 5)).breaks, Breaks::Keys);
        let outage = Scenario::named("partition-majority").expect("a scenario");
        assert!(!outage.under(&plan("node-down", 1, 5)).is_outage);
    }
}
