//! The `model` command: runs the model checker, and prints a row for each model.
//!
//! A *model* is a small system whose `Bounds` limit its nodes, clients and faults. The checker
//! explores every order in which its events can happen.

use std::num::NonZeroUsize;

use redlatch_simulator::internal::{
    CaseResult, Shared, every_commit, explore_shipped, nightly, with_readers,
};

use super::artefacts::{self, OutputPaths};
use super::{Error, Verdict, heading, spinner};
use crate::model::{self, Bounds, Budget};
use crate::sim::Shipped;

const MILLION: f64 = 1e6;
/// The minimum elapsed time when computing a model's rate. A tiny model could otherwise cause a
/// division by zero.
const MIN_SECONDS: f64 = 1e-3;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Also checks the larger models, which take minutes and gigabytes
    #[arg(long)]
    nightly: bool,
    /// Checks the models with one writer and readers instead
    #[arg(long, conflicts_with = "nightly")]
    shared: bool,
    /// Checks only the model with this name, or else the models whose name contains it
    #[arg(long, value_name = "TEXT")]
    only: Option<String>,
    /// How many threads [default: one per core]
    #[arg(long)]
    jobs: Option<NonZeroUsize>,
    /// Abandons a model that has more states than this
    #[arg(long, default_value_t = Budget::default().max_states)]
    max_states: usize,
    #[command(flatten)]
    output: OutputPaths,
}

pub(crate) fn run(args: &Args) -> Result<Verdict, Error> {
    let models = if args.nightly {
        nightly()
    } else if args.shared {
        with_readers()
    } else {
        every_commit()
    };
    let models = select(&models, args.only.as_deref());
    say!("{}", heading(&format!("{} models", models.len())));
    if models.is_empty() {
        say!("no model has such a name; `redlatch-harness model --nightly` lists them all");
        return Ok(Verdict::Unknown);
    }

    print_header();
    let mut junit_cases = Vec::new();
    let mut transitions = 0;
    let mut core_seconds = 0.0;
    for bounds in models {
        let outcome = explore(args, bounds)?;
        transitions += outcome.transitions;
        core_seconds += outcome.elapsed.as_secs_f64() * outcome.threads as f64;

        let result = report(args, bounds, &outcome)?;
        junit_cases.push(artefacts::outcome("model", &outcome.name, outcome.elapsed, result));
    }

    let rate = transitions as f64 / core_seconds.max(MIN_SECONDS) / MILLION;
    say!("{transitions} transitions, {rate:.2} M a second and core");
    args.output.conclude("model", junit_cases)
}

/// Returns the model named `only`, or else the models whose name contains `only`.
fn select<'a>(models: &'a [Bounds], only: Option<&str>) -> Vec<&'a Bounds> {
    let Some(text) = only else { return models.iter().collect() };

    let exact_matches: Vec<_> = models.iter().filter(|bounds| bounds.name() == text).collect();
    if !exact_matches.is_empty() {
        return exact_matches;
    }
    models.iter().filter(|bounds| bounds.name().contains(text)).collect()
}

fn print_header() {
    say!(
        "{:58}{:>11}{:>13}{:>7}{:>9}{:>15}",
        "model (N nodes, K clients)",
        "states",
        "transitions",
        "depth",
        "seconds",
        "M trans/s/core"
    );
}

/// Explores one model of the *shipped* lock, which is the real one, without a planted bug.
fn explore(args: &Args, bounds: &Bounds) -> Result<model::Outcome, Error> {
    let budget = Budget { threads: args.jobs, max_states: args.max_states };
    let spinner = spinner(&bounds.name())?;
    let outcome = if args.shared {
        model::explore(&Shared::new(Shipped), bounds, &budget)?
    } else {
        explore_shipped(bounds, &budget)?
    };
    spinner.finish_and_clear();
    Ok(outcome)
}

/// Prints the result of a model, and writes the artefacts of its violation.
fn report(args: &Args, bounds: &Bounds, outcome: &model::Outcome) -> Result<CaseResult, Error> {
    say!("{}", format_row(outcome));

    let result = judge(args, outcome);
    if let Some(story) = &outcome.violation {
        let command = replay_command(args, &outcome.name);
        say_text!("{}", artefacts::indented(&story.to_string()));
        let case = artefacts::case_from_trace(story, bounds.nodes, bounds.clients, &command);
        args.output.write(&format!("model-{}", artefacts::slug(&outcome.name)), &case)?;
    } else if let CaseResult::Unknown { why } = &result {
        say!("  {why}");
    }
    Ok(result)
}

fn format_row(outcome: &model::Outcome) -> String {
    format!(
        "{:58}{:>11}{:>13}{:>7}{:>9.2}{:>15.2}",
        outcome.name,
        outcome.states,
        outcome.transitions,
        outcome.depth,
        outcome.elapsed.as_secs_f64(),
        outcome.rate() as f64 / MILLION
    )
}

/// Returns the command that explores this model again.
fn replay_command(args: &Args, name: &str) -> String {
    let nightly = if args.nightly { " --nightly" } else { "" };
    let shared = if args.shared { " --shared" } else { "" };
    format!("redlatch-harness model{nightly}{shared} --only '{name}'")
}

/// Returns the verdict on a model. It passes only if it has no violation, and was explored
/// completely.
fn judge(args: &Args, outcome: &model::Outcome) -> CaseResult {
    if let Some(story) = &outcome.violation {
        return CaseResult::Violated {
            invariant: story.invariant.to_string(),
            story: story.end.clone(),
            replay: replay_command(args, &outcome.name),
        };
    }

    if !outcome.complete {
        let why = format!("given up after {} states; --max-states allows more", outcome.states);
        return CaseResult::Unknown { why };
    }

    // Treat the result as inconclusive if the model never reached a situation that it was built to
    // test.
    if !outcome.missing.is_empty() {
        let why = format!("never happened, so this proves little: {}", outcome.missing.join(", "));
        return CaseResult::Unknown { why };
    }
    CaseResult::Valid
}
