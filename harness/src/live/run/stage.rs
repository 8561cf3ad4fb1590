//! Carries out a plan on real servers, and records what happens.
//!
//! A run has four phases:
//!
//! 1. Warm-up: the workers run until each client has had a lock.
//! 2. Faults: the workers continue while the plan's faults are injected and healed.
//! 3. Recovery: the workload stops, and each client in turn has to acquire each lock.
//! 4. Collection: the observations of clients, proxies and nodes are joined into a `Record`.

mod calm;

use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use tokio::sync::mpsc;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{sleep, timeout};

use super::context::Context;
use super::pulse::Pulse;
use super::skew::{self, Skew, find_unreached};
use super::{POLL_INTERVAL, RunError, Setup, nodes};
use crate::history::{Event, Process, What};
use crate::live::adapter::{
    Ability, Adapter, CLIENT_RATE_VARIABLE, Hello, Init, MAX_START, Options,
};
use crate::live::cues::SIGNAL_TIMEOUT;
use crate::live::inject::{self, FaultContext};
use crate::live::judge::CLEAN_UP;
use crate::live::network::Network;
use crate::live::node::Node;
use crate::live::observe::{Guard, Watch};
use crate::live::plan::{Fault, Plan};
use crate::live::proxy::Connections;
use crate::live::record::{Demand, End, FaultRecord, Record, Recorder};
use crate::live::scale::Scale;
use crate::live::scenario::{Focus, Scenario};
use crate::live::traffic::Traffic;
use crate::live::workload::{Order, Output, Shared, Worker};
use crate::plan::FaultKind;

/// The longest timeout for starting a client. On a slow machine, `MAX_START` is multiplied by the
/// run's scale, but capped at this value.
pub(super) const MAX_SLOW_START: Duration = MAX_START.saturating_mul(4);

/// How long `spawn_clients_partitioned` waits for the clients before it heals the partition.
const MAX_PARTITION: Duration = Duration::from_secs(3);

/// The capacity of the channel through which faults tell a worker to pause or kill its client.
const MAX_ORDERS: usize = 4;

/// How long clients may take to get their first lock. They must connect, and a restart guard makes
/// them wait for a ttl.
const MAX_WARM_UP: Duration = Duration::from_secs(10);

/// The nodes, the network and the settings of one run on real servers.
pub(super) struct Stage<'a> {
    scenario: &'a Scenario,
    setup: &'a Setup,
    plan: Arc<Plan>,
    /// The factor by which times are multiplied on a slow machine. The times in `plan` already
    /// include it.
    scale: Scale,
    nodes: Vec<Arc<dyn Node>>,
    network: Arc<Network>,
    recorder: Arc<Recorder>,
}

/// Everything that was observed in a run.
pub(super) struct Recording {
    /// The input of the judge.
    pub(super) record: Record,
    /// The client's description of itself.
    pub(super) hello: Hello,
    /// Further observations, which help to explain the findings.
    pub(super) context: Context,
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
        let proxied_nodes = &nodes[..plan.shape.nodes.into()];
        let network = Arc::new(Network::start(proxied_nodes, plan.shape.clients.into(), origin)?);

