//! Implements `redlatch-harness rehearse`, which runs a user's program against failing Redis nodes.
//!
//! The program, often a test suite, reaches the nodes through proxies and reports nothing to the
//! harness. So the harness infers the locks and their holders from the program's commands and from
//! the keys on the nodes.
//!
//! A *round* injects the plan's faults once, and rounds repeat until the program exits. A worker
//! here is a part of the program that takes locks, such as a thread.

mod rounds;

use std::fs::File;
use std::io;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::time::sleep;

use self::rounds::{Rounds, Trigger};
use super::activity::Activity;
use super::holders::Holders;
use super::output::Output;
use super::roles::Roles;
use super::timeline::KeyObserver;
use super::{ONLY_CLIENT, Rehearsal, draw_plan};
use crate::live::node::Backend;
use crate::live::plan::{Fault, Plan};
use crate::live::process::{Process, kill_all_with};
use crate::live::proxy::Log;
use crate::live::record::Recorder;
use crate::live::run::{RunError, nodes, outcome};
use crate::live::scenario::{Breaks, Pace, Scenario};
use crate::live::secrets::hide_secrets;
use crate::plan::{FaultKind, Keep, Target};
use crate::report::{Case, Shape};

/// How often to check whether the program has exited or has used a new key.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The program to run, and its settings.
#[derive(Debug)]
pub(crate) struct Task<'a> {
    pub argv: &'a [String],
    /// Patterns for the keys of locks. Without patterns, locks are detected from the commands.
    pub locks: &'a [String],
    pub timeout: Duration,
    /// Whether an outage begins with the program's first lock command. If `false`, it begins with
    /// the handshake, and may be over before the program tries to lock.
    pub outage_waits_for_lock: bool,
    /// A flag that stops the program when it is set.
    pub is_cancelled: &'a AtomicBool,
}

/// The result of running a program under faults.
#[derive(Debug)]
pub(crate) struct Rehearsed {
    /// The exit status, or `None` if the program was stopped at its timeout.
    pub status: Option<ExitStatus>,
    /// Whether the program has sent anything to a node.
    pub has_used_nodes: bool,
    /// How many rounds of faults took effect.
    pub rounds: usize,
    /// A sentence that says how often and for how long the faults were injected, and whether they
    /// were over when the program ended.
    pub servers: String,
    /// For how long the program ran after the faults had first begun.
    pub time_since_first_fault: Duration,
    /// The keys of the locks that the report's timeline shows.
    pub keys: Vec<String>,
    /// All keys that the harness classified as locks.
    pub locks: Vec<String>,
    /// Whether the faults probably missed the real locks: some other key looked more like a lock
    /// than any key that the faults hit.
    pub has_missed_likeliest_locks: bool,
    /// A sentence about the first held lock that a fault hit.
    pub first_hit: Option<String>,
    /// A sentence about the first two workers that held a lock at once.
    pub overlap: Option<String>,
    /// Whether only the lock's own code can have caused the overlap.
    pub is_lock_bug: bool,
    /// Explains why two holders may have gone unnoticed. `None` if the harness knows of no such
    /// reason.
    pub blind_spot: Option<String>,
    /// The end of the program's output, as plain text without secrets.
    pub output: String,
    /// The history of the run, from which the report is drawn.
    pub case: Case,
}

/// How and when the program ended.
struct Exit {
    status: Option<ExitStatus>,
    at: Duration,
}

