//! The report of a run: a table for each scenario.

pub(crate) mod table;

use std::fmt::Write;

use table::Table;

use crate::record::{Contention, NodeStats, Record, Run};
use crate::run::last as measured;
use crate::scenario::{Scenario, Shape};
use crate::subject;

/// The subject that the tables use as their baseline.
pub const FLOOR: &str = "raw-2t";

/// A ratio over the rounds of a run.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Ratio {
    /// The median.
    pub median: f64,
    /// The minimum.
    pub min: f64,
    /// The maximum.
    pub max: f64,
}

impl Ratio {
    /// Summarizes these values. Returns `None` if there are none.
    #[must_use]
    pub fn of(mut values: Vec<f64>) -> Option<Self> {
        values.sort_by(f64::total_cmp);
        let (min, max) = (*values.first()?, *values.last()?);
        let middle = values.len() / 2;
        let median = if values.len().is_multiple_of(2) {
            f64::midpoint(values[middle - 1], values[middle])
        } else {
            values[middle]
        };
        Some(Self { median, min, max })
    }
}

/// A function that extracts one figure from a record.
pub type Figure = fn(&Record) -> Option<f64>;

/// Returns the median and the range of a figure over all rounds.
#[must_use]
pub fn figure(run: &Run, scenario: Scenario, subject: &str, figure: Figure) -> Option<Ratio> {
    Ratio::of(of(run, scenario, subject).filter_map(figure).collect())
}

/// Returns the median and the range of the per-round ratio between two subjects' figures.
#[must_use]
pub fn ratio(
    run: &Run,
    one: (Scenario, &str),
    other: (Scenario, &str),
    it: Figure,
) -> Option<Ratio> {
    let ratios = of(run, one.0, one.1).filter_map(|record| {
        let beside = of(run, other.0, other.1).find(|beside| beside.round == record.round)?;
        let ratio = it(record)? / it(beside)?;
        ratio.is_finite().then_some(ratio)
    });
    Ratio::of(ratios.collect())
}

/// Returns a subject's records for the number of threads that gives it the highest rate.
fn of<'a>(run: &'a Run, scenario: Scenario, subject: &'a str) -> impl Iterator<Item = &'a Record> {
    let is_it = move |record: &&Record| record.scenario == scenario && record.subject == subject;
    let all = run.records.iter().filter(is_it);

    let rate = |threads: &usize| {
        let records = all.clone().filter(|record| record.threads == *threads);
        Ratio::of(records.filter_map(figures::rate).collect()).map_or(0.0, |rate| rate.median)
    };
    let best = all.clone().map(|record| record.threads).max_by(|a, b| rate(a).total_cmp(&rate(b)));
    all.filter(move |record| Some(record.threads) == best)
}

fn seen(record: &Record) -> Option<&NodeStats> {
    record.phases.last().map(|phase| &phase.seen)
}

fn contention(record: &Record) -> Option<&Contention> {
    measured(record)?.contention.as_ref()
}

/// The figures of a record. A pair is one acquire and its release.
pub mod figures {
    use super::{Record, Shape, contention, measured, seen, sent};

    fn per_pair(record: &Record, whole: f64) -> Option<f64> {
        let pairs = measured(record)?.pairs;
        (pairs > 0).then(|| whole / pairs as f64)
    }

    /// Returns the median latency of a pair.
    pub fn p50(record: &Record) -> Option<f64> {
        measured(record).filter(|it| it.pair_us.max > 0.0).map(|it| it.pair_us.p50)
    }

    /// Returns the 99th percentile latency of a pair.
    pub fn p99(record: &Record) -> Option<f64> {
        measured(record).filter(|it| it.pair_us.max > 0.0).map(|it| it.pair_us.p99)
    }

    /// Returns the 99.9th percentile latency of a pair.
    pub fn p999(record: &Record) -> Option<f64> {
        measured(record).filter(|it| it.pair_us.max > 0.0).map(|it| it.pair_us.p999)
    }

