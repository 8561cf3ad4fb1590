//! The building blocks from which `faults` composes the faults of each scenario.
//!
//! A fault starts `at_ms` after its cue, and lasts `for_ms`.

use std::ops::RangeInclusive;

use fastrand::Rng;

use crate::live::judge::HANG_TOLERANCE;
use crate::live::plan::{Cue, Fault, Shape};
use crate::plan::{FaultKind, Target};

/// The time from a grant to a fault that has to hit its holder.
pub(super) const SOON_AFTER_GRANT_MS: RangeInclusive<u32> = 1..=10;
/// A call counts as hung if it exceeds the ttl plus its wait time by this much.
pub(super) const HANG_TOLERANCE_MS: u32 = HANG_TOLERANCE.as_millis() as u32;

/// Creates faults that suit the sizes and timeouts of a plan.
#[derive(Clone, Copy, Debug)]
pub(super) struct FaultBuilder {
    pub(super) shape: Shape,
}

impl FaultBuilder {
    /// Creates a fault of the default duration that begins at its trigger.
    pub(super) const fn fault(&self, when: Cue, target: Target, kind: FaultKind) -> Fault {
        Fault { when, at_ms: 0, for_ms: self.default_duration_ms(), target, kind }
    }

    /// Creates a fault of the default duration that begins early in the fault phase.
    pub(super) fn after_random_delay(
        &self,
        rng: &mut Rng,
        target: Target,
        kind: FaultKind,
    ) -> Fault {
        Fault { at_ms: self.jitter_ms(rng), ..self.fault(Cue::Start, target, kind) }
    }

    /// Creates a fault of node 0, during which the other nodes have to keep granting locks.
    /// `grace_ms` is extra time at the start of the fault, in which no grant is required.
    pub(super) fn failed_node(&self, rng: &mut Rng, kind: FaultKind, grace_ms: u32) -> Fault {
        let fault = self.after_random_delay(rng, Target::Node(0), kind);
        if self.shape.nodes == 1 {
            return fault;
        }

        // Make the fault long enough for each client to wait for a lock three times, so that the
        // judge can tell a single lucky grant from real progress.
        Fault { for_ms: grace_ms + self.shape.ttl_ms * 5 / 2, ..fault }
    }

    /// Creates an instantaneous fault that happens just after client 0 has acquired its lock.
    pub(super) fn just_after_grant(&self, rng: &mut Rng, target: Target, kind: FaultKind) -> Fault {
        Fault { when: Cue::Granted, at_ms: rng.u32(SOON_AFTER_GRANT_MS), for_ms: 0, target, kind }
    }

    /// Creates a fault that is long enough to show whether a client has timeouts, but too short for
    /// any call to count as hung.
    pub(super) const fn outage(&self, target: Target, kind: FaultKind) -> Fault {
        let most_of_ttl_ms = self.shape.ttl_ms * 3 / 4;
        Fault { for_ms: most_of_ttl_ms + HANG_TOLERANCE_MS, ..self.fault(Cue::Start, target, kind) }
    }

    /// Creates one fault for each node of a bare majority, starting with node 0.
    pub(super) fn on_majority(&self, fault_of_node: impl FnMut(u8) -> Fault) -> Vec<Fault> {
        (0..self.majority()).map(fault_of_node).collect()
    }

    /// Creates `OccupyKey` faults, which set the lock's key on the last nodes as if another program
    /// held it. Only a bare majority of nodes stays free, so a holder needs the vote of each of
    /// them.
    pub(super) fn occupy_minority(&self) -> Vec<Fault> {
        (self.majority()..self.shape.nodes)
            .map(|node| self.fault(Cue::Asking, Target::Node(node), FaultKind::OccupyKey))
            .collect()
    }

    /// Creates faults that leave only a bare majority of nodes free for client 0, including node 0.
    /// Just after the grant, a fault of the given `kind` hits node 0.
    pub(super) fn on_deciding_node(&self, rng: &mut Rng, kind: FaultKind) -> Vec<Fault> {
        let mut faults = self.occupy_minority();
        faults.push(self.just_after_grant(rng, Target::Node(0), kind));
        faults
    }

    /// Creates faults that hit client 0's next acquire on its links to a majority of nodes.
    pub(super) fn during_acquire(&self, for_ms: u32, kind: FaultKind) -> Vec<Fault> {
        self.on_majority(|node| Fault {
            for_ms,
            ..self.fault(Cue::Asking, Target::Link(0, node), kind)
        })
    }

    /// Creates faults that make the clocks of a majority of nodes drift by `ppm`.
    pub(super) fn drifting_clocks(&self, for_ms: u32, ppm: i32) -> Vec<Fault> {
        let kind = FaultKind::Rate { ppm };
        self.on_majority(|node| Fault {
            for_ms,
            ..self.fault(Cue::Start, Target::Node(node), kind)
        })
    }

    /// Returns how many nodes are a majority.
    pub(super) const fn majority(&self) -> u8 {
        self.shape.nodes / 2 + 1
    }

    /// Returns one and a half ttls, so that a fault outlasts any lease that began before it.
    pub(super) const fn default_duration_ms(&self) -> u32 {
        self.shape.ttl_ms * 3 / 2
    }

    /// Returns a time after which an attempt that gets no replies has certainly timed out.
    pub(super) const fn failed_attempt_ms(&self) -> u32 {
        self.shape.node_timeout_ms * 2
    }

    /// Returns a random delay of up to an eighth of the ttl, the longest usual hold. So with each
    /// seed, a fault hits the clients at a different step.
    pub(super) fn jitter_ms(&self, rng: &mut Rng) -> u32 {
        let max_hold_ms = self.shape.ttl_ms / 8;
        rng.u32(0..=max_hold_ms)
    }
}
