//! `live`: a lock client on real servers, in every scenario.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use redlatch_harness::live::campaign::{Job, campaign};
use redlatch_harness::live::count;
use redlatch_harness::live::judge::{Finding, Problem};
use redlatch_harness::live::plan::Plan;
use redlatch_harness::live::run::{Run, Setup};
use redlatch_harness::live::scenario::{Group, SCENARIOS, Scenario, Sizes};
use redlatch_harness::plan::parse_seed;
use redlatch_harness::report::{Case, CaseResult, Outcome, Suite};

use super::artefacts::{Place, folder as as_folder};
use super::client::Client;
use super::nodes::Nodes;
use super::{Error, Verdict, heading, stress};

/// How many seeds each scenario runs with, unless `--smoke` is given.
const ROUNDS: u64 = 3;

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

/// Which runs are to be made, and which scenarios are not possible here.
fn todo(args: &Args, seed: u64, setup: &Arc<Setup>) -> Result<(Vec<Job>, Vec<String>), Error> {
    if let Some(path) = &args.plan {
        let json = std::fs::read_to_string(path)
            .map_err(|error| format!("cannot read {}: {error}", path.display()))?;
        let plan =
            Plan::from_json(&json).map_err(|error| format!("{}: {error}", path.display()))?;
        return Ok((vec![Job { setup: Arc::clone(setup), plan }], Vec::new()));
    }
    let is_wanted = |scenario: &&'static Scenario| {
        let by_name = args.scenario.iter().any(|wanted| wanted.name == scenario.name);
        let by_kind = args.faults.contains(&scenario.group);
        (args.scenario.is_empty() || by_name) && (args.faults.is_empty() || by_kind)
    };
    let sizes = Sizes { nodes: args.nodes.count(), clients: args.clients, pace: args.nodes.pace() };
    let abilities = args.nodes.abilities()?;
    let (mut jobs, mut left_out) = (Vec::new(), Vec::new());
    let rounds = if args.smoke || !args.scenario.is_empty() { 1 } else { ROUNDS };
    for round in 0..rounds {
        for scenario in SCENARIOS.iter().filter(is_wanted) {
            let lacks = scenario.needs.iter().find(|ability| !abilities.contains(ability));
            let reason = match lacks {
                Some(ability) => Some(format!("these nodes cannot {ability}")),
                None if !scenario.fits(sizes.nodes) => Some("needs more nodes".to_owned()),
                None => None,
            };
            match reason {
                Some(reason) if round == 0 => left_out.push(format!("{}: {reason}", scenario.name)),
                Some(_) => {}
                None => {
                    let plan = scenario.plan(seed.wrapping_add(round), sizes);
                    jobs.push(Job { setup: Arc::clone(setup), plan });
                }
            }
        }
    }
    Ok((jobs, left_out))
}

pub(crate) fn run(args: &Args) -> Result<Verdict, Error> {
    if let Some(Workload::Stress(args)) = &args.workload {
        return stress::run(args);
    }
    if args.list {
        list();
        return Ok(Verdict::Valid);
    }
    // Short enough to be typed again.
    let seed = args.seed.unwrap_or_else(|| fastrand::u64(..1 << 32));
    let setup = Arc::new(Setup {
        backend: args.nodes.backend()?,
        adapter: args.client.command()?,
        prefix: format!("live-{seed:x}"),
    });
    let (jobs, left_out) = todo(args, seed, &setup)?;
    let shape = jobs.first().map_or_else(String::new, |job| job.plan.shape.to_string());
    let seed = jobs.first().filter(|_| args.plan.is_some()).map_or(seed, |job| job.plan.seed);
    say!(
        "{}  {} of {} on {}: {shape}",
        heading(&format!("seed {seed:#x}")),
        count(jobs.len(), "run"),
        setup.adapter.name,
        setup.backend.name()
    );
    for reason in &left_out {
        say!("{:<21} {reason}", "left out");
    }
    let until = args.budget.map(|budget| Instant::now() + budget);
    let mut told = Runs::new(args);
    let total = jobs.len();
    let not_begun = campaign(jobs, args.nodes.jobs(args.jobs), until, |job, came| match came {
        Ok(run) => told.take(&run),
        Err(error) => told.not_made(job, &error.to_string()),
    });
    if not_begun > 0 {
        say!("{:<21} {not_begun} of {total} runs: the time was over", "left out");
    }
    told.place.write_junit(&told.suite)?;
    told.summary(total - not_begun)
}

/// Tells of runs as they end.
struct Runs<'a> {
    args: &'a Args,
    place: &'a Place,
    suite: Suite,
    passed: usize,
    /// Runs in which something went wrong that the client does not promise to prevent, and nothing
    /// else.
    skipped: usize,
    /// The scenarios among them in which a key was left behind.
    keys_left: Vec<String>,
    failed: usize,
    unknown: usize,
    /// The command that shows the first failure again.
    replay: Option<String>,
    trouble: Option<Error>,
}

