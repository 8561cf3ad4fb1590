//! The `rehearse` command: runs a user's command, such as a test suite, on real servers that fail.
//!
//! The command runs once for each *scenario*, a kind of fault such as a hung node. A *plan* says
//! when that fault begins and ends. An *outage* is a fault during which no lock can be acquired.
//!
//! `schedule` chooses the plans, and `runner` runs them. `verdict` judges each run, and `caveats`
//! says what a run that passed has not tested.

mod caveats;
mod runner;
mod schedule;
mod verdict;

use std::collections::BTreeSet;
use std::time::Duration;

use redlatch_harness::live::count;
use redlatch_harness::live::rehearsal::command as rehearsal;
use redlatch_harness::plan::parse_seed;

use self::runner::CommandRunner;
use super::nodes::Nodes;
use super::runs::{Reporter, Reports, Schedule};
use super::scenarios::{Scenarios, Times};
use super::{Error, Verdict, heading, random_seed};

/// How many keys the list of locks names.
const MAX_LISTED_KEYS: usize = 20;

/// The outage length for `--smoke`. It outlasts a client's default wait, even on a busy machine.
const SMOKE_OUTAGE: Duration = Duration::from_secs(15);

#[derive(Debug, clap::Args)]
#[command(after_help = "\
The command runs once for each scenario, with the URLs of the nodes in REDLATCH_NODES, separated by \
commas. Start with --smoke. Without it, --scenario and --faults, these are the scenarios in which \
locks must still be granted, so your code for a lost or unavailable lock may never run.")]
pub(crate) struct Args {
    /// Runs the short set that tests your own code: no fault, a lock that vanishes, long outages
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
    /// Returns whether no flag selects scenarios. The default set has the scenarios in which a
    /// correct application keeps getting its locks.
    const fn is_default_set(&self) -> bool {
        !self.smoke && !self.scenarios.has_names() && self.scenarios.faults.is_empty()
    }

    /// Returns the length of outages, or `None` to keep the one that each scenario has.
    fn outage_length(&self) -> Option<Duration> {
        let default = if self.smoke { Some(SMOKE_OUTAGE) } else { None };
        self.outage.or(default)
    }
}

pub(crate) fn run(args: &Args) -> Result<Verdict, Error> {
    let mut reporter = Reporter::new("rehearse", &args.reports)?;
    let seed = args.seed.unwrap_or_else(random_seed);
    let Schedule { plans, left_out } = schedule::from_scenarios(args, seed)?;
    if args.outage.is_some() && plans.iter().all(|plan| rehearsal::outage(plan).is_none()) {
        return Err("--outage needs a scenario with an outage: use --smoke".into());
    }

    let runner = CommandRunner::new(args)?;

    let title = heading(&format!("seed {seed:#x}"));
    let nodes = args.nodes.count().into();
    say!("{title}  {} on {}", count(plans.len(), "run"), count(nodes, "node"));
    if args.is_default_set() {
        reporter.note(schedule::describe_untried_scenarios(args, &plans));
    }
    reporter.register(&plans, left_out)?;

    reporter.run_and_report(&runner, plans)?;
    reporter.note(describe_locks(&runner.into_lock_keys()));
    reporter.finish()
}

fn parse_outage(text: &str) -> Result<Duration, String> {
    let length = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    let range = Duration::from_millis(100)..=Duration::from_secs(3_600);
    if !range.contains(&length) {
        return Err("it must be 100ms to 1h".to_owned());
    }
    Ok(length)
}

/// Lists the keys that the harness identified as locks, so that the user can check its guess.
fn describe_locks(locks: &BTreeSet<String>) -> String {
    let name = |key: &String| format!(" `{}`", key.replace('`', "'").escape_debug());
    let names: String = locks.iter().take(MAX_LISTED_KEYS).map(name).collect();
    let more = if locks.len() > MAX_LISTED_KEYS { " …" } else { "" };
    format!("Taken for locks: {}{names}{more}. `--lock` selects others.", count(locks.len(), "key"))
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use redlatch_harness::live::scenario::Scenario;

    use super::caveats::PassedRun;
    use super::schedule::draw_plan;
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
            ("--smoke", "partition-minority", 20, Some("lasted 15.0 s")),
            ("--smoke --nodes=1", "partition-minority", 20, Some("lasted 15.0 s")),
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
            // The text says what was "not" shown exactly if the report lists a gap.
            let has_gaps = !passed.untested().is_empty();
            assert_eq!(
                has_gaps,
                caveats.as_ref().is_some_and(|text| text.contains(" not ")),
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
