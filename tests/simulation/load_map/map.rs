//! The load map: a client has to recover in each combination of load, network, fault and callers.
//!
//! `REDLATCH_LOAD_MAP` selects the cells. By default, a test runs a seeded sample. `all` runs every
//! cell, `none` no cell, and words such as `90% restart` the cells that have all of them in their
//! name.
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
//!
//! The cells named `overload` have no fault, but more calls than the client can serve. It has to
//! shed the excess, complete [most of its capacity](MIN_GOODPUT), and lose no lock.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt;
use std::time::Duration;

use super::delays::{Delays, Wave};
use super::network::{Fault, Link, Network};
use super::plan::{
    CALL_TTL, Caller, DEADLINE, NODE_TIMEOUT, Names, Outcome, Plan, Suite, WAIT, arrivals, pick,
};

/// Each call that starts this long after the fault has to succeed.
const RECOVERY: Duration = Duration::from_secs(3);
/// The rate rises linearly for this long, so that the start leaves no backlog.
const WARM_UP: Duration = Duration::from_secs(5);
const FAULT_AT: Duration = Duration::from_secs(6);
/// How long calls keep arriving after the fault.
const TAIL: Duration = Duration::from_secs(7);
/// `RECOVERY` and `TAIL` at 90 % of a narrow link. A window that suits a healthy link has sent more
/// commands into the fault, and only a tenth of the link is left to work them off.
const SLOW_RECOVERY: Duration = Duration::from_secs(7);
const LONG_TAIL: Duration = Duration::from_secs(20);
/// A burst has as many calls as the client can serve in this time.
const BURST: Duration = Duration::from_secs(2);
/// How long an overload lasts after the warm-up. It outlasts the default wait and a holder's ttl.
const OVERLOAD: Duration = Duration::from_secs(20);
/// The share of its capacity that a client has to complete in an overload.
const MIN_GOODPUT: f64 = 0.8;
/// A deadline that leaves no time for a long queue on the link.
const SHORT_DEADLINE: Duration = Duration::from_millis(250);
const LONGEST_TRIP: Duration = Duration::from_millis(300);
const PHASES: Wave =
    Wave { period: Duration::from_millis(200), longest: Duration::from_millis(150) };
const SAMPLE: usize = 4;

pub(crate) struct Map {
    /// The remaining cells, in reverse order.
    cells: Vec<Cell>,
    /// The client's throughput on each link without a fault, in calls per second.
    capacities: BTreeMap<(Link, bool), f64>,
    failures: Vec<String>,
}

#[derive(Clone, Copy)]
struct Cell {
    load: Load,
    link: Link,
    /// `None` for a lasting overload.
    fault: Option<Fault>,
    /// Successive calls cycle through these.
    callers: &'static [Caller],
    deadline: Duration,
    has_readers: bool,
    /// Whether the round trip varies in [`PHASES`].
    has_phases: bool,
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
            "none" => return Self::of(Vec::new()),
            "" => cells = sample(seed, cells),
            words => cells.retain(|cell| {
                let name = cell.to_string();
                words.split(' ').all(|word| name.split(' ').any(|it| it == word))
            }),
        }

        assert!(!cells.is_empty(), "no cell of the load map is named {selection:?}");
        Self::of(cells)
    }

    fn of(mut cells: Vec<Cell>) -> Self {
        cells.reverse();
        Self { cells, capacities: BTreeMap::new(), failures: Vec::new() }
    }
}

impl Suite for Map {
    /// A link's first plan measures the client's capacity on it.
    fn plan(&self) -> Option<Plan> {
        let cell = self.cells.last()?;
        Some(match self.capacities.get(&(cell.link, cell.has_readers)) {
            Some(capacity) => cell.plan(*capacity),
            None => ramp(cell.link, cell.names()),
        })
    }

    fn judge(&mut self, outcomes: &[Outcome]) -> String {
        let (plan, cell) = self.plan().zip(self.cells.last().copied()).expect("a plan has run");
        assert_eq!(plan.calls.len(), outcomes.len());

        let capacity = match self.capacities.entry((cell.link, cell.has_readers)) {
            Entry::Occupied(entry) => *entry.get(),
            Entry::Vacant(entry) => {
                let capacity = entry.insert(peak_rate(outcomes, plan.end));
                let calls = if cell.has_readers { "readers" } else { "calls" };
                return format!("{}: carries {capacity:.0} {calls} a second", cell.link);
            }
        };

        let (has_passed, figures) = match cell.fault {
            Some(fault) => {
                let verdict = Verdict::of(fault, &plan, outcomes);
                (verdict.has_passed(cell.recovery()), verdict.to_string())
            }
            None => judge_overload(capacity, &plan, outcomes),
        };

        let line = format!("{cell}: {}, {figures}", if has_passed { "ok" } else { "FAILED" });
        if !has_passed {
            self.failures.push(line.clone());
        }
        self.cells.pop();
        line
    }

