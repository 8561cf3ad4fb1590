//! The `rehearse` command: runs a user's command, such as a test suite, on real servers that fail.
//!
//! The command runs once for each *scenario*, a kind of fault such as a hung node. A *plan* says
//! when that fault begins and ends. An *outage* is a fault during which no lock can be acquired.
//!
//! This file chooses the plans and runs them. `verdict` judges each run, and `caveats` says what a
//! run that passed has not tested.

mod caveats;
mod verdict;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use redlatch_harness::live::count;
use redlatch_harness::live::plan::Plan;
use redlatch_harness::live::rehearsal::command::{self, Rehearsed, Task};
use redlatch_harness::live::scenario::Scenario;
use redlatch_harness::plan::parse_seed;
use redlatch_harness::report::{Case, CaseResult};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use self::caveats::PassedRun;
use super::nodes::Nodes;
use super::runs::{Artefacts, FinishedRun, LeftOut, Reporter, Reports, Runner};
use super::scenarios::{Scenarios, Times, ttl_flag, why_unsupported};
use super::{Error, Verdict, heading, quote, random_seed};

/// How many keys the list of locks names.
const MAX_LISTED_KEYS: usize = 20;

/// The scenarios of `--smoke`: no fault, a lock that vanishes, and an outage.
const SMOKE_SCENARIOS: [&str; 3] = ["calm", "clock-jump", "partition-majority"];
/// The outage length for `--smoke`. It outlasts a client's default wait, even on a busy machine.
const SMOKE_OUTAGE: Duration = Duration::from_secs(15);

const DATA_LOSS_WARNING: &str =
    "this also deletes all other keys of the first server, such as a queue";

#[derive(Debug, clap::Args)]
#[command(after_help = "\
The command runs once for each scenario, with the URLs of the nodes in REDLATCH_NODES, separated by \
commas. Start with --smoke. Without it, --scenario and --faults, these are the scenarios in which \
locks must still be granted, so your code for a lost or unavailable lock may never run.")]
pub(crate) struct Args {
    /// Runs the short set that tests your own code: no fault, a lock that vanishes, a long outage
    #[arg(long, conflicts_with_all = ["scenario", "faults"])]
    smoke: bool,
    /// Lets outages begin at your first lock and last this long; choose more than your calls wait
    /// [default with --smoke: 15s]
    #[arg(long, value_name = "TIME", value_parser = parse_outage)]
    outage: Option<Duration>,
    #[command(flatten)]
    scenarios: Scenarios,
    #[command(flatten)]
    times: Times,
    /// The keys of your locks, such as 'lock:*'; can be repeated [default: keys used like locks]
    #[arg(long = "lock", value_name = "PATTERN")]
    locks: Vec<String>,
    /// Stops the command and its children after this time, which is a failure
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = humantime::parse_duration)]
    timeout: Duration,
    #[command(flatten)]
    nodes: Nodes,
    /// Seed for the faults, such as 17 or 0x11 [default: random]
    #[arg(long, value_parser = parse_seed)]
    seed: Option<u64>,
    #[command(flatten)]
    reports: Reports,
    /// Your command, after --, such as `npm test`
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<String>,
}

impl Args {
    /// Returns whether no flag selects scenarios. Then only those run in which a correct
    /// application keeps getting its locks.
    const fn is_default_set(&self) -> bool {
        !self.smoke && self.scenarios.scenario.is_empty() && self.scenarios.faults.is_empty()
    }

    fn outage(&self) -> Option<Duration> {
        let default = if self.smoke { Some(SMOKE_OUTAGE) } else { None };
        self.outage.or(default)
    }
}

