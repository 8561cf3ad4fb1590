//! The stages after all faults have ended, which check progress, termination and cleanup.
//!
//! While faults are active, a lock only has to be safe. Afterwards it must also work again, so a
//! run goes through each `Stage` in order. A stage has a goal and a time limit: `advance_stage`
//! moves on when the goal is reached, and `handle_stage_deadline` reports a violation if the time
//! is up first. Only `Chaos` and `Settle` just wait for their time to pass.

use redlatch_core::Token;
use redlatch_node::{QUEUE_MS, is_reservation};

use crate::check::{Invariant, Nodes, Situation};
use crate::clock::MILLISECOND;
use crate::history::{Process, TokenName, What};
use crate::sim::settings::{RESERVATION, Settings};
use crate::sim::world::{Due, World};
use crate::system::{Client, System};

/// The maximum number of failed attempts per client in lockstep. If each attempt fails with
/// probability 0.8, the chance that all fail is below 10^-38.
const LOCKSTEP_ATTEMPTS: u32 = 400;
/// In lockstep, a node timeout lasts at least this many one-way latencies.
const LOCKSTEP_TRIPS_PER_TIMEOUT: u64 = 16;
/// The extra time for the last keys to expire.
const SETTLE_MARGIN: u64 = 10 * MILLISECOND;
/// The factor on the lifetime of anything that a node stores, because its clock may be slow.
const SLOW_CLOCK_FACTOR: u64 = 2;
/// In `Contend`, a worker pauses for up to this many round trips plus a fraction of the ttl, so
/// that the others get a chance.
const CONTEND_PAUSE_ROUND_TRIPS: u64 = 2;
const CONTEND_PAUSE_TTL_DIVISOR: u64 = 4;
/// The extra time for the release in `Lone`, in node timeouts.
const LONE_RELEASE_TIMEOUTS: u64 = 4;

const ENDLESS_TIE_MESSAGE: &str =
    "clients that began at the same time keep each other from the lock";

/// The stage of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(super) enum Stage {
    /// Anything may fail.
    Chaos,
    /// Nothing fails; all clients want the lock, and each must get it.
    Contend,
    /// No client acquires any more, and all must become idle.
    Drain,
    /// Time passes until every key must have expired.
    Settle,
    /// One client acquires a free lock, through a proxy that sends everything twice.
    Lone,
    /// One client acquires a free lock while a minority of nodes hangs.
    Hung,
    /// All clients acquire at the same time, and each is first at some nodes.
    Lockstep,
    /// All clients must become idle again.
    Last,
    /// The run is over.
    Done,
}

impl Stage {
    /// Whether workers may acquire in this stage.
    const fn may_acquire(self) -> bool {
        !matches!(self, Self::Drain | Self::Settle | Self::Last | Self::Done)
    }

    /// Returns the longest pause of a worker between two acquires, or `None` if it acquires only
    /// after a call of `World::acquire_now`.
    pub(super) fn max_pause(self, settings: &Settings) -> Option<u64> {
        match self {
            Self::Chaos => Some(settings.max_think_time),
            Self::Contend => {
                let round_trips = CONTEND_PAUSE_ROUND_TRIPS * settings.round_trip();
                Some(settings.ttl / CONTEND_PAUSE_TTL_DIVISOR + round_trips)
            }
            Self::Lockstep => Some(0),
            Self::Drain | Self::Settle | Self::Lone | Self::Hung | Self::Last | Self::Done => None,
        }
    }

    /// Returns this stage's time limit in nanoseconds; `None` for stages outside the recovery.
    fn time_limit(self, settings: &Settings) -> Option<u64> {
        match self {
            Self::Contend | Self::Drain | Self::Last => Some(settings.recovery_timeout),
            Self::Settle => {
                let reservation = if settings.queues { RESERVATION } else { 0 };
                let lifetimes =
                    reservation + settings.ttl + settings.quarantine + settings.reader_lockout;
                Some(SLOW_CLOCK_FACTOR * (lifetimes + settings.lingering_delay) + SETTLE_MARGIN)
            }
            Self::Lone | Self::Hung => Some(settings.node_timeout),
            Self::Lockstep => {
                let attempt_time = settings.recovery_timeout + settings.ttl;
                Some(u64::from(LOCKSTEP_ATTEMPTS) * attempt_time + settings.recovery_timeout)
            }
            Self::Chaos | Self::Done => None,
        }
    }

