//! One plan, carried out on real servers with real clients.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::adapter::{
    Ability, Adapter, AdapterCommand, AdapterError, CLIENT_RATE, Hello, Init, Options,
};
use super::inject::{self, Field};
use super::judge::{self, Finding, Judgement, Problem};
use super::network::Network;
use super::node::{Ability as NodeAbility, Backend, Fsync, Node, NodeError};
use super::observe::{Guard, Sighting, Watch};
use super::plan::Plan;
use super::proxy::Log;
use super::record::{Acquire, Demand, End, FaultRecord, Record, Recorder, nanos};
use super::scenario::Scenario;
use super::wire::Wire;
use super::workload::{Cues, Shared, Worker};
use crate::check::{Invariant, Violation};
use crate::history::{Event, History, Process, What};
use crate::judge::Resource;
use crate::plan::{FaultKind, Keep};
use crate::report::{Case, Fault, Shape};

/// How long a run may take in all: most take two seconds.
const MAX_RUN: Duration = Duration::from_secs(180);
/// How long a client's process may take to start and connect: interpreters take a second, on a busy
/// machine more.
const MAX_START: Duration = Duration::from_secs(30);
/// How long the first locks may take on nodes that are well: a ttl if there is a guard, and
/// connections.
const MAX_WARM: Duration = Duration::from_secs(10);
/// Between two looks at whether something has come about.
const LOOK_EVERY: Duration = Duration::from_millis(5);
/// How much longer than two ttls a free lock may take: clients retry in their own time.
const MAX_PROGRESS: Duration = Duration::from_secs(2);
/// How long a replica may take to have everything.
const MAX_FOLLOW: Duration = Duration::from_secs(5);
/// A thread that wants to run every few milliseconds and does not for so long: so does nothing
/// else.
const MIN_STALL: Duration = Duration::from_millis(12);
/// In a run with fewer grants there was nothing to see.
const MIN_GRANTS: usize = 6;
/// How many faults a finding names.
const MAX_NAMED: usize = 3;

/// The setup for running a plan.
#[derive(Debug)]
pub struct Setup {
    /// Where nodes come from.
    pub backend: Arc<dyn Backend + Send + Sync>,
    /// The client.
    pub adapter: AdapterCommand,
    /// The first part of resource names, so that runs on one server do not meet.
    pub prefix: String,
}

/// The outcome.
#[derive(Debug)]
pub struct Run {
    /// The plan.
    pub plan: Plan,
    /// The client's description of itself.
    pub hello: Hello,
    /// The findings, and the amount of evidence.
    pub judgement: Judgement,
    /// Findings that the client claims to prevent.
    pub violations: Vec<Finding>,
    /// All other findings.
    pub warnings: Vec<Finding>,
    /// Why the run proves little, if it does.
    pub unknown: Option<String>,
    /// As artefacts are made of it.
    pub case: Case,
}

