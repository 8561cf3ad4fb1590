//! Finds violations in a [`Record`].
//!
//! The judge runs after a run has ended. It checks safety (`safety`), that no keys are left behind
//! (`keys`), and that the clients make progress (`liveness`). Whether a finding counts against the
//! client depends on the scenario, and is decided later.
//!
//! The judge is conservative: any delay that a busy machine may have caused counts in the client's
//! favour. Clients report to the harness through a pipe, so a grant lasts from when the harness
//! read it until [`PIPE`] before its reported end. A key counts only while the node certainly
//! stored it. Intervals shorter than [`SHORTEST`] are ignored. A *stall* is an interval in which
//! the machine did not run the harness.

mod claims;
mod errors;
mod grant;
mod keys;
mod liveness;
mod losses;
mod outage;
mod progress;
mod safety;
mod scaled_record;

use std::time::Duration;

use self::losses::LossReport;
use self::scaled_record::ScaledRecord;
pub use super::problem::Problem;
use super::record::{End, Record};
use super::scale::Scale;
use crate::check::Invariant;
use crate::history::What;

/// How long a line may take from the client that wrote it to the harness that reads it.
#[cfg_attr(not(all_promised), doc(hidden))]
pub const PIPE: Duration = Duration::from_millis(20);
/// Overlaps shorter than this are ignored.
#[cfg_attr(not(all_promised), doc(hidden))]
pub const SHORTEST: Duration = Duration::from_millis(3);
/// How late a client may report a loss. It has to wake a thread and write a line to the harness.
#[cfg_attr(not(all_promised), doc(hidden))]
pub const LOSS_LATE: Duration = Duration::from_millis(250);
/// How long a client may take to remove its keys after a release or a failed acquire.
#[cfg_attr(not(all_promised), doc(hidden))]
pub const CLEAN_UP: Duration = Duration::from_millis(200);
/// The extra time that an operation gets before it counts as hung. Some clients limit their retries
/// by count rather than by time.
pub(super) const HANG_TOLERANCE: Duration = Duration::from_secs(2);
/// If a thread that wakes every few milliseconds is delayed this long, the machine counts as
/// stalled.
pub(super) const MIN_STALL: Duration = Duration::from_millis(12);

/// A problem that the judge found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The violated invariant.
    pub invariant: Invariant,
    /// The consequence for users of the lock.
    pub problem: Problem,
    /// When the problem occurred.
    pub at: Duration,
    /// The index of the client concerned. `None` if the finding is not about one client.
    pub client: Option<usize>,
    /// A description in one sentence.
    pub story: String,
}

impl Finding {
    /// Returns a short title. Not every [`Problem::Violated`] means that there were two holders.
    #[must_use]
    #[cfg_attr(not(all_promised), doc(hidden))]
    pub const fn headline(&self) -> &'static str {
        let (headline, _) = headline_and_meaning(self.problem, self.invariant);
        headline
    }

    /// Whether judging this finding requires knowing who owns each key.
    ///
    /// That holds only for a late extension, which is correct if the client's own keys still
    /// existed. Other findings share its invariant, so only the description tells it apart.
    pub(super) fn needs_owner(&self) -> bool {
        self.story.ends_with(safety::LEASE_ENDED)
    }

    /// Returns each headline with its meaning, the gravest first.
    #[doc(hidden)]
    #[must_use]
    pub fn headlines() -> Vec<(&'static str, &'static str)> {
        use Invariant::{Api, FenceOrder, LeaseSound, Mutex, NoFalseLoss, Resource, Witness};

        let mut headlines = Vec::new();
        // One invariant for each headline that `Problem::Violated` can have.
        for invariant in [Mutex, Witness, FenceOrder, Resource, Api, LeaseSound, NoFalseLoss] {
            headlines.push(headline_and_meaning(Problem::Violated, invariant));
        }

        let crash = headline_and_meaning(Problem::Stuck, Invariant::Termination);
        headlines.push(crash);

        let other_problems = Problem::ALL.into_iter().filter(|other| *other != Problem::Violated);
        headlines.extend(other_problems.map(Problem::words));
        headlines
    }
}