pub(crate) fn run(args: &Args) -> Result<Verdict, Error> {
    let mut reporter = Reporter::new("rehearse", &args.reports)?;
    let seed = args.seed.unwrap_or_else(random_seed);
    let (plans, left_out) = schedule(args, seed)?;
    if args.outage.is_some() && plans.iter().all(|plan| command::outage(plan).is_none()) {
        return Err("--outage needs a scenario with an outage: use --smoke".into());
    }

    // The command and its children have to end before the harness does.
    let is_cancelled = Arc::default();
    for signal in [SIGINT, SIGTERM, SIGHUP] {
        signal_hook::flag::register(signal, Arc::clone(&is_cancelled))?;
    }

    let title = heading(&format!("seed {seed:#x}"));
    let nodes = args.nodes.count().into();
    say!("{title}  {} on {}", count(plans.len(), "run"), count(nodes, "node"));
    if args.is_default_set() {
        reporter.note(describe_untried_scenarios(args, &plans));
    }
    reporter.register(plans.iter().map(|plan| plan.scenario.clone()).collect(), left_out)?;

    let runner = CommandRunner { args, is_cancelled, locks: RefCell::default() };
    reporter.run_plans(&runner, plans, &mut Reporter::add)?;
    reporter.note(describe_locks(&runner.locks.take()));
    reporter.finish("the harness was stopped")
}

fn parse_outage(text: &str) -> Result<Duration, String> {
    let length = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    let range = Duration::from_millis(100)..=Duration::from_secs(3_600);
    if !range.contains(&length) {
        return Err("it must be 100ms to 1h".to_owned());
    }
    Ok(length)
}

/// Returns the plans to run, and the scenarios that are not possible here.
fn schedule(args: &Args, seed: u64) -> Result<(Vec<Plan>, Vec<LeftOut>), Error> {
    let is_explicit_choice = !args.scenarios.scenario.is_empty();
    let abilities = args.nodes.abilities()?;

    let mut possible = Vec::new();
    let mut left_out = Vec::new();
    for scenario in args.scenarios.chosen() {
        if args.smoke && !SMOKE_SCENARIOS.contains(&scenario.name) {
            continue;
        }

        let plan = draw_plan(args, scenario, seed);
        let is_harmless = plan.as_ref().is_ok_and(|plan| command::is_harmless(scenario, plan));
        if args.is_default_set() && !is_harmless {
            continue;
        }

        // Both the nodes and `rehearse` itself have to support the fault.
        let Some(reason) = why_unsupported(scenario, &args.nodes, &abilities).or(plan.err()) else {
            possible.push(scenario);
            continue;
        };
        if is_explicit_choice {
            return Err(format!("{}: {reason}", scenario.name).into());
        }
        left_out.push(LeftOut { scenario: scenario.name, reason });
    }

    let mut plans = Vec::new();
    for round in 0..args.reports.rounds(1) {
        for scenario in &possible {
            if let Ok(plan) = draw_plan(args, scenario, seed.wrapping_add(round)) {
                plans.push(plan);
            }
        }
    }
    Ok((plans, left_out))
}

/// Names the keys that the harness took for locks.
fn describe_locks(locks: &BTreeSet<String>) -> String {
    let name = |key: &String| format!(" `{}`", key.replace('`', "'").escape_debug());
    let names: String = locks.iter().take(MAX_LISTED_KEYS).map(name).collect();
    let more = if locks.len() > MAX_LISTED_KEYS { " …" } else { "" };
    format!("Taken for locks: {}{names}{more}. `--lock` selects others.", count(locks.len(), "key"))
}

/// Names the scenarios that run only on request.
fn describe_untried_scenarios(args: &Args, plans: &[Plan]) -> String {
    let any_seed = 0;
    let mut others = Vec::new();
    for scenario in args.scenarios.chosen() {
        let is_possible = draw_plan(args, scenario, any_seed).is_ok();
        let is_planned = plans.iter().any(|plan| plan.scenario == scenario.name);
        if is_possible && !is_planned {
            others.push(scenario.name);
        }
    }

    format!(
        "Not tried: an outage and the loss of a lock, so your code for them may be untested. \
         `--smoke` tries both. Left out: {}. Of these, `flush`, \
         `restart-without-data` and `restart-everysec` also delete your other keys, such as a queue.",
        others.join(", ")
    )
}

