//! Provokes a tie between clients, for the stage of a run that checks that a lock breaks ties.
//!
//! *Rivals* are clients that want the same resource; client c wants resource c modulo the number
//! of resources. In *lockstep*, they acquire at the same moment, and each is the first to reach
//! some of the nodes. None gets a majority until random retry delays have separated them.

use crate::plan::MAX_RESOURCES;
use crate::sim::world::World;
use crate::system::System;

/// In lockstep, a node timeout lasts at least this many one-way latencies.
const LOCKSTEP_TRIPS_PER_TIMEOUT: u64 = 16;

impl<S: System> World<'_, S> {
    /// Whether clients in lockstep can split the vote, and the lock can break that tie: it needs
    /// enough attempts, and delays that can differ by more than a few round trips.
    pub(super) fn is_lockstep_possible(&self) -> bool {
        let nodes = self.cluster.nodes.len();
        let rivals = self.rivals();
        // Each rival is the first at an equal share of the nodes.
        let most_votes = nodes.div_ceil(rivals);
        let majority = nodes / 2 + 1;
        let can_tie = rivals > 1 && most_votes < majority;
        can_tie && self.settings.limits.can_break_ties
    }

    /// Reschedules the next acquire of each resting client, so that all begin together.
    pub(super) fn align_resting_clients(&mut self) {
        for client in 0..self.clients.len() {
            if self.is_resting(client) {
                // In lockstep, every rest ends at a multiple of the ttl.
                self.begin_rest(client);
                self.set_timer(client);
            }
        }
    }

    /// Returns the latency in lockstep, where each rival is the first to reach different nodes.
    /// Latencies are constant, so only the lock's jitter can break a tie.
    pub(super) fn lockstep_latency(&self, client: usize, node: usize) -> u64 {
        let rivals = self.rivals();
        let latency =
            self.settings.latency.min(self.settings.node_timeout / LOCKSTEP_TRIPS_PER_TIMEOUT);
        // Three rivals reach node 0 in the order 0, 1, 2, and node 1 in the order 2, 0, 1.
        let rival = client / self.settings.resources;
        let arrival_rank = (rival + node) % rivals;

        // Spread the rivals evenly between half of the latency and all of it.
        let half = latency / 2;
        half + half * arrival_rank as u64 / rivals as u64
    }

    /// Whether all ties are broken: each resource that clients want was granted in this stage.
    pub(super) fn is_each_resource_granted(&self) -> bool {
        let resources = self.settings.resources;
        let mut is_resource_granted = [false; MAX_RESOURCES];
        for client in 0..self.clients.len() {
            if self.progress.is_granted[client] {
                is_resource_granted[client % resources] = true;
            }
        }

        let resources_in_use = resources.min(self.clients.len());
        is_resource_granted[..resources_in_use].iter().all(|&is_granted| is_granted)
    }

    /// How many clients want the same resource.
    fn rivals(&self) -> usize {
        self.clients.len().div_ceil(self.settings.resources)
    }
}