    /// Returns the pairs per second.
    pub fn rate(record: &Record) -> Option<f64> {
        measured(record).map(|it| it.pairs as f64 / it.elapsed_us * 1e6)
    }

    /// Returns the client's CPU time per pair, in microseconds.
    pub fn cpu(record: &Record) -> Option<f64> {
        per_pair(record, measured(record)?.cpu_us)
    }

    /// Returns a node's CPU time per pair, in microseconds.
    pub fn node_cpu(record: &Record) -> Option<f64> {
        let pairs = measured(record)?.pairs_counted;
        (pairs > 0).then(|| seen(record).map(|it| it.cpu_us / pairs as f64)).flatten()
    }

    /// Returns the client's allocations per pair.
    pub fn allocations(record: &Record) -> Option<f64> {
        per_pair(record, measured(record)?.allocations? as f64)
    }

    /// Returns the bytes that the client allocated per pair.
    pub fn bytes(record: &Record) -> Option<f64> {
        per_pair(record, measured(record)?.allocated_bytes? as f64)
    }

    /// Returns the commands that a node received per pair.
    pub fn commands(record: &Record) -> Option<f64> {
        let pairs = measured(record)?.pairs_counted;
        (pairs > 0).then(|| seen(record).map(|it| sent(record, it) / pairs as f64)).flatten()
    }

    /// Returns the commands that a node received per read. A batch counts as its renewals, each of
    /// which calls `PTTL`.
    pub fn batch(record: &Record) -> Option<f64> {
        let seen = seen(record).filter(|it| it.reads > 0.0)?;
        Some(sent(record, seen).max(seen.calls.get("pttl").copied().unwrap_or(0.0)) / seen.reads)
    }

    /// Returns the client's CPU usage, in percent of one processor.
    pub fn cpu_percent(record: &Record) -> Option<f64> {
        measured(record).map(|it| it.cpu_us / it.elapsed_us * 100.0)
    }

    /// Returns the script calls per second and node.
    pub fn scripts(record: &Record) -> Option<f64> {
        let calls = seen(record)?.calls.get("evalsha")?;
        measured(record).map(|it| calls / it.elapsed_us * 1e6)
    }

    /// Returns the calls in the busiest 100 ms, as a multiple of the average.
    pub fn peak(record: &Record) -> Option<f64> {
        seen(record)?.peak
    }

    /// Returns the number of locks that were still held at the end.
    pub fn held(record: &Record) -> Option<f64> {
        measured(record)?.held.map(|held| held as f64)
    }

    /// Returns the number of locks left on the nodes.
    pub fn keys_left(record: &Record) -> Option<f64> {
        Some(record.keys_left as f64)
    }

    /// Returns the number of errors and stuck workers.
    pub fn errors(record: &Record) -> Option<f64> {
        let errors = measured(record).map_or(0, |it| it.errors + it.stuck);
        Some((errors + u64::from(record.failure.is_some())) as f64)
    }

    /// Returns the critical sections per second, as a fraction of the sequential ideal: 1 ÷ (the
    /// work plus one uncontended pair, both as measured).
    pub fn share(record: &Record) -> Option<f64> {
        let [solo, _] = record.phases.as_slice() else { return None };
        let ideal_us = contention(record)?.hold_us + solo.measured.pair_us.mean;
        rate(record).map(|rate| rate * ideal_us / 1e6)
    }

    /// Returns the longest wait, as a multiple of the wait under round-robin.
    pub fn wait(record: &Record) -> Option<f64> {
        let Shape::Contention { workers, .. } = record.scenario.shape else { return None };
        let turn_us = rate(record).filter(|rate| *rate > 0.0).map(|rate| 1e6 / rate)?;
        contention(record).map(|it| it.wait_max_us / (turn_us * workers as f64))
    }

    /// Returns the fewest turns of any worker, as a fraction of the most.
    pub fn fairness(record: &Record) -> Option<f64> {
        let turns = &contention(record)?.turns;
        let (least, most) = (turns.iter().min()?, turns.iter().max()?);
        (*most > 0).then(|| *least as f64 / *most as f64)
    }

