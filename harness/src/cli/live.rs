//! The `live` command: tests a lock client on real servers that fail.
//!
//! A *scenario* is a kind of fault, such as a hung node. With a seed it yields a *plan*, which says
//! when each fault begins and ends. The harness drives the client through its *adapter*, a small
//! program that wraps the library. This file chooses the plans and runs them.

mod describe;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use redlatch_harness::client::Native;
use redlatch_harness::live::adapter::{Ability, AdapterCommand, Limits};
use redlatch_harness::live::campaign::{Job, campaign_at};
use redlatch_harness::live::plan::Plan;
use redlatch_harness::live::random::plans as plan_generator;
use redlatch_harness::live::run::{Run, RunError, Setup, introduce, simulate_at};
use redlatch_harness::live::scale::Scale;
use redlatch_harness::live::scenario::{SCENARIOS, Scenario, Sizes};
use redlatch_harness::live::{count, node};
use redlatch_harness::plan::{FaultKind, parse_seed};
use redlatch_harness::report::Case;

use super::artefacts::slug;
use super::client::Client;
use super::findings::Entry;
use super::nodes::Nodes;
use super::runs::{Artefacts, FinishedRun, LeftOut, Reporter, Reports, Runner};
use super::scenarios::{Scenarios, Times, ttl_flag, why_unsupported};
use super::{Error, Verdict, heading, quote, random, random_seed, read, stress};

/// How many seeds each scenario runs with, unless `--smoke` is given.
const ROUNDS: u64 = 3;
/// The abilities of the client for Rust.
const NATIVE_ABILITIES: [Ability; 5] =
    [Ability::Extend, Ability::Fence, Ability::LostEvent, Ability::Guard, Ability::Cleanup];

#[derive(Clone, Debug, clap::Args)]
#[command(args_override_self = true)]
#[command(args_conflicts_with_subcommands = true, disable_help_subcommand = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    workload: Option<Workload>,
    #[command(flatten)]
    scenarios: Scenarios,
    #[command(flatten)]
    times: Times,
    /// Runs each scenario once instead of three times
    #[arg(long)]
    smoke: bool,
    /// Runs this many random plans of several faults at once, and shrinks the first that fails
    #[arg(
        long,
        value_name = "N",
        value_parser = clap::value_parser!(u32).range(1..=100_000),
        conflicts_with_all = ["scenario", "faults", "smoke", "plan", "simulated"]
    )]
    random: Option<u32>,
    /// Starts no run after this time, such as 60s
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    budget: Option<Duration>,
    #[command(flatten)]
    pub(crate) nodes: Nodes,
    /// Number of client processes: 2 to 8, or at most 5 if simulated
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(2..=8))]
    pub(crate) clients: u8,
    /// Seed for workloads and faults, such as 17 or 0x11 [default: random]
    #[arg(long, value_parser = parse_seed)]
    seed: Option<u64>,
    /// Number of scenarios that run at the same time
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(1..=16))]
    pub(crate) jobs: u8,
    /// Runs this plan
    #[arg(long, value_name = "FILE", conflicts_with_all = ["scenario", "faults", "seed", "budget"])]
    plan: Option<PathBuf>,
    /// Runs the plans in the simulator, on the client for Rust: no servers, and a seed repeats a
    /// run exactly
    #[arg(long, conflicts_with_all = ["adapter", "command", "backend", "server", "urls"])]
    simulated: bool,
    /// Also fails for problems that the client does not claim to prevent
    #[arg(long)]
    strict: bool,
    /// Lists the scenarios and exits
    #[arg(long)]
    list: bool,
    #[command(flatten)]
    client: Client,
    #[command(flatten)]
    reports: Reports,
    // Not a flag: `fitted_to` fills in the limits of the client under test.
    #[arg(skip)]
    limits: Limits,
}

/// Workloads besides the scenarios.
#[derive(Clone, Debug, clap::Subcommand)]
enum Workload {
    /// Runs hundreds of Redlatch clients for minutes, with random faults
    Stress(stress::Args),
}

