//! Runs the plans of the `live` command, on real servers or in the simulator.

use std::sync::Arc;
use std::time::Instant;

use redlatch_harness::client::Native;
use redlatch_harness::live::adapter::{Ability, AdapterCommand};
use redlatch_harness::live::campaign::{Job, campaign_at};
use redlatch_harness::live::command_line::Source;
use redlatch_harness::live::plan::Plan;
use redlatch_harness::live::run::{Judged, Rigor, RunError, Setup, simulate_at};
use redlatch_harness::live::scale::Scale;
use redlatch_harness::live::scenario::{Scenario, Sizes};

use super::{Args, Mode, describe};
use crate::cli::artefacts::slug;
use crate::cli::findings::Entry;
use crate::cli::nodes::Nodes;
use crate::cli::runs::{Artefacts, FinishedRun, OnFinish, Runner};
use crate::cli::{CommandLine, Error, random_seed};

/// The abilities of Redlatch's client for Rust, which is the only one that can be simulated.
const NATIVE_ABILITIES: [Ability; 5] =
    [Ability::Extend, Ability::Fence, Ability::LostEvent, Ability::Guard, Ability::Cleanup];

pub(super) struct LiveRunner<'a> {
    pub(super) args: &'a Args,
    /// The command that starts the client under test.
    pub(super) adapter: AdapterCommand,
    /// Names the client and the kind of nodes, as in "native on simulated nodes".
    pub(super) description: String,
    /// The nodes of `args`, or just one of them if the client supports no more.
    pub(super) nodes: Nodes,
    /// The scale of `--ttl`, rounded up to a ttl that the client can set.
    pub(super) scale: Scale,
    pub(super) seed: u64,
    /// When `--budget` runs out. `None` means no time limit.
    pub(super) deadline: Option<Instant>,
}

impl Runner for LiveRunner<'_> {
    fn run_plans(&self, plans: Vec<Plan>, on_finish: OnFinish<'_>) -> Result<(), Error> {
        self.run_until(plans, self.deadline, on_finish)
    }

    fn run_ignoring_budget(&self, plans: Vec<Plan>, on_finish: OnFinish<'_>) -> Result<(), Error> {
        let no_deadline = None;
        self.run_until(plans, no_deadline, on_finish)
    }

    fn with_seed(&self, plan: &Plan, seed: u64) -> Plan {
        let Some(scenario) = Scenario::named(&plan.scenario) else { return plan.clone() };
        match self.args.mode() {
            Mode::Scenarios => scenario.plan(seed, self.sizes()),
            // These plans do not follow from a scenario and a seed, so they repeat unchanged.
            Mode::PlanFile(_) | Mode::Random { .. } => plan.clone(),
        }
    }
}

impl<'a> LiveRunner<'a> {
    /// Asks the client for its limits, and fits the nodes and the scale to them.
    pub(super) fn new(args: &'a Args) -> Result<Self, Error> {
        let seed = args.seed.unwrap_or_else(random_seed);
        let adapter = args.client.command()?;
        let backend = args.nodes.backend()?;
        let backend_name = if args.simulated { "simulated nodes" } else { backend.name() };
        let description = format!("{} on {backend_name}", adapter.name);

        let limits = args.nodes.limits_of(&adapter)?;
        let mut nodes = args.nodes.clone();
        // A plan from a file has its own number of nodes.
        if limits.is_one_server && args.plan.is_none() {
            nodes.use_single_node();
        }
        let scale = args.times.scale(&nodes).within(limits);

        let deadline = args.budget.map(|budget| Instant::now() + budget);
        Ok(Self { args, adapter, description, nodes, scale, seed, deadline })
    }

    pub(super) fn sizes(&self) -> Sizes {
        Sizes { nodes: self.nodes.count(), clients: self.args.clients, pace: self.nodes.pace() }
    }

    /// Returns how many plans run at the same time on real servers.
    pub(super) fn parallelism(&self) -> usize {
        self.nodes.jobs(self.args.jobs)
    }

