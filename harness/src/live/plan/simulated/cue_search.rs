//! Finds the simulated times at which faults can hit a lock of client 0.
//!
//! On real servers, a fault can wait for a *cue*: client 0 is about to acquire, or has just got its
//! lock. Simulated clients act at random, and faults have fixed times. So this module searches a
//! trial run for an acquire that happens to go like this:
//!
//! ```text
//!                  Acquire                Read                        Lost
//! -- lock is free --|-- no node rejects --|-- held until it expires --|
//!                   acquire_us            granted_us
//! ```
//!
//! The simulator is deterministic, so the final run equals the trial run up to its first fault.

use super::ACQUIRE_US;
use crate::check::{Invariants, Nodes};
use crate::history::{Answered, Event, Process, What};
use crate::live::plan::Cue;
use crate::plan::{self as sim, PlanError};
use crate::sim::World;
use crate::system::System;

/// For how long a lock has to be free before the acquire. The nodes write to disk at the last whole
/// millisecond before it. If they saved an earlier holder's key, a crash would restore that key,
/// and no rival could take the lock.
const MIN_FREE_US: u64 = 1_000;
const NANOS_PER_MICRO: u64 = 1_000;

/// The simulated times that stand in for the cues.
#[derive(Clone, Copy)]
pub(super) struct CueTimes {
    /// Just before client 0 starts its acquire.
    pub(super) acquire_us: u64,
    /// When client 0 has the lock, and has read the resource.
    pub(super) granted_us: u64,
}

impl CueTimes {
    pub(super) const fn all_at(time_us: u64) -> Self {
        Self { acquire_us: time_us, granted_us: time_us }
    }

    pub(super) const fn time_us(self, cue: Cue) -> u64 {
        match cue {
            Cue::Start | Cue::Asking => self.acquire_us,
            Cue::Granted => self.granted_us,
        }
    }
}

/// Runs `trial` until client 0 has got a lock from all nodes, and has held it until it expired.
/// Ignores acquires up to `from_us`.
pub(super) fn find_cues(
    system: &impl System,
    trial: &sim::Plan,
    from_us: u64,
) -> Result<CueTimes, PlanError> {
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
    /// Since when no node has had a key for client 0's resource. `None` while some node has one.
    free_since_us: Option<u64>,
    candidate: Candidate,
}

/// The progress of client 0's current acquire, for as long as it is suitable.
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
            (Process::Client(0), What::Answer { answered: Answered::Rejected, .. }) => {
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

    /// Replaces the candidate with the acquire that begins now. That also discards a lock that was
    /// released before it expired.
    fn on_acquire(&mut self, now_us: u64) {
        let was_free = self.free_since_us.is_some_and(|since| since + MIN_FREE_US < now_us);
        self.candidate = if was_free {
            // The faults have to be active already when the first command is sent.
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
            // A holder may read several times. The last read counts.
            Candidate::Holding(cues) => cues.acquire_us,
        };

        // Faults that target the acquire last `ACQUIRE_US`. Those that target the holder follow.
        let granted_us = now_us.max(acquire_us + ACQUIRE_US);
        self.candidate = Candidate::Holding(CueTimes { acquire_us, granted_us });
    }
}
