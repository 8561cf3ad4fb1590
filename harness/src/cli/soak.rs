//! The `soak` command: tests Redlatch for hours with new seeds, and reports what that covered.
//!
//! The time is divided into *rounds*. Each round runs every *check*: the simulator, the scenarios
//! on real servers, and the stress test. The report is rewritten after each round.

mod page;

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use redlatch_simulator::internal::{Campaign, write_case};

use super::adapter::{self, AdapterFolder};
use super::stress::clients_command;
use super::{CommandLine, Error, Verdict, commit, heading, live, random_seed, write};
use crate::check::Coverage;
use crate::live::campaign::{Job, campaign};
use crate::live::command_line::Source;
use crate::live::finding::Finding;
use crate::live::node::Processes;
use crate::live::run::{self, Rigor, Run, Setup};
use crate::live::scale::Scale;
use crate::live::scenario::{Pace, SCENARIOS, Sizes};
use crate::live::stress::{Stress, stress};
use crate::plan::Profile;

/// The approximate length of a round, which runs every check once.
const ROUND: Duration = Duration::from_mins(15);
/// The same numbers of clients and nodes as the other commands use by default.
const SIZES: Sizes = Sizes { nodes: 5, clients: 3, pace: Pace::Quick };
/// How many scenarios run at the same time.
const PARALLELISM: usize = 2;
/// The time of a round is divided into equal slots:
///
/// ```text
/// | simulator: 6 | scenarios: 9 | stress test: 9 |
/// ```
///
/// The simulator gets one slot for each of the two `Subject`s in each of three fault profiles.
const SIMULATOR_SLOTS: u32 = 6;
/// The scenarios and the stress test each get this many slots, because real servers are slow.
const LIVE_SLOTS: u32 = 9;
const SLOTS_PER_ROUND: u32 = SIMULATOR_SLOTS + 2 * LIVE_SLOTS;
/// A number of seeds that is never reached, so that only the time limit ends a simulation.
const UNLIMITED_SEEDS: u64 = u64::MAX / 2;
const NANOS_PER_SECOND: f64 = 1e9;

/// The system that runs in the simulator.
#[derive(Clone, Copy)]
enum Subject {
    /// The lock's state machine alone, which the simulator calls *shipped*.
    Protocol,
    /// The whole client for Rust, with its tasks and connections.
    NativeClient,
}

impl Subject {
    const fn check_name(self) -> &'static str {
        match self {
            Self::Protocol => "Protocol, simulated",
            Self::NativeClient => "Client for Rust, simulated",
        }
    }

    /// Returns the command that repeats one simulated run.
    fn replay_command(self, seed: u64, profile: Profile) -> String {
        let command = format!("redlatch-harness replay --seed {seed:#x} --profile {profile}");
        match self {
            Self::Protocol => command,
            Self::NativeClient => format!("{command} --native"),
        }
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Duration, such as 2h
    #[arg(long = "for", value_name = "TIME", default_value = "1h", value_parser = super::parse_duration)]
    lasts: Duration,
    /// File for the page
    #[arg(long, value_name = "FILE", default_value = "target/redlatch-harness/soak.md")]
    out: PathBuf,
    /// Clients for the scenarios on real servers: names of adapters
    #[arg(long, value_name = "NAME", num_args = 1.., default_values = ["native", "wasm"])]
    adapter: Vec<String>,
    #[command(flatten)]
    adapter_folder: AdapterFolder,
}

/// The sums over all runs so far, from which the report is written.
#[derive(Default)]
struct Totals {
    checks: BTreeMap<String, CheckTotals>,
    /// How many simulator runs covered each combination of risky situations.
    situations: HashMap<Coverage, u64>,
    rounds: Vec<Round>,
    failures: Vec<Failure>,
}

struct Failure {
    description: String,
    /// The command that repeats the failure.
    replay: String,
}

/// The sums over the runs of one check.
#[derive(Default)]
struct CheckTotals {
    /// The conclusive runs.
    runs: u64,
    /// Why the latest inconclusive run proved nothing.
    doubt: Option<String>,
    /// The real time spent on this check.
    wall_time: Duration,
    /// How long clients competed for locks, in simulated or in real time.
    tested_seconds: f64,
    grants: u64,
    faults: BTreeMap<&'static str, u64>,
}

/// Totals at the end of a round.
struct Round {
    /// The time since the soak test started.
    elapsed: Duration,
    runs: u64,
    grants: u64,
    faults: u64,
    /// How many different sets of situations the runs have covered.
    combinations: usize,
    failures: usize,
}