impl<'a> Runs<'a> {
    fn new(args: &'a Args) -> Self {
        Self {
            args,
            place: &args.place,
            suite: Suite { name: "live".to_owned(), outcomes: Vec::new() },
            passed: 0,
            skipped: 0,
            keys_left: Vec::new(),
            failed: 0,
            unknown: 0,
            replay: None,
            trouble: None,
        }
    }

    fn take(&mut self, run: &Run) {
        let case = Case { replay: replay(self.args, &run.plan), ..run.case.clone() };
        let is_strict = self.args.strict && !run.warnings.is_empty();
        let (verdict, number, told) = match (&run.unknown, run.warnings.is_empty()) {
            _ if is_strict || !run.violations.is_empty() => ("FAILED", &mut self.failed, None),
            (Some(why), _) => {
                ("unknown", &mut self.unknown, Some(CaseResult::Unknown { why: why.clone() }))
            }
            (None, true) => ("passed", &mut self.passed, None),
            (None, false) => {
                let why = lines(run).join("; ");
                ("skipped", &mut self.skipped, Some(CaseResult::Skipped { why }))
            }
        };
        *number += 1;
        let is_key_left = run.warnings.iter().any(|finding| finding.problem == Problem::KeyLeft);
        if is_key_left && !is_strict && !self.keys_left.contains(&run.plan.scenario) {
            self.keys_left.push(run.plan.scenario.clone());
        }
        let counts = run.judgement.counts;
        say!(
            "{verdict:<8}{:<21} seed {:#x}  {:.1} s  {}, {}, {}, {}, {}",
            run.plan.scenario,
            run.plan.seed,
            case.elapsed.as_secs_f64(),
            count(counts.grants, "grant"),
            count(counts.rejections, "rejection"),
            count(counts.extensions, "extension"),
            count(counts.losses_in_time, "loss report"),
            count(counts.rejected_writes, "rejected late write")
        );
        for line in lines(run) {
            say!("        {line}");
        }
        if let Some(why) = &run.unknown {
            say!("        {}", why.replace('\n', "\n        "));
        }
        let is_telling = !run.violations.is_empty() || !run.warnings.is_empty();
        let is_worth = is_telling || run.unknown.is_some() || self.args.pictures;
        let files = match is_worth.then(|| self.place.write(&name(run), &case)) {
            None => None,
            Some(Ok(files)) => Some(files),
            Some(Err(error)) => {
                self.trouble.get_or_insert(error);
                None
            }
        };
        // A warning fails nothing.
        let is_failed = verdict == "FAILED";
        let violation = case.violation.clone().filter(|_| is_failed);
        let mut outcome = Outcome::of(&Case { violation, ..case.clone() }, files.as_ref());
        if let Some(told) = told {
            outcome.told = told;
        }
        if is_failed || run.unknown.is_some() {
            self.replay.get_or_insert(case.replay);
        }
        self.suite.outcomes.push(outcome);
    }

    fn not_made(&mut self, job: &Job, why: &str) {
        say!("{:<8}{:<21} {}", "unknown", job.plan.scenario, why.replace('\n', "\n        "));
        self.unknown += 1;
        self.replay.get_or_insert_with(|| replay(self.args, &job.plan));
        self.suite.outcomes.push(Outcome {
            tier: "live".to_owned(),
            name: job.plan.scenario.clone(),
            elapsed: Duration::ZERO,
            told: CaseResult::Unknown { why: why.to_owned() },
            attachments: Vec::new(),
        });
    }

    fn summary(self, made: usize) -> Result<Verdict, Error> {
        if let Some(error) = self.trouble {
            return Err(error);
        }
        let Self { passed, skipped, failed, unknown, .. } = self;
        if !self.keys_left.is_empty() {
            say!(
                "\nWARNING  the client left keys behind in {}. They block others until they \
                 expire. To fail on this, claim `cleanup` in the adapter, or use --strict.\n",
                self.keys_left.join(", ")
            );
        }
        let runs = count(made, "run");
        say!("{runs}: {passed} passed, {skipped} skipped, {failed} failed, {unknown} unknown");
        if let Some(replay) = self.replay {
            say!("{replay}");
        }
        Ok(match (failed, unknown, passed + skipped) {
            (1.., ..) => Verdict::Violation,
            (0, 1.., _) | (0, 0, 0) => Verdict::Unknown,
            (0, 0, 1..) => Verdict::Valid,
        })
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
            let Finding { invariant, problem, story, .. } = finding;
            let more = if more > 0 { format!(" (and {more} more)") } else { String::new() };
            format!("{problem} ({invariant}){aside}: {story}{more}")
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
        Some(path) => format!("--plan '{}'", path.display()),
        None => format!("--scenario {scenario} --seed {seed:#x}"),
    };
    let (nodes, clients, client) = (args.nodes.words(), args.clients, args.client.words());
    let strict = if args.strict { " --strict" } else { "" };
    format!("redlatch-harness live {what}{nodes} --clients {clients}{strict}{client}")
}

fn list() {
    for scenario in SCENARIOS {
        say!("{:<21} {:<8} {}", scenario.name, scenario.group.name(), scenario.fault);
        say!("{:30} must hold: {}", "", scenario.holds);
        say!("{:30} otherwise: {}", "", scenario.notice);
    }
}