/// Draws a plan, and applies `--ttl` and `--outage`. Fails if a rehearsal cannot cause the fault.
fn draw_plan(args: &Args, scenario: &Scenario, seed: u64) -> Result<Plan, String> {
    let drawn = command::plan(scenario, seed, args.nodes.count(), args.nodes.pace())
        .map_err(|error| error.to_string())?;
    let mut plan = args.times.scale(&args.nodes).plan(&drawn);

    if let Some(length) = args.outage() {
        command::set_outage(&mut plan, length);
    }
    Ok(plan)
}

/// Runs the user's command under each plan.
struct CommandRunner<'a> {
    args: &'a Args,
    is_cancelled: Arc<AtomicBool>,
    /// The keys that were identified as locks, across all runs.
    locks: RefCell<BTreeSet<String>>,
}

impl Runner for CommandRunner<'_> {
    /// Runs the plans sequentially, because the command may use fixed ports and files.
    fn run_plans(
        &self,
        plans: Vec<Plan>,
        on_finish: &mut dyn FnMut(FinishedRun),
    ) -> Result<(), Error> {
        let Args { command: argv, locks, timeout, nodes, .. } = self.args;
        let task = Task {
            argv,
            locks,
            timeout: *timeout,
            outage_waits_for_lock: self.args.outage().is_some(),
            is_cancelled: &self.is_cancelled,
        };

        for plan in plans {
            let fault = Scenario::named(&plan.scenario).map_or("", |scenario| scenario.fault);
            say!("{:<8}{:<21} {fault}", "running", plan.scenario);
            if command::wipes_data(&plan) {
                say!("{:<8}{DATA_LOSS_WARNING}", "warning");
            }

            let rehearsed = command::rehearse(&*nodes.backend()?, &plan, &task);
            if self.is_cancelled.load(Ordering::Relaxed) {
                return Err("stopped by a signal".into());
            }

            on_finish(match rehearsed {
                Ok(rehearsed) => self.finish_run(plan, rehearsed),
                Err(error) => {
                    FinishedRun::setup_failed(&plan, error.to_string(), self.replay_command(&plan))
                }
            });
        }
        Ok(())
    }

    fn with_seed(&self, old: &Plan, seed: u64) -> Plan {
        let Some(scenario) = Scenario::named(&old.scenario) else { return old.clone() };
        draw_plan(self.args, scenario, seed).unwrap_or_else(|_| old.clone())
    }
}

