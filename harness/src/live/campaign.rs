//! Runs many plans on real servers, several at a time, and repeats runs that were inconclusive.
//!
//! A *plan* is a workload with timed faults. After a run, the *judge* lists what went wrong. A run
//! is *inconclusive* if it proves nothing, for example because its fault came too late.
//!
//! A busy machine can *stall*: it does not schedule our threads for a while, and a correct client
//! then seems slow. So each run measures its longest stall. If that can explain the result, the run
//! is repeated at twice the *scale*, which is the factor on the ttl and all other times of a plan.
//!
//! | result of an attempt | next attempt |
//! | --- | --- |
//! | passed, or has a violation that no stall explains | none |
//! | inconclusive, and the machine stalled | at twice the scale, up to 16 times the first |
//! | a timeout in the harness or a client's start | at twice the scale, up to 4 times the first |
//! | otherwise inconclusive, but clients got locks | once more at the same scale |

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use super::adapter::AdapterError;
use super::judge::{Finding, HANG_TOLERANCE, PIPE, Problem};
use super::plan::Plan;
use super::run::verdict::{NO_KEY, NO_LOCK, TOO_BUSY};
use super::run::{Run, RunError, Setup, run_at};
use super::scale::Scale;
use super::scenario::Pace;
use super::show_progress;
use crate::check::Invariant;

/// How often the times of a run are doubled for a slow machine.
const MAX_DOUBLINGS: u32 = 4;
/// The maximum number of doublings after a timeout. It is small, because such runs take long.
const MAX_DOUBLINGS_FOR_TIMEOUT: u32 = 2;
/// A stall above this limit can make an event seem late. The limit is the delay that the judge
/// allows for the pipe between a client and the harness.
const SHORT_STALL: Duration = PIPE;
/// A stall above this limit can make a client seem hung. Stalls add up, and we know only the
/// longest, so the limit is a tenth of the extra time that the judge allows a slow call.
const LONG_STALL: Duration = HANG_TOLERANCE.checked_div(10).expect("not zero");

/// A run to be made.
#[derive(Clone, Debug)]
pub struct Job {
    /// The backend and the client.
    pub setup: Arc<Setup>,
    /// The plan to run.
    pub plan: Plan,
}

/// Runs up to `parallelism` jobs at a time, and reports each run as it ends. Skips runs that would
/// begin after `until`, and returns how many it skipped.
pub fn campaign(
    jobs: Vec<Job>,
    parallelism: usize,
    until: Option<Instant>,
    mut report: impl FnMut(&Job, Result<Run, RunError>),
) -> usize {
    // Without a custom ttl the factor is 1, whatever the pace.
    let custom_ttl = None;
    let unstretched = Scale::new(Pace::Quick, custom_ttl);
    campaign_at(jobs, parallelism, until, unstretched, |job, _, run| report(job, run))
}

/// Like `campaign`, but stretches all times by `scale`.
///
/// `report` also gets the scale that each run used, which is larger if the machine was too slow.
#[doc(hidden)]
pub fn campaign_at(
    jobs: Vec<Job>,
    parallelism: usize,
    until: Option<Instant>,
    scale: Scale,
    mut report: impl FnMut(&Job, Scale, Result<Run, RunError>),
) -> usize {
    let queue = Mutex::new(VecDeque::from(jobs));
    let next_job = || queue.lock().unwrap_or_else(PoisonError::into_inner).pop_front();
    let (sender, receiver) = mpsc::channel();

    thread::scope(|scope| {
        for _ in 0..parallelism.max(1) {
            let sender = sender.clone();
            scope.spawn(move || {
                while until.is_none_or(|until| Instant::now() < until) {
                    let Some(job) = next_job() else { return };
                    let (final_scale, outcome) = run_until_conclusive(&job, scale);
                    if sender.send((job, final_scale, outcome)).is_err() {
                        return;
                    }
                }
            });
        }

        // The loop below ends when all senders are gone, so only the workers may keep one.
        drop(sender);
        for (job, final_scale, outcome) in receiver {
            report(&job, final_scale, outcome);
        }
    });

    let skipped_jobs = queue.into_inner().unwrap_or_else(PoisonError::into_inner);
    skipped_jobs.len()
}

/// Runs a job, and repeats it if a slow machine or unlucky timing may have caused the result.
///
/// Returns the scale and the result of the last attempt.
pub(super) fn run_until_conclusive(job: &Job, scale: Scale) -> (Scale, Result<Run, RunError>) {
    let mut retries =
        Retries { plan: &job.plan, scale, doublings: 0, has_retried_unchanged: false };

    loop {
        match run_at(&job.setup, &job.plan, retries.scale) {
            Ok((mut run, stall)) => {
                excuse_violations(&mut run, stall, retries.scale);
                if !retries.prepare_retry(&run, stall) {
                    return (retries.scale, Ok(run));
                }
            }
            Err(error) if is_timeout(&error) && retries.doublings < MAX_DOUBLINGS_FOR_TIMEOUT => {
                retries.double_scale(&error.to_string());
            }
            Err(error) => return (retries.scale, Err(error)),
        }
    }
}