/// Runs the program until it ends, and injects the faults in rounds. The first round waits until
/// the program uses a node or, for some faults, until it requests or holds a lock.
///
/// # Errors
/// If the nodes or the program do not start, or a fault cannot be injected.
pub(crate) fn rehearse(
    backend: &dyn Backend,
    plan: &Plan,
    task: &Task<'_>,
) -> Result<Rehearsed, RunError> {
    // `servers` begins with the nodes. If the plan has a failover, the replica follows them.
    let servers = nodes::start(backend, plan)?;
    let nodes = servers[..plan.shape.nodes.into()].to_vec();
    let cluster = Rehearsal::with_proxies(nodes, backend.pace())?;
    let recorder = Arc::new(Recorder::new(cluster.origin));
    // A channel in which the proxies keep a summary of the program's commands.
    let activity = Activity::follow(&cluster, task.locks);

    let trigger = if task.outage_waits_for_lock && outage(plan).is_some() {
        Trigger::LockCommand
    } else {
        Trigger::AnyCommand
    };
    let mut rounds = Rounds::new(&cluster, &servers, plan, &recorder, activity.clone(), trigger);
    rounds.intercept_first_commands();

    let mut observer = KeyObserver::new(&servers, cluster.origin, &activity);
    let output = Output::default();
    let has_exited = watch::Sender::new(false);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;

    let run_program = async {
        let status = run_program(&cluster, &plan.scenario, task, &output, &mut observer).await;
        has_exited.send_replace(true);

        // On cancellation, return an error. That ends the `try_join!` below immediately, without
        // waiting for the current round of faults.
        if task.is_cancelled.load(Ordering::Relaxed) {
            return Err(stopped_by_signal());
        }
        Ok(Exit { status: status?, at: recorder.now() })
    };
    let inject_faults = rounds.repeat(has_exited.subscribe());
    let (exit, ()) = runtime.block_on(async {
        tokio::select! {
            both = async { tokio::try_join!(run_program, inject_faults) } => both,
            // Watch for cancellation here too, because the last round of faults continues after the
            // program has ended.
            () = wait_until_set(task.is_cancelled) => Err(stopped_by_signal()),
        }
    })?;

    let final_activity = activity.borrow().clone();
    let run = FinishedRun {
        plan,
        cluster: &cluster,
        recorder: &recorder,
        rounds: &rounds,
        activity: final_activity,
        exit,
    };
    Ok(run.evaluate(observer, output))
}

async fn wait_until_set(flag: &AtomicBool) {
    while !flag.load(Ordering::Relaxed) {
        sleep(POLL_INTERVAL).await;
    }
}

fn stopped_by_signal() -> RunError {
    RunError::Plan("stopped by a signal".to_owned())
}

/// Draws the plan of a scenario.
///
/// # Errors
/// If a rehearsal cannot cause its fault.
pub(crate) fn plan(
    scenario: &Scenario,
    seed: u64,
    nodes: u8,
    pace: Pace,
) -> Result<Plan, RunError> {
    let mut plan = draw_plan(scenario, seed, nodes, pace)?;
    // Drop the faults of the client: the harness cannot change the clock of the user's program.
    plan.faults.retain(|fault| !matches!(fault.target, Target::Client(_)));
    Ok(plan)
}

/// Returns `true` if every correct application keeps getting its locks under this plan.
#[must_use]
pub(crate) fn is_harmless(scenario: &Scenario, plan: &Plan) -> bool {
    let keeps_granting_locks = scenario.adjusted_to(plan).needs_progress;
    keeps_granting_locks && !destroys_locks(scenario, plan)
}

/// Returns `true` if this plan destroys locks, so that a second worker can get one.
#[must_use]
pub(crate) fn destroys_locks(scenario: &Scenario, plan: &Plan) -> bool {
    // `breaks` names the assumption of locks that the faults violate, such as that nodes keep data.
    scenario.adjusted_to(plan).breaks != Breaks::Nothing
}

/// Returns the length of the outage that this plan causes, if it causes one.
#[must_use]
pub(crate) fn outage(plan: &Plan) -> Option<Duration> {
    let blocking: Vec<&Fault> = plan.faults.iter().filter(|fault| blocks_node(fault)).collect();
    let is_blocked = |node| blocking.iter().any(|fault| fault.target.is_link(ONLY_CLIENT, node));

    let nodes = usize::from(plan.shape.nodes);
    let majority = nodes / 2 + 1;
    let usable = (0..nodes).filter(|node| !is_blocked(*node)).count();
    if usable >= majority {
        return None;
    }

    // All faults begin together. The outage counts as over when the first of them ends.
    let shortest_ms = blocking.iter().map(|fault| fault.for_ms).min()?;
    Some(Duration::from_millis(shortest_ms.into()))
}

/// Sets the length of the plan's outage, if it has one, and makes its partitions refuse
/// connections.
pub(crate) fn set_outage(plan: &mut Plan, length: Duration) {
    if outage(plan).is_none() {
        return;
    }

    for fault in &mut plan.faults {
        fault.for_ms = length.as_millis().try_into().unwrap_or(u32::MAX);
        // Refuse connections instead of holding traffic back. A client without a timeout would
        // otherwise wait for the node indefinitely, and see no error.
        if matches!(fault.kind, FaultKind::Cut { .. }) {
            fault.kind = FaultKind::Refuse;
        }
    }
}

