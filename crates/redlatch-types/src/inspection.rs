//! Who holds a lock, as seen from outside.

use std::sync::Arc;
use std::time::Duration;

use redlatch_core::internal::Agreement;
use redlatch_core::internal::inspection::{Content, Sighting};
use redlatch_core::internal::wire::KeyState;
use redlatch_core::{Fence, Quorum};

use crate::holder::Holder;

/// The result of `Redlatch::inspect`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inspection {
    /// Whether the lock is held.
    pub state: LockState,
    /// The client that holds the lock, if that client has published its name.
    pub holder: Option<Holder>,
    /// The names of the waiting clients, first to last, at most 100. A client that has not
    /// published its name is listed as `anonymous`.
    pub waiters: Vec<Arc<str>>,
    /// Each node's view of the lock, in the order in which the nodes were listed.
    pub nodes: Vec<NodeInspection>,
}

/// Whether a lock is held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LockState {
    /// A majority of the nodes has no key for the lock.
    Free,
    /// A majority of the nodes has the same token.
    Held {
        /// How long a majority of the nodes keeps the token unless the lock is extended. `None` if
        /// the key never expires.
        remaining: Option<Duration>,
    },
    /// Readers hold the lock.
    Shared {
        /// How long a majority of the nodes still has a reader. `None` if the key never expires.
        remaining: Option<Duration>,
    },
    /// The lock was revoked with `Redlatch::revoke`, and cannot be acquired yet.
    Revoked {
        /// How long a majority still blocks acquires. `None` if the key never expires.
        remaining: Option<Duration>,
    },
    /// The key marks a job of `Redlatch::once` as done. After `Redlatch::revoke_now`, the job can
    /// run again.
    Done {
        /// How long a majority keeps the mark. `None` if the key never expires.
        remaining: Option<Duration>,
    },
    /// No majority agrees: a client is acquiring or releasing the lock, or too few nodes replied.
    Undecided,
}

/// Derives the state from the replies of all nodes. If a single client holds the lock, also
/// returns a reply that identifies that client.
#[must_use]
pub fn lock_state(quorum: Quorum, answers: &[Option<Sighting>]) -> (LockState, Option<Sighting>) {
    let keys: Vec<_> = answers.iter().map(|answer| answer.map(|it| it.key)).collect();
    let (remaining, sighting) = match Agreement::of(quorum, &keys) {
        Agreement::Free => return (LockState::Free, None),
        Agreement::Undecided => return (LockState::Undecided, None),
        Agreement::Held { remaining, node } => (remaining, answers[node.index()]),
    };

    match sighting.map(|sighting| sighting.content()) {
        Some(Content::Readers) => (LockState::Shared { remaining }, None),
        Some(Content::Revoked) => (LockState::Revoked { remaining }, None),
        Some(Content::Done) => (LockState::Done { remaining }, None),
        Some(_) | None => (LockState::Held { remaining }, sighting),
    }
}

/// One node's view of a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeInspection {
    /// The name of the node.
    pub node: Arc<str>,
    /// The state of the node's key, or the reason why the state is unknown.
    pub state: Result<NodeState, String>,
}

/// Whether a node has a key for a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum NodeState {
    /// The node has no key.
    Free {
        /// The last fence of the lock, if the node remembers one.
        fence: Option<u64>,
    },
    /// The node has a key.
    Held {
        /// The key's remaining ttl. `None` if the key never expires.
        remaining: Option<Duration>,
        /// The last fence of the lock, if the node remembers one.
        fence: Option<u64>,
    },
}

/// Converts a node's reply, leaving out the fingerprint of the token.
#[must_use]
pub fn node_state(key: &KeyState) -> NodeState {
    let fence = key.fence.map(Fence::get);
    match key.holder {
        None => NodeState::Free { fence },
        Some(_) => NodeState::Held { remaining: key.remaining, fence },
    }
}
