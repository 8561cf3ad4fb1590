//! Runs a request that has arrived at its node, and records what it changed.
//!
//! A request is one Lua script, which acts on a cell. A script that frees the key may put a
//! reservation for the next waiter into the key, and notify that waiter.
//!
//! `node` is always an index, and `server` the node's state. `wall` is the time on the node's
//! clock, and a cell's *owner* is the token in its lock key.

use redlatch_core::{Reply, Token};
use redlatch_node::internal::{Guard, is_reservation, reservation};
use redlatch_node::{Nonce, Notified};

use crate::check::Situation;
use crate::dice::RandomBits;
use crate::history::{RequestKind, TokenName, What};
use crate::sim::node::ScriptRun;
use crate::sim::process::SimClient;
use crate::sim::world::World;
use crate::system::{Node, Request, System};

/// On a lossy network, one in this many scripts finds that a waiter has lost its subscription.
const LOST_SUBSCRIPTION_ONE_IN: u64 = 16;

/// A node's state before a script, to detect what the script has changed.
struct Snapshot<N> {
    cell: N,
    owner: Option<Token>,
    guard: Guard,
}

/// The random faults of one script.
#[derive(Clone, Copy)]
struct ScriptFaults {
    run: ScriptRun,
    is_subscription_lost: bool,
}