/// Why a plan could not be carried out.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RunError {
    /// A node did not do what it was to do.
    #[error(transparent)]
    Nodes(#[from] NodeError),
    /// The client did not start.
    #[error(transparent)]
    Adapter(#[from] AdapterError),
    /// The harness could not do something on this machine.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// The plan makes no sense, or something else went wrong.
    #[error("{0}")]
    Plan(String),
}

/// Carries `plan` out and judges what came of it. Blocks for some seconds.
///
/// # Errors
/// [`RunError`] if it could not be carried out.
pub fn run(setup: &Setup, plan: &Plan) -> Result<Run, RunError> {
    let scenario = Scenario::named(&plan.scenario)
        .ok_or_else(|| RunError::Plan(format!("there is no scenario {:?}", plan.scenario)))?;
    let origin = Instant::now();
    let nodes = start_nodes(setup, plan)?;
    let count = usize::from(plan.shape.nodes);
    let network = Network::start(&nodes[..count], plan.shape.clients.into(), origin)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let recorder = Arc::new(Recorder::new(origin));
    let stage =
        Stage { setup, plan: Arc::new(plan.clone()), nodes, network: Arc::new(network), recorder };
    let outcome = runtime.block_on(async { timeout(MAX_RUN, stage.play()).await });
    // What is still blocked is blocked by something that will end.
    runtime.shutdown_background();
    let too_long = |_| RunError::Plan(format!("the run did not end within {MAX_RUN:?}"));
    Ok(finish(scenario, plan, outcome.map_err(too_long)??, origin.elapsed()))
}

/// Starts the nodes, as the plan's faults want them; behind them one that follows the first if
/// there is a failover.
fn start_nodes(setup: &Setup, plan: &Plan) -> Result<Vec<Arc<dyn Node>>, RunError> {
    let is_failover = plan.has(FaultKind::Failover);
    let nodes = setup.backend.start(usize::from(plan.shape.nodes) + usize::from(is_failover))?;
    keep_on_disk(&nodes, plan)?;
    if is_failover && let [first, .., replica] = nodes.as_slice() {
        follow(&**replica, &**first)?;
    }
    Ok(nodes)
}

/// Makes the nodes write what the plan's crashes are to find again.
pub(super) fn keep_on_disk(nodes: &[Arc<dyn Node>], plan: &Plan) -> Result<(), NodeError> {
    let fsync = if plan.has(FaultKind::Crash { keep: Keep::Synced }) {
        Fsync::EverySecond
    } else if plan.has(FaultKind::Crash { keep: Keep::All }) {
        Fsync::Always
    } else {
        return Ok(());
    };
    let mut nodes = nodes.iter().filter(|node| node.can(NodeAbility::Process));
    nodes.try_for_each(|node| node.set_fsync(fsync))
}

/// Makes `replica` follow `node`, and waits until it does.
fn follow(replica: &(dyn Node + 'static), node: &(dyn Node + 'static)) -> Result<(), RunError> {
    // Else a server waits for further replicas for 5 s.
    node.command(&["CONFIG", "SET", "repl-diskless-sync-delay", "0"])?;
    let there = node.addr_among_nodes()?;
    let (host, port) = (there.ip().to_string(), there.port().to_string());
    replica.command(&["REPLICAOF", &host, &port])?;
    let deadline = Instant::now() + MAX_FOLLOW;
    while Instant::now() < deadline {
        let info: String = replica.query(&["INFO", "replication"])?;
        if info.contains("master_link_status:up") {
            return Ok(());
        }
        thread::sleep(LOOK_EVERY);
    }
    Err(RunError::Plan(format!("{} did not follow {}", replica.name(), node.name())))
}

/// Everything that a run takes.
struct Stage<'a> {
    setup: &'a Setup,
    plan: Arc<Plan>,
    nodes: Vec<Arc<dyn Node>>,
    network: Arc<Network>,
    recorder: Arc<Recorder>,
}

/// The raw observations and logs of a run.
struct Outcome {
    hello: Hello,
    keys: Vec<String>,
    workers: Vec<Worker>,
    events: Vec<Event>,
    sightings: Vec<Sighting>,
    looks: Vec<Vec<Duration>>,
    log: Log,
    faults: Vec<FaultRecord>,
    /// From the end of the calm beginning to when everything had healed.
    disturbed: Range<Duration>,
    demands: Vec<Demand>,
    stalls: Vec<Range<Duration>>,
    ended: Duration,
    /// Why the faults were left out, if they were.
    cold: Option<String>,
}

