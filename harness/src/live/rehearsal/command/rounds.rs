//! Injects faults repeatedly while `redlatch-harness rehearse` runs a user's program.
//!
//! A *round* injects all faults of the plan once. The harness does not control when the program
//! takes its locks, so a fixed schedule could miss them all. Instead, the first round waits for the
//! program's first Redis command, and faults that have to hit a holder wait until a lock is held.
//! Between the rounds, the program gets time to recover.
//!
//! A *link* is the proxy in front of one node, and a *rule* makes it hold back or drop commands.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::{is_harmless, program};
use crate::live::count;
use crate::live::inject::{self, FaultContext};
use crate::live::node::Node;
use crate::live::observe::Sighting;
use crate::live::plan::{Cue, Fault, Plan};
use crate::live::proxy::{self, Match, Rule, Then};
use crate::live::record::Recorder;
use crate::live::rehearsal::locks::{self, HeldLock, Key, Traffic};
use crate::live::rehearsal::{CLIENTS, ONLY_CLIENT, Rehearsal, destroys_locks_at_once};
use crate::live::run::RunError;
use crate::live::scenario::Scenario;
use crate::plan::FaultKind;

/// How long the first command is held back, so that the faults affect even a program that takes a
/// single lock. It is far below the timeouts of clients.
const HEAD_START: Duration = Duration::from_millis(10);
/// The minimum pause between two rounds of faults.
const MIN_PAUSE: Duration = Duration::from_millis(500);
/// How many times longer a pause is than the round and the pause before it.
const PAUSE_FACTOR: u32 = 2;
/// How long the observer of keys needs for a new one: a poll to learn of it, and one to read it.
const OBSERVER_DELAY: Duration = program::POLL_INTERVAL.saturating_mul(2);
/// The pause between two searches for a held lock.
const SEARCH_INTERVAL: Duration = Duration::from_millis(1);
/// How far a clock jumps beyond the whole seconds that a lock has left.
const JUMP_MARGIN_SECS: i64 = 2;
const MICROS_PER_SEC: i64 = 1_000_000;

/// The Redis command of the program that starts the first round.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Trigger {
    /// The first command of any kind, which is usually part of the handshake.
    AnyCommand,
    /// The first command that uses a lock.
    LockCommand,
}

/// Injects the faults of a plan in repeated rounds.
pub(super) struct Rounds<'a> {
    cluster: &'a Rehearsal,
    /// The nodes, followed by the replica if the plan has a failover.
    servers: &'a [Arc<dyn Node>],
    recorder: &'a Arc<Recorder>,
    traffic: watch::Sender<Traffic>,
    pub(super) faults: Vec<Fault>,
    /// The nodes from which a held lock is deleted first, to leave its holder a bare majority.
    spare_nodes: Vec<usize>,
    /// The rules that hold back the first command on each link.
    holding_rules: Vec<Rule>,
    /// The rules that drop lock commands on the links that the first round refuses.
    dropping_rules: Vec<Rule>,
    trigger: Trigger,
    /// Whether a correct application makes progress during the faults.
    is_harmless: bool,
    /// When each round began and ended.
    pub(super) spans: Vec<Range<Duration>>,
    /// How many rounds have taken effect.
    pub(super) fired: usize,
    /// The keys of the locks that faults have hit.
    pub(super) hit_keys: Vec<String>,
    /// When the first fault that can destroy a lock began. `None` until then.
    pub(super) destructive_since: Option<Duration>,
    /// When the replica replaced the first node. `None` until then.
    failover_at: Option<Duration>,
}

impl<'a> Rounds<'a> {
    pub(super) fn new(
        cluster: &'a Rehearsal,
        servers: &'a [Arc<dyn Node>],
        plan: &Plan,
        recorder: &'a Arc<Recorder>,
        traffic: watch::Sender<Traffic>,
        trigger: Trigger,
    ) -> Self {
        // `OccupyKey` denies a holder the vote of a node by setting the key first. The program's
        // keys are not known in advance, so the vote is deleted afterwards instead.
        let (occupied, faults): (Vec<Fault>, _) =
            plan.faults.iter().partition(|fault| fault.kind == FaultKind::OccupyKey);
        let is_spare = |node: &usize| occupied.iter().any(|fault| fault.target.is_node(*node));
        let spare_nodes = (0..cluster.nodes.len()).filter(is_spare).collect();

        Self {
            cluster,
            servers,
            recorder,
            traffic,
            faults,
            spare_nodes,
            holding_rules: Vec::new(),
            dropping_rules: Vec::new(),
            trigger,
            is_harmless: Scenario::named(&plan.scenario)
                .is_some_and(|scenario| is_harmless(scenario, plan)),
            spans: Vec::new(),
            fired: 0,
            hit_keys: Vec::new(),
            destructive_since: None,
            failover_at: None,
        }
    }

