//! Implements `Rehearsal::during`, which makes sure that faults really affect the user's work.
//!
//! A test that passes proves nothing if its faults have missed. Each scenario affects the first
//! node, in one of two ways:
//!
//! - It destroys a lock in an instant, as `flush` does. The caller has to hold the lock already,
//!   which is checked before the work begins.
//! - It disturbs commands for a while, as `node-hung` does. The work has to request a lock in that
//!   time, which is checked afterwards.
//!
//! Some scenarios leave the holder a bare majority, so that it needs the first node. To do that,
//! the fault `OccupyKey` sets the lock's key on the nodes outside that majority. That has to happen
//! before the acquire, but the user's code does not wait for it. So `OccupyKey` is not injected
//! here, and the held lock is deleted from those nodes instead.

use std::thread;
use std::time::{Duration, Instant};

use super::{Rehearsal, destroys_locks_immediately};
use crate::live::plan::Plan;
use crate::live::proxy::Command;
use crate::live::run::{self, RunError};
use crate::live::{POLL_INTERVAL, inject};
use crate::plan::{FaultKind, Keep, Target};

const MICROS_PER_MILLI: i64 = 1_000;
/// A clock jump is lengthened by this many times the lock's remaining ttl, so that the key expires.
/// A factor of 1 would not be enough: a renewal may raise the ttl between the reading and the jump.
const JUMP_TTLS: i64 = 2;
/// How long to wait for the first node to store a lock that a majority has already granted.
const SLOW_NODE_TIMEOUT: Duration = Duration::from_secs(2);
/// Commands that clients send without taking a lock.
const KEYLESS_COMMANDS: [&str; 7] = ["AUTH", "CLIENT", "HELLO", "INFO", "PING", "SCRIPT", "SELECT"];

const NO_LOCK_HELD: &str = "there is no lock to destroy. Call `during` while you hold one, and \
    name its key with `with_keys`";
const NO_LOCK_REQUESTED: &str = "the run proved nothing, because the work asked for no lock in \
    time. It has to take its servers from `urls()`, and lock within a second";
const NO_COMMAND_HIT: &str = "the run proved nothing, because the fault met no command of a lock";

/// Whether the faults have affected the work.
enum Exposure<T> {
    /// The faults hit the work, so the work's output counts.
    Hit(T),
    /// The faults missed the work, for this reason.
    Missed(&'static str),
}

/// Work that has run under faults.
struct FinishedWork<T> {
    output: T,
    began: Duration,
    /// Whether the work used the first node before the faults ended.
    was_in_time: bool,
    has_fault_fired: bool,
}

impl<T> FinishedWork<T> {
    fn require_fired_fault(self) -> Exposure<T> {
        if self.has_fault_fired {
            Exposure::Hit(self.output)
        } else {
            Exposure::Missed(NO_COMMAND_HIT)
        }
    }
}

impl Rehearsal {
    /// Runs `work` under the faults of a scenario, and fails if they cannot have affected it.
    pub(super) async fn expose_to_faults<T>(
        &self,
        scenario: &str,
        seed: u64,
        work: impl Future<Output = T>,
    ) -> Result<T, RunError> {
        let plan = self.plan(scenario, seed)?;
        let exposure = if plan.faults.iter().any(destroys_locks_immediately) {
            self.destroy_held_lock(plan, work).await?
        } else {
            self.disturb_commands(scenario, plan, work).await?
        };

        match exposure {
            Exposure::Hit(output) => Ok(output),
            Exposure::Missed(why) => {
                Err(RunError::Unknown(format!("{scenario}, seed {seed:#x}: {why}")))
            }
        }
    }

    /// Aims the faults at the lock that the caller holds, and runs `work`.
    async fn destroy_held_lock<T>(
        &self,
        mut plan: Plan,
        work: impl Future<Output = T>,
    ) -> Result<Exposure<T>, RunError> {
        reject_restart_from_disk(&plan)?;
        let Some(key) = self.held_key()? else { return Ok(Exposure::Missed(NO_LOCK_HELD)) };
        self.lengthen_clock_jumps(&mut plan, key)?;
        self.leave_bare_majority(&plan, key)?;

        let finished = self.run_work(plan, work).await?;
        Ok(finished.require_fired_fault())
    }

