//! The extra checks of the scenario `calm`, which run after its workload.
//!
//! That scenario has no faults. It looks for bugs that a fixed sequence of calls reveals, such as a
//! release that deletes the keys of another client. In other scenarios, these checks do nothing.

use std::sync::Arc;

use super::Stage;
use crate::live::adapter::check::{Bugs, find_bugs};
use crate::live::finding::Blame;
use crate::live::record::Record;
use crate::live::run::context::Context;
use crate::live::run::pulse::Pulse;
use crate::live::run::{RunError, renewal};
use crate::live::scenario::Focus;
use crate::live::traffic::Keys;
use crate::live::workload::Worker;

impl Stage<'_> {
    /// Whether the scenario is `calm`, the only one that examines a client's single commands.
    pub(super) fn is_calm(&self) -> bool {
        self.scenario.focus == Focus::Commands
    }

    /// Lets client 0 release an expired lock while client 1 holds the lock.
    pub(super) async fn release_late_if_calm(&self, workers: &mut [Worker]) {
        let [late, next, ..] = workers else { return };
        if self.is_calm() && late.is_usable() && next.is_usable() {
            late.release_late(next).await;
        }
    }

    /// Tests fresh clients on the run's nodes, and adds their bugs to `context`.
    pub(super) async fn add_calm_checks(
        &self,
        record: &Record,
        context: &mut Context,
    ) -> Result<(), RunError> {
        // A plan file can add faults to any scenario.
        let is_setup_healthy = self.plan.faults.is_empty() && context.warm_up_error.is_none();
        let should_check = self.is_calm() && is_setup_healthy;
        if !should_check {
            return Ok(());
        }

        let stall_detector = Pulse::start(Arc::clone(&self.recorder));
        let Bugs { found, mut skipped } = self.find_adapter_bugs(record).await?;
        let stalls = stall_detector.stop();

        // A stall of the machine during these checks matters only if it may explain a failure.
        if found.iter().any(|found| found.blame == Blame::Violation) {
            context.stalls.extend(stalls);
        }

        // If no key was seen at all, one remark covers each rule that needs one.
        if context.keys == Keys::Absent {
            skipped.retain(|note| !note.to_string().contains("no node has the"));
        }
        context.trial_findings = found;
        context.skipped_trials = skipped;
        Ok(())
    }

    /// Runs the rules of the command `adapter check`, and the trials of background renewal.
    async fn find_adapter_bugs(&self, record: &Record) -> Result<Bugs, RunError> {
        // The workload has ended, so the proxies of client 0 are free.
        let urls = self.network.urls(0);
        let adapter_rules =
            find_bugs(&self.setup.adapter, (&urls, record.nodes), (record.ttl, self.max_start()));
        let renewal_trials = renewal::series::find_bugs(self.setup, &self.nodes, record.ttl);
        let (rule_bugs, renewal_bugs) = tokio::join!(adapter_rules, renewal_trials);

        let mut bugs = rule_bugs.map_err(|error| RunError::Plan(error.to_string()))?;
        bugs.found.extend(renewal_bugs.found);
        bugs.skipped.extend(renewal_bugs.skipped);
        Ok(bugs)
    }
}