impl Stage<'_> {
    async fn play(self) -> Result<Outcome, RunError> {
        let Self { plan, network, recorder, .. } = &self;
        let clients = usize::from(plan.shape.clients);
        let (adapters, hello) = self.start_clients(clients).await?;
        let names =
            (0..plan.shape.resources).map(|place| format!("{}-r{place}", self.setup.prefix));
        let names: Vec<String> = names.collect();
        let keys: Vec<String> = names.iter().map(|name| hello.key_of(name)).collect();
        let guard = if hello.can(Ability::Guard) { Guard::On } else { Guard::Off };
        let origin = recorder.instant(Duration::ZERO);
        let watch = Watch::start(&self.nodes, keys.clone(), origin, guard)?;
        let pulse = Pulse::start(Arc::clone(recorder));
        let cues = Arc::new(Cues::new(plan));
        let resources = names.into_iter().map(|name| (name, Mutex::new(Resource::default())));
        let shared = Arc::new(Shared {
            plan: Arc::clone(plan),
            cues: Arc::clone(&cues),
            recorder: Arc::clone(recorder),
            resources: resources.collect(),
        });
        let (mut orders, mut tasks) = (Vec::new(), Vec::new());
        for (client, adapter) in adapters.into_iter().enumerate() {
            let (order, to_worker) = mpsc::channel(4);
            orders.push(order);
            let can_extend = hello.can(Ability::Extend);
            let worker = Worker::new(client, adapter, Arc::clone(&shared), to_worker, can_extend);
            tasks.push(tokio::spawn(worker.run()));
        }

        let deadline = Instant::now() + MAX_WARM;
        while cues.warm() < clients && Instant::now() < deadline {
            sleep(LOOK_EVERY).await;
        }
        let warm = cues.warm();
        let cold = (warm < clients).then(|| {
            format!("only {warm} of {clients} clients were granted a lock on healthy nodes")
        });
        sleep(Duration::from_millis(plan.work.before_ms.into())).await;
        let armed = recorder.now();
        cues.arm();
        let field = Arc::new(Field {
            faults: plan.faults.clone(),
            nodes: self.nodes.clone(),
            used: plan.shape.nodes.into(),
            network: Arc::clone(network),
            keys: keys.clone(),
            cues: Arc::clone(&cues),
            clients,
            orders,
            recorder: Arc::clone(recorder),
        });
        let mut faults = Vec::new();
        if cold.is_none() {
            let during = sleep(Duration::from_millis(plan.work.during_ms.into()));
            faults = tokio::join!(inject::inject_all(&field), during).0;
        }
        let healing = Arc::clone(network);
        spawn_blocking(move || healing.heal()).await.unwrap_or(Ok(()))?;
        let healed = recorder.now();
        recorder.note(healed, Process::Harness, What::Healed);
        sleep(Duration::from_millis(plan.work.after_ms.into())).await;
        cues.stop();
        let mut workers = Vec::new();
        for task in tasks {
            workers.extend(task.await.ok());
        }
        let mut demands = Vec::new();
        if cold.is_none() {
            demands = self.demand(&mut workers, keys.len()).await;
        }
        self.wait_until_free(keys.clone()).await;
        let (ended, stalls, looks) = (recorder.now(), pulse.stop(), watch.looks());
        let sightings = spawn_blocking(move || watch.stop()).await.unwrap_or_default();
        let (events, log, disturbed) = (recorder.events(), network.log(), armed..healed);
        Ok(Outcome {
            hello,
            keys,
            workers,
            events,
            sightings,
            looks,
            log,
            faults,
            disturbed,
            demands,
            stalls,
            ended,
            cold,
        })
    }

    /// Starts all clients at the same time.
    async fn start_clients(&self, clients: usize) -> Result<(Vec<Adapter>, Hello), RunError> {
        let options = Options {
            max_ttl: Duration::from_millis(self.plan.shape.ttl_ms.into()),
            restart_guard: true,
            node_timeout: Some(Duration::from_millis(self.plan.shape.node_timeout_ms.into())),
        };
        let mut starting = Vec::new();
        for client in 0..clients {
            let (nodes, name) = (self.network.urls(client), format!("c{client}"));
            let mut command = self.setup.adapter.clone();
            let rate = self.plan.client_rate(client);
            if rate != 0 {
                // The worker stretches each lease as that clock would. Under libfaketime, timed
                // waits on a futex, such as those of Rust's standard library, would never end.
                command.environment.insert(CLIENT_RATE.to_owned(), rate.to_string());
            }
            let init = Init { nodes, client: name, options };
            starting.push(tokio::spawn(
                async move { Adapter::start(&command, &init, MAX_START).await },
            ));
        }
        let (mut adapters, mut first) = (Vec::new(), None);
        for started in starting {
            let started = started.await.map_err(|error| RunError::Plan(error.to_string()))?;
            let (adapter, hello) = started?;
            adapters.push(adapter);
            first.get_or_insert(hello);
        }
        let hello = first.ok_or_else(|| RunError::Plan("there are no clients".to_owned()))?;
        Ok((adapters, hello))
    }

    /// Everything has healed and no client works: each one has to get the lock, one after the
    /// other.
    async fn demand(&self, workers: &mut [Worker], resources: usize) -> Vec<Demand> {
        let bound = Duration::from_millis(self.plan.shape.ttl_ms.into()) * 2 + MAX_PROGRESS;
        let mut demands = Vec::new();
        for resource in 0..resources {
            for worker in workers.iter_mut().filter(|worker| worker.is_well()) {
                demands.push(worker.demand(resource, self.recorder.now() + bound).await);
            }
        }
        demands
    }

    /// Waits until no node keeps a key any more, or until none may.
    async fn wait_until_free(&self, keys: Vec<String>) {
        let ttl = Duration::from_millis(self.plan.shape.ttl_ms.into());
        let deadline = Instant::now() + ttl * 2 + judge::CLEAN_UP * 2;
        let nodes = self.nodes.clone();
        let wait = move || {
            let args: Vec<&str> =
                std::iter::once("EXISTS").chain(keys.iter().map(String::as_str)).collect();
            // One that does not answer keeps nothing that anybody could take.
            let keeps = |node: &Arc<dyn Node>| node.query::<u64>(&args).is_ok_and(|keys| keys > 0);
            while Instant::now() < deadline && nodes.iter().any(keeps) {
                thread::sleep(LOOK_EVERY);
            }
        };
        drop(spawn_blocking(wait).await);
    }
}

