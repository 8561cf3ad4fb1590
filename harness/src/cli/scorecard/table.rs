//! Executes the runs of a scorecard, and enters their results into its cells.
//!
//! A cell is one client in one scenario. It counts findings by *headline*, a short name such as
//! "two holders". A *failure* is a violation or a warning, while `live` accepts a *remark*.
//! Each cell also links to the *timeline* of one run, a web page that shows what happened.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use redlatch_harness::check::Invariant;
use redlatch_harness::live::campaign::{Job, campaign_at};
use redlatch_harness::live::run::{Run, RunError};
use redlatch_harness::live::scale::Scale;
use redlatch_harness::live::scenario::SCENARIOS;
use redlatch_harness::live::scorecard::{Cell, Column, Scorecard, WRITE_REJECTED};
use redlatch_harness::report::{self, Case};

use super::schedule::ScheduledJob;
use super::{Args, Client};
use crate::cli::Error;
use crate::cli::artefacts::slug;

/// A scorecard that is being filled with results.
pub(super) struct Table<'a> {
    args: &'a Args,
    pub(super) card: Scorecard,
    /// For each cell with a timeline, how many distinct findings that timeline shows.
    findings_in_timeline: HashMap<Position, usize>,
    /// The first failure to write a timeline. It does not stop the runs.
    write_error: Option<Error>,
}

/// The position of a cell.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Position {
    /// An index into the scorecard's clients.
    column: usize,
    /// An index into `SCENARIOS`.
    row: usize,
}

impl<'a> Table<'a> {
    pub(super) fn new(args: &'a Args, card: Scorecard) -> Self {
        Self { args, card, findings_in_timeline: HashMap::new(), write_error: None }
    }

    /// Runs the jobs client by client, and enters their results.
    ///
    /// A `Scale` stretches all times of a batch of runs. Each client needs its own, because some
    /// libraries can set a ttl only in whole seconds.
    pub(super) fn run_jobs(&mut self, jobs: &[ScheduledJob], clients: &[Client]) {
        let nodes = &self.args.nodes;
        let parallelism = nodes.jobs(self.args.jobs);
        let deadline = None;
        let custom_ttl = None;

        for client in clients {
            let mut client_jobs: Vec<Job> =
                jobs.iter().map(|scheduled| scheduled.job.clone()).collect();
            client_jobs.retain(|job| job.setup.adapter.name == client.adapter.name);

            let scale = Scale::new(nodes.pace(), custom_ttl).within(client.limits);
            campaign_at(client_jobs, parallelism, deadline, scale, |job, _, result| match result {
                Ok(run) => self.record_run(job, &run, replay_of(job, jobs)),
                Err(error) => self.record_error(job, &error),
            });
        }
    }

    /// Returns the scorecard, unless a timeline could not be written.
    pub(super) fn finish(self) -> Result<Scorecard, Error> {
        match self.write_error {
            Some(error) => Err(error),
            None => Ok(self.card),
        }
    }

    /// Records and prints why a job could not run.
    fn record_error(&mut self, job: &Job, error: &RunError) {
        let Some(Position { column, row }) = self.position(job) else { return };

        let reason = error.to_string();
        print_result(job, &reason);
        mark_inconclusive(&mut self.card.clients[column].cells[row], &reason);
    }

    /// Enters a finished run into its cell, and prints its result.
    fn record_run(&mut self, job: &Job, run: &Run, replay: &str) {
        let Some(position) = self.position(job) else { return };
        let column = &mut self.card.clients[position.column];
        if let Some(reason) = run.untested() {
            print_result(job, reason);
            mark_inconclusive(&mut column.cells[position.row], reason);
            return;
        }
        update_client_details(column, run);

        let cell = &mut column.cells[position.row];
        let failures = add_failures(cell, run);
        let remarks = collect_remarks(run, &failures);
        for (headline, description) in &remarks {
            cell.add_remark(headline, description);
        }
        count_if_conclusive(cell, run, &failures);
        print_result(job, &summary(run, &failures));

        // A cell links to the run with the most distinct findings.
        let finding_count = failures.len() + remarks.len();
        let previous_count = self.findings_in_timeline.get(&position);
        if previous_count.is_none_or(|previous| finding_count > *previous) {
            self.findings_in_timeline.insert(position, finding_count);
            self.write_timeline(run, position, replay);
        }
    }

