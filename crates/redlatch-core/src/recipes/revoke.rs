//! A revocation: which nodes it visits, and when it has taken effect.
//!
//! The driver first reads the lock's keys on all nodes. It then makes *passes* over the nodes that
//! have replied. The first pass replaces each key that the driver has read.
//!
//! That is not enough, because the holder repairs nodes that lack its key (R22). A node can be
//! repaired after the first pass has visited it, and pass its probation before the other nodes are
//! revoked. So further passes replace the holder's token, until a whole pass finds it nowhere.
//!
//! These passes also visit the nodes on which the first pass has replaced a key. A replaced key
//! keeps its ttl, so a waiter's reservation is gone within 500 ms, and leaves the node free for a
//! repair.
//!
//! To revoke a lock *now*, the driver then adopts the revoking token for [`RELEASE_TTL`], and
//! releases it like any lock, which notifies the next waiter.

use core::time::Duration;

use crate::command::{Op, Pattern};
use crate::inspection::{Content, Sighting};
use crate::lease::Token;
use crate::quorum::{NodeId, NodeSet, Quorum};

/// The ttl with which a driver adopts a revoked lock. It only has to outlast the release.
pub const RELEASE_TTL: Duration = Duration::from_mins(1);

/// What an operator wants revoked, and what the driver has read on the nodes.
#[derive(Clone, Copy, Debug)]
pub struct Survey<R> {
    /// The new value of the keys: see [`Token::revoking`].
    pub token: Token,
    /// Whether to revoke the locks of other libraries too.
    pub is_foreign: bool,
    /// A [`Read`] for each key on each node.
    pub reads: R,
}

/// A key on a node, or `None` if the node has failed to report it.
pub type Read = (NodeId, Option<Sighting>);

impl<R: AsRef<[Read]>> Survey<R> {
    /// Begins the revocation.
    ///
    /// # Errors
    /// The content of a key that may not be revoked, on any node. No node may then be changed.
    pub fn begin(&self, quorum: Quorum) -> Result<Revocation, Content> {
        let contents = self.keys().map(Sighting::content);
        match contents.max() {
            Some(Content::Record) => return Err(Content::Record),
            Some(Content::Foreign) if !self.is_foreign => return Err(Content::Foreign),
            Some(_) | None => {}
        }

        let mut revocation = Revocation {
            quorum,
            occupied: NodeSet::EMPTY,
            writers: self.writers().count() as u32,
            failed: NodeSet::EMPTY,
            replaced: NodeSet::EMPTY,
            stage: 0,
            has_replaced: false,
        };
        for (node, key) in self.reads.as_ref() {
            match key.map(|key| key.content()) {
                Some(Content::Free) => {}
                Some(_) => revocation.occupied.insert(*node),
                None => revocation.failed.insert(*node),
            }
        }
        Ok(revocation)
    }

    /// Returns the command of `pass`.
    pub fn op(&self, pass: Pass) -> Op {
        let any = if self.is_foreign { Pattern::AnyText } else { Pattern::AnyToken };
        let writer = pass.writer.and_then(|index| self.writers().nth(index));
        Op::Replace { token: self.token, old: writer.map_or(any, Pattern::Nonce) }
    }

    fn keys(&self) -> impl Iterator<Item = &Sighting> + Clone {
        self.reads.as_ref().iter().filter_map(|(_, key)| key.as_ref())
    }

    /// Returns the nonce of each writer once.
    fn writers(&self) -> impl Iterator<Item = [u8; 16]> {
        let locks = self.keys().filter(|key| key.content() == Content::Lock);
        let nonces = locks.filter_map(|key| Some(key.token?.nonce()));
        nonces.clone().enumerate().filter_map(move |(index, nonce)| {
            nonces.clone().take(index).all(|earlier| earlier != nonce).then_some(nonce)
        })
    }
}

/// The progress of one revocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Revocation {
    quorum: Quorum,
    /// The nodes on which the driver has read a key.
    occupied: NodeSet,
    /// How many different writers the driver has read.
    writers: u32,
    /// The nodes that have failed a command. They get no further one: a node that could not be read
    /// may hold anything, such as an application's record.
    failed: NodeSet,
    /// The nodes on which any pass has replaced a key.
    pub replaced: NodeSet,
    /// 0 before the first pass, and 1 during it. The passes for writer `i` have stage `i + 2`.
    stage: u32,
    /// Whether the current pass has replaced a key.
    has_replaced: bool,
}

/// One pass. The driver sends [its command](Survey::op) for each key to `nodes`, and waits until
/// all have replied or failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Pass {
    pub nodes: NodeSet,
    /// The index of the writer whose token to replace, or `None` for any token. Other tokens that
    /// appear after the first pass belong to later attempts, and stay.
    pub writer: Option<usize>,
}

/// The result of a revocation.
#[repr(u32)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RevocationEnd {
    /// The holder cannot renew the lock any more.
    Revoked,
    /// A majority had no key to replace.
    Free,
    /// Too few nodes have replied, so the holder may keep the lock.
    NoQuorum,
}

impl Revocation {
    /// Records whether a node has replaced a key in this pass. `None` means that it has failed.
    pub const fn handle_reply(&mut self, node: NodeId, is_replaced: Option<bool>) {
        match is_replaced {
            Some(true) => {
                self.replaced.insert(node);
                self.has_replaced = true;
            }
            Some(false) => {}
            None => self.failed.insert(node),
        }
    }

    /// Begins the next pass, or returns the result.
    pub const fn next_pass(&mut self) -> Result<Pass, RevocationEnd> {
        let has_found_writer = self.stage > 1 && self.has_replaced;
        self.has_replaced = false;
        if !has_found_writer {
            self.stage += 1;
        }

        let working = self.quorum.nodes().minus(self.failed);
        match self.stage.checked_sub(2) {
            None => Ok(Pass { nodes: working.intersection(self.occupied), writer: None }),
            Some(writer) if writer < self.writers => {
                Ok(Pass { nodes: working, writer: Some(writer as usize) })
            }
            Some(_) if working.len() < self.quorum.majority() => Err(RevocationEnd::NoQuorum),
            Some(_) if self.replaced.is_empty() => Err(RevocationEnd::Free),
            Some(_) => Err(RevocationEnd::Revoked),
        }
    }
}