    /// Runs `work`, and checks that it has tried to lock while the faults lasted.
    async fn disturb_commands<T>(
        &self,
        scenario: &str,
        plan: Plan,
        work: impl Future<Output = T>,
    ) -> Result<Exposure<T>, RunError> {
        let keeps_granting_locks = run::scenario(scenario)?.adjusted_to(&plan).needs_progress;
        let finished = self.run_work(plan, work).await?;

        let has_tried_to_lock = if keeps_granting_locks {
            self.may_have_locked_since(finished.began) && finished.was_in_time
        } else {
            // Don't require a lock command: if the faults prevent all locks, a correct client may
            // not get beyond its handshake.
            finished.was_in_time
        };
        if has_tried_to_lock {
            Ok(finished.require_fired_fault())
        } else {
            Ok(Exposure::Missed(NO_LOCK_REQUESTED))
        }
    }

    /// Begins the faults, runs `work`, and waits until the faults have ended.
    async fn run_work<T>(
        &self,
        mut plan: Plan,
        work: impl Future<Output = T>,
    ) -> Result<FinishedWork<T>, RunError> {
        // Leave out `OccupyKey`, which `leave_bare_majority` replaces.
        plan.faults.retain(|fault| fault.kind != FaultKind::OccupyKey);
        let faults = plan.faults.clone();
        let running_faults = self.carry_out(plan)?;

        // A *use* is a connection or a command that the proxy of a node has seen.
        let uses_before = self.link(0).uses();
        let began = self.origin.elapsed();
        let output = work.await;
        let injection = running_faults.join().await?;

        // A scenario without faults, such as `calm`, cannot miss the work, and passes both checks.
        let is_calm = faults.is_empty();
        Ok(FinishedWork {
            output,
            began,
            was_in_time: is_calm || injection.first_link_uses_at_end > uses_before,
            has_fault_fired: is_calm || inject::has_fired(&faults, &injection.records),
        })
    }

    /// Takes the first of the keys that were passed to `with_keys`, waits until node 0 has it, and
    /// returns it. Returns `None` if no key was given, or it does not appear within
    /// `SLOW_NODE_TIMEOUT`.
    ///
    /// The wait is needed because a grant takes only a majority, so the first node may store the
    /// key a little later.
    fn held_key(&self) -> Result<Option<&str>, RunError> {
        let Some(key) = self.keys.first() else { return Ok(None) };

        let deadline = Instant::now() + SLOW_NODE_TIMEOUT;
        while !self.nodes[0].query::<bool>(&["EXISTS", key])? {
            if Instant::now() >= deadline {
                return Ok(None);
            }
            thread::sleep(POLL_INTERVAL);
        }
        Ok(Some(key))
    }

    /// Lengthens each clock jump in `plan`, so that it makes `key` expire. The planned jump may be
    /// too short, because the plan does not know the user's ttl.
    fn lengthen_clock_jumps(&self, plan: &mut Plan, key: &str) -> Result<(), RunError> {
        let left_ms: i64 = self.nodes[0].query(&["PTTL", key])?;
        for fault in &mut plan.faults {
            if let FaultKind::Jump { by_us } = &mut fault.kind {
                // `PTTL` is negative for a key that is missing or never expires.
                let left_us = left_ms.max(0) * MICROS_PER_MILLI;
                *by_us += JUMP_TTLS * left_us;
            }
        }
        Ok(())
    }

    /// Leaves the lock on a bare majority, by deleting `key` from the nodes that the plan's
    /// `OccupyKey` faults target.
    ///
    /// This lets a fault of the first node destroy the lock. A lock on five of five nodes would
    /// survive that fault, but a lock on three of five does not.
    fn leave_bare_majority(&self, plan: &Plan, key: &str) -> Result<(), RunError> {
        for fault in &plan.faults {
            if fault.kind == FaultKind::OccupyKey
                && let Target::Node(node) = fault.target
            {
                self.nodes[usize::from(node)].command(&["DEL", key])?;
            }
        }
        Ok(())
    }

    /// Returns `true` if the client may have used a lock after `since`. Also returns `true` if the
    /// log is incomplete, because it may have missed a lock command.
    fn may_have_locked_since(&self, since: Duration) -> bool {
        let log = self.log();
        let mut recent = log.commands.iter().filter(|logged| logged.seen >= since);
        log.missed > 0 || recent.any(|logged| !is_keyless(&logged.command))
    }
}

/// Rejects a plan with a crash that loses only unsynced writes. The lock that the caller holds may
/// already be on disk, and would survive such a crash.
fn reject_restart_from_disk(plan: &Plan) -> Result<(), RunError> {
    if plan.has(FaultKind::Crash { keep: Keep::Synced }) {
        let why = "this fault has to begin before the lock is taken: use `restart-without-data`";
        return Err(RunError::Plan(why.to_owned()));
    }
    Ok(())
}

fn is_keyless(command: &Command) -> bool {
    KEYLESS_COMMANDS.iter().any(|name| command.is(name))
}
