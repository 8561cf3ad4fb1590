//! Real servers that fail, for testing your own code.
//!
//! A [`Rehearsal`] starts Redis servers, each behind a proxy, and injects faults while your code
//! uses them.
//!
//! ```
//! use std::time::Duration;
//!
//! use redlatch::Redlatch;
//! use redlatch_harness::live::rehearsal::Rehearsal;
//!
//! # tokio::runtime::Runtime::new()?.block_on(async {
//! let cluster = Rehearsal::start(5)?; // redis-server processes, each behind a proxy
//! let redlatch = Redlatch::new(cluster.urls())?;
//! let work = redlatch.using("report", Duration::from_secs(30), async |_| { /* your code */ });
//! cluster.during("node-hung", 7, work).await??; // scenario and seed
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! # }).unwrap();
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! To give Redlatch's client a wrong clock, use `redlatch::clock_faults`, or the option `clock` in
//! JavaScript.

mod activity;
pub(crate) mod command;
mod exposure;
mod guess;
mod holders;
mod output;
mod roles;
mod timeline;

use std::collections::BTreeSet;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use super::inject::{self, FaultContext};
use super::network::Network;
use super::node::{Backend, Node, Processes};
use super::plan::{Fault, Plan};
use super::proxy::{Link, Log};
pub use super::record::FaultRecord;
use super::run::{self, RunError, nodes::keep_on_disk};
use super::scenario::{Focus, Pace, Scenario, Sizes};
use crate::plan::{FaultKind, Keep, Target};

/// The proxies treat all of the user's code as a single client.
const CLIENTS: usize = 1;
/// The index of that client.
const ONLY_CLIENT: usize = 0;
/// How long the first faults may take to come into effect. Stopping containers can be slow.
const ONSET_TIMEOUT: Duration = Duration::from_mins(2);

/// Real servers, each behind a proxy that can inject faults. Dropping it stops them.
#[derive(Debug)]
pub struct Rehearsal {
    nodes: Vec<Arc<dyn Node>>,
    network: Arc<Network>,
    /// The keys of the user's locks, from `with_keys`.
    keys: Vec<String>,
    /// How quickly these servers stop and start, which determines the times in a plan.
    pace: Pace,
    /// Times are counted from here.
    origin: Instant,
}

impl Rehearsal {
    /// Starts local `redis-server` processes. Blocks for a few milliseconds.
    ///
    /// # Errors
    /// If the servers do not start.
    pub fn start(nodes: u8) -> Result<Self, RunError> {
        Self::on(&Processes::new(), nodes)
    }

    /// Starts the servers on `backend`.
    ///
    /// # Errors
    /// If the servers do not start.
    pub fn on(backend: &dyn Backend, nodes: u8) -> Result<Self, RunError> {
        Self::with_proxies(backend.start(nodes.into())?, backend.pace())
    }

    fn with_proxies(nodes: Vec<Arc<dyn Node>>, pace: Pace) -> Result<Self, RunError> {
        let origin = Instant::now();
        let network = Arc::new(Network::start(&nodes, CLIENTS, origin)?);
        Ok(Self { nodes, network, keys: Vec::new(), pace, origin })
    }

    /// Restricts per-command faults to the commands that name one of these keys.
    #[must_use]
    pub fn with_keys<K: Into<String>>(mut self, keys: impl IntoIterator<Item = K>) -> Self {
        self.keys = keys.into_iter().map(Into::into).collect();
        self
    }

    /// Returns the URLs of the proxies for your client, with credentials if the servers need them.
    #[must_use]
    pub fn urls(&self) -> Vec<String> {
        self.network.urls(ONLY_CLIENT)
    }

    /// Returns the servers, for a test that kills or pauses them itself.
    #[must_use]
    pub fn nodes(&self) -> &[Arc<dyn Node>] {
        &self.nodes
    }

    /// Returns the proxy in front of a server, so that a test can inject its own faults.
    ///
    /// # Panics
    /// If there is no such server.
    #[must_use]
    pub fn link(&self, node: usize) -> &Link {
        self.network.link(ONLY_CLIENT, node)
    }

    /// Returns the commands that each server has received.
    #[must_use]
    pub fn log(&self) -> Log {
        self.network.log()
    }

