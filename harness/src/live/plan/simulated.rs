//! Translates a plan for the simulator, whose faults have fixed times.
//!
//! On real servers, a fault can wait for a *cue*: the acquire or the grant of client 0. The
//! simulator has no cues, but it is deterministic. So a trial run finds out when client 0 acquires
//! and gets its lock, and the faults are then scheduled for those times.
//!
//! ```text
//! 0               cues                                                 horizon_ms
//! |-- no faults --|-- fault phase --|-- recovery: at least one ttl ----|
//!                 |--------------- length_after_cue_us ----------------|
//! ```
//!
//! Here, `Plan` is the plan for real servers, and `sim::Plan` is its translation.

use std::time::Duration;

use redlatch_simulator::internal::{Nodes, World};

use super::{Cue, Fault, First, MAX_RUN, Plan, Work};
use crate::check::Invariants;
use crate::history::{Event, Process, ReplyKind, What};
use crate::live::adapter::Ability;
use crate::plan as sim;
use crate::plan::{Direction, FaultKind, PlanError, Profile, Target};
use crate::sim::System;

/// The maximum duration of an acquire without contention or faults: two round trips.
const ACQUIRE_US: u64 = 3_000;

/// How much simulated time `find_cues` may search.
const MAX_SEARCH_MS: u32 = 3_600_000;

/// The minimum share of locks that are held until they expire.
const MIN_LAPSE_PERMILLE: u16 = 100;

/// How long the lock has to have been free before the acquire that the faults target.
///
/// The simulated nodes write to disk at the last whole millisecond before that acquire. If an
/// earlier holder's key still existed then, a crash would restore it from disk, and no rival could
/// take the lock.
const MIN_FREE_US: u64 = 1_000;

const NANOS_PER_MICRO: u64 = 1_000;

impl Plan {
    /// Returns this plan for a simulated lock that claims these abilities.
    ///
    /// # Errors
    /// [`PlanError`] if it has too many nodes or clients, or a fault that is not simulated.
    pub fn simulated(
        &self,
        system: &impl System,
        abilities: &[Ability],
    ) -> Result<sim::Plan, PlanError> {
        let earliest_start_us = micros(self.work.before_ms);
        let length_us = self.length_after_cue_us();
        if Duration::from_micros(earliest_start_us + length_us) > MAX_RUN {
            return Err(PlanError::new(format!("the plan takes longer than {MAX_RUN:?}")));
        }

        let cues = if self.needs_long_hold() {
            find_cues(system, &self.trial_plan(abilities)?, earliest_start_us)?
        } else {
            CueTimes::all_at(earliest_start_us)
        };

        let mut plan = self.without_faults(abilities);
        plan.faults = self.faults_at(cues);
        plan.shape.horizon_ms = whole_millis(cues.granted_us + length_us);
        // `sync_ms` is the interval between writes to disk. This value schedules a write just
        // before client 0's acquire. The key that the acquire sets then misses that write, so a
        // crash can lose it.
        plan.shape.sync_ms = whole_millis(cues.acquire_us);
        with_strictest_profile(plan)
    }

    /// Returns the plan of the trial run, whose faults come too late to disturb it.
    ///
    /// The faults cannot simply be left out. Simulated clients wait differently if the plan has any
    /// fault, and the trial run has to match the final run up to its first fault.
    fn trial_plan(&self, abilities: &[Ability]) -> Result<sim::Plan, PlanError> {
        let latest_start_us = micros(MAX_SEARCH_MS) - self.length_after_cue_us();

        let mut trial = self.without_faults(abilities);
        trial.faults = self.faults_at(CueTimes::all_at(latest_start_us));
        with_strictest_profile(trial)
    }

