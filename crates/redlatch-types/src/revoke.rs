//! A revocation in the Rust clients, which only have to read and replace keys.

use std::sync::Arc;

use redlatch_core::internal::inspection::{Content, Sighting};
use redlatch_core::internal::recipes::revoke::{Read, Revocation, RevocationEnd, Survey};
use redlatch_core::{NodeId, NodeSet, Op, Quorum, Token};

use crate::{Error, Found, Resources, Vote, Votes};

/// A [`Revocation`] that keeps the nodes' replies for an error.
#[derive(Debug)]
pub struct Revoker {
    survey: Survey<Vec<Read>>,
    revocation: Revocation,
    votes: Vec<Vote>,
}

impl Revoker {
    /// Begins a revocation. `replies` has each node's keys, or the node's error as a vote.
    ///
    /// # Errors
    /// If a key holds something that may not be revoked.
    pub fn new(
        quorum: Quorum,
        token: Token,
        is_foreign: bool,
        replies: Vec<Result<Vec<Sighting>, Vote>>,
    ) -> Result<Self, Found> {
        let mut reads = Vec::new();
        let mut votes = Vec::new();
        for (node, reply) in quorum.nodes().iter().zip(replies) {
            match &reply {
                Ok(keys) => reads.extend(keys.iter().map(|key| (node, Some(*key)))),
                Err(_) => reads.push((node, None)),
            }
            votes.push(reply.err().unwrap_or(Vote::Rejected { remaining: None }));
        }

        let survey = Survey { token, is_foreign, reads };
        match survey.begin(quorum) {
            Ok(revocation) => Ok(Self { survey, revocation, votes }),
            Err(Content::Foreign) => Err(Found::ExpiringText),
            Err(_) => Err(Found::Record),
        }
    }

    /// Returns the nodes of the next pass and their command, or else the revocation's result.
    pub fn next_pass(&mut self) -> Result<(NodeSet, Op), RevocationEnd> {
        self.revocation.next_pass().map(|pass| (pass.nodes, self.survey.op(pass)))
    }

    /// Records whether a node has replaced a key, or the node's error as a vote.
    pub fn handle_reply(&mut self, node: NodeId, reply: Result<bool, Vote>) {
        self.revocation.handle_reply(node, reply.as_ref().ok().copied());
        match reply {
            Ok(true) => self.votes[node.index()] = Vote::Accepted,
            Ok(false) => {}
            Err(failure) => self.votes[node.index()] = failure,
        }
    }

    /// Returns `true` if a lock was revoked, and `false` if it was free.
    ///
    /// # Errors
    /// [`Error::NoQuorum`] with the `names` of the nodes, if too few have replied.
    pub fn conclude(
        self,
        end: RevocationEnd,
        resources: &Resources,
        names: impl Iterator<Item = Arc<str>>,
    ) -> Result<bool, Error> {
        match end {
            RevocationEnd::Revoked => Ok(true),
            RevocationEnd::Free => Ok(false),
            RevocationEnd::NoQuorum => {
                let votes = Votes::new(names.zip(self.votes).collect());
                Err(Error::NoQuorum { resources: resources.clone(), votes })
            }
        }
    }
}
