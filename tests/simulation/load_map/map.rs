//! The load map: a client has to recover in each combination of load, network, fault and callers.
//!
//! The worlds of native Rust, `Endpoint`, edge Rust and the npm package include this module. A
//! world runs each [`Plan`] in virtual time, and the [`Map`] judges the result.
//!
//! `REDLATCH_LOAD_MAP` selects the cells. By default, a test runs a seeded sample. `all` runs every
//! cell, and words such as `90% restart` run the cells that have all of them in their name.
//!
//! # Why no cell is left out
//!
//! - An acquire takes one round trip, so at most 0.3 s. That leaves 0.7 s of a caller's deadline.
//! - Calls arrive at no more than 90 % of the client's capacity. A client that serves new calls
//!   before its backlog thus meets every deadline, and has 10 % left for the backlog.
//! - [`Cell::wait`] covers the fault, the backlog at that rate, and the time to recover.
//! - A lock has at least 6.5 s left when a fault begins, and the longest fault lasts 4.4 s. A
//!   connection, a `NOSCRIPT` and a renewal take four round trips, so at most 1.2 s.
//!
//! The cells with [`Fault::Stalls`] are additional. Their fault outlasts every wait and ttl, so
//! calls and renewals have to succeed between the stalls. Almost half of all attempts time out, so
//! some calls can run out of time: these cells allow 2 % of calls to fail.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt;
use std::time::Duration;

use super::network::{Fault, Link, Network};

pub(crate) const CALL_TTL: Duration = Duration::from_secs(60);
pub(crate) const HOLDER_TTL: Duration = Duration::from_secs(10);
/// How long [`Caller::Impatient`] waits for its lock.
pub(crate) const DEADLINE: Duration = Duration::from_secs(1);

/// The default node timeout for both ttls.
const NODE_TIMEOUT: Duration = Duration::from_millis(500);
/// Each call that starts this long after the fault has to succeed.
const RECOVERY: Duration = Duration::from_secs(3);
/// The holders start a third of their renewal interval apart, so a fault hits each phase.
const HOLDERS_AT_MS: [u64; 3] = [0, 1_100, 2_200];
/// The rate rises linearly for this long, so that the start leaves no backlog.
const WARM_UP: Duration = Duration::from_secs(5);
const FAULT_AT: Duration = Duration::from_secs(6);
/// How long calls keep arriving after the fault.
const TAIL: Duration = Duration::from_secs(7);
/// A burst has as many calls as the client can serve in this time.
const BURST: Duration = Duration::from_secs(2);
const SAMPLE: usize = 12;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Caller {
    /// Waits for [`Plan::wait`], and releases the lock immediately.
    Patient,
    /// Has the same wait, but cancels the call at its [`DEADLINE`].
    Impatient,
    /// Makes one attempt.
    NotWaiting,
    /// Renews its lock until [`Plan::end`].
    Holder,
}

/// One run of one client. Each call has its own resource.
pub(crate) struct Plan {
    pub(crate) network: Network,
    /// The start time and the caller of each call.
    pub(crate) calls: Vec<(Duration, Caller)>,
    pub(crate) wait: Duration,
    pub(crate) end: Duration,
}

/// The result of one call.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Outcome {
    /// When the acquire returned, or its caller cancelled it.
    pub(crate) decided_at: Duration,
    /// Whether the call got its lock and, for a holder, kept it.
    pub(crate) is_ok: bool,
}

/// Hands out the plans for one client, and judges their outcomes.
pub(crate) struct Map {
    /// The remaining cells, in reverse order.
    cells: Vec<Cell>,
    /// The client's throughput on each link without a fault, in calls per second.
    capacities: BTreeMap<Link, f64>,
    pub(crate) failed: Vec<String>,
}

#[derive(Clone, Copy)]
struct Cell {
    load: Load,
    link: Link,
    fault: Fault,
    /// Successive calls cycle through these.
    callers: &'static [Caller],
}

#[derive(Clone, Copy)]
enum Load {
    /// A steady rate, in percent of the capacity.
    Steady(u32),
    /// A [`BURST`] just before the fault, on top of a steady 10 %.
    Burst,
}

impl Map {
    /// Creates a map of the selected cells. `selection` is the value of `REDLATCH_LOAD_MAP`.
    pub(crate) fn new(seed: u64, selection: &str) -> Self {
        let mut cells = Cell::all();
        match selection {
            "all" => {}
            "" => cells = sample(seed, cells),
            words => cells.retain(|cell| {
                let name = cell.to_string();
                words.split(' ').all(|word| name.split(' ').any(|it| it == word))
            }),
        }

        assert!(!cells.is_empty(), "no cell of the load map is named {selection:?}");
        cells.reverse();
        Self { cells, capacities: BTreeMap::new(), failed: Vec::new() }
    }