    /// Finds the cell of a job. Every scheduled job has one.
    fn position(&self, job: &Job) -> Option<Position> {
        let adapter = &job.setup.adapter.name;
        let column = self.card.clients.iter().position(|client| client.adapter == *adapter)?;
        let row = SCENARIOS.iter().position(|scenario| scenario.name == job.plan.scenario)?;
        Some(Position { column, row })
    }

    /// Writes the timeline of a run, and links its cell to it.
    fn write_timeline(&mut self, run: &Run, position: Position, replay: &str) {
        let column = &mut self.card.clients[position.column];
        let name = slug(&column.adapter);
        let folder = self.args.artefacts.join(format!("{name}-{}", run.plan.scenario));

        // The command has to repeat this run, not the first of the cell.
        let cell = &mut column.cells[position.row];
        replay.clone_into(&mut cell.replay);

        let case = Case { replay: cell.replay.clone(), ..run.case.clone() };
        match report::write(&folder, &case) {
            Ok(files) => cell.timeline = Some(files.html.display().to_string()),
            Err(error) => {
                let message = format!("cannot write {}: {error}", folder.display());
                self.write_error.get_or_insert(message.into());
            }
        }
    }
}

/// Returns the command that repeats `job`, which is a clone of one of `jobs`.
///
/// Each scheduled job has its own `Arc<Setup>`, so that pointer leads back to the original.
fn replay_of<'a>(job: &Job, jobs: &'a [ScheduledJob]) -> &'a str {
    let scheduled = jobs.iter().find(|other| Arc::ptr_eq(&other.job.setup, &job.setup));
    scheduled.map_or("", |scheduled| &scheduled.replay)
}

/// Stores how the client described itself in its greeting, and adds up its lost locks.
fn update_client_details(column: &mut Column, run: &Run) {
    column.title.clone_from(&run.hello.name);
    column.caps.clone_from(&run.hello.abilities);

    let (lost, reported_in_time) = &mut column.losses;
    *lost += run.judgement.counts.losses;
    *reported_in_time += run.judgement.counts.losses_in_time;
}

/// Counts a run that has passed or failed. A failure counts even if the rest was inconclusive.
fn count_if_conclusive(cell: &mut Cell, run: &Run, failures: &[&str]) {
    if let Some(reason) = &run.unknown
        && failures.is_empty()
    {
        mark_inconclusive(cell, reason);
        return;
    }

    cell.runs += 1;
    cell.unknown = None;
}

/// Notes why a cell has no verdict, unless another run has given it one.
fn mark_inconclusive(cell: &mut Cell, why: &str) {
    if cell.runs == 0 {
        cell.unknown = Some(why.to_owned());
    }
}

/// Adds the first finding with each headline to the cell, and returns the headlines.
///
/// Warnings, which a client does not claim to prevent, count too: one rule judges all clients.
fn add_failures(cell: &mut Cell, run: &Run) -> Vec<&'static str> {
    let mut headlines = Vec::new();
    for finding in run.violations.iter().chain(&run.warnings) {
        if !headlines.contains(&finding.headline()) {
            headlines.push(finding.headline());
            cell.add_named(finding.headline(), &finding.story);
        }
    }
    headlines
}

/// Describes the result of a run in one line.
fn summary(run: &Run, failures: &[&str]) -> String {
    let mut text = match failures {
        [] if run.unknown.is_some() => "unknown".to_owned(),
        [] => "passed".to_owned(),
        _ => failures.join(", "),
    };
    if let Some(why) = &run.unknown {
        text = format!("{text} ({why})");
    }
    text.lines().next().unwrap_or_default().to_owned()
}

fn print_result(job: &Job, result: &str) {
    say!("{:<18}{:<22}{result}", job.setup.adapter.name, job.plan.scenario);
}

/// Returns a run's observations other than its `failures`, as descriptions by headline.
///
/// If fencing tokens make two holders harmless, they are neither a violation nor a warning. The
/// table must still show them, so this reads the unfiltered `judgement.findings`.
fn collect_remarks<'a>(run: &'a Run, failures: &[&str]) -> BTreeMap<&'static str, &'a str> {
    let mut remarks = BTreeMap::new();
    for finding in &run.judgement.findings {
        // `Mutex` is broken by two holders, and `Witness` by a holder without a majority of nodes.
        let breaks_exclusion = matches!(finding.invariant, Invariant::Mutex | Invariant::Witness);
        if breaks_exclusion && !failures.contains(&finding.headline()) {
            remarks.insert(finding.headline(), finding.story.as_str());
        }
    }

    if run.judgement.counts.rejected_writes > 0 {
        remarks.insert(WRITE_REJECTED, "the resource rejected the fence of a former holder");
    }
    remarks
}
