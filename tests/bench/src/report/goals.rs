//! Goals, and their measured values.

use super::table::{self, Table};
use super::{FLOOR, Figure, Ratio, Record, Run, figure, figures as f, ratio};
use crate::scenario::Scenario;
use crate::subject::OURS;

/// A goal.
#[derive(Clone, Debug, PartialEq)]
pub struct Goal {
    /// The name of the figure.
    pub what: String,
    /// Its target.
    pub bound: Bound,
    /// Its value; `None` if it was not measured.
    pub measured: Option<Ratio>,
}

/// The target for a figure.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Bound {
    /// No more than this.
    AtMost(f64),
    /// No less than this.
    AtLeast(f64),
}

impl Goal {
    /// Whether the median is what it is to be; `None` if it was not measured.
    #[must_use]
    pub fn is_reached(&self) -> Option<bool> {
        self.measured.map(|measured| match self.bound {
            Bound::AtMost(bound) => measured.median <= bound,
            Bound::AtLeast(bound) => measured.median >= bound,
        })
    }
}

/// All goals.
#[must_use]
pub fn goals(run: &Run) -> Vec<Goal> {
    let mut goals = beside_others(run);
    goals.extend(held(run));
    goals.extend(contended(run));
    goals.extend(clean(run));
    goals
}

/// Those that were measured.
pub(super) fn table(goals: &[Goal]) -> Table {
    let mut table = Table::new(&["goal", "bound", "measured", ""]);
    for goal in goals.iter().filter(|goal| goal.measured.is_some()) {
        let bound = match goal.bound {
            Bound::AtMost(bound) => format!("≤ {bound}"),
            Bound::AtLeast(bound) => format!("≥ {bound}"),
        };
        let verdict = match goal.is_reached() {
            Some(true) => "reached",
            Some(false) => "missed",
            None => "not measured",
        };
        table.push(vec![goal.what.clone(), bound, table::ratio(goal.measured), verdict.to_owned()]);
    }
    table
}

/// One figure of the client beside the same figure of another, in the same scenario.
fn beside_others(run: &Run) -> Vec<Goal> {
    let p50 = ("p50", f::p50 as Figure);
    let cpu = ("client CPU", f::cpu as Figure);
    let rate = ("pairs/s", f::rate as Figure);
    [
        ("many", "ours-plain", rate, "rslock", Bound::AtLeast(1.5)),
        ("many", "ours-fenced", rate, "rslock", Bound::AtLeast(1.25)),
        ("one", "ours-plain", p50, "rslock", Bound::AtMost(1.0)),
        ("one", "ours-fenced", p50, "rslock", Bound::AtMost(1.15)),
        ("many", "npm", rate, "node-redlock", Bound::AtLeast(1.0)),
        ("many", "ours-plain", cpu, "rslock", Bound::AtMost(0.4)),
        ("many", "ours-fenced", cpu, "rslock", Bound::AtMost(0.4)),
        ("hung1", "ours-fenced", p50, FLOOR, Bound::AtMost(1.4)),
        ("down1", "ours-fenced", p50, FLOOR, Bound::AtMost(1.4)),
    ]
    .map(|(name, ours, (it, figure), other, bound)| {
        let scenario = scenario(name);
        let measured = ratio(run, (scenario, ours), (scenario, other), figure);
        Goal { what: format!("{name}, {ours}: {it} ÷ {other}"), bound, measured }
    })
    .into()
}

fn scenario(name: &str) -> Scenario {
    name.parse().expect("the name of a scenario")
}

fn held(run: &Run) -> Vec<Goal> {
    [
        ("client CPU, % of one core", Bound::AtMost(3.0), f::cpu_percent as Figure),
        ("locks still held", Bound::AtLeast(1000.0), f::held),
        ("renewals per read of a node", Bound::AtLeast(2.0), f::batch),
    ]
    .map(|(what, bound, it)| {
        let measured = figure(run, scenario("held"), "ours-renewed", it);
        Goal { what: format!("1,000 held: {what}"), bound, measured }
    })
    .into()
}

fn contended(run: &Run) -> Vec<Goal> {
    let mut goals = Vec::new();
    for name in ["contention-8", "contention-16", "contention-64"] {
        for ours in ["ours-plain", "ours-fenced"] {
            goals.push(Goal {
                what: format!("{name}, {ours}: sections/s ÷ ideal"),
                bound: Bound::AtLeast(0.87),
                measured: figure(run, scenario(name), ours, f::share),
            });
        }
    }
    goals
}

/// Counts that must always be zero.
fn clean(run: &Run) -> Vec<Goal> {
    let ours = |record: &&Record| OURS.contains(&record.subject.as_str());
    let most = |it: Figure| {
        let values = run.records.iter().filter(ours).filter_map(it);
        Ratio::of(vec![values.fold(0.0, f64::max)])
    };
    [
        ("keys left, at most", f::keys_left as Figure),
        ("errors, at most", f::errors),
        ("two holders at once, at most", f::violations),
    ]
    .map(|(what, it)| Goal {
        what: format!("ours, all scenarios: {what}"),
        bound: Bound::AtMost(0.0),
        measured: most(it),
    })
    .into()
}
