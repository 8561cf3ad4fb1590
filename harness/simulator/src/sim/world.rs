//! One deterministic world: clients, nodes, links and resources under one plan, in virtual time.
//!
//! This file has the state of a run and its event loop, [`World::step`]. The sibling modules add
//! the methods that handle each kind of event. These methods record what happens in the history
//! (`note`), and report it to the checker. Neither the history nor the checker affects the lock. A
//! run injects faults up to the plan's horizon, and then goes through the stages in `recovery`.

use crate::check::{Checker, Coverage, Invariants, Nodes, Violation};
use crate::clock::{Clock, MICROSECOND, SECOND, TrueTime};
use crate::dice::RandomBits;
use crate::history::{History, Process, What};
use crate::judge::Resource;
use crate::plan::{Fault, MAX_CLIENTS, MAX_NODES, Plan, PlanError, Shape};
use crate::sim::access::Access;
use crate::sim::faults::end_of;
use crate::sim::inspection::{Inspection, InspectionStep};
use crate::sim::link::Link;
use crate::sim::network::{Message, Notification};
use crate::sim::node::{Cluster, SimNode};
use crate::sim::process::SimClient;
use crate::sim::recovery::Progress;
use crate::sim::schedule::Schedule;
use crate::sim::settings::Settings;
use crate::sim::stage::Stage;
use crate::system::{Outbox, System};

/// More events than this in one run indicate a livelock, in the lock under test or in the harness.
const MAX_EVENTS: u64 = 20_000_000;
/// Unix time at the beginning of every run, in nanoseconds.
pub(super) const EPOCH: u64 = 1_790_000_000_000_000_000;
/// The lowest reading of a client's monotonic clock when a run begins.
const CLIENT_EPOCH: u64 = 1_000_000_000_000_000;
/// The maximum difference between the initial clock readings of clients, in nanoseconds.
const CLIENT_EPOCH_SPREAD: u64 = 1_000 * SECOND;
/// Keeps the random draws for node i independent of the draws for client i. In each `topic`, either
/// the node or the client adds this salt to its number; it does not matter which.
const ROLE_SALT: u64 = 0x100;

/// Tags that keep random draws for different purposes independent; see `RandomBits::new`.
pub(super) mod topic {
    pub(crate) const CLOCK: u64 = 1 << 56;
    pub(crate) const WORK: u64 = 2 << 56;
    pub(crate) const ACCESS: u64 = 3 << 56;
    pub(crate) const SCRIPT: u64 = 4 << 56;
    pub(crate) const SKEW: u64 = 5 << 56;
    pub(crate) const NOTIFICATION: u64 = 6 << 56;
    pub(crate) const INSPECTION: u64 = 7 << 56;
    pub(crate) const RECONNECT: u64 = 8 << 56;
}

/// The outcome of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The first violation; `None` if the run passed.
    pub violation: Option<Violation>,
    /// The hash of the history.
    pub hash: u64,
    /// The number of messages that arrived, timers that fired, and faults that began or ended.
    pub events: u64,
    /// How long the run was, in nanoseconds of true time.
    pub time: TrueTime,
    /// How many locks were granted.
    pub grants: u64,
    /// The names of the faults that began while a lock was held or a message was in flight.
    pub struck: Vec<&'static str>,
    /// The situations that occurred in the run, such as a retry or a node crash.
    pub coverage: Coverage,
}

/// A scheduled event.
#[derive(Clone, Copy, Debug)]
pub(super) enum Due<R> {
    /// A request arrives at a node, or its reply at the client.
    Message(Message<R>),
    /// A node's notification arrives at a waiter.
    Notification(Notification),
    /// A read or write arrives at a resource, or its response at the client.
    Access(Access),
    /// A client may reconnect to a node that has restarted.
    Reconnect { client: usize, node: usize },
    /// A step of an inspection.
    Inspection(InspectionStep),
    /// A timer of a client's lock or worker fires.
    Timer(usize),
    /// The keys that back this client's lease are expected to have expired, so check its backing
    /// again.
    Recheck(usize),
    /// A fault of the plan begins.
    FaultBegins(usize),
    /// A fault of the plan ends.
    FaultEnds(usize),
    /// A stage reaches its deadline.
    StageEnds(Stage),
}

