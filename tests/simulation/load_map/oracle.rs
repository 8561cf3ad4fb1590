//! The oracle: timeouts and admission control must not fail calls that succeed without them.
//!
//! A seed draws situations, and each runs twice. The *reference* goes first: like node-redlock, it
//! never times out a node, and its queue is FIFO, behind a window that is fixed at its maximum.
//! Wherever the reference fails no call and loses no lock, the real client may fail at most 1 call
//! in 200, and lose no lock.
//!
//! `REDLATCH_LOAD_ORACLE` selects the situations: `300` runs that many, and `#17` only that one.
//! By default, a test runs a sample.

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use fastrand::Rng;
use redlatch_core::internal::load::MAX_ATTEMPTS_IN_FLIGHT;

use super::delays::{Delays, Wave};
use super::late_jobs;
use super::network::{Fault, Link, Network};
use super::plan::{Caller, Names, Outcome, Plan, Suite, arrivals, pick};

/// The sample ends after this many comparisons. It needs about twice as many situations.
const SAMPLE: usize = 5;
const MAX_SITUATIONS_IN_SAMPLE: u64 = 40;
const MIN_CALLS: u32 = 2_000;
/// The real client may fail one call in this many.
const TOLERANCE: usize = 200;
/// Round trips reach this length, which leaves a tenth of the node timeout.
const MAX_TRIP_MS: u64 = 450;
/// The load starts when the holders have their locks.
const START: Duration = Duration::from_secs(3);
/// Higher rates would only make the runs slow.
const MAX_RATE: f64 = 2_500.0;
/// So would more locks in the background.
const MAX_BACKGROUND: u32 = 1_000;
/// The calls continue for this long after an outage, to show whether the client has recovered.
const AFTER_OUTAGE: Duration = Duration::from_secs(10);

pub(crate) struct Oracle {
    seed: u64,
    /// The numbers of the remaining situations.
    numbers: Range<u64>,
    /// Whether the current situation has passed with the reference.
    is_feasible: bool,
    /// Whether the plan of [`late_jobs`] has yet to run.
    has_late_jobs: bool,
    drawn: usize,
    compared: usize,
    max_compared: usize,
    failures: Vec<String>,
}

struct Situation {
    link: Link,
    delays: Delays,
    load: Load,
    names: Names,
    /// Successive calls cycle through these.
    callers: &'static [Caller],
    background: Option<Background>,
    outage: Option<Outage>,
}

/// Locks or jobs that begin before the load, and last until its end.
#[derive(Clone, Copy, Debug)]
struct Background {
    caller: Caller,
    count: u32,
}

#[derive(Clone, Copy, Debug)]
struct Outage {
    fault: Fault,
    at: Duration,
    nodes: usize,
}

#[derive(Clone, Copy, Debug)]
enum Load {
    /// The rate rises for `rise`, and then stays at `per_second`.
    Steady { per_second: u32, rise: Duration },
    /// Bursts on a client that otherwise makes two calls a second.
    Bursts { calls: u32 },
}

impl Oracle {
    /// `selection` is the value of `REDLATCH_LOAD_ORACLE`.
    pub(crate) fn new(seed: u64, selection: &str) -> Self {
        let parse = |number: &str| number.parse().expect("REDLATCH_LOAD_ORACLE has a number");
        let numbers = match selection.strip_prefix('#') {
            Some(number) => parse(number)..parse(number) + 1,
            None if selection.is_empty() => 0..MAX_SITUATIONS_IN_SAMPLE,
            None => 0..parse(selection),
        };

        let drawn = numbers.clone().count();
        let max_compared = if selection.is_empty() { SAMPLE } else { drawn };
        let failures = Vec::new();
        Self {
            seed,
            numbers,
            is_feasible: false,
            has_late_jobs: selection.is_empty(),
            drawn,
            compared: 0,
            max_compared,
            failures,
        }
    }

    fn situation(&self) -> Situation {
        Situation::draw(&mut Rng::with_seed(self.seed << 20 | self.numbers.start))
    }
}

impl Suite for Oracle {
    fn plan(&self) -> Option<Plan> {
        if self.has_late_jobs {
            return Some(late_jobs::plan());
        }

        let is_reference = !self.is_feasible;
        let has_more = !self.numbers.is_empty() && self.compared < self.max_compared;
        has_more.then(|| Plan { is_reference, ..self.situation().plan() })
    }