    /// Runs the plans, but starts none after `deadline`.
    fn run_until(
        &self,
        plans: Vec<Plan>,
        deadline: Option<Instant>,
        on_finish: OnFinish<'_>,
    ) -> Result<(), Error> {
        if self.args.simulated {
            self.simulate(&plans, deadline, on_finish);
            return Ok(());
        }

        let mut jobs = Vec::new();
        for plan in plans {
            let setup = Setup {
                backend: self.nodes.backend()?,
                adapter: self.adapter.clone(),
                prefix: format!("live-{:x}", self.seed),
            };
            jobs.push(Job { setup: Arc::new(setup), plan });
        }

        campaign_at(jobs, self.parallelism(), deadline, self.scale, |job, final_scale, run| {
            on_finish(self.finish_run(&job.plan, final_scale, run));
        });
        Ok(())
    }

    /// Runs the plans one by one in virtual time, which cannot stall, so the scale never grows.
    fn simulate(&self, plans: &[Plan], deadline: Option<Instant>, on_finish: OnFinish<'_>) {
        for plan in plans {
            if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
                return;
            }

            let run = simulate_at(&Native::default(), &NATIVE_ABILITIES, plan, self.scale);
            on_finish(self.finish_run(plan, self.scale, run));
        }
    }

    /// Converts the result of a run into the form that the reporter needs.
    fn finish_run(
        &self,
        plan: &Plan,
        final_scale: Scale,
        result: Result<Judged, RunError>,
    ) -> FinishedRun {
        let run = match result {
            Ok(run) => run,
            Err(error) => {
                let no_folder = None;
                let replay = self.replay_command(plan, final_scale, no_folder);
                return FinishedRun::setup_failed(plan, error.to_string(), replay);
            }
        };

        let folder = folder_name(&run);
        let replay = self.replay_command(plan, final_scale, Some(&folder));
        let case = run.case(replay.clone());
        let rigor = if self.args.strict { Rigor::Strict } else { Rigor::Declared };

        FinishedRun {
            plan: plan.clone(),
            result: describe::verdict(&run, &case, rigor),
            failures: run.failures(rigor).iter().map(|found| found.harm().headline()).collect(),
            stories: describe::stories(&run),
            findings: Entry::all_from_run(&run, rigor),
            counts: describe::activity(&run),
            lines: self.detail_lines(&run),
            // Only `rehearse` uses these two fields.
            overlap: None,
            caveats: None,
            artefacts: Some(Artefacts { folder, case }),
            replay,
            has_broken_setup: false,
        }
    }

    /// Returns the lines to print below the verdict of a run.
    fn detail_lines(&self, run: &Judged) -> Vec<String> {
        let mut lines = describe::violations(run);
        if self.prints_warnings_of_each_run() {
            lines.extend(describe::warnings(run));
        }
        lines.extend(run.unknown().map(str::to_owned));

        // The lines above may show longer times than the user asked for, so say why.
        if run.scale != self.scale && !lines.is_empty() {
            lines.push(describe::slower_repetition(run.scale));
        }
        lines
    }

    /// Returns whether the flags ask for details. If not, warnings are listed once, at the end.
    fn prints_warnings_of_each_run(&self) -> bool {
        let args = self.args;
        let is_explicit_choice = args.scenarios.has_names() || args.plan.is_some();
        is_explicit_choice || args.strict || args.reports.pictures
    }

    /// Returns the command that repeats a run, as closely as real servers allow.
    ///
    /// `folder` is where the run's plan gets saved. A run that could not start has none.
    fn replay_command(&self, plan: &Plan, final_scale: Scale, folder: Option<&str>) -> String {
        let saved = folder.map(|name| self.args.reports.output.folder(name).join("plan.json"));
        // `--plan` goes first: `replay` adds it to a saved command, which may have `--random`.
        let source = match (&self.args.plan, self.args.random, &saved) {
            (Some(path), _, _) | (None, Some(_), Some(path)) => Source::File(path),
            (None, Some(plans), None) => Source::Search { plans: plans as usize, seed: self.seed },
            (None, None, _) => Source::Scenario(plan),
        };

        let mut command = CommandLine::replay(source, final_scale);
        if self.args.simulated {
            command.arg("--simulated");
        }
        self.nodes.add_to(&mut command);
        command.option("--clients", self.args.clients);
        if self.args.strict {
            command.arg("--strict");
        }
        self.args.client.add_to(&mut command);
        command.build()
    }
}

/// Returns the name of the folder for a run's files.
pub(crate) fn folder_name(run: &Judged) -> String {
    let client = slug(run.hello.name.as_str());
    format!("live-{}-{client}-{:#x}", run.plan.scenario, run.plan.seed)
}