        let plan = Arc::new(plan.clone());
        let recorder = Arc::new(Recorder::new(origin));
        Ok(Self { scenario, setup, plan, scale, nodes, network, recorder })
    }

    /// Starts the clients, and runs all phases.
    pub(super) async fn play(self) -> Result<Recording, RunError> {
        let (adapters, hello) = self.start_clients().await?;
        let unreached = find_unreached(&self.plan, &adapters);
        // Each client names its Redis keys in its own way, which its `Hello` describes.
        let declared: Vec<String> = self.resource_names().map(|name| hello.key_of(&name)).collect();

        let mut observers = self.start_observers(&declared, &hello)?;
        let running = self.start_workers(adapters, &hello);
        let warm_up = running.warm_up(self.scale.of(MAX_WARM_UP)).await;

        // A client that hashes its names reveals its keys only in its grants. Their states during
        // the warm-up then stay unknown.
        let keys = running.shared.keys(&hello);
        if keys != declared {
            observers.watch = self.start_watch(&keys, &hello)?;
        }

        let workload = match warm_up {
            Ok(()) => self.run_phases(running, &keys).await?,
            Err(error) => self.finish_without_faults(running, error).await?,
        };
        // Keep the observers running until the keys are gone, to record how long leftover keys
        // stay.
        self.wait_until_free(keys.clone()).await;

        let (record, mut context) = self.collect(observers, workload, &keys, &hello).await;
        self.add_calm_checks(&record, &mut context).await?;
        if self.plan.has_skew() {
            let observed = || Skew::of(&self.plan, &record, &context.outputs);
            context.skew = Some(unreached.map_or_else(observed, Skew::Unusable));
        }
        Ok(Recording { record, hello, context })
    }

    /// Returns how long a client may take to start in this run.
    fn max_start(&self) -> Duration {
        self.scale.of(MAX_START).clamp(MAX_START, MAX_SLOW_START)
    }

    fn resource_names(&self) -> impl Iterator<Item = String> {
        (0..self.plan.shape.resources).map(|index| format!("{}-r{index}", self.setup.prefix))
    }

    /// Waits until the keys are gone from all nodes, or should have expired long ago.
    async fn wait_until_free(&self, keys: Vec<String>) {
        // A key may stay for its ttl, plus `CLEAN_UP` for its client to delete it. Wait twice that
        // long, so that the judge can see a key that stays too long.
        let max_wait = self.plan.ttl() * 2 + self.scale.of(CLEAN_UP * 2);
        let deadline = Instant::now() + max_wait;
        let nodes = self.nodes.clone();

        let polling = spawn_blocking(move || {
            while Instant::now() < deadline && has_any_key(&nodes, &keys) {
                thread::sleep(POLL_INTERVAL);
            }
        });
        drop(polling.await);
    }

    /// Starts the clients, during a partition if the scenario tests that. Also returns the first
    /// client's description of itself.
    async fn start_clients(&self) -> Result<(Vec<Adapter>, Hello), RunError> {
        let clients = usize::from(self.plan.shape.clients);
        match self.scenario.focus {
            Focus::Start => self.spawn_clients_partitioned(clients).await,
            Focus::Faults | Focus::Commands | Focus::Validity | Focus::Mixture => {
                self.spawn_clients(clients).await
            }
        }
    }

    /// Starts all clients at the same time.
    async fn spawn_clients(&self, clients: usize) -> Result<(Vec<Adapter>, Hello), RunError> {
        let options = Options {
            max_ttl: self.plan.ttl(),
            // A client that has no restart guard ignores this option.
            restart_guard: !self.plan.is_unguarded,
            node_timeout: Some(Duration::from_millis(self.plan.shape.node_timeout_ms.into())),
        };
        let max_start = self.max_start();

        let mut starting = Vec::new();
        for client in 0..clients {
            let mut command = self.setup.adapter.clone();
            let drift_ppm = self.plan.client_rate(client);
            if drift_ppm != 0 {
                // Ask the client to let its clock drift. For clients that cannot, the harness
                // emulates the drift in the leases that it records. libfaketime cannot be used for
                // this: under it, timed futex waits, such as those in Rust's `std`, never return.
                command.environment.insert(CLIENT_RATE_VARIABLE.to_owned(), drift_ppm.to_string());
            }
            let skew_us = self.plan.client_skew_us(client);
            if skew_us != 0 {
                skew::shift_clock(&mut command, skew_us);
            }

            let init =
                Init { nodes: self.network.urls(client), client: format!("c{client}"), options };
            let start = async move { Adapter::start(&command, &init, max_start).await };
            starting.push(tokio::spawn(start));
        }

        let mut adapters = Vec::new();
        // All clients are the same program, so one description is enough.
        let mut first_hello = None;
        for task in starting {
            let started = task.await.map_err(|error| RunError::Plan(error.to_string()))?;
            let (adapter, hello) = started?;
            adapters.push(adapter);
            first_hello.get_or_insert(hello);
        }

        let hello = first_hello.ok_or_else(|| RunError::Plan("there are no clients".to_owned()))?;
        Ok((adapters, hello))
    }

    /// Starts the clients during a partition, in which each client reaches only a minority of the
    /// nodes. Different clients reach different minorities.
    ///
    /// A client is allowed to wait for the other nodes, or to refuse to start without them.
    async fn spawn_clients_partitioned(
        &self,
        clients: usize,
    ) -> Result<(Vec<Adapter>, Hello), RunError> {
        self.confine_to_minorities(clients)?;

        let mut starting = pin!(self.spawn_clients(clients));
        let during_partition = timeout(MAX_PARTITION, &mut starting).await;
        // Keep the partition for a while: some clients connect only after their reply to `init`.
        sleep(self.plan.ttl()).await;
        self.network.heal()?;

        let first_attempt = match during_partition {
            Ok(result) => result,
            // A client is waiting for the other nodes.
            Err(_) => starting.await,
        };
        match first_attempt {
            Ok(started) => Ok(started),
            // A client has refused to start without the other nodes.
            Err(_) => self.spawn_clients(clients).await,
        }
    }

    /// Makes the proxies of each client refuse connections to all but a minority of the nodes.
    fn confine_to_minorities(&self, clients: usize) -> Result<(), RunError> {
        let nodes = usize::from(self.plan.shape.nodes);
        let minority = (nodes - 1) / 2;
        for client in 0..clients {
            // With five nodes, client 0 reaches nodes 0 and 1, client 1 nodes 2 and 3, and so on.
            let first_reachable = client * minority;
            for offset in minority..nodes {
                let node = (first_reachable + offset) % nodes;
                self.network.link(client, node).connections(Connections::Refuse)?;
            }
        }
        Ok(())
    }

    fn start_workers(&self, adapters: Vec<Adapter>, hello: &Hello) -> RunningWorkers {
        let resources = self.resource_names();
        let shared =
            Arc::new(Shared::new(&self.plan, self.scale, &self.recorder, hello, resources));

        let mut orders = Vec::new();
        let mut tasks = Vec::new();
        for (client, adapter) in adapters.into_iter().enumerate() {
            let (sender, receiver) = mpsc::channel(MAX_ORDERS);
            let worker = Worker::new(client, adapter, Arc::clone(&shared), receiver);
            orders.push(sender);
            tasks.push(tokio::spawn(worker.run()));
        }
        RunningWorkers { shared, orders, tasks }
    }

    /// Runs the phases after the warm-up. `keys` has the Redis key of each resource.
    ///
    /// ```text
    /// | warm-up | before_ms | faults, for at least during_ms | after_ms | recovery |
    /// |<------------- the workers contend for locks ------------------->|
    /// ```
    ///
    /// The three times come from the plan.
    async fn run_phases(
        &self,
        running: RunningWorkers,
        keys: &[String],
    ) -> Result<FinishedWorkload, RunError> {
        let context = self.fault_context(&running, keys);
        sleep(millis(self.plan.work.before_ms)).await;
        let fault_phase = self.run_fault_phase(&running.shared, &context).await?;
        sleep(millis(self.plan.work.after_ms)).await;

        let mut workers = running.stop().await?;
        let demands = self.check_recovery(&mut workers, keys.len()).await;
        self.release_late_if_calm(&mut workers).await;

        Ok(FinishedWorkload { workers, warm_up_error: None, fault_phase, demands })
    }

    /// Ends a run whose warm-up has failed. Faults would prove nothing, so their phase is empty.
    async fn finish_without_faults(
        &self,
        running: RunningWorkers,
        warm_up_error: String,
    ) -> Result<FinishedWorkload, RunError> {
        sleep(millis(self.plan.work.before_ms)).await;
        let began = self.begin_fault_phase(&running.shared);
        let healed = self.end_fault_phase().await?;
        sleep(millis(self.plan.work.after_ms)).await;

        Ok(FinishedWorkload {
            workers: running.stop().await?,
            warm_up_error: Some(warm_up_error),
            fault_phase: FaultPhase { faults: Vec::new(), during: began..healed },
            demands: Vec::new(),
        })
    }

    /// Gives the faults access to the nodes, the network and the workers.
    fn fault_context(&self, running: &RunningWorkers, keys: &[String]) -> Arc<FaultContext> {
        Arc::new(FaultContext {
            faults: self.plan.faults.clone(),
            nodes: self.nodes.clone(),
            nodes_in_use: self.plan.shape.nodes.into(),
            network: Arc::clone(&self.network),
            keys: keys.to_vec(),
            // The locks' keys are in the default database. Their names are known, so the faults
            // need no `filter` to recognize lock commands.
            database: 0,
            filter: None,
            cues: Arc::clone(&running.shared.cues),
            clients: running.tasks.len(),
            orders: running.orders.clone(),
            recorder: Arc::clone(&self.recorder),
            // A run waits for the end of all faults, and needs no notification of their effects.
            effect_sender: None,
        })
    }

    /// Injects and heals the faults.
    async fn run_fault_phase(
        &self,
        shared: &Shared,
        context: &Arc<FaultContext>,
    ) -> Result<FaultPhase, RunError> {
        // If the client can extend locks, wait until a lock is held before the outage begins, so
        // that the outage tests an extension too.
        if self.scenario.is_outage && shared.can_extend {
            shared.outage_start.wait_for_holder(self.scale.of(SIGNAL_TIMEOUT)).await;
        }

        let began = self.begin_fault_phase(shared);
        let min_duration = sleep(millis(self.plan.work.during_ms));
        let (faults, ()) = tokio::join!(inject::inject_all(context), min_duration);
        let healed = self.end_fault_phase().await?;

        Ok(FaultPhase { faults, during: began..healed })
    }

    /// Tells the workers that the faults begin, and returns the time.
    fn begin_fault_phase(&self, shared: &Shared) -> Duration {
        let began = self.recorder.now();
        shared.cues.begin_fault_phase();
        // To test validity, workers keep the locks that they get in this window until they expire.
        if let Some(window) = self.long_hold_window(began) {
            shared.long_holds.request(window);
        }
        began
    }

    /// Heals the network, and returns the time.
    async fn end_fault_phase(&self) -> Result<Duration, RunError> {
        let network = Arc::clone(&self.network);
        spawn_blocking(move || network.heal()).await.unwrap_or(Ok(()))?;

        let healed = self.recorder.now();
        self.recorder.note(healed, Process::Harness, What::Healed);
        Ok(healed)
    }

    /// Checks recovery after the faults: each client in turn must acquire each free lock.
    async fn check_recovery(&self, workers: &mut [Worker], resources: usize) -> Vec<Demand> {
        let time_limit = self.scale.max_progress(&self.plan);
        let mut demands = Vec::new();

        for resource in 0..resources {
            for worker in workers.iter_mut().filter(|worker| worker.is_usable()) {
                let demand = worker.demand_lock(resource, self.recorder.now() + time_limit).await;
                let has_failed = demand.granted.is_none();
                demands.push(demand);

                // Stop at the first failure: it decides the run, and each further failure would
                // take seconds.
                if has_failed {
                    return demands;
                }
            }
        }
        demands
    }

    /// Returns the window in which each grant begins a long hold, if the scenario tests validity.
    ///
    /// Slow links and drifting clocks can make keys expire earlier than a client expects. That
    /// shows only in a *long hold*: a lock that is granted under those faults, and held until it
    /// expires.
    ///
    /// For example, with a ttl of 500 ms, links are slowed by 40 ms from 0 to 900 ms. Grants count
    /// from 105 ms (80 ms for a round trip, and 25 ms to inject the faults) until 900 ms.
    fn long_hold_window(&self, faults_began: Duration) -> Option<Range<Duration>> {
        if self.scenario.focus != Focus::Validity {
            return None;
        }

        let offsets = grants_under_faults(&self.plan);
        Some(faults_began + offsets.start..faults_began + offsets.end)
    }

    /// Starts polling `keys` on all nodes, and watching for stalls.
    fn start_observers(&self, keys: &[String], hello: &Hello) -> Result<Observers, RunError> {
        let watch = self.start_watch(keys, hello)?;
        let pulse = Pulse::start(Arc::clone(&self.recorder));

        // Also detect stalls of the thread that runs all proxies. `pulse` can miss them: its own
        // thread is mostly idle, so the scheduler favors it over the busy proxy thread. Ping the
        // proxy thread twice, through any two links, because a command also passes through it
        // twice: as a request and as a reply.
        let proxies = Arc::clone(&self.network);
        let round_trip = move || proxies.links().take(2).for_each(|link| drop(link.ping()));
        let proxy_pulse = Pulse::start_with_probe(Arc::clone(&self.recorder), round_trip);

        Ok(Observers { watch, pulse, proxy_pulse })
    }

    fn start_watch(&self, keys: &[String], hello: &Hello) -> Result<Watch, RunError> {
        let is_guarded = hello.can(Ability::Guard) && !self.plan.is_unguarded;
        let guard = if is_guarded { Guard::On } else { Guard::Off };
        let origin = self.recorder.instant(Duration::ZERO);
        Ok(Watch::start(&self.nodes, keys.to_vec(), origin, guard)?)
    }

    /// Stops the observers, and joins what they, the proxies and the clients have seen.
    async fn collect(
        &self,
        observers: Observers,
        workload: FinishedWorkload,
        keys: &[String],
        hello: &Hello,
    ) -> (Record, Context) {
        let events = self.recorder.events();
        let harness_stalls = observers.pulse.stop();
        let poll_times = observers.watch.looks();
        let proxy_stalls = observers.proxy_pulse.stop();

        let mut record = Record {
            // The judge makes allowance only for stalls of the harness itself, during which it
            // reads the clients' replies late. So `proxy_stalls` go only into `context`, below.
            stalls: harness_stalls.clone(),
            demands: workload.demands,
            ..self.read_calls(events, workload.fault_phase, hello)
        };
        // Don't require grants during the faults if even a correct client may have got none. There
        // are two such cases. The warm-up may have failed, perhaps because the machine is busy. Or
        // `scale` has lengthened a link's delay, which may now exceed a client's fixed timeout.
        if workload.warm_up_error.is_some() || self.has_stretched_delay() {
            record.waive_progress();
        }

        let watch = observers.watch;
        let key_changes = spawn_blocking(move || watch.stop()).await.unwrap_or_default();
        let polls = (&key_changes[..], &poll_times[..]);
        // A batch carries the commands of several locks. Split each batch into its commands.
        let log = self.network.log().without_batches();
        // `Traffic` matches the polls with the commands, to learn which client owns each key.
        let traffic =
            Traffic::new(&self.plan, keys, polls, &log.commands, &record.acquires, &record.faults);
        self.add_evidence(&mut record, &traffic);

        let mut context = self.describe_traffic(&record, &traffic);
        context.outputs = workload.workers.into_iter().map(Worker::into_output).collect();
        context.warm_up_error = workload.warm_up_error;
        context.is_log_truncated = log.missed > 0;
        context.stalls = [proxy_stalls, harness_stalls].concat();

        add_errors(&mut record, &context.outputs);
        (record, context)
    }

    /// Begins a record with the clients' calls and the faults. The run ends now.
    fn read_calls(&self, events: Vec<Event>, fault_phase: FaultPhase, hello: &Hello) -> Record {
        let FaultPhase { faults, during } = fault_phase;
        let record =
            Record::read(self.scenario, &self.plan, &hello.abilities, events, faults, during);
        Record { ended: self.recorder.now(), ..record }
    }

    /// Begins a context with what the commands and the keys reveal.
    fn describe_traffic(&self, record: &Record, traffic: &Traffic<'_>) -> Context {
        Context {
            traffic_events: traffic.events(&record.acquires, record.ended),
            foreign_writes: traffic.foreign_writes(record),
            unsafe_commands: if self.is_calm() {
                traffic.mistakes(&record.acquires)
            } else {
                Vec::new()
            },
            excessive_ttl: traffic.excessive_ttl(),
            keys: traffic.key_kind,
            ..Context::default()
        }
    }

    /// Returns `true` if a link's delay is longer than planned, because all times were scaled up
    /// for a slow machine.
    fn has_stretched_delay(&self) -> bool {
        // `Scale::ttl` returns `Some` only if the scale changes the default ttl.
        let is_stretched = self.scale.ttl().is_some();
        let mut faults = self.plan.faults.iter();
        is_stretched && faults.any(|fault| matches!(fault.kind, FaultKind::Slow { .. }))
    }

    /// Adds what was seen on the nodes and in the proxies: the states of the keys, more exact times
    /// for each acquire, and the evidence that each fault has affected a client.
    fn add_evidence(&self, record: &mut Record, traffic: &Traffic<'_>) {
        // A library for a single server uses only the first node, which is then its majority.
        record.nodes = traffic.used_nodes();
        record.kept = traffic.certain_intervals();

        for acquire in &mut record.acquires {
            traffic.record_majority_times(acquire);
            // The harness emulates a slow client clock by recording longer leases than the client
            // claimed. But the client's timers still run at normal speed. If one of them ended the
            // lock, restore the claimed leases.
            traffic.unstretch_if_ended_by_timer(acquire);
        }

        for (fault, injected) in self.plan.faults.iter().zip(&mut record.faults) {
            let was_injected = injected.error.is_none();
            if was_injected && injected.evidence.is_none() {
                injected.evidence = traffic.evidence(fault, injected);
            }
        }
    }
}

