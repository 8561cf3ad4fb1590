//! Translates a plan for the simulator, whose faults have fixed times.
//!
//! On real servers, a fault can wait for a *cue*: client 0 is about to acquire, or has just got its
//! lock. The simulator has no cues, but it is deterministic. So a trial run finds out when client 0
//! takes these steps, and the faults are then scheduled for those times.
//!
//! ```text
//! 0               cues                                                 horizon_ms
//! |-- no faults --|-- fault phase --|-- recovery: at least one ttl ----|
//!                 |--------------- length_after_cue_us ----------------|
//! ```
//!
//! Here, `Plan` is the plan for real servers, and `sim::Plan` is its translation.

mod cue_search;
mod fault;

use std::time::Duration;

use self::cue_search::{CueTimes, find_cues};
use super::{Cue, First, MAX_RUN, Plan, Work};
use crate::live::adapter::Ability;
use crate::plan::{self as sim, PlanError, Profile};
use crate::system::System;

/// The longest acquire without a rival or a fault: two round trips.
const ACQUIRE_US: u64 = 3_000;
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

        let cues = if self.needs_long_hold() {
            find_cues(system, &self.trial_plan(abilities)?, earliest_start_us)?
        } else {
            CueTimes::all_at(earliest_start_us)
        };

        let mut plan = self.without_faults(abilities);
        plan.faults = self.faults_at(cues);
        plan.shape.horizon_ms = whole_millis(cues.granted_us + length_us);
        // `sync_ms` is the interval between writes to disk. This puts a write just before client
        // 0's acquire, so that a crash can lose its key.
        plan.shape.sync_ms = whole_millis(cues.acquire_us);
        with_strictest_profile(plan)
    }

    /// Returns the plan of the trial run, whose faults come too late to disturb it.
    ///
    /// The faults cannot be left out: their mere presence changes how simulated clients wait, and
    /// the trial has to match the final run.
    fn trial_plan(&self, abilities: &[Ability]) -> Result<sim::Plan, PlanError> {
        let latest_start_us = micros(MAX_SEARCH_MS) - self.length_after_cue_us();

        let mut trial = self.without_faults(abilities);
        trial.faults = self.faults_at(CueTimes::all_at(latest_start_us));
        with_strictest_profile(trial)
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
        let is_slow_holder = self.work.first == First::Slow;
        let waits_for_client = self.faults.iter().any(|fault| fault.when != Cue::Start);
        is_slow_holder || waits_for_client
    }

    /// Translates the faults, each timed from its cue.
    fn faults_at(&self, cues: CueTimes) -> Vec<sim::Fault> {
        self.faults.iter().map(|fault| fault::translate(fault, cues.time_us(fault.when))).collect()
    }

    /// Translates the sizes, the timeouts and the workload.
    fn without_faults(&self, abilities: &[Ability]) -> sim::Plan {
        let super::Shape { nodes, clients, ttl_ms, wait_ms, node_timeout_ms, .. } = self.shape;
        let can = |ability| abilities.contains(&ability);
        let defaults = sim::Shape::calm();

        let shape = sim::Shape {
            nodes,
            clients,
            // A simulated client keeps to one resource, and client 0 needs a rival.
            resources: self.shape.resources.min(clients.saturating_sub(1)).max(1),
            // The length of the trial run. `simulated` shortens it for the final plan.
            horizon_ms: MAX_SEARCH_MS,
            ttl_ms,
            node_timeout_ms,
            retries: sim::Retries {
                // As on real servers, only its wait limits an acquire.
                max_attempts: u32::MAX,
                wait_ms: Some(wait_ms),
                ..defaults.retries
            },
            // Waiters queue on the nodes, as those of Redlatch do.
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
            // The trial run needs a lock that is free at times, so pauses last as long as holds.
            think_ms: max_rest_ms.max(max_hold_ms),
            // It also needs a lock that is held until it expires.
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
        if plan.checked().is_ok() {
            break;
        }
    }

    // If no profile fits, return the error of the last and most lenient one.
    plan.checked()?;
    Ok(plan)
}

fn whole_millis(micros: u64) -> u32 {
    (micros / 1_000).try_into().unwrap_or(u32::MAX)
}

fn micros(millis: u32) -> u64 {
    u64::from(millis) * 1_000
}
