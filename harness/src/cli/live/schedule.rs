//! Turns the scenarios that the flags of `live` choose into plans.
//!
//! A *scenario* is a kind of fault, and a *plan* is one timing of it, drawn from a seed. Each
//! *round* has one plan for each scenario, and uses the next seed.

use redlatch_harness::live::node::Ability;
use redlatch_harness::live::scenario::Scenario;
use redlatch_harness::plan::{FaultKind, Sizes as SimulatorSizes};

use super::{Args, LiveRunner};
use crate::cli::Error;
use crate::cli::runs::{LeftOut, Schedule};
use crate::cli::scenarios::why_unsupported;

const DEFAULT_ROUNDS: u64 = 3;

/// Draws the plans of all rounds, and lists the chosen scenarios that cannot run.
pub(super) fn from_scenarios(runner: &LiveRunner<'_>) -> Result<Schedule, Error> {
    let abilities = node_abilities(runner)?;

    let mut possible = Vec::new();
    let mut left_out = Vec::new();
    for scenario in runner.args.scenarios.chosen() {
        match why_left_out(runner, scenario, &abilities) {
            Some(reason) => left_out.push(LeftOut { scenario: scenario.name, reason }),
            None => possible.push(scenario),
        }
    }

    let mut plans = Vec::new();
    for round in 0..round_count(runner.args) {
        for scenario in &possible {
            plans.push(scenario.plan(runner.seed.wrapping_add(round), runner.sizes()));
        }
    }
    Ok(Schedule { plans, left_out })
}

fn round_count(args: &Args) -> u64 {
    let is_single_round = args.smoke || args.scenarios.has_names();
    args.reports.rounds(if is_single_round { 1 } else { DEFAULT_ROUNDS })
}

/// Returns the faults that the harness can inject into the nodes.
fn node_abilities(runner: &LiveRunner<'_>) -> Result<Vec<Ability>, Error> {
    if !runner.args.simulated {
        return runner.nodes.abilities();
    }

    // This fails if the simulator does not support so many nodes or clients.
    SimulatorSizes::new(Some(runner.nodes.count()), Some(runner.args.clients))?;
    Ok(Ability::ALL.into())
}

/// Returns why a scenario cannot run, or `None` if it can.
fn why_left_out(
    runner: &LiveRunner<'_>,
    scenario: &Scenario,
    abilities: &[Ability],
) -> Option<String> {
    if let Some(reason) = why_unsupported(scenario, &runner.nodes, abilities) {
        return Some(reason);
    }

    if runner.args.simulated {
        if scenario.plan(runner.seed, runner.sizes()).has(FaultKind::ForgetScripts) {
            return Some("simulated nodes have no scripts".to_owned());
        }
        // The simulator runs only plans, which cannot express a fault while the clients start.
        if !scenario.is_all_in_plan() {
            return Some("simulated clients need no start".to_owned());
        }
    }
    None
}