/// Returns the title of a problem, and its explanation. `Problem::words` has the general pair,
/// which some invariants make more precise.
const fn headline_and_meaning(
    problem: Problem,
    invariant: Invariant,
) -> (&'static str, &'static str) {
    use Invariant::{
        Api, FenceOrder, FenceUnique, HoldOrder, LeaseSound, NoFalseLoss, Resource, Witness,
    };
    match (problem, invariant) {
        (Problem::Violated, Witness) => (
            "holder without a majority",
            "a client relied on a lock that too few nodes stored, so that another client could have acquired it",
        ),
        (Problem::Violated, FenceUnique | FenceOrder | HoldOrder) => (
            "fences out of order",
            "a fencing token was not higher than that of the previous holder",
        ),
        (Problem::Violated, Resource) => {
            ("update lost", "the resource accepted a late write, although it had a fencing token")
        }
        (Problem::Violated, NoFalseLoss) => {
            ("false loss report", "the client reported a loss while its lock was valid")
        }
        (Problem::Violated, Api) => (
            "expired lock granted or extended",
            "an acquire or an extension succeeded after the validity had ended",
        ),
        (Problem::Violated, LeaseSound) => (
            "unsafe command",
            "the client sent a command that would harm another holder if it arrived late",
        ),
        (Problem::Stuck, Invariant::Termination) => {
            ("crashes", "the process of a client ended, after it had been granted a lock")
        }
        (problem, _) => problem.words(),
    }
}

/// The result of judging a record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Judgement {
    /// The findings, in order of time.
    pub findings: Vec<Finding>,
    /// The amount of activity that was judged.
    pub counts: Counts,
}

/// Counts of the operations in a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Locks granted.
    pub grants: usize,
    /// Acquires that were not granted.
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

/// Returns what is wrong in `record`.
#[must_use]
#[cfg_attr(not(all_promised), doc(hidden))]
pub fn judge(record: &Record) -> Judgement {
    judge_at(record, Scale::ONE)
}

/// Like `judge`, for a run whose times were stretched by `scale`.
pub(super) fn judge_at(record: &Record, scale: Scale) -> Judgement {
    let record = &ScaledRecord::new(record, scale);
    let mut findings = safety::judge(record);
    keys::judge(record, &mut findings);
    liveness::judge(record, &mut findings);
    findings.sort_by_key(|finding| finding.at);
    Judgement { findings, counts: counts(record) }
}

/// Returns the kinds of findings that are missing from `found` only because the machine stalled.
pub(super) fn excused_by_stalls(record: &Record, scale: Scale, found: &[Finding]) -> Vec<Finding> {
    if record.stalls.is_empty() {
        return Vec::new();
    }

    // Judge the run again, without the allowances that the rules make for stalls.
    let without_stalls = Record { stalls: Vec::new(), ..record.clone() };
    let mut suspected = judge_at(&without_stalls, scale).findings;

    // A stall can also shorten or delay a fault, which ignoring the stall does not undo.
    let with_stalls = &ScaledRecord::new(record, scale);
    suspected.extend(outage::suspect_blocked_call(with_stalls));
    suspected.extend(progress::suspect_failing_extensions(with_stalls));

    suspected.retain(|suspect| found.iter().all(|known| known.headline() != suspect.headline()));
    suspected
}

/// Counts the calls, losses and writes of a run.
fn counts(record: &ScaledRecord<'_>) -> Counts {
    let mut counts = Counts::default();
    for acquire in &record.acquires {
        match &acquire.end {
            End::Granted(hold) => {
                counts.grants += 1;
                let extended = hold.extensions.iter().filter(|extension| extension.has_succeeded());
                counts.extensions += extended.count();

                let report = losses::classify_report(record, acquire.client, hold);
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