    /// Returns how long the run continues after the faults have been triggered.
    fn length_after_cue_us(&self) -> u64 {
        let Work { during_ms, after_ms, .. } = self.work;
        let fault_ends = self.faults.iter().map(|fault| micros(fault.at_ms) + micros(fault.for_ms));
        let fault_phase_us = fault_ends.fold(micros(during_ms), u64::max);

        // Continue for at least one ttl after the faults. All holders release at the end of the
        // run, so a lock that a fault has hit must have expired before then.
        fault_phase_us + micros(self.shape.ttl_ms.max(after_ms))
    }

    /// Returns `true` if the faults need client 0 to hold a lock for a long time. A simulated
    /// client does that only by chance.
    fn needs_long_hold(&self) -> bool {
        let is_slow_holder = self.work.first == First::Slow;
        let waits_for_client = self.faults.iter().any(|fault| fault.when != Cue::Start);
        is_slow_holder || waits_for_client
    }

    /// Translates the faults, each timed from its cue.
    fn faults_at(&self, cues: CueTimes) -> Vec<sim::Fault> {
        self.faults.iter().map(|fault| translate_fault(fault, cues.time_us(fault.when))).collect()
    }

    /// Translates the sizes, the timeouts and the workload.
    fn without_faults(&self, abilities: &[Ability]) -> sim::Plan {
        let super::Shape { nodes, clients, ttl_ms, wait_ms, node_timeout_ms, .. } = self.shape;
        let can = |ability| abilities.contains(&ability);
        let defaults = sim::Shape::calm();

        let shape = sim::Shape {
            nodes,
            clients,
            // Use fewer resources than clients: a simulated client uses only one resource, and
            // client 0 needs a rival.
            resources: self.shape.resources.min(clients.saturating_sub(1)).max(1),
            // The length of the trial run. `simulated` shortens it for the final plan.
            horizon_ms: MAX_SEARCH_MS,
            ttl_ms,
            node_timeout_ms,
            retries: sim::Retries {
                // As on real servers, an acquire is limited only by its wait time.
                max_attempts: u32::MAX,
                wait_ms: Some(wait_ms),
                ..defaults.retries
            },
            // Waiters queue on the nodes, as in Redlatch.
            queues: true,
            fenced: can(Ability::Fence),
            restart_guard_ms: can(Ability::Guard).then_some(ttl_ms),
            work: self.simulated_workload(abilities),
            ..defaults
        };
        // The profile is a placeholder, which `with_strictest_profile` replaces.
        sim::Plan { shape, ..sim::Plan::calm(self.seed, Profile::Synchronous) }
    }

    fn simulated_workload(&self, abilities: &[Ability]) -> sim::Work {
        let (_, max_hold_ms) = self.work.hold_ms;
        let (_, max_rest_ms) = self.work.rest_ms;
        let can_extend = abilities.contains(&Ability::Extend);

        sim::Work {
            // Allow the pauses between locks to be as long as the holds. `find_cues` looks for an
            // acquire of a lock that is free, so the lock must not always be held.
            think_ms: max_rest_ms.max(max_hold_ms),
            // Let some locks be held until they expire, because `find_cues` looks for such a lock.
            lapse_permille: self.work.lapse_permille.max(MIN_LAPSE_PERMILLE),
            hold_ms: max_hold_ms,
            extend_permille: if can_extend { self.work.extend_permille } else { 0 },
            // The workload on real servers never cancels an acquire.
            cancel_permille: 0,
            // Each holder reads the resource, and later writes it without checking its lock.
            access_permille: 1_000,
            careless: true,
        }
    }
}

/// Gives a plan the strictest profile, or set of assumptions, that allows its faults.
fn with_strictest_profile(mut plan: sim::Plan) -> Result<sim::Plan, PlanError> {
    // The strictest profile comes first. `checked` fails if a fault contradicts the profile.
    for profile in Profile::ALL {
        plan.profile = profile;
        if plan.validate().is_ok() {
            break;
        }
    }

    // If no profile fits, return the error of the last and most lenient one.
    plan.validate()?;
    Ok(plan)
}