/// Tracks how one plan has been retried so far.
struct Retries<'a> {
    plan: &'a Plan,
    /// The scale of the current attempt.
    scale: Scale,
    doublings: u32,
    /// Whether the plan has had its one retry at the same scale.
    has_retried_unchanged: bool,
}

impl Retries<'_> {
    /// Returns whether to repeat `run`, and doubles the scale if the machine was too busy for it.
    ///
    /// `excuse_violations` must have run first, because any remaining violation is final.
    fn prepare_retry(&mut self, run: &Run, stall: Duration) -> bool {
        let Some(reason) = &run.unknown else { return false };
        let cause = Cause::from_reason(reason);
        if !run.violations.is_empty() || cause == Cause::KeyMissing {
            return false;
        }

        // A short stall can make a fault miss its moment. Only a long one can prevent all grants.
        let made_progress = run.judgement.counts.grants > 0 && cause != Cause::NoLockDuringFault;
        let max_stall = self.scale.of(if made_progress { SHORT_STALL } else { LONG_STALL });
        let was_too_busy = cause == Cause::MachineTooBusy || stall > max_stall;
        if was_too_busy && self.doublings < MAX_DOUBLINGS {
            self.double_scale(reason);
            return true;
        }

        // Timing varies on real machines, so another run may hit the right moment.
        if made_progress && !self.has_retried_unchanged {
            self.has_retried_unchanged = true;
            return true;
        }
        false
    }

    fn double_scale(&mut self, why: &str) {
        let Plan { scenario, seed, .. } = self.plan;
        show_progress(&format!("{scenario}, seed {seed:#x}, runs again with doubled times: {why}"));

        self.scale = self.scale.doubled();
        self.doublings += 1;
    }
}

/// Why a run was inconclusive.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    /// The fault targets a key that this client does not have. No retry can change that.
    KeyMissing,
    /// The fault waited in vain for a client to get a lock.
    NoLockDuringFault,
    /// The judge or `excuse_violations` has already blamed a stall.
    MachineTooBusy,
    Other,
}

impl Cause {
    /// Parses `Run::unknown`, which the public API defines as text.
    fn from_reason(reason: &str) -> Self {
        if reason == NO_KEY {
            Self::KeyMissing
        } else if reason.starts_with(NO_LOCK) {
            Self::NoLockDuringFault
        } else if reason.starts_with(TOO_BUSY) {
            Self::MachineTooBusy
        } else {
            Self::Other
        }
    }
}

/// Makes a failed run inconclusive if the stall can explain all of its violations.
fn excuse_violations(run: &mut Run, stall: Duration, scale: Scale) {
    let Some(first_violation) = run.violations.first() else { return };
    if !run.violations.iter().all(|violation| stall_may_explain(stall, scale, violation)) {
        return;
    }

    let headline = first_violation.headline();
    let why = format!("{TOO_BUSY} to blame the client for `{headline}`");

    // The report has its own copy of the verdict. Without a violation, `proven` is its headline.
    run.case.violation = None;
    run.case.proven = Some(format!("Unknown: {why}."));

    run.violations = Vec::new();
    run.unknown = Some(why);
}

/// Whether a thread of the harness, or the start of a client, was too slow.
fn is_timeout(error: &RunError) -> bool {
    matches!(error, RunError::Io(source) if source.kind() == ErrorKind::TimedOut)
        || matches!(error, RunError::Adapter(AdapterError::Hung { what: "init", .. }))
}

/// Returns whether a stall of this length can explain `finding`. It can explain things that happen
/// too late, but never two holders or a crash.
fn stall_may_explain(stall: Duration, scale: Scale, finding: &Finding) -> bool {
    match (finding.problem, finding.invariant) {
        // `Violated` is a breach of safety. `Stuck` with `Termination` is a client that crashed.
        (Problem::Violated, _) | (Problem::Stuck, Invariant::Termination) => false,
        (Problem::Hung, _) => stall > scale.of(LONG_STALL),
        _ => stall > scale.of(SHORT_STALL),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_excuses_a_call_that_hangs_but_never_two_holders() {
        let is_excused = |problem, invariant| {
            let finding = Finding {
                invariant,
                problem,
                at: Duration::ZERO,
                client: None,
                story: String::new(),
            };
            stall_may_explain(Duration::from_secs(60), Scale::ONE, &finding)
        };

        assert!(is_excused(Problem::Hung, Invariant::Termination));
        assert!(!is_excused(Problem::Violated, Invariant::Mutex));
    }

    #[test]
    fn a_slow_thread_or_a_slow_init_repeats_a_run_but_no_other_error_does() {
        let hung = |what| RunError::Adapter(AdapterError::Hung { what, after: HANG_TOLERANCE });
        let io = |kind: ErrorKind| RunError::Io(kind.into());

        let errors = [hung("init"), io(ErrorKind::TimedOut), hung("quit"), io(ErrorKind::NotFound)];
        assert_eq!(errors.each_ref().map(is_timeout), [true, true, false, false]);
    }
}
