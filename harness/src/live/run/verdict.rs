//! The last step of a run: turns its record into a result and a report.
//!
//! The judge lists everything that went wrong as *findings*. A finding is a *violation* if the
//! client claims to prevent it under this scenario's faults, and otherwise a *warning*. For
//! example, two holders after a node has lost its data count only against a client that claims a
//! restart guard. A run can also be *inconclusive*, which `coverage` decides.

mod blind_spots;
mod coverage;
mod explain;

use std::time::Duration;

use self::coverage::why_inconclusive;
use self::explain::{remedy, with_circumstances};
use super::Run;
use super::context::Context;
use crate::check::{Invariant, Violation};
use crate::history::{Event, History};
use crate::live::adapter::{Ability, Hello};
use crate::live::judge::{Finding, Judgement, Problem, judge_at};
use crate::live::plan::Plan;
use crate::live::record::{Record, nanos};
use crate::live::scale::Scale;
use crate::live::scenario::Scenario;
use crate::report::{Case, Fault, Shape};

// Reasons for an inconclusive run, with which `Run::unknown` can begin. Callers look for them to
// decide whether to repeat the run.

/// The machine stalled, so the run needs longer times.
pub(in crate::live) const TOO_BUSY: &str = "the machine was too busy";
/// A fault waited in vain for client 0 to get a lock.
pub(in crate::live) const NO_LOCK: &str = "c0 got no lock during the fault";
/// A fault affected no client.
pub(in crate::live) const FAULT_MISSED: &str = "the fault did not happen in time";
/// A fault targets the lock's key, but the harness found no such key on the nodes.
pub(in crate::live) const NO_KEY: &str = "this fault needs the lock's key";

/// A run that has ended, and has yet to be judged.
pub(super) struct FinishedRun<'a> {
    pub(super) scenario: &'a Scenario,
    /// The plan as it was given, which the report includes for a replay.
    pub(super) original_plan: &'a Plan,
    /// The plan as it was carried out, with its times stretched by `scale`.
    pub(super) plan: &'a Plan,
    pub(super) scale: Scale,
    pub(super) record: &'a Record,
    pub(super) context: &'a Context,
    /// The client's description of itself.
    pub(super) hello: Hello,
    pub(super) elapsed: Duration,
}

/// The findings that are reported, by whether they fail the run.
#[derive(Default)]
struct ReportedFindings {
    violations: Vec<Finding>,
    warnings: Vec<Finding>,
}

