//! Carries out a plan on real servers, and records what happens.
//!
//! Each client is a child process (`Adapter`) that a `Worker` drives, and reaches the nodes through
//! proxies (`Network`). A run has four phases:
//!
//! 1. Warm-up: the workers run until each client has had a lock.
//! 2. Faults: the workers continue while the plan's faults are injected and healed.
//! 3. Recovery: the workload stops, and each client in turn has to acquire each lock.
//! 4. Collection: the observations of clients, proxies and nodes are joined into a `Record`.

mod clients;
mod observers;

use std::ops::Range;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use tokio::sync::mpsc;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::sleep;

use super::context::Context;
use super::pulse::Pulse;
use super::{POLL_INTERVAL, RunError, Setup, nodes, renewal};
use crate::history::{Process, What};
use crate::live::adapter::check::{Bugs, find_bugs};
use crate::live::adapter::{Ability, Adapter, Hello};
use crate::live::cues::Cues;
use crate::live::inject::{self, FaultContext};
use crate::live::judge;
use crate::live::network::Network;
use crate::live::node::Node;
use crate::live::plan::{Fault, Plan};
use crate::live::record::{Demand, FaultRecord, Record, Recorder};
use crate::live::scale::Scale;
use crate::live::scenario::{Focus, Scenario};
use crate::live::workload::{NamedResource, Order, Shared, Worker};
use crate::plan::FaultKind;

/// How long a client's process may take to start and connect: interpreters take a second, on a busy
/// machine more.
pub(in crate::live) const MAX_START: Duration = Duration::from_secs(30);
/// The upper limit when `MAX_START` is stretched for a slow machine.
pub(super) const MAX_SLOW_START: Duration = MAX_START.saturating_mul(4);
/// How long clients may take to get their first lock. They must connect, and a restart guard makes
/// them wait for a ttl.
const MAX_WARM_UP: Duration = Duration::from_secs(10);

/// The capacity of a worker's channel for orders from faults.
const MAX_ORDERS: usize = 4;

/// The nodes, the network and the settings of one run on real servers.
pub(super) struct Stage<'a> {
    scenario: &'a Scenario,
    setup: &'a Setup,
    plan: Arc<Plan>,
    scale: Scale,
    nodes: Vec<Arc<dyn Node>>,
    network: Arc<Network>,
    recorder: Arc<Recorder>,
}

/// Everything that was observed in a run.
pub(super) struct Recording {
    pub(super) record: Record,
    /// The client's description of itself.
    pub(super) hello: Hello,
    pub(super) context: Context,
}

/// The workers while they run, one for each client.
struct RunningWorkers {
    /// The signals by which workers and faults wait for each other.
    cues: Arc<Cues>,
    /// The channels through which faults pause or kill each client.
    orders: Vec<mpsc::Sender<Order>>,
    tasks: Vec<JoinHandle<Worker>>,
    can_extend: bool,
}

/// The workers after their run, and what was done to them.
struct FinishedWorkload {
    workers: Vec<Worker>,
    /// Why the warm-up failed, in which case no faults were injected. `None` if it succeeded.
    warm_up_error: Option<String>,
    fault_phase: FaultPhase,
    /// The acquires of the recovery phase.
    demands: Vec<Demand>,
}

/// The faults as they were injected, and the time from the start of their phase until the healing.
struct FaultPhase {
    faults: Vec<FaultRecord>,
    during: Range<Duration>,
}

impl<'a> Stage<'a> {
    /// Starts the nodes and their proxies. All times of the run count from `origin`.
    pub(super) fn new(
        setup: &'a Setup,
        scenario: &'a Scenario,
        plan: &Plan,
        scale: Scale,
        origin: Instant,
    ) -> Result<Self, RunError> {
        let nodes = nodes::start(&*setup.backend, plan)?;
        // A replica for a failover comes last, and gets no proxy.
        let used = &nodes[..plan.shape.nodes.into()];
        let network = Arc::new(Network::start(used, plan.shape.clients.into(), origin)?);

        let plan = Arc::new(plan.clone());
        let recorder = Arc::new(Recorder::new(origin));
        Ok(Self { scenario, setup, plan, scale, nodes, network, recorder })
    }

    /// Starts the clients, and runs all phases.
    pub(super) async fn play(self) -> Result<Recording, RunError> {
        let clients = usize::from(self.plan.shape.clients);
        let (adapters, hello) = match self.scenario.focus {
            Focus::Start => self.start_clients_partitioned(clients).await?,
            Focus::Faults | Focus::Commands | Focus::Validity | Focus::Mixture => {
                self.start_clients(clients).await?
            }
        };
        let keys: Vec<String> = self.resource_names().map(|name| hello.key_of(&name)).collect();

        let observers = self.start_observers(&keys, &hello)?;
        let running = self.start_workers(adapters, &hello);
        let workload = self.run_phases(running, &keys).await?;
        self.wait_until_free(keys.clone()).await;

        let (record, mut context) = self.collect(observers, workload, &keys, &hello).await;
        let is_fault_free = self.scenario.focus == Focus::Commands && self.plan.faults.is_empty();
        if is_fault_free && context.warm_up_error.is_none() {
            context.adapter_bugs = self.find_adapter_bugs(&record, &mut context.stalls).await?;
        }
        Ok(Recording { record, hello, context })
    }

