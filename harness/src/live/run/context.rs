//! The observations of a run on real servers that are not part of its `Record`.
//!
//! The judge needs only the record. The verdict uses the context to explain findings, to add those
//! that a record cannot show, and to tell whether the run was conclusive.

use std::ops::Range;
use std::time::Duration;

use super::skew::Skew;
use crate::history::Event;
use crate::live::adapter::check::Bugs;
use crate::live::judge::Finding;
use crate::live::traffic::Keys;
use crate::live::workload::Output;

/// Occurs in the note of each adapter rule that was skipped because it needs the lock's key.
const MISSING_KEY_PHRASE: &str = "no node has the";

/// The context of one run. A simulated run has the default, which is empty.
#[derive(Default)]
pub(super) struct Context {
    /// The output of each client, and whether it has died.
    pub(super) outputs: Vec<Output>,
    /// Commands, replies and keys, for the timeline.
    pub(super) traffic_events: Vec<Event>,
    /// When a client changed the key of another, and how.
    pub(super) foreign_writes: Vec<(Duration, String)>,
    /// Findings in the commands themselves.
    pub(super) unsafe_commands: Vec<Finding>,
    /// How much the client's keys reveal about who holds a lock.
    pub(super) keys: Keys,
    /// Set if a client got no lock before the faults, which were then left out.
    pub(super) warm_up_error: Option<String>,
    /// Whether the proxies saw more commands than their log can hold.
    pub(super) is_log_truncated: bool,
    /// The bugs that fixed sequences of calls (*adapter rules*) revealed after the workload.
    pub(super) adapter_bugs: Bugs,
    /// When the machine was too busy to run the harness or its proxies.
    pub(super) stalls: Vec<Range<Duration>>,
    /// How the clients fared with false wall clocks, if they had any.
    pub(super) skew: Option<Skew>,
}

impl Context {
    /// Whether the run was simulated. A real run has an output for each client, even a silent one.
    pub(super) const fn is_simulated(&self) -> bool {
        self.outputs.is_empty()
    }

    /// Whether `finding` is reliable. Some findings need keys that show which client owns them.
    pub(super) fn can_judge(&self, finding: &Finding) -> bool {
        if self.skew.as_ref().is_some_and(|skew| !skew.can_judge(finding)) {
            return false;
        }
        self.keys == Keys::Owned || !finding.needs_owner()
    }

    /// Returns a note on each check that was left out.
    pub(super) fn skipped_checks(&self) -> Vec<String> {
        let mut notes = Vec::new();

        // A client that got no lock has no keys either, which needs no remark.
        if self.warm_up_error.is_none()
            && let Some(remark) = self.keys.remark()
        {
            notes.push(remark.to_owned());
        }

        for note in &self.adapter_bugs.skipped {
            // If no key was seen at all, the remark above covers each rule that needs one.
            let repeats_remark = self.keys == Keys::Absent && note.contains(MISSING_KEY_PHRASE);
            if !repeats_remark {
                notes.push(note.clone());
            }
        }
        notes
    }

    /// Returns the longest stall, if a stall may have decided the run.
    pub(super) fn suspect_stall(&self) -> Option<Duration> {
        // A client's crash decides the run, and no stall can cause one.
        if self.outputs.iter().any(|output| output.crashed_at.is_some()) {
            return None;
        }
        self.stalls.iter().map(|stall| stall.end - stall.start).max()
    }
}