    fn judge(&mut self, outcomes: &[Outcome]) -> String {
        if std::mem::take(&mut self.has_late_jobs) {
            let failure = late_jobs::judge(outcomes).err();
            self.failures.extend(failure.clone());
            return failure.unwrap_or_else(|| "late jobs: ok".to_owned());
        }

        let situation = self.situation();
        let calls = situation.plan().calls;
        assert_eq!(calls.len(), outcomes.len());

        let failed = || calls.iter().zip(outcomes).filter(|(_, outcome)| !outcome.is_ok);
        let lost = failed().filter(|(call, _)| call.caller.stays()).count();
        let failed = failed().count();

        let is_comparison = self.is_feasible;
        let has_passed = lost == 0 && failed * TOLERANCE <= calls.len();
        let verdict = match (is_comparison, has_passed) {
            (false, _) => "reference",
            (true, true) => "ok",
            (true, false) => "FAILED",
        };
        let (number, total) = (self.numbers.start, calls.len());
        let line =
            format!("#{number} {situation}: {verdict}, {failed} of {total} failed, {lost} lost");

        if is_comparison {
            self.compared += 1;
            self.failures.extend((!has_passed).then(|| line.clone()));
        }
        self.is_feasible = !is_comparison && failed == 0;
        if !self.is_feasible {
            self.numbers.start += 1;
        }
        line
    }

    fn failures(&self) -> Vec<String> {
        let mut failures = self.failures.clone();
        if self.compared < self.drawn / 8 {
            let Self { compared, drawn, .. } = self;
            failures.push(format!("the reference passed only {compared} of {drawn} situations"));
        }
        failures
    }
}

impl Situation {
    fn draw(random: &mut Rng) -> Self {
        use Caller::{Hurried, Impatient, Patient, ShortJob};

        let trip_ms = pick(random, &[1, 5, 30, 80, 150, 250, 300]);
        let link = Link {
            round_trip: Duration::from_millis(trip_ms),
            nodes: pick(random, &[1, 1, 3]),
            bytes_per_second: pick(random, &[100_000, 200_000, 1_000_000, 100_000_000]),
        };
        let delays = draw_delays(random, link.nodes, MAX_TRIP_MS - trip_ms);

        let hot = Names::Hot(Duration::from_millis(random.u64(200..2_000)));
        let names = pick(random, &[Names::Distinct, Names::Distinct, hot, Names::Readers]);
        let callers: [&[Caller]; 8] = [
            &[Impatient],
            &[Impatient],
            &[Hurried],
            &[Patient],
            &[Patient, Impatient],
            &[Patient, Hurried, Impatient],
            &[ShortJob],
            &[Patient, ShortJob],
        ];
        let callers = pick(random, &callers);

        let background_share = if random.bool() { 0.1 + 0.4 * random.f64() } else { 0.0 };
        let background = Background::draw(random, background_share * throughput(link, &delays));
        // A job has a third command.
        let job_factor = if callers.contains(&ShortJob) { 2.0 / 3.0 } else { 1.0 };
        let capacity = capacity(link, &delays) * (1.0 - background_share) * job_factor;

        let load = Load::draw(random, capacity);
        let outage = Outage::draw(random, link.nodes, callers);
        Self { link, delays, load, names, callers, background, outage }
    }

    fn plan(&self) -> Plan {
        let recovered_at = self.outage.map(|it| it.at + it.fault.length() + AFTER_OUTAGE);
        let starts = self.load.starts(recovered_at.map_or(Duration::ZERO, |at| at - START));
        let end = starts.iter().max().map_or(START, |last| START + *last);

        let load =
            starts.into_iter().map(|at| START + at).zip(self.callers.iter().copied().cycle());
        let calls = self.background.into_iter().flat_map(Background::calls).chain(load);
        let calls = calls.map(|(at, caller)| (self.delays.after_stall(at), caller));

        let network = Network::new(self.link, self.outage.map(|it| (it.fault, it.at)));
        let network = network.striking(self.outage.map_or(0, |it| it.nodes));
        Plan::new(network.with_delays(self.delays.clone()), calls, self.names, end)
    }
}

impl Background {
    /// Draws as many locks or jobs as send the commands of `calls_per_second` calls.
    fn draw(random: &mut Rng, calls_per_second: f64) -> Option<Self> {
        let (caller, interval) = pick(random, &[(Caller::Holder, 3.3), (Caller::LongJob, 5.0)]);
        let count = ((2.0 * calls_per_second * interval) as u32).min(MAX_BACKGROUND);
        (count > 0).then_some(Self { caller, count })
    }

    fn calls(self) -> impl Iterator<Item = (Duration, Caller)> {
        (0..self.count).map(move |number| (START * number / self.count, self.caller))
    }
}

impl Outage {
    /// Draws an outage that is shorter than the wait of all `callers`, or that leaves a majority.
    fn draw(random: &mut Rng, nodes: usize, callers: &[Caller]) -> Option<Self> {
        let is_patient = callers.iter().all(|it| matches!(it, Caller::Patient | Caller::ShortJob));
        let nodes = if is_patient && random.u32(..4) > 0 { nodes } else { nodes / 2 };
        let fault = pick(random, &[Fault::Hang, Fault::Reboot]);
        let at = START + Duration::from_millis(random.u64(1_000..5_000));
        (random.u32(..3) > 0 && nodes > 0).then_some(Self { fault, at, nodes })
    }
}

