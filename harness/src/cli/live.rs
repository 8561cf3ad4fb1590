//! `live`: a lock client on real servers, in every scenario.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use redlatch_harness::client::Native;
use redlatch_harness::live::adapter::Ability;
use redlatch_harness::live::campaign::{Job, campaign};
use redlatch_harness::live::judge::{Finding, Problem};
use redlatch_harness::live::plan::Plan;
use redlatch_harness::live::run::{Run, RunError, Setup, simulate};
use redlatch_harness::live::scenario::{Group, SCENARIOS, Scenario, Sizes};
use redlatch_harness::live::{count, node};
use redlatch_harness::plan::{FaultKind, parse_seed};
use redlatch_harness::report::{Case, CaseResult, Outcome};

use super::artefacts::{Place, conclusion, folder as as_folder, outcome};
use super::client::Client;
use super::nodes::Nodes;
use super::{Error, Verdict, heading, quote, read, stress};

/// How many seeds each scenario runs with, unless `--smoke` is given.
const ROUNDS: u64 = 3;
/// The abilities of the client for Rust.
const NATIVE: [Ability; 5] =
    [Ability::Extend, Ability::Fence, Ability::LostEvent, Ability::Guard, Ability::Cleanup];

#[derive(Clone, Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true, disable_help_subcommand = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    workload: Option<Workload>,
    /// Runs only these scenarios; `--list` shows them
    #[arg(long, value_name = "NAME", num_args = 1.., value_delimiter = ',', value_parser = scenario)]
    scenario: Vec<&'static Scenario>,
    /// Runs only scenarios with these kinds of fault: none, node, network, data, clock, client
    #[arg(long, value_name = "KIND", num_args = 1.., value_delimiter = ',', value_parser = group)]
    faults: Vec<Group>,
    /// Runs each scenario once instead of three times
    #[arg(long)]
    smoke: bool,
    /// Starts no run after this time, such as 60s
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    budget: Option<Duration>,
    #[command(flatten)]
    pub(crate) nodes: Nodes,
    /// Number of client processes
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
    /// Also writes the timelines of runs that passed
    #[arg(long)]
    pictures: bool,
    /// Lists the scenarios and exits
    #[arg(long)]
    list: bool,
    #[command(flatten)]
    client: Client,
    #[command(flatten)]
    place: Place,
}

/// Workloads besides the scenarios.
#[derive(Clone, Debug, clap::Subcommand)]
enum Workload {
    /// Runs hundreds of Redlatch clients for minutes, with random faults
    Stress(stress::Args),
}

impl Args {
    /// The same, with the plan in this file.
    pub(crate) fn of_plan(self, plan: &Path) -> Self {
        Self { plan: Some(plan.to_owned()), scenario: Vec::new(), seed: None, ..self }
    }
}

fn group(name: &str) -> Result<Group, String> {
    let group = Group::ALL.into_iter().find(|group| group.name() == name);
    group.ok_or_else(|| {
        format!("unknown kind; choose from {}", Group::ALL.map(Group::name).join(", "))
    })
}

fn scenario(name: &str) -> Result<&'static Scenario, String> {
    Scenario::named(name)
        .ok_or_else(|| format!("unknown scenario; choose from {}", names(SCENARIOS)))
}

fn names(scenarios: &[Scenario]) -> String {
    scenarios.iter().map(|scenario| scenario.name).collect::<Vec<_>>().join(", ")
}

/// The scenarios that are not possible here, with the reason.
type LeftOut = Vec<(String, String)>;

/// Which runs are to be made, and which scenarios are not possible here.
fn todo(args: &Args, seed: u64) -> Result<(Vec<Plan>, LeftOut), Error> {
    if let Some(path) = &args.plan {
        return Ok((vec![read(path, Plan::from_json)?], Vec::new()));
    }
    let is_wanted = |scenario: &&'static Scenario| {
        let by_name = args.scenario.iter().any(|wanted| wanted.name == scenario.name);
        let by_kind = args.faults.contains(&scenario.group);
        (args.scenario.is_empty() || by_name) && (args.faults.is_empty() || by_kind)
    };
    let sizes = Sizes { nodes: args.nodes.count(), clients: args.clients, pace: args.nodes.pace() };
    if args.simulated {
        redlatch_harness::plan::Sizes::new(Some(sizes.nodes), Some(sizes.clients))?;
    }
    let abilities =
        if args.simulated { node::Ability::ALL.into() } else { args.nodes.abilities()? };
    let (mut possible, mut left_out) = (Vec::new(), Vec::new());
    for scenario in SCENARIOS.iter().filter(is_wanted) {
        let mut leave_out = |why| left_out.push((scenario.name.to_owned(), why));
        if let Some(ability) = scenario.needs.iter().find(|ability| !abilities.contains(ability)) {
            leave_out(format!("these nodes cannot {ability}"));
        } else if !scenario.fits(sizes.nodes) {
            leave_out("needs more nodes".to_owned());
        } else if args.simulated && scenario.plan(seed, sizes).has(FaultKind::ForgetScripts) {
            leave_out("simulated nodes have no scripts".to_owned());
        } else if args.simulated && !scenario.is_all_in_plan() {
            leave_out("simulated clients need no start".to_owned());
        } else {
            possible.push(scenario);
        }
    }
    let rounds = if args.smoke || !args.scenario.is_empty() { 1 } else { ROUNDS };
    let round = |round| possible.iter().map(move |it| it.plan(seed.wrapping_add(round), sizes));
    Ok(((0..rounds).flat_map(round).collect(), left_out))
}

