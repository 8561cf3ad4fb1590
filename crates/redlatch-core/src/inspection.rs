//! The state of a lock as seen from outside, and which keys may be replaced.

use crate::lease::Token;
use crate::names::{ANY_TEXT, ANY_TOKEN};
use crate::wire::{self, KeyState, REPLACE, Value};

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
#[repr(u32)]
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

impl Content {
    /// Returns `true` if an operator may revoke this content. `is_foreign` also allows the locks of
    /// other libraries. If one node has content that may not be revoked, no node is changed.
    #[must_use]
    pub const fn may_revoke(self, is_foreign: bool) -> bool {
        match self {
            Self::Record => false,
            Self::Foreign => is_foreign,
            Self::Free
            | Self::Reserved
            | Self::Lock
            | Self::Done
            | Self::Readers
            | Self::Revoked => true,
        }
    }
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
        wire::contains(error, WRONG_TYPE.as_bytes()).then_some(Self { key, token: None })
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

/// A new value for a lock's key, and the values that it may replace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replacement {
    pub token: Token,
    old: Old,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Old {
    /// Any token with this nonce.
    Nonce([u8; 16]),
    AnyToken,
    AnyText,
}

impl Replacement {
    /// Creates the replacement that revokes a lock: see [`Content::may_revoke`].
    #[must_use]
    pub const fn revoke(nonce: [u8; 16], is_foreign: bool) -> Self {
        let old = if is_foreign { Old::AnyText } else { Old::AnyToken };
        Self { token: Token::revoking(nonce), old }
    }

    /// Narrows this replacement to the writer in `sighting`, for the later passes of a
    /// [revocation](crate::recipes::revoke). Returns `None` if it shows no writer.
    #[must_use]
    pub fn of_writer(self, sighting: &Sighting) -> Option<Self> {
        let writer = sighting.token.filter(|_| sighting.content() == Content::Lock)?;
        Some(Self { token: self.token, old: Old::Nonce(writer.nonce()) })
    }

    /// Calls `read` with the command that atomically compares and replaces `key`.
    pub fn encode<T>(&self, key: &[u8], read: impl FnOnce(&[&[u8]]) -> T) -> T {
        let pattern: &[u8] = match self.old {
            Old::Nonce(nonce) => &Token::new(nonce, 1).to_hex()[..2 * nonce.len()],
            Old::AnyToken => ANY_TOKEN.as_bytes(),
            Old::AnyText => ANY_TEXT.as_bytes(),
        };
        read(&[b"EVALSHA", REPLACE.sha1.as_bytes(), b"1", key, &self.token.to_hex(), pattern])
    }

    /// Returns `true` if the reply to `encode`'s command says that the key was replaced.
    #[must_use]
    pub fn is_accepted(reply: &Value<'_>) -> bool {
        matches!(reply, Value::Array([Value::Int(crate::names::ACCEPTED)]))
    }

    /// Returns `true` if the script would replace the value in `sighting`. This runs the script's
    /// check in the client, for the plain dialect on a server without scripts.
    #[must_use]
    pub fn applies_to(&self, sighting: &Sighting) -> bool {
        sighting.key.remaining.is_some()
            && match self.old {
                Old::Nonce(nonce) => sighting.token.is_some_and(|it| it.nonce() == nonce),
                Old::AnyToken => sighting.token.is_some(),
                Old::AnyText => true,
            }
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