    fn max_start(&self) -> Duration {
        self.scale.of(MAX_START).clamp(MAX_START, MAX_SLOW_START)
    }

    fn resource_names(&self) -> impl Iterator<Item = String> {
        (0..self.plan.shape.resources).map(|index| format!("{}-r{index}", self.setup.prefix))
    }

    fn start_workers(&self, adapters: Vec<Adapter>, hello: &Hello) -> RunningWorkers {
        let cues = Arc::new(Cues::new(&self.plan, self.scale));
        let resources = self.resource_names().map(NamedResource::new);
        let shared = Arc::new(Shared {
            plan: Arc::clone(&self.plan),
            scale: self.scale,
            cues: Arc::clone(&cues),
            recorder: Arc::clone(&self.recorder),
            can_extend: hello.can(Ability::Extend),
            resources: resources.collect(),
        });

        let mut running = RunningWorkers {
            cues,
            orders: Vec::new(),
            tasks: Vec::new(),
            can_extend: shared.can_extend,
        };
        for (client, adapter) in adapters.into_iter().enumerate() {
            let (sender, receiver) = mpsc::channel(MAX_ORDERS);
            let worker = Worker::new(client, adapter, Arc::clone(&shared), receiver);
            running.orders.push(sender);
            running.tasks.push(tokio::spawn(worker.run()));
        }
        running
    }

    /// Runs the warm-up, the faults and the recovery.
    async fn run_phases(
        &self,
        running: RunningWorkers,
        keys: &[String],
    ) -> Result<FinishedWorkload, RunError> {
        let RunningWorkers { cues, orders, tasks, can_extend } = running;
        let warm_up_error = self.warm_up(&cues, &tasks).await.err();
        let is_warmed_up = warm_up_error.is_none();

        let context = Arc::new(FaultContext {
            faults: self.plan.faults.clone(),
            nodes: self.nodes.clone(),
            nodes_in_use: self.plan.shape.nodes.into(),
            network: Arc::clone(&self.network),
            keys: keys.to_vec(),
            database: 0,
            filter: None,
            cues: Arc::clone(&cues),
            clients: tasks.len(),
            orders,
            recorder: Arc::clone(&self.recorder),
            in_effect: None,
        });
        let fault_phase = self.run_fault_phase(&context, is_warmed_up, can_extend).await?;

        cues.stop();
        let mut workers = Vec::new();
        for task in tasks {
            workers.push(task.await.map_err(|error| RunError::Plan(error.to_string()))?);
        }

        let mut demands = Vec::new();
        if is_warmed_up {
            demands = self.check_recovery(&mut workers, keys.len()).await;
            self.release_late(&mut workers).await;
        }
        Ok(FinishedWorkload { workers, warm_up_error, fault_phase, demands })
    }

    /// Lets one client release an expired lock that the next one holds.
    async fn release_late(&self, workers: &mut [Worker]) {
        let [late, next, ..] = workers else { return };
        if self.scenario.focus == Focus::Commands && late.is_usable() && next.is_usable() {
            late.release_late(next).await;
        }
    }

    /// Tries the rules of `adapter check`, and renewals. Adds the stalls that may explain a bug.
    async fn find_adapter_bugs(
        &self,
        record: &Record,
        all_stalls: &mut Vec<Range<Duration>>,
    ) -> Result<Bugs, RunError> {
        let pulse = Pulse::start(Arc::clone(&self.recorder), || {});
        let urls = self.network.urls(0);
        let times = (record.ttl, self.max_start());
        let bugs = find_bugs(&self.setup.adapter, (&urls, record.nodes), times);
        let renewals = renewal::find_bugs(self.setup, &self.nodes, record.ttl);
        let (bugs, renewals) = tokio::join!(bugs, renewals);

        let mut bugs = bugs.map_err(|error| RunError::Plan(error.to_string()))?;
        bugs.certain.extend(renewals.certain);
        bugs.lasting += renewals.lasting;
        bugs.doubtful.extend(renewals.doubtful);
        bugs.skipped.extend(renewals.skipped);

        let stalls = pulse.stop();
        if !bugs.certain.is_empty() {
            all_stalls.extend(stalls);
        }
        Ok(bugs)
    }