    /// Returns the commands per critical section, as a multiple of an uncontended section's.
    pub fn overhead(record: &Record) -> Option<f64> {
        let [solo, crowd] = record.phases.as_slice() else { return None };
        let each = |phase: &crate::record::Phase| {
            let pairs = phase.measured.pairs_counted;
            (pairs > 0).then(|| sent(record, &phase.seen) / pairs as f64)
        };
        Some(each(crowd)? / each(solo)?)
    }

    /// Returns the median time from one worker's release to the next worker's grant.
    pub fn handover_p50(record: &Record) -> Option<f64> {
        contention(record).map(|it| it.handover_us.p50)
    }

    /// Returns the 99th percentile of the time from a release to the next worker's grant.
    pub fn handover_p99(record: &Record) -> Option<f64> {
        contention(record).map(|it| it.handover_us.p99)
    }

    /// Returns the average time for which a worker held the lock.
    pub fn hold(record: &Record) -> Option<f64> {
        contention(record).map(|it| it.hold_us)
    }

    /// Returns how often two workers held the lock at the same time.
    pub fn violations(record: &Record) -> Option<f64> {
        contention(record).map(|it| it.violations as f64)
    }
}

/// Counts the commands that a client sent to a node, without the calls inside its scripts.
fn sent(record: &Record, seen: &NodeStats) -> f64 {
    /// Commands that clients send, and scripts do not.
    const SENT: [&str; 8] = [
        "eval",
        "evalsha",
        "subscribe",
        "ssubscribe",
        "unsubscribe",
        "sunsubscribe",
        "ping",
        "hello",
    ];
    let is_plain = matches!(record.subject.as_str(), "ours-plain" | "ours-plain-here");
    let by_script = matches!(record.subject.as_str(), "npm" | "node-redlock");
    let by_script = by_script || (record.subject.starts_with("ours-") && !is_plain);
    let set = if by_script { None } else { Some("set") };
    SENT.iter().copied().chain(set).filter_map(|command| seen.calls.get(command)).sum()
}

/// Renders the whole report as Markdown.
#[must_use]
pub fn text(run: &Run) -> String {
    let rounds = run.records.iter().map(|record| record.round + 1).max().unwrap_or(0);
    let mut text = format!(
        "{}; {rounds} rounds of {} s; others used {:.2} processors\n",
        run.machine, run.seconds, run.others
    );
    for (subject, why) in &run.missing {
        let _ = writeln!(text, "Not measured: {subject}, {why}");
    }
    for scenario in Scenario::all() {
        if run.records.iter().any(|record| record.scenario == scenario) {
            let _ = write!(text, "\n## {}\n\n{}", title(scenario), table(run, scenario));
        }
    }
    for record in run.records.iter().filter(|record| record.failure.is_some()) {
        let failure = record.failure.as_deref().unwrap_or_default();
        let _ = writeln!(text, "\n{} in {}: {failure}", record.subject, record.scenario);
    }
    text
}

fn title(scenario: Scenario) -> String {
    let what = match scenario.shape {
        Shape::Pairs { workers: 1 } if scenario.is_far => "One worker, nodes 1 ms away".to_owned(),
        Shape::Pairs { workers } if scenario.is_far => {
            format!("{workers} workers, nodes 1 ms away")
        }
        Shape::Pairs { workers: 1 } => "One worker".to_owned(),
        Shape::Pairs { workers } => format!("{workers} workers, a resource each"),
        Shape::Held => "1,000 locks, held and renewed".to_owned(),
        Shape::Contention { workers, clients } => {
            let whose = match clients {
                crate::scenario::Clients::Shared => "one client",
                crate::scenario::Clients::Own => "a client each",
            };
            format!("{workers} workers on one resource, {whose}")
        }
    };
    let nodes = match (scenario.hung, scenario.down) {
        (0, 0) if scenario.nodes == 1 => ", on one server".to_owned(),
        (0, 0) => String::new(),
        (hung, 0) => format!(", {hung} of 5 nodes hung"),
        (_, down) => format!(", {down} of 5 nodes down"),
    };
    format!("{what}{nodes} (`{scenario}`)")
}

