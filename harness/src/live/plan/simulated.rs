//! Translates a plan for the simulator, whose faults have fixed times.
//!
//! On real servers, a fault can wait for a *cue*: client 0 is about to acquire, or has just got its
//! lock. The simulator has no cues, but it is deterministic. So a trial run finds out when client 0
//! takes these steps, and the faults are then scheduled for those times.

use std::time::Duration;

use super::{Cue, Fault, First, MAX_RUN, Plan, Work};
use crate::check::{Invariants, Nodes};
use crate::history::{Answered, Event, Process, What};
use crate::live::adapter::Ability;
use crate::plan::{self as sim, Direction, FaultKind, PlanError, Profile, Target};
use crate::sim::World;
use crate::system::System;

/// The longest acquire without a rival or a fault: two round trips.
const ACQUIRE_US: u64 = 3_000;
/// For how long a lock has to be free before its cue. Nodes write to disk at a whole millisecond,
/// and an earlier key that came back from there would still keep rivals out.
const MIN_FREE_US: u64 = 1_000;
/// How much simulated time `find_cues` may search.
const MAX_SEARCH_MS: u32 = 3_600_000;
/// The minimum share of locks that are held until they expire.
const MIN_LAPSE_PERMILLE: u16 = 100;

impl Plan {
    /// Returns this plan for a simulated lock that claims these abilities.
    ///
    /// # Errors
    /// [`PlanError`] if it has too many nodes or clients, or a fault that is not simulated.
    #[cfg_attr(not(all_promised), doc(hidden))]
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

        let mut plan = self.without_faults(abilities);
        let cues = if self.needs_long_hold() {
            // The faults affect how clients wait, so the trial run includes them, at its very end.
            let end_of_search = CueTimes::all_at(micros(MAX_SEARCH_MS) - length_us);
            plan.faults = self.faults_at(end_of_search);
            find_cues(system, &with_strictest_profile(plan.clone())?, earliest_start_us)?
        } else {
            CueTimes::all_at(earliest_start_us)
        };

        plan.faults = self.faults_at(cues);
        plan.shape.horizon_ms = whole_millis(cues.granted_us + length_us);
        // The nodes last write to disk before client 0 starts its acquire.
        plan.shape.sync_ms = whole_millis(cues.acquire_us);
        with_strictest_profile(plan)
    }

    /// Returns for how long the run continues after the faults have been triggered.
    fn length_after_cue_us(&self) -> u64 {
        let Work { during_ms, after_ms, .. } = self.work;
        let fault_ends = self.faults.iter().map(|fault| micros(fault.at_ms) + micros(fault.for_ms));
        let fault_phase_us = fault_ends.fold(micros(during_ms), u64::max);

        // At the end all holders release, so a lock that a fault has hit must have expired by then.
        fault_phase_us + micros(self.shape.ttl_ms.max(after_ms))
    }

    /// Whether the faults need client 0 to hold a lock for long, which it does only by chance.
    fn needs_long_hold(&self) -> bool {
        self.work.first == First::Slow || self.faults.iter().any(|fault| fault.when != Cue::Start)
    }

    fn faults_at(&self, cues: CueTimes) -> Vec<sim::Fault> {
        self.faults.iter().map(|fault| fault.simulated(cues.time_us(fault.when))).collect()
    }

    /// Translates the sizes, the timeouts and the workload.
    fn without_faults(&self, abilities: &[Ability]) -> sim::Plan {
        let super::Shape { nodes, clients, ttl_ms, wait_ms, node_timeout_ms, .. } = self.shape;
        let can = |ability| abilities.contains(&ability);
        let (_, max_hold_ms) = self.work.hold_ms;
        let (_, max_rest_ms) = self.work.rest_ms;
        let calm = sim::Shape::calm();

        let shape = sim::Shape {
            nodes,
            clients,
            // A simulated client keeps to one resource, and client 0 needs a rival.
            resources: self.shape.resources.min(clients.saturating_sub(1)).max(1),
            horizon_ms: MAX_SEARCH_MS,
            ttl_ms,
            node_timeout_ms,
            retries: sim::Retries {
                max_attempts: u32::MAX,
                wait_ms: Some(wait_ms),
                ..calm.retries
            },
            queues: true,
            fenced: can(Ability::Fence),
            restart_guard_ms: can(Ability::Guard).then_some(ttl_ms),
            // Cues need a lock that is free at times, and at times held to its end.
            work: sim::Work {
                think_ms: max_rest_ms.max(max_hold_ms),
                hold_ms: max_hold_ms,
                extend_permille: if can(Ability::Extend) { self.work.extend_permille } else { 0 },
                access_permille: 1_000,
                lapse_permille: self.work.lapse_permille.max(MIN_LAPSE_PERMILLE),
                cancel_permille: 0,
                careless: true,
            },
            ..calm
        };
        sim::Plan { shape, ..sim::Plan::calm(self.seed, Profile::Synchronous) }
    }
}

