//! Runs in which the clients have different wall clocks, which libfaketime gives them.
//!
//! libfaketime has no effect on some runtimes, and breaks the timers of others: Python's
//! `time.sleep` may fail, for example. So errors, hangs and crashes prove nothing here. If the
//! clients do not work and the run has no reliable finding, the run is *untested*. Unlike an
//! inconclusive run, that does not fail the command.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{ErrorKind, Read};
use std::path::Path;
use std::{env, iter};

use super::RunError;
use super::outcome::{Doubt, DoubtKind};
use crate::live::adapter::{Adapter, AdapterCommand, AdapterError, FailureKind};
use crate::live::finding::{Finding, Problem};
use crate::live::node::clock;
use crate::live::plan::Plan;
use crate::live::record::Record;
use crate::live::workload::{Operation, Output};

pub(super) const NO_LIBFAKETIME: &str =
    "this machine has no libfaketime (Debian: sudo apt-get install libfaketime)";

/// The type and the name of the ELF note that has the build id of a Go program.
const GO_NOTE: &[u8] = b"\x04\0\0\0Go\0\0";
/// `GO_NOTE` lies within this many bytes from the start of the program.
const GO_NOTE_RANGE: u64 = 32 * 1_024;

/// How the clients behaved with their faked clocks.
pub(super) enum Skew {
    Worked,
    /// A client got no lock or often timed out, which a busy machine may have caused.
    Disturbed(String),
    /// The clients cannot be tested with faked clocks, and another run would have the same result.
    Unusable(String),
}

impl Skew {
    /// Looks for crashes, hangs and errors of the clients.
    pub(super) fn of(plan: &Plan, record: &Record, outputs: &[Output]) -> Self {
        let usual_errors = errors_with_true_clock(plan, outputs);
        let mut skew = Self::Worked;
        for (client, output) in outputs.iter().enumerate() {
            let failed = |error: &str| format!("c{client} failed: {error}");
            if let Some(error) = &output.fatal_error {
                return Self::Unusable(failed(error));
            }

            // Ignore errors before the client's first lock: it may still be connecting, or waiting
            // for a restart guard.
            let holds = || record.holds().filter(|(acquire, _)| acquire.client == client);
            let Some((_, first)) = holds().next() else {
                let last_call = output.failed_calls.last();
                let error = last_call.map_or("it got no lock", |call| &call.failure.text);
                skew = Self::Disturbed(failed(error));
                continue;
            };

            // Don't blame libfaketime if most of this client's errors also occur in clients with a
            // true clock. Many libraries report a contended lock as an error, whose text may vary.
            let calls = || output.failed_calls.iter().filter(|call| call.at > first.at);
            let usual = calls().filter(|call| usual_errors.contains(&call.failure.text)).count();
            if 2 * usual > calls().count() {
                continue;
            }

            let mut timeouts = Vec::new();
            for call in calls() {
                match call.failure.kind {
                    FailureKind::Contended | FailureKind::Lost => {}
                    FailureKind::Unavailable | FailureKind::Timeout => timeouts.push(call),
                    FailureKind::Other => return Self::Unusable(failed(&call.failure.text)),
                }
            }
            // Tolerate timeouts as long as there are fewer of them than grants. A busy machine
            // causes a few, and the client is still tested.
            if timeouts.len() >= holds().count() {
                skew = Self::Disturbed(failed(&timeouts[0].failure.text));
            }
        }
        skew
    }

    /// Returns the reason why the run cannot count as passed, if any.
    pub(super) fn doubt(&self) -> Option<Doubt> {
        match self {
            Self::Worked => None,
            Self::Disturbed(why) => Some(Doubt::other(why)),
            Self::Unusable(why) => Some(Doubt::new(DoubtKind::Permanent, why)),
        }
    }

    /// Returns `false` if `finding` could be a side effect of libfaketime, which breaks some
    /// clients' timers. A safety violation always counts. A late write or a key that outlives its
    /// ttl counts only if the clients have otherwise worked.
    pub(super) fn can_judge(&self, finding: &Finding) -> bool {
        let needs_working_clients =
            matches!(finding.problem, Problem::LateWrite | Problem::KeyBeyondTtl);
        finding.problem.is_unsafe() || (needs_working_clients && matches!(self, Self::Worked))
    }
}