/// A run of one plan.
///
/// [`check`](super::check) and [`replay`](super::replay) run a plan from beginning to end. To watch
/// a run, take one [`step`](Self::step) after the other.
#[derive(Debug)]
pub struct World<'a, S: System> {
    pub(super) system: &'a S,
    pub(super) settings: Settings,
    pub(super) schedule: Schedule<Due<S::Request>>,
    pub(super) stage: Stage,
    pub(super) cluster: Cluster<S::Node>,
    pub(super) clients: Vec<SimClient<S::Client>>,
    pub(super) links: [[Link; MAX_NODES]; MAX_CLIENTS],
    /// The resources that the locks protect.
    pub(super) registers: Vec<Resource>,
    pub(super) faults: Vec<Fault>,
    /// For each entry of `faults`, whether it has begun and not yet ended.
    pub(super) is_fault_active: Vec<bool>,
    pub(super) checker: Checker,
    pub(super) history: History,
    pub(super) inspection: Inspection,
    /// A buffer that is reused for every input, to avoid allocations.
    pub(super) outbox: Outbox<S::Request>,
    /// The number that the next request gets in the history.
    pub(super) next_message: u32,
    /// The count for `Outcome::events`.
    pub(super) events: u64,
    pub(super) grants: u64,
    /// The names of the faults that began while a lock was held or a message was in flight.
    pub(super) disruptive_faults: Vec<&'static str>,
    pub(super) progress: Progress,
}

impl<'a, S: System> World<'a, S> {
    /// Creates the world of `plan`. It checks those invariants in `checked` that can hold under the
    /// plan.
    ///
    /// # Errors
    /// [`PlanError`] if the plan is invalid.
    pub fn new(system: &'a S, plan: &Plan, checked: Invariants) -> Result<Self, PlanError> {
        Self::create(system, plan, checked, History::recording())
    }

    /// Runs `plan` from beginning to end, or to the first violation. Keeps only the hash of the
    /// history.
    pub(super) fn run(
        system: &'a S,
        plan: &Plan,
        checked: Invariants,
    ) -> Result<Outcome, PlanError> {
        let mut world = Self::create(system, plan, checked, History::default())?;
        while world.step() {}
        let (outcome, _) = world.finish();
        Ok(outcome)
    }

    /// Starts the nodes and clients, and schedules the first events.
    fn create(
        system: &'a S,
        plan: &Plan,
        checked: Invariants,
        history: History,
    ) -> Result<Self, PlanError> {
        let plan = &*system.adapt(plan);
        let settings = Settings::new(plan, system)?;
        let horizon = settings.horizon;
        let mut world = Self {
            system,
            schedule: Schedule::default(),
            stage: Stage::Chaos,
            cluster: Cluster::new(plan.shape.restart_guard_ms.is_some()),
            clients: Vec::with_capacity(plan.shape.clients.into()),
            links: [[Link::default(); MAX_NODES]; MAX_CLIENTS],
            registers: vec![Resource::default(); settings.resources],
            faults: plan.faults.clone(),
            is_fault_active: vec![false; plan.faults.len()],
            checker: Checker::new(plan, checked, system.environment().has_connections),
            history,
            inspection: Inspection::default(),
            outbox: Outbox::new(),
            next_message: 0,
            events: 0,
            grants: 0,
            disruptive_faults: Vec::new(),
            progress: Progress::default(),
            settings,
        };

        world.start_nodes(&plan.shape);
        world.start_clients(&plan.shape);

        world.schedule_faults();
        world.schedule.add(horizon, Due::StageEnds(Stage::Chaos));
        world.schedule.add(0, Due::Inspection(InspectionStep::Begins));
        for client in 0..world.clients.len() {
            world.begin_rest(client);
            world.meet_all_servers(client);
            world.set_timer(client);
        }
        Ok(world)
    }

