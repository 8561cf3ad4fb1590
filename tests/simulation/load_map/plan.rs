//! The runs that the map and the oracle hand to a world.
//!
//! The worlds of native Rust, `Endpoint`, edge Rust and the npm package include this module. A
//! world runs each [`Plan`] in virtual time, and the [`Suite`] judges the result.

use std::time::Duration;

use super::network::Network;

pub(super) const CALL_TTL: Duration = Duration::from_secs(60);
const HOLDER_TTL: Duration = Duration::from_secs(10);
const JOB_KEEP: Duration = Duration::from_hours(1);
/// The default node timeout for all these ttls.
pub(super) const NODE_TIMEOUT: Duration = Duration::from_millis(500);
/// The usual [`Plan::deadline`].
pub(super) const DEADLINE: Duration = Duration::from_secs(1);
/// The default wait of all clients.
pub(super) const WAIT: Duration = Duration::from_secs(10);

/// The holders start a third of their renewal interval apart, so a fault hits each phase.
const HOLDERS_AT_MS: [u64; 3] = [0, 1_100, 2_200];

/// Hands out the plans for one client, and judges their outcomes.
pub(crate) trait Suite {
    /// Returns the next plan to run, or `None` at the end.
    fn plan(&self) -> Option<Plan>;

    /// Takes the outcomes of the current plan, in the order of its calls. Returns a line to print.
    fn judge(&mut self, outcomes: &[Outcome]) -> String;

    /// Returns the lines of the plans that have failed.
    fn failures(&self) -> Vec<String>;
}

/// One run of one client.
pub(crate) struct Plan {
    pub(crate) network: Network,
    /// The calls, in the order in which they start.
    pub(crate) calls: Vec<Call>,
    pub(crate) wait: Duration,
    /// How long [`Caller::Impatient`] and [`Caller::Hurried`] wait for their locks.
    pub(crate) deadline: Duration,
    pub(crate) end: Duration,
    /// Whether the client is the oracle's reference, with a fixed window and no node timeout.
    pub(crate) is_reference: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Call {
    pub(crate) at: Duration,
    pub(crate) caller: Caller,
    /// The number of the resource.
    pub(crate) name: usize,
    pub(crate) is_shared: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Caller {
    /// Waits for [`Plan::wait`], and releases the lock immediately.
    Patient,
    /// Has the same wait, but cancels the call at [`Plan::deadline`].
    Impatient,
    /// Has [`Plan::deadline`] as its wait.
    Hurried,
    /// Makes one attempt.
    NotWaiting,
    /// Renews its lock until [`Plan::end`].
    Holder,
    /// Runs a job with `once`, which ends immediately.
    ShortJob,
    /// The same without a wait, for a run that the nodes remember for only a few seconds.
    BriefJob,
    /// Runs a job with `once` until [`Plan::end`].
    LongJob,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Names {
    Distinct,
    /// Calls that follow each other at least this far apart take the same lock. All other calls
    /// have distinct names.
    Hot(Duration),
    /// All calls are readers of one lock.
    Readers,
}

/// The result of one call.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Outcome {
    /// When the acquire returned, or its caller cancelled it.
    pub(crate) decided_at: Duration,
    /// Whether the call got its lock and, for a holder, kept it.
    pub(crate) is_ok: bool,
}

impl Plan {
    /// Creates a plan with three holders, and with these other calls.
    pub(super) fn new(
        network: Network,
        others: impl Iterator<Item = (Duration, Caller)>,
        names: Names,
        end: Duration,
    ) -> Self {
        const HOT_NAME: usize = 0;

        let holders = HOLDERS_AT_MS.map(|ms| (Duration::from_millis(ms), Caller::Holder));
        let mut starts: Vec<_> = holders.into_iter().chain(others).collect();
        starts.sort_by_key(|(at, _)| *at);

        let mut hot_at = Duration::ZERO;
        let calls = starts.into_iter().zip(1..).map(|((at, caller), own_name)| {
            let (name, is_shared) = match names {
                _ if caller.stays() || caller.is_job() => (own_name, false),
                Names::Readers => (HOT_NAME, true),
                // A second call for the hot lock comes right behind the first, and has to wait.
                Names::Hot(gap) if at >= hot_at => {
                    hot_at = if own_name % 2 == 0 { at + gap } else { at };
                    (HOT_NAME, false)
                }
                Names::Hot(_) | Names::Distinct => (own_name, false),
            };
            Call { at, caller, name, is_shared }
        });

        let calls = calls.collect();
        Self { network, calls, wait: WAIT, deadline: DEADLINE, end, is_reference: false }
    }

    /// Returns the node timeout that the client's calls set, or `None` for the default.
    pub(crate) fn node_timeout(&self) -> Option<Duration> {
        self.is_reference.then_some(Duration::from_mins(30))
    }
}

impl Caller {
    /// Returns the `wait` of the caller's acquire, given those of the plan.
    pub(crate) const fn wait(self, wait: Duration, deadline: Duration) -> Duration {
        match self {
            Self::Patient | Self::Impatient | Self::Holder | Self::ShortJob | Self::LongJob => wait,
            Self::Hurried => deadline,
            Self::NotWaiting | Self::BriefJob => Duration::ZERO,
        }
    }

    /// Returns the ttl of the caller's lock, or the `keep` of its job.
    pub(crate) const fn ttl(self) -> Duration {
        match self {
            Self::Patient | Self::Impatient | Self::Hurried | Self::NotWaiting => CALL_TTL,
            Self::Holder => HOLDER_TTL,
            Self::ShortJob | Self::LongJob => JOB_KEEP,
            Self::BriefJob => Duration::from_secs(4),
        }
    }

    /// Returns `true` if the caller keeps its lock until [`Plan::end`].
    pub(crate) const fn stays(self) -> bool {
        matches!(self, Self::Holder | Self::LongJob)
    }

    pub(crate) const fn is_job(self) -> bool {
        matches!(self, Self::ShortJob | Self::BriefJob | Self::LongJob)
    }
}

/// Returns the start times of calls whose rate rises linearly for `rise`, and then stays at `rate`.
pub(super) fn arrivals(rate: f64, rise: Duration) -> impl Iterator<Item = Duration> {
    let rising_calls = rate * rise.as_secs_f64() / 2.0;
    (1_u32..).map(f64::from).map(move |call: f64| {
        if call < rising_calls {
            rise.mul_f64((call / rising_calls).sqrt())
        } else {
            rise + Duration::from_secs_f64((call - rising_calls) / rate)
        }
    })
}

/// Draws one of the `choices`.
pub(super) fn pick<T: Copy>(random: &mut fastrand::Rng, choices: &[T]) -> T {
    // `Rng::usize` draws other numbers on wasm32, where the npm package gets its plans.
    choices[random.u32(..choices.len() as u32) as usize]
}