/// Returns `true` if this plan also deletes the application's other data, such as keys without a
/// ttl.
#[must_use]
pub(crate) fn wipes_data(plan: &Plan) -> bool {
    plan.has(FaultKind::Flush)
        || plan.has(FaultKind::Crash { keep: Keep::Nothing })
        || plan.has(FaultKind::Crash { keep: Keep::Synced })
}

/// The records of a run whose program and faults have ended.
struct FinishedRun<'a> {
    plan: &'a Plan,
    cluster: &'a Rehearsal,
    recorder: &'a Recorder,
    rounds: &'a Rounds<'a>,
    activity: Activity,
    exit: Exit,
}

impl FinishedRun<'_> {
    /// Determines who held which lock, and what the faults have hit.
    fn evaluate(&self, observer: KeyObserver<'_>, output: Output) -> Rehearsed {
        // `roles` knows which keys are locks. Move it out of its mutex, since the run is over.
        let roles = std::mem::take(&mut *self.activity.roles());
        // A sighting is a poll that found a key changed.
        let (keys, mut sightings) = observer.stop(&roles);
        self.rounds.log.merge_replica_sightings(&mut sightings, self.cluster.nodes.len());

        // Redlatch may send the commands of several locks as one batch. This call splits them up.
        let log = self.cluster.log().without_batches();
        let majority = self.activity.majority();
        let holders =
            Holders::infer(&keys, &sightings, &log.commands, majority, self.recorder.now());
        let overlap = holders.find_overlap(&keys, &log.commands, self.overlaps_excused_since(&log));
        let blind_spot = self.describe_blind_spot(&holders, &keys, &roles, &log);

        let case = self.report_case(holders, keys.len());
        // Hide secrets in key names: the program may build a key from a secret, such as an API key.
        let shown = |keys: &[String]| keys.iter().map(|key| hide_secrets(key)).collect();
        let first_hit = self.rounds.log.hit_keys.first().map(|key| hide_secrets(key));
        Rehearsed {
            status: self.exit.status,
            has_used_nodes: self.activity.has_any_command(),
            rounds: self.effective_rounds(),
            servers: self.rounds.log.describe(&self.rounds.faults, self.exit.at),
            time_since_first_fault: self.time_since_first_round(),
            keys: shown(&keys),
            has_missed_likeliest_locks: self.has_missed_likeliest_locks(&roles),
            locks: shown(&roles.locks()),
            first_hit: first_hit
                .map(|key| format!("The fault first struck while {key:?} was held.")),
            is_lock_bug: overlap.as_ref().is_some_and(|overlap| overlap.is_lock_bug),
            overlap: overlap.map(|overlap| hide_secrets(&overlap.description)),
            blind_spot,
            output: output.finish(),
            case,
        }
    }

    /// Says why the harness may have missed two holders. `keys` are the locks that it has polled.
    fn describe_blind_spot(
        &self,
        holders: &Holders<'_>,
        keys: &[String],
        roles: &Roles,
        log: &Log,
    ) -> Option<String> {
        if log.missed > 0 {
            return Some("The command sent more to the nodes than the harness records.".to_owned());
        }

        let majority = self.activity.majority();
        if let Some((blind_spot, index)) = holders.find_blind_spot(keys, &log.commands, majority) {
            return Some(blind_spot.describe(&hide_secrets(&keys[index])));
        }

        let (polled, all) = (keys.len(), roles.locks().len());
        (polled < all).then(|| {
            format!("It has watched only {polled} of {all} locks. Select fewer with --lock.")
        })
    }

    /// Returns the time from which a lock may have been destroyed, so that two holders no longer
    /// prove a bug. Returns `None` if no fault that can destroy a lock was injected.
    fn overlaps_excused_since(&self, log: &Log) -> Option<Duration> {
        // If the log is incomplete, don't blame the lock for any overlap. The missing commands may
        // have deleted a lock at any time since the start.
        if log.missed > 0 {
            return Some(Duration::ZERO);
        }
        self.rounds.log.destructive_since
    }

    /// Counts the rounds that took effect. Faults on nodes that the program never used have no
    /// effect.
    fn effective_rounds(&self) -> usize {
        let has_used_faulty_node =
            self.rounds.faults.iter().any(|fault| self.activity.has_used(fault.target));
        if has_used_faulty_node { self.rounds.log.effective_rounds } else { 0 }
    }

    fn time_since_first_round(&self) -> Duration {
        match self.rounds.log.spans.first() {
            Some(first_round) => self.exit.at.saturating_sub(first_round.start),
            None => Duration::ZERO,
        }
    }

    /// Returns `true` if some key is more likely to be a lock than all the keys that the faults
    /// have hit.
    fn has_missed_likeliest_locks(&self, roles: &Roles) -> bool {
        let hit_keys = &self.rounds.log.hit_keys;
        // Compare the best evidence among the keys that were hit with the best evidence among all
        // locks. `None` (no confirmed lock) compares as weaker than any evidence.
        let strongest_hit = roles.strongest_evidence(hit_keys);
        let strongest_overall = roles.strongest_evidence(&roles.locks());
        !hit_keys.is_empty() && strongest_hit < strongest_overall
    }

    /// Combines the events of the workers and of the faults for the report.
    fn report_case(&self, holders: Holders<'_>, resources: usize) -> Case {
        let nodes = self.plan.shape.nodes;
        // The whole program is one client to the proxies, however many workers it has.
        let proxy_clients = 1;
        let describe = |fault: &Fault| {
            crate::report::Fault::new(fault.target, fault.kind, proxy_clients, nodes)
        };
        let shape = Shape {
            nodes: nodes.into(),
            clients: holders.worker_count(),
            resources,
            majority: usize::from(nodes) / 2 + 1,
            faults: self.rounds.faults.iter().map(describe).collect(),
            ..Shape::default()
        };
        let events = [holders.events, self.recorder.events()].concat();
        let cut_off_at = None;

        Case {
            tier: "rehearse".to_owned(),
            title: self.plan.scenario.clone(),
            seed: Some(self.plan.seed),
            elapsed: self.cluster.origin.elapsed(),
            shape,
            history: outcome::history(events, cut_off_at),
            ..Case::default()
        }
    }
}

