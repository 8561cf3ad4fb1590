//! Leads a run through the stages of its recovery.
//!
//! While faults are active, a lock only has to be safe. Afterwards it must also make progress. Most
//! stages have a goal (`is_goal_reached`), and the run fails if the stage times out first
//! (`handle_stage_deadline`). The other stages just let time pass. `finish_stage` defines the order
//! of the stages.

use redlatch_core::Token;
use redlatch_node::internal::is_reservation;

use crate::check::{Invariant, Nodes, Situation};
use crate::history::{Process, TokenName, What};
use crate::plan::{MAX_CLIENTS, MAX_RESOURCES};
use crate::sim::stage::{LOCKSTEP_ATTEMPTS, Stage};
use crate::sim::world::{Due, World};
use crate::system::{Client, System};

const ENDLESS_TIE_MESSAGE: &str =
    "clients that began at the same time keep each other from the lock";

/// In `Stage::Lockstep`, the one-way latency is at most the node timeout divided by this number.
const LOCKSTEP_TRIPS_PER_TIMEOUT: u64 = 16;

/// The clients' progress in the current stage.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Progress {
    /// For each client, whether it was granted the lock.
    is_granted: [bool; MAX_CLIENTS],
    failed_attempts: u32,
}

impl Progress {
    fn granted_clients(&self) -> usize {
        self.is_granted.iter().filter(|&&is_granted| is_granted).count()
    }
}