    fn failures(&self) -> Vec<String> {
        self.failures.clone()
    }
}

impl Cell {
    fn all() -> Vec<Self> {
        use Caller::{Hurried, Impatient, NotWaiting, Patient};

        let mut cells = Vec::new();
        for link in Link::all() {
            let cell = |load, fault, callers| Self {
                load,
                link,
                fault,
                callers,
                deadline: DEADLINE,
                has_readers: false,
                has_phases: false,
            };

            for load in [Load::Steady(30), Load::Steady(60), Load::Steady(90), Load::Burst] {
                for fault in [Fault::Hang, Fault::Restart, Fault::Stutter] {
                    let callers: [&[Caller]; 4] =
                        [&[Patient], &[Impatient], &[Patient, Impatient], &[NotWaiting]];
                    cells.extend(callers.map(|callers| cell(load, Some(fault), callers)));
                }
            }

            if link.is_fast() {
                // A client must not mistake stalls for congestion, or it starves its own retries.
                cells.push(cell(Load::Steady(18), Some(Fault::Stalls), &[Patient]));
                // Nor may it mistake slow phases for congestion while it catches up.
                if link.round_trip + PHASES.longest <= LONGEST_TRIP {
                    let hang = cell(Load::Steady(60), Some(Fault::Hang), &[Impatient]);
                    cells.push(Self { has_phases: true, ..hang });
                }
                continue;
            }

            for load in [Load::Steady(110), Load::Steady(160), Load::Steady(200)] {
                let callers: [&[Caller]; 4] = [&[Patient], &[Impatient], &[Hurried], &[NotWaiting]];
                cells.extend(callers.map(|callers| cell(load, None, callers)));

                let [impatient, hurried] =
                    [&[Impatient], &[Hurried]].map(|it| cell(load, None, it));
                cells.extend([impatient, hurried].map(|it| Self { has_readers: true, ..it }));
                if link.round_trip < SHORT_DEADLINE / 2 {
                    let deadline = SHORT_DEADLINE;
                    cells.extend([impatient, hurried].map(|it| Self { deadline, ..it }));
                }
            }
        }
        cells
    }

    fn plan(&self, capacity: f64) -> Plan {
        let end = self.fault.map_or(WARM_UP + OVERLOAD, |it| FAULT_AT + it.length() + self.tail());
        let rate = capacity * self.load.share();
        let steady = arrivals(rate, WARM_UP).take_while(|at| *at < end);

        let burst_size = capacity * self.load.burst().as_secs_f64();
        let burst = std::iter::repeat_n(FAULT_AT - Duration::from_millis(200), burst_size as usize);
        let calls = steady.chain(burst).zip(self.callers.iter().copied().cycle());

        let waves = if self.has_phases { vec![PHASES] } else { Vec::new() };
        let network = Network::new(self.link, self.fault.map(|fault| (fault, FAULT_AT)));
        let network = network.with_delays(Delays { waves, ..Delays::default() });

        let plan = Plan::new(network, calls, self.names(), end);
        Plan { wait: self.wait(), deadline: self.deadline, ..plan }
    }

    const fn is_nearly_full(&self) -> bool {
        matches!(self.load, Load::Steady(90)) && !self.link.is_fast()
    }

    const fn recovery(&self) -> Duration {
        if self.is_nearly_full() { SLOW_RECOVERY } else { RECOVERY }
    }

    const fn tail(&self) -> Duration {
        if self.is_nearly_full() { LONG_TAIL } else { TAIL }
    }

    const fn names(&self) -> Names {
        if self.has_readers { Names::Readers } else { Names::Distinct }
    }

    /// Returns a wait that covers the fault, the recovery and the backlog of both.
    fn wait(&self) -> Duration {
        // Attempts succeed between the stalls, so the default wait must suffice.
        let Some(fault) = self.fault.filter(|fault| *fault != Fault::Stalls) else { return WAIT };

        let share = self.load.share();
        let down = fault.length() + self.recovery();
        // The backlog, as the time that it takes at full capacity.
        let backlog = down.mul_f64(share) + self.load.burst();

        // Until new calls stop arriving, the backlog gets only the spare capacity.
        let beside_new_calls = backlog.div_f64(1.0 - share);
        let until_they_stop = backlog + (self.tail() - self.recovery()).mul_f64(share);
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
            [Caller::Hurried] => "hurried",
            [Caller::NotWaiting] => "not-waiting",
            _ => "mixed",
        };
        let fault = self.fault.map_or("overload".into(), |it| format!("{it:?}").to_lowercase());
        write!(f, "{} {load} {fault} {callers}", self.link)?;

