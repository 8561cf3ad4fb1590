//! Injects faults repeatedly while `redlatch-harness rehearse` runs a user's program.
//!
//! The harness does not control when the program takes its locks, so a fixed schedule could miss
//! them all. Instead, the first round waits for the program's first Redis command, and faults that
//! have to hit a holder wait until a lock is held. Between the rounds, the program gets time to
//! recover.
//!
//! The held lock that a round aims at is its *victim*. Meanwhile, an *observer* polls the keys of
//! the timeline.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::{POLL_INTERVAL, is_harmless};
use crate::live::count;
use crate::live::inject::{self, FaultContext};
use crate::live::node::Node;
use crate::live::observe::Sighting;
use crate::live::plan::{Cue, Fault, Plan};
use crate::live::proxy::{self, Match, Rule, Then};
use crate::live::record::Recorder;
use crate::live::rehearsal::activity::{Activity, Key};
use crate::live::rehearsal::{CLIENTS, ONLY_CLIENT, Rehearsal, destroys_locks_immediately};
use crate::live::run::RunError;
use crate::live::scenario::Scenario;
use crate::plan::FaultKind;

/// The minimum backoff between two rounds of faults.
const MIN_BACKOFF: Duration = Duration::from_millis(500);

/// How fast the backoff between rounds grows. The next backoff is this factor times the longer of
/// the last round and the last backoff.
const BACKOFF_FACTOR: u32 = 2;

/// How long the key observer needs to see a new key: one poll to learn of the key, and one to read
/// it.
const OBSERVER_DELAY: Duration = POLL_INTERVAL.saturating_mul(2);

/// The pause between two searches for a held lock.
const SEARCH_INTERVAL: Duration = Duration::from_millis(1);

/// A clock jump has to make the victim's key expire. So it is at least the key's remaining ttl,
/// rounded down to whole seconds, plus this margin.
const JUMP_MARGIN_SECS: i64 = 2;

const MICROS_PER_SEC: i64 = 1_000_000;

/// How long the proxies hold back the program's first command while the faults begin. This lets the
/// faults affect even a program that takes a single lock. The delay is far below the timeouts of
/// clients.
const HEAD_START: Duration = Duration::from_millis(10);

/// The reply of `PTTL` for a key that never expires.
const NO_TTL: i64 = -1;

/// A script that returns a key's `PTTL` and a digest of its value, whatever the key's type.
const READ_TTL_AND_DIGEST: &str =
    "return {redis.call('PTTL', KEYS[1]), redis.sha1hex(redis.call('DUMP', KEYS[1]) or '')}";

