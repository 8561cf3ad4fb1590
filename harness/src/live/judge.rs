//! Checks a [`Record`], and reports each safety, cleanup or liveness problem as a [`Finding`].
//!
//! The judge runs after a run has ended. It checks safety (`safety`), that no keys are left behind
//! (`keys`), and that the clients make progress (`liveness`). Whether a finding counts against the
//! client depends on the scenario, and is decided later.
//!
//! The judge is conservative: any delay that a busy machine may have caused counts in the client's
//! favour. Clients report to the harness through a pipe, which adds a delay. So a lock counts as
//! held only from when the harness read the grant, until the earliest time at which its validity
//! may have ended. To find that time, the judge counts the reported validity from when a majority
//! of nodes had replied. If the proxies did not see that moment, it shortens the validity by at
//! least [`PIPE`] instead. A key is taken to exist only while the node certainly stored it.
//! Intervals shorter than [`SHORTEST`] are ignored.

mod claims;
mod grant;
mod keys;
mod liveness;
mod progress;
mod safety;
mod scaled_record;

use std::time::Duration;

use self::liveness::LossReport;
pub(super) use self::progress::has_too_few_extensions;
pub(super) use self::scaled_record::ScaledRecord;
use super::finding::{Excuse, Finding, Problem};
use super::record::{End, Record};
use super::scale::Scale;
use crate::history::What;

/// How long a line may take from the client that wrote it to the harness that reads it.
pub const PIPE: Duration = Duration::from_millis(20);
/// Overlaps shorter than this are ignored.
pub(crate) const SHORTEST: Duration = Duration::from_millis(3);
/// How late a client may report a loss. It has to wake a thread and write a line to the harness.
pub(crate) const LOSS_LATE: Duration = Duration::from_millis(250);
/// How long a client may take to remove its keys after a release or a failed acquire.
pub(crate) const CLEAN_UP: Duration = Duration::from_millis(200);
/// The extra time that an operation gets before it counts as hung. Some clients limit their retries
/// by count rather than by time, so they can overrun the wait that the harness requested.
pub(super) const HANG_TOLERANCE: Duration = Duration::from_secs(2);
/// The threshold for a *stall*, in which the machine is too busy to run the harness. A thread wakes
/// every few milliseconds, and a longer gap between two wakeups is recorded as a stall.
pub(super) const MIN_STALL: Duration = Duration::from_millis(12);

/// The result of judging a record.
#[derive(Debug)]
pub struct Judgement {
    /// The findings, in order of time.
    pub findings: Vec<Finding>,
    /// How many grants, extensions, losses and writes the run had.
    pub counts: Counts,
}

/// Counts of the operations in a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counts {
    /// Locks granted.
    pub grants: usize,
    /// Acquires that the client reported as failed. Acquires that hung or were killed do not count.
    pub rejections: usize,
    /// Extensions granted.
    pub extensions: usize,
    /// Locks that were lost. Counted only if the client claims to report losses.
    pub losses: usize,
    /// Losses that the client reported in time.
    pub losses_in_time: usize,
    /// Writes that the resources accepted.
    pub writes: usize,
    /// Writes that the resources rejected.
    pub rejected_writes: usize,
}

/// Checks `record` against all of the judge's rules, and counts its operations.
#[must_use]
pub fn judge(record: &Record) -> Judgement {
    let record = ScaledRecord::new(record, Scale::ONE);
    Judgement { findings: find_all(&record), counts: counts(&record) }
}

/// Returns the findings of all rules, in order of time.
pub(super) fn find_all(record: &ScaledRecord<'_>) -> Vec<Finding> {
    let mut findings = safety::judge(record);
    keys::judge(record, &mut findings);
    liveness::judge(record, &mut findings);
    findings.sort_by_key(|found| found.at);
    findings
}

/// Returns the findings that a stall may have hidden. The rules give a client extra time for each
/// stall, and that allowance can also cover up a real bug. `found` has the findings that were
/// reported anyway; a finding with the same `Problem` as one of them is left out.
pub(super) fn excused_by_stalls(record: &ScaledRecord<'_>, found: &[Finding]) -> Vec<Finding> {
    if record.stalls.is_empty() {
        return Vec::new();
    }

    // Judge the run again, without the allowances that the rules make for stalls.
    let without_stalls = Record { stalls: Vec::new(), ..Record::clone(record) };
    let mut suspected = find_all(&record.for_other(&without_stalls));

    // Also apply the looser forms of the rules for blocked calls and failing extensions. A stall
    // can shorten or delay the fault itself, and removing the stalls from the record does not undo
    // that.
    suspected.extend(liveness::suspect_blocked_call(record));
    suspected.extend(progress::suspect_failing_extensions(record));

    suspected.retain(|suspect| found.iter().all(|known| known.problem != suspect.problem));
    suspected
}

/// Counts the calls, losses and writes of a run.
pub(super) fn counts(record: &ScaledRecord<'_>) -> Counts {
    let mut counts = Counts::default();
    for acquire in &record.acquires {
        match &acquire.end {
            End::Granted(hold) => {
                counts.grants += 1;
                let extended = hold.extensions.iter().filter(|extension| extension.has_succeeded());
                counts.extensions += extended.count();

                let report = liveness::classify_report(record, acquire.client, hold);
                counts.losses += usize::from(report != LossReport::NotRequired);
                counts.losses_in_time += usize::from(report == LossReport::InTime);
            }
            End::Rejected { .. } => counts.rejections += 1,
            End::Hung(_) | End::Killed(_) => {}
        }
    }

    for event in &record.events {
        if let What::Written { accepted, .. } = event.what {
            counts.writes += usize::from(accepted);
            counts.rejected_writes += usize::from(!accepted);
        }
    }
    counts
}

/// Formats a time, such as `412.3 ms`.
fn ms(at: Duration) -> String {
    let micros = at.as_micros();
    format!("{}.{} ms", micros / 1_000, micros / 100 % 10)
}
