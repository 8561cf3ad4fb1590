//! Real servers that fail, for tests of one's own code.
//!
//! A [`Rehearsal`] starts Redis servers, each behind a proxy, and injects faults while your code
//! uses them. A *scenario* is a named kind of failure, such as `node-hung`. With a seed it yields a
//! *plan*, the list of faults to inject.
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

#[doc(hidden)]
pub mod command;
mod holders;
mod locks;
mod output;
mod roles;

use std::collections::BTreeSet;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use super::POLL_INTERVAL;
use super::inject::{self, FaultContext};
use super::network::Network;
use super::node::{Backend, Node, Processes};
use super::plan::{Fault, Plan};
use super::proxy::{Command, Link, Log};
use super::record::FaultRecord;
use super::run::{self, RunError, nodes::keep_on_disk};
use super::scenario::{Focus, Pace, Scenario, Sizes};
use crate::plan::{FaultKind, Keep, Target};

/// The proxies treat all of the user's code as a single client.
const CLIENTS: usize = 1;
/// The index of that client.
const ONLY_CLIENT: usize = 0;
/// How many times the remaining ttl of a lock is added to a clock jump. Once would not be enough
/// if the lock is being renewed right now.
const JUMP_TTLS: i64 = 2;
/// How long the first faults may take to come into effect. Stopping containers can be slow.
const ONSET_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a node may take to get a lock that a majority has granted.
const SLOW_NODE_TIMEOUT: Duration = Duration::from_secs(2);
/// Commands that clients send without taking a lock.
const KEYLESS_COMMANDS: [&str; 7] = ["AUTH", "CLIENT", "HELLO", "INFO", "PING", "SCRIPT", "SELECT"];

const NO_LOCK_HELD: &str = "there is no lock to destroy. Call `during` while you hold one, and \
    name its key with `with_keys`";
const NO_LOCK_REQUESTED: &str = "the run proved nothing, because the work asked for no lock in \
    time. It has to take its servers from `urls()`, and lock within a second";
const NO_COMMAND_HIT: &str = "the run proved nothing, because the fault met no command of a lock";

/// Real servers, each behind a proxy that can inject faults. Dropping it stops them.
#[derive(Debug)]
pub struct Rehearsal {
    nodes: Vec<Arc<dyn Node>>,
    network: Arc<Network>,
    keys: Vec<String>,
    pace: Pace,
    /// Times are counted from here.
    origin: Instant,
}

impl Rehearsal {
    /// Starts local `redis-server` processes. Blocks for a few milliseconds.
    ///
    /// # Errors
    /// If they do not start.
    pub fn start(nodes: u8) -> Result<Self, RunError> {
        Self::on(&Processes::new(), nodes)
    }

    /// Starts the servers on `backend`.
    ///
    /// # Errors
    /// If they do not start.
    pub fn on(backend: &dyn Backend, nodes: u8) -> Result<Self, RunError> {
        Self::with_proxies(backend.start(nodes.into())?, backend.pace())
    }

    fn with_proxies(nodes: Vec<Arc<dyn Node>>, pace: Pace) -> Result<Self, RunError> {
        let origin = Instant::now();
        let network = Arc::new(Network::start(&nodes, CLIENTS, origin)?);
        Ok(Self { nodes, network, keys: Vec::new(), pace, origin })
    }

    /// Limits faults of single commands to those that name one of these keys.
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

    /// The servers, for a test that kills or pauses them itself.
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
    /// A fault that destroys locks, such as `flush` or `clock-jump`, is over when `work` begins. So
    /// call this while you hold the lock, and name its key with [`with_keys`](Self::with_keys).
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
        let inconclusive = |why| RunError::Unknown(format!("{scenario}, seed {seed:#x}: {why}"));
        let mut plan = self.plan(scenario, seed)?;
        let grants_locks = run::scenario(scenario)?.adjusted_to(&plan).goes_on;
        let destroys_lock = plan.faults.iter().any(destroys_locks_at_once);
        if destroys_lock && !self.aim_at_held_lock(&mut plan)? {
            return Err(inconclusive(NO_LOCK_HELD));
        }