/// Draws delays that together lengthen a majority's round trip by at most `spare_ms`.
fn draw_delays(random: &mut Rng, nodes: usize, mut spare_ms: u64) -> Delays {
    let mut delays = Delays { seed: random.u32(..).into(), ..Delays::default() };
    let mut take = |random: &mut Rng| {
        let millis = random.u64(..=spare_ms);
        spare_ms -= millis;
        Duration::from_millis(millis)
    };

    if nodes > 1 && random.bool() {
        delays.distance = take(random);
    }

    // Latency varies from call to call, in phases, and in steps that last.
    let mut periods_ms = [1..2, 50..500, 2_000..8_000];
    periods_ms.rotate_left(random.u32(..3) as usize);
    for period_ms in periods_ms {
        if random.u32(..5) < 2 {
            let period = Duration::from_millis(random.u64(period_ms));
            delays.waves.push(Wave { period, longest: take(random) });
        }
    }

    // A busy event loop, or rare pauses, some of which exceed the node timeout.
    let (period_ms, longest_ms) = pick(random, &[(200, 200), (1_000, 400), (4_000, 900)]);
    let [period, longest] = [period_ms, longest_ms].map(Duration::from_millis);
    delays.stalls = (random.u32(..4) == 0).then_some(Wave { period, longest });

    // A command takes Node.js about 25 µs of a whole core.
    delays.cost = Duration::from_micros(pick(random, &[0, 0, 0, 100, 500, 1_500]));
    delays
}

/// Estimates how many calls a second the link and the client's CPU carry.
fn throughput(link: Link, delays: &Delays) -> f64 {
    /// An acquire and its release.
    const BYTES_PER_CALL: f64 = 480.0;

    let of_cpu = 1.0 / (2.0 * link.nodes as f64 * delays.cost.as_secs_f64());
    of_cpu.min(f64::from(link.bytes_per_second) / BYTES_PER_CALL)
}

/// Limits the [`throughput`] to what a full window carries.
fn capacity(link: Link, delays: &Delays) -> f64 {
    let mean_wave: Duration = delays.waves.iter().map(|wave| wave.longest / 2).sum();
    let trip = link.round_trip + delays.distance + mean_wave;
    let of_window = f64::from(MAX_ATTEMPTS_IN_FLIGHT) / trip.as_secs_f64();
    of_window.min(throughput(link, delays))
}

impl Load {
    /// Draws up to twice the `capacity`. Low loads are more likely, because the reference fails
    /// most of the high ones, which then show nothing.
    fn draw(random: &mut Rng, capacity: f64) -> Self {
        let share = 0.1 + 1.9 * random.f64().powi(3);
        let calls = (capacity * share).min(MAX_RATE) as u32;

        if random.u32(..3) == 0 {
            // A burst takes the client up to four seconds.
            Self::Bursts { calls: (calls * pick(random, &[1, 1, 2])).clamp(100, MAX_RATE as u32) }
        } else {
            let rise = Duration::from_secs(pick(random, &[0, 2, 4]));
            Self::Steady { per_second: calls.max(50), rise }
        }
    }

    /// Returns when the calls start, after [`START`]. They continue for at least `length`.
    fn starts(self, length: Duration) -> Vec<Duration> {
        /// Long enough for a step, and for several phases.
        const MIN_LENGTH: Duration = Duration::from_secs(6);
        const BURST_INTERVAL: Duration = Duration::from_millis(4_700);

        match self {
            Self::Steady { per_second, rise } => {
                let numbered = arrivals(per_second.into(), rise).zip(0..);
                let is_needed =
                    |(at, number): &_| *number < MIN_CALLS || *at < length.max(MIN_LENGTH);
                numbered.take_while(is_needed).map(|(at, _)| at).collect()
            }
            Self::Bursts { calls } => {
                let count = length.div_duration_f64(BURST_INTERVAL).ceil() as u32;
                let count = count.max(MIN_CALLS.div_ceil(calls));
                let quiet = arrivals(2.0, Duration::ZERO);
                let quiet = quiet.take_while(|at| *at < BURST_INTERVAL * count);

                let burst = |number| std::iter::repeat_n(BURST_INTERVAL * number, calls as usize);
                quiet.chain((1..=count).flat_map(burst)).collect()
            }
        }
    }
}

impl fmt::Display for Situation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { link, delays, load, names, callers, background, outage } = self;
        write!(f, "{link}{delays}, {load:?}, {names:?}, {callers:?}")?;
        if let Some(Background { caller, count }) = background {
            write!(f, ", {count} × {caller:?}")?;
        }
        if let Some(Outage { fault, at, nodes }) = outage {
            write!(f, ", {fault:?} of {nodes} at {at:?}")?;
        }
        Ok(())
    }
}