    /// Intercepts the commands that trigger the faults, so that they cannot outrun the faults.
    pub(super) fn intercept_first_commands(&mut self) {
        if self.faults.is_empty() || self.needs_holder() {
            return;
        }

        for (node, link) in self.cluster.network.links().enumerate() {
            let traffic = self.traffic.borrow().clone();
            let commands = match self.trigger {
                Trigger::AnyCommand => Match::any(),
                Trigger::LockCommand => {
                    Match::any().when(move |command| traffic.roles().is_lock_command(command))
                }
            };

            if self.trigger == Trigger::LockCommand && self.refuses_connections_to(node) {
                // A held acquire would still arrive, and its key would outlast the outage.
                let drop_and_reset = proxy::Fault::DropRequest(Then::Reset);
                self.dropping_rules.push(link.inject(commands, drop_and_reset));
            } else {
                self.holding_rules.push(link.inject(commands.nth(1), proxy::Fault::HoldRequest));
            }
        }
    }

    fn refuses_connections_to(&self, node: usize) -> bool {
        let mut refusals = self.faults.iter().filter(|fault| fault.kind == FaultKind::Refuse);
        refusals.any(|fault| fault.target.is_link(ONLY_CLIENT, node))
    }

    /// Whether the faults only matter while the program holds a lock.
    fn needs_holder(&self) -> bool {
        self.faults
            .iter()
            .any(|fault| fault.when == Cue::Granted || fault.kind == FaultKind::Failover)
    }

    /// Attributes the observations of the replica to node 0, which it has replaced. Drops those
    /// from before the failover, when the program could not reach the replica.
    pub(super) fn merge_replica_sightings(&self, sightings: &mut Vec<Sighting>) {
        sightings.retain_mut(|sighting| {
            if sighting.node < self.cluster.nodes.len() {
                return true;
            }
            sighting.node = 0;
            self.failover_at.is_some_and(|at| sighting.until >= at)
        });
    }

    /// Injects rounds of faults until the program exits or a failover has happened.
    pub(super) async fn repeat(
        &mut self,
        mut has_exited: watch::Receiver<bool>,
    ) -> Result<(), RunError> {
        let mut pause = Duration::ZERO;
        while !self.faults.is_empty() && self.failover_at.is_none() {
            let key = tokio::select! {
                biased;
                _ = has_exited.wait_for(|has_exited| *has_exited) => break,
                key = self.wait_for_next_round(pause) => key,
            };

            let began = self.recorder.now();
            self.inject_round(key).await?;
            let span = began..self.recorder.now();

            pause = self.next_pause(span.end - span.start, pause);
            self.spans.push(span);
        }
        Ok(())
    }

    fn next_pause(&self, round_length: Duration, previous_pause: Duration) -> Duration {
        if self.is_harmless {
            return MIN_PAUSE;
        }

        // The application may need any time to recover: a key that a fault has left blocks it for
        // its whole ttl, and a job that has lost its lock starts again. So the pauses grow.
        MIN_PAUSE.max(PAUSE_FACTOR * round_length.max(previous_pause))
    }

    /// Returns a sentence about the faults up to the time `end`.
    pub(super) fn describe(&self, end: Duration) -> String {
        let (Some(last), Some(fault)) = (self.spans.last(), self.faults.first()) else {
            return "The servers were healthy all the time".to_owned();
        };

        let lengths = self.spans.iter().map(|span| span.end.min(end).saturating_sub(span.start));
        let total = lengths.sum::<Duration>().as_secs_f64();
        let at_the_end = match end.checked_sub(last.end) {
            Some(healthy) => {
                format!("the servers had been healthy for {:.1} s", healthy.as_secs_f64())
            }
            None => "it was still going on".to_owned(),
        };
        format!(
            "The fault ({fault}) came {} and lasted {total:.1} s in all. At the end, {at_the_end}",
            count(self.spans.len(), "time")
        )
    }