/// Returns `true` if a node cannot grant locks while this fault lasts.
const fn blocks_node(fault: &Fault) -> bool {
    use FaultKind::{Crash, Cut, Pause, ReadOnly, Refuse};
    fault.for_ms > 0 && matches!(fault.kind, Crash { .. } | Cut { .. } | Pause | ReadOnly | Refuse)
}

/// Runs the program, while `observer` polls the keys that the program uses.
///
/// Returns `None` if the program was killed, because it timed out or was cancelled.
///
/// The program finds the URLs of the Redis nodes in the environment variable `REDLATCH_NODES`.
async fn run_program(
    cluster: &Rehearsal,
    scenario: &str,
    task: &Task<'_>,
    output: &Output,
    observer: &mut KeyObserver<'_>,
) -> Result<Option<ExitStatus>, RunError> {
    let [program, args @ ..] = task.argv else {
        return Err(RunError::Plan("name a command after --".to_owned()));
    };

    let mut command = Command::new(program);
    let urls = cluster.urls().join(",");
    command.args(args).env("REDLATCH_NODES", &urls).env("REDLATCH_SCENARIO", scenario);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());

    // On return, kill the program's descendants, which are recognized by this variable. The ports
    // in the URLs are unique to this run, so no unrelated process has this value.
    let _descendants = DescendantsGuard { variable: format!("REDLATCH_NODES={urls}") };
    let mut process = start_program(command)
        .map_err(|error| RunError::Plan(format!("cannot run {program}: {error}")))?;
    output.follow(process.child())?;

    let started = Instant::now();
    while process.is_running() {
        if started.elapsed() >= task.timeout || task.is_cancelled.load(Ordering::Relaxed) {
            break;
        }
        observer.poll_new_keys()?;
        sleep(POLL_INTERVAL).await;
    }

    // The program may have used a new key during the last sleep.
    observer.poll_new_keys()?;
    // If the program is still running, dropping `process` kills it.
    Ok(process.exited())
}

fn start_program(command: Command) -> io::Result<Process> {
    // If there is a terminal, keep the program in our process group. In a separate group, it would
    // be stopped as soon as it uses the terminal.
    let has_terminal = File::open("/dev/tty").is_ok();
    if has_terminal { Process::start_in_our_group(command) } else { Process::start(command) }
}

/// When dropped, kills all processes that have inherited an environment variable.
///
/// Killing the program's process group is not enough: test runners put their workers into other
/// groups.
struct DescendantsGuard {
    /// The variable, as `NAME=VALUE`.
    variable: String,
}

impl Drop for DescendantsGuard {
    fn drop(&mut self) {
        kill_all_with(&self.variable);
    }
}