        // `OccupyKey` works only if the client delays its acquire until the key is occupied.
        plan.faults.retain(|fault| fault.kind != FaultKind::OccupyKey);
        let faults = plan.faults.clone();
        let running_faults = self.carry_out(plan)?;

        // Each scenario affects the first node.
        let uses_before = self.link(0).uses();
        let began = self.origin.elapsed();
        let output = work.await;
        let ended = running_faults.end().await?;

        let has_used_node = faults.is_empty() || ended.uses > uses_before;
        // In an outage, a correct client may not get beyond its handshake.
        let has_locked = !grants_locks || self.has_lock_command_since(began);
        let was_work_exposed = destroys_lock || (has_used_node && has_locked);
        if !was_work_exposed {
            return Err(inconclusive(NO_LOCK_REQUESTED));
        }
        if !faults.is_empty() && !inject::has_fired(&faults, &ended.records) {
            return Err(inconclusive(NO_COMMAND_HIT));
        }
        Ok(output)
    }

    /// Makes sure that the faults take the held lock away. Returns `false` if there is none.
    fn aim_at_held_lock(&self, plan: &mut Plan) -> Result<bool, RunError> {
        if plan.has(FaultKind::Crash { keep: Keep::Synced }) {
            let why =
                "this fault has to begin before the lock is taken: use `restart-without-data`";
            return Err(RunError::Plan(why.to_owned()));
        }

        let Some(key) = self.keys.first() else { return Ok(false) };
        if !self.wait_for_key_on_first_node(key)? {
            return Ok(false);
        }

        let left_ms: i64 = self.nodes[0].query(&["PTTL", key])?;
        for fault in &mut plan.faults {
            if let FaultKind::Jump { by_us } = &mut fault.kind {
                let left_us = left_ms.max(0) * 1_000;
                *by_us += JUMP_TTLS * left_us;
            } else if let (FaultKind::OccupyKey, Target::Node(spare)) = (fault.kind, fault.target) {
                // Delete the spare vote, so that the holder's majority depends on the first node.
                self.nodes[usize::from(spare)].command(&["DEL", key])?;
            }
        }
        Ok(true)
    }

    /// Returns whether the first node has `key`. A grant needs only a majority, so this node may
    /// get the key a little later.
    fn wait_for_key_on_first_node(&self, key: &str) -> Result<bool, RunError> {
        let deadline = Instant::now() + SLOW_NODE_TIMEOUT;
        while !self.nodes[0].query::<bool>(&["EXISTS", key])? {
            if Instant::now() >= deadline {
                return Ok(false);
            }
            thread::sleep(POLL_INTERVAL);
        }
        Ok(true)
    }

    /// Whether the client may have used a lock since then. An incomplete log cannot rule that out.
    fn has_lock_command_since(&self, since: Duration) -> bool {
        let log = self.log();
        let mut recent = log.commands.iter().filter(|logged| logged.seen >= since);
        log.missed > 0 || recent.any(|logged| !is_keyless(&logged.command))
    }

    /// Begins the faults of a scenario, and blocks until they are in effect. They continue in the
    /// background, whether or not a lock is held. Faults of the client's clock have no effect.
    ///
    /// Unlike [`during`](Self::during), it does not check that they affect your code.
    ///
    /// # Errors
    /// If there is no such scenario, it takes more nodes, or it starts or stops a client's process.
    pub fn play(&self, scenario: &str, seed: u64) -> Result<Faults, RunError> {
        self.carry_out(self.plan(scenario, seed)?)
    }

    fn plan(&self, scenario: &str, seed: u64) -> Result<Plan, RunError> {
        let nodes = u8::try_from(self.nodes.len()).unwrap_or(u8::MAX);
        draw_plan(run::scenario(scenario)?, seed, nodes, self.pace)
    }

    /// Injects each fault of a plan when it is due. Blocks until those at 0 ms are in effect.
    ///
    /// # Errors
    /// If the faults cannot be set up on these servers, or the thread cannot be started.
    pub fn carry_out(&self, plan: Plan) -> Result<Faults, RunError> {
        reject_client_stops(&plan)?;
        if plan.has(FaultKind::Failover) {
            let why = "a failover takes a server that follows another: `redlatch-harness live` and `rehearse` have one";
            return Err(RunError::Plan(why.to_owned()));
        }
        if self.keys.is_empty() && plan.has(FaultKind::Evict) {
            let why = "an eviction needs the keys of your locks: call `with_keys`";
            return Err(RunError::Plan(why.to_owned()));
        }

        keep_on_disk(&self.nodes, &plan)?;

        let mut pending = immediate_faults(&plan.faults);
        let deadline = Instant::now() + ONSET_TIMEOUT;
        let (announce, in_effect) = mpsc::channel();
        let faults = Faults::start(FaultContext {
            in_effect: Some(announce),
            ..FaultContext::without_clients(
                plan.faults,
                &self.nodes,
                &self.network,
                &self.keys,
                CLIENTS,
            )
        })?;

        while !pending.is_empty() {
            let left = deadline.saturating_duration_since(Instant::now());
            let Ok(number) = in_effect.recv_timeout(left) else {
                return Err(RunError::Plan(format!(
                    "a fault did not begin within {ONSET_TIMEOUT:?}"
                )));
            };
            pending.remove(&number);
        }
        Ok(faults)
    }
}