    /// Begins the faults of a scenario, runs `work`, and returns its output when the faults are
    /// over.
    ///
    /// A fault that destroys locks, such as `flush` or `clock-jump`, is instantaneous, and is over
    /// when `work` begins. It can hit only a lock that is already held. So call this while you hold
    /// the lock, and name its key with [`with_keys`](Self::with_keys).
    ///
    /// # Errors
    /// As [`play`](Self::play) and [`Faults::over`], and [`RunError::Unknown`] if the faults have
    /// not affected the work, so that its success would prove nothing.
    pub async fn during<T>(
        &self,
        scenario: &str,
        seed: u64,
        work: impl Future<Output = T>,
    ) -> Result<T, RunError> {
        // Box `work`, which may be large. Otherwise each nested future would reserve room for it.
        self.expose_to_faults(scenario, seed, Box::pin(work)).await
    }

    /// Begins the faults of a scenario, and blocks until they are in effect. They continue in the
    /// background, whether or not a lock is held. A fault that makes the client's clock drift has
    /// no effect.
    ///
    /// Unlike [`during`](Self::during), this method does not check that the faults affect your
    /// code.
    ///
    /// # Errors
    /// If there is no such scenario, or it needs more nodes. Also if the scenario starts or stops a
    /// client's process, or sets its wall clock.
    pub fn play(&self, scenario: &str, seed: u64) -> Result<Faults, RunError> {
        self.carry_out(self.plan(scenario, seed)?)
    }

    /// Generates the plan of the named scenario from `seed`, for these servers.
    fn plan(&self, scenario: &str, seed: u64) -> Result<Plan, RunError> {
        let nodes = u8::try_from(self.nodes.len()).unwrap_or(u8::MAX);
        draw_plan(run::scenario(scenario)?, seed, nodes, self.pace)
    }

    /// Injects each fault of a plan when it is due. Blocks until the faults at 0 ms are in effect.
    ///
    /// # Errors
    /// If the faults cannot be set up on these servers, or the thread cannot be started.
    pub fn carry_out(&self, plan: Plan) -> Result<Faults, RunError> {
        self.reject_unsupported_faults(&plan)?;
        // Enable persistence now on the servers that must keep their data through a crash.
        keep_on_disk(&self.nodes, &plan)?;

        // The injecting thread sends the number of each fault when it has come into effect.
        let pending = immediate_faults(&plan.faults);
        let deadline = Instant::now() + ONSET_TIMEOUT;
        let (onset_sender, onsets) = mpsc::channel();
        // `without_clients` builds a context in which faults cannot pause or kill the client's
        // process. They can still act on the client's proxies.
        let faults = Faults::start(FaultContext {
            effect_sender: Some(onset_sender),
            ..FaultContext::without_clients(
                plan.faults,
                &self.nodes,
                &self.network,
                &self.keys,
                CLIENTS,
            )
        })?;

        wait_for_onsets(pending, &onsets, deadline)?;
        Ok(faults)
    }

    /// Rejects faults that a rehearsal cannot inject. The user may have written the plan by hand.
    fn reject_unsupported_faults(&self, plan: &Plan) -> Result<(), RunError> {
        reject_client_stops(plan)?;
        if plan.has(FaultKind::Failover) {
            let why = "a failover takes a server that follows another: `redlatch-harness live` and `rehearse` have one";
            return Err(RunError::Plan(why.to_owned()));
        }
        if self.keys.is_empty() && plan.has(FaultKind::Evict) {
            let why = "an eviction needs the keys of your locks: call `with_keys`";
            return Err(RunError::Plan(why.to_owned()));
        }
        Ok(())
    }
}

/// Returns `true` if this fault removes a node's locks at the moment when it is injected.
const fn destroys_locks_immediately(fault: &Fault) -> bool {
    use FaultKind::{Crash, Evict, Flush, Jump};
    matches!(fault.kind, Evict | Flush | Jump { .. } | Crash { keep: Keep::Synced | Keep::Nothing })
}

/// Returns the indexes of the faults that begin at 0 ms, for which `carry_out` waits.
fn immediate_faults(faults: &[Fault]) -> BTreeSet<u16> {
    let mut numbers = BTreeSet::new();
    for (number, fault) in (0..).zip(faults) {
        // Don't wait for `OccupyKey`: it sets a lock's key, so it may not begin until the caller
        // has released that lock.
        if fault.at_ms == 0 && fault.kind != FaultKind::OccupyKey {
            numbers.insert(number);
        }
    }
    numbers
}

