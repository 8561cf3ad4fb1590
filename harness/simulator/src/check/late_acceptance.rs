//! Checks that a simulated client releases a key that a node sets too late (invariant I9).
//!
//! Each attempt to acquire a lock has its own token, which the client gives up by releasing it. But
//! a release can overtake its acquire, so a node may still accept the token. The client has to
//! answer such a *late acceptance* at once with another release.
//!
//! `client_time` is in nanoseconds on the client's clock.

use redlatch_core::Token;

use crate::check::limits::Limits;
use crate::check::{Answer, Checker, Invariant};
use crate::clock::TrueTime;
use crate::history::{Answered, Asked, TokenName};

/// Recognizes the late acceptances among the answers to one client.
#[derive(Debug, Default)]
pub(super) struct LateAcceptances {
    /// The client has given up this token and all earlier ones, which have smaller names.
    last_given_up: Option<TokenName>,
    /// The late acceptance that the client is handling, until it sends the release.
    pending: Option<LateAcceptance>,
}

#[derive(Debug)]
struct LateAcceptance {
    node: usize,
    token: Token,
    /// Whether the client may leave the key alone.
    is_excused: bool,
}

impl Checker {
    /// Checks that the client has left no late acceptance pending after an input.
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

impl LateAcceptances {
    /// Records that the client has given `token` up.
    pub(super) fn give_up(&mut self, token: &Token) {
        if !self.is_given_up(token) {
            self.last_given_up = Some(TokenName::of(token));
        }
    }

    /// Records `answer` as pending, if it is a late acceptance.
    pub(super) fn note_answer(&mut self, client_time: u64, answer: &Answer, limits: &Limits) {
        let node_has_key = answer.answered == Answered::Accepted
            && matches!(answer.asked, Asked::Acquire | Asked::Seal | Asked::Extend);

        if node_has_key && self.is_given_up(&answer.token) {
            self.pending = Some(LateAcceptance {
                node: answer.node,
                token: answer.token,
                is_excused: is_excused(client_time, answer, limits),
            });
        }
    }

    /// Clears the pending acceptance if a release of `token` on `node` undoes it. Returns whether
    /// it does.
    pub(super) fn resolve(&mut self, node: usize, token: &Token) -> bool {
        self.pending.take_if(|late| late.node == node && late.token == *token).is_some()
    }

    /// Forgets the pending acceptance of a process that has died.
    pub(super) const fn forget_pending(&mut self) {
        self.pending = None;
    }

    fn is_given_up(&self, token: &Token) -> bool {
        self.last_given_up.is_some_and(|last| TokenName::of(token) <= last)
    }
}

/// Whether a late acceptance may go without an immediate release.
const fn is_excused(client_time: u64, answer: &Answer, limits: &Limits) -> bool {
    // After a ttl, the client may leave the key to expire.
    let has_ttl_passed = client_time >= answer.sent + limits.ttl;
    // It may also ignore a duplicate, and its release may have to wait for a connection.
    has_ttl_passed || answer.is_duplicated || limits.must_connect
}
