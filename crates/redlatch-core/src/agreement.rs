//! The state of a lock, from the keys of several nodes.

use core::time::Duration;

use crate::quorum::{NodeId, Quorum};
use crate::wire::decode::KeyState;

/// The state of a lock on which a majority of the nodes agrees.
///
/// This is for people and monitoring: the result may be stale when it arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Agreement {
    /// A majority has no key.
    Free,
    /// A majority has the key of one client.
    Held {
        /// How long a majority keeps the key unless it is extended. `None` if the key never
        /// expires.
        remaining: Option<Duration>,
        /// One node of that majority.
        node: NodeId,
    },
    /// No majority agrees, for example because a client is acquiring or releasing the lock, or too
    /// few nodes replied.
    Undecided,
}

impl Agreement {
    /// Tallies the replies, which are in node order. `None` stands for a node without a reply.
    #[must_use]
    pub fn of(quorum: Quorum, replies: &[Option<KeyState>]) -> Self {
        let mut longest = None;
        for (index, reply) in replies.iter().enumerate() {
            let (Some(key), Some(node)) = (reply, NodeId::new(index)) else { continue };
            let others = replies.iter().flatten();
            let others = others
                .filter(|other| other.holder == key.holder && lifetime(other) >= lifetime(key));
            if others.count() < quorum.majority() {
                continue;
            }
            if key.holder.is_none() {
                return Self::Free;
            }
            if longest.is_none_or(|(longest, _)| lifetime(key) > longest) {
                longest = Some((lifetime(key), node));
            }
        }
        match longest {
            Some((Duration::MAX, node)) => Self::Held { remaining: None, node },
            Some((remaining, node)) => Self::Held { remaining: Some(remaining), node },
            None => Self::Undecided,
        }
    }
}

/// Returns the key's remaining ttl.
fn lifetime(key: &KeyState) -> Duration {
    key.remaining.unwrap_or(Duration::MAX)
}