/// Returns `true` if some node has one of `keys`. An unresponsive node counts as having no key.
fn has_any_key(nodes: &[Arc<dyn Node>], keys: &[String]) -> bool {
    let mut command = vec!["EXISTS"];
    command.extend(keys.iter().map(String::as_str));
    nodes.iter().any(|node| node.query::<u64>(&command).is_ok_and(|count| count > 0))
}

fn millis(count: u32) -> Duration {
    Duration::from_millis(count.into())
}

/// The workers while they run, one for each client.
struct RunningWorkers {
    shared: Arc<Shared>,
    /// The channels through which faults pause or kill each client. Closing a channel aborts its
    /// worker.
    orders: Vec<mpsc::Sender<Order>>,
    tasks: Vec<JoinHandle<Worker>>,
}

impl RunningWorkers {
    /// Waits until each client has had a lock, and the keys are known. The error is a message for
    /// the user.
    async fn warm_up(&self, max_wait: Duration) -> Result<(), String> {
        let clients = self.tasks.len();
        let deadline = Instant::now() + max_wait;

        loop {
            let ready = self.shared.lifecycle.warmed_up_clients();
            let have_all_stopped = self.tasks.iter().all(JoinHandle::is_finished);
            let is_over = have_all_stopped || Instant::now() >= deadline;

            if ready >= clients && (is_over || !self.shared.is_learning_keys()) {
                return Ok(());
            }
            if is_over {
                return Err(format!(
                    "only {ready} of {clients} clients were granted a lock on healthy nodes"
                ));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Lets each worker finish its current lock. The clients' processes keep running.
    async fn stop(self) -> Result<Vec<Worker>, RunError> {
        self.shared.lifecycle.stop();

        let mut workers = Vec::new();
        for task in self.tasks {
            workers.push(task.await.map_err(|error| RunError::Plan(error.to_string()))?);
        }
        Ok(workers)
    }
}

/// The workers after their run, and the faults that were injected.
struct FinishedWorkload {
    workers: Vec<Worker>,
    /// Why the warm-up failed, in which case no faults were injected. `None` if it succeeded.
    warm_up_error: Option<String>,
    fault_phase: FaultPhase,
    /// The acquires of the recovery phase, each of which had to succeed.
    demands: Vec<Demand>,
}

/// The faults as they were injected, and the time from the start of their phase until the healing.
struct FaultPhase {
    faults: Vec<FaultRecord>,
    during: Range<Duration>,
}

/// Returns the window for the grants that test validity: a lock that is granted in it is affected
/// by all of the plan's faults. The times count from the start of the fault phase.
fn grants_under_faults(plan: &Plan) -> Range<Duration> {
    // Start the window a little late, because it takes a moment to change the clocks of all nodes.
    let injection_time = plan.ttl() / 20;
    let all_in_effect = plan.faults.iter().map(affects_grants_from).max().unwrap_or_default();
    let start = all_in_effect + injection_time;

    let delays = plan.faults.iter().filter(|fault| matches!(fault.kind, FaultKind::Slow { .. }));
    let first_delay_end = delays.map(|fault| millis(fault.at_ms) + millis(fault.for_ms)).min();
    match first_delay_end {
        // With slow links, the window lasts until the first of them recovers. A link only has to be
        // slow up to the grant.
        Some(end) => start..end,
        // With drifting clocks, the window lasts only one ttl. The drift has to continue while the
        // lock is held, so only early grants qualify.
        None => start..start + plan.ttl(),
    }
}

/// Returns the time from which every grant is affected by `fault`.
fn affects_grants_from(fault: &Fault) -> Duration {
    let start = millis(fault.at_ms);
    let FaultKind::Slow { by_us } = fault.kind else { return start };

    // Add a round trip: an attempt that began just before the link became slow can be granted up to
    // a round trip later, without being affected by the full delay.
    let round_trip = 2 * Duration::from_micros(by_us.into());
    start + round_trip
}

/// The threads that watch the keys on the nodes, and detect stalls of the harness and its proxies.
///
/// A run is observed in four ways. Workers record the clients' calls, the proxies log their
/// commands, a `Watch` polls the keys on the nodes, and a `Pulse` notices stalls. The judge's input
/// goes into a `Record`, and the rest into a `Context`.
struct Observers {
    watch: Watch,
    pulse: Pulse,
    proxy_pulse: Pulse,
}

/// Adds the clients' errors to the acquires that failed.
fn add_errors(record: &mut Record, outputs: &[Output]) {
    for acquire in &mut record.acquires {
        let End::Rejected { at, kind, text } = &mut acquire.end else { continue };
        let failed_calls = &outputs[acquire.client].failed_calls;

        // Find the failed call by its time: the worker has recorded the event and the error with
        // the same timestamp.
        if let Some(call) = failed_calls.iter().find(|call| call.at == *at) {
            *kind = call.failure.kind;
            text.clone_from(&call.failure.text);
        }
    }
}