impl FinishedRun<'_> {
    /// Judges the run, and builds its report.
    pub(super) fn into_verdict(self) -> Run {
        // `judgement` keeps all findings. `reported` has explained copies of those that users see.
        let mut judgement = self.judge();
        let mut reported = self.classify(&judgement.findings);

        // The rules of `adapter check` ran without faults, so no scenario excuses their findings.
        let unconditional = self.adapter_findings();
        judgement.findings.extend_from_slice(&unconditional.violations);
        judgement.findings.extend_from_slice(&unconditional.warnings);
        reported.violations.extend(unconditional.violations);
        reported.warnings.extend(unconditional.warnings);

        let inconclusive_reason = why_inconclusive(&self, &judgement);
        let report = self.report(reported.main_finding(), inconclusive_reason.as_deref());

        Run {
            plan: self.original_plan.clone(),
            hello: self.hello,
            judgement,
            violations: reported.violations,
            warnings: reported.warnings,
            unknown: inconclusive_reason,
            case: report,
        }
    }

    /// Collects the findings in the record, in the clients' commands and in their output.
    fn judge(&self) -> Judgement {
        let Judgement { findings: in_record, counts } = judge_at(self.record, self.scale);

        // Crashes and unsafe commands come first, because they cause the other findings.
        let mut findings = self.client_crashes();
        findings.extend_from_slice(&self.context.unsafe_commands);
        findings.extend(in_record.into_iter().filter(|finding| self.context.can_judge(finding)));

        Judgement { findings, counts }
    }

    /// Returns a finding for each client whose process died, other than through a fault.
    fn client_crashes(&self) -> Vec<Finding> {
        // Unless all clients have had a lock, the setup may be at fault.
        if self.context.warm_up_error.is_some() {
            return Vec::new();
        }

        let mut crashes = Vec::new();
        for (client, output) in self.context.outputs.iter().enumerate() {
            if let Some(at) = output.crashed_at
                && let Some(error) = &output.fatal_error
            {
                crashes.push(Finding {
                    // Reports show this pair of invariant and problem as "crashes".
                    invariant: Invariant::Termination,
                    problem: Problem::Stuck,
                    at,
                    client: Some(client),
                    story: format!("c{client} died: {error}"),
                });
            }
        }
        crashes
    }

    /// Sorts findings into violations and warnings, and adds an explanation to each.
    fn classify(&self, findings: &[Finding]) -> ReportedFindings {
        let abilities = &self.record.caps;
        let mut reported = ReportedFindings::default();

        for finding in findings {
            let is_worth_reporting = self.scenario.is_told(finding, abilities);
            if !is_worth_reporting {
                continue;
            }

            let mut explained = with_circumstances(finding, self);
            if self.scenario.is_broken_promise(finding, abilities) {
                reported.violations.push(explained);
            } else {
                if let Some(advice) = remedy(self.scenario, finding) {
                    explained.story = format!("{}. {advice}", explained.story);
                }
                reported.warnings.push(explained);
            }
        }
        reported
    }

    /// Converts the bugs that the rules of `adapter check` found after the workload had ended.
    fn adapter_findings(&self) -> ReportedFindings {
        let at = self.record.ended;
        let to_finding =
            |((invariant, problem), story)| Finding { invariant, problem, at, client: None, story };

        // A bug is *doubtful* if a correct client could look the same.
        let bugs = &self.context.adapter_bugs;
        ReportedFindings {
            violations: bugs.certain.iter().cloned().map(to_finding).collect(),
            warnings: bugs.doubtful.iter().cloned().map(to_finding).collect(),
        }
    }

    /// Builds the report, whose timeline illustrates `main_finding`.
    fn report(&self, main_finding: Option<&Finding>, inconclusive_reason: Option<&str>) -> Case {
        let mut remarks = Vec::new();
        if main_finding.is_none()
            && let Some(reason) = inconclusive_reason
        {
            remarks.push(format!("Unknown: {reason}."));
        }
        remarks.extend(self.context.skipped_checks());

        let mut events = self.context.traffic_events.clone();
        events.extend(&self.record.events);
        // Events long after a finding do not help to explain it.
        let timeline_end = main_finding.map(|finding| finding.at + self.record.ttl);

        Case {
            tier: "live".to_owned(),
            title: format!("{}: {}", self.plan.scenario, self.hello.name),
            seed: Some(self.plan.seed),
            elapsed: self.elapsed,
            shape: self.report_shape(),
            plan: Some(self.original_plan.to_json_pretty()),
            history: history(events, timeline_end),
            violation: main_finding.map(|finding| Violation {
                invariant: finding.invariant,
                time: nanos(finding.at),
                client: finding.client,
                story: finding.story.clone(),
            }),
            // Despite its name, this field takes any remarks on the result.
            proven: one_per_line(&remarks),
            ..Case::default()
        }
    }

    /// Describes the sizes and the faults of the run for its report.
    fn report_shape(&self) -> Shape {
        let Plan { shape, faults, .. } = self.plan;
        let faults = faults
            .iter()
            .map(|fault| Fault::new(fault.target, fault.kind, shape.clients, shape.nodes));

        Shape {
            nodes: self.record.nodes,
            clients: self.record.clients,
            resources: shape.resources.into(),
            majority: self.record.majority(),
            // Whether the client claims a restart guard.
            guarded: self.record.can(Ability::Guard),
            faults: faults.collect(),
        }
    }
}

impl ReportedFindings {
    /// Chooses the finding that the report's timeline shows.
    fn main_finding(&self) -> Option<&Finding> {
        let gravest = if self.violations.is_empty() { &self.warnings } else { &self.violations };

        // Two holders make a clearer picture than the loss of keys that led to them.
        let two_holders = gravest.iter().find(|finding| finding.invariant == Invariant::Mutex);
        two_holders.or(gravest.first())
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
