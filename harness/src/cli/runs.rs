//! The parts that the commands `live` and `rehearse` share to run plans and report the results.
//!
//! A *scenario* is a kind of fault, and a *plan* is one timing of it, drawn from a seed. A command
//! lists its plans in a `Schedule`, and implements `Runner` to execute them. Each yields a
//! `FinishedRun`, which the `Reporter` prints and adds to the reports.

mod comparison;
mod console;
mod finished;
mod flags;
mod reporter;
mod results;
mod summary;

use redlatch_harness::live::plan::Plan;

pub(crate) use self::finished::{Artefacts, FinishedRun};
pub(crate) use self::flags::Reports;
pub(crate) use self::reporter::Reporter;
use super::Error;

/// The plans that a command will run, and the chosen scenarios that it cannot run.
pub(crate) struct Schedule {
    pub(crate) plans: Vec<Plan>,
    pub(crate) left_out: Vec<LeftOut>,
}

/// A scenario that cannot run, for example because it needs more nodes.
pub(crate) struct LeftOut {
    pub(crate) scenario: &'static str,
    pub(crate) reason: String,
}

/// A callback that gets each run as soon as it has ended.
pub(crate) type OnFinish<'a> = &'a mut dyn FnMut(FinishedRun);

/// Executes plans.
pub(crate) trait Runner {
    /// Runs the plans. If the command has a time budget, none starts after that is used up.
    fn run_plans(&self, plans: Vec<Plan>, on_finish: OnFinish<'_>) -> Result<(), Error>;

    /// Runs all of the plans, however late it is. This serves to confirm a failure.
    fn run_ignoring_budget(&self, plans: Vec<Plan>, on_finish: OnFinish<'_>) -> Result<(), Error> {
        self.run_plans(plans, on_finish)
    }

    /// Returns the plan of the same scenario with another seed.
    fn with_seed(&self, plan: &Plan, seed: u64) -> Plan;
}
