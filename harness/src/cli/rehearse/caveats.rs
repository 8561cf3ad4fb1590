//! Explains what a run of `rehearse` has not tested, although it passed.
//!
//! The user's tests can pass without reaching their code for errors. A fault that destroys a lock
//! is harmless unless a second worker takes that lock. An *outage*, during which no lock can be
//! acquired, goes unnoticed if calls wait longer than it lasts.

use std::time::Duration;

use redlatch_core::settings::WAIT as DEFAULT_WAIT;
use redlatch_harness::live::plan::Plan;
use redlatch_harness::live::rehearsal::command as rehearsal;
use redlatch_harness::live::scenario::Scenario;

use super::SMOKE_OUTAGE;
use crate::cli::findings::{Entry, Severity};

const SECOND_HOLDER: &str = "Your checks held although two workers had the lock at once. That \
    counts only if they look during the work: a retry can repair a lost update.";
const NO_SECOND_HOLDER: &str = "No second holder came, so this run does not show that your data \
    is protected. Let workers compete for one lock, and pause for over a second between read and \
    write: a waiter may try only once a second.";

/// The facts that decide how much a passed run proves.
pub(super) struct PassedRun<'a> {
    pub(super) plan: &'a Plan,
    pub(super) had_two_holders: bool,
    /// For how long the command ran after the first fault had begun.
    pub(super) time_since_fault: Duration,
}

impl PassedRun<'_> {
    /// Explains what the run does and does not prove. `None` if there is nothing to add.
    pub(super) fn explanation(&self) -> Option<String> {
        let scenario = Scenario::named(&self.plan.scenario)?;

        let mut sentences = Vec::new();
        if self.had_two_holders {
            sentences.push(SECOND_HOLDER.to_owned());
        } else if rehearsal::destroys_locks(scenario, self.plan) {
            sentences.push(NO_SECOND_HOLDER.to_owned());
        }
        if let Some(length) = rehearsal::outage(self.plan) {
            sentences.push(explain_outage(length, self.time_since_fault));
        }

        if sentences.is_empty() { None } else { Some(sentences.join(" ")) }
    }

    /// Returns a short entry for each gap in the test, for the closing lines of the report.
    pub(super) fn untested(&self) -> Vec<Entry> {
        let mut gaps = Vec::new();

        let destroys_locks = Scenario::named(&self.plan.scenario)
            .is_some_and(|scenario| rehearsal::destroys_locks(scenario, self.plan));
        if destroys_locks && !self.had_two_holders {
            gaps.push("No second holder came");
        }

        if let Some(length) = rehearsal::outage(self.plan) {
            if self.time_since_fault < length {
                gaps.push("The command ended during the outage");
            } else if length <= DEFAULT_WAIT {
                gaps.push("The outage ended before a default wait does");
            }
        }

        gaps.into_iter().map(|title| Entry::new(Severity::Untested, title)).collect()
    }
}

/// Explains what an outage of `length` proves, given that the command ran for `elapsed` of it.
///
/// The harness does not know how long the command's calls wait, or whether one has failed.
fn explain_outage(length: Duration, elapsed: Duration) -> String {
    let lasted = describe_outage_length(length);
    if elapsed < length {
        return format!(
            "{lasted} The command ended {:.1} s into it, so this run does not show that it \
             recovers. Let your tests check that all work was done.",
            elapsed.as_secs_f64()
        );
    }

    if length <= DEFAULT_WAIT {
        return format!(
            "{lasted} Calls that wait longer saw no error, and Redlatch waits {} s by default. \
             For those, this run has not tested your code for errors: use --outage {}s.",
            DEFAULT_WAIT.as_secs(),
            SMOKE_OUTAGE.as_secs()
        );
    }
    format!("{lasted} Calls that wait longer saw no error. If yours do, raise --outage.")
}

pub(super) fn describe_outage_length(outage: Duration) -> String {
    format!("The outage lasted {:.1} s.", outage.as_secs_f64())
}
