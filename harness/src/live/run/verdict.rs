//! The last step of a run: collects its findings, and decides how each counts against the client.
//!
//! Most findings come from the workload. The scenario `calm` adds the findings of its *trials*,
//! which test single rules. Separately, `coverage` decides whether the run has tested enough.

mod blind_spots;
mod coverage;
mod echoes;
mod explain;
mod own_deletion;

use std::time::Duration;

use self::explain::explain;
use super::context::Context;
use super::outcome::Run;
use crate::live::adapter::{Ability, Hello};
use crate::live::finding::{Blame, Excuse, Finding, Problem, Skipped};
use crate::live::inject::jumps;
use crate::live::judge::{ScaledRecord, counts, find_all, has_too_few_extensions};
use crate::live::plan::Plan;
use crate::live::record::Record;
use crate::live::scale::Scale;
use crate::live::scenario::{Focus, Group, Scenario};
use crate::live::traffic::Keys;
use crate::report::{Fault, Shape};

const IMITATED_JUMP: &str = "the harness only changed the ttls. A real jump needs a server that it \
    starts with libfaketime, goes forward, and is the only fault of that clock.";

/// A run that has ended, and has yet to be judged.
pub(super) struct FinishedRun<'a> {
    pub(super) scenario: &'a Scenario,
    /// The plan as it was given, which the report includes for a replay.
    pub(super) original_plan: &'a Plan,
    /// The plan as it was carried out, with its times multiplied by `scale`.
    pub(super) plan: &'a Plan,
    pub(super) scale: Scale,
    pub(super) record: &'a Record,
    pub(super) context: &'a Context,
    /// The client's description of itself.
    pub(super) hello: Hello,
    pub(super) elapsed: Duration,
}

impl FinishedRun<'_> {
    pub(super) fn judge(self) -> Run {
        let counts = counts(&self.scaled_record());
        let findings = self.collect_findings();
        let doubt = coverage::find_doubt(&self, &findings, counts);

        let mut skipped = self.context.skipped_checks(&self.hello);
        let are_jumps_real = || jumps(&self.plan.faults, &self.record.events);
        if are_jumps_real().any(|is_real| !is_real) && !self.context.is_simulated() {
            skipped.push(Skipped::new("A jump of TIME", IMITATED_JUMP));
        }

        let lacks_extensions = self.lacks_extensions();
        if lacks_extensions {
            let why = "the client got too few locks during the fault.";
            skipped.push(Skipped::new("Extensions while a node fails", why));
        }

        Run {
            plan: self.original_plan.clone(),
            scale: self.scale,
            counts,
            real_jumps: are_jumps_real().filter(|is_real| *is_real).count(),
            findings,
            elapsed: self.elapsed,
            stall: self.context.suspect_stall().unwrap_or_default(),
            doubt,
            lacks_extensions,
            skipped,
            shape: shape_of(&self),
            events: [self.context.traffic_events.as_slice(), &self.record.events].concat(),
            hello: self.hello,
        }
    }

    /// Returns `true` if a node failed, but the run had too few extensions to judge them. With only
    /// a bare majority of nodes left, contending clients often split the votes, and get few locks.
    fn lacks_extensions(&self) -> bool {
        let must_extend = self.scenario.group == Group::Node && self.record.can(Ability::Extend);
        must_extend && !self.context.is_simulated() && has_too_few_extensions(&self.scaled_record())
    }

    fn scaled_record(&self) -> ScaledRecord<'_> {
        let mut record = ScaledRecord::new(self.record, self.scale);
        record.knows_owners = self.context.keys == Keys::Owned;
        record.has_failed_nodes = self.scenario.group == Group::Node;
        record
    }

    /// Returns all findings of the run: those of the judge, client crashes, mistakes in the
    /// clients' commands, and the findings of the trials.
    fn collect_findings(&self) -> Vec<Finding> {
        let recorded = find_all(&self.scaled_record());

        // Crashes and mistakes in commands come first, because they cause the other findings.
        let mut findings = self.client_crashes();
        findings.extend_from_slice(&self.context.unsafe_commands);
        // `excessive_ttl` means that a node reported a far longer ttl than was requested. Always
        // report that in the scenario `calm`. In other scenarios, report it only if the judge has
        // found a key that outlived its ttl (`KeyBeyondTtl`). A stall could explain `KeyBeyondTtl`,
        // but it cannot explain an excessive ttl. So `excessive_ttl` proves that the client is at
        // fault.
        let has_kept_key = recorded.iter().any(|found| found.problem == Problem::KeyBeyondTtl);
        if self.scenario.focus == Focus::Commands || has_kept_key {
            findings.extend(self.context.excessive_ttl.clone());
        }
        findings.extend(recorded);
        findings.retain(|found| self.context.can_judge(found));

        for found in &mut findings {
            found.blame = self.blame_for(found);
            // Without a restart guard, exclusion rests on the rival hearing the nodes that still
            // have the key. A long stall can make those nodes time out.
            if self.record.restart.is_some() && found.problem == Problem::TwoHolders {
                found.excuse = Excuse::LongStall;
            }
            explain(found, self);
        }

        // No fault justifies a validity above the ttl, so it needs no `blame_for`. It comes first,
        // because it causes other findings.
        let mut outputs = self.context.outputs.iter();
        if let Some(found) = outputs.find_map(|output| output.excessive_validity.clone()) {
            findings.insert(0, found);
        }

        // Add the trials' findings as they are. They need no `blame_for`, because no fault of the
        // plan can justify them, and no `explain`, because they already have an explanation.
        for mut found in self.context.trial_findings.iter().cloned() {
            found.at = self.record.ended;
            findings.push(found);
        }
        echoes::remove(&mut findings);
        findings
    }

    /// Returns a finding for each client whose process died, other than through a fault.
    fn client_crashes(&self) -> Vec<Finding> {
        // Don't blame the client for a crash if the warm-up failed, because the setup may be the
        // cause. Nor in a run with faked clocks, where libfaketime may be the cause.
        if self.context.warm_up_error.is_some() || self.context.skew.is_some() {
            return Vec::new();
        }

        let mut crashes = Vec::new();
        for (client, output) in self.context.outputs.iter().enumerate() {
            if let Some(at) = output.crashed_at
                && let Some(error) = &output.fatal_error
            {
                let story = format!("c{client} died: {error}");
                crashes.push(Finding::new(Problem::Crash, Excuse::Never, at, Some(client), story));
            }
        }
        crashes
    }

    fn blame_for(&self, found: &Finding) -> Blame {
        if !self.scenario.is_reportable(found, &self.record.caps) {
            Blame::None
        } else if self.is_broken_promise(found) && !found.is_only_suspected {
            Blame::Violation
        } else {
            Blame::Warning
        }
    }

    /// Returns `true` if the capabilities that the client claims should have prevented `finding`.
    fn is_broken_promise(&self, finding: &Finding) -> bool {
        self.scenario.is_broken_promise(finding, &self.record.caps)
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
        // Whether the client uses a restart guard.
        guarded: run.record.can(Ability::Guard),
        faults: faults.collect(),
    }
}