impl<S: System> World<'_, S> {
    /// Enters the next stage if the current stage has reached its goal.
    pub(super) fn advance_stage(&mut self) {
        if self.is_goal_reached() {
            self.finish_stage();
        }
    }

    fn is_goal_reached(&self) -> bool {
        match self.stage {
            // All clients contend for the lock, and each must get it.
            Stage::Contend | Stage::ContendStarved => {
                self.progress.granted_clients() == self.clients.len()
            }
            // No client acquires any more, and all must become idle.
            Stage::Drain | Stage::FinalDrain => self.is_quiet(),
            // A single client must get the lock, and release it.
            Stage::Lone | Stage::LoneRelease => self.is_any_client_granted() && self.is_quiet(),
            // A single client must get the lock while some nodes hang.
            Stage::Hung => self.is_any_client_granted(),
            // Clients that acquire together must break their tie.
            Stage::Lockstep => self.is_each_resource_granted(),
            Stage::Chaos | Stage::Settle | Stage::SettleQueues | Stage::Done => false,
        }
    }

    /// Leaves a stage that the run has passed, and begins the next one. The match arms are in the
    /// order of the stages.
    fn finish_stage(&mut self) {
        self.check_cleanup();
        match self.stage {
            Stage::Chaos => self.begin_recovery(),
            Stage::Contend | Stage::ContendStarved => self.enter_stage(Stage::Drain),
            Stage::Drain => self.begin_settle(),
            Stage::Settle if self.settings.queues || self.settings.reports_restarts => {
                self.continue_as(Stage::SettleQueues);
            }
            Stage::Settle | Stage::SettleQueues => self.begin_lone(),
            Stage::Lone | Stage::LoneRelease => self.begin_hung(),
            Stage::Hung => self.end_hung(),
            Stage::Lockstep => self.enter_stage(Stage::FinalDrain),
            Stage::FinalDrain | Stage::Done => self.stage = Stage::Done,
        }
    }

    /// Handles the deadline of a stage, unless the run has left that stage in time.
    pub(super) fn handle_stage_deadline(&mut self, stage: Stage) {
        if stage != self.stage {
            return;
        }

        match stage {
            // These stages only let time pass: for the faults, or for keys and queues to expire.
            Stage::Chaos | Stage::Settle | Stage::SettleQueues => self.finish_stage(),

            // Under this plan, the clients that get the lock may starve the others. Give the
            // starved clients more time, without competition from the winners.
            Stage::Contend if self.settings.limits.may_starve && self.is_any_client_granted() => {
                self.continue_as(Stage::ContendStarved);
            }
            // The grant came in time. The release gets more time.
            Stage::Lone if self.is_any_client_granted() => self.continue_as(Stage::LoneRelease),

            Stage::Contend | Stage::ContendStarved => self.fail_progress(
                "the lock is not granted to each client, long after all faults are over",
            ),
            Stage::Lone => self.fail_progress("a free lock is not granted in time"),
            Stage::Hung => self.fail_progress(
                "a free lock is not granted in time while a minority of nodes hangs",
            ),
            Stage::Lockstep => self.fail_progress(ENDLESS_TIE_MESSAGE),
            Stage::Drain | Stage::LoneRelease | Stage::FinalDrain => self.fail_not_idle(),
            Stage::Done => {}
        }
    }

    /// Begins a stage in which clients must make new progress.
    fn enter_stage(&mut self, stage: Stage) {
        self.progress = Progress::default();
        self.note(Process::Harness, What::Demand { step: stage.number() });
        self.continue_as(stage);
    }

    /// Switches to `stage` and schedules its deadline. Unlike `enter_stage`, this keeps `progress`,
    /// so earlier grants count towards the new stage's goal.
    fn continue_as(&mut self, stage: Stage) {
        self.stage = stage;
        if let Some(time_limit) = stage.time_limit(&self.settings) {
            self.schedule.add(self.now() + time_limit, Due::StageEnds(stage));
        }
    }

    /// Ends the period with faults, and lets all clients contend for the lock.
    fn begin_recovery(&mut self) {
        self.note(Process::Harness, What::Healed);
        for client in &mut self.clients {
            client.acquires_before_recovery = client.acquires;
        }

        self.enter_stage(Stage::Contend);
        for client in 0..self.clients.len() {
            // At most one of these calls has an effect: `release_now` on a holder, or `acquire_now`
            // on a resting client.
            self.release_now(client);
            self.acquire_now(client);
        }
    }

    /// Begins the wait for all keys and quarantines to expire.
    fn begin_settle(&mut self) {
        self.enter_stage(Stage::Settle);

        // A restarted node's quarantine, in which it does not vote, begins at its first acquire.
        // If the node has had no acquire, begin the quarantine now, so that it ends within this
        // stage.
        let Some(quarantine_ms) = self.settings.quarantine_ms else { return };
        let now = self.now();
        for node in &mut self.cluster.nodes {
            node.begin_quarantine(now, quarantine_ms);
        }
    }

    /// Lets a single client acquire. The seed selects that client.
    fn begin_lone(&mut self) {
        self.enter_stage(Stage::Lone);
        self.acquire_now(self.settings.seed as usize % self.clients.len());
    }

    /// Hangs some nodes, and lets a single client acquire: the next one after the client that
    /// `begin_lone` chose.
    fn begin_hung(&mut self) {
        self.enter_stage(Stage::Hung);

        let seed = self.settings.seed as usize;
        self.hang_minority(seed);
        self.acquire_now(seed.wrapping_add(1) % self.clients.len());
    }

    /// Moves on to `Lockstep`. Skips that stage if no tie can occur under the plan, or if the lock
    /// could not break one.
    fn end_hung(&mut self) {
        // Resume the hung nodes, so that they receive the release.
        for node in &mut self.cluster.nodes {
            node.hung = false;
        }

        if self.is_lockstep_possible() {
            self.enter_stage(Stage::Lockstep);
            self.align_resting_clients();
        } else {
            self.enter_stage(Stage::FinalDrain);
        }
    }

    /// Hangs the largest number of nodes that is still a minority in every client's node list. The
    /// seed selects the nodes.
    fn hang_minority(&mut self, seed: usize) {
        // Clients with even and with odd numbers may have different lists.
        let list_len = |client| self.settings.config(client).quorum().nodes().len();
        let shortest = list_len(0).min(list_len(1));
        let minority = (shortest - 1) / 2;

        // Take consecutive nodes, and wrap around after the last.
        let node_count = self.cluster.nodes.len();
        let first = node_count - seed % node_count;
        for node in first..first + minority {
            self.cluster.nodes[node % node_count].hung = true;
        }
    }

    /// Returns `true` if the current stage lets this client begin an acquire.
    pub(super) fn may_acquire(&self, client: usize) -> bool {
        if self.stage == Stage::ContendStarved {
            return !self.progress.is_granted[client];
        }
        self.stage.may_acquire()
    }

    /// Counts a grant towards the current stage's goal, if its acquire began after the faults had
    /// ended.
    pub(super) fn record_progress(&mut self, client: usize) {
        let winner = &self.clients[client];
        // Don't count an acquire that began during the faults: it may have skipped nodes that have
        // since recovered.
        if winner.acquires > winner.acquires_before_recovery {
            self.progress.is_granted[client] = true;
        }
        if self.stage == Stage::Hung {
            self.checker.cover(Situation::MinorityHung);
        }
    }

    /// Adds a failed attempt to `progress`. Fails the run if the stage has only one client, which
    /// must succeed at its first attempt. Also fails it if a tie in `Lockstep` has lasted too long.
    pub(super) fn record_failed_attempt(&mut self) {
        self.progress.failed_attempts += 1;

        let is_lone = matches!(self.stage, Stage::Lone | Stage::LoneRelease | Stage::Hung);
        let max_attempts = LOCKSTEP_ATTEMPTS * self.clients.len() as u32;
        if is_lone {
            self.fail_progress(
                "a free lock is not granted at the first attempt, though no other client wants it",
            );
        } else if self.stage == Stage::Lockstep && self.progress.failed_attempts > max_attempts {
            self.fail_progress(ENDLESS_TIE_MESSAGE);
        }
    }

    fn is_any_client_granted(&self) -> bool {
        self.progress.granted_clients() > 0
    }

    /// Returns `true` if all clients are idle and nothing is in flight.
    fn is_quiet(&self) -> bool {
        let is_in_flight =
            |due: &Due<_>| matches!(due, Due::Message(_) | Due::Notification(_) | Due::Access(_));
        self.clients.iter().all(|client| client.lock.is_quiet())
            && !self.schedule.pending().any(is_in_flight)
    }

    fn fail_run(&mut self, invariant: Invariant, message: &str) {
        self.checker.violate(invariant, self.schedule.now(), None, || message.into());
        self.stage = Stage::Done;
    }

    fn fail_progress(&mut self, message: &str) {
        self.fail_run(Invariant::Progress, message);
    }

    /// Reports a violation of termination, and ends the run.
    pub(super) fn fail_termination(&mut self, message: &str) {
        self.fail_run(Invariant::Termination, message);
    }

    /// Fails the run because a client or the network is still busy at the deadline.
    fn fail_not_idle(&mut self) {
        let message = match self.clients.iter().rposition(|client| !client.lock.is_quiet()) {
            Some(client) => format!("c{client} does not become idle"),
            None => "messages go back and forth without an end".into(),
        };
        self.fail_termination(&message);
    }

    // Provoking a tie. *Rivals* are clients that want the same resource; client c wants resource c
    // modulo the number of resources. In *lockstep*, they acquire at the same moment, and each is
    // the first to reach some of the nodes. None gets a majority until random retry delays have
    // separated them.

    /// Returns `true` if clients in lockstep can split the vote, and the lock can break that tie:
    /// it needs enough attempts, and delays that can differ by more than a few round trips.
    fn is_lockstep_possible(&self) -> bool {
        let nodes = self.cluster.nodes.len();
        let rivals = self.rivals();
        // Each rival reaches an equal share of the nodes first, and gets their votes.
        let most_votes = nodes.div_ceil(rivals);
        let majority = nodes / 2 + 1;
        let can_tie = rivals > 1 && most_votes < majority;
        can_tie && self.settings.limits.can_break_ties
    }

    /// Reschedules the next acquire of each resting client, so that all begin together.
    fn align_resting_clients(&mut self) {
        for client in 0..self.clients.len() {
            if self.is_resting(client) {
                // In `Stage::Lockstep`, `begin_rest` schedules the next acquire for a multiple of
                // the ttl, which aligns the clients.
                self.begin_rest(client);
                self.set_timer(client);
            }
        }
    }

    /// Returns the latency in lockstep, where each rival is the first to reach different nodes.
    /// Latencies are constant, so only the lock's jitter can break a tie.
    pub(super) fn lockstep_latency(&self, client: usize, node: usize) -> u64 {
        let rivals = self.rivals();
        let latency =
            self.settings.latency.min(self.settings.node_timeout / LOCKSTEP_TRIPS_PER_TIMEOUT);
        // Three rivals reach node 0 in the order 0, 1, 2, and node 1 in the order 2, 0, 1.
        let rival = client / self.settings.resources;
        let arrival_rank = (rival + node) % rivals;

        // Spread the rivals evenly between half of the latency and all of it.
        let half = latency / 2;
        half + half * arrival_rank as u64 / rivals as u64
    }

    /// Returns `true` if all ties are broken: each resource in use was granted in this stage.
    fn is_each_resource_granted(&self) -> bool {
        let resources = self.settings.resources;
        let mut is_resource_granted = [false; MAX_RESOURCES];
        for client in 0..self.clients.len() {
            if self.progress.is_granted[client] {
                is_resource_granted[client % resources] = true;
            }
        }

        let resources_in_use = resources.min(self.clients.len());
        is_resource_granted[..resources_in_use].iter().all(|&is_granted| is_granted)
    }

    /// Returns the number of clients that contend for the same resource.
    fn rivals(&self) -> usize {
        self.clients.len().div_ceil(self.settings.resources)
    }

    // Keys that clients leave behind. Such a key, a *ghost*, blocks a lock that no client holds.
    // This check runs at moments when all clients are idle. A key's value is a token, whose
    // `TokenName` identifies the client and the acquire that wrote it.

    /// Checks the keys at the end of the current stage, if that stage leaves all clients idle.
    fn check_cleanup(&mut self) {
        match self.stage {
            Stage::Drain => {
                let why = "although every client that was granted the lock after the faults \
                           has released it";
                self.check_keys_are_gone(Keys::SinceRecovery, why);
            }
            Stage::Settle | Stage::SettleQueues => {
                let why = "though no client wants the lock for more than a ttl";
                self.check_keys_are_gone(Keys::All, why);
            }
            Stage::Lone | Stage::LoneRelease | Stage::FinalDrain => {
                self.check_keys_are_gone(Keys::All, "though it was released");
            }
            Stage::Chaos
            | Stage::Contend
            | Stage::ContendStarved
            | Stage::Hung
            | Stage::Lockstep
            | Stage::Done => {}
        }
    }

    /// Reports a violation if a node still has one of these keys. `why` ends its message.
    fn check_keys_are_gone(&mut self, keys: Keys, why: &str) {
        let now = self.now();
        for node in 0..self.cluster.count() {
            for resource in 0..self.settings.resources {
                let Some(token) = self.cluster.owner(node, resource, now) else { continue };
                if self.is_among(keys, token) && !self.is_excused(node, token) {
                    let name = TokenName::of(&token);
                    self.checker.violate(Invariant::NoGhost, now, Some(name.client.into()), || {
                        format!("n{node} still has the key of {name}, {why}")
                    });
                    return;
                }
            }
        }
    }

    /// Returns `true` if the key with `token` may remain on `node`, because `token` is the link's
    /// `abandoned_acquire`. The client had stopped waiting for the reply to that acquire, so it
    /// cannot know about the key.
    fn is_excused(&self, node: usize, token: Token) -> bool {
        let client = usize::from(TokenName::of(&token).client);
        self.links.get(client).is_some_and(|links| links[node].abandoned_acquire == Some(token))
    }

    fn is_among(&self, keys: Keys, token: Token) -> bool {
        let name = TokenName::of(&token);
        let client = usize::from(name.client);

        match keys {
            // Clients count their acquires from 1, so `> 0` matches the key of any acquire.
            Keys::All => name.acquire > 0,
            Keys::SinceRecovery => {
                let before =
                    self.clients.get(client).map_or(0, |owner| owner.acquires_before_recovery);
                name.acquire > before && !is_reservation(&token)
            }
        }
    }
}

/// The keys that must be gone.
#[derive(Clone, Copy, Debug)]
enum Keys {
    All,
    /// The keys of acquires that began after the faults had ended, when no release can have been
    /// lost. Reservations, which a node writes for its next waiter, may remain.
    SinceRecovery,
}