pub(crate) fn run(args: &Args) -> Result<Verdict, Error> {
    if let Some(Workload::Stress(args)) = &args.workload {
        return stress::run(args);
    }
    if args.list {
        list();
        return Ok(Verdict::Valid);
    }
    args.place.check()?;
    // Short enough to be typed again.
    let seed = args.seed.unwrap_or_else(|| fastrand::u64(..1 << 32));
    let setup = Arc::new(Setup {
        backend: args.nodes.backend()?,
        adapter: args.client.command()?,
        prefix: format!("live-{seed:x}"),
    });
    let (plans, left_out) = todo(args, seed)?;
    let shape = plans.first().map_or_else(String::new, |plan| plan.shape.to_string());
    let seed = plans.first().filter(|_| args.plan.is_some()).map_or(seed, |plan| plan.seed);
    say!(
        "{}  {} of {} on {}: {shape}",
        heading(&format!("seed {seed:#x}")),
        count(plans.len(), "run"),
        setup.adapter.name,
        if args.simulated { "simulated nodes" } else { setup.backend.name() }
    );
    for (scenario, why) in &left_out {
        say!("{:<21} {scenario}: {why}", "left out");
    }
    let until = args.budget.map(|budget| Instant::now() + budget);
    let pending = plans.iter().map(|plan| plan.scenario.clone()).collect();
    let (mut runs, total) = (Runs { pending, left_out, ..Runs::default() }, plans.len());
    runs.write_interim_report(&args.place)?;
    if args.simulated {
        for plan in plans.iter().take_while(|_| until.is_none_or(|until| Instant::now() < until)) {
            runs.add(args, plan, simulate(&Native::default(), &NATIVE, plan));
        }
    } else {
        let jobs = plans.into_iter().map(|plan| Job { setup: Arc::clone(&setup), plan }).collect();
        campaign(jobs, args.nodes.jobs(args.jobs), until, |job, run| {
            runs.add(args, &job.plan, run)
        });
    }
    if let not_begun @ 1.. = total - runs.outcomes.len() {
        say!("{:<21} {not_begun} of {total} runs: the time was over", "left out");
    }
    runs.summary(&args.place)
}

/// Reports runs as they end.
#[derive(Default)]
struct Runs {
    outcomes: Vec<Outcome>,
    /// The scenarios of the runs that have not ended.
    pending: Vec<String>,
    left_out: LeftOut,
    /// The scenarios in which a key was left behind without failing them.
    keys_left: Vec<String>,
    /// The command that repeats the first run which failed or proved nothing.
    replay: Option<String>,
    trouble: Option<Error>,
}

impl Runs {
    fn add(&mut self, args: &Args, plan: &Plan, run: Result<Run, RunError>) {
        let outcome = match run {
            Ok(run) => self.report(args, &run),
            Err(error) => {
                let why = error.to_string();
                say!("{:<8}{:<21} {}", "unknown", plan.scenario, why.replace('\n', "\n        "));
                outcome("live", &plan.scenario, Duration::ZERO, CaseResult::Unknown { why })
            }
        };
        if Verdict::of(&outcome.told) != Verdict::Valid {
            self.replay.get_or_insert_with(|| replay(args, plan));
        }
        self.outcomes.push(outcome);
        if let Some(place) = self.pending.iter().position(|it| *it == plan.scenario) {
            self.pending.remove(place);
        }
        if let Err(error) = self.write_interim_report(&args.place) {
            self.trouble = Some(error);
        }
    }

    /// The report is always up to date, because a job may be cancelled at any time.
    fn write_interim_report(&self, place: &Place) -> Result<(), Error> {
        let why = "the harness was stopped before this run had ended".to_owned();
        self.write_report(place, &CaseResult::Unknown { why })
    }

    fn write_report(&self, place: &Place, of_pending: &CaseResult) -> Result<(), Error> {
        let case = |name: &str, told| outcome("live", name, Duration::ZERO, told);
        let left_out = self.left_out.iter();
        let left_out =
            left_out.map(|(name, why)| case(name, CaseResult::Skipped { why: why.clone() }));
        let pending = self.pending.iter().map(|name| case(name, of_pending.clone()));
        place.write_report(
            "live",
            self.outcomes.iter().cloned().chain(left_out).chain(pending).collect(),
        )
    }

