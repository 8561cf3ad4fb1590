//! The `live` command: tests a lock client on real servers that fail.
//!
//! A *scenario* is a kind of fault, such as a hung node. With a seed it yields a *plan*, which says
//! when each fault begins and ends. The harness drives the client through its *adapter*, a small
//! program that wraps the library.
//!
//! This file has the flags, and a function for each `Mode`. Each of those gets its plans, and
//! passes them to the `LiveRunner`, which runs them, and the `Reporter`, which prints the results.

mod describe;
mod runner;
mod schedule;

use std::path::{Path, PathBuf};
use std::time::Duration;

use redlatch_harness::live::count;
use redlatch_harness::live::node::Ability;
use redlatch_harness::live::plan::Plan;
use redlatch_harness::live::random::{Plans as PlanGenerator, plans as plan_generator};
use redlatch_harness::live::run::introduce;
use redlatch_harness::live::scenario::SCENARIOS;
use redlatch_harness::plan::parse_seed;

use self::runner::LiveRunner;
pub(crate) use self::runner::folder_name;
use super::client::Client;
use super::nodes::Nodes;
use super::random::Search;
use super::runs::{Reporter, Reports, Schedule};
use super::scenarios::{Scenarios, Times};
use super::{Error, Verdict, heading, read, stress};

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
}

/// Workloads besides the scenarios.
#[derive(Clone, Debug, clap::Subcommand)]
enum Workload {
    /// Runs hundreds of Redlatch clients for minutes, with random faults
    Stress(stress::Args),
}

/// Where the plans come from.
enum Mode<'a> {
    /// Each chosen scenario yields one plan for each seed. This is the default.
    Scenarios,
    /// `--plan` names a file with one plan.
    PlanFile(&'a Path),
    /// `--random` draws plans that combine several faults.
    Random { plan_count: usize },
}

impl Args {
    /// Sets `--plan`, and clears the scenarios and the seed, which the file replaces.
    pub(crate) fn with_plan_file(self, plan: &Path) -> Self {
        Self { plan: Some(plan.to_owned()), scenarios: Scenarios::default(), seed: None, ..self }
    }

    fn mode(&self) -> Mode<'_> {
        if let Some(plan_count) = self.random {
            Mode::Random { plan_count: plan_count as usize }
        } else if let Some(path) = &self.plan {
            Mode::PlanFile(path)
        } else {
            Mode::Scenarios
        }
    }
}

pub(crate) fn run(args: &Args) -> Result<Verdict, Error> {
    if let Some(Workload::Stress(stress_args)) = &args.workload {
        return stress::run(stress_args);
    }
    if args.list {
        print_scenarios();
        return Ok(Verdict::Valid);
    }

    let reporter = Reporter::new("live", &args.reports)?;
    let runner = LiveRunner::new(args)?;
    match args.mode() {
        Mode::Scenarios => run_scenarios(&runner, reporter),
        Mode::PlanFile(path) => run_plan_file(&runner, reporter, path),
        Mode::Random { plan_count } => run_random_plans(&runner, reporter, plan_count),
    }
}

fn run_scenarios(runner: &LiveRunner<'_>, reporter: Reporter<'_>) -> Result<Verdict, Error> {
    let schedule = schedule::from_scenarios(runner)?;
    print_heading(runner, runner.seed, &schedule.plans);
    run_schedule(runner, reporter, schedule)
}

fn run_plan_file(
    runner: &LiveRunner<'_>,
    reporter: Reporter<'_>,
    path: &Path,
) -> Result<Verdict, Error> {
    let plan = read(path, Plan::from_json)?;
    let seed = plan.seed;
    let schedule = Schedule { plans: vec![plan], left_out: Vec::new() };

    print_heading(runner, seed, &schedule.plans);
    run_schedule(runner, reporter, schedule)
}

fn run_schedule(
    runner: &LiveRunner<'_>,
    mut reporter: Reporter<'_>,
    schedule: Schedule,
) -> Result<Verdict, Error> {
    reporter.register(&schedule.plans, schedule.left_out)?;
    reporter.show_progress()?;
    reporter.run_and_report(runner, schedule.plans)?;
    reporter.finish()
}

fn run_random_plans(
    runner: &LiveRunner<'_>,
    reporter: Reporter<'_>,
    plan_count: usize,
) -> Result<Verdict, Error> {
    let title = heading(&format!("seed {:#x}", runner.seed));
    say!("{title}  {} of {}", count(plan_count, "random plan"), runner.description);

    let search = Search {
        generator: build_generator(runner)?,
        seed: runner.seed,
        plan_count,
        parallelism: runner.parallelism(),
        deadline: runner.deadline,
    };
    search.run(runner, reporter)
}

/// Returns a generator of random plans that has only the faults which these nodes support.
///
/// Without `--strict`, it also keeps to the faults that the client claims to survive.
fn build_generator(runner: &LiveRunner<'_>) -> Result<PlanGenerator, Error> {
    let LiveRunner { args, nodes, adapter, .. } = runner;
    let mut generator = plan_generator(runner.sizes());

    let node_abilities = nodes.abilities()?;
    if !node_abilities.contains(&Ability::ClockRate) {
        say!("{:<21} wrong clocks: {}", "left out", nodes.explain_missing(Ability::ClockRate));
    }

    if args.strict {
        generator = generator.strict();
    } else {
        // Start the client once, because its greeting lists its claims.
        let (greeting, _limits) = introduce(&*nodes.backend()?, nodes.count(), adapter)?;
        generator = generator.within(&greeting.abilities);
    }
    Ok(generator.on(&node_abilities))
}

/// Prints the first line of output. It ends with the first plan's sizes and its scaled ttl.
fn print_heading(runner: &LiveRunner<'_>, seed: u64, plans: &[Plan]) {
    let shape = match plans.first() {
        Some(plan) => runner.scale.plan(plan).shape.to_string(),
        None => String::new(),
    };
    let title = heading(&format!("seed {seed:#x}"));
    say!("{title}  {} of {}: {shape}", count(plans.len(), "run"), runner.description);
}

fn print_scenarios() {
    for scenario in SCENARIOS {
        say!("{:<21} {:<8} {}", scenario.name, scenario.group.name(), scenario.fault);
        say!("{:30} must hold: {}", "", scenario.holds);
        say!("{:30} otherwise: {}", "", scenario.notice);
    }
}