impl Args {
    /// Returns these arguments with the plan in this file.
    pub(crate) fn with_plan_file(self, plan: &Path) -> Self {
        Self { plan: Some(plan.to_owned()), scenarios: Scenarios::default(), seed: None, ..self }
    }

    /// Returns these arguments with the nodes and times that this client can use.
    fn fitted_to(&self, adapter: &AdapterCommand) -> Result<Self, Error> {
        let mut args = Self { limits: self.nodes.limits_of(adapter)?, ..self.clone() };
        if args.limits.is_one_server && args.plan.is_none() {
            args.nodes.use_single_node();
        }
        Ok(args)
    }

    /// Whether each run describes its warnings. Otherwise, only the closing lines do.
    fn is_detailed(&self) -> bool {
        let is_chosen = !self.scenarios.scenario.is_empty() || self.plan.is_some();
        is_chosen || self.strict || self.reports.pictures
    }

    /// Returns the factor on all times of a plan, from `--ttl` and the client's limits.
    fn scale(&self) -> Scale {
        self.times.scale(&self.nodes).within(self.limits)
    }

    fn sizes(&self) -> Sizes {
        Sizes { nodes: self.nodes.count(), clients: self.clients, pace: self.nodes.pace() }
    }
}

pub(crate) fn run(args: &Args) -> Result<Verdict, Error> {
    if let Some(Workload::Stress(args)) = &args.workload {
        return stress::run(args);
    }
    if args.list {
        print_scenarios();
        return Ok(Verdict::Valid);
    }

    let reporter = Reporter::new("live", &args.reports)?;
    let seed = args.seed.unwrap_or_else(random_seed);
    let adapter = args.client.command()?;
    let backend = args.nodes.backend()?;
    let backend = if args.simulated { "simulated nodes" } else { backend.name() };

    let args = &args.fitted_to(&adapter)?;
    let deadline = args.budget.map(|budget| Instant::now() + budget);
    let live = LiveRunner { args, adapter, seed, deadline };

    match args.random {
        Some(plan_count) => {
            let plan_count = plan_count as usize;
            let title = heading(&format!("seed {seed:#x}"));
            let name = &live.adapter.name;
            say!("{title}  {} of {name} on {backend}", count(plan_count, "random plan"));
            run_random_plans(&live, reporter, plan_count)
        }
        None => run_scenarios(&live, reporter, backend),
    }
}

/// Runs the chosen scenarios, or the plan of `--plan`.
fn run_scenarios(
    live: &LiveRunner<'_>,
    mut reporter: Reporter<'_>,
    backend: &str,
) -> Result<Verdict, Error> {
    let args = live.args;
    let (plans, left_out) = schedule(args, live.seed)?;

    let shape =
        plans.first().map_or_else(String::new, |plan| args.scale().plan(plan).shape.to_string());
    // A plan from a file has its own seed.
    let seed = match plans.first() {
        Some(plan) if args.plan.is_some() => plan.seed,
        _ => live.seed,
    };
    let title = heading(&format!("seed {seed:#x}"));
    let name = &live.adapter.name;
    say!("{title}  {} of {name} on {backend}: {shape}", count(plans.len(), "run"));

    reporter.register(plans.iter().map(|plan| plan.scenario.clone()).collect(), left_out)?;
    reporter.show_progress()?;
    reporter.run_plans(live, plans, &mut Reporter::add)?;

    let why_pending = "the time was over"; // Shown only if some runs never started.
    reporter.finish(why_pending)
}

