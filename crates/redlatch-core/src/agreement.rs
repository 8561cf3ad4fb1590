//! The state of a lock, from the keys of several nodes.

use core::time::Duration;

use crate::quorum::{NodeId, Quorum};
use crate::wire::KeyState;

/// The state of a lock on which a majority of the nodes agrees.
///
/// This is for people and monitoring: the answer may be outdated when it arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Agreement {
    /// A majority has no key.
    Free,
    /// A majority has the key of one client.
    Held {
        /// How long a majority still has it, if it is not extended. `None` if it never expires.
        remaining: Option<Duration>,
        /// One of these nodes.
        node: NodeId,
    },
    /// No majority agrees: a client is acquiring or releasing the lock, or too few nodes answered.
    Undecided,
}

impl Agreement {
    /// Counts the answers, in the order of the nodes. `None` stands for a node without an answer.
    #[must_use]
    pub fn of(quorum: Quorum, answers: &[Option<KeyState>]) -> Self {
        let mut longest = None;
        for (index, answer) in answers.iter().enumerate() {
            let (Some(key), Some(node)) = (answer, NodeId::new(index)) else { continue };
            let others = answers.iter().flatten();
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

/// How long the key still lives.
fn lifetime(key: &KeyState) -> Duration {
    key.remaining.unwrap_or(Duration::MAX)
}
