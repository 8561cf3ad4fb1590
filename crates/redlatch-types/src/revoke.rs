//! A revocation in the Rust clients, which only have to read and replace keys.

use std::sync::Arc;

use redlatch_core::inspection::{Content, Replacement, Sighting};
use redlatch_core::recipes::revoke::{Revocation, RevocationEnd};
use redlatch_core::{NodeId, NodeSet, Quorum};

use crate::{Error, Found, Resources, Vote, Votes};

/// Applies a [`Revocation`] to what the nodes have replied, and keeps the replies for an error.
#[derive(Debug)]
pub struct Revoker {
    revocation: Revocation,
    any: Replacement,
    writers: Vec<Replacement>,
    votes: Vec<Vote>,
}

impl Revoker {
    /// Begins a revocation. `reads` has each node's keys, or the node's error as a vote.
    ///
    /// # Errors
    /// If a key holds something that may not be revoked.
    pub fn new(
        quorum: Quorum,
        any: Replacement,
        is_foreign: bool,
        reads: Vec<Result<Vec<Sighting>, Vote>>,
    ) -> Result<Self, Found> {
        let sightings = || reads.iter().flatten().flatten();
        Found::check(sightings().map(Sighting::content), is_foreign)?;

        let mut writers = Vec::new();
        for writer in sightings().filter_map(|it| any.of_writer(it)) {
            if !writers.contains(&writer) {
                writers.push(writer);
            }
        }

        let mut revocation = Revocation::new(quorum, writers.len() as u32);
        let mut votes = Vec::new();
        for (node, read) in quorum.nodes().iter().zip(reads) {
            let has_key =
                |keys: &Vec<Sighting>| keys.iter().any(|it| it.content() != Content::Free);
            revocation.handle_read(node, read.as_ref().ok().map(has_key));
            votes.push(read.err().unwrap_or(Vote::Rejected { remaining: None }));
        }
        Ok(Self { revocation, any, writers, votes })
    }

    /// Returns the nodes of the next pass and their command, or else the revocation's result.
    pub fn next_pass(&mut self) -> Result<(NodeSet, Replacement), RevocationEnd> {
        let pass = self.revocation.next_pass()?;
        let writer = pass.writer.and_then(|index| self.writers.get(index));
        Ok((pass.nodes, *writer.unwrap_or(&self.any)))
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
