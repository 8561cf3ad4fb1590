//! Injects faults repeatedly while `redlatch-harness rehearse` runs a user's program.
//!
//! A *round* injects all faults of the plan once. The harness does not control when the program
//! takes its locks, so a fixed schedule could miss them all. Instead, the first round waits for the
//! program's first Redis command, and faults that have to hit a holder wait until a lock is held.
//! Between the rounds, the program gets time to recover.
//!
//! The held lock that a round aims at is its *victim*. Meanwhile, an *observer* polls the keys of
//! the *timeline*, the report's picture of who held which lock.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::round_log::RoundLog;
use super::trigger::{Interception, Trigger};
use super::victim::{Victim, VictimSearch};
use super::{plans, program};
use crate::live::inject::{self, FaultContext};
use crate::live::node::Node;
use crate::live::plan::{Cue, Fault, Plan};
use crate::live::record::Recorder;
use crate::live::rehearsal::activity::{Activity, Key};
use crate::live::rehearsal::{CLIENTS, Rehearsal, destroys_locks_at_once};
use crate::live::run::RunError;
use crate::live::scenario::Scenario;
use crate::plan::FaultKind;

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

/// Injects the faults of a plan in repeated rounds.
pub(super) struct Rounds<'a> {
    cluster: &'a Rehearsal,
    /// The nodes, followed by the replica if the plan has a failover.
    servers: &'a [Arc<dyn Node>],
    /// The clock of the run, and the events of its faults.
    recorder: &'a Arc<Recorder>,
    /// The summary of the program's commands, which the proxies keep up to date.
    activity: watch::Sender<Activity>,
    pub(super) faults: Vec<Fault>,
    victim_search: VictimSearch,
    /// Keeps the trigger from the nodes until the first round. It does nothing in later rounds.
    interception: Interception,
    /// The kind of command for which the first round waits.
    trigger: Trigger,
    /// Whether a correct application makes progress during the faults.
    allows_progress: bool,
    pub(super) log: RoundLog,
}

impl<'a> Rounds<'a> {
    pub(super) fn new(
        cluster: &'a Rehearsal,
        servers: &'a [Arc<dyn Node>],
        plan: &Plan,
        recorder: &'a Arc<Recorder>,
        activity: watch::Sender<Activity>,
        trigger: Trigger,
    ) -> Self {
        // `OccupyKey` denies a holder the vote of a node by setting its key first, but the keys are
        // not known yet. `VictimSearch` deletes the holder's key from that node instead.
        let mut faults = plan.faults.clone();
        faults.retain(|fault| fault.kind != FaultKind::OccupyKey);

        let scenario = Scenario::named(&plan.scenario);
        let allows_progress = scenario.is_some_and(|scenario| plans::is_harmless(scenario, plan));

        Self {
            cluster,
            servers,
            recorder,
            activity,
            faults,
            victim_search: VictimSearch::new(&cluster.nodes, plan),
            interception: Interception::default(),
            trigger,
            allows_progress,
            log: RoundLog::default(),
        }
    }

    /// Intercepts the commands that trigger the faults, so that they cannot outrun the faults.
    pub(super) fn intercept_first_commands(&mut self) {
        // Faults that wait for a victim need the commands to pass, or no lock would be granted.
        if self.faults.is_empty() || self.needs_victim() {
            return;
        }

        self.interception =
            Interception::start(self.cluster, &self.activity, self.trigger, &self.faults);
    }

    /// Whether the faults only matter while the program holds a lock.
    fn needs_victim(&self) -> bool {
        self.faults
            .iter()
            .any(|fault| fault.when == Cue::Granted || fault.kind == FaultKind::Failover)
    }

    /// Injects rounds of faults until the program exits or a failover has happened.
    pub(super) async fn repeat(
        &mut self,
        mut has_exited: watch::Receiver<bool>,
    ) -> Result<(), RunError> {
        if self.faults.is_empty() {
            return Ok(());
        }

        let mut pause = Duration::ZERO;
        // A failover cannot be repeated, because there is only one replica.
        while self.log.failover_at.is_none() {
            let victim = tokio::select! {
                biased;
                _ = has_exited.wait_for(|has_exited| *has_exited) => break,
                victim = self.wait_for_next_round(pause) => victim,
            };

            let began = self.recorder.now();
            self.inject_round(victim).await?;
            let span = began..self.recorder.now();

            pause = self.next_pause(span.end - span.start, pause);
            self.log.spans.push(span);
        }
        Ok(())
    }