    /// Waits until each client has had a lock.
    async fn warm_up(&self, cues: &Cues, workers: &[JoinHandle<Worker>]) -> Result<(), String> {
        let clients = usize::from(self.plan.shape.clients);
        let deadline = Instant::now() + self.scale.of(MAX_WARM_UP);
        let is_running = || !workers.iter().all(JoinHandle::is_finished);
        while cues.warmed_up_clients() < clients && is_running() && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }

        let ready = cues.warmed_up_clients();
        if ready >= clients {
            return Ok(());
        }
        Err(format!("only {ready} of {clients} clients were granted a lock on healthy nodes"))
    }

    /// Injects and heals the faults. The workload runs undisturbed for a while before and after.
    async fn run_fault_phase(
        &self,
        context: &Arc<FaultContext>,
        is_warmed_up: bool,
        can_extend: bool,
    ) -> Result<FaultPhase, RunError> {
        let work = self.plan.work;
        let recorder = &self.recorder;

        sleep(millis(work.before_ms)).await;
        // Begin an outage while a lock is held, so that it tests an extension too.
        if self.scenario.is_outage && is_warmed_up && can_extend {
            context.cues.wait_for_holder().await;
        }

        let began = recorder.now();
        context.cues.begin_fault_phase();

        // An overstated validity shows only in a lock that is held until it expires.
        if self.scenario.focus == Focus::Validity {
            let span = grants_under_faults(&self.plan);
            context.cues.set_long_hold_window(began + span.start..began + span.end);
        }

        let mut faults = Vec::new();
        if is_warmed_up {
            let min_duration = sleep(millis(work.during_ms));
            (faults, ()) = tokio::join!(inject::inject_all(context), min_duration);
        }

        let network = Arc::clone(&self.network);
        spawn_blocking(move || network.heal()).await.unwrap_or(Ok(()))?;
        let healed = recorder.now();
        recorder.note(healed, Process::Harness, What::Healed);

        sleep(millis(work.after_ms)).await;
        Ok(FaultPhase { faults, during: began..healed })
    }

    /// Checks recovery after the faults: each client in turn must acquire each free lock.
    async fn check_recovery(&self, workers: &mut [Worker], resources: usize) -> Vec<Demand> {
        let time_limit = self.scale.max_progress(&self.plan);
        let mut demands = Vec::new();
        for resource in 0..resources {
            for worker in workers.iter_mut().filter(|worker| worker.is_usable()) {
                demands.push(worker.demand(resource, self.recorder.now() + time_limit).await);
                // One failure decides the run, and each takes seconds.
                if demands.last().is_some_and(|demand| demand.granted.is_none()) {
                    return demands;
                }
            }
        }
        demands
    }

    /// Waits until the keys are gone from all nodes, or should long have expired.
    async fn wait_until_free(&self, keys: Vec<String>) {
        // Wait twice as long as a key may stay, so that the judge sees one that stays too long.
        let max_wait = self.plan.ttl() * 2 + self.scale.of(judge::CLEAN_UP * 2);
        let deadline = Instant::now() + max_wait;
        let nodes = self.nodes.clone();

        let polling = spawn_blocking(move || {
            while Instant::now() < deadline && has_any_key(&nodes, &keys) {
                thread::sleep(POLL_INTERVAL);
            }
        });
        drop(polling.await);
    }
}

/// Whether some node has one of `keys`. A node that does not answer counts as having none.
fn has_any_key(nodes: &[Arc<dyn Node>], keys: &[String]) -> bool {
    let mut command = vec!["EXISTS"];
    command.extend(keys.iter().map(String::as_str));
    nodes.iter().any(|node| node.query::<u64>(&command).is_ok_and(|count| count > 0))
}

/// Returns when a lock has to be granted so that all faults affect its validity. The times count
/// from the start of the fault phase.
fn grants_under_faults(plan: &Plan) -> Range<Duration> {
    // It takes a moment to change the clocks of all nodes.
    let injection_time = plan.ttl() / 20;
    let all_in_effect = plan.faults.iter().map(affects_grants_from).max().unwrap_or_default();
    let start = all_in_effect + injection_time;

    // A link has to be slow only until the grant, but a clock has to drift during the hold.
    let delays = plan.faults.iter().filter(|fault| matches!(fault.kind, FaultKind::Slow { .. }));
    let first_delay_end = delays.map(|fault| millis(fault.at_ms) + millis(fault.for_ms)).min();
    start..first_delay_end.unwrap_or(start + plan.ttl())
}

/// Returns the time from which `fault` has affected each lock that is granted.
fn affects_grants_from(fault: &Fault) -> Duration {
    let start = millis(fault.at_ms);
    let FaultKind::Slow { by_us } = fault.kind else { return start };

    // An attempt that began just before a link became slow is granted up to a round trip later.
    let round_trip = 2 * Duration::from_micros(by_us.into());
    start + round_trip
}

fn millis(count: u32) -> Duration {
    Duration::from_millis(count.into())
}