    /// Returns the next plan to run. A link's first plan measures the client's capacity on it.
    pub(crate) fn plan(&self) -> Option<Plan> {
        let cell = self.cells.last()?;
        Some(match self.capacities.get(&cell.link) {
            Some(capacity) => cell.plan(*capacity),
            None => ramp(cell.link),
        })
    }

    /// Takes the outcomes of the current plan, in the order of its calls. Returns a line to print.
    pub(crate) fn judge(&mut self, outcomes: &[Outcome]) -> String {
        let (plan, cell) = self.plan().zip(self.cells.last().copied()).expect("a plan has run");
        assert_eq!(plan.calls.len(), outcomes.len());

        if let Entry::Vacant(entry) = self.capacities.entry(cell.link) {
            let capacity = entry.insert(peak_rate(outcomes, plan.end));
            return format!("{}: carries {capacity:.0} calls a second", cell.link);
        }

        let verdict = Verdict::of(cell.fault, &plan, outcomes);
        let line = format!("{cell}: {verdict}");
        if !verdict.has_passed() {
            self.failed.push(line.clone());
        }
        self.cells.pop();
        line
    }
}

impl Cell {
    fn all() -> Vec<Self> {
        use Caller::{Impatient, NotWaiting, Patient};

        let mut cells = Vec::new();
        for link in Link::all() {
            for load in [Load::Steady(30), Load::Steady(60), Load::Steady(90), Load::Burst] {
                for fault in [Fault::Hang, Fault::Restart, Fault::Stutter] {
                    let callers: [&[Caller]; 4] =
                        [&[Patient], &[Impatient], &[Patient, Impatient], &[NotWaiting]];
                    cells.extend(callers.map(|callers| Self { load, link, fault, callers }));
                }
            }

            // A client must not mistake stalls for congestion, or it starves its own retries.
            if link.is_fast() {
                let (load, fault) = (Load::Steady(18), Fault::Stalls);
                cells.push(Self { load, link, fault, callers: &[Patient] });
            }
        }
        cells
    }

    fn plan(&self, capacity: f64) -> Plan {
        let end = FAULT_AT + self.fault.length() + TAIL;
        let rate = capacity * self.load.share();
        let steady = arrivals(rate, WARM_UP).take_while(|at| *at < end);

        let burst_size = capacity * self.load.burst().as_secs_f64();
        let burst = std::iter::repeat_n(FAULT_AT - Duration::from_millis(200), burst_size as usize);

        let holders = HOLDERS_AT_MS.map(|ms| (Duration::from_millis(ms), Caller::Holder));
        let others = steady.chain(burst).zip(self.callers.iter().copied().cycle());
        let mut calls: Vec<_> = holders.into_iter().chain(others).collect();
        calls.sort_by_key(|(at, _)| *at);

        let network = Network::new(self.link, Some((self.fault, FAULT_AT)));
        Plan { network, calls, wait: self.wait(), end }
    }

    /// Returns a wait that covers the fault, the recovery and the backlog of both.
    fn wait(&self) -> Duration {
        // Attempts succeed between the stalls, so the default wait must suffice.
        if self.fault == Fault::Stalls {
            return Duration::from_secs(10);
        }

        let share = self.load.share();
        let down = self.fault.length() + RECOVERY;
        // The backlog, as the time that it takes at full capacity.
        let backlog = down.mul_f64(share) + self.load.burst();

        // Until new calls stop arriving, the backlog gets only the spare capacity.
        let beside_new_calls = backlog.div_f64(1.0 - share);
        let until_they_stop = backlog + (TAIL - RECOVERY).mul_f64(share);
        down + beside_new_calls.min(until_they_stop)
    }
}

impl Load {
    /// Returns the steady rate, as a fraction of the capacity.
    fn share(self) -> f64 {
        match self {
            Self::Steady(percent) => f64::from(percent) / 100.0,
            Self::Burst => 0.1,
        }
    }

    const fn burst(self) -> Duration {
        match self {
            Self::Steady(_) => Duration::ZERO,
            Self::Burst => BURST,
        }
    }
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let load = match self.load {
            Load::Steady(percent) => format!("{percent}%"),
            Load::Burst => "burst".to_owned(),
        };
        let callers = match self.callers {
            [Caller::Patient] => "patient",
            [Caller::Impatient] => "impatient",
            [Caller::NotWaiting] => "not-waiting",
            _ => "mixed",
        };
        let fault = format!("{:?}", self.fault).to_lowercase();
        write!(f, "{} {load} {fault} {callers}", self.link)
    }
}