    /// Returns how long the program may recover after a round.
    fn next_pause(&self, round_length: Duration, previous_pause: Duration) -> Duration {
        if self.allows_progress {
            return MIN_PAUSE;
        }

        // The application may need any time to recover: a key that a fault has left blocks it for
        // its whole ttl, and a job that has lost its lock starts again. So the pauses grow.
        MIN_PAUSE.max(PAUSE_FACTOR * round_length.max(previous_pause))
    }

    /// Waits until the next round is due. Returns the key of its victim, if the faults need one.
    async fn wait_for_next_round(&mut self, pause: Duration) -> Option<Key> {
        sleep(pause).await;
        self.trigger.wait(&self.activity).await;

        if !self.needs_victim() {
            return None;
        }
        let victim = self.wait_for_observed_victim().await;
        self.lengthen_clock_jumps(victim.ttl.unwrap_or_default());
        Some(victim.key)
    }

    /// Waits for a victim that the observer has had time to see. Otherwise the report's timeline
    /// would lack the very lock that the fault destroys.
    async fn wait_for_observed_victim(&self) -> Victim {
        // Before the first hit, even a key that is in the timeline may not have been polled yet.
        if self.log.hit_keys.is_empty() {
            let victim = self.wait_for_victim().await;
            self.add_to_timeline(&victim.key);
            sleep(OBSERVER_DELAY).await;
        }

        // A lock may be released while the observer catches up, so each delay needs a new search.
        loop {
            let victim = self.wait_for_victim().await;
            let is_new_to_observer = self.add_to_timeline(&victim.key);
            if !is_new_to_observer {
                return victim;
            }
            sleep(OBSERVER_DELAY).await;
        }
    }

    /// Makes the observer poll a key. Returns `false` if it is listed already, or there is no room.
    fn add_to_timeline(&self, key: &Key) -> bool {
        self.activity.send_if_modified(|activity| activity.add_to_timeline(key))
    }

    async fn wait_for_victim(&self) -> Victim {
        loop {
            if let Some(victim) = self.find_victim().await {
                return victim;
            }
            sleep(SEARCH_INTERVAL).await;
        }
    }

    /// Looks once for a held lock, and reduces it to a bare majority if the plan asks for that.
    async fn find_victim(&self) -> Option<Victim> {
        let activity = self.activity.borrow().clone();
        let search = self.victim_search.clone();
        spawn_blocking(move || search.find_and_weaken(&activity)).await.ok().flatten()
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

    /// Injects all faults once, and waits until they have ended.
    async fn inject_round(&mut self, victim: Option<Key>) -> Result<(), RunError> {
        if self.faults.iter().any(can_destroy_locks) {
            self.log.destructive_since.get_or_insert(self.recorder.now());
        }

        if let Some(replica) = self.failover_replica()
            && let Some(key) = &victim
        {
            self.promote_without_lock(replica, key)?;
        }

        let injection = Arc::new(self.prepare_injection(victim.as_ref()));
        let (records, ()) = tokio::join!(
            inject::inject_all(&injection),
            self.interception.release_after_head_start()
        );
        self.interception.stop_dropping();

        if let Some(error) = records.iter().find_map(|record| record.trouble.clone()) {
            return Err(RunError::Plan(error));
        }

        if inject::has_fired(&self.faults, &records) {
            self.log.effective_rounds += 1;
            self.log.hit_keys.extend(victim.map(|key| key.name));
        }
        Ok(())
    }

    /// Returns the replica of the first node. Only a plan with a failover has one.
    fn failover_replica(&self) -> Option<&'a Arc<dyn Node>> {
        self.servers.get(self.cluster.nodes.len())
    }

    /// Imitates the failover to a replica that lags: it takes over with everything but the lock.
    ///
    /// The fault `Failover` does the rest: it kills the primary and redirects the proxy.
    fn promote_without_lock(&mut self, replica: &Arc<dyn Node>, key: &Key) -> Result<(), RunError> {
        self.log.failover_at = Some(self.recorder.now());
        replica.command(&["REPLICAOF", "NO", "ONE"])?;
        replica.query_in::<()>(key.database, &["DEL", &key.name])?;
        Ok(())
    }

    /// Aims the faults at the commands of locks, and at the victim if there is one.
    fn prepare_injection(&self, victim: Option<&Key>) -> FaultContext {
        let Rehearsal { nodes, network, .. } = self.cluster;
        let keys: Vec<_> = victim.iter().map(|key| key.name.clone()).collect();
        let activity = self.activity.borrow().clone();
        FaultContext {
            filter: Some(Arc::new(move |command| activity.roles().is_lock_command(command))),
            // The program uses only `nodes`, but a failover also acts on the replica.
            nodes: self.servers.to_vec(),
            database: victim.map_or(0, |key| key.database),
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
