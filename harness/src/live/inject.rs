//! Injects the faults of a plan, and records the evidence that they took effect.
//!
//! `inject_all` starts one task for each fault. The task waits for the fault's cue, and then for
//! the planned delay. The submodule `injection` causes the fault itself.
//!
//! *Evidence* is a phrase for the report, such as "n1 lost its keys". A run whose faults had no
//! effect proves nothing about the client.
//!
//! In a scenario, the harness drives the clients and knows their keys. The stress test and
//! rehearsals of a user's application inject the same faults, but do not drive the clients.

mod injection;

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::mpsc;
use tokio::time::sleep;

use self::injection::Injection;
use super::cues::Cues;
use super::network::Network;
use super::node::Node;
use super::plan::{Cue, Fault};
use super::proxy::Command;
use super::record::{FaultRecord, Recorder, client_of};
use super::workload::Order;
use crate::history::{Event, Process, What};
use crate::plan::{FaultKind, Target};

/// The value that `OccupyKey` writes into a lock's key, to imitate another program.
pub(super) const FOREIGN_VALUE: &str = "the-key-of-another-program";

/// The commands that are assumed to write a lock's key if the harness does not know the keys.
const LOCK_COMMANDS: [&str; 3] = ["SET", "EVAL", "EVALSHA"];
/// Commands that only read a key. Some clients send one before they lock the key. A fault that hits
/// only one command has to skip these reads, so that it hits the write that follows.
const READ_COMMANDS: [&str; 7] = ["GET", "EXISTS", "TTL", "PTTL", "WATCH", "HGET", "HEXISTS"];

const MILLION: i128 = 1_000_000;
const NANOS_PER_MICRO: i128 = 1_000;

/// A predicate that selects commands.
pub(super) type Filter = Arc<dyn Fn(&Command) -> bool + Send + Sync>;

/// The faults of a run, and everything that they act on.
pub(super) struct FaultContext {
    pub(super) faults: Vec<Fault>,
    /// The nodes, followed by the replica if the plan has a failover.
    pub(super) nodes: Vec<Arc<dyn Node>>,
    /// How many nodes the clients use.
    pub(super) nodes_in_use: usize,
    pub(super) network: Arc<Network>,
    /// The key of each resource. Empty if the keys are unknown.
    pub(super) keys: Vec<String>,
    /// A predicate that recognizes lock commands, for runs whose keys are not known in advance. If
    /// it is `None`, lock commands are recognized by `keys`.
    pub(super) filter: Option<Filter>,
    /// The database of the keys.
    pub(super) database: u32,
    /// The signals by which the faults and client 0 wait for each other.
    pub(super) cues: Arc<Cues>,
    /// The number of clients in the network, each with one link to every node.
    pub(super) clients: usize,
    /// A channel to pause or kill each client. Empty if faults cannot control the clients.
    pub(super) orders: Vec<mpsc::Sender<Order>>,
    /// The run's history, which gets the start and the end of each fault.
    pub(super) recorder: Arc<Recorder>,
    /// Lets a rehearsal wait until its initial faults are in effect. Each fault sends its index
    /// here when it takes effect, and again when it ends. `None` in other runs.
    pub(super) effect_sender: Option<std::sync::mpsc::Sender<u16>>,
}

impl FaultContext {
    /// Prepares faults that never wait for a client, pause it or kill it.
    ///
    /// `clients` is the number of clients for which `network` has links.
    pub(super) fn without_clients(
        faults: Vec<Fault>,
        nodes: &[Arc<dyn Node>],
        network: &Arc<Network>,
        keys: &[String],
        clients: usize,
    ) -> Self {
        Self {
            faults,
            nodes: nodes.to_vec(),
            nodes_in_use: nodes.len(),
            network: Arc::clone(network),
            keys: keys.to_vec(),
            filter: None,
            database: 0,
            cues: Arc::new(Cues::already_signalled()),
            clients,
            orders: Vec::new(),
            recorder: Arc::new(Recorder::new(Instant::now())),
            effect_sender: None,
        }
    }

    /// Returns `true` if the harness drives the clients' processes, so that faults can pause and
    /// kill them.
    fn controls_clients(&self) -> bool {
        !self.orders.is_empty()
    }

    /// Returns a predicate that matches *lock commands*: commands that may write a lock's key.
    fn lock_command_predicate(&self) -> impl Fn(&Command) -> bool + Send + use<> {
        let keys: Vec<Vec<u8>> = self.keys.iter().map(|key| key.as_bytes().to_vec()).collect();
        let filter = self.filter.clone();
        move |command| match &filter {
            Some(filter) => filter(command),
            None => may_write_lock_key(command, &keys),
        }
    }

    /// Returns the first resource's key, or an empty string if the keys are unknown.
    fn first_key(&self) -> String {
        self.keys.first().cloned().unwrap_or_default()
    }
}

/// Returns `true` if `command` may write one of `keys`. If `keys` is empty, only the command's name
/// is checked, against `LOCK_COMMANDS`.
fn may_write_lock_key(command: &Command, keys: &[Vec<u8>]) -> bool {
    if keys.is_empty() {
        return LOCK_COMMANDS.iter().any(|name| command.is(name));
    }

    let names_key = command.args().iter().skip(1).any(|argument| keys.contains(argument));
    names_key && !is_reading(command)
}

/// Returns `true` if `command` is one of `READ_COMMANDS`, which only read a key.
pub(super) fn is_reading(command: &Command) -> bool {
    READ_COMMANDS.iter().any(|name| command.is(name))
}