    /// In lockstep, rounds the time of an acquire up, so that all clients acquire together.
    pub(super) fn align(self, at: u64, settings: &Settings) -> u64 {
        if self == Self::Lockstep { at.next_multiple_of(settings.ttl) } else { at }
    }

    /// Whether a proxy repeats each request because it did not get the reply.
    pub(super) fn is_repeated_by_proxy(self) -> bool {
        self == Self::Lone
    }
}

/// The keys that must be gone.
#[derive(Clone, Copy, Debug)]
enum Keys {
    All,
    /// The keys of acquires that began after the faults had ended, except reservations.
    SinceRecovery,
}

impl<S: System> World<'_, S> {
    /// Handles the deadline of a stage.
    pub(super) fn handle_stage_deadline(&mut self, stage: Stage) {
        if stage != self.stage {
            return;
        }

        match stage {
            Stage::Chaos => self.begin_recovery(),
            Stage::Contend => self.handle_contend_deadline(),
            Stage::Drain | Stage::Last => self.fail_not_idle(),
            Stage::Settle => self.handle_settle_deadline(),
            Stage::Lone => self.handle_lone_deadline(),
            Stage::Hung => self.fail_progress(
                "a free lock is not granted in time while a minority of nodes hangs",
            ),
            Stage::Lockstep => self.fail_progress(ENDLESS_TIE_MESSAGE),
            Stage::Done => {}
        }
    }

    /// Some client has not had the lock. If the plan allows the others to starve it, it gets one
    /// more period without them.
    fn handle_contend_deadline(&mut self) {
        let may_have_starved = self.settings.may_starve && self.is_any_client_granted();
        if may_have_starved && !self.is_stage_extended {
            self.extend_stage(self.settings.recovery_timeout);
        } else {
            self.fail_progress(
                "the lock is not granted to each client, long after all faults are over",
            );
        }
    }

    /// All keys must have expired. Crashed clients may still be in the queues, so the stage is
    /// extended until those have expired too.
    fn handle_settle_deadline(&mut self) {
        self.check_keys_are_gone(Keys::All, "though no client wants the lock for more than a ttl");

        if self.settings.queues && !self.is_stage_extended {
            let queue_lifetime = SLOW_CLOCK_FACTOR * QUEUE_MS * MILLISECOND;
            self.extend_stage(queue_lifetime + self.settings.lingering_delay);
        } else {
            self.enter_stage(Stage::Lone);
        }
    }

    /// The lock must be granted by the first deadline, and released by the second.
    fn handle_lone_deadline(&mut self) {
        if !self.is_any_client_granted() {
            self.fail_progress("a free lock is not granted in time");
        } else if self.is_stage_extended {
            self.fail_not_idle();
        } else {
            self.extend_stage(LONE_RELEASE_TIMEOUTS * self.settings.node_timeout);
        }
    }

    /// Whether this worker may acquire. In the extra time of `Contend`, only workers that have not
    /// had the lock yet may.
    pub(super) fn may_acquire(&self, client: usize) -> bool {
        if self.stage == Stage::Contend && self.is_stage_extended {
            return !self.is_client_granted(client);
        }
        self.stage.may_acquire()
    }

    const fn is_any_client_granted(&self) -> bool {
        self.granted_clients != 0
    }

    /// Whether the client was granted the lock in this stage.
    const fn is_client_granted(&self, client: usize) -> bool {
        self.granted_clients & (1 << client) != 0
    }

    fn begin_recovery(&mut self) {
        self.note(Process::Harness, What::Healed);
        for client in &mut self.clients {
            client.acquires_before_recovery = client.acquires;
        }

        self.enter_stage(Stage::Contend);
        for client in 0..self.clients.len() {
            self.release_now(client);
            self.acquire_now(client);
        }
    }

    fn extend_stage(&mut self, time: u64) {
        self.is_stage_extended = true;
        self.schedule.add(self.now() + time, Due::StageEnds(self.stage));
    }

    fn enter_stage(&mut self, stage: Stage) {
        self.stage = stage;
        self.granted_clients = 0;
        self.failed_attempts = 0;
        self.is_stage_extended = false;
        self.note(Process::Harness, What::Demand { step: stage as u8 });

        let Some(time_limit) = stage.time_limit(&self.settings) else { return };
        self.schedule.add(self.now() + time_limit, Due::StageEnds(stage));

        let seed = self.settings.seed as usize;
        match stage {
            Stage::Settle => self.begin_quarantines(),
            Stage::Lone => self.acquire_now(seed % self.clients.len()),
            Stage::Hung => {
                self.hang_minority(seed);
                self.acquire_now(seed.wrapping_add(1) % self.clients.len());
            }
            Stage::Lockstep => self.align_resting_clients(),
            Stage::Chaos | Stage::Contend | Stage::Drain | Stage::Last | Stage::Done => {}
        }
    }

    /// Starts the quarantine of each node that no client has asked since its restart.
    fn begin_quarantines(&mut self) {
        let Some(max_ttl) = self.settings.quarantine_ms else { return };
        let now = self.now();
        for node in &mut self.cluster.nodes {
            node.begin_quarantine(now, max_ttl);
        }
    }

    /// Hangs as many nodes as are a minority in every client's list. The seed selects them.
    fn hang_minority(&mut self, seed: usize) {
        // Clients with even and with odd numbers may have different lists.
        let list_len = |client| self.settings.config(client).quorum().nodes().len();
        let shortest = list_len(0).min(list_len(1));
        let minority = (shortest - 1) / 2;

        let nodes = self.cluster.nodes.len();
        for (node, target) in self.cluster.nodes.iter_mut().enumerate() {
            target.hung = (node + seed % nodes) % nodes < minority;
        }
    }

    fn align_resting_clients(&mut self) {
        for client in 0..self.clients.len() {
            if self.is_resting(client) {
                self.begin_rest(client);
                self.set_timer(client);
            }
        }
    }

    /// Counts a grant as progress in the current stage.
    pub(super) fn record_progress(&mut self, client: usize) {
        let winner = &self.clients[client];
        // An acquire that began during the faults may have skipped nodes that have since recovered.
        if winner.acquires > winner.acquires_before_recovery {
            self.granted_clients |= 1 << client;
        }
        if self.stage == Stage::Hung {
            self.checker.cover(Situation::MinorityHung);
        }
    }

    /// Counts a failed attempt. A client without rivals may have none, and ties must end.
    pub(super) fn record_failed_attempt(&mut self) {
        self.failed_attempts += 1;

        let is_lone = matches!(self.stage, Stage::Lone | Stage::Hung);
        let max_attempts = LOCKSTEP_ATTEMPTS * self.clients.len() as u32;
        if is_lone {
            self.fail_progress(
                "a free lock is not granted at the first attempt, though no other client wants it",
            );
        } else if self.stage == Stage::Lockstep && self.failed_attempts > max_attempts {
            self.fail_progress(ENDLESS_TIE_MESSAGE);
        }
    }

    /// Enters the next stage if the current one has reached its goal.
    pub(super) fn advance_stage(&mut self) {
        let all_clients = (1 << self.clients.len()) - 1;

        match self.stage {
            Stage::Contend if self.granted_clients == all_clients => self.enter_stage(Stage::Drain),
            Stage::Drain if self.is_quiet() => {
                let why = "although every client that was granted the lock after the faults has \
                           released it";
                self.check_keys_are_gone(Keys::SinceRecovery, why);
                self.enter_stage(Stage::Settle);
            }
            Stage::Lone if self.is_any_client_granted() && self.is_quiet() => {
                self.check_keys_are_gone(Keys::All, "though it was released");
                self.enter_stage(Stage::Hung);
            }
            Stage::Hung if self.is_any_client_granted() => {
                // Resume the hung nodes, so that they receive the release.
                for node in &mut self.cluster.nodes {
                    node.hung = false;
                }

                let can_tie = self.is_lockstep_possible();
                self.enter_stage(if can_tie { Stage::Lockstep } else { Stage::Last });
            }
            Stage::Lockstep if self.is_each_resource_granted() => self.enter_stage(Stage::Last),
            Stage::Last if self.is_quiet() => {
                self.check_keys_are_gone(Keys::All, "though it was released");
                self.stage = Stage::Done;
            }
            Stage::Chaos
            | Stage::Contend
            | Stage::Drain
            | Stage::Settle
            | Stage::Lone
            | Stage::Hung
            | Stage::Lockstep
            | Stage::Last
            | Stage::Done => {}
        }
    }

    fn is_each_resource_granted(&self) -> bool {
        let resources = self.settings.resources;
        let mut granted_mask = 0_u8;
        for client in 0..self.clients.len() {
            if self.is_client_granted(client) {
                granted_mask |= 1 << (client % resources);
            }
        }

        let resources_in_use = resources.min(self.clients.len());
        granted_mask.count_ones() as usize == resources_in_use
    }

    /// Whether all clients are idle and nothing is under way.
    fn is_quiet(&self) -> bool {
        let is_under_way =
            |due: &Due<_>| matches!(due, Due::Message(_) | Due::Notification(_) | Due::Access(_));
        self.clients.iter().all(|client| client.lock.is_quiet())
            && !self.schedule.pending().any(is_under_way)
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

    fn fail_not_idle(&mut self) {
        let message = match self.clients.iter().rposition(|client| !client.lock.is_quiet()) {
            Some(client) => format!("c{client} does not become idle"),
            None => "messages go back and forth without an end".into(),
        };
        self.fail_termination(&message);
    }

    /// Reports a violation if a node still has one of these keys.
    fn check_keys_are_gone(&mut self, keys: Keys, why: &str) {
        let now = self.now();
        for node in 0..self.cluster.count() {
            for resource in 0..self.settings.resources {
                let Some(token) = self.cluster.owner(node, resource, now) else { continue };
                if !self.must_be_gone(keys, node, token) {
                    continue;
                }

                let name = TokenName::of(&token);
                self.checker.violate(Invariant::NoGhost, now, Some(name.client.into()), || {
                    format!("n{node} still has the key of {name}, {why}")
                });
                return;
            }
        }
    }

    fn must_be_gone(&self, keys: Keys, node: usize, token: Token) -> bool {
        let name = TokenName::of(&token);
        let client = usize::from(name.client);

        // The node may have accepted this acquire after the client stopped waiting.
        if self.links.get(client).is_some_and(|link| link[node].unanswered == Some(token)) {
            return false;
        }

        match keys {
            Keys::All => name.acquire > 0,
            Keys::SinceRecovery => {
                let before =
                    self.clients.get(client).map_or(0, |client| client.acquires_before_recovery);
                name.acquire > before && !is_reservation(&token)
            }
        }
    }

    /// How many clients want the same resource.
    fn rivals(&self) -> usize {
        self.clients.len().div_ceil(self.settings.resources)
    }

    /// Returns the latency in lockstep, where each rival is the first to reach different nodes.
    /// Latencies are constant, so only the lock's jitter can break a tie.
    pub(super) fn lockstep_latency(&self, client: usize, node: usize) -> u64 {
        let rivals = self.rivals();
        let latency =
            self.settings.latency.min(self.settings.node_timeout / LOCKSTEP_TRIPS_PER_TIMEOUT);
        // Three rivals reach node 0 in the order 0, 1, 2, and node 1 in the order 2, 0, 1.
        let arrival_rank = (client / self.settings.resources + node) % rivals;

        // Spread the rivals evenly between half of the latency and all of it.
        let half = latency / 2;
        half + half * arrival_rank as u64 / rivals as u64
    }

    /// Whether clients in lockstep can split the vote, and the lock can break that tie: it needs
    /// enough attempts, and delays that can differ by more than a few round trips.
    fn is_lockstep_possible(&self) -> bool {
        let nodes = self.cluster.nodes.len();
        let rivals = self.rivals();
        let most_votes = nodes.div_ceil(rivals);
        let majority = nodes / 2 + 1;
        let can_tie = rivals > 1 && most_votes < majority;
        can_tie && self.settings.can_break_ties
    }
}
