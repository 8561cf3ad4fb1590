//! The last step of a run: turns its record into a result and a report.
//!
//! Everything that went wrong is a *finding*. Most findings come from the workload, in which
//! clients contend for locks under faults. The scenario `calm` then also makes fixed sequences of
//! calls on healthy nodes, which can reveal further bugs.
//!
//! Each finding gets a `Grade`, which decides whether it is a *violation* that fails the run, a
//! *warning*, or neither. Apart from that, `coverage` decides whether the run has tested enough.

mod blind_spots;
mod coverage;
mod explain;
mod report;

use std::time::Duration;

pub(in crate::live) use self::blind_spots::TOO_BUSY;
pub(in crate::live) use self::coverage::{FAULT_MISSED, NO_KEY, NO_LOCK};
use self::explain::{with_circumstances, with_circumstances_and_remedy};
pub(in crate::live) use self::report::history;
use super::Run;
use super::context::Context;
use crate::check::Invariant;
use crate::live::adapter::Hello;
use crate::live::judge::{Finding, Judgement, Problem, judge_at};
use crate::live::plan::Plan;
use crate::live::record::Record;
use crate::live::scale::Scale;
use crate::live::scenario::Scenario;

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

/// How far the client is to blame for a finding.
#[derive(Clone, Copy)]
enum Grade {
    /// The client claims to prevent this under the scenario's faults.
    BrokenPromise,
    /// The client makes no such claim. For example, it has no restart guard, and there were two
    /// holders after a node had lost its data.
    Weakness,
    /// The scenario's faults are bound to cause this, so it is not worth reporting.
    Expected,
    /// A fixed sequence of calls went wrong, with no fault to excuse it.
    CertainBug,
    /// Like `CertainBug`, but a correct client could look the same.
    DoubtfulBug,
}

impl FinishedRun<'_> {
    /// Judges the run, and builds its report.
    pub(super) fn into_verdict(self) -> Run {
        let workload = self.judge_workload();
        let mut graded = self.grade_workload(workload.findings);
        graded.extend(self.grade_call_sequences());

        let mut violations = Vec::new();
        let mut warnings = Vec::new();
        for (grade, finding) in &graded {
            match grade {
                Grade::BrokenPromise => violations.push(with_circumstances(finding, &self)),
                Grade::Weakness => warnings.push(with_circumstances_and_remedy(finding, &self)),
                Grade::Expected => {}
                // These bugs come with their own explanation.
                Grade::CertainBug => violations.push(finding.clone()),
                Grade::DoubtfulBug => warnings.push(finding.clone()),
            }
        }

        let findings = graded.into_iter().map(|(_, finding)| finding).collect();
        self.into_run(Judgement { findings, counts: workload.counts }, violations, warnings)
    }

    /// Collects the findings in the record, in the clients' commands and in their output.
    fn judge_workload(&self) -> Judgement {
        let mut recorded = judge_at(self.record, self.scale);
        recorded.findings.retain(|finding| self.context.can_judge(finding));

        // Crashes and unsafe commands come first, because they cause the other findings.
        let mut findings = self.client_crashes();
        findings.extend_from_slice(&self.context.unsafe_commands);
        findings.extend(recorded.findings);

        Judgement { findings, counts: recorded.counts }
    }

    /// Returns a finding for each client whose process died, other than through a fault.
    fn client_crashes(&self) -> Vec<Finding> {
        // Unless all clients have had a lock, the setup may be at fault. So may libfaketime.
        if self.context.warm_up_error.is_some() || self.context.skew.is_some() {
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

    /// Grades findings by what the client claims to prevent in this scenario.
    fn grade_workload(&self, findings: Vec<Finding>) -> Vec<(Grade, Finding)> {
        let mut graded = Vec::new();
        for finding in findings {
            let grade = if self.is_expected(&finding) {
                Grade::Expected
            } else if self.is_broken_promise(&finding) {
                Grade::BrokenPromise
            } else {
                Grade::Weakness
            };
            graded.push((grade, finding));
        }
        graded
    }

    /// Returns the bugs that the fixed sequences of calls revealed, after the workload had ended.
    fn grade_call_sequences(&self) -> Vec<(Grade, Finding)> {
        let at = self.record.ended;
        let to_finding =
            |((invariant, problem), story)| Finding { invariant, problem, at, client: None, story };

        let mut graded = Vec::new();
        for bug in &self.context.adapter_bugs.certain {
            graded.push((Grade::CertainBug, to_finding(bug.clone())));
        }
        for bug in &self.context.adapter_bugs.doubtful {
            graded.push((Grade::DoubtfulBug, to_finding(bug.clone())));
        }
        graded
    }

    /// Whether the scenario causes `finding` on purpose, and so does not tell the user about it.
    fn is_expected(&self, finding: &Finding) -> bool {
        !self.scenario.is_told(finding, &self.record.caps)
    }

    /// Whether the capabilities that the client claims should have prevented `finding`.
    fn is_broken_promise(&self, finding: &Finding) -> bool {
        self.scenario.is_broken_promise(finding, &self.record.caps)
    }

    /// Completes the result with its report, and with the reason why it is inconclusive, if it is.
    fn into_run(
        self,
        judgement: Judgement,
        violations: Vec<Finding>,
        warnings: Vec<Finding>,
    ) -> Run {
        let inconclusive_reason = coverage::why_inconclusive(&self, &judgement);
        let gravest_findings = if violations.is_empty() { &warnings } else { &violations };

        Run {
            case: report::build(&self, gravest_findings, inconclusive_reason.as_deref()),
            unknown: inconclusive_reason,
            plan: self.original_plan.clone(),
            hello: self.hello,
            judgement,
            violations,
            warnings,
        }
    }
}
