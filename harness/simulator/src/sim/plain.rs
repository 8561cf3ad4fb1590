//! Requests and nodes for locks that need only plain Redis commands and two small scripts.
//!
//! To simulate such a lock, write only its client, and use [`PlainRequest`] and [`PlainNode`] for
//! the rest of its [`System`](crate::system::System). These nodes have no fences and no queues.

use std::time::Duration;

use redlatch_core::{Reply, Token, Ttl};

use crate::history::RequestKind;
use crate::system::{Node, Request};
use redlatch_node::internal::Cell;
use redlatch_node::{Key, Notify, WallMillis};

/// A request of a plain lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlainRequest {
    /// `SET key token NX PX ttl`.
    SetIfFree {
        /// The value for the key.
        token: Token,
        /// The key's time to live.
        ttl: Ttl,
    },
    /// `SET key token PX ttl`, even if another client holds the key.
    Set {
        /// The value for the key.
        token: Token,
        /// The key's time to live.
        ttl: Ttl,
    },
    /// `PEXPIRE key ttl`, if the key holds `token`.
    ExpireIfMine {
        /// The value that the key must have.
        token: Token,
        /// The key's new time to live.
        ttl: Ttl,
    },
    /// `DEL key`, if the key holds `token`.
    DeleteIfMine {
        /// The value that the key must have.
        token: Token,
    },
    /// `DEL key`, even if another client holds the key.
    Delete {
        /// The sender's token.
        token: Token,
    },
}

impl Request for PlainRequest {
    fn asked(&self) -> RequestKind {
        match self {
            Self::SetIfFree { .. } | Self::Set { .. } => RequestKind::Acquire,
            Self::ExpireIfMine { .. } => RequestKind::Extend,
            Self::DeleteIfMine { .. } | Self::Delete { .. } => RequestKind::Release,
        }
    }

    fn token(&self) -> Token {
        match *self {
            Self::SetIfFree { token, .. }
            | Self::Set { token, .. }
            | Self::ExpireIfMine { token, .. }
            | Self::DeleteIfMine { token }
            | Self::Delete { token } => token,
        }
    }
}

/// One key of a Redis node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PlainNode(Cell<0>);

impl Node for PlainNode {
    type Request = PlainRequest;

    fn apply(&mut self, now: WallMillis, request: &PlainRequest, _: Notify<'_>) -> Reply {
        let owner = self.owner(now);
        let is_refused = match *request {
            PlainRequest::SetIfFree { .. } => owner.is_some(),
            PlainRequest::ExpireIfMine { token, .. } | PlainRequest::DeleteIfMine { token } => {
                owner != Some(token)
            }
            PlainRequest::Set { .. } | PlainRequest::Delete { .. } => false,
        };
        if is_refused {
            let left = self.0.key.map(|key| key.expires_at.saturating_sub(now));
            return Reply::Rejected { remaining: left.map(Duration::from_millis), fence: None };
        }

        self.0.key = match *request {
            PlainRequest::SetIfFree { token, ttl }
            | PlainRequest::Set { token, ttl }
            | PlainRequest::ExpireIfMine { token, ttl } => {
                Some(Key { token, expires_at: now + ttl.millis() })
            }
            PlainRequest::DeleteIfMine { .. } | PlainRequest::Delete { .. } => None,
        };
        Reply::Accepted { fence: None }
    }

    fn owner(&self, now: WallMillis) -> Option<Token> {
        self.0.owner(now)
    }

    fn fence(&self) -> u64 {
        0
    }

    fn drop_key(&mut self) {
        self.0.key = None;
    }

    fn drop_all(&mut self) {
        self.0.key = None;
    }
}
