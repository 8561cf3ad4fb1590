//! The state of a lock as seen from outside.

use crate::lease::Token;
use crate::quorum::{NodeSet, Quorum};
use crate::wire::decode::KeyState;
use crate::wire::{self, Value};

/// The error code for a key that does not hold a string.
pub const WRONG_TYPE: &str = "WRONGTYPE";
/// User-facing descriptions of [`Content::Foreign`] and [`Content::Record`].
pub const FOREIGN_TEXT: &str = "a text that expires, as the locks of other libraries are";
pub const RECORD_TEXT: &str = "a value that is no lock at all";
/// The same two kinds of content, worded for messages that name a lock's holder.
pub const FOREIGN_HOLDER: &str = "another library, or by the application's data";
pub const RECORD_HOLDER: &str =
    "a key that never expires, such as the application's data (give locks a key prefix)";
/// The reason for [`Cause::Quarantined`](crate::Cause::Quarantined). The text also names new nodes,
/// because a client cannot tell a new node from one that was restarted or flushed.
pub const QUARANTINE_TEXT: &str =
    "the restart guard quarantines nodes that are new or may have lost data";
/// The message for an attempt that had no quorum in time, although enough nodes have replied.
///
/// The message also names a busy program as a cause. A Cloudflare Worker's clock is frozen while
/// the Worker computes, and jumps afterwards, so the next reply seems late even if it was not.
pub const LATE_TEXT: &str =
    "the answers came after the node timeout, because the nodes were slow or the program was busy";

/// The content of a lock's key on one node. The variants are ordered: the later a variant, the less
/// likely it is that the key becomes free soon.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Content {
    /// There is no key.
    Free,
    /// The node has reserved the key for the next waiter.
    Reserved,
    /// The token of an attempt or of a holder.
    Lock,
    /// The mark of a job that is done.
    Done,
    /// Readers hold the lock.
    Readers,
    /// An operator has revoked the lock.
    Revoked,
    /// Any other string with a ttl, such as another library's lock.
    Foreign,
    /// A value that has no ttl or is not a string, such as an application's record.
    Record,
}

/// One node's reply to [`Wire::encode_look`](wire::Wire::encode_look).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sighting {
    pub key: KeyState,
    /// The value of the key, if it has the form of a token.
    pub token: Option<Token>,
}

impl Sighting {
    /// Parses a reply. Returns `None` if it is not a reply to `encode_look`.
    #[must_use]
    pub fn of(value: &Value<'_>) -> Option<Self> {
        let token = if let Value::Array([Value::Bytes(held), ..]) = value {
            Token::from_hex(held).ok()
        } else {
            None
        };
        Some(Self { key: KeyState::of(value)?, token })
    }

    /// Parses a node's error reply. Returns `None` if the error says nothing about the key.
    #[must_use]
    pub fn of_error(error: &[u8]) -> Option<Self> {
        let key = KeyState { holder: Some(0), remaining: None, fence: None };
        wire::call::contains(error, WRONG_TYPE.as_bytes()).then_some(Self { key, token: None })
    }

    #[must_use]
    pub fn content(&self) -> Content {
        match self.token {
            _ if self.key.holder.is_none() => Content::Free,
            // Check for a missing ttl before looking at the token. An application's record, such as
            // a file's SHA-1, can look like a token.
            _ if self.key.remaining.is_none() => Content::Record,
            None => Content::Foreign,
            Some(Token::READERS) => Content::Readers,
            Some(token) if token.is_revoked() => Content::Revoked,
            Some(token) if token.is_done() => Content::Done,
            Some(token) if token.is_reserved() => Content::Reserved,
            Some(_) => Content::Lock,
        }
    }
}

/// Decides from the keys that a holder has read whether it still has its lock. Returns `None` if
/// more nodes have to reply.
///
/// A node on probation counts as one without the token (R22). It has got the token from a repair,
/// which does not show that the lock was held throughout.
#[must_use]
pub const fn is_held(
    quorum: Quorum,
    with_token: NodeSet,
    without_token: NodeSet,
    on_probation: NodeSet,
) -> Option<bool> {
    let possible = quorum.nodes().minus(without_token).minus(on_probation);
    if possible.len() < quorum.majority() {
        Some(false)
    } else if possible.intersection(with_token).len() >= quorum.majority() {
        Some(true)
    } else {
        None
    }
}

/// Returns `true` if late replies are the only possible reason why an attempt missed its quorum.
/// That is the case if no node has failed, or if a majority has accepted by now.
///
/// Each argument is a number of nodes.
#[must_use]
pub const fn is_late(nodes: usize, accepted: usize, failed: usize) -> bool {
    failed == 0 || accepted > nodes / 2
}