    /// Waits until the next round is due. Returns the key of a held lock, if the faults need one.
    async fn wait_for_next_round(&mut self, pause: Duration) -> Option<Key> {
        sleep(pause).await;
        let is_triggered = match self.trigger {
            Trigger::AnyCommand => Traffic::has_any_command,
            Trigger::LockCommand => Traffic::has_lock_command,
        };
        drop(self.traffic.subscribe().wait_for(is_triggered).await);

        if !self.needs_holder() {
            return None;
        }
        let lock = self.wait_for_observed_lock().await;
        self.lengthen_clock_jumps(lock.ttl.unwrap_or_default());
        Some(lock.key)
    }

    /// Waits for a held lock that the observer of keys has had time to see. Otherwise the report's
    /// timeline would lack the very lock that the fault destroys.
    async fn wait_for_observed_lock(&self) -> HeldLock {
        let mut has_observer_started = !self.hit_keys.is_empty();
        loop {
            let Some(lock) = self.find_held_lock().await else {
                sleep(SEARCH_INTERVAL).await;
                continue;
            };

            let is_new_key =
                self.traffic.send_if_modified(|traffic| traffic.add_to_timeline(&lock.key));
            if has_observer_started && !is_new_key {
                return lock;
            }

            // The lock may be released meanwhile, so search again afterwards.
            has_observer_started = true;
            sleep(OBSERVER_DELAY).await;
        }
    }

    async fn find_held_lock(&self) -> Option<HeldLock> {
        let traffic = self.traffic.borrow().clone();
        let nodes = self.cluster.nodes.clone();
        let spare_nodes = self.spare_nodes.clone();
        // A clock jump does nothing to a key that never expires.
        let needs_ttl =
            self.faults.iter().any(|fault| matches!(fault.kind, FaultKind::Jump { .. }));

        let find = move || locks::find_held_lock(&nodes, &traffic, &spare_nodes, needs_ttl);
        spawn_blocking(find).await.ok().flatten()
    }

    /// Makes clocks jump by more than a lock has `left`. The plan does not know the program's ttl.
    fn lengthen_clock_jumps(&mut self, left: Duration) {
        for fault in &mut self.faults {
            if let FaultKind::Jump { by_us } = &mut fault.kind {
                let min_us = (left.as_secs() as i64 + JUMP_MARGIN_SECS) * MICROS_PER_SEC;
                *by_us = min_us.max(*by_us);
            }
        }
    }

    /// Injects all faults once, and waits until they have ended. `key` is the lock to hit, if any.
    async fn inject_round(&mut self, key: Option<Key>) -> Result<(), RunError> {
        if self.faults.iter().any(can_destroy_locks) {
            self.destructive_since.get_or_insert(self.recorder.now());
        }

        if let Some(replica) = self.servers.get(self.cluster.nodes.len())
            && let Some(key) = &key
        {
            // Imitate a replica that lags: it takes over with everything but the lock.
            self.failover_at = Some(self.recorder.now());
            replica.command(&["REPLICAOF", "NO", "ONE"])?;
            replica.query_in::<()>(key.database, &["DEL", &key.name])?;
        }

        let injection = Arc::new(self.prepare_injection(key.as_ref()));
        let release_first_commands = async {
            sleep(HEAD_START).await;
            self.holding_rules.drain(..).for_each(|rule| rule.release());
        };
        let (records, ()) = tokio::join!(inject::inject_all(&injection), release_first_commands);
        self.dropping_rules.drain(..).for_each(|rule| rule.release());

        if let Some(problem) = records.iter().find_map(|record| record.trouble.clone()) {
            return Err(RunError::Plan(problem));
        }

        if inject::has_fired(&self.faults, &records) {
            self.fired += 1;
            self.hit_keys.extend(key.map(|key| key.name));
        }
        Ok(())
    }

    /// Aims the faults at the commands of locks, and at `key` if there is one.
    fn prepare_injection(&self, key: Option<&Key>) -> FaultContext {
        let Rehearsal { nodes, network, .. } = self.cluster;
        let keys: Vec<_> = key.iter().map(|key| key.name.clone()).collect();
        let traffic = self.traffic.borrow().clone();
        FaultContext {
            filter: Some(Arc::new(move |command| traffic.roles().is_lock_command(command))),
            nodes: self.servers.to_vec(),
            database: key.map_or(0, |key| key.database),
            recorder: Arc::clone(self.recorder),
            ..FaultContext::without_clients(self.faults.clone(), nodes, network, &keys, CLIENTS)
        }
    }
}

/// Whether this fault can remove a lock before its holder expects it to expire.
const fn can_destroy_locks(fault: &Fault) -> bool {
    destroys_locks_at_once(fault)
        || matches!(fault.kind, FaultKind::Failover | FaultKind::Rate { .. })
}
