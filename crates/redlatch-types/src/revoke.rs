//! A revocation in the Rust clients, which only have to read and replace keys.

use std::sync::Arc;

use redlatch_core::internal::inspection::{Content, Sighting};
use redlatch_core::internal::recipes::revoke::{RevocationEnd, Survey};
use redlatch_core::{NodeSet, Op, Quorum, Token};

use crate::{Error, Found, Resources, Vote, Votes};

/// The keys that a driver has read on one node, or the node's error.
type Keys = Result<Vec<Sighting>, Vote>;

/// Replaces the holder's token with `token`. Returns `false` if the lock was free.
///
/// `replies` has each node's name with the keys that the driver has read there. `replace(nodes,
/// op)` sends `op` for each key, and returns whether each of `nodes` has replaced one. A node's
/// error is a [`Vote`].
///
/// # Errors
/// [`Error::NotALock`] if a key may not be revoked, [`Error::NoQuorum`] if too few nodes reply.
pub async fn revoke<R: Future<Output = Vec<Result<bool, Vote>>>>(
    quorum: Quorum,
    resources: Resources,
    token: Token,
    is_foreign: bool,
    replies: Vec<(Arc<str>, Keys)>,
    replace: impl Fn(NodeSet, Op) -> R,
) -> Result<bool, Error> {
    let mut reads = Vec::new();
    let mut votes = Vec::new();
    for (node, (name, reply)) in quorum.nodes().iter().zip(replies) {
        match &reply {
            Ok(keys) => reads.extend(keys.iter().map(|key| (node, Some(*key)))),
            Err(_) => reads.push((node, None)),
        }
        votes.push((name, reply.err().unwrap_or(Vote::Rejected { remaining: None })));
    }

    let survey = Survey { token, is_foreign, reads };
    let mut revocation = survey.begin(quorum).map_err(|content| {
        let found = if content == Content::Foreign { Found::ExpiringText } else { Found::Record };
        Error::NotALock { resources: resources.clone(), found }
    })?;

    loop {
        let pass = match revocation.next_pass() {
            Ok(pass) => pass,
            Err(RevocationEnd::Revoked) => return Ok(true),
            Err(RevocationEnd::Free) => return Ok(false),
            Err(RevocationEnd::NoQuorum) => {
                return Err(Error::NoQuorum { resources, votes: Votes::new(votes) });
            }
        };

        let replies = replace(pass.nodes, survey.op(pass)).await;
        for (node, reply) in pass.nodes.iter().zip(replies) {
            revocation.handle_reply(node, reply.as_ref().ok().copied());
            match reply {
                Ok(true) => votes[node.index()].1 = Vote::Accepted,
                Ok(false) => {}
                Err(failure) => votes[node.index()].1 = failure,
            }
        }
    }
}
