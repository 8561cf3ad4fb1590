//! Checks that a simulated client leaves no keys behind on the nodes (invariant I9).
//!
//! Each attempt to acquire a lock has its own token, and may create a key on each node. The client
//! has to keep working until each node has answered a release, or a ttl has passed.
//!
//! Times other than `now` are nanoseconds on the client's clock.

use redlatch_core::Token;

use crate::check::{Answer, Checker, Invariant};
use crate::clock::TrueTime;
use crate::history::{Answered, Asked, TokenName};
use crate::plan::MAX_NODES;

/// The keys that one client still has to release.
#[derive(Debug, Default)]
pub(super) struct Cleanup {
    /// For each node, the latest key whose release it has not confirmed.
    unreleased: [Option<UnreleasedKey>; MAX_NODES],
}

/// A key that an acquire may have created.
#[derive(Clone, Copy, Debug)]
struct UnreleasedKey {
    token: TokenName,
    requested_at: u64,
}

impl Checker {
    /// Checks a client that has no work left: each of its keys is released or has expired.
    pub(crate) fn check_no_keys_left(&mut self, client: usize, now: TrueTime, client_time: u64) {
        let view = &self.clients[client];
        // A client may stop repeating releases if it has to connect or has a budget of commands.
        if view.limits.must_connect || view.session.has_budget() {
            return;
        }

        for node in 0..MAX_NODES {
            let Some(key) = view.cleanup.unreleased[node] else { continue };

            let may_still_exist = client_time < key.requested_at + view.limits.ttl;
            if may_still_exist {
                self.violate(Invariant::NoGhost, now, Some(client), || {
                    let token = key.token;
                    format!("c{client} rests, though n{node} has not said that it released {token}")
                });
                return;
            }
        }
    }
}

impl Cleanup {
    /// Records that the client sends an acquire to `node`.
    pub(super) fn note_acquire(&mut self, node: usize, token: &Token, client_time: u64) {
        let key = UnreleasedKey { token: TokenName::of(token), requested_at: client_time };
        self.unreleased[node] = Some(key);
    }

    /// Forgets a node's key if `answer` confirms its release.
    pub(super) fn note_answer(&mut self, answer: &Answer) {
        // A node rejects a release if it does not have the key, which is just as good.
        let confirms_release = answer.asked == Asked::Release
            && matches!(answer.answered, Answered::Accepted | Answered::Rejected);
        if !confirms_release {
            return;
        }

        // Names grow with each attempt, and a release says nothing about the key of a later one.
        let released = TokenName::of(&answer.token);
        if self.unreleased[answer.node].is_some_and(|key| key.token <= released) {
            self.unreleased[answer.node] = None;
        }
    }

    /// Forgets the keys of a process that has died, since it cannot release them.
    pub(super) const fn forget_keys(&mut self) {
        self.unreleased = [None; MAX_NODES];
    }
}
