//! `model`: every interleaving, within bounds.

use std::num::NonZeroUsize;

use redlatch_harness::model::{self, Bounds, Budget};
use redlatch_harness::report::CaseResult;
use redlatch_harness::system::{Shared, Shipped};

use super::artefacts::{self, Place};
use super::{Error, Verdict, heading, spinner};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The larger models as well; they take minutes and gigabytes
    #[arg(long)]
    nightly: bool,
    /// The models of one writer beside readers instead
    #[arg(long, conflicts_with = "nightly")]
    shared: bool,
    /// Only the model of this name, or else those whose name has this in it
    #[arg(long, value_name = "TEXT")]
    only: Option<String>,
    /// How many threads [default: one per core]
    #[arg(long)]
    jobs: Option<NonZeroUsize>,
    /// Gives a model up when it has more states than this
    #[arg(long, alias = "states-max", default_value_t = Budget::default().max_states)]
    max_states: usize,
    #[command(flatten)]
    place: Place,
}

pub(crate) fn run(args: &Args) -> Result<Verdict, Error> {
    let models = match args.nightly {
        true => model::nightly(),
        false if args.shared => model::with_readers(),
        false => model::every_commit(),
    };
    let is_named = |text: &String| models.iter().any(|bounds| bounds.name() == *text);
    let wanted = |bounds: &&Bounds| match &args.only {
        None => true,
        Some(text) if is_named(text) => bounds.name() == *text,
        Some(text) => bounds.name().contains(text.as_str()),
    };
    let models: Vec<&Bounds> = models.iter().filter(wanted).collect();
    say!("{}", heading(&format!("{} models", models.len())));
    if models.is_empty() {
        say!("no model has such a name; `redlatch-harness model --nightly` lists them all");
        return Ok(Verdict::Unknown);
    }
    say!(
        "{:58}{:>11}{:>13}{:>7}{:>9}{:>15}",
        "model (N nodes, K clients)",
        "states",
        "transitions",
        "depth",
        "seconds",
        "M trans/s/core"
    );
    let budget = Budget { threads: args.jobs, max_states: args.max_states };
    let (mut outcomes, mut transitions, mut core_seconds) = (Vec::new(), 0, 0.0);
    for bounds in models {
        let spinner = spinner(&bounds.name())?;
        let outcome = match args.shared {
            true => model::explore(&Shared::new(Shipped), bounds, &budget)?,
            false => model::explore_shipped(bounds, &budget)?,
        };
        spinner.finish_and_clear();
        transitions += outcome.transitions;
        core_seconds += outcome.elapsed.as_secs_f64() * outcome.threads as f64;
        say!("{}", row(&outcome));
        let told = judge(args, &outcome);
        if let Some(story) = &outcome.violation {
            let command = command(args, &outcome.name);
            tell!("{}", artefacts::indented(&story.to_string()));
            let case = artefacts::of_story(story, bounds.nodes, bounds.clients, &command);
            args.place.write(&format!("model-{}", artefacts::folder(&outcome.name)), &case)?;
        } else if let CaseResult::Unknown { why } = &told {
            say!("  {why}");
        }
        outcomes.push(artefacts::outcome("model", &outcome.name, outcome.elapsed, told));
    }
    say!(
        "{transitions} transitions, {:.2} M a second and core",
        transitions as f64 / core_seconds.max(1e-3) / 1e6
    );
    args.place.conclude("model", outcomes, None)
}

fn row(outcome: &model::Outcome) -> String {
    format!(
        "{:58}{:>11}{:>13}{:>7}{:>9.2}{:>15.2}",
        outcome.name,
        outcome.states,
        outcome.transitions,
        outcome.depth,
        outcome.elapsed.as_secs_f64(),
        outcome.rate() as f64 / 1e6
    )
}

/// The command that explores this model again.
fn command(args: &Args, name: &str) -> String {
    let nightly = if args.nightly { " --nightly" } else { "" };
    let shared = if args.shared { " --shared" } else { "" };
    format!("redlatch-harness model{nightly}{shared} --only '{name}'")
}

fn judge(args: &Args, outcome: &model::Outcome) -> CaseResult {
    if let Some(story) = &outcome.violation {
        return CaseResult::Violated {
            invariant: story.invariant.to_string(),
            story: story.end.clone(),
            replay: command(args, &outcome.name),
        };
    }
    let why = match (outcome.complete, outcome.missing.as_slice()) {
        (true, []) => return CaseResult::Valid,
        (false, _) => format!("given up after {} states; --max-states allows more", outcome.states),
        (true, missing) => format!("never happened, so this proves little: {}", missing.join(", ")),
    };
    CaseResult::Unknown { why }
}
