//! Tests a lock client on real servers from within `cargo test`.
//!
//! The client runs as a child process, its *adapter*. A *plan* lists the faults of one run, and is
//! either random or drawn from a named *scenario*. A run passes, shows a violation, or is
//! *unknown*: it has proved nothing, for example because its faults missed the client.
//!
//! All `check` methods get that result from `verdict_of`, each for its kind of plan.

mod scenarios;
mod verdict;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{panic, thread};

use proptest::test_runner::TestCaseError;

use super::plans::{Plans, plans};
use crate::live::adapter::{self, AdapterCommand};
use crate::live::node::{self, Backend};
use crate::live::plan::Plan;
use crate::live::run::{self, Run, RunError, Setup};
use crate::live::scale::Scale;
use crate::live::scenario::Sizes;
use crate::live::{count, show_progress};

/// How many processes of the client compete.
const CLIENTS: u8 = 3;
const MAX_NODES: u8 = 9;

/// A lock client, and the servers on which it is tested.
///
/// Its checks pass only if a run has proved something, except that `clock-skew` may print
/// `untested` and pass. As in `redlatch-harness live`, they fit their ttls to the client, and
/// repeat a run with longer times if the machine was too slow. Each run has new servers, and blocks
/// for some seconds.
#[derive(Debug)]
pub struct Subject {
    setup: Arc<Setup>,
    sizes: Sizes,
    /// The factor by which the times of a plan are stretched to suit the client.
    scale: Scale,
    /// The features that the client says it has, such as fencing tokens.
    claims: Vec<adapter::Ability>,
    /// The faults that the servers support.
    node_abilities: Vec<node::Ability>,
    /// A plan has shown a violation, so proptest is trying simpler ones.
    is_shrinking: AtomicBool,
}

impl Subject {
    /// Starts the servers and the `adapter` once, to learn what both can do. A client for one
    /// server gets one, whatever `nodes` is.
    ///
    /// # Errors
    /// If they do not start, or `nodes` is not 1 to 9.
    pub fn new(
        backend: impl Backend + Send + Sync + 'static,
        nodes: u8,
        adapter: impl Into<AdapterCommand>,
    ) -> Result<Self, RunError> {
        if !(1..=MAX_NODES).contains(&nodes) {
            return Err(RunError::Plan(format!("a run has 1 to {MAX_NODES} nodes, not {nodes}")));
        }

        let adapter = adapter.into();
        // The adapter reports its features, and which ttls and how many servers it can use.
        let (hello, limits) = on_own_thread(|| run::introduce(&backend, nodes, &adapter))?;
        let nodes = if limits.is_one_server { 1 } else { nodes };
        // The pace is the default timing that suits these servers.
        let pace = backend.pace();
        // This keeps the names of concurrent tests apart, such as those of their report folders.
        let prefix = format!("test-{:x}", fastrand::u32(..));

        Ok(Self {
            sizes: Sizes { nodes, clients: CLIENTS, pace },
            // Start with the default ttl, rounded up to one that the client can set.
            scale: Scale::new(pace, None).within(limits),
            claims: hello.abilities,
            node_abilities: node::abilities(&backend)?,
            setup: Arc::new(Setup { backend: Arc::new(backend), adapter, prefix }),
            is_shrinking: AtomicBool::new(false),
        })
    }

    /// Returns plans with the faults that the client claims to survive, and the servers can have.
    #[must_use]
    pub fn plans(&self) -> Plans {
        plans(self.sizes).within(&self.claims).on(&self.node_abilities)
    }

    /// Runs a plan as a case of proptest.
    ///
    /// # Errors
    /// If the client has broken a promise, or the run has proved nothing or could not be made. The
    /// error has the seed, the cause, the faults and the path of the timeline.
    pub fn check(&self, plan: &Plan) -> Result<Run, TestCaseError> {
        if self.is_shrinking.load(Ordering::Relaxed) {
            return self.check_simpler_plan(plan);
        }

        let verdict = self.verdict_of(plan);
        if let Err(error) = &verdict {
            show_error(&plan.scenario, error);
        }
        // proptest does not say when it shrinks, but it begins right after the first failure.
        if matches!(verdict, Err(RunError::Violated(_))) {
            self.is_shrinking.store(true, Ordering::Relaxed);
        }
        verdict.map_err(|error| TestCaseError::fail(error.to_string()))
    }

    /// Checks whether a violation still occurs in a plan that proptest has simplified.
    fn check_simpler_plan(&self, plan: &Plan) -> Result<Run, TestCaseError> {
        let faults = count(plan.faults.len(), "fault");
        let clients = plan.shape.clients;
        show_progress(&format!("shrinking: trying {faults} and {clients} clients"));

        let mut verdict = self.verdict_of(plan);
        // A violation does not always reproduce on real servers, so try a second time.
        if verdict.is_ok() {
            verdict = self.verdict_of(plan);
        }

        match verdict {
            Ok(run) => Ok(run),
            Err(error @ RunError::Violated(_)) => Err(TestCaseError::fail(error.to_string())),
            // This run has proved nothing. `reject` makes proptest skip the plan, whereas `fail`
            // would make it report this plan instead of the one with the violation.
            Err(error) => Err(TestCaseError::reject(error.to_string())),
        }
    }

    /// Runs a named scenario. The scenario `calm` also checks rules that random plans do not reach.
    ///
    /// # Errors
    /// As [`check`](Self::check), and if these servers cannot have the scenario's fault.
    pub fn check_scenario(&self, name: &str, seed: u64) -> Result<Run, RunError> {
        let scenario = run::scenario(name)?;
        match self.reason_to_skip(scenario) {
            Some(why) => Err(RunError::Plan(format!("{name} {why}"))),
            None => self.verdict_of(&scenario.plan(seed, self.sizes)),
        }
    }

    /// Runs each scenario that applies to the client and the servers, two at a time. That takes a
    /// minute or two, so it writes each verdict and its warnings to standard error. It also names
    /// the scenarios and rules that it leaves out.
    ///
    /// # Errors
    /// As [`check`](Self::check). The error lists each scenario that has not passed.
    pub fn check_all_scenarios(&self, seed: u64) -> Result<Vec<Run>, RunError> {
        self.check_scenarios_in_parallel(seed)
    }
}

/// Writes a cause to standard error at once, because the test may go on for minutes.
fn show_error(scenario: &str, error: &RunError) {
    let verdict = if matches!(error, RunError::Violated(_)) { "FAILED" } else { "unknown" };
    show_progress(&format!("{scenario}: {verdict}\n  {}", error.to_string().trim_end()));
}

/// Runs `work` on a new thread. A run blocks on its own runtime, which tokio forbids on the thread
/// of an async test.
fn on_own_thread<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    let ended = thread::scope(|scope| scope.spawn(work).join());
    ended.unwrap_or_else(|cause| panic::resume_unwind(cause))
}