/// A thread that notes when threads do not get to run.
struct Pulse {
    stop: Arc<AtomicBool>,
    thread: thread::JoinHandle<Vec<Range<Duration>>>,
}

impl Pulse {
    fn start(recorder: Arc<Recorder>) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let is_stopped = Arc::clone(&stop);
        let thread = thread::spawn(move || {
            let (mut stalls, mut before) = (Vec::new(), recorder.now());
            while !is_stopped.load(Ordering::Relaxed) {
                thread::sleep(LOOK_EVERY);
                let now = recorder.now();
                if now - before > MIN_STALL {
                    stalls.push(before..now);
                }
                before = now;
            }
            stalls
        });
        Self { stop, thread }
    }

    fn stop(self) -> Vec<Range<Duration>> {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().unwrap_or_default()
    }
}

fn finish(scenario: &Scenario, plan: &Plan, outcome: Outcome, elapsed: Duration) -> Run {
    let Outcome { hello, keys, workers, events, sightings, looks, log, mut faults, .. } = outcome;
    let mut acquires: Vec<Acquire> =
        workers.iter().flat_map(|worker| worker.acquires.clone()).collect();
    let wire = Wire::new(plan, &keys, (&sightings, &looks), &log.commands, &acquires, &faults);
    acquires.iter_mut().for_each(|acquire| wire.note_knowledge(acquire));
    for (fault, record) in plan.faults.iter().zip(&mut faults) {
        if record.evidence.is_none() && record.trouble.is_none() {
            record.evidence = wire.evidence(fault, record);
        }
    }
    let ttl = Duration::from_millis(plan.shape.ttl_ms.into());
    // When all faults went on at the same time.
    let began = faults.iter().filter_map(|fault| fault.began).max();
    let ended = faults.iter().filter_map(|fault| fault.ended).min();
    let window = began.unwrap_or(outcome.disturbed.start)..ended.unwrap_or(outcome.disturbed.end);
    let lasts = window.end.saturating_sub(window.start) >= ttl;
    let pauses = |worker: &Worker| {
        let client = worker.client;
        worker.pauses.clone().into_iter().map(move |span| (client, span))
    };
    let record = Record {
        nodes: wire.nodes(),
        clients: plan.shape.clients.into(),
        ttl,
        max_keep: plan.max_keep(),
        goes_on: (scenario.goes_on && lasts).then(|| window.clone()),
        outage: scenario.is_outage.then_some(window),
        caps: hello.abilities.clone(),
        acquires,
        kept: wire.kept(),
        restored: plan.restored(),
        events,
        faults,
        pauses: workers.iter().flat_map(pauses).collect(),
        stalls: outcome.stalls,
        demands: outcome.demands,
        ended: outcome.ended,
    };
    let judgement = judge::judge(&record);
    let findings =
        judgement.findings.iter().filter(|it| scenario.is_told(it, &record.caps)).cloned();
    let findings = findings.map(|finding| with_circumstances(finding, plan, &record, &workers));
    let (violations, warnings): (Vec<Finding>, Vec<Finding>) =
        findings.partition(|finding| scenario.is_broken_promise(finding, &record.caps));
    let unknown = match outcome.cold {
        Some(cold) => Some(match last_words(&record, &workers) {
            Some(words) => format!("{cold}: {words}"),
            None => cold,
        }),
        None => unknown(plan, &record, &judgement, &workers, log.missed),
    };
    // Where two clients held a lock, the picture shows them, and not the keys that were lost
    // before.
    let wrong = if violations.is_empty() { &warnings } else { &violations };
    let is_mutex = |finding: &&Finding| finding.invariant == Invariant::Mutex;
    let shown = wrong.iter().find(is_mutex).or(wrong.first());
    let mut events = wire.events(&record.acquires, record.ended);
    events.extend(&record.events);
    let case = Case {
        tier: "live".to_owned(),
        title: format!("{}: {}", plan.scenario, hello.name),
        seed: Some(plan.seed),
        elapsed,
        shape: shape(plan, &record, keys.len()),
        plan: Some(plan.to_json_pretty()),
        history: history(events, shown.map(|finding| finding.at + ttl)),
        violation: shown.map(|finding| Violation {
            invariant: finding.invariant,
            time: nanos(finding.at),
            client: finding.client,
            story: finding.story.clone(),
        }),
        ..Case::default()
    };
    Run { plan: plan.clone(), hello, judgement, violations, warnings, unknown, case }
}