/// Returns `true` if any of these faults may have taken effect.
///
/// A pause, a cut or a delay yields `true` even without evidence. Such a fault only delays
/// commands, and that effect is visible only in the command log. So the caller must check that the
/// clients have sent commands to the fault's target.
pub(super) fn has_fired(faults: &[Fault], records: &[FaultRecord]) -> bool {
    let has_evidence = records.iter().any(|record| record.evidence.is_some());
    has_evidence || faults.iter().any(shows_only_in_command_log)
}

/// Yields one value for each clock jump in `events`: `true` if the jump really moved a clock, and
/// `false` if it only shifted the expiry of keys.
pub(super) fn jumps(faults: &[Fault], events: &[Event]) -> impl Iterator<Item = bool> {
    let ends = events.iter().filter(|event| {
        let What::FaultEnded { fault } = event.what else { return false };
        matches!(faults.get(usize::from(fault)), Some(Fault { kind: FaultKind::Jump { .. }, .. }))
    });

    ends.map(|end| {
        let mut changes = events.iter().filter(|event| matches!(event.what, What::Clock { .. }));
        changes.any(|change| change.time == end.time && change.process == end.process)
    })
}

/// Returns `true` if only the command log shows the effect of this fault.
fn shows_only_in_command_log(fault: &Fault) -> bool {
    matches!(fault.kind, FaultKind::Pause | FaultKind::Cut { .. } | FaultKind::Slow { .. })
}

/// Injects each fault when it is due, and waits for all to end. Returns the records in plan order.
pub(super) async fn inject_all(context: &Arc<FaultContext>) -> Vec<FaultRecord> {
    let mut tasks = Vec::new();
    for (index, fault) in (0..).zip(&context.faults) {
        tasks.push(tokio::spawn(inject_when_due(Arc::clone(context), index, *fault)));
    }

    let mut records = Vec::new();
    for task in tasks {
        records.push(task.await.unwrap_or_else(|panic| FaultRecord {
            error: Some(panic.to_string()),
            ..FaultRecord::default()
        }));
    }
    records
}

/// Runs one fault from its cue to its end. Returns an empty record if the cue never comes.
async fn inject_when_due(context: Arc<FaultContext>, index: u16, fault: Fault) -> FaultRecord {
    let is_cued = match fault.when {
        Cue::Start => true,
        Cue::Asking => context.cues.wait_for_acquire().await,
        Cue::Granted => context.cues.wait_for_grant().await,
    };
    if !is_cued {
        return FaultRecord::default();
    }
    sleep(Duration::from_millis(fault.at_ms.into())).await;

    // Record a `WallSkew` fault as beginning at time zero, because a client's wall clock is faked
    // from the moment that the client starts.
    let is_skew = matches!(fault.kind, FaultKind::WallSkew { .. });
    let began = if is_skew { Duration::ZERO } else { context.recorder.now() };
    let injection = Injection::new(&context, index, fault);
    let result = injection.run().await;
    // Tell a waiting rehearsal that it can go on, in case the fault was instantaneous or has
    // failed. A fault with a duration already notified the rehearsal when it took effect.
    injection.announce_in_effect();
    let ended = context.recorder.now();
    let has_moved_clocks = injection.has_moved_clocks.into_inner();
    record_events(&context.recorder, index, &fault, began, ended, has_moved_clocks);

    let mut record =
        FaultRecord { began: Some(began), ended: Some(ended), ..FaultRecord::default() };
    match result {
        // The fault was injected, but had no visible effect.
        Ok(evidence) if evidence.is_empty() => {}
        Ok(evidence) => record.evidence = Some(evidence.join(", ")),
        Err(error) => record.error = Some(error.to_string()),
    }
    record
}

/// Adds a fault to the history, along with the restart or the change of a clock that it caused.
fn record_events(
    recorder: &Recorder,
    index: u16,
    fault: &Fault,
    began: Duration,
    ended: Duration,
    has_moved_clocks: bool,
) {
    let process = match fault.target {
        Target::Node(node) => Process::Node(node),
        // The history has no process for a link, so the fault is listed under its client.
        Target::Client(client) | Target::Link(client, _) => client_of(client.into()),
        Target::All => Process::Harness,
    };
    recorder.note(began, process, What::FaultBegan { fault: index });
    recorder.note(ended, process, What::FaultEnded { fault: index });

    // Record a crash here only for a node. The crash of a client is recorded by the worker that
    // kills it.
    if let (FaultKind::Crash { .. }, Target::Node(_)) = (fault.kind, fault.target) {
        recorder.note(began, process, What::Crashed);
        recorder.note(ended, process, What::Restarted);
    }

    // Record a clock fault as two `Clock` events, at its start and at its end. Each gives the
    // clock's offset (`ahead`) and its drift rate from then on. The offset leaves out the effect of
    // other faults, so it starts at 0.
    if let FaultKind::Rate { ppm } = fault.kind {
        let gained_nanos = (ended - began).as_nanos() as i128 * i128::from(ppm) / MILLION;
        let ahead_nanos = i64::try_from(gained_nanos).unwrap_or(0);
        recorder.note(began, process, What::Clock { ahead: 0, ppm });
        recorder.note(ended, process, What::Clock { ahead: ahead_nanos, ppm: 0 });
    } else if has_moved_clocks && let FaultKind::Jump { by_us } = fault.kind {
        let ahead_nanos = i64::try_from(i128::from(by_us) * NANOS_PER_MICRO).unwrap_or(0);
        recorder.note(began, process, What::Clock { ahead: 0, ppm: 0 });
        recorder.note(ended, process, What::Clock { ahead: ahead_nanos, ppm: 0 });
    }
}