fn table(run: &Run, scenario: Scenario) -> Table {
    match scenario.shape {
        Shape::Pairs { .. } => pairs(run, scenario),
        Shape::Held => held(run, scenario),
        Shape::Contention { .. } => contended(run, scenario),
    }
}

/// The definition of a column: its heading, its figure, and its number of decimal places.
type Column = (&'static str, Figure, usize);

/// Builds a table with a row for each measured subject. With `beside`, the first figure is that
/// figure's ratio to the floor.
fn rows(
    run: &Run,
    scenario: Scenario,
    beside: Option<(&'static str, Figure)>,
    columns: &[Column],
) -> Table {
    let headings = beside.iter().map(|(heading, _)| *heading);
    let headings = headings.chain(columns.iter().map(|(heading, ..)| *heading));
    let mut table = Table::new(&["subject"].into_iter().chain(headings).collect::<Vec<_>>());
    for subject in subject::all() {
        if of(run, scenario, subject).next().is_none() {
            continue;
        }
        let mut row = vec![subject.to_owned()];
        if let Some((_, it)) = beside {
            row.push(table::ratio(ratio(run, (scenario, subject), (scenario, FLOOR), it)));
        }
        row.extend(columns.iter().map(|(_, it, digits)| {
            table::number(figure(run, scenario, subject, *it).map(|it| it.median), *digits)
        }));
        table.push(row);
    }
    table
}

fn pairs(run: &Run, scenario: Scenario) -> Table {
    use figures as f;
    let many = matches!(scenario.shape, Shape::Pairs { workers } if workers > 1);
    let beside: (_, Figure) =
        if many { ("pairs/s ÷ floor", f::rate) } else { ("p50 ÷ floor", f::p50) };
    let columns: [Column; 12] = [
        ("threads", |record| Some(record.threads as f64), 0),
        ("pairs/s", f::rate, 0),
        ("p50 µs", f::p50, 0),
        ("p99 µs", f::p99, 0),
        ("p99.9 µs", f::p999, 0),
        ("client CPU µs", f::cpu, 0),
        ("node CPU µs", f::node_cpu, 0),
        ("allocations", f::allocations, 1),
        ("bytes", f::bytes, 0),
        ("commands per node", f::commands, 2),
        ("errors", f::errors, 0),
        ("keys left", f::keys_left, 0),
    ];
    rows(run, scenario, Some(beside), &columns)
}

fn held(run: &Run, scenario: Scenario) -> Table {
    use figures as f;
    let columns: [Column; 6] = [
        ("client CPU % of one core", f::cpu_percent, 2),
        ("renewals/s and node", f::scripts, 0),
        ("commands per read", f::batch, 2),
        ("busiest 0.1 s ÷ average", f::peak, 1),
        ("still held", f::held, 0),
        ("keys left", f::keys_left, 0),
    ];
    rows(run, scenario, None, &columns)
}

fn contended(run: &Run, scenario: Scenario) -> Table {
    use figures as f;
    let columns: [Column; 13] = [
        ("sections/s", f::rate, 0),
        ("÷ ideal", f::share, 2),
        ("hand-over p50 µs", f::handover_p50, 0),
        ("p99 µs", f::handover_p99, 0),
        ("hold µs", f::hold, 0),
        ("longest wait ÷ fair", f::wait, 1),
        ("min ÷ max turns", f::fairness, 2),
        ("commands per section and node", f::commands, 1),
        ("÷ uncontended", f::overhead, 1),
        ("client CPU µs", f::cpu, 0),
        ("violations", f::violations, 0),
        ("errors", f::errors, 0),
        ("keys left", f::keys_left, 0),
    ];
    rows(run, scenario, None, &columns)
}