fn whole_millis(micros: u64) -> u32 {
    (micros / 1_000).try_into().unwrap_or(u32::MAX)
}

fn micros(millis: u32) -> u64 {
    u64::from(millis) * 1_000
}

/// The simulated times that stand in for the cues.
#[derive(Clone, Copy)]
struct CueTimes {
    /// Just before client 0 starts its acquire.
    acquire_us: u64,
    /// When client 0 has the lock, and has read the resource.
    granted_us: u64,
}

impl CueTimes {
    const fn all_at(time_us: u64) -> Self {
        Self { acquire_us: time_us, granted_us: time_us }
    }

    const fn time_us(self, cue: Cue) -> u64 {
        match cue {
            Cue::Start | Cue::Asking => self.acquire_us,
            Cue::Granted => self.granted_us,
        }
    }
}

/// Runs `trial` until client 0 has got a lock from all nodes, and has held it until it expired.
/// Ignores acquires up to `from_us`.
///
/// Simulated clients act at random, so this function searches for an acquire that happens to go
/// like this:
///
/// ```text
///                  Acquire                Read                        Lost
/// -- lock is free --|-- no node rejects --|-- held until it expires --|
///                   acquire_us            granted_us
/// ```
///
/// The simulator is deterministic, so the final run equals the trial run up to its first fault.
fn find_cues(system: &impl System, trial: &sim::Plan, from_us: u64) -> Result<CueTimes, PlanError> {
    // The resource that client 0 locks.
    let resource = 0;
    let mut world = World::new(system, trial, Invariants::NONE)?;
    let mut search = CueSearch { from_us, free_since_us: None, candidate: Candidate::Unsuitable };
    let mut events_seen = 0;

    while world.step() {
        let now_ns = world.now();
        let mut nodes = 0..usize::from(trial.shape.nodes);
        let is_lock_free = nodes.all(|node| world.nodes().owner(node, resource, now_ns).is_none());
        search.track_free_time(is_lock_free, now_ns / NANOS_PER_MICRO);

        let events = world.history().events();
        for event in &events[events_seen..] {
            if let Some(cues) = search.handle(event) {
                return Ok(cues);
            }
        }
        events_seen = events.len();
    }

    Err(PlanError::new("client 0 never held a lock to its end, which the faults wait for"))
}

/// Follows the acquires of client 0 through a trial run.
struct CueSearch {
    /// Acquires up to this time are ignored.
    from_us: u64,
    /// The time since which no node has had a key for client 0's resource. `None` while some node
    /// has the key.
    free_since_us: Option<u64>,
    candidate: Candidate,
}

/// The progress of client 0's current acquire, as long as it matches the diagram at `find_cues`.
#[derive(Clone, Copy)]
enum Candidate {
    /// There is no acquire yet, or it does not match the diagram above.
    Unsuitable,
    Acquiring {
        acquire_us: u64,
    },
    Holding(CueTimes),
}

impl CueSearch {
    /// Keeps `free_since_us` up to date.
    fn track_free_time(&mut self, is_lock_free: bool, now_us: u64) {
        if is_lock_free {
            self.free_since_us.get_or_insert(now_us);
        } else {
            self.free_since_us = None;
        }
    }

    /// Returns the cues if this event is the expiry of a suitable lock.
    fn handle(&mut self, event: &Event) -> Option<CueTimes> {
        let now_us = event.time / NANOS_PER_MICRO;

        match (event.process, event.what) {
            (Process::Client(0), What::Acquire { .. }) if now_us > self.from_us => {
                self.on_acquire(now_us)
            }
            (Process::Client(0), What::Reply { answered: ReplyKind::Rejected, .. }) => {
                self.candidate = Candidate::Unsuitable;
            }
            (_, What::Read { client: 0, .. }) => self.on_read(now_us),
            // No fault has begun yet, so a loss is an expiry.
            (Process::Client(0), What::Lost { .. }) => {
                if let Candidate::Holding(cues) = self.candidate {
                    return Some(cues);
                }
            }
            _ => {}
        }
        None
    }