impl<S: System> World<'_, S> {
    /// Runs `request`, and checks what it has changed.
    ///
    /// The request travels back with the reply, so the node writes its *hints* (its own time, and
    /// the client's queue position) into the request.
    pub(super) fn execute(
        &mut self,
        client: usize,
        node: usize,
        request: &mut S::Request,
        random: RandomBits,
    ) -> Reply {
        let now = self.now();
        let resource = self.checker.resource_of(client);
        self.cover_overtaking_release(client, node, request.asked(), request.token());
        self.cluster.nodes[node].sync_to_disk_if_due(now);

        let before = self.snapshot(node, resource);
        let is_repeated_acquire =
            request.asked() == RequestKind::Acquire && before.owner == Some(request.token());

        let faults = self.draw_script_faults(node, random);
        let reply = self.run_script(node, resource, request, faults);

        self.record_script_outcome(node, faults.run, &reply);
        if is_repeated_acquire && matches!(reply, Reply::Accepted { .. }) {
            self.checker.cover(Situation::OwnToken);
        }
        if self.settings.queues {
            self.track_reservation(node, resource, &before);
        }
        self.check_cell_change(node, resource, &before);
        self.check_guard_change(node, &before);
        reply
    }

    fn snapshot(&self, node: usize, resource: usize) -> Snapshot<S::Node> {
        let server = &self.cluster.nodes[node];
        let cell = server.data.cells[resource];
        Snapshot { cell, owner: cell.owner(server.wall(self.now())), guard: server.data.guard }
    }

    fn draw_script_faults(&self, node: usize, random: RandomBits) -> ScriptFaults {
        let [_, for_abort, for_abort_point, for_subscription] = random.split();
        let aborts = for_abort.chance(self.cluster.nodes[node].script_abort_permille);
        let abort = if for_abort_point.one_in(2) {
            ScriptRun::AbortsAtStart
        } else {
            ScriptRun::AbortsHalfWay
        };
        let is_lossy = self.settings.network.loss_permille > 0;

        ScriptFaults {
            run: if aborts { abort } else { ScriptRun::Completes },
            is_subscription_lost: is_lossy && for_subscription.one_in(LOST_SUBSCRIPTION_ONE_IN),
        }
    }

    /// Runs the script, which may abort half-way, and sends the notification that it publishes.
    fn run_script(
        &mut self,
        node: usize,
        resource: usize,
        request: &mut S::Request,
        faults: ScriptFaults,
    ) -> Reply {
        // The script calls `notify` to publish, and learns whether the waiter is still subscribed.
        let clients = &self.clients;
        let mut notified = None;
        let mut notify = |nonce: &Nonce| match find_waiter(clients, nonce) {
            None => Notified::NoListener,
            Some(_) if faults.is_subscription_lost => Notified::NoListener,
            Some(waiter) => {
                notified = Some((waiter, *nonce));
                Notified::Delivered
            }
        };

        let now = self.now();
        let server = &mut self.cluster.nodes[node];
        let wall = server.wall(now);
        // Like the real script, the node replaces a timestamp that is far from its own time.
        if self.settings.environment.corrects_times {
            *request = request.with_correct_proposal(wall);
        }

        let quarantine = self.settings.quarantine_ms;
        let reply = server.execute(now, resource, request, quarantine, faults.run, &mut notify);
        server.data.cells[resource].add_hints(wall, request);

        if let Some((waiter, nonce)) = notified {
            self.checker.cover(Situation::Reserved);
            self.notify(node, waiter, nonce);
        }
        reply
    }

    /// Records the reservation that the key now holds, if any, so that the next request can detect
    /// whether it expired unused.
    fn track_reservation(&mut self, node: usize, resource: usize, before: &Snapshot<S::Node>) {
        let now = self.now();
        let server = &mut self.cluster.nodes[node];
        if server.reserved[resource].is_some() && before.owner.is_none() {
            self.checker.cover(Situation::ReservationExpired);
        }

        let owner = server.data.cells[resource].owner(server.wall(now));
        server.reserved[resource] = owner.filter(is_reservation);
    }

    /// Records a cell that a script has changed, and checks the invariants that depend on it.
    fn check_cell_change(&mut self, node: usize, resource: usize, before: &Snapshot<S::Node>) {
        let now = self.now();
        let after = &self.cluster.nodes[node].data.cells[resource];
        if before.cell == *after {
            return;
        }
        let has_fence_fallen = after.fence() < before.cell.fence();

        self.note_cell(node, resource);
        if has_fence_fallen {
            self.checker.check_fence_fall(&self.cluster, resource, now);
        }

        // Recheck only if there was a key: a holder can lose its majority only if an existing key
        // is deleted or shortened. A quarantined node is rechecked separately, when its quarantine
        // ends.
        if before.owner.is_some() {
            self.recheck_holders(resource);
        }
    }

    /// Rechecks all holders if the script has begun a quarantine, which shows as a change of
    /// `guard`. A quarantined node protects the holders' leases, because rivals cannot get its
    /// vote. That protection ends with the quarantine, so it may end before a lease does.
    fn check_guard_change(&mut self, node: usize, before: &Snapshot<S::Node>) {
        let has_quarantine_begun = self.cluster.nodes[node].data.guard != before.guard;
        if has_quarantine_begun {
            self.recheck_all_holders();
        }
    }

    /// Records a script that has aborted, or has found its node in quarantine after a restart.
    fn record_script_outcome(&mut self, node: usize, run: ScriptRun, reply: &Reply) {
        if run != ScriptRun::Completes {
            self.checker.cover(Situation::HalfScript);
        }
        if matches!(reply, Reply::Quarantined { .. }) {
            self.checker.cover(Situation::Quarantined);
            let until = self.cluster.nodes[node].quarantined_until();
            self.note_node(node, What::Quarantined { until });
        }
    }

    /// Adds a node's current key and fence number to the run's history.
    pub(super) fn note_cell(&mut self, node: usize, resource: usize) {
        let server = &self.cluster.nodes[node];
        let owner = server.data.cells[resource].owner(server.wall(self.now()));
        // Compute the expiry only if the history is recording: the search is slow, and nothing else
        // uses the result.
        let until = match owner {
            Some(owner) if self.history.is_recording() => {
                server.key_expires_at(resource, &owner, self.now())
            }
            Some(_) | None => 0,
        };
        let fence = server.data.cells[resource].fence();

        let resource = resource as u8;
        let owner = owner.map(|token| TokenName::of(&token));
        self.note_node(node, What::Key { resource, owner, until });
        self.note_node(node, What::Fence { resource, fence });
    }

    /// Records in the coverage when a release arrives before the acquire that it should undo.
    fn cover_overtaking_release(
        &mut self,
        client: usize,
        node: usize,
        asked: RequestKind,
        token: Token,
    ) {
        let link = &mut self.links[client][node];
        match asked {
            RequestKind::Release => link.released = Some(token),
            RequestKind::Acquire if link.released == Some(token) => {
                self.checker.cover(Situation::ReleaseOvertook);
            }
            RequestKind::Acquire
            | RequestKind::Seal
            | RequestKind::Extend
            | RequestKind::Connect => {}
        }
    }
}

/// Returns the client whose acquire has this nonce, unless it has crashed since that acquire.
fn find_waiter<L>(clients: &[SimClient<L>], nonce: &Nonce) -> Option<usize> {
    // A simulated nonce encodes its client and acquire. `TokenName` reads them from any token.
    let name = TokenName::of(&reservation(nonce));
    let waiter = usize::from(name.client);
    let client = clients.get(waiter)?;

    let has_crashed = client.is_down() || name.acquire <= client.acquires_before_restart;
    if has_crashed { None } else { Some(waiter) }
}