        let traits = [
            (self.has_readers, " readers"),
            (self.has_phases, " phases"),
            (self.deadline == SHORT_DEADLINE, " short-deadline"),
        ];
        traits.iter().filter(|(has, _)| *has).try_for_each(|(_, name)| f.write_str(name))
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

        for (call, &Outcome { decided_at, is_ok }) in plan.calls.iter().zip(outcomes) {
            let (at, caller) = (call.at, call.caller);
            if caller == Caller::NotWaiting && fault != Fault::Stutter {
                let in_outage = decided_at.min(fault_end).saturating_sub(at.max(FAULT_AT));
                verdict.slowest_refusal = verdict.slowest_refusal.max(in_outage);
            }
            if is_ok {
                continue;
            }

            verdict.failed += 1;
            match caller {
                Caller::Holder | Caller::LongJob => verdict.lost_locks += 1,
                Caller::Patient | Caller::ShortJob => verdict.failed_patient_calls += 1,
                Caller::Impatient | Caller::Hurried | Caller::NotWaiting | Caller::BriefJob => {
                    verdict.back_after = verdict.back_after.max(at.saturating_sub(fault_end));
                }
            }
        }
        verdict
    }

    fn has_passed(&self, recovery: Duration) -> bool {
        self.lost_locks == 0
            && self.failed_patient_calls <= self.max_failed_patient_calls
            && self.back_after <= recovery
            && self.slowest_refusal <= Self::MAX_REFUSAL
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { calls, failed, lost_locks, failed_patient_calls, .. } = self;
        write!(
            f,
            "{failed} of {calls} failed, {failed_patient_calls} patient, {lost_locks} lost, \
             back after {:.1} s, refused within {:.1} s",
            self.back_after.as_secs_f64(),
            self.slowest_refusal.as_secs_f64(),
        )
    }
}

/// Returns whether the client has passed a lasting overload, and its figures.
fn judge_overload(capacity: f64, plan: &Plan, outcomes: &[Outcome]) -> (bool, String) {
    let results = plan.calls.iter().zip(outcomes);
    let lost = results.filter(|(call, it)| call.caller == Caller::Holder && !it.is_ok).count();

    let period = WARM_UP..plan.end;
    let completed = outcomes.iter().filter(|it| it.is_ok && period.contains(&it.decided_at));
    let goodput = completed.count() as f64 / OVERLOAD.as_secs_f64() / capacity;

    let figures = format!("{:.0} % of the capacity, {lost} lost", 100.0 * goodput);
    (lost == 0 && goodput >= MIN_GOODPUT, figures)
}

/// Returns a plan without a fault, whose rate rises linearly beyond any client's capacity.
fn ramp(link: Link, names: Names) -> Plan {
    const LENGTH: Duration = Duration::from_secs(15);

    let starts = arrivals(link.max_calls_per_second(), LENGTH).take_while(|at| *at < LENGTH);
    let calls = starts.map(|at| (at, Caller::Patient));
    Plan { wait: CALL_TTL, ..Plan::new(Network::new(link, None), calls, names, LENGTH) }
}

/// Returns the highest rate of grants that the client has sustained in the last third before `end`.
///
/// Earlier, while the window is still filling, grants run ahead of their releases. Their rate then
/// exceeds what the link can carry for long.
fn peak_rate(outcomes: &[Outcome], end: Duration) -> f64 {
    /// Ten of the longest round trips, because grants come in waves.
    const SPAN: Duration = Duration::from_secs(3);

    let period = end * 2 / 3..end;
    let grants = outcomes.iter().filter(|it| it.is_ok && period.contains(&it.decided_at));
    let mut times: Vec<_> = grants.map(|it| it.decided_at).collect();
    times.sort_unstable();

    let within_span = |(first, at): (usize, &Duration)| {
        times.partition_point(|later| *later < *at + SPAN) - first
    };
    let most = times.iter().enumerate().map(within_span).max().unwrap_or(0);
    most as f64 / SPAN.as_secs_f64()
}

/// Draws [`SAMPLE`] cells on one link, because each link costs a run to measure its capacity.
fn sample(seed: u64, cells: Vec<Cell>) -> Vec<Cell> {
    let mut random = fastrand::Rng::with_seed(seed);
    let by_link: Vec<_> = cells.chunk_by(|one, other| one.link == other.link).collect();
    let cells = pick(&mut random, &by_link);
    (0..SAMPLE).map(|_| pick(&mut random, cells)).collect()
}
