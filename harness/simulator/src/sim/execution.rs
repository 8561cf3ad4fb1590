//! Runs a request that has arrived at its node, and records what it changed.
//!
//! A request is one Lua script, which acts on a *cell*: the node's lock key, fence number and queue
//! for one resource. A script that frees the key may put a *reservation* for the next waiter into
//! it, and notify that waiter. `checker.cover` only records that the run has reached a situation.
//!
//! `node` is always an index, and `server` the node's state. `wall` is the time on its clock, and a
//! cell's *owner* is the token in its lock key.

use redlatch_core::{Reply, Token};
use redlatch_node::{Nonce, Notified, is_reservation, reservation};

use crate::check::Situation;
use crate::dice::{RandomBits, RandomPart};
use crate::history::{Asked, TokenName, What};
use crate::sim::node::ScriptRun;
use crate::sim::process::SimClient;
use crate::sim::world::World;
use crate::system::{Node, Request, System};

/// On a lossy network, one in this many scripts finds that a waiter has lost its subscription.
const LOST_SUBSCRIPTION_ONE_IN: u64 = 16;

impl<S: System> World<'_, S> {
    /// Runs `request`, and checks what it has changed.
    ///
    /// The request travels back with the reply, so the node writes its *hints* into it: its time,
    /// and the client's position in the queue.
    pub(super) fn execute(
        &mut self,
        client: usize,
        node: usize,
        request: &mut S::Request,
        random: RandomBits,
    ) -> Reply {
        let now = self.now();
        let resource = self.checker.resource_of(client);
        let token = request.token();
        let asked = request.asked();
        self.cover_overtaking_release(client, node, asked, token);

        let server = &mut self.cluster.nodes[node];
        server.sync_to_disk_if_due(now);
        let wall = server.wall(now);
        let before = server.data.cells[resource];
        let guard_before = server.data.guard;
        let owner_before = before.owner(wall);

        let reply = self.run_script(node, resource, request, random);

        let is_acquired = asked == Asked::Acquire && matches!(reply, Reply::Accepted { .. });
        // A repeated acquire has found the key that its first copy set.
        if is_acquired && owner_before == Some(token) {
            self.checker.cover(Situation::OwnToken);
        }
        if self.settings.queues {
            self.track_reservation(node, resource, owner_before);
        }

        self.check_cell_change(node, resource, &before, owner_before);

        // The restart *guard* changes when it notices that the node may have lost keys. It then
        // begins a *quarantine*, in which the node does not vote.
        let has_quarantine_begun = self.cluster.nodes[node].data.guard != guard_before;
        if has_quarantine_begun {
            // Holders are safe from this node only until it votes again, and that time is now
            // known.
            self.recheck_all_holders();
        }
        reply
    }

    /// Remembers the key's reservation, to notice at the next request if it has expired unused.
    fn track_reservation(&mut self, node: usize, resource: usize, owner_before: Option<Token>) {
        let now = self.now();
        let server = &mut self.cluster.nodes[node];
        if server.reserved[resource].is_some() && owner_before.is_none() {
            self.checker.cover(Situation::ReservationExpired);
        }

        let owner = server.data.cells[resource].owner(server.wall(now));
        server.reserved[resource] = owner.filter(is_reservation);
    }

    /// Records a cell that a script has changed, and checks the invariants that depend on it.
    fn check_cell_change(
        &mut self,
        node: usize,
        resource: usize,
        before: &S::Node,
        owner_before: Option<Token>,
    ) {
        let now = self.now();
        let after = &self.cluster.nodes[node].data.cells[resource];
        if before == after {
            return;
        }
        let has_fence_fallen = after.fence() < before.fence();

        self.note_cell(node, resource);
        if has_fence_fallen {
            self.checker.check_fence_fall(&self.cluster, resource, now);
        }

        // A holder can lose its majority only if an existing key is deleted or shortened. A
        // quarantined node is rechecked when its quarantine ends.
        if owner_before.is_some() {
            self.recheck_holders(resource);
        }
    }

    /// Runs the script, which may abort half-way, and sends the notification that it publishes.
    fn run_script(
        &mut self,
        node: usize,
        resource: usize,
        request: &mut S::Request,
        random: RandomBits,
    ) -> Reply {
        let [_, for_abort, for_abort_point, for_subscription] = random.split();
        let is_subscription_lost = self.settings.network.loss_permille > 0
            && for_subscription.one_in(LOST_SUBSCRIPTION_ONE_IN);

        // The script calls `notify` to publish, and learns whether the waiter still listens.
        let clients = &self.clients;
        let mut notified = None;
        let mut notify = |nonce: &Nonce| match find_waiter(clients, nonce) {
            Some(waiter) if !is_subscription_lost => {
                notified = Some((waiter, *nonce));
                Notified::Delivered
            }
            Some(_) | None => Notified::NoListener,
        };

        let now = self.now();
        let server = &mut self.cluster.nodes[node];
        let wall = server.wall(now);
        // Like the real script, the node replaces a timestamp that is far from its own time.
        if self.settings.environment.corrects_times {
            *request = request.with_correct_proposal(wall);
        }

        let script = draw_script(for_abort, for_abort_point, server.script_abort_permille);
        let quarantine = self.settings.quarantine_ms;
        let reply = server.execute(now, resource, request, quarantine, script, &mut notify);
        // `Unknown` is the error of an aborted script, which returns no hints.
        if reply != Reply::Unknown {
            server.data.cells[resource].add_hints(wall, request);
        }

        if let Some((waiter, nonce)) = notified {
            self.checker.cover(Situation::Reserved);
            self.notify(node, waiter, nonce);
        }

        self.record_script_outcome(node, script, &reply);
        reply
    }

    /// Records a script that has aborted, or has found its node in quarantine after a restart.
    fn record_script_outcome(&mut self, node: usize, script: ScriptRun, reply: &Reply) {
        if script != ScriptRun::Completes {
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
        // Finding the expiry is slow, and only a recorded history shows it.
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
    fn cover_overtaking_release(&mut self, client: usize, node: usize, asked: Asked, token: Token) {
        let link = &mut self.links[client][node];
        match asked {
            Asked::Release => link.released = Some(token),
            Asked::Acquire if link.released == Some(token) => {
                self.checker.cover(Situation::ReleaseOvertook);
            }
            Asked::Acquire | Asked::Seal | Asked::Extend | Asked::Connect => {}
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

/// Draws how far a script runs. Half of those that abort have written something.
const fn draw_script(
    for_abort: RandomPart,
    for_abort_point: RandomPart,
    abort_permille: u16,
) -> ScriptRun {
    if !for_abort.chance(abort_permille) {
        ScriptRun::Completes
    } else if for_abort_point.one_in(2) {
        ScriptRun::AbortsAtStart
    } else {
        ScriptRun::AbortsHalfWay
    }
}
