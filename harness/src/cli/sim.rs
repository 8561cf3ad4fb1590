//! The `sim` command: runs Redlatch in the deterministic simulator, with many seeds.
//!
//! A *profile* says which faults can occur, and a *campaign* runs a range of seeds of one profile.
//! A campaign is inconclusive if some situation that it should cover never occurred. If a seed
//! fails, its plan is shrunk to the simplest one that still fails.

use std::path::Path;
use std::time::Duration;

use redlatch_simulator::internal::{
    Campaign, CaseResult, Report, Sessions as StateMachine, Shared, Sizes,
    Verdict as CampaignVerdict, parse_seed,
};
use rustix::time::{ClockId, clock_gettime};

use super::artefacts::{self, OutputPaths};
use super::{CommandLine, Error, Verdict, heading, progress, quote};
use crate::check::Invariants;
use crate::client::Native;
use crate::plan::Profile;
use crate::report::Case;
use crate::sim::{Failure, System, check};

const MILLION: f64 = 1e6;

const NANOS_PER_SECOND: f64 = 1e9;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// How many seeds of each profile
    #[arg(long, default_value_t = 100_000)]
    seeds: u64,
    /// Doubles the seeds of a profile, up to this many, while the run is inconclusive
    #[arg(long, value_name = "SEEDS", conflicts_with = "seconds")]
    max_seeds: Option<u64>,
    /// The first seed, such as 17 or 0x11
    #[arg(long, default_value = "0", value_parser = parse_seed)]
    first: u64,
    /// Stops after this many seconds of each profile; how many seeds that is depends on the machine
    #[arg(long)]
    seconds: Option<u64>,
    /// The profile of faults: synchronous, lossy or asynchronous; may be given several times
    /// [default: each]
    #[arg(long)]
    profile: Vec<Profile>,
    #[command(flatten)]
    subject: Subject,
    #[command(flatten)]
    sizes: SizesArg,
    /// How many threads [default: one per core]
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    jobs: usize,
    #[command(flatten)]
    output: OutputPaths,
}

pub(crate) fn run(args: &Args) -> Result<Verdict, Error> {
    let profiles = if args.profile.is_empty() { &Profile::ALL[..] } else { &args.profile[..] };
    let last = args.first.saturating_add(args.seeds.saturating_sub(1));
    let what = format!("seeds {:#x} to {last:#x}, {}", args.first, args.sizes.describe());
    say!("{}", heading(&what));
    print_header();

    let mut outcomes = Vec::new();
    for &profile in profiles {
        let (report, cpu) = run_until_conclusive(args, profile)?;
        say!("{}", format_row(&report));
        if args.subject.native {
            say!("  {}", format_rates(&report, cpu));
        }

        let result = judge(args, &report)?;
        outcomes.push(artefacts::outcome("sim", profile.name(), report.elapsed, result));
    }

    args.output.conclude("sim", outcomes)
}

/// The flags that select the code to simulate. Without them, the state machine runs alone, with
/// exclusive locks.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct Subject {
    /// Runs the client for Rust with its tasks and connections, instead of the state machine alone
    #[arg(long)]
    pub(crate) native: bool,
    /// Lets two of three clients take shared locks
    #[arg(long, conflicts_with = "native")]
    pub(crate) shared: bool,
}

/// The code that runs in the simulator.
#[derive(Clone, Copy)]
pub(crate) enum SystemKind {
    /// The state machine alone, with exclusive locks.
    Exclusive,
    /// The state machine alone, with readers and writers.
    Shared,
    /// The whole client for Rust.
    Native,
}

impl Subject {
    pub(crate) const fn kind(self) -> SystemKind {
        if self.native {
            SystemKind::Native
        } else if self.shared {
            SystemKind::Shared
        } else {
            SystemKind::Exclusive
        }
    }

    /// Returns the command that repeats the plan in `folder`.
    pub(crate) fn folder_replay_command(self, folder: &Path) -> String {
        let mut command = CommandLine::new("replay");
        self.add_to(&mut command);
        command.arg(quote(folder));
        command.build()
    }

    /// Returns the command that draws the plan of `seed` again, and runs it.
    pub(crate) fn seed_replay_command(
        self,
        seed: u64,
        profile: Profile,
        sizes: SizesArg,
    ) -> String {
        let mut command = CommandLine::new("replay");
        command.seed(seed);
        command.option("--profile", profile);
        sizes.add_to(&mut command);
        self.add_to(&mut command);
        command.build()
    }

    fn add_to(self, command: &mut CommandLine) {
        match self.kind() {
            SystemKind::Exclusive => {}
            SystemKind::Shared => command.arg("--shared"),
            SystemKind::Native => command.arg("--native"),
        }
    }
}

/// The flags that fix the numbers of nodes and clients, which are otherwise random.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct SizesArg {
    /// How many nodes, 1 to 7 [default: drawn]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=7))]
    nodes: Option<u8>,
    /// How many clients, 1 to 5 [default: drawn]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=5))]
    clients: Option<u8>,
}

impl SizesArg {
    pub(crate) fn sizes(self) -> Result<Sizes, Error> {
        Ok(Sizes::new(self.nodes, self.clients)?)
    }

    fn add_to(self, command: &mut CommandLine) {
        if let Some(nodes) = self.nodes {
            command.option("--nodes", nodes);
        }
        if let Some(clients) = self.clients {
            command.option("--clients", clients);
        }
    }

    fn describe(self) -> String {
        let nodes = self.nodes.map_or("1 to 7".to_owned(), |count| count.to_string());
        let clients = self.clients.map_or("1 to 5".to_owned(), |count| count.to_string());
        format!("{nodes} nodes, {clients} clients")
    }
}

