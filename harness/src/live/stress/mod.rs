//! Hundreds of clients, tens of resources, and random faults for minutes.
//!
//! Other live runs record a history and check it at the end. The stress test records none. Its
//! Redlatch clients run in one child process ([`clients`]), which checks each grant as it happens
//! and polls the nodes for the holders' keys. Faults are drawn from a seed, a few at a time.
//!
//! The test also checks for leaks: memory use must stay flat, and the clients must leave nothing
//! behind in their process or on the nodes.

pub(crate) mod clients;
mod faults;
mod heap;
mod judge;
mod leftovers;
mod memory;
mod process;
mod protocol;
mod witness;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use super::network::Network;
use super::node::{Ability, Backend, Fsync, Node};
use super::run::RunError;
use faults::Faults;
use leftovers::Baseline;
pub(crate) use memory::Memory;
use memory::Sample;
use process::ClientProcess;

/// How many sets of proxies the clients are divided among. A set has one proxy for each node, so a
/// fault of a proxy affects only some clients.
const PROXY_SETS: usize = 4;
/// The ttl of locks. A node that may have lost its keys does not vote for this long.
const TTL: Duration = Duration::from_secs(2);
/// The interval between memory samples of the clients' process.
const SAMPLE_EVERY: Duration = Duration::from_millis(250);

/// The parameters of a stress test.
#[derive(Clone, Debug)]
pub(crate) struct Stress {
    /// The number of clients.
    pub clients: u16,
    /// The number of resources that the clients contend for.
    pub resources: u16,
    /// The number of nodes.
    pub nodes: u8,
    /// How long the clients run while faults are injected.
    pub lasts: Duration,
    /// The seed of all random choices.
    pub seed: u64,
    /// The program and arguments that run [`clients::run`] in a child process.
    pub command: Vec<String>,
    /// The bug to plant, or `None` for a normal run.
    pub plant: Option<StressBug>,
}

/// A planted bug that the stress test must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum StressBug {
    /// Half of the clients use a different key prefix, which breaks mutual exclusion.
    Exclusion,
    /// Each acquire leaks 512 bytes, the size of one lock's state.
    Memory,
    /// Each client spawns a task that never ends.
    Task,
    /// One client is leaked, along with its thread and its connections.
    Client,
    /// A lock key without an expiry is left on a node.
    Key,
}

impl StressBug {
    /// All planted bugs.
    pub(crate) const ALL: [Self; 5] =
        [Self::Exclusion, Self::Memory, Self::Task, Self::Client, Self::Key];

    /// Returns the bug's name, as `--plant` takes it.
    #[must_use]
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Exclusion => "exclusion",
            Self::Memory => "memory",
            Self::Task => "task",
            Self::Client => "client",
            Self::Key => "key",
        }
    }
}

/// A problem that the stress test has detected, such as a safety violation, a hang or a leak.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Finding {
    /// The kind of problem, in one word.
    pub what: String,
    /// A description in one sentence.
    pub story: String,
}

impl Finding {
    fn new(what: &str, story: &str) -> Self {
        Self { what: what.to_owned(), story: story.to_owned() }
    }
}

/// Counters of the clients' operations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Counts {
    /// Acquires that were started.
    pub acquires: u64,
    /// Locks granted.
    pub grants: u64,
    /// Acquires that failed because another client held the lock.
    pub contended: u64,
    /// Acquires that failed for any other reason, such as too few nodes replying in time.
    pub unavailable: u64,
    /// Acquires that were dropped before they ended.
    pub dropped: u64,
    /// Extensions that a majority accepted.
    pub extensions: u64,
    /// Locks that were lost.
    pub losses: u64,
    /// Locks that were exported with `into_parts` and adopted again.
    pub handovers: u64,
    /// Clients that were replaced by new ones.
    pub replaced: u64,
    /// Writes that the resources accepted.
    pub writes: u64,
    /// Late writes that the resources rejected because of a stale fencing token.
    pub rejected_writes: u64,
    /// How often the test has checked that a majority of the nodes stores a held lock.
    pub looks: u64,
    /// The allocated heap of the clients' process, in bytes; 0 if it cannot be measured.
    pub heap: u64,
}

/// The result of a stress test.
#[derive(Clone, Debug)]
pub(crate) struct Outcome {
    /// Counters of the clients' operations.
    pub counts: Counts,
    /// How many faults of each kind were injected.
    pub struck: BTreeMap<&'static str, u64>,
    /// The memory use of the clients' process.
    pub memory: Memory,
    /// The findings, including leaks. If the clients have many findings, only the first ones are
    /// kept.
    pub findings: Vec<Finding>,
    /// The total number of findings, including those omitted from `findings`.
    pub found: u64,
}