/// Adds what explains a finding, for the report and the timeline: the faults that had begun, and
/// what the client said.
fn with_circumstances(
    mut finding: Finding,
    plan: &Plan,
    record: &Record,
    workers: &[Worker],
) -> Finding {
    let faults = plan.faults.iter().zip(&record.faults);
    let begun = faults.filter(|(_, came)| came.began.is_some_and(|began| began <= finding.at));
    let mut begun: Vec<_> = begun.map(|(fault, _)| fault.to_string()).collect();
    if begun.len() > MAX_NAMED {
        let more = begun.split_off(MAX_NAMED).len();
        begun.push(format!("and {more} more"));
    }
    let mut parts = vec![finding.story];
    parts.extend((!begun.is_empty()).then(|| format!("Faults: {}", begun.join("; "))));
    let concerned =
        || workers.iter().filter(|it| finding.client.is_none_or(|client| client == it.client));
    // The lock that another client had a moment ago does not explain two holders.
    if !matches!(finding.problem, Problem::Violated | Problem::LateWrite) {
        parts.extend(concerned().find_map(|worker| worker.last_error(finding.at)));
    }
    parts.extend(concerned().find_map(Worker::last_stderr));
    finding.story = parts.join(". ");
    finding
}

fn shape(plan: &Plan, record: &Record, resources: usize) -> Shape {
    let faults = plan
        .faults
        .iter()
        .map(|fault| Fault::new(fault.target, fault.kind, plan.shape.clients, plan.shape.nodes));
    Shape {
        nodes: record.nodes,
        clients: record.clients,
        resources,
        majority: record.majority(),
        guarded: record.can(Ability::Guard),
        faults: faults.collect(),
    }
}

/// The events up to a moment: what happens long after a violation explains nothing.
fn history(mut events: Vec<Event>, until: Option<Duration>) -> History {
    let until = until.map_or(u64::MAX, nanos);
    events.sort_by_key(|event| event.time);
    let mut history = History::recording();
    for event in events.iter().take_while(|event| event.time <= until) {
        history.note(event.time, event.process, event.what);
    }
    history
}

/// Returns the last message of a client that was not granted a lock.
fn last_words(record: &Record, workers: &[Worker]) -> Option<String> {
    let broken = workers.iter().find_map(|worker| worker.broken.clone());
    broken.or_else(|| {
        record.acquires.iter().rev().find_map(|acquire| match &acquire.end {
            End::Rejected { text, .. } => Some(text.clone()),
            End::Granted(_) | End::Hung(_) | End::Killed(_) => None,
        })
    })
}

/// Why the run proves little, if it does: a fault that did not strike, or a client that broke.
fn unknown(
    plan: &Plan,
    record: &Record,
    judgement: &Judgement,
    workers: &[Worker],
    missed: u64,
) -> Option<String> {
    for (fault, came) in plan.faults.iter().zip(&record.faults) {
        if let Some(trouble) = &came.trouble {
            return Some(format!("{fault}: {trouble}"));
        }
        // A client that uses one node only is not affected by faults of the others.
        let is_link = |client| (0..record.nodes).any(|node| fault.target.is_link(client, node));
        let is_used =
            (0..record.clients).any(|client| fault.target.is_client(client) || is_link(client));
        if came.evidence.is_none() && is_used {
            return Some(format!("the fault did not happen in time ({fault})"));
        }
    }
    let is_hung = judgement.findings.iter().any(|finding| finding.problem == Problem::Hung);
    for worker in workers {
        let hung = |acquire: &Acquire| match &acquire.end {
            End::Hung(_) => true,
            End::Granted(hold) => hold.hung.is_some(),
            End::Rejected { .. } | End::Killed(_) => false,
        };
        if let Some(words) = worker.broken.as_ref().filter(|_| !worker.acquires.iter().any(hung)) {
            return Some(format!("c{} failed: {words}", worker.client));
        }
    }
    if missed > 0 {
        return Some("the log was too small for this run".to_owned());
    }
    let grants = judgement.counts.grants;
    (grants < MIN_GRANTS && !is_hung)
        .then(|| format!("only {grants} locks were granted in {}", plan.scenario))
}
