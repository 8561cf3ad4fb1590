//! I3 fence-unique, I4 fence-order, I5 hold-order, I6 fence-witness, I7 resource.

use redlatch_core::{Lease, Token};

use crate::check::operation::Limits;
use crate::check::{Checker, Invariant, Nodes, Situation, fence_of, name};
use crate::plan::ResourceMode;
use crate::sim::clock::TrueTime;

/// Clocks order the fences of two grants that are further apart than this and the difference
/// between the nodes' clocks: twice what a node tolerates of a client's clock, and what is rounded.
pub(crate) const APART_MS: u64 = 2 * 250 + 2;

/// The fences of one resource.
#[derive(Debug, Default)]
pub(super) struct Fences {
    /// Every fence granted to a writer, sorted.
    granted: Vec<u64>,
    largest: u64,
    /// After each grant, the latest time that any node's clock had shown, and the largest fence.
    history: Vec<(u64, u64)>,
    /// The largest fence that the resource accepted, and whose it was.
    accepted: Option<(u64, Token)>,
}

impl Fences {
    /// The largest fence of those that cannot hold the lock beside this token.
    fn largest_rival(&self, token: &Token) -> u64 {
        if token.is_shared() { self.granted.last().copied().unwrap_or(0) } else { self.largest }
    }
}

/// A worker's access, as the resource decided it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Resource {
    pub(crate) client: usize,
    pub(crate) resource: usize,
    pub(crate) token: Token,
    pub(crate) fence: u64,
    pub(crate) accepted: bool,
    pub(crate) is_write: bool,
    /// A write: whether it overwrites another one that its reader had not seen.
    pub(crate) lost_update: bool,
}

impl Checker {
    /// I4 begins here: what is granted already must stay below. If nodes forget their numbers, only
    /// clocks order fences, and grants that are too close do not count.
    pub(super) fn note_floor(&mut self, nodes: &impl Nodes, client: usize, now: TrueTime) {
        let fences = &self.fences[self.clients[client].resource];
        let earliest = (0..nodes.count()).map(|node| nodes.wall(node, now)).min().unwrap_or(0);
        let count = fences.history.partition_point(|(latest, _)| latest + APART_MS < earliest);
        self.clients[client].floor = match self.keeps_fences {
            true => fences.largest,
            false => fences.history[..count].last().map_or(0, |(_, largest)| *largest),
        };
    }

    /// Notes the time on the nodes' clocks, before one of them changes or after a grant.
    pub(crate) fn note_node_clocks(&mut self, nodes: &impl Nodes, now: TrueTime) {
        let latest = (0..nodes.count()).map(|node| nodes.wall(node, now)).max().unwrap_or(0);
        self.latest_wall = self.latest_wall.max(latest);
    }

    /// A node's clock is set back, so that nothing is known of the order of what is being acquired,
    /// unless nodes keep their numbers.
    pub(crate) fn node_clock_goes_back(&mut self) {
        if !self.keeps_fences {
            self.clients.iter_mut().for_each(|client| client.floor = 0);
        }
    }

