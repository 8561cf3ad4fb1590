//! Checks that a simulated client leaves no keys behind on the nodes (invariant I9).
//!
//! Each attempt to acquire a lock has its own token, and may create a key on each node. Two rules
//! apply once the client has given that token up:
//!
//! - It keeps working until each node has answered a release, or the key must have expired.
//! - A release can overtake its acquire, so a node may still accept the token. The client answers
//!   such a *late acceptance* at once with another release.
//!
//! Times other than `now` are nanoseconds on the client's clock.

use redlatch_core::Token;

use crate::check::limits::Limits;
use crate::check::{Answer, Checker, Invariant};
use crate::clock::TrueTime;
use crate::history::{Answered, Asked, TokenName};
use crate::plan::MAX_NODES;

/// The keys that one client still has to release. A later attempt has a greater `TokenName`.
#[derive(Debug, Default)]
pub(super) struct Cleanup {
    /// The latest token that the client has released. It has given up all earlier tokens too.
    latest_released: Option<TokenName>,
    /// For each node, the latest key whose release it has not confirmed.
    unreleased: [Option<UnreleasedKey>; MAX_NODES],
    /// The late acceptance that the client is handling, until it sends the release.
    late_acceptance: Option<LateAcceptance>,
}

/// A key that an acquire may have created.
#[derive(Clone, Copy, Debug)]
struct UnreleasedKey {
    token: TokenName,
    requested_at: u64,
}

#[derive(Clone, Copy, Debug)]
struct LateAcceptance {
    node: usize,
    token: Token,
    /// Whether it is a violation if the client does not release the key at once. Other late
    /// acceptances are recorded too, since their release is exempt from the budget of commands.
    requires_release: bool,
}

impl Checker {
    /// Checks that a client has released a late acceptance while it handled that input.
    pub(super) fn check_late_acceptance_is_released(&mut self, client: usize, now: TrueTime) {
        // If the client had sent the release, `resolve_late_acceptance` would have cleared this.
        let Some(late) = self.clients[client].cleanup.late_acceptance.take() else { return };

        if late.requires_release {
            self.violate(Invariant::NoGhost, now, Some(client), || {
                let node = late.node;
                let token = TokenName::of(&late.token);
                format!(
                    "n{node} tells c{client} that it has the key of {token}, which was given up, \
                     and c{client} does not release it"
                )
            });
        }
    }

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

    /// Records that the client sends a release to any node, and so gives `token` up.
    pub(super) fn note_release(&mut self, token: &Token) {
        if !self.has_given_up(token) {
            self.latest_released = Some(TokenName::of(token));
        }
    }

    /// Forgets a node's key if `answer` confirms its release.
    pub(super) fn note_confirmed_release(&mut self, answer: &Answer) {
        // A node rejects a release if it does not have the key, which is just as good.
        let has_run = matches!(answer.answered, Answered::Accepted | Answered::Rejected);
        if answer.asked != Asked::Release || !has_run {
            return;
        }

        // The release of an earlier attempt says nothing about the key of a later one.
        let released = TokenName::of(&answer.token);
        if self.unreleased[answer.node].is_some_and(|key| key.token <= released) {
            self.unreleased[answer.node] = None;
        }
    }

    /// Records `answer` if it shows that a node has a key that the client has given up.
    pub(super) fn note_late_acceptance(
        &mut self,
        client_time: u64,
        answer: &Answer,
        limits: &Limits,
    ) {
        let node_has_key = answer.answered == Answered::Accepted
            && matches!(answer.asked, Asked::Acquire | Asked::Seal | Asked::Extend);
        if !node_has_key || !self.has_given_up(&answer.token) {
            return;
        }

        // A client may ignore a duplicate answer, and its release is not visible while it connects.
        let is_exempt = answer.is_duplicated || limits.must_connect;
        // After a ttl, the client may leave the key to expire.
        let is_within_ttl = client_time < answer.sent + limits.ttl;

        self.late_acceptance = Some(LateAcceptance {
            node: answer.node,
            token: answer.token,
            requires_release: is_within_ttl && !is_exempt,
        });
    }

    /// Returns whether a release of `token` on `node` undoes the late acceptance, and if so,
    /// forgets that acceptance.
    pub(super) fn resolve_late_acceptance(&mut self, node: usize, token: &Token) -> bool {
        let Some(late) = self.late_acceptance else { return false };
        if late.node != node || late.token != *token {
            return false;
        }

        self.late_acceptance = None;
        true
    }

    /// Forgets the keys of a process that has died, since it cannot release them.
    pub(super) const fn forget_keys(&mut self) {
        self.unreleased = [None; MAX_NODES];
        self.late_acceptance = None;
    }

    fn has_given_up(&self, token: &Token) -> bool {
        self.latest_released.is_some_and(|released| TokenName::of(token) <= released)
    }
}