    /// Schedules the beginning and the end of each fault. Both are capped at `horizon`, the time at
    /// which all faults end.
    fn schedule_faults(&mut self) {
        let horizon = self.settings.horizon;
        for (number, fault) in self.faults.iter().enumerate() {
            let begin = fault.at_us.saturating_mul(MICROSECOND).min(horizon);
            self.schedule.add(begin, Due::FaultBegins(number));
            if !fault.kind.is_instant() {
                self.schedule.add(end_of(fault, horizon), Due::FaultEnds(number));
            }
        }
    }

    /// Creates the nodes. Each clock has a random drift (`ppm`) and a random offset (*skew*).
    fn start_nodes(&mut self, shape: &Shape) {
        let seed = self.settings.seed;
        let max_skew_us = i64::from(shape.clocks.wall_skew_ms) * 1_000;

        for node in 0..shape.nodes.into() {
            let rate_bits = RandomBits::new(seed, topic::CLOCK, node);
            let ppm = draw_clock_error(rate_bits, shape.clocks.rate_ppm.into());
            let skew_bits = RandomBits::new(seed, topic::SKEW, ROLE_SALT | node);
            let skew_us = draw_clock_error(skew_bits, max_skew_us);

            let clock = Clock::new(EPOCH.saturating_add_signed(skew_us * 1_000), ppm);
            self.history.note_state(0, Process::Node(node as u8), clock_reading(&clock, 0, ppm));

            let started = SimNode::new(self.system.node(), clock, ppm, self.settings.sync_interval);
            self.cluster.nodes.push(started);
        }
    }

    /// Creates the clients. Each has a drifting monotonic clock with an arbitrary origin, and a
    /// wall clock with a random offset.
    fn start_clients(&mut self, shape: &Shape) {
        let seed = self.settings.seed;
        let max_skew_us = i64::from(shape.clocks.wall_skew_ms) * 1_000;

        for client in 0..shape.clients.into() {
            let random = RandomBits::new(seed, topic::CLOCK, ROLE_SALT | client);
            let ppm = draw_clock_error(random, shape.clocks.rate_ppm.into());
            let clock = Clock::new(CLIENT_EPOCH + random.as_u64() % CLIENT_EPOCH_SPREAD, ppm);
            let process = Process::Client(client as u8);
            self.history.note_state(0, process, clock_reading(&clock, 0, ppm));

            let config = *self.settings.config(client as usize);
            if self.system.configure(client as usize, config).is_shared() {
                self.history.note_state(0, process, What::Reader);
            }

            let lock = self.start_lock(client as usize);
            let wall_skew_us =
                draw_clock_error(RandomBits::new(seed, topic::SKEW, client), max_skew_us);
            self.clients.push(SimClient::new(lock, clock, ppm, wall_skew_us));
        }
    }

    /// Handles the next event. Returns whether the run continues.
    pub fn step(&mut self) -> bool {
        let Some(mut due) = self.schedule.advance() else { return false };
        match &mut due {
            Due::Message(message) => self.message_arrives(message),
            Due::Notification(notification) => self.notification_arrives(*notification),
            Due::Access(access) => self.access_arrives(*access),
            Due::Reconnect { client, node } => self.reconnect(*client, *node),
            Due::Inspection(step) => self.inspect(*step),
            Due::Timer(client) => self.timer_fires(*client),
            Due::Recheck(client) => self.recheck_lease(*client),
            Due::FaultBegins(fault) => self.fault_begins(*fault),
            Due::FaultEnds(fault) => self.fault_ends(*fault),
            Due::StageEnds(stage) => self.handle_stage_deadline(*stage),
        }

        if self.stage != Stage::Chaos {
            self.advance_stage();
        }
        if self.events > MAX_EVENTS {
            self.fail_termination("the run does not come to an end");
        }
        !self.checker.is_violated() && self.stage != Stage::Done
    }