/// Gives a plan the strictest profile, or set of assumptions, that allows its faults.
fn with_strictest_profile(mut plan: sim::Plan) -> Result<sim::Plan, PlanError> {
    for profile in Profile::ALL {
        plan.profile = profile;
        if plan.checked().is_ok() {
            break;
        }
    }
    plan.checked().map(|()| plan)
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
///
/// Moving the faults to the times of that lock does not change the run before them.
fn find_cues(system: &impl System, trial: &sim::Plan, from_us: u64) -> Result<CueTimes, PlanError> {
    let mut world = World::new(system, trial, Invariants::NONE)?;
    let mut search = CueSearch { from_us, ..CueSearch::default() };
    let mut events_seen = 0;

    while world.step() {
        let now_ns = world.now();
        let mut nodes = 0..usize::from(trial.shape.nodes);
        let is_lock_free = nodes.all(|node| world.nodes().owner(node, 0, now_ns).is_none());
        if is_lock_free {
            search.free_since_us.get_or_insert(now_ns / 1_000);
        } else {
            search.free_since_us = None;
        }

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
#[derive(Default)]
struct CueSearch {
    /// Acquires up to this time are ignored.
    from_us: u64,
    /// Since when no node has had a key for client 0's resource.
    free_since_us: Option<u64>,
    /// Just before the current acquire. `None` if that acquire is unsuitable.
    acquire_us: Option<u64>,
    /// When the current acquire had its lock. `None` until then.
    granted_us: Option<u64>,
}

impl CueSearch {
    /// Returns the cues if this event is the expiry of a suitable lock.
    fn handle(&mut self, event: &Event) -> Option<CueTimes> {
        let now_us = event.time / 1_000;

        match (event.process, event.what) {
            (Process::Client(0), What::Acquire { .. }) if now_us > self.from_us => {
                let was_free = self.free_since_us.is_some_and(|since| since + MIN_FREE_US < now_us);
                self.acquire_us = if was_free { Some(now_us - 1) } else { None };
                self.granted_us = None;
            }
            // The client does not get all nodes.
            (Process::Client(0), What::Answer { answered: Answered::Rejected, .. }) => {
                self.acquire_us = None;
            }
            (_, What::Read { client: 0, .. }) => {
                self.granted_us = self.acquire_us.map(|start| now_us.max(start + ACQUIRE_US));
            }
            (Process::Client(0), What::Lost { .. }) => {
                let acquire_us = self.acquire_us?;
                let granted_us = self.granted_us?;
                return Some(CueTimes { acquire_us, granted_us });
            }
            _ => {}
        }
        None
    }
}

impl Fault {
    /// Translates the fault for the simulator. A fault that needs a proxy or another program is
    /// replaced by one with a similar effect.
    fn simulated(&self, cue_us: u64) -> sim::Fault {
        let lasts_us = micros(self.for_ms);
        let by_us = lasts_us.try_into().unwrap_or(u32::MAX);
        let cut = |direction| (FaultKind::Cut { direction }, lasts_us);

        let (kind, for_us) = match (self.kind, self.target) {
            // Only the messages of one acquire are delayed, by the duration of the original fault.
            (FaultKind::HoldRequest { reset: false }, _) => (FaultKind::Slow { by_us }, ACQUIRE_US),
            (FaultKind::HoldRequest { reset: true }, _) => {
                (FaultKind::Reorder { by_us }, ACQUIRE_US)
            }
            (FaultKind::DropReply | FaultKind::ResetReply, _) => cut(Direction::Replies),
            (FaultKind::Refuse, Target::Client(_) | Target::Link(..)) => cut(Direction::Both),
            // A killed client is never restarted.
            (kind @ FaultKind::Crash { .. }, Target::Client(_)) => (kind, micros(u32::MAX)),
            (FaultKind::ReadOnly, _) => (FaultKind::Refuse, lasts_us),
            (FaultKind::OccupyKey, _) => (FaultKind::Refuse, ACQUIRE_US),
            (FaultKind::Failover, _) => (FaultKind::Failover, ACQUIRE_US),
            (kind, _) => (kind, lasts_us),
        };

        sim::Fault { at_us: cue_us + micros(self.at_ms), for_us, target: self.target, kind }
    }
}

fn whole_millis(micros: u64) -> u32 {
    (micros / 1_000).try_into().unwrap_or(u32::MAX)
}

fn micros(millis: u32) -> u64 {
    u64::from(millis) * 1_000
}