/// Returns the plans to run, and the scenarios that are not possible here.
fn schedule(args: &Args, seed: u64) -> Result<(Vec<Plan>, Vec<LeftOut>), Error> {
    if let Some(path) = &args.plan {
        return Ok((vec![read(path, Plan::from_json)?], Vec::new()));
    }

    let sizes = args.sizes();
    if args.simulated {
        // Fails if the simulator does not support so many nodes or clients.
        redlatch_harness::plan::Sizes::new(Some(sizes.nodes), Some(sizes.clients))?;
    }
    let abilities =
        if args.simulated { node::Ability::ALL.into() } else { args.nodes.abilities()? };

    let mut possible = Vec::new();
    let mut left_out = Vec::new();
    for scenario in args.scenarios.chosen() {
        let mut reason = why_unsupported(scenario, &args.nodes, &abilities);
        if reason.is_none() && args.simulated {
            reason = why_not_simulated(scenario, seed, sizes);
        }

        match reason {
            Some(reason) => left_out.push(LeftOut { scenario: scenario.name, reason }),
            None => possible.push(scenario),
        }
    }

    let is_single_round = args.smoke || !args.scenarios.scenario.is_empty();
    let rounds = args.reports.rounds(if is_single_round { 1 } else { ROUNDS });
    let mut plans = Vec::new();
    for round in 0..rounds {
        for scenario in &possible {
            plans.push(scenario.plan(seed.wrapping_add(round), sizes));
        }
    }
    Ok((plans, left_out))
}

/// Returns why the simulator cannot run a scenario, or `None` if it can.
fn why_not_simulated(scenario: &Scenario, seed: u64, sizes: Sizes) -> Option<String> {
    if scenario.plan(seed, sizes).has(FaultKind::ForgetScripts) {
        Some("simulated nodes have no scripts".to_owned())
    } else if !scenario.is_all_in_plan() {
        Some("simulated clients need no start".to_owned())
    } else {
        None
    }
}

/// Runs random plans that are within what the client claims and the nodes can do.
fn run_random_plans(
    live: &LiveRunner<'_>,
    reporter: Reporter<'_>,
    count: usize,
) -> Result<Verdict, Error> {
    let LiveRunner { args, seed, deadline, .. } = *live;
    let generator = plan_generator(args.sizes());
    let abilities = args.nodes.abilities()?;
    if !abilities.contains(&node::Ability::ClockRate) {
        let reason = args.nodes.explain_missing(node::Ability::ClockRate);
        say!("{:<21} wrong clocks: {reason}", "left out");
    }

    let generator = if args.strict {
        generator.strict()
    } else {
        // Start the client once, to learn which faults it claims to survive.
        let (hello, _) = introduce(&*args.nodes.backend()?, args.nodes.count(), &live.adapter)?;
        generator.within(&hello.abilities)
    };

    let parallelism = args.nodes.jobs(args.jobs);
    let search =
        random::Search { generator: generator.on(&abilities), seed, count, parallelism, deadline };
    search.run(live, reporter)
}

/// Carries plans out with the client under test.
struct LiveRunner<'a> {
    args: &'a Args,
    adapter: AdapterCommand,
    seed: u64,
    /// When `--budget` runs out. `None` means no time limit.
    deadline: Option<Instant>,
}

impl Runner for LiveRunner<'_> {
    fn run_plans(
        &self,
        plans: Vec<Plan>,
        on_finish: &mut dyn FnMut(FinishedRun),
    ) -> Result<(), Error> {
        self.run_until(plans, self.deadline, on_finish)
    }

    fn rerun(&self, plans: Vec<Plan>, on_finish: &mut dyn FnMut(FinishedRun)) -> Result<(), Error> {
        self.run_until(plans, None, on_finish)
    }

    fn with_seed(&self, plan: &Plan, seed: u64) -> Plan {
        match Scenario::named(&plan.scenario) {
            Some(scenario) if self.args.plan.is_none() => scenario.plan(seed, self.args.sizes()),
            // A random plan, or one from a file, cannot be drawn again.
            _ => plan.clone(),
        }
    }
}