fn is_keyless(command: &Command) -> bool {
    KEYLESS_COMMANDS.iter().any(|name| command.is(name))
}

/// Whether this fault removes a node's locks at the moment when it is injected.
const fn destroys_locks_at_once(fault: &Fault) -> bool {
    use FaultKind::{Crash, Evict, Flush, Jump};
    matches!(fault.kind, Evict | Flush | Jump { .. } | Crash { keep: Keep::Synced | Keep::Nothing })
}

/// Returns the numbers of the faults that begin at once.
fn immediate_faults(faults: &[Fault]) -> BTreeSet<u16> {
    let mut numbers = BTreeSet::new();
    for (number, fault) in (0..).zip(faults) {
        // `OccupyKey` may have to wait for a key that the caller holds.
        if fault.at_ms == 0 && fault.kind != FaultKind::OccupyKey {
            numbers.insert(number);
        }
    }
    numbers
}

/// Draws the plan of a scenario for a client that the harness does not run.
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
    // Start all faults at once, or work that takes a single lock would finish before them.
    plan.faults.iter_mut().for_each(|fault| fault.at_ms = 0);
    Ok(plan)
}

/// Refuses faults that a rehearsal cannot cause.
fn reject_client_stops(plan: &Plan) -> Result<(), RunError> {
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
    ended: oneshot::Receiver<Ended>,
}

/// The result of the thread that injects the faults.
#[derive(Debug, Default)]
struct Ended {
    records: Vec<FaultRecord>,
    /// The number of connections and commands on the first link when the faults ended.
    uses: u64,
}

impl Faults {
    /// Waits until the faults have ended, and returns the record of each. Works on any executor.
    ///
    /// # Errors
    /// If a fault could not be injected.
    pub async fn over(self) -> Result<Vec<FaultRecord>, RunError> {
        Ok(self.end().await?.records)
    }

    fn start(context: FaultContext) -> Result<Self, RunError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (done, ended) = oneshot::channel();

        thread::Builder::new().name("faults".into()).spawn(move || {
            let context = Arc::new(context);
            let records = runtime.block_on(inject::inject_all(&context));
            let uses = context.network.links().next().map_or(0, Link::uses);
            // Drop the nodes first. If this thread had the last reference, the test could exit
            // before they have stopped.
            drop(context);
            drop(done.send(Ended { records, uses }));
        })?;
        Ok(Self { ended })
    }

    async fn end(self) -> Result<Ended, RunError> {
        let ended = self.ended.await.unwrap_or_default();
        match ended.records.iter().find_map(|record| record.trouble.clone()) {
            Some(problem) => Err(RunError::Plan(problem)),
            None => Ok(ended),
        }
    }
}
