//! Checks that clients leave no lock keys behind on the nodes.
//!
//! Such a key, a *ghost*, blocks a lock that no client holds. `recovery` runs this check after all
//! faults have ended, at moments when all clients are idle. A key's value is a token, whose
//! `TokenName` identifies the client and the acquire that wrote it.

use redlatch_core::Token;
use redlatch_node::is_reservation;

use crate::check::{Invariant, Nodes};
use crate::history::TokenName;
use crate::sim::stage::Stage;
use crate::sim::world::World;
use crate::system::System;

/// The keys that must be gone.
#[derive(Clone, Copy, Debug)]
enum Keys {
    All,
    /// The keys of acquires that began after the faults had ended, so that no release was lost.
    /// Reservations, which a node writes for its next waiter, may remain.
    SinceRecovery,
}

impl<S: System> World<'_, S> {
    /// Checks the keys at the end of the current stage, if that stage leaves all clients idle.
    pub(super) fn check_cleanup(&mut self) {
        match self.stage {
            Stage::Drain => {
                let why = "although every client that was granted the lock after the faults \
                           has released it";
                self.check_keys_are_gone(Keys::SinceRecovery, why);
            }
            Stage::Settle | Stage::SettleQueues => {
                let why = "though no client wants the lock for more than a ttl";
                self.check_keys_are_gone(Keys::All, why);
            }
            Stage::Lone | Stage::LoneRelease | Stage::FinalDrain => {
                self.check_keys_are_gone(Keys::All, "though it was released");
            }
            Stage::Chaos
            | Stage::Contend
            | Stage::ContendStarved
            | Stage::Hung
            | Stage::Lockstep
            | Stage::Done => {}
        }
    }

    /// Reports a violation if a node still has one of these keys. `why` ends its message.
    fn check_keys_are_gone(&mut self, keys: Keys, why: &str) {
        let now = self.now();
        for node in 0..self.cluster.count() {
            for resource in 0..self.settings.resources {
                let Some(token) = self.cluster.owner(node, resource, now) else { continue };
                if self.is_among(keys, token) && !self.is_excused(node, token) {
                    let name = TokenName::of(&token);
                    self.checker.violate(Invariant::NoGhost, now, Some(name.client.into()), || {
                        format!("n{node} still has the key of {name}, {why}")
                    });
                    return;
                }
            }
        }
    }

    /// A client cannot know about a key if the answer came after it had stopped waiting.
    fn is_excused(&self, node: usize, token: Token) -> bool {
        let client = usize::from(TokenName::of(&token).client);
        self.links.get(client).is_some_and(|links| links[node].unanswered == Some(token))
    }

    fn is_among(&self, keys: Keys, token: Token) -> bool {
        let name = TokenName::of(&token);
        let client = usize::from(name.client);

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