impl CommandRunner<'_> {
    /// Judges a run, and converts it into the form that the reporter needs.
    fn finish_run(&self, plan: Plan, rehearsed: Rehearsed) -> FinishedRun {
        self.locks.borrow_mut().extend(rehearsed.locks.iter().cloned());

        let exit = self.describe_exit(&rehearsed);
        let replay = self.replay_command(&plan);
        let failures = verdict::failures(&rehearsed);
        let result = verdict::judge(&plan, &rehearsed, &exit, &replay);
        let story = verdict::describe(&plan, &rehearsed, &result, &exit);
        let has_passed = result == CaseResult::Valid;
        let had_two_holders = rehearsed.overlap.is_some();

        let mut caveats = None;
        let mut findings = Vec::new();
        if has_passed {
            let passed = PassedRun {
                plan: &plan,
                had_two_holders,
                time_since_fault: rehearsed.time_since_first_fault,
            };
            caveats = passed.explanation();
            findings = passed.untested();
        }

        // The timeline always has the story. The terminal has it only if something was wrong.
        let headline =
            format!("In {}, {story} {}", plan.scenario, caveats.as_deref().unwrap_or(""));
        let caption = format!("{}\n\n{}", headline.trim_end(), rehearsed.output);
        let mut lines = Vec::new();
        if !has_passed || had_two_holders {
            lines.push(story);
        }
        lines.extend(caveats.clone());

        let case = Case { replay: replay.clone(), proven: Some(caption), ..rehearsed.case };
        let folder = format!("rehearse-{}-{:#x}", plan.scenario, plan.seed);
        FinishedRun {
            failures,
            overlap: rehearsed.overlap,
            caveats,
            counts: format!("the fault struck {}", count(rehearsed.rounds, "time")),
            lines,
            artefacts: Some(Artefacts { folder, case }),
            plan,
            result,
            replay,
            findings,
            has_broken_setup: !rehearsed.has_used_nodes,
        }
    }

    fn describe_exit(&self, rehearsed: &Rehearsed) -> String {
        if let Some(status) = rehearsed.status {
            return format!("the command ended with {status}");
        }

        let timeout = humantime::format_duration(self.args.timeout);
        format!("the command was stopped after {timeout} (--timeout). {}", rehearsed.servers)
    }

    /// Returns the command that repeats one run.
    fn replay_command(&self, plan: &Plan) -> String {
        let Plan { scenario, seed, .. } = plan;
        let Args { command, nodes, times, timeout, locks, .. } = self.args;
        let locks: String = locks.iter().map(|key| format!(" --lock {}", quote(key))).collect();
        let ttl = ttl_flag(times.scale(nodes));
        let outage = match command::outage(plan) {
            Some(length) if self.args.outage().is_some() => {
                format!(" --outage {}ms", length.as_millis())
            }
            _ => String::new(),
        };
        let command: Vec<String> = command.iter().map(quote).collect();

        format!(
            "redlatch-harness rehearse --scenario {scenario} --seed {seed:#x}{ttl}{outage}{} --timeout {} -- {}",
            nodes.to_flags() + &locks,
            quote(humantime::format_duration(*timeout).to_string()),
            command.join(" ")
        )
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: Args,
    }

    #[test]
    fn a_pass_says_how_long_its_outage_was_and_what_it_has_not_tested() {
        // The flags, the scenario, for how many seconds the command ran, and words of the verdict.
        for (flags, scenario, seconds, words) in [
            ("--smoke", "partition-majority", 20, Some("15.0 s. Calls that wait longer saw no")),
            ("--smoke --nodes=1 --ttl=9s", "partition-majority", 20, Some("lasted 15.0 s")),
            ("--smoke --outage=1m", "partition-majority", 20, Some("ended 20.0 s into it")),
            ("--smoke", "clock-jump", 20, Some("No second holder")),
            ("--smoke", "calm", 20, None),
            ("", "partition-majority", 20, Some("lasted 2.4 s")),
            ("", "partition-minority", 20, Some("has not tested")),
            ("", "even-split", 20, Some("has not tested")),
            ("--nodes=1", "node-down", 20, Some("has not tested")),
            ("--nodes=1", "node-read-only", 20, Some("has not tested")),
            ("--nodes=1 --outage=30s", "node-hung", 40, Some("lasted 30.0 s")),
            ("--nodes=3 --outage=30s", "node-hung", 40, None),
        ] {
            let line = format!("rehearse {flags} -- true");
            let Line { args } = Line::parse_from(line.split_whitespace());
            let plan =
                draw_plan(&args, Scenario::named(scenario).expect(scenario), 1).expect(scenario);

            let time_since_fault = Duration::from_secs(seconds);
            let passed = PassedRun { plan: &plan, had_two_holders: false, time_since_fault };
            let caveats = passed.explanation();
            let has_gaps = !passed.untested().is_empty();
            assert_eq!(
                has_gaps,
                caveats.as_ref().is_some_and(|it| it.contains(" not ")),
                "{flags}"
            );

            match words {
                Some(words) => {
                    assert!(caveats.expect(scenario).contains(words), "{scenario} {flags}")
                }
                None => assert_eq!(caveats, None, "{scenario} {flags}"),
            }
        }
    }
}
