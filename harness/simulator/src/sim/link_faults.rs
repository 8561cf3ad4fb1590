//! Translates the active network faults into an `Impairment` for each link.
//!
//! A *link* connects one client to one node, and its impairment says how its messages are delayed,
//! lost or duplicated. Faults may overlap, so all links are recomputed when one begins or ends.

use crate::clock::{MICROSECOND, TrueTime};
use crate::plan::{Direction, FaultKind};
use crate::sim::faults::end_of;
use crate::sim::link::Impairment;
use crate::sim::world::World;
use crate::system::System;

impl<S: System> World<'_, S> {
    /// Works out what the active faults do to each link.
    pub(super) fn impair_links(&mut self) {
        for client in 0..self.clients.len() {
            for node in 0..self.cluster.nodes.len() {
                self.links[client][node].impairment = self.link_impairment(client, node);
            }
        }
    }

    fn link_impairment(&self, client: usize, node: usize) -> Impairment {
        let mut impairment = Impairment::default();
        for fault in self.active_faults() {
            let ends = end_of(fault, self.settings.horizon);
            if is_partitioned(fault.kind, client, node, self.cluster.nodes.len()) {
                impairment.cut(Direction::Both, ends);
            } else if fault.target.is_link(client, node) {
                impairment.add(fault.kind, ends);
            }
        }
        impairment
    }
}

/// Whether `kind` is a partition of the whole network that separates this client from this node.
#[expect(clippy::wildcard_enum_match_arm, reason = "the other faults are not partitions")]
fn is_partitioned(kind: FaultKind, client: usize, node: usize, node_count: usize) -> bool {
    let side = |mask: u8, index: usize| (mask >> index) & 1;
    match kind {
        FaultKind::Split { nodes, clients } => side(nodes, node) != side(clients, client),
        FaultKind::Bridge { nodes, clients, node: bridge } => {
            usize::from(bridge) != node && side(nodes, node) != side(clients, client)
        }
        FaultKind::MajoritiesRing { first } => {
            // With five nodes and `first` = 0, client 3 reaches nodes 3, 4 and 0.
            let first_reached = (client + usize::from(first)) % node_count;
            let distance = (node + node_count - first_reached) % node_count;
            let majority = node_count / 2 + 1;
            distance >= majority
        }
        _ => false,
    }
}

impl Impairment {
    /// Adds the effect of a fault that targets this link and lasts until `ends`.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other faults do not target links")]
    fn add(&mut self, kind: FaultKind, ends: TrueTime) {
        match kind {
            FaultKind::Cut { direction } => self.cut(direction, ends),
            FaultKind::Slow { by_us } => self.extra_delay += u64::from(by_us) * MICROSECOND,
            FaultKind::Reorder { by_us } => {
                self.max_jitter = self.max_jitter.max(u64::from(by_us) * MICROSECOND);
            }
            FaultKind::Loss { permille } => self.loss_permille = self.loss_permille.max(permille),
            FaultKind::Duplicate { permille } => {
                self.duplicate_permille = self.duplicate_permille.max(permille);
            }
            _ => {}
        }
    }

    fn cut(&mut self, direction: Direction, until: TrueTime) {
        if direction != Direction::Replies {
            self.requests_cut_until = self.requests_cut_until.max(until);
        }
        if direction != Direction::Requests {
            self.replies_cut_until = self.replies_cut_until.max(until);
        }
    }
}
