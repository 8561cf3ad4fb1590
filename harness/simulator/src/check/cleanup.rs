//! Checks that a simulated client leaves no keys behind on the nodes (invariant I9).
//!
//! Each attempt may create a key on each node. The client has to keep working until each node has
//! replied to a release, or a ttl has passed.
//!
//! A release can overtake its acquire, so a node may still accept a token that the client has
//! abandoned. The client has to follow such a *late acceptance* immediately with another release.
//! Only a lock that is lost by a rejection or after a restart may wait with its first release.

use redlatch_core::Token;

use crate::check::limits::Limits;
use crate::check::{Answer, Checker, Invariant};
use crate::clock::TrueTime;
use crate::history::{ReplyKind, RequestKind, TokenName};
use crate::plan::MAX_NODES;

/// The keys that one client still has to release.
#[derive(Debug, Default)]
pub(super) struct Cleanup {
    /// For each node, the latest key whose release the node has not confirmed.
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
        // Skip the check if the client has to connect or has a budget of commands. Such a client is
        // allowed to stop retrying its releases.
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

    // Late acceptances: replies in which a node accepts a token that the client has already
    // abandoned.

    /// Checks that, if the latest input was a late acceptance, the client has sent a release for
    /// it.
    pub(super) fn check_late_acceptance_is_released(&mut self, client: usize, now: TrueTime) {
        let Some(late) = self.clients[client].late_acceptances.pending.take() else { return };
        if late.is_excused {
            return;
        }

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

impl Cleanup {
    /// Records that the client sends an acquire to `node`.
    pub(super) fn note_acquire(&mut self, node: usize, token: &Token, client_time: u64) {
        let key = UnreleasedKey { token: TokenName::of(token), requested_at: client_time };
        self.unreleased[node] = Some(key);
    }

    /// Forgets a node's key if `answer` confirms its release.
    pub(super) fn note_reply(&mut self, answer: &Answer) {
        // A node rejects a release if it does not have the key, which is just as good.
        let confirms_release = answer.asked == RequestKind::Release
            && matches!(answer.answered, ReplyKind::Accepted | ReplyKind::Rejected);
        if !confirms_release {
            return;
        }

        // Forget the key only if it belongs to the released attempt or an earlier one: a release
        // says nothing about the key of a later attempt. `TokenName` orders one client's tokens
        // from oldest to newest.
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

/// Detects *late acceptances* for one client: replies in which a node accepts a token that the
/// client has already abandoned.
#[derive(Debug, Default)]
pub(super) struct LateAcceptances {
    /// The latest token that the client has abandoned; `None` if it has abandoned none. All earlier
    /// tokens are treated as abandoned too. `TokenName` orders one client's tokens by acquire
    /// number and then by attempt number, so these are the tokens that compare as less.
    last_abandoned: Option<TokenName>,
    /// The late acceptance that the client is handling, until it sends the release.
    pending: Option<LateAcceptance>,
    /// The token of the latest release.
    released: Option<Token>,
    /// The tokens of lost leases whose other keys the client may keep, until their first release.
    kept: Vec<Token>,
}

#[derive(Debug)]
struct LateAcceptance {
    node: usize,
    token: Token,
    /// Whether the client is allowed to skip the immediate release.
    is_excused: bool,
}

impl LateAcceptances {
    /// Records that the client has abandoned `token`.
    pub(super) fn abandon(&mut self, token: &Token) {
        if !self.is_abandoned(token) {
            self.last_abandoned = Some(TokenName::of(token));
        }
    }

    /// Records that the lease with `token` was lost by a rejection, or after a restart (R23).
    pub(super) fn allow_kept_keys(&mut self, token: Token) {
        if self.released != Some(token) {
            self.kept.push(token);
        }
    }

    /// Records `answer` as pending, if it is a late acceptance.
    pub(super) fn note_reply(&mut self, client_time: u64, answer: &Answer, limits: &Limits) {
        let node_has_key = answer.answered == ReplyKind::Accepted
            && matches!(
                answer.asked,
                RequestKind::Acquire | RequestKind::Seal | RequestKind::Extend
            );

        if node_has_key && self.is_abandoned(&answer.token) {
            self.pending = Some(LateAcceptance {
                node: answer.node,
                token: answer.token,
                is_excused: self.kept.contains(&answer.token)
                    || is_excused(client_time, answer, limits),
            });
        }
    }

    /// Clears the pending late acceptance if it is for `token` on `node`. Returns `true` if it was
    /// cleared.
    pub(super) fn resolve(&mut self, node: usize, token: &Token) -> bool {
        self.released = Some(*token);
        self.kept.retain(|kept| kept != token);
        self.pending.take_if(|late| late.node == node && late.token == *token).is_some()
    }

    /// Forgets the pending acceptance of a process that has died.
    pub(super) const fn forget_pending(&mut self) {
        self.pending = None;
    }

    pub(super) fn is_abandoned(&self, token: &Token) -> bool {
        self.last_abandoned.is_some_and(|last| TokenName::of(token) <= last)
    }
}

/// Returns `true` if a late acceptance may go without an immediate release.
const fn is_excused(client_time: u64, answer: &Answer, limits: &Limits) -> bool {
    // After a ttl, the client may leave the key to expire.
    let has_ttl_passed = client_time >= answer.sent + limits.ttl;
    // The client may also ignore the reply to a duplicated request. And if it has to connect, its
    // release may be waiting for a connection.
    has_ttl_passed || answer.is_duplicated || limits.must_connect
}