/// Returns the errors that libfaketime cannot have caused: the texts of the failed acquires of
/// clients with a true clock. `Contended` errors are left out.
fn errors_with_true_clock<'a>(plan: &Plan, outputs: &'a [Output]) -> HashSet<&'a String> {
    let unskewed = (0..).zip(outputs).filter(|(client, _)| plan.client_skew_us(*client) == 0);
    unskewed
        .flat_map(|(_, output)| &output.failed_calls)
        .filter(|call| call.operation == Operation::Acquire)
        .filter(|call| call.failure.kind != FailureKind::Contended)
        .map(|call| &call.failure.text)
        .collect()
}

/// Returns `true` if libfaketime may have caused `error`. It cannot explain a missing program or
/// server.
pub(super) fn may_cause(error: &RunError) -> bool {
    matches!(error, RunError::Adapter(cause) if !matches!(cause, AdapterError::NotStarted { .. }))
        || matches!(error, RunError::Io(cause) if cause.kind() == ErrorKind::TimedOut)
}

/// Sets a client's wall clock ahead by `by_us`.
pub(super) fn shift_clock(command: &mut AdapterCommand, by_us: i64) {
    let Some(preload) = clock::preload() else { return };
    let own = command.environment.remove("LD_PRELOAD").or_else(|| env::var("LD_PRELOAD").ok());
    let libraries: Vec<_> = own.into_iter().chain(iter::once(preload)).collect();

    let variables = [
        ("LD_PRELOAD", libraries.join(":")),
        ("FAKETIME", format!("{:+.6}", by_us as f64 / 1e6)),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
        // Disable libfaketime's workaround for the monotonic clock. When it is on, timed waits on
        // that clock return immediately.
        ("FAKETIME_FORCE_MONOTONIC_FIX", "0".to_owned()),
        // Cache the parsed offset for a day. Threads would race if libfaketime parsed it again.
        ("FAKETIME_CACHE_DURATION", "86400".to_owned()),
        // Do not fake file timestamps, or build tools and caches would consider the files changed.
        ("NO_FAKE_STAT", "1".to_owned()),
    ];
    command.environment.extend(variables.map(|(name, value)| (name.to_owned(), value)));
}

/// Checks that libfaketime takes effect in the first client with a skewed clock. If one of its
/// processes still reads the real clock, returns a message that names the program.
pub(super) fn find_unreached(plan: &Plan, adapters: &[Adapter]) -> Option<String> {
    let (_, adapter) = (0..).zip(adapters).find(|(client, _)| plan.client_skew_us(*client) != 0)?;
    let process = adapter.processes().into_iter().find(|process| has_true_clock(process))?;
    let name = fs::read_to_string(process.join("comm")).ok()?;
    Some(format!("libfaketime does not reach `{}`, as with Go and static programs", name.trim()))
}

/// Returns `true` if libfaketime has no effect on a process. `process` is its folder in `/proc`.
fn has_true_clock(process: &Path) -> bool {
    // Check whether the process has loaded libfaketime. Ignore an empty `maps` file: a process that
    // has exited has no mappings.
    let maps = fs::read_to_string(process.join("maps")).unwrap_or_default();
    let lacks_library = !maps.is_empty() && !maps.contains("libfaketime");

    // Also check for a Go program, which gets the time from the kernel even if libfaketime is
    // loaded.
    let mut start = Vec::new();
    let program = File::open(process.join("exe"));
    drop(program.and_then(|file| file.take(GO_NOTE_RANGE).read_to_end(&mut start)));
    lacks_library || start.windows(GO_NOTE.len()).any(|bytes| bytes == GO_NOTE)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::live::adapter::Failure;
    use crate::live::record::{Acquire, End, Hold};
    use crate::live::scenario::{Pace, Scenario, Sizes};
    use crate::live::workload::FailedCall;

    #[test]
    fn an_error_that_a_true_clock_gives_too_does_not_leave_a_client_untested() {
        let sizes = Sizes { nodes: 1, clients: 3, pace: Pace::Quick };
        let plan = Scenario::named("clock-skew").expect("a scenario").plan(1, sizes);
        let acquires = (0..3).map(|client| {
            let end = End::Granted(Hold::default());
            Acquire { client, number: 1, resource: 0, requested_at: Duration::ZERO, end }
        });
        let record = Record { acquires: acquires.collect(), ..Record::default() };
        let output = |text: &str| {
            let failure = Failure { kind: FailureKind::Other, text: text.to_owned() };
            let call = FailedCall { at: Duration::MAX, operation: Operation::Acquire, failure };
            Output { failed_calls: vec![call], ..Output::default() }
        };

        for (error, is_tested) in [("busy", true), ("no timer", false)] {
            let skew = Skew::of(&plan, &record, &[error, error, "busy"].map(output));
            assert_eq!(skew.doubt().is_none(), is_tested, "{error}");
        }
    }
}
