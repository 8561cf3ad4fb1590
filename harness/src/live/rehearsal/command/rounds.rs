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
use super::victim::{HeldLock, VictimSearch};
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
        // Faults that wait for a holder need the commands to pass, or no lock would be granted.
        if self.faults.is_empty() || self.needs_holder() {
            return;
        }

        self.interception =
            Interception::start(self.cluster, &self.activity, self.trigger, &self.faults);
    }

    /// Whether the faults only matter while the program holds a lock.
    fn needs_holder(&self) -> bool {
        self.faults
            .iter()
            .any(|fault| fault.when == Cue::Granted || fault.kind == FaultKind::Failover)
    }

    /// Injects rounds of faults until the program exits or a failover has happened.
    pub(super) async fn repeat(
        &mut self,
        mut has_exited: watch::Receiver<bool>,
    ) -> Result<(), RunError> {
        let mut pause = Duration::ZERO;
        // A failover cannot be repeated, because there is only one replica.
        while !self.faults.is_empty() && self.log.failover_at.is_none() {
            let key = tokio::select! {
                biased;
                _ = has_exited.wait_for(|has_exited| *has_exited) => break,
                key = self.wait_for_next_round(pause) => key,
            };

            let began = self.recorder.now();
            self.inject_round(key).await?;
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

    /// Waits until the next round is due. Returns the key of a held lock, if the faults need one.
    async fn wait_for_next_round(&mut self, pause: Duration) -> Option<Key> {
        sleep(pause).await;
        self.trigger.wait(&self.activity).await;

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
        // Before the first hit, even a key that is in the timeline may not have been polled yet.
        // So the first search always waits for the observer once.
        let mut is_observer_ready = !self.log.hit_keys.is_empty();
        loop {
            let Some(lock) = self.find_victim().await else {
                sleep(SEARCH_INTERVAL).await;
                continue;
            };

            // Adding a key to the timeline makes the observer poll it.
            let is_new_key =
                self.activity.send_if_modified(|activity| activity.add_to_timeline(&lock.key));
            if is_observer_ready && !is_new_key {
                return lock;
            }

            // The lock may be released meanwhile, so search again afterwards.
            is_observer_ready = true;
            sleep(OBSERVER_DELAY).await;
        }
    }

    /// Looks once for a held lock, and reduces it to a bare majority if the plan asks for that.
    async fn find_victim(&self) -> Option<HeldLock> {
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

    /// Injects all faults once, and waits until they have ended. `key` is the lock to hit, if any.
    async fn inject_round(&mut self, key: Option<Key>) -> Result<(), RunError> {
        if self.faults.iter().any(can_destroy_locks) {
            self.log.destructive_since.get_or_insert(self.recorder.now());
        }

        if let Some(replica) = self.replica()
            && let Some(key) = &key
        {
            self.promote_without_lock(replica, key)?;
        }

        let injection = Arc::new(self.prepare_injection(key.as_ref()));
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
            self.log.hit_keys.extend(key.map(|key| key.name));
        }
        Ok(())
    }

    /// Returns the replica of the first node. Only a plan with a failover has one.
    fn replica(&self) -> Option<&'a Arc<dyn Node>> {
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

    /// Aims the faults at the commands of locks, and at `key` if there is one.
    fn prepare_injection(&self, key: Option<&Key>) -> FaultContext {
        let Rehearsal { nodes, network, .. } = self.cluster;
        let keys: Vec<_> = key.iter().map(|key| key.name.clone()).collect();
        let activity = self.activity.borrow().clone();
        FaultContext {
            filter: Some(Arc::new(move |command| activity.roles().is_lock_command(command))),
            // The program uses only `nodes`, but a failover also acts on the replica.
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