    fn report(&mut self, args: &Args, run: &Run) -> Outcome {
        let case = Case { replay: replay(args, &run.plan), ..run.case.clone() };
        let is_failed = !run.violations.is_empty() || args.strict && !run.warnings.is_empty();
        let told = match &run.unknown {
            _ if is_failed => Outcome::of(&case, None).told,
            Some(why) => CaseResult::Unknown { why: why.clone() },
            None if run.warnings.is_empty() => CaseResult::Valid,
            None => CaseResult::Skipped { why: lines(run).join("; ") },
        };
        let is_key_left = run.warnings.iter().any(|finding| finding.problem == Problem::KeyLeft);
        if is_key_left && !args.strict && !self.keys_left.contains(&run.plan.scenario) {
            self.keys_left.push(run.plan.scenario.clone());
        }
        let counts = run.judgement.counts;
        say!(
            "{:<8}{:<21} seed {:#x}  {:.1} s  {}, {}, {}, {}, {}",
            word(&told),
            run.plan.scenario,
            run.plan.seed,
            case.elapsed.as_secs_f64(),
            count(counts.grants, "grant"),
            count(counts.rejections, "rejection"),
            count(counts.extensions, "extension"),
            count(counts.losses_in_time, "loss report"),
            count(counts.rejected_writes, "rejected late write")
        );
        for line in lines(run).iter().chain(&run.unknown) {
            say!("        {}", line.replace('\n', "\n        "));
        }
        let is_drawn = args.pictures || told != CaseResult::Valid;
        let files = is_drawn.then(|| args.place.write(&name(run), &case));
        let files = files.and_then(|files| files.map_err(|error| self.trouble = Some(error)).ok());
        Outcome { told, ..Outcome::of(&case, files.as_ref()) }
    }

    fn summary(self, place: &Place) -> Result<Verdict, Error> {
        if !self.keys_left.is_empty() {
            say!(
                "\nWARNING  the client left keys behind in {}. They block others until they \
                 expire. To fail on this, claim `cleanup` in the adapter, or use --strict.\n",
                self.keys_left.join(", ")
            );
        }
        let counts = ["passed", "skipped", "FAILED", "unknown"].map(|verdict| {
            let runs = self.outcomes.iter().filter(|outcome| word(&outcome.told) == verdict);
            format!("{} {}", runs.count(), verdict.to_lowercase())
        });
        say!("{}: {}", count(self.outcomes.len(), "run"), counts.join(", "));
        let why = "left out: the time of --budget was over".to_owned();
        let trouble = self.write_report(place, &CaseResult::Skipped { why }).err().or(self.trouble);
        match (conclusion(&self.outcomes, self.replay), trouble) {
            (Verdict::Violation, Some(trouble)) => {
                eprintln!("redlatch-harness: {trouble}");
                Ok(Verdict::Violation)
            }
            (verdict, trouble) => trouble.map_or(Ok(verdict), Err),
        }
    }
}

const fn word(result: &CaseResult) -> &'static str {
    match result {
        CaseResult::Valid => "passed",
        CaseResult::Skipped { .. } => "skipped",
        CaseResult::Violated { .. } => "FAILED",
        CaseResult::Unknown { .. } => "unknown",
    }
}

/// The folder of a run's artefacts.
pub(crate) fn name(run: &Run) -> String {
    let client = as_folder(run.hello.name.as_str());
    format!("live-{}-{client}-{:#x}", run.plan.scenario, run.plan.seed)
}

/// Describes the findings, one line for each problem and invariant: a lock that is wrong is so
/// again and again.
fn lines(run: &Run) -> Vec<String> {
    let line = |findings: &[Finding], aside: &str| {
        let mut lines: Vec<(&Finding, usize)> = Vec::new();
        for finding in findings {
            let same = |(other, _): &&mut (&Finding, usize)| {
                other.problem == finding.problem && other.invariant == finding.invariant
            };
            match lines.iter_mut().find(same) {
                Some((_, more)) => *more += 1,
                None => lines.push((finding, 0)),
            }
        }
        let line = |(finding, more): (&Finding, usize)| {
            let Finding { invariant, story, .. } = finding;
            let more = if more > 0 { format!(" (and {more} more)") } else { String::new() };
            format!("{} ({invariant}){aside}: {story}{more}", finding.headline())
        };
        lines.into_iter().map(line).collect::<Vec<_>>()
    };
    let mut lines = line(&run.violations, "");
    lines.extend(line(&run.warnings, ", which this client does not claim to prevent"));
    lines
}

/// The command that does the same again, as far as real machines do.
fn replay(args: &Args, plan: &Plan) -> String {
    let Plan { scenario, seed, .. } = plan;
    let what = match &args.plan {
        Some(path) => format!("--plan {}", quote(path)),
        None => format!("--scenario {scenario} --seed {seed:#x}"),
    };
    let (nodes, clients, client) = (args.nodes.words(), args.clients, args.client.words());
    let strict = if args.strict { " --strict" } else { "" };
    let simulated = if args.simulated { " --simulated" } else { "" };
    format!("redlatch-harness live{simulated} {what}{nodes} --clients {clients}{strict}{client}")
}

fn list() {
    for scenario in SCENARIOS {
        say!("{:<21} {:<8} {}", scenario.name, scenario.group.name(), scenario.fault);
        say!("{:30} must hold: {}", "", scenario.holds);
        say!("{:30} otherwise: {}", "", scenario.notice);
    }
}
