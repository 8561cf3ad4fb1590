//! The `bugs` command: tests the simulator and the model checker themselves.
//!
//! A *planted bug* is a deliberately broken variant of the lock. The usual verdict is reversed
//! here: a bug passes if the checks find the violation that it is expected to cause.

use std::time::Instant;

use redlatch_simulator::internal::CaseResult;
use redlatch_simulator::internal::bugs::{
    BUGS, Entry, Evidence, Finding, Place as Checker, Report, Row, Verdict as Detection, run_one,
};

use super::artefacts::{self, OutputPaths};
use super::{Error, Verdict, heading, spinner};
use crate::live::count;
use crate::model::Budget;
use crate::report::Case;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The ids of the bugs to plant, such as M05 [default: all]
    #[arg(value_name = "ID")]
    ids: Vec<String>,
    /// Writes the artefacts of every bug that is found: the story of each bug, with its timeline
    #[arg(long)]
    stories: bool,
    #[command(flatten)]
    output: OutputPaths,
}

pub(crate) fn run(args: &Args) -> Result<Verdict, Error> {
    let wanted = select(&args.ids)?;
    say!("{}", heading(&count(wanted.len(), "planted bug")));

    let mut report = Report { rows: Vec::new() };
    let mut outcomes = Vec::new();
    for bug in wanted {
        let began = Instant::now();
        let title = format!("{} {}", bug.id, bug.description);
        let spinner = spinner(&title)?;
        let row = run_one(bug.id, Budget::default()).ok_or("a bug has vanished")?;
        spinner.finish_and_clear();

        say!("{row}");
        if args.stories
            && let Detection::Found(finding) = &row.verdict
        {
            let name = format!("bugs-{}", bug.id);
            args.output.write(&name, &build_case(bug, finding))?;
        }
        outcomes.push(artefacts::outcome("bugs", &title, began.elapsed(), judge(&row)));
        report.rows.push(row);
    }

    say!("{report}");
    args.output.conclude("bugs", outcomes)
}

/// Returns the bugs with these ids, or all bugs if there is no id.
fn select(ids: &[String]) -> Result<Vec<&'static Entry>, Error> {
    let is_known = |id: &str| BUGS.iter().any(|bug| bug.id.eq_ignore_ascii_case(id));
    if let Some(id) = ids.iter().find(|id| !is_known(id)) {
        let known: Vec<&str> = BUGS.iter().map(|bug| bug.id).collect();
        return Err(format!("there is no bug {id:?}; there are {}", known.join(", ")).into());
    }

    let is_named = |bug: &Entry| ids.iter().any(|id| id.eq_ignore_ascii_case(bug.id));
    Ok(BUGS.iter().filter(|bug| ids.is_empty() || is_named(bug)).collect())
}

/// Returns the command that tests this bug again.
fn replay_command(bug: &Entry) -> String {
    format!("redlatch-harness bugs {} --stories", bug.id)
}

/// Returns `Valid` if the search for the planted bug had the expected result, and else `Violated`.
fn judge(row: &Row) -> CaseResult {
    if row.is_as_expected() {
        return CaseResult::Valid;
    }
    CaseResult::Violated {
        invariant: row.bug.found_by.to_string(),
        story: row.to_string(),
        replay: replay_command(row.bug),
    }
}

/// Builds the report that shows how a bug was found.
fn build_case(bug: &Entry, finding: &Finding) -> Case {
    let replay = replay_command(bug);
    let case = match &finding.evidence {
        Evidence::Story(story) => {
            let (nodes, clients) = match bug.place {
                Checker::Model(make_bounds) => {
                    let bounds = make_bounds();
                    (bounds.nodes, bounds.clients)
                }
                // This arm is never taken: the evidence is a `Story`, which only the model checker
                // produces.
                Checker::Simulator(..) => (0, 0),
            };
            artefacts::case_from_trace(story, nodes, clients, &replay)
        }
        Evidence::Counterexample(found) => Case::of(found, "bugs", &replay),
    };

    Case {
        tier: "bugs".to_owned(),
        title: format!("planted bug {}: {}", bug.id, bug.description),
        elapsed: finding.elapsed,
        ..case
    }
}
