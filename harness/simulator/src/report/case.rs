//! The content of a report: one run of the harness, which is called a *case*.
//!
//! Each tier, such as the simulator or the model checker, converts its result to a [`Case`]. The
//! timeline page and the JUnit file are generated from the case alone.

use std::time::Duration;

use crate::check::Violation;
use crate::clock::TrueTime;
use crate::history::{History, Process};
use crate::plan::fault::Effect;
use crate::plan::{self, FaultKind, Plan, Target};
use crate::sim::Counterexample;

/// One run of a scenario, with its history and its violation, if any.
#[derive(Clone, Debug, Default)]
pub struct Case {
    /// The tier that ran the scenario, such as `sim`, `model`, `bugs` or `demo`.
    pub tier: String,
    /// A short description of the scenario, used as the headline.
    pub title: String,
    /// The seed of the run; `None` if it has no seed.
    pub seed: Option<u64>,
    /// The Git commit that was checked out during the run, if known.
    pub commit: Option<String>,
    /// The command that reproduces the run.
    pub replay: String,
    /// The duration of the run.
    pub elapsed: Duration,
    /// The numbers of nodes, clients and resources, and the faults.
    pub shape: Shape,
    /// The shrunk plan as JSON, if there is a plan.
    pub plan: Option<String>,
    /// The history.
    pub history: History,
    /// The unit of time in the history.
    pub axis: Axis,
    /// The violation; `None` if no invariant was violated.
    pub violation: Option<Violation>,
    /// All problems of a run that continues after its violation, including that violation.
    pub problems: Vec<Occurrences>,
    /// The headline of a report without a violation.
    pub proven: Option<String>,
    /// The steps in sentences, for runs whose history is missing or harder to read.
    pub story: Vec<String>,
}

impl Case {
    /// Creates the case of a run with a violation. `replay` is the command that reproduces it.
    #[must_use]
    pub fn of(counterexample: &Counterexample, tier: &str, replay: &str) -> Self {
        let Counterexample { plan, violation, history } = counterexample;
        Self { violation: Some(violation.clone()), ..Self::of_run(plan, history, tier, replay) }
    }

    /// Creates the case of a run without a violation.
    #[must_use]
    pub fn of_run(plan: &Plan, history: &History, tier: &str, replay: &str) -> Self {
        Self {
            tier: tier.to_owned(),
            title: format!("{}, seed {:#x}", plan.profile, plan.seed),
            seed: Some(plan.seed),
            replay: replay.to_owned(),
            shape: Shape::of(plan),
            plan: Some(plan.to_json_pretty()),
            history: history.clone(),
            ..Self::default()
        }
    }
}

/// All occurrences of one kind of problem in a run.
#[derive(Clone, Debug)]
pub struct Occurrences {
    /// The name of the problem, such as "two holders".
    pub name: &'static str,
    /// Whether the problem is only a warning.
    pub is_warning: bool,
    /// The occurrence that the report describes.
    pub example: Violation,
    /// The times of the other occurrences.
    pub repeats: Vec<TrueTime>,
}

/// The unit of time in a history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Axis {
    /// Nanoseconds.
    #[default]
    Time,
    /// A model's steps, one millisecond apart. Only the order is meaningful.
    Steps,
}

/// The numbers of nodes, clients and resources in a run, and its faults.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Shape {
    /// The number of nodes.
    pub nodes: usize,
    /// The number of clients.
    pub clients: usize,
    /// The number of resources. Client `c` locks resource `c % resources`, unless the history says
    /// otherwise.
    pub resources: usize,
    /// The number of nodes that form a majority.
    pub majority: usize,
    /// Whether nodes that may have lost data are kept from voting (the restart guard).
    pub guarded: bool,
    /// The faults. The events `FaultBegan` and `FaultEnded` refer to them by index.
    pub faults: Vec<Fault>,
}

impl Shape {
    fn of(plan: &Plan) -> Self {
        let plan::Shape { nodes, clients, resources, .. } = plan.shape;
        Self {
            nodes: nodes.into(),
            clients: clients.into(),
            resources: resources.into(),
            majority: plan.shape.majority(),
            guarded: plan.shape.restart_guard_ms.is_some(),
            faults: plan.faults.iter().map(|fault| Fault::of(fault, &plan.shape)).collect(),
        }
    }
}

/// An injected fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The processes that the fault targets.
    pub targets: Vec<Process>,
    /// A description in a few words: `n1: crash, all lost`.
    pub text: String,
    /// The effect on its targets.
    pub effect: Effect,
}

impl Fault {
    fn of(fault: &plan::Fault, shape: &plan::Shape) -> Self {
        Self::new(fault.target, fault.kind, shape.clients, shape.nodes)
    }

    /// Describes a fault of `kind` on `target`, in a run with these numbers of clients and nodes.
    #[must_use]
    pub fn new(target: Target, kind: FaultKind, clients: u8, nodes: u8) -> Self {
        let processes = match target {
            Target::Node(node) => vec![Process::Node(node)],
            Target::Client(client) => vec![Process::Client(client)],
            Target::Link(client, node) => vec![Process::Client(client), Process::Node(node)],
            Target::All => {
                let clients = (0..clients).map(Process::Client);
                let nodes = (0..nodes).map(Process::Node);
                clients.chain(nodes).collect()
            }
        };

        Self { targets: processes, text: format!("{target}: {kind}"), effect: kind.effect() }
    }
}