impl Outcome {
    /// Returns why the run is inconclusive, if it is.
    #[must_use]
    pub(crate) fn unknown(&self) -> Option<&'static str> {
        match self.counts {
            Counts { grants: 0, .. } => Some("no lock was granted"),
            Counts { looks: 0, .. } => Some("no lock was looked for on the nodes"),
            _ if self.struck.is_empty() => Some("no fault struck"),
            _ => None,
        }
    }
}

/// Runs the stress test on the nodes of `backend`, and calls `on_progress` periodically.
///
/// # Errors
/// [`RunError`] if the test could not be carried out, or these nodes cannot be killed.
pub(crate) fn stress(
    backend: &dyn Backend,
    stress: &Stress,
    on_progress: impl FnMut(&Counts),
) -> Result<Outcome, RunError> {
    let origin = Instant::now();
    let nodes = backend.start(stress.nodes.into())?;
    if !nodes.iter().all(|node| node.can(Ability::Process)) {
        return Err(RunError::Plan("stress kills servers: use processes or containers".to_owned()));
    }
    // Some crashes keep the node's data, which needs an append-only file.
    nodes.iter().try_for_each(|node| node.set_fsync(Fsync::EverySecond))?;
    let network = Arc::new(Network::start(&nodes, PROXY_SETS, origin)?);

    let resources: Vec<String> =
        (0..stress.resources).map(|index| format!("stress-{:x}-{index}", stress.seed)).collect();
    let mut clients = ClientProcess::start(stress, &nodes, &network, &resources)?;
    // Count the threads and open files while the process is still idle. After the test, it has to
    // be back at these numbers.
    let baseline = Baseline::measure(&clients)?;

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut phase = FaultPhase {
        stress,
        nodes: &nodes,
        network,
        resources: &resources,
        on_progress,
        samples: Vec::new(),
    };
    let injected = runtime.block_on(phase.inject_and_sample(&mut clients))?;
    let report = clients.stop()?;

    let memory = Memory::from_samples(&phase.samples, stress.lasts, stress.clients);
    let mut leaks = baseline.find_leaks(&clients, report.tasks, &nodes, &resources, TTL)?;
    if !memory.is_flat() {
        leaks.push(Finding::new("memory", &memory.to_string()));
    }
    clients.quit();

    // The report lists only the clients' first findings, but `report.found` counts all of them.
    let found = report.found + leaks.len() as u64;
    let mut findings = report.findings;
    findings.extend(leaks);
    Ok(Outcome { counts: report.counts, struck: injected, memory, findings, found })
}

/// The main phase of a stress test, in which the clients work under faults.
struct FaultPhase<'a, F> {
    stress: &'a Stress,
    nodes: &'a [Arc<dyn Node>],
    network: Arc<Network>,
    resources: &'a [String],
    on_progress: F,
    samples: Vec<Sample>,
}

impl<F: FnMut(&Counts)> FaultPhase<'_, F> {
    /// Injects faults until the time is over, and returns how many of each kind there were.
    async fn inject_and_sample(
        &mut self,
        clients: &mut ClientProcess,
    ) -> Result<BTreeMap<&'static str, u64>, RunError> {
        let began = Instant::now();
        let end = began + self.stress.lasts;
        clients.start_workers()?;

        let faults = Faults::new(self.stress.seed, self.nodes, &self.network, self.resources);
        // The loop below borrows `clients` for sampling, so `faults` cannot pause the clients
        // itself. It sends the length of each pause through this channel, and the loop pauses them.
        let (pause_sender, mut pauses) = mpsc::unbounded_channel();
        let mut injecting = std::pin::pin!(faults.inject_until(end, pause_sender));
        let injected = loop {
            tokio::select! {
                injected = &mut injecting => break injected?,
                Some(duration) = pauses.recv() => clients.pause_for(duration).await?,
                () = tokio::time::sleep(SAMPLE_EVERY) => self.sample(clients, began)?,
            }
        };

        // Leave no fault behind, because the clients' final acquires have to succeed.
        let network = Arc::clone(&self.network);
        tokio::task::spawn_blocking(move || network.heal()).await.unwrap_or(Ok(()))?;
        Ok(injected)
    }

    /// Reports the progress of the clients, and records their memory.
    fn sample(&mut self, clients: &ClientProcess, began: Instant) -> Result<(), RunError> {
        let counts = clients.counts();
        (self.on_progress)(&counts);

        let resident = clients.resident()?;
        let Counts { heap, acquires, .. } = counts;
        self.samples.push(Sample { at: began.elapsed(), resident, heap, acquires });

        // Clear the command log, which would otherwise keep growing. All proxies share one log, so
        // any link will do.
        self.network.link(0, 0).clear_log();
        Ok(())
    }
}