    pub(super) fn check_grant(
        &mut self,
        nodes: &impl Nodes,
        client: usize,
        now: TrueTime,
        lease: &Lease,
    ) {
        let fence = fence_of(lease);
        if fence == 0 {
            return;
        }
        let resource = self.clients[client].resource;
        let token = name(&lease.token);
        let floor = self.clients[client].floor;
        let largest = self.fences[resource].largest;
        // R19: readers may have the fence of the last writer, and those of each other.
        let is_reader = lease.token.is_shared();
        match self.fences[resource].granted.binary_search(&fence) {
            _ if is_reader => {}
            Ok(_) => self.violate(Invariant::FenceUnique, now, Some(client), || {
                format!(
                    "c{client} was granted {token} with fence {fence}, which was granted before"
                )
            }),
            Err(place) => self.fences[resource].granted.insert(place, fence),
        }
        // A node that has gone back to older data tells readers an older number.
        let is_ordered = !is_reader || self.keeps_fences;
        if is_ordered && fence + u64::from(is_reader) <= floor {
            self.violate(Invariant::FenceOrder, now, Some(client), || {
                format!(
                    "c{client} was granted {token} with fence {fence}, but fence {floor} had been \
                     granted before it asked"
                )
            });
        }
        let largest_rival = self.fences[resource].largest_rival(&lease.token);
        if is_ordered && fence + u64::from(is_reader) <= largest_rival {
            self.cover(Situation::FenceOvertaken);
            self.violate(Invariant::HoldOrder, now, Some(client), || {
                format!("c{client} holds {token} with fence {fence}, but {largest} was granted")
            });
        }
        let Limits { nodes: count, majority, .. } = self.clients[client].limits;
        let witnesses = (0..count).filter(|&node| nodes.fence(node, resource) >= fence).count();
        if witnesses < majority {
            self.violate(Invariant::FenceWitness, now, Some(client), || {
                format!(
                    "c{client} was granted {token} with fence {fence}, but only {witnesses} of \
                     {count} nodes have a number as large"
                )
            });
        }
        self.note_node_clocks(nodes, now);
        let largest = largest.max(fence);
        self.fences[resource].largest = largest;
        self.fences[resource].history.push((self.latest_wall, largest));
    }

    /// I5, again: an extension must not bring an overtaken fence back.
    pub(crate) fn check_extended(&mut self, client: usize, now: TrueTime) {
        let view = &self.clients[client];
        let Some(belief) = view.belief else { return };
        let largest = self.fences[view.resource].largest_rival(&belief.token);
        let is_ordered = !belief.token.is_shared() || self.keeps_fences;
        if is_ordered && belief.fence != 0 && belief.fence < largest {
            self.violate(Invariant::HoldOrder, now, Some(client), || {
                let (token, fence) = (name(&belief.token), belief.fence);
                format!("c{client} extended {token} with fence {fence}, but {largest} was granted")
            });
        }
    }

    /// I6, again: a number that fell below a believer's fence.
    pub(crate) fn check_fence_fall(&mut self, nodes: &impl Nodes, resource: usize, now: TrueTime) {
        for client in 0..self.clients.len() {
            let view = &self.clients[client];
            let Some(belief) = view.belief.filter(|_| view.resource == resource) else { continue };
            let fence = belief.fence;
            let Limits { nodes: count, majority, .. } = self.clients[client].limits;
            let numbers = (0..count).filter(|&node| nodes.fence(node, resource) >= fence);
            if now < belief.ends && numbers.count() < majority {
                self.violate(Invariant::FenceWitness, now, Some(client), || {
                    format!("a number fell below fence {fence}, which c{client} holds")
                });
            }
        }
    }

    /// I7: what the resource decided.
    pub(crate) fn accessed(&mut self, now: TrueTime, access: &Resource) {
        let Resource { client, resource, token, fence, accepted, is_write, lost_update } = *access;
        if !accepted {
            self.cover(Situation::OldFenceRejected);
            return;
        }
        let fenced = match self.mode {
            ResourceMode::Unfenced => false,
            ResourceMode::FencedWrites => is_write,
            ResourceMode::FencedReadsAndWrites => true,
        };
        if lost_update {
            match self.mode {
                ResourceMode::Unfenced | ResourceMode::FencedWrites => {
                    self.cover(Situation::LostUpdate)
                }
                ResourceMode::FencedReadsAndWrites => {
                    self.violate(Invariant::Resource, now, Some(client), || {
                        format!(
                            "c{client} overwrote, with fence {fence}, an update that it had not \
                             read"
                        )
                    });
                }
            }
        }
        if !fenced || token.is_shared() {
            return;
        }
        match self.fences[resource].accepted {
            Some((highest, _)) if fence < highest => {
                self.violate(Invariant::Resource, now, Some(client), || {
                    format!("the resource accepted fence {fence} of c{client} after {highest}")
                });
            }
            Some((highest, owner)) if fence == highest && owner != token => {
                self.violate(Invariant::Resource, now, Some(client), || {
                    let (owner, token) = (name(&owner), name(&token));
                    format!("the resource accepted fence {fence} of {owner} and of {token}")
                });
            }
            Some(_) | None => self.fences[resource].accepted = Some((fence, token)),
        }
    }
}