/// Returns the result of a campaign, and prints the reason unless it has passed.
fn judge(args: &Args, report: &Report) -> Result<CaseResult, Error> {
    match report.verdict() {
        CampaignVerdict::Valid => Ok(CaseResult::Valid),
        CampaignVerdict::Unknown(missing) => {
            let names: Vec<&str> = missing.iter().map(|situation| situation.name()).collect();
            let why = format!("never happened, so this proves little: {}", names.join(", "));
            say!("  {why}");
            Ok(CaseResult::Unknown { why })
        }
        CampaignVerdict::Violated => match args.subject.kind() {
            SystemKind::Exclusive => report_failure(args, report, &StateMachine::default()),
            SystemKind::Shared => {
                report_failure(args, report, &Shared::new(StateMachine::default()))
            }
            SystemKind::Native => report_failure(args, report, &Native::default()),
        },
    }
}

/// Doubles the seeds, up to `--max-seeds`, until a campaign is conclusive.
///
/// Returns the report and the CPU time of the last campaign.
fn run_until_conclusive(args: &Args, profile: Profile) -> Result<(Report, Duration), Error> {
    let max_seeds = args.max_seeds.unwrap_or(args.seeds);
    let mut seeds = args.seeds;
    loop {
        let began = cpu_time();
        let report = run_campaign(args, profile, seeds)?;
        let is_unknown = matches!(report.verdict(), CampaignVerdict::Unknown(_));
        if !is_unknown || seeds >= max_seeds {
            return Ok((report, cpu_time() - began));
        }

        // Clamp to at least 1, because doubling would never grow `--seeds 0`.
        seeds = seeds.saturating_mul(2).clamp(1, max_seeds);
    }
}

/// Runs `seeds` seeds of one profile, with a progress bar.
fn run_campaign(args: &Args, profile: Profile, seeds: u64) -> Result<Report, Error> {
    let campaign = Campaign {
        first: args.first,
        jobs: args.jobs,
        sizes: args.sizes.sizes()?,
        max_time: args.seconds.map(Duration::from_secs),
        ..Campaign::new(profile, seeds)
    };

    let bar = progress(seeds, "seeds")?;
    let on_progress = |finished_seeds| bar.inc(finished_seeds);
    // `run_shipped` and `run_native` are equivalent to `run`, but are not generic. So they are
    // compiled in the simulator's crate, which is optimized even in debug builds.
    let report = match args.subject.kind() {
        SystemKind::Exclusive => campaign.run_shipped(&on_progress),
        SystemKind::Shared => campaign.run(&Shared::new(StateMachine::default()), on_progress),
        SystemKind::Native => campaign.run_native(&on_progress),
    };
    bar.finish_and_clear();
    Ok(report)
}

fn print_header() {
    say!(
        "{:13}{:>9}{:>13}{:>14}{:>11}{:>12}  hash",
        "profile",
        "seeds",
        "events",
        "M events/s",
        "grants",
        "x real time"
    );
}

fn format_row(report: &Report) -> String {
    let seconds = report.elapsed.as_secs_f64();
    format!(
        "{:13}{:>9}{:>13}{:>14.2}{:>11}{:>12.0}  {:016x}",
        report.profile.name(),
        report.runs,
        report.events,
        report.events as f64 / seconds / MILLION,
        report.grants,
        report.simulated as f64 / NANOS_PER_SECOND / seconds,
        report.hash
    )
}

/// Describes the grants and faults per second of CPU time.
///
/// These rates measure the simulator's speed better than the ratio of simulated time to real time.
/// The simulator skips the time in which clients are idle, which inflates that ratio.
fn format_rates(report: &Report, cpu: Duration) -> String {
    let faults = report.struck.values().sum();
    let per_second = |count: u64| count as f64 / cpu.as_secs_f64();
    format!(
        "per second of processor time: {:.0} locks granted, {:.0} faults while a lock was held or asked for",
        per_second(report.grants),
        per_second(faults)
    )
}

/// Returns the CPU time of this process.
fn cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    Duration::new(time.tv_sec.unsigned_abs(), time.tv_nsec.unsigned_abs() as u32)
}

/// Shrinks the plan of the first seed that failed, prints it, and writes its timeline.
fn report_failure<S: System>(
    args: &Args,
    report: &Report,
    system: &S,
) -> Result<CaseResult, Error> {
    let profile = report.profile;
    let (seed, violation) = report.failures.first().ok_or("no seed failed")?;
    let plan = args.sizes.sizes()?.draw(*seed, profile);
    let seed_replay = args.subject.seed_replay_command(*seed, profile, args.sizes);

    // Run the seed again to get a counterexample, which the campaign does not keep.
    let Err(Failure::Violated(counterexample)) = check(&plan, system) else {
        return Err(format!("seed {seed:#x} fails only sometimes: the simulator is broken").into());
    };
    say!("  seed {seed:#x}: {violation}");

    let shrunk = counterexample.shrunk(system, Invariants::ALL);
    say!("  as simple as possible: {}", shrunk.violation);
    say_text!("{}", artefacts::indented(&shrunk.plan.to_string()));

    let prefix = if args.subject.native { "client" } else { "sim" };
    let name = format!("{prefix}-{profile}-{seed:#x}");
    let folder = args.output.folder(&name);
    // No seed yields the shrunk plan, so it can be replayed only from its folder.
    let shrunk_replay = args.subject.folder_replay_command(&folder);
    args.output.write(&name, &Case::of(&shrunk, "sim", &shrunk_replay))?;

    Ok(CaseResult::Violated {
        invariant: violation.invariant.to_string(),
        story: shrunk.violation.to_string(),
        replay: seed_replay,
    })
}