pub(crate) fn run(args: &Args) -> Result<Verdict, Error> {
    let setups = setups(args)?;
    let mut totals = Totals::default();
    say!("{}", heading(&format!("{} of all checks", humantime::format_duration(args.lasts))));

    let rounds = u32::try_from(args.lasts.as_secs() / ROUND.as_secs())?.max(1);
    let round_time = args.lasts / rounds;
    let simulation_time = round_time / SLOTS_PER_ROUND;
    let live_time = round_time * LIVE_SLOTS / SLOTS_PER_ROUND;

    let start = Instant::now();
    // Read the Git commit first. Writing the report can change a tracked file, after which `commit`
    // would append `-dirty`.
    let commit = commit();
    for _ in 0..rounds {
        for profile in Profile::ALL {
            totals.simulate(profile, simulation_time, Subject::Protocol);
            totals.simulate(profile, simulation_time, Subject::NativeClient);
        }
        totals.run_scenarios(args, &setups, Instant::now() + live_time);
        let stress_result = totals.run_stress_test(live_time);

        // Write the page before returning an error from the stress test, so that the page still
        // shows this round.
        totals.end_round(start.elapsed());
        write(&args.out, &page::markdown(&totals, commit.as_deref()))?;
        stress_result?;
    }

    say!("{}", args.out.display());
    for (check, why) in totals.unknown_checks() {
        say!("unknown  {check}: {why}");
    }
    Ok(totals.verdict())
}

/// Returns the name of the check that runs the scenarios with this adapter.
fn scenario_check_name(adapter: &str) -> String {
    format!("Scenarios on real servers, {adapter}")
}

/// Installs each client of `--adapter`, and pairs it with local Redis processes.
fn setups(args: &Args) -> Result<Vec<Arc<Setup>>, Error> {
    let mut setups = Vec::new();
    for name in &args.adapter {
        let adapter = adapter::find_bundled(name, &args.adapter_folder)?;
        adapter::install_if_missing(&adapter)?;
        let prefix = format!("soak-{name}");
        setups.push(Arc::new(Setup { backend: Arc::new(Processes::new()), adapter, prefix }));
    }
    Ok(setups)
}

/// Returns every scenario with every client, in a random order and with a new seed.
fn shuffled_jobs(setups: &[Arc<Setup>]) -> Vec<Job> {
    let seed = random_seed();
    let mut jobs = Vec::new();
    for setup in setups {
        for scenario in SCENARIOS {
            jobs.push(Job { setup: Arc::clone(setup), plan: scenario.plan(seed, SIZES) });
        }
    }

    fastrand::shuffle(&mut jobs);
    // Move `calm` to the front, so that even a short soak runs it. No other scenario examines the
    // clients' individual Redis commands, for example for a missing token check or a shared token.
    jobs.sort_by_key(|job| job.plan.scenario != "calm"); // `false` sorts first
    jobs
}

impl Totals {
    fn verdict(&self) -> Verdict {
        if !self.failures.is_empty() {
            Verdict::Violation
        } else if self.unknown_checks().next().is_some() {
            Verdict::Unknown
        } else {
            Verdict::Valid
        }
    }

    /// Returns the checks that have had only inconclusive runs. Each item is the check's name, and
    /// the reason why its latest run was inconclusive.
    fn unknown_checks(&self) -> impl Iterator<Item = (&String, &String)> {
        let without_runs = self.checks.iter().filter(|(_, check)| check.runs == 0);
        without_runs.filter_map(|(name, check)| Some((name, check.doubt.as_ref()?)))
    }

    /// Simulates consecutive seeds, starting at a random seed, for the duration `lasts`.
    fn simulate(&mut self, profile: Profile, lasts: Duration, subject: Subject) {
        let first_seed = fastrand::u64(..);
        let campaign = Campaign {
            first: first_seed,
            max_time: Some(lasts),
            ..Campaign::new(profile, UNLIMITED_SEEDS)
        };
        let ignore_progress = |_| {};
        let report = match subject {
            Subject::Protocol => campaign.run_shipped(&ignore_progress),
            Subject::NativeClient => campaign.run_native(&ignore_progress),
        };

        let check = self.totals_of(subject.check_name());
        check.runs += report.runs;
        check.wall_time += report.elapsed;
        check.tested_seconds += report.simulated as f64 / NANOS_PER_SECOND;
        check.grants += report.grants;
        for (fault, times) in report.struck {
            *check.faults.entry(fault).or_default() += times;
        }
        for (situations, runs) in report.coverage {
            *self.situations.entry(situations).or_default() += runs;
        }

        for (seed, violation) in report.failures {
            let replay = subject.replay_command(seed, profile);
            self.record_failure(violation.to_string(), replay);
        }
    }

    /// Runs scenarios in a random order until `end`.
    fn run_scenarios(&mut self, args: &Args, setups: &[Arc<Setup>], end: Instant) {
        let start = Instant::now();
        let scale = Scale::new(SIZES.pace, None);
        while Instant::now() < end {
            campaign(
                shuffled_jobs(setups),
                PARALLELISM,
                Some(end),
                scale,
                None,
                |job, _, result| {
                    let adapter = &job.setup.adapter.name;
                    match result {
                        Ok(run) => self.add_scenario_run(args, adapter, &run),
                        Err(error) => {
                            say!("{adapter}, {}: {error}", job.plan.scenario);
                            self.note_doubt(adapter, &error.to_string());
                        }
                    }
                },
            );
        }

        // Split the elapsed time evenly between the clients, because their runs were interleaved.
        let wall_time = start.elapsed() / setups.len().max(1) as u32;
        for setup in setups {
            self.totals_of(&scenario_check_name(&setup.adapter.name)).wall_time += wall_time;
        }
    }