    /// Ends the run.
    #[must_use]
    pub fn finish(mut self) -> (Outcome, History) {
        let violation = self.checker.take_violation();
        if let Some(Violation { invariant, .. }) = violation {
            self.note(Process::Harness, What::Violated { invariant });
        }

        let outcome = Outcome {
            violation,
            hash: self.history.hash(),
            events: self.events,
            time: self.now(),
            grants: self.grants,
            struck: self.disruptive_faults,
            coverage: self.checker.coverage(),
        };
        (outcome, self.history)
    }

    /// Returns the history so far.
    #[must_use]
    pub const fn history(&self) -> &History {
        &self.history
    }

    /// Returns the true time, in nanoseconds since the run began.
    #[must_use]
    pub const fn now(&self) -> TrueTime {
        self.schedule.now()
    }

    /// Returns the time of the next step.
    #[must_use]
    pub fn next_step(&self) -> Option<TrueTime> {
        self.schedule.next_at()
    }

    /// Returns the nodes, to look at their keys.
    #[must_use]
    pub fn nodes(&self) -> &impl Nodes {
        &self.cluster
    }

    /// Adds an event to the history, at the current time.
    #[inline(always)]
    pub(super) fn note(&mut self, process: Process, what: What) {
        self.history.note(self.schedule.now(), process, what);
    }

    #[inline(always)]
    pub(super) fn note_client(&mut self, client: usize, what: What) {
        self.note(Process::Client(client as u8), what);
    }

    #[inline(always)]
    pub(super) fn note_node(&mut self, node: usize, what: What) {
        self.note(Process::Node(node as u8), what);
    }

    /// Checks that enough nodes back a client's lease, so that no other client can get the lock.
    /// Schedules another check for the time when that backing is expected to end.
    pub(super) fn recheck_lease(&mut self, client: usize) {
        let backing_ends = self.checker.recheck_backing(&self.cluster, client, self.now());
        self.schedule_recheck(client, backing_ends);
    }

    /// Schedules a call of `recheck_lease`, if the checker has named a time for it.
    pub(super) fn schedule_recheck(&mut self, client: usize, at: Option<TrueTime>) {
        if let Some(at) = at {
            self.schedule.add(at, Due::Recheck(client));
        }
    }

    /// Rechecks the holders of all resources.
    pub(super) fn recheck_all_holders(&mut self) {
        for resource in 0..self.settings.resources {
            self.recheck_holders(resource);
        }
    }

    /// Rechecks each client that believes it holds `resource`.
    pub(super) fn recheck_holders(&mut self, resource: usize) {
        if self.checker.is_backing_checked() && self.checker.is_believed(resource) {
            // Client c wants resource c modulo the number of resources.
            for client in (resource..self.clients.len()).step_by(self.settings.resources) {
                self.recheck_lease(client);
            }
        }
    }
}

/// Reads a clock for the history.
pub(super) const fn clock_reading(clock: &Clock, now: TrueTime, ppm: i64) -> What {
    let ahead = clock.read(now).cast_signed().wrapping_sub(now.cast_signed());
    What::Clock { ahead, ppm: ppm as i32 }
}

/// Draws a clock's error, between −`max` and `max`. Bugs tend to show at the two extremes, so each
/// extreme is favoured, with a probability of 5 in 16.
fn draw_clock_error(random: RandomBits, max: i64) -> i64 {
    let [.., for_extreme] = random.split();
    match for_extreme.below(16) {
        0..=4 => max,
        5..=9 => -max,
        _ => {
            // Otherwise pick uniformly: scale 16 other random bits to the whole range.
            let fraction = i64::from((random.as_u64() >> 8) as u16);
            let choices = 2 * max + 1;
            fraction * choices / (1 << u16::BITS) - max
        }
    }
}
