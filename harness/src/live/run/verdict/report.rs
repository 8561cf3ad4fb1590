//! Builds the report of a run: its setup, one finding, and the timeline that led to it.
//!
//! The simulator's reports have the same format, which is called a `Case`.

use std::time::Duration;

use super::FinishedRun;
use crate::check::{Invariant, Violation};
use crate::history::{Event, History};
use crate::live::adapter::Ability;
use crate::live::inject::jumps;
use crate::live::judge::Finding;
use crate::live::plan::Plan;
use crate::live::record::nanos;
use crate::live::run::Run;
use crate::report::{Case, Fault, Shape};

const IMITATED_JUMP: &str = "A jump of TIME: the harness only changed the ttls. A real jump needs \
    a server that it starts with libfaketime, goes forward, and is the only fault of that clock.";

impl Run {
    /// Returns how many jumps in the timeline have moved a server's `TIME`.
    #[doc(hidden)]
    #[must_use]
    pub fn real_jumps(&self) -> usize {
        jumps(&self.plan.faults, self.case.history.events()).filter(|is_real| *is_real).count()
    }
}

/// Builds a report that illustrates one of `findings`, or else says why the run is inconclusive.
pub(super) fn build(
    run: &FinishedRun<'_>,
    findings: &[Finding],
    inconclusive_reason: Option<&str>,
) -> Case {
    // Two holders make a clearer picture than the loss of keys that led to them.
    let two_holders = findings.iter().find(|finding| finding.invariant == Invariant::Mutex);
    let main_finding = two_holders.or(findings.first());

    let mut remarks = Vec::new();
    if findings.is_empty()
        && let Some(reason) = inconclusive_reason
    {
        remarks.push(format!("Unknown: {reason}."));
    }
    remarks.extend(run.context.skipped_checks());
    let has_imitated_jump = jumps(&run.plan.faults, &run.record.events).any(|is_real| !is_real);
    if has_imitated_jump && !run.context.is_simulated() {
        remarks.push(IMITATED_JUMP.to_owned());
    }

    let mut events = run.context.traffic_events.clone();
    events.extend(&run.record.events);
    // Events long after a finding do not help to explain it.
    let timeline_end = main_finding.map(|finding| finding.at + run.record.ttl);

    Case {
        tier: "live".to_owned(),
        title: format!("{}: {}", run.plan.scenario, run.hello.name),
        seed: Some(run.plan.seed),
        elapsed: run.elapsed,
        shape: shape_of(run),
        plan: Some(run.original_plan.to_json_pretty()),
        history: history(events, timeline_end),
        violation: main_finding.map(|finding| Violation {
            invariant: finding.invariant,
            time: nanos(finding.at),
            client: finding.client,
            story: finding.story.clone(),
        }),
        // The remarks say how much the run has proven.
        proven: one_per_line(&remarks),
        ..Case::default()
    }
}

/// Describes the sizes and the faults of the run.
fn shape_of(run: &FinishedRun<'_>) -> Shape {
    let Plan { shape, faults, .. } = run.plan;
    let faults =
        faults.iter().map(|fault| Fault::new(fault.target, fault.kind, shape.clients, shape.nodes));

    Shape {
        nodes: run.record.nodes,
        clients: run.record.clients,
        resources: shape.resources.into(),
        majority: run.record.majority(),
        // Whether the client claims a restart guard.
        guarded: run.record.can(Ability::Guard),
        faults: faults.collect(),
    }
}

/// Joins remarks so that each takes exactly one line. Returns `None` if there are none.
fn one_per_line(remarks: &[String]) -> Option<String> {
    if remarks.is_empty() {
        return None;
    }

    let lines: Vec<_> = remarks.iter().map(|remark| remark.replace('\n', " ")).collect();
    Some(lines.join("\n"))
}

/// Sorts `events` into a history, and leaves out those after `until`.
pub(in crate::live) fn history(mut events: Vec<Event>, until: Option<Duration>) -> History {
    let until = until.map_or(u64::MAX, nanos);
    events.sort_by_key(|event| event.time);

    let mut history = History::recording();
    for event in events.iter().take_while(|event| event.time <= until) {
        history.note(event.time, event.process, event.what);
    }
    history
}
