//! Judges whether a majority of nodes backs the holder of a lock (invariant I1).
//!
//! A node *backs* the holder if no rival can get its vote. Without such a majority, a rival could
//! take the lock, so this rule finds a bug even if no rival happens to try. In messages, `c0` is a
//! client, `n0` a node, and `r0` a resource.

use super::Broken;
use crate::invariant::Invariant;

/// The state of a node, as far as it matters to the holder of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Backing {
    /// The node may have the holder's key, or does not vote.
    Backs,
    /// The node is known to have no key.
    NoKey,
    /// The node is known to have another client's key.
    OtherKey,
}

/// Judges whether these nodes back `client`, which holds the lock of resource number `resource`.
#[must_use]
pub fn judge_backers(resource: usize, client: usize, nodes: &[Backing]) -> Option<Broken> {
    let not_backing = nodes.iter().filter(|node| **node != Backing::Backs).count();
    let Broken { invariant, story } = judge_backing(resource, client, not_backing, nodes.len())?;
    Some(Broken { invariant, story: format!("{story}: {}", describe_backers(nodes)) })
}

/// Judges the backing from counts alone: `not_backing` of the `nodes` do not back `client`.
#[must_use]
pub fn judge_backing(
    resource: usize,
    client: usize,
    not_backing: usize,
    nodes: usize,
) -> Option<Broken> {
    let backers = nodes.saturating_sub(not_backing);
    if is_backed(backers, nodes) {
        return None;
    }

    Some(Broken {
        invariant: Invariant::Witness,
        story: format!(
            "c{client} held r{resource}, but at most {backers} of {nodes} nodes kept its key"
        ),
    })
}

/// Whether `backers` are a majority of `nodes`.
pub(crate) const fn is_backed(backers: usize, nodes: usize) -> bool {
    backers > nodes / 2
}

/// Lists the nodes that do not back the holder, each with its reason.
pub(crate) fn describe_backers(nodes: &[Backing]) -> String {
    let mut reasons = Vec::new();
    for (node, backing) in nodes.iter().enumerate() {
        match backing {
            Backing::Backs => {}
            Backing::NoKey => reasons.push(format!("n{node} had no key")),
            Backing::OtherKey => reasons.push(format!("n{node} had another key")),
        }
    }
    reasons.join(", ")
}
