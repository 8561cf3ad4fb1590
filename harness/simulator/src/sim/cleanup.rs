//! Checks that clients leave no lock keys behind on the nodes.
//!
//! Such a key, a *ghost*, blocks a lock that no client holds. `recovery` runs this check after all
//! faults have ended, at moments when all clients are idle. A key's value is a token, whose
//! `TokenName` identifies the client and the acquire that wrote it.

use redlatch_core::Token;
use redlatch_node::is_reservation;

use crate::check::{Invariant, Nodes};
use crate::history::TokenName;
use crate::sim::world::World;
use crate::system::System;

/// The keys that must be gone.
#[derive(Clone, Copy, Debug)]
pub(super) enum Keys {
    All,
    /// The keys of acquires that began after the faults had ended, so that no release was lost.
    /// Reservations, which a node writes for its next waiter, may remain.
    SinceRecovery,
}

impl<S: System> World<'_, S> {
    /// Reports a violation if a node still has one of these keys. `why` ends its message.
    pub(super) fn check_keys_are_gone(&mut self, keys: Keys, why: &str) {
        let now = self.now();
        for node in 0..self.cluster.count() {
            for resource in 0..self.settings.resources {
                let Some(token) = self.cluster.owner(node, resource, now) else { continue };
                if !self.must_be_gone(keys, node, token) {
                    continue;
                }

                let name = TokenName::of(&token);
                self.checker.violate(Invariant::NoGhost, now, Some(name.client.into()), || {
                    format!("n{node} still has the key of {name}, {why}")
                });
                return;
            }
        }
    }

    /// Whether the key that `node` has for `token` is one of `keys`, and has no excuse.
    fn must_be_gone(&self, keys: Keys, node: usize, token: Token) -> bool {
        let name = TokenName::of(&token);
        let client = usize::from(name.client);

        // The node may have accepted this acquire after the client stopped waiting.
        if self.links.get(client).is_some_and(|link| link[node].unanswered == Some(token)) {
            return false;
        }

        match keys {
            // Clients count their acquires from 1, so this matches the key of any acquire.
            Keys::All => name.acquire > 0,
            Keys::SinceRecovery => {
                let before =
                    self.clients.get(client).map_or(0, |owner| owner.acquires_before_recovery);
                name.acquire > before && !is_reservation(&token)
            }
        }
    }
}