    /// Adds a conclusive run to the totals of its client, and records its failure if it has one.
    fn add_scenario_run(&mut self, args: &Args, adapter: &str, run: &Run) {
        match run.verdict(Rigor::Declared) {
            run::Verdict::Unknown(why) => return self.note_doubt(adapter, why),
            run::Verdict::Untested(why) => {
                say!("untested  {adapter}, {}: {why}", run.plan.scenario);
                return;
            }
            run::Verdict::Failed(found) => self.record_scenario_failure(args, adapter, run, found),
            run::Verdict::Passed | run::Verdict::Warned => {}
        }

        let check = self.totals_of(&scenario_check_name(adapter));
        check.runs += 1;
        check.tested_seconds += run.elapsed.as_secs_f64();
        check.grants += run.counts.grants as u64;
        for fault in &run.plan.faults {
            *check.faults.entry(fault.kind.name()).or_default() += 1;
        }
    }

    fn note_doubt(&mut self, adapter: &str, why: &str) {
        self.totals_of(&scenario_check_name(adapter)).doubt = Some(why.replace('\n', " "));
    }

    /// Writes the timeline of a failed run, and records its failure.
    fn record_scenario_failure(&mut self, args: &Args, adapter: &str, run: &Run, found: &Finding) {
        let mut replay = CommandLine::replay(Source::Scenario(&run.plan), run.scale);
        args.adapter_folder.add_to(&mut replay);
        replay.option("--adapter", adapter);
        let case = run.case(replay.build());

        let folder = PathBuf::from("target/redlatch-harness").join(live::folder_name(run));
        // Ignore a write error: a missing timeline must not end hours of testing.
        drop(write_case(&folder, &case));
        self.record_failure(found.to_string(), case.replay);
    }

    /// Runs the stress test once, and adds it to the totals unless it was inconclusive.
    fn run_stress_test(&mut self, lasts: Duration) -> Result<(), Error> {
        let seed = random_seed();
        let command = clients_command()?;
        let test =
            Stress { clients: 40, resources: 10, nodes: 5, lasts, seed, command, plant: None };

        let outcome = stress(&Processes::new().without_clocks(), &test, |_progress| {})?;
        let has_failed = outcome.found > 0;
        if !has_failed && let Some(why) = outcome.unknown() {
            say!("stress: {why}");
            return Ok(());
        }

        let check = self.totals_of("40 clients on real servers");
        check.runs += 1;
        check.wall_time += lasts;
        check.tested_seconds += lasts.as_secs_f64();
        check.grants += outcome.counts.grants;
        for (fault, times) in outcome.struck {
            *check.faults.entry(fault).or_default() += times;
        }

        let time = humantime::format_duration(Duration::from_secs(lasts.as_secs()));
        for finding in outcome.findings {
            let sizes = format!("--clients {} --resources {}", test.clients, test.resources);
            let replay = format!("redlatch-harness stress --seed {seed:#x} {sizes} --for '{time}'");
            self.record_failure(format!("{}: {}", finding.what, finding.story), replay);
        }
        Ok(())
    }

    fn totals_of(&mut self, name: &str) -> &mut CheckTotals {
        self.checks.entry(name.to_owned()).or_default()
    }

    /// Prints a failure, and keeps it for the report.
    fn record_failure(&mut self, description: String, replay: String) {
        say!("FAILED  {description}\n        {replay}");
        self.failures.push(Failure { description, replay });
    }

    /// Prints the totals so far, and keeps them as a row of the report.
    fn end_round(&mut self, elapsed: Duration) {
        let round = Round {
            elapsed,
            runs: self.checks.values().map(|check| check.runs).sum(),
            grants: self.checks.values().map(|check| check.grants).sum(),
            faults: self.checks.values().flat_map(|check| check.faults.values()).sum(),
            combinations: self.situations.len(),
            failures: self.failures.len(),
        };
        say!("{}", page::format_round(&round));
        self.rounds.push(round);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_is_unknown_until_one_of_its_runs_has_proved_something() {
        let mut totals = Totals::default();
        totals.note_doubt("mine", "it did not start");
        let page = page::markdown(&totals, None);
        assert_eq!(totals.verdict(), Verdict::Unknown);
        assert!(page.contains("it did not start") && !page.contains("no failure"), "{page}");

        totals.totals_of(&scenario_check_name("mine")).runs += 1;
        assert_eq!(totals.verdict(), Verdict::Valid);
    }
}
