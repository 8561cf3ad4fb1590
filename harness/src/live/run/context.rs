//! The observations of a run on real servers that are not part of its `Record`.
//!
//! The judge needs only the record. The verdict uses the context to explain findings, to add
//! findings that a record cannot show, and to tell whether the run was conclusive.

use std::ops::Range;
use std::time::Duration;

use super::skew::Skew;
use crate::history::Event;
use crate::live::adapter::Hello;
use crate::live::finding::{Finding, Skipped};
use crate::live::traffic::Keys;
use crate::live::workload::Output;

/// The context of one run. A simulated run has the default, which is empty.
#[derive(Default)]
pub(super) struct Context {
    /// The output of each client, including whether it has died.
    pub(super) outputs: Vec<Output>,
    /// Commands, replies and keys, for the timeline.
    pub(super) traffic_events: Vec<Event>,
    /// When a client changed another client's key, and how.
    pub(super) foreign_writes: Vec<(Duration, String)>,
    /// Commands that are unsafe even if they did no harm in this run, such as a `DEL` that compares
    /// no token.
    pub(super) unsafe_commands: Vec<Finding>,
    /// The finding for a key whose ttl, as a node reported it, was far longer than requested.
    pub(super) excessive_ttl: Option<Finding>,
    /// How much the client's keys reveal about who holds a lock.
    pub(super) keys: Keys,
    /// Why the warm-up failed, if a client got no lock in it. No faults were injected in that case.
    pub(super) warm_up_error: Option<String>,
    /// Whether the proxies saw more commands than their log can hold.
    pub(super) is_log_truncated: bool,
    /// The findings of the *trials*: tests of single rules, which the scenario `calm` runs after
    /// its workload.
    pub(super) trial_findings: Vec<Finding>,
    pub(super) skipped_trials: Vec<Skipped>,
    /// When the machine was too busy to run the harness or its proxies.
    pub(super) stalls: Vec<Range<Duration>>,
    /// How the clients behaved with faked wall clocks, if the run had any.
    pub(super) skew: Option<Skew>,
}

impl Context {
    /// Returns `true` if the run was simulated. A real run has an output for each client, even a
    /// client that printed nothing.
    pub(super) const fn is_simulated(&self) -> bool {
        self.outputs.is_empty()
    }

    /// Returns `false` if the run faked wall clocks and `finding` could be a side effect of
    /// libfaketime, which breaks some clients' timers.
    pub(super) fn can_judge(&self, finding: &Finding) -> bool {
        self.skew.as_ref().is_none_or(|skew| skew.can_judge(finding))
    }

    /// Returns the checks that were left out.
    pub(super) fn skipped_checks(&self, hello: &Hello) -> Vec<Skipped> {
        // Don't report missing keys after a failed warm-up: a client that got no lock cannot have
        // any keys.
        let of_keys = self.keys.skipped(hello).filter(|_| self.warm_up_error.is_none());
        of_keys.into_iter().chain(self.skipped_trials.iter().cloned()).collect()
    }

    /// Returns the longest stall. Returns `None` if there was none, or if a client crashed, which
    /// no stall can explain.
    pub(super) fn suspect_stall(&self) -> Option<Duration> {
        // Ignore stalls if a client has crashed: the crash decides the run, and no stall can cause
        // it.
        if self.outputs.iter().any(|output| output.crashed_at.is_some()) {
            return None;
        }
        self.stalls.iter().map(|stall| stall.end - stall.start).max()
    }
}