/// Blocks until the numbers of all `pending` faults have arrived on `onsets`.
fn wait_for_onsets(
    mut pending: BTreeSet<u16>,
    onsets: &mpsc::Receiver<u16>,
    deadline: Instant,
) -> Result<(), RunError> {
    while !pending.is_empty() {
        let left = deadline.saturating_duration_since(Instant::now());
        let Ok(number) = onsets.recv_timeout(left) else {
            return Err(RunError::Plan(format!("a fault did not begin within {ONSET_TIMEOUT:?}")));
        };
        pending.remove(&number);
    }
    Ok(())
}

/// Generates the plan of a scenario from `seed`, for a client that the harness does not run.
fn draw_plan(scenario: &Scenario, seed: u64, nodes: u8, pace: Pace) -> Result<Plan, RunError> {
    if !scenario.fits(nodes) {
        return Err(RunError::Plan(format!("{} needs more than {nodes} nodes", scenario.name)));
    }
    if scenario.focus == Focus::Start {
        let why = "a rehearsal does not start your client: `redlatch-harness live` does, and Rust tests can use `link(…).connections(…)`";
        return Err(RunError::Plan(why.to_owned()));
    }

    let mut plan = scenario.plan(seed, Sizes { nodes, clients: 1, pace });
    reject_client_stops(&plan)?;
    // Start all faults immediately. With their planned delays, a program that takes a single lock
    // would finish before they begin.
    plan.faults.iter_mut().for_each(|fault| fault.at_ms = 0);
    Ok(plan)
}

/// Rejects faults that stop the client or set its clock, because the harness does not control the
/// client.
fn reject_client_stops(plan: &Plan) -> Result<(), RunError> {
    if plan.has_skew() {
        let why = "a rehearsal does not set your client's clock: `redlatch-harness live` does";
        return Err(RunError::Plan(why.to_owned()));
    }

    let stops_client = |fault: &Fault| {
        matches!(
            (fault.target, fault.kind),
            (Target::Client(_), FaultKind::Pause | FaultKind::Crash { .. })
        )
    };
    if plan.faults.iter().any(stops_client) {
        let why = "a rehearsal cannot pause or kill your client: `redlatch-harness live` can";
        return Err(RunError::Plan(why.to_owned()));
    }
    Ok(())
}

/// A handle to faults that run in the background.
#[derive(Debug)]
pub struct Faults {
    ended: oneshot::Receiver<InjectionResult>,
}

/// The result of the thread that injects the faults.
#[derive(Debug)]
struct InjectionResult {
    records: Vec<FaultRecord>,
    /// How many connections and commands the proxy of node 0 had seen when the faults ended.
    /// `during` compares it with the count from just before the user's work. If it has not grown,
    /// the work did not use that node until the faults were over.
    first_link_uses_at_end: u64,
}

impl Faults {
    /// Waits until the faults have ended, and returns the record of each. Works on any executor.
    ///
    /// # Errors
    /// If a fault could not be injected.
    pub async fn over(self) -> Result<Vec<FaultRecord>, RunError> {
        Ok(self.join().await?.records)
    }

    /// Injects the faults on a new thread, so that they proceed even if the caller blocks.
    fn start(context: FaultContext) -> Result<Self, RunError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (done, ended) = oneshot::channel();

        thread::Builder::new().name("faults".into()).spawn(move || {
            let context = Arc::new(context);
            let records = runtime.block_on(inject::inject_all(&context));
            let first_link_uses_at_end = context.network.links().next().map_or(0, Link::uses);
            // Drop `context`, which keeps the nodes alive, before sending the result. This thread
            // may have the last reference to them, and the test must not exit before they have
            // stopped.
            drop(context);
            drop(done.send(InjectionResult { records, first_link_uses_at_end }));
        })?;
        Ok(Self { ended })
    }

    /// Waits for the injecting thread, and fails with the first error that it has recorded.
    async fn join(self) -> Result<InjectionResult, RunError> {
        let Ok(ended) = self.ended.await else {
            return Err(RunError::Plan("the thread that injects the faults has panicked".into()));
        };

        match ended.records.iter().find_map(|record| record.error.clone()) {
            Some(problem) => Err(RunError::Plan(problem)),
            None => Ok(ended),
        }
    }
}
