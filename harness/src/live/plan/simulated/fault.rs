//! Translates a fault for real servers into a fault for the simulator.
//!
//! Most kinds exist in both. One that needs a proxy or another program is replaced by a kind with a
//! similar effect. One that lasts until client 0 has got its lock gets a fixed duration instead:
//! `ACQUIRE_US`, the time that one acquire takes.

use super::{ACQUIRE_US, micros};
use crate::live::plan::Fault;
use crate::plan::{self as sim, Direction, FaultKind, Target};

/// Translates a fault that is triggered at the simulated time `trigger_us`.
pub(super) fn translate(fault: &Fault, trigger_us: u64) -> sim::Fault {
    sim::Fault {
        at_us: trigger_us + micros(fault.at_ms),
        for_us: simulated_duration_us(fault),
        target: fault.target,
        kind: simulated_kind(fault),
    }
}

fn simulated_kind(fault: &Fault) -> FaultKind {
    match (fault.kind, fault.target) {
        // A proxy would hold a command back until the fault ends. If it also resets the connection,
        // later commands can overtake that one.
        (FaultKind::HoldRequest { reset }, _) => {
            let by_us = micros(fault.for_ms).try_into().unwrap_or(u32::MAX);
            if reset { FaultKind::Reorder { by_us } } else { FaultKind::Slow { by_us } }
        }
        (FaultKind::DropReply | FaultKind::ResetReply, _) => {
            FaultKind::Cut { direction: Direction::Replies }
        }
        // In the simulator, `Refuse` makes a node answer the commands of all clients with errors.
        // So it cannot cut off one client, but it can stand in for a node that grants no lock.
        (FaultKind::Refuse, Target::Client(_) | Target::Link(..)) => {
            FaultKind::Cut { direction: Direction::Both }
        }
        (FaultKind::ReadOnly | FaultKind::OccupyKey, _) => FaultKind::Refuse,
        (kind, _) => kind,
    }
}

fn simulated_duration_us(fault: &Fault) -> u64 {
    match (fault.kind, fault.target) {
        // These affect one acquire: it is delayed, finds its key taken, or is not replicated.
        (FaultKind::HoldRequest { .. } | FaultKind::OccupyKey | FaultKind::Failover, _) => {
            ACQUIRE_US
        }
        // A killed client is never restarted.
        (FaultKind::Crash { .. }, Target::Client(_)) => micros(u32::MAX),
        _ => micros(fault.for_ms),
    }
}