impl LiveRunner<'_> {
    /// Runs the plans, but starts none after `deadline`.
    fn run_until(
        &self,
        plans: Vec<Plan>,
        deadline: Option<Instant>,
        on_finish: &mut dyn FnMut(FinishedRun),
    ) -> Result<(), Error> {
        let Args { nodes, jobs, simulated, .. } = self.args;
        let scale = self.args.scale();

        if *simulated {
            for plan in &plans {
                if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
                    break;
                }

                let run = simulate_at(&Native::default(), &NATIVE_ABILITIES, plan, scale);
                on_finish(self.finish_run(plan, scale, run));
            }
            return Ok(());
        }

        let mut queue = Vec::new();
        for plan in plans {
            let prefix = format!("live-{:x}", self.seed);
            let setup = Setup { backend: nodes.backend()?, adapter: self.adapter.clone(), prefix };
            queue.push(Job { setup: Arc::new(setup), plan });
        }

        campaign_at(queue, nodes.jobs(*jobs), deadline, scale, |job, scale, run| {
            on_finish(self.finish_run(&job.plan, scale, run));
        });
        Ok(())
    }

    /// Converts the result of a run into the form that the reporter needs.
    fn finish_run(&self, plan: &Plan, scale: Scale, run: Result<Run, RunError>) -> FinishedRun {
        let run = match run {
            Ok(run) => run,
            Err(error) => {
                let replay = self.replay_command(plan, scale, None);
                return FinishedRun::setup_failed(plan, error.to_string(), replay);
            }
        };

        let folder = folder_name(&run);
        let replay = self.replay_command(plan, scale, Some(&folder));
        let case = Case { replay: replay.clone(), ..run.case.clone() };
        let failures = describe::failure_names(&run, self.args.strict);

        FinishedRun {
            plan: plan.clone(),
            result: describe::verdict(&run, &case, &failures),
            failures,
            findings: Entry::all_from_run(&run, self.args.strict),
            counts: describe::activity(run.judgement.counts),
            lines: self.detail_lines(&run, scale),
            overlap: None,
            caveats: None,
            artefacts: Some(Artefacts { folder, case }),
            replay,
            has_broken_setup: false,
        }
    }

    /// Returns the lines to print below the verdict of a run that used `scale`.
    fn detail_lines(&self, run: &Run, scale: Scale) -> Vec<String> {
        let mut lines = describe::violations(run);
        if self.args.is_detailed() {
            lines.extend(describe::warnings(run));
        }
        lines.extend(run.unknown.clone());

        // After a stall of the machine, the plan was repeated with longer times. Say so here,
        // because the findings show those times.
        if scale != self.args.scale() && !lines.is_empty() {
            let flags = ttl_flag(scale);
            lines.push(format!("the machine stood still too long, so this ran again with{flags}"));
        }
        lines
    }

    /// Returns the command that repeats a run, as closely as real servers allow.
    ///
    /// `folder` contains the run's plan, and is `None` if the run could not be carried out.
    fn replay_command(&self, plan: &Plan, scale: Scale, folder: Option<&str>) -> String {
        let args = self.args;
        let selection = self.plan_flags(plan, folder);
        let clients = args.clients;

        // Each of these is empty, or begins with a space.
        let nodes = args.nodes.to_flags();
        let client = args.client.to_flags();
        let ttl = ttl_flag(scale);
        let strict = if args.strict { " --strict" } else { "" };
        let simulated = if args.simulated { " --simulated" } else { "" };
        format!(
            "redlatch-harness live{simulated} {selection}{ttl}{nodes} --clients {clients}{strict}{client}"
        )
    }

    /// Returns the flags that select this plan again.
    fn plan_flags(&self, plan: &Plan, folder: Option<&str>) -> String {
        if let Some(path) = &self.args.plan {
            return format!("--plan {}", quote(path));
        }
        let Some(plan_count) = self.args.random else {
            return format!("--scenario {} --seed {:#x}", plan.scenario, plan.seed);
        };

        // A random plan has no name. Unless it was saved, the whole search has to be repeated.
        let Some(folder) = folder else {
            return format!("--random {plan_count} --seed {:#x}", self.seed);
        };
        let saved_plan = self.args.reports.output.folder(folder).join("plan.json");
        format!("--plan {}", quote(saved_plan))
    }
}

/// Returns the name of the folder for a run's files.
pub(crate) fn folder_name(run: &Run) -> String {
    let client = slug(run.hello.name.as_str());
    format!("live-{}-{client}-{:#x}", run.plan.scenario, run.plan.seed)
}

fn print_scenarios() {
    for scenario in SCENARIOS {
        say!("{:<21} {:<8} {}", scenario.name, scenario.group.name(), scenario.fault);
        say!("{:30} must hold: {}", "", scenario.holds);
        say!("{:30} otherwise: {}", "", scenario.notice);
    }
}
