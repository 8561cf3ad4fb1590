//! Executes the runs of a scorecard, and enters their results into its cells.
//!
//! A cell is one client in one scenario. It counts findings by *headline*, a short name such as
//! "two holders". A *failure* is a violation or a warning, while `live` accepts a *remark*.
//! Each cell also links to the *timeline* of one run, a web page that shows what happened.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use redlatch_harness::check::Invariant;
use redlatch_harness::live::campaign::{Job, campaign_at};
use redlatch_harness::live::run::{Judged, Rigor, Verdict};
use redlatch_harness::live::scale::Scale;
use redlatch_harness::live::scenario::SCENARIOS;
use redlatch_harness::live::scorecard::{Cell, Column, Scorecard, WRITE_REJECTED};
use redlatch_harness::report;

use super::schedule::ScheduledJob;
use super::{Args, Client, replay_command};
use crate::cli::Error;
use crate::cli::artefacts::slug;
use crate::cli::nodes::Nodes;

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
                Ok(run) => self.record_run(job, &run, nodes_of(job, jobs).unwrap_or(nodes)),
                Err(error) => self.record_untested(job, &error.to_string()),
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

    /// Records and prints why a job has tested nothing.
    fn record_untested(&mut self, job: &Job, why: &str) {
        let Some(Position { column, row }) = self.position(job) else { return };
        print_result(job, why);
        mark_inconclusive(&mut self.card.clients[column].cells[row], why);
    }

    /// Enters a finished run into its cell, and prints its result.
    fn record_run(&mut self, job: &Job, run: &Judged, nodes: &Nodes) {
        let Some(position) = self.position(job) else { return };
        let column = &mut self.card.clients[position.column];
        let cell = &mut column.cells[position.row];

        // One rule judges all clients, whatever they declare.
        let mut failures = Vec::new();
        for found in run.failures(Rigor::Strict) {
            failures.push(found.harm().headline());
            cell.add_named(found.harm().headline(), &found.story());
        }
        match run.verdict(Rigor::Strict) {
            Verdict::Untested(why) => return self.record_untested(job, &why.to_string()),
            Verdict::Unknown(why) => mark_inconclusive(cell, why),
            Verdict::Passed | Verdict::Warned | Verdict::Failed(_) => {
                cell.runs += 1;
                cell.unknown = None;
            }
        }

        let remarks = collect_remarks(run, &failures);
        for (headline, description) in &remarks {
            cell.add_remark(headline, description);
        }
        update_client_details(column, run);
        print_result(job, &summary(run, &failures));

        // A cell links to the run with the most distinct findings.
        let finding_count = failures.len() + remarks.len();
        let previous_count = self.findings_in_timeline.get(&position);
        if previous_count.is_none_or(|previous| finding_count > *previous) {
            self.findings_in_timeline.insert(position, finding_count);
            self.write_timeline(run, position, nodes);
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
    fn write_timeline(&mut self, run: &Judged, position: Position, nodes: &Nodes) {
        let column = &mut self.card.clients[position.column];
        let name = slug(&column.adapter);
        let folder = self.args.artefacts.join(format!("{name}-{}", run.plan.scenario));

        // The command has to repeat this run, not the first of the cell.
        let cell = &mut column.cells[position.row];
        cell.replay = replay_command(self.args, nodes, &run.plan, run.scale, &column.adapter);

        match report::write(&folder, &run.case(cell.replay.clone())) {
            Ok(files) => cell.timeline = Some(files.html.display().to_string()),
            Err(error) => {
                let message = format!("cannot write {}: {error}", folder.display());
                self.write_error.get_or_insert(message.into());
            }
        }
    }
}

/// Returns the server of `job`, which is a clone of one of `jobs`.
///
/// Each scheduled job has its own `Arc<Setup>`, so that pointer leads back to the original.
fn nodes_of<'a>(job: &Job, jobs: &'a [ScheduledJob]) -> Option<&'a Nodes> {
    let scheduled = jobs.iter().find(|other| Arc::ptr_eq(&other.job.setup, &job.setup));
    scheduled.map(|scheduled| &scheduled.nodes)
}

/// Stores how the client described itself in its greeting, and adds up its lost locks.
fn update_client_details(column: &mut Column, run: &Judged) {
    column.title.clone_from(&run.hello.name);
    column.caps.clone_from(&run.hello.abilities);

    let (lost, reported_in_time) = &mut column.losses;
    *lost += run.counts.losses;
    *reported_in_time += run.counts.losses_in_time;
}

/// Notes why a cell has no verdict, unless another run has given it one.
fn mark_inconclusive(cell: &mut Cell, why: &str) {
    if cell.runs == 0 {
        cell.unknown = Some(why.to_owned());
    }
}

/// Describes the result of a run in one line.
fn summary(run: &Judged, failures: &[&str]) -> String {
    let mut text = match failures {
        [] if run.unknown().is_some() => "unknown".to_owned(),
        [] => "passed".to_owned(),
        _ => failures.join(", "),
    };
    if let Some(why) = run.unknown() {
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
/// table must still show them.
fn collect_remarks<'a>(run: &'a Judged, failures: &[&str]) -> BTreeMap<&'static str, &'a str> {
    let mut remarks = BTreeMap::new();
    for finding in run.findings.iter().map(|found| &found.finding) {
        // `Mutex` is broken by two holders, and `Witness` by a holder without a majority of nodes.
        let breaks_exclusion = matches!(finding.invariant, Invariant::Mutex | Invariant::Witness);
        if breaks_exclusion && !failures.contains(&finding.headline()) {
            remarks.insert(finding.headline(), finding.story.as_str());
        }
    }

    if run.counts.rejected_writes > 0 {
        remarks.insert(WRITE_REJECTED, "the resource rejected the fence of a former holder");
    }
    remarks
}