    /// Makes the acquire that begins now the candidate. This discards the previous candidate, such
    /// as a lock that was released before it expired.
    fn on_acquire(&mut self, now_us: u64) {
        let was_free = self.free_since_us.is_some_and(|since| since + MIN_FREE_US < now_us);
        self.candidate = if was_free {
            // Put the cue 1 µs early, so that the faults are active when the first command is sent.
            Candidate::Acquiring { acquire_us: now_us - 1 }
        } else {
            Candidate::Unsuitable
        };
    }

    /// Handles a read of the resource, which shows that the client has the lock.
    fn on_read(&mut self, now_us: u64) {
        let acquire_us = match self.candidate {
            Candidate::Unsuitable => return,
            Candidate::Acquiring { acquire_us } => acquire_us,
            // A holder may read several times. Keep the time of its acquire, and move `granted_us`
            // to the latest read.
            Candidate::Holding(cues) => cues.acquire_us,
        };

        // Put the `Granted` cue at least `ACQUIRE_US` after the acquire. Faults that target the
        // acquire last that long, and must have ended before the faults that target the holder
        // begin.
        let granted_us = now_us.max(acquire_us + ACQUIRE_US);
        self.candidate = Candidate::Holding(CueTimes { acquire_us, granted_us });
    }
}

/// Translates a fault that is triggered at the simulated time `trigger_us`.
///
/// Most kinds of fault exist both on real servers and in the simulator. A fault that needs a proxy
/// or another program is replaced by a kind with a similar effect. A fault that lasts until client
/// 0 has got its lock gets a fixed duration instead: `ACQUIRE_US`, the time that one acquire takes.
fn translate_fault(fault: &Fault, trigger_us: u64) -> sim::Fault {
    sim::Fault {
        at_us: trigger_us + micros(fault.at_ms),
        for_us: simulated_duration_us(fault),
        target: fault.target,
        kind: simulated_kind(fault),
    }
}

fn simulated_kind(fault: &Fault) -> FaultKind {
    match (fault.kind, fault.target) {
        // On real servers, the proxy holds a command back until the fault ends, so simulate a delay
        // of that length. If the proxy also resets the connection, later commands can overtake the
        // held one, which is `Reorder`.
        (FaultKind::HoldRequest { reset }, _) => {
            let by_us = micros(fault.for_ms).try_into().unwrap_or(u32::MAX);
            if reset { FaultKind::Reorder { by_us } } else { FaultKind::Slow { by_us } }
        }
        (FaultKind::DropReply | FaultKind::ResetReply, _) => {
            FaultKind::Cut { direction: Direction::Replies }
        }
        // In the simulator, `Refuse` makes a node reply with errors to all clients, so use `Cut` to
        // cut off a single client. `Refuse` does suit `ReadOnly` and `OccupyKey` below, because
        // with those faults a node grants no lock to any client.
        (FaultKind::Refuse, Target::Client(_) | Target::Link(..)) => {
            FaultKind::Cut { direction: Direction::Both }
        }
        (FaultKind::ReadOnly | FaultKind::OccupyKey, _) => FaultKind::Refuse,
        (kind, _) => kind,
    }
}

fn simulated_duration_us(fault: &Fault) -> u64 {
    match (fault.kind, fault.target) {
        // These faults affect one acquire, which is delayed, finds its key taken, or is not
        // replicated.
        (FaultKind::HoldRequest { .. } | FaultKind::OccupyKey | FaultKind::Failover, _) => {
            ACQUIRE_US
        }
        // A killed client is never restarted.
        (FaultKind::Crash { .. }, Target::Client(_)) => micros(u32::MAX),
        _ => micros(fault.for_ms),
    }
}