#[derive(Default)]
struct Verdict {
    calls: usize,
    failed: usize,
    lost_locks: usize,
    failed_patient_calls: usize,
    max_failed_patient_calls: usize,
    /// The time from the end of the fault to the start of the last call that failed.
    back_after: Duration,
    /// The longest time that a non-waiting call has spent in an outage without a result.
    slowest_refusal: Duration,
}

impl Verdict {
    /// Two attempts confirm an outage, and a queued call fails soon afterwards.
    const MAX_REFUSAL: Duration = NODE_TIMEOUT.saturating_mul(3);

    fn of(fault: Fault, plan: &Plan, outcomes: &[Outcome]) -> Self {
        let fault_end = FAULT_AT + fault.length();
        let mut verdict = Self { calls: outcomes.len(), ..Self::default() };
        if fault == Fault::Stalls {
            verdict.max_failed_patient_calls = outcomes.len() / 50;
        }

        for (&(at, caller), &Outcome { decided_at, is_ok }) in plan.calls.iter().zip(outcomes) {
            if caller == Caller::NotWaiting && fault != Fault::Stutter {
                let in_outage = decided_at.min(fault_end).saturating_sub(at.max(FAULT_AT));
                verdict.slowest_refusal = verdict.slowest_refusal.max(in_outage);
            }
            if is_ok {
                continue;
            }

            verdict.failed += 1;
            match caller {
                Caller::Holder => verdict.lost_locks += 1,
                Caller::Patient => verdict.failed_patient_calls += 1,
                Caller::Impatient | Caller::NotWaiting => {
                    verdict.back_after = verdict.back_after.max(at.saturating_sub(fault_end));
                }
            }
        }
        verdict
    }

    fn has_passed(&self) -> bool {
        self.lost_locks == 0
            && self.failed_patient_calls <= self.max_failed_patient_calls
            && self.back_after <= RECOVERY
            && self.slowest_refusal <= Self::MAX_REFUSAL
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { calls, failed, lost_locks, failed_patient_calls, .. } = self;
        write!(
            f,
            "{}, {failed} of {calls} failed, {failed_patient_calls} patient, {lost_locks} lost, \
             back after {:.1} s, refused within {:.1} s",
            if self.has_passed() { "ok" } else { "FAILED" },
            self.back_after.as_secs_f64(),
            self.slowest_refusal.as_secs_f64(),
        )
    }
}

/// Returns a plan without a fault, whose rate rises linearly beyond any client's capacity.
fn ramp(link: Link) -> Plan {
    const LENGTH: Duration = Duration::from_secs(15);

    let starts = arrivals(link.max_calls_per_second(), LENGTH).take_while(|at| *at < LENGTH);
    let calls = starts.map(|at| (at, Caller::Patient)).collect();
    Plan { network: Network::new(link, None), calls, wait: CALL_TTL, end: LENGTH }
}

/// Returns the start times of calls whose rate rises linearly for `rise`, and then stays at `rate`.
fn arrivals(rate: f64, rise: Duration) -> impl Iterator<Item = Duration> {
    let rising_calls = rate * rise.as_secs_f64() / 2.0;
    (1_u32..).map(f64::from).map(move |call: f64| {
        if call < rising_calls {
            rise.mul_f64((call / rising_calls).sqrt())
        } else {
            rise + Duration::from_secs_f64((call - rising_calls) / rate)
        }
    })
}

/// Returns the highest rate of grants that the client has sustained before `end`.
fn peak_rate(outcomes: &[Outcome], end: Duration) -> f64 {
    /// Ten of the longest round trips, because grants come in waves.
    const SPAN: Duration = Duration::from_secs(3);

    let grants = outcomes.iter().filter(|it| it.is_ok && it.decided_at < end);
    let mut times: Vec<_> = grants.map(|it| it.decided_at).collect();
    times.sort_unstable();

    let within_span = |(first, at): (usize, &Duration)| {
        times.partition_point(|later| *later < *at + SPAN) - first
    };
    let most = times.iter().enumerate().map(within_span).max().unwrap_or(0);
    most as f64 / SPAN.as_secs_f64()
}

/// Draws [`SAMPLE`] cells on three links, because each link costs a run to measure its capacity.
fn sample(seed: u64, cells: Vec<Cell>) -> Vec<Cell> {
    let mut random = fastrand::Rng::with_seed(seed);
    // `Rng::usize` draws other numbers on wasm32, where the npm package gets its cells.
    let mut draw = |choices: usize| random.u32(..choices as u32) as usize;

    let by_link: Vec<_> = cells.chunk_by(|one, other| one.link == other.link).collect();
    let links = [(); 3].map(|()| by_link[draw(by_link.len())]);
    links.iter().cycle().take(SAMPLE).map(|cells| cells[draw(cells.len())]).collect()
}