/// Deletes a key if its value still has the given digest.
const DELETE_IF_SAME: &str = "if redis.sha1hex(redis.call('DUMP', KEYS[1]) or '') == ARGV[1] then \
                              redis.call('DEL', KEYS[1]) end";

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
    /// Keeps the triggering command from reaching the nodes until the first round. It does nothing
    /// in later rounds.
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
        // Leave out `OccupyKey`. That fault keeps a holder from getting a node's vote by setting
        // the key first, but the program's keys are not known in advance. `VictimSearch` deletes
        // the holder's key from that node instead.
        let mut faults = plan.faults.clone();
        faults.retain(|fault| fault.kind != FaultKind::OccupyKey);

        let scenario = Scenario::named(&plan.scenario);
        let allows_progress = scenario.is_some_and(|scenario| is_harmless(scenario, plan));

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

    /// Makes the proxies hold back or drop the commands that trigger the faults, so that those
    /// commands cannot reach the nodes before the faults are in effect.
    pub(super) fn intercept_first_commands(&mut self) {
        // Don't intercept if the faults wait for a victim: the commands have to pass, or no lock
        // would be granted.
        if self.faults.is_empty() || self.needs_victim() {
            return;
        }

        self.interception =
            Interception::start(self.cluster, &self.activity, self.trigger, &self.faults);
    }

    /// Returns `true` if the faults only matter while the program holds a lock.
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

        let mut backoff = Duration::ZERO;
        // A failover cannot be repeated, because there is only one replica.
        while self.log.failover_at.is_none() {
            let victim = tokio::select! {
                biased;
                _ = has_exited.wait_for(|has_exited| *has_exited) => break,
                victim = self.wait_for_next_round(backoff) => victim,
            };

            let began = self.recorder.now();
            self.inject_round(victim).await?;
            let span = began..self.recorder.now();

            backoff = self.next_backoff(span.end - span.start, backoff);
            self.log.spans.push(span);
        }
        Ok(())
    }

    /// Returns how long the program may recover after a round.
    fn next_backoff(&self, round_length: Duration, previous_backoff: Duration) -> Duration {
        if self.allows_progress {
            return MIN_BACKOFF;
        }

        // Back off exponentially, because the application may need arbitrarily long to recover. A
        // leftover key blocks it for a whole ttl, and a job that has lost its lock starts again.
        MIN_BACKOFF.max(BACKOFF_FACTOR * round_length.max(previous_backoff))
    }

    /// Waits until the next round is due. Returns the key of its victim, if the faults need a
    /// victim.
    async fn wait_for_next_round(&mut self, backoff: Duration) -> Option<Key> {
        sleep(backoff).await;
        self.trigger.wait(&self.activity).await;

        if !self.needs_victim() {
            return None;
        }
        let victim = self.wait_for_observed_victim().await;
        self.lengthen_clock_jumps(victim.ttl.unwrap_or_default());
        Some(victim.key)
    }

    /// Waits until the program holds a lock whose key the observer has had time to poll. Without
    /// this wait, the report's timeline would lack the very lock that the fault destroys.
    async fn wait_for_observed_victim(&self) -> Victim {
        // Until a fault has hit a lock, wait for the observer even if the key is already in the
        // timeline: it may not have been polled yet.
        if self.log.hit_keys.is_empty() {
            let victim = self.wait_for_victim().await;
            self.add_to_timeline(&victim.key);
            sleep(OBSERVER_DELAY).await;
        }

        // Search again after each delay, because the lock may have been released while the observer
        // caught up.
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

    /// Searches once for a held lock. If the plan has `OccupyKey` faults, also deletes the lock's
    /// key from their nodes, which leaves the holder a bare majority.
    async fn find_victim(&self) -> Option<Victim> {
        let activity = self.activity.borrow().clone();
        let search = self.victim_search.clone();
        spawn_blocking(move || search.find_and_weaken(&activity)).await.ok().flatten()
    }

    /// Lengthens each clock jump so that it exceeds `left`, the remaining ttl of the victim. The
    /// planned jump may be too short, because the plan does not know the program's ttl.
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

        if let Some(error) = records.iter().find_map(|record| record.error.clone()) {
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

    /// Emulates a failover to a lagging replica, which takes over with everything but the lock.
    ///
    /// The fault `Failover` does the rest: it kills the primary and redirects the proxy.
    fn promote_without_lock(&mut self, replica: &Arc<dyn Node>, key: &Key) -> Result<(), RunError> {
        self.log.failover_at = Some(self.recorder.now());
        replica.command(&["REPLICAOF", "NO", "ONE"])?;
        replica.query_in::<()>(key.database, &["DEL", &key.name])?;
        Ok(())
    }

    /// Builds the context for one round. It restricts per-command faults to lock commands, and
    /// names the key of `victim`, if any, as the target of the faults.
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

/// The Redis command of the program that starts the faults.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Trigger {
    /// The first command of any kind, which is usually part of the handshake.
    AnyCommand,
    /// The first command that uses a lock.
    LockCommand,
}

impl Trigger {
    /// Waits until the program has sent the triggering command. Returns immediately if it already
    /// has.
    pub(super) async fn wait(self, activity: &watch::Sender<Activity>) {
        let is_triggered = match self {
            Self::AnyCommand => Activity::has_any_command,
            Self::LockCommand => Activity::has_lock_command,
        };
        // The wait cannot fail, because `activity` keeps the channel open.
        drop(activity.subscribe().wait_for(is_triggered).await);
    }

    /// Returns a matcher for the triggering commands. It also matches locks that are detected
    /// later, because all clones of `Activity` share the classification of the keys.
    fn matching_commands(self, activity: Activity) -> Match {
        match self {
            Self::AnyCommand => Match::any(),
            Self::LockCommand => {
                Match::any().when(move |command| activity.roles().is_lock_command(command))
            }
        }
    }
}

/// The rounds so far.
///
/// All times count from the start of the run.
#[derive(Default)]
pub(super) struct RoundLog {
    /// When each round began and ended.
    pub(super) spans: Vec<Range<Duration>>,
    /// How many rounds have taken effect.
    pub(super) effective_rounds: usize,
    /// The keys of the locks that faults have hit.
    pub(super) hit_keys: Vec<String>,
    /// When the first fault that can destroy a lock began. `None` until then.
    pub(super) destructive_since: Option<Duration>,
    /// When the replica replaced the first node. `None` until then.
    failover_at: Option<Duration>,
}

impl RoundLog {
    /// Returns a sentence that says how many rounds there were, how long they lasted in total, and
    /// whether the last was over at `end`, when the program exited.
    pub(super) fn describe(&self, faults: &[Fault], end: Duration) -> String {
        let (Some(last), Some(fault)) = (self.spans.last(), faults.first()) else {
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

    /// Relabels the replica's sightings as sightings of node 0, which the replica has replaced.
    /// Drops its sightings from before the failover, when the program could not reach it.
    pub(super) fn merge_replica_sightings(&self, sightings: &mut Vec<Sighting>, node_count: usize) {
        sightings.retain_mut(|sighting| {
            // Keep the sightings of regular nodes. The replica has the index after the last node.
            if sighting.node < node_count {
                return true;
            }

            sighting.node = 0;
            let replied_at = sighting.until;
            self.failover_at.is_some_and(|failover_at| replied_at >= failover_at)
        });
    }
}

/// Returns `true` if this fault can remove a lock before its holder expects it to expire.
const fn can_destroy_locks(fault: &Fault) -> bool {
    destroys_locks_immediately(fault)
        || matches!(fault.kind, FaultKind::Failover | FaultKind::Rate { .. })
}

/// The proxy rules that keep the triggering command from reaching the nodes until the faults are in
/// effect.
///
/// The faults take a moment to come into effect, in which a short program could finish. So the
/// proxies intercept the command that triggers them.
#[derive(Default)]
struct Interception {
    /// The rules that hold back the first command on a link.
    holding_rules: Vec<Rule>,
    /// The rules that drop lock commands on the links that are about to refuse connections.
    dropping_rules: Vec<Rule>,
}

impl Interception {
    /// Adds a rule to each link.
    fn start(
        cluster: &Rehearsal,
        activity: &watch::Sender<Activity>,
        trigger: Trigger,
        faults: &[Fault],
    ) -> Self {
        let mut holding_rules = Vec::new();
        let mut dropping_rules = Vec::new();

        for (node, link) in cluster.network.links().enumerate() {
            let commands = trigger.matching_commands(activity.borrow().clone());
            if trigger == Trigger::LockCommand && will_refuse_connections(node, faults) {
                // Drop the command instead of holding it back: a held acquire would still reach the
                // node later, and its key would outlast the outage.
                let drop_and_reset = proxy::Fault::DropRequest(Then::Reset);
                dropping_rules.push(link.inject(commands, drop_and_reset));
            } else {
                let first_command = commands.nth(1);
                holding_rules.push(link.inject(first_command, proxy::Fault::HoldRequest));
            }
        }
        Self { holding_rules, dropping_rules }
    }

    /// Gives the faults time to begin, and then forwards the commands that were held back.
    async fn release_after_head_start(&mut self) {
        sleep(HEAD_START).await;
        for rule in self.holding_rules.drain(..) {
            rule.release();
        }
    }

    /// Lets lock commands pass again. Call this when the faults have ended.
    fn stop_dropping(&mut self) {
        for rule in self.dropping_rules.drain(..) {
            rule.release();
        }
    }
}

fn will_refuse_connections(node: usize, faults: &[Fault]) -> bool {
    let mut refusals = faults.iter().filter(|fault| fault.kind == FaultKind::Refuse);
    refusals.any(|fault| fault.target.is_link(ONLY_CLIENT, node))
}

/// A lock whose key is on a majority of the nodes.
struct Victim {
    key: Key,
    /// The time that the key has left on the first node. `None` if it never expires.
    ttl: Option<Duration>,
}

/// The content of a key on one node.
struct StoredValue {
    ttl: Option<Duration>,
    digest: String,
}

/// Searches the nodes for a held lock that the faults of a plan can destroy.
///
/// Faults that destroy a lock hit the first node. A holder that has its key on all five nodes would
/// survive that. So the key is first deleted from two *spare nodes*, which leaves the holder a bare
/// majority that depends on the first node.
#[derive(Clone)]
struct VictimSearch {
    nodes: Vec<Arc<dyn Node>>,
    spare_nodes: Vec<usize>,
    has_clock_jump: bool,
}

impl VictimSearch {
    fn new(nodes: &[Arc<dyn Node>], plan: &Plan) -> Self {
        let spare_nodes = (0..nodes.len()).filter(|node| is_spare(*node, plan)).collect();
        let has_clock_jump =
            plan.faults.iter().any(|fault| matches!(fault.kind, FaultKind::Jump { .. }));
        Self { nodes: nodes.to_vec(), spare_nodes, has_clock_jump }
    }

    /// Finds the most recently used lock that is held, and whose key is on the first node. Deletes
    /// that key from the spare nodes, if the holder keeps a majority without them. Blocks while it
    /// queries the nodes.
    fn find_and_weaken(&self, activity: &Activity) -> Option<Victim> {
        activity
            .latest_locks
            .iter()
            // Check the classification again: it is a guess, and the key may have turned out to be
            // a counter since.
            .filter(|key| activity.roles().is_lock(&key.name))
            .find_map(|key| self.weaken_if_held(key, activity.majority()))
    }

    /// Returns `key` as a victim if it exists on a majority of nodes, including the first. Also
    /// deletes it from the spare nodes, if the holder keeps its majority without them.
    fn weaken_if_held(&self, key: &Key, majority: usize) -> Option<Victim> {
        let StoredValue { ttl, digest } = self.read_destructible(self.nodes.first()?, key)?;

        let values: Vec<_> =
            self.nodes.iter().map(|node| self.read_destructible(node, key)).collect();
        let nodes_with_key = values.iter().flatten().count();
        if nodes_with_key < majority {
            return None;
        }

        // Delete the key from the spare nodes only if the holder keeps its majority without them.
        // The holder has to lose its majority through the fault, not through this deletion.
        if self.can_do_without_spare_nodes(&values, &digest) {
            self.delete_from_spare_nodes(key, &digest)?;
        }
        Some(Victim { key: key.clone(), ttl })
    }

    /// Returns the value of `key` on a node, if it has one that the faults can destroy.
    fn read_destructible(&self, node: &Arc<dyn Node>, key: &Key) -> Option<StoredValue> {
        let value = read_key(node, key)?;
        // A clock jump does nothing to a key that never expires.
        let is_immune = self.has_clock_jump && value.ttl.is_none();
        if is_immune { None } else { Some(value) }
    }

    /// Returns `true` if each node, apart from the spare ones, has the value with this digest.
    fn can_do_without_spare_nodes(&self, values: &[Option<StoredValue>], digest: &str) -> bool {
        values.iter().enumerate().all(|(node, value)| {
            let has_value = value.as_ref().is_some_and(|value| value.digest == digest);
            has_value || self.spare_nodes.contains(&node)
        })
    }

    /// Deletes `key` from each spare node on which its value still has this digest. Returns `None`
    /// if a node fails.
    fn delete_from_spare_nodes(&self, key: &Key, digest: &str) -> Option<()> {
        let delete = ["EVAL", DELETE_IF_SAME, "1", &key.name, digest];
        for node in &self.spare_nodes {
            self.nodes[*node].query_in::<()>(key.database, &delete).ok()?;
        }
        Some(())
    }
}

/// Reads the ttl and the digest of `key` from `node`. Returns `None` if the key is missing, or the
/// node is unresponsive.
fn read_key(node: &Arc<dyn Node>, key: &Key) -> Option<StoredValue> {
    let (ttl_ms, digest): (i64, String) =
        node.query_in(key.database, &["EVAL", READ_TTL_AND_DIGEST, "1", &key.name]).ok()?;
    if ttl_ms == NO_TTL {
        return Some(StoredValue { ttl: None, digest });
    }

    // Any other negative reply means that the key is missing.
    let ttl = Duration::from_millis(u64::try_from(ttl_ms).ok()?);
    Some(StoredValue { ttl: Some(ttl), digest })
}

/// Returns `true` if the plan has an `OccupyKey` fault for this node, so that the holder must not
/// have the node's vote.
///
/// In other runs, `OccupyKey` sets the lock's key before the client does. The keys of the user's
/// program are not known in advance, so a rehearsal deletes the holder's key from the node instead.
fn is_spare(node: usize, plan: &Plan) -> bool {
    plan.faults.iter().any(|fault| fault.kind == FaultKind::OccupyKey && fault.target.is_node(node))
}
