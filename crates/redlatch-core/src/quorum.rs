//! Nodes, sets of nodes, and how their votes are counted.

use core::fmt;

/// The maximum number of nodes for a lock.
pub const MAX_NODES: usize = 16;

/// One of the lock's Redis nodes, by its index in this client's list of nodes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(u8);

impl NodeId {
    /// Returns the node at the zero-based `index`, or `None` from [`MAX_NODES`] on.
    #[must_use]
    pub const fn new(index: usize) -> Option<Self> {
        if index < MAX_NODES { Some(Self(index as u8)) } else { None }
    }

    /// Returns the node's zero-based index in the list.
    #[must_use]
    pub const fn index(self) -> usize {
        self.0 as usize
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.0)
    }
}

/// A set of nodes.
///
/// ```
/// use redlatch_core::{NodeId, NodeSet};
///
/// let two: NodeSet = [0, 3].into_iter().filter_map(NodeId::new).collect();
/// assert_eq!(two.len(), 2);
/// assert!(two.contains(NodeId::new(3).unwrap()));
/// ```
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct NodeSet(u16);

impl NodeSet {
    /// The empty set.
    pub const EMPTY: Self = Self(0);

    /// Returns the first `len` nodes, at most [`MAX_NODES`].
    #[must_use]
    pub const fn first(len: usize) -> Self {
        if len >= MAX_NODES { Self(u16::MAX) } else { Self((1 << len) - 1) }
    }

    /// Returns the number of nodes in the set.
    #[must_use]
    pub const fn len(self) -> usize {
        self.0.count_ones() as usize
    }

    /// Returns `true` if the set is empty.
    #[must_use]
    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Returns `true` if `node` is in the set.
    #[must_use]
    pub const fn contains(self, node: NodeId) -> bool {
        self.0 & (1 << node.0) != 0
    }

    /// Adds `node` to the set.
    pub const fn insert(&mut self, node: NodeId) {
        self.0 |= 1 << node.0;
    }

    /// Removes `node` from the set.
    pub const fn remove(&mut self, node: NodeId) {
        self.0 &= !(1 << node.0);
    }

    /// Returns the nodes in either set.
    #[must_use]
    pub const fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns the nodes of this set that are not in `other`.
    #[must_use]
    pub const fn minus(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// Returns the nodes in both sets.
    #[must_use]
    pub const fn intersection(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    /// Returns an iterator over the nodes, in list order.
    #[must_use]
    pub const fn iter(self) -> Nodes {
        Nodes(self)
    }

    /// Removes and returns the first node.
    pub(crate) const fn pop(&mut self) -> Option<NodeId> {
        if self.is_empty() {
            return None;
        }
        let node = NodeId(self.0.trailing_zeros() as u8);
        self.0 &= self.0 - 1;
        Some(node)
    }
}

impl fmt::Debug for NodeSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

impl IntoIterator for NodeSet {
    type Item = NodeId;
    type IntoIter = Nodes;

    fn into_iter(self) -> Nodes {
        self.iter()
    }
}

impl FromIterator<NodeId> for NodeSet {
    fn from_iter<I: IntoIterator<Item = NodeId>>(nodes: I) -> Self {
        let mut set = Self::EMPTY;
        for node in nodes {
            set.insert(node);
        }
        set
    }
}

/// An iterator over the nodes of a [`NodeSet`], in list order.
#[derive(Clone, Debug)]
pub struct Nodes(NodeSet);

impl ExactSizeIterator for Nodes {}

impl Iterator for Nodes {
    type Item = NodeId;

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.0.len(), Some(self.0.len()))
    }

    fn next(&mut self) -> Option<NodeId> {
        self.0.pop()
    }
}

/// How many nodes there are, and how many make a majority.
///
/// ```
/// use redlatch_core::Quorum;
///
/// let five = Quorum::of(5)?;
/// assert_eq!((five.nodes().len(), five.majority()), (5, 3));
/// assert!(Quorum::of(17).is_err());
/// # Ok::<(), redlatch_core::QuorumError>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Quorum(u8);

impl Quorum {
    /// Creates a quorum over `nodes` nodes, 1 to [`MAX_NODES`].
    ///
    /// # Errors
    /// [`QuorumError`] for any other number.
    pub const fn of(nodes: usize) -> Result<Self, QuorumError> {
        if nodes == 0 || nodes > MAX_NODES {
            return Err(QuorumError { nodes });
        }
        Ok(Self(nodes as u8))
    }

    /// Returns the set of all nodes.
    #[must_use]
    pub const fn nodes(self) -> NodeSet {
        NodeSet::first(self.0 as usize)
    }

    /// Returns q = ⌊n/2⌋ + 1. Any two sets of this size share a node.
    #[must_use]
    pub const fn majority(self) -> usize {
        self.0 as usize / 2 + 1
    }

    /// Returns `true` if every majority of these nodes overlaps every majority of `other`, given
    /// that the two lists share `common` nodes. If not, one client of each list can hold the same
    /// lock.
    #[doc(alias = "overlaps")]
    #[must_use]
    pub const fn meets(self, other: Self, common: usize) -> bool {
        self.fewest_of(common) + other.fewest_of(common) > common
    }

    /// Returns the fewest of the `common` nodes that any majority must contain. The minimum is
    /// reached by a majority that uses all nodes outside `common` first.
    const fn fewest_of(self, common: usize) -> usize {
        self.majority().saturating_sub((self.0 as usize).saturating_sub(common))
    }

    /// Returns whether `tally` is won, lost or still pending. Both a win and a loss are decided as
    /// soon as they are certain (R8): a tie can no longer be won, so it fails.
    #[must_use]
    pub const fn verdict(self, tally: &Tally) -> Verdict {
        let accepted = tally.accepted.len();
        let pending = self.nodes().minus(tally.answered()).len();
        if accepted >= self.majority() {
            Verdict::Won
        } else if accepted + pending < self.majority() {
            Verdict::Failed
        } else {
            Verdict::Pending
        }
    }
}

/// A lock needs 1 to [`MAX_NODES`] nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct QuorumError {
    nodes: usize,
}

impl fmt::Display for QuorumError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} nodes were given; a lock takes 1 to {MAX_NODES} (3 or 5 are usual)",
            self.nodes
        )
    }
}

impl core::error::Error for QuorumError {}

/// The votes of one round. A node in none of the sets has not replied yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Tally {
    /// Nodes that accepted the command.
    pub accepted: NodeSet,
    /// Nodes that rejected the command, because the key has another token or is missing.
    pub rejected: NodeSet,
    /// Nodes without a usable reply: a timeout, an error, or a broken connection. They count
    /// neither as accepting nor as rejecting (R5).
    pub unknown: NodeSet,
    /// The `unknown` nodes that do not vote yet, because they may have lost keys (R16).
    pub quarantined: NodeSet,
}

impl Tally {
    /// Returns the nodes whose vote is no longer pending: accepted, rejected or unknown.
    #[doc(alias = "replied")]
    #[must_use]
    pub const fn answered(&self) -> NodeSet {
        self.accepted.union(self.rejected).union(self.unknown)
    }

    /// Counts the `vote` of `node` once (R7). An acceptance or a rejection is final, but a later
    /// reply replaces an unknown vote.
    pub(crate) const fn record(&mut self, node: NodeId, vote: Vote) {
        if self.accepted.union(self.rejected).contains(node) {
            return;
        }
        self.unknown.remove(node);
        self.quarantined.remove(node);
        match vote {
            Vote::Accepted => self.accepted.insert(node),
            Vote::Rejected => self.rejected.insert(node),
            Vote::Unknown => self.unknown.insert(node),
            Vote::Quarantined => {
                self.unknown.insert(node);
                self.quarantined.insert(node);
            }
        }
    }
}

/// The vote of one node.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Vote {
    Accepted,
    Rejected,
    Unknown,
    Quarantined,
}

/// The result of a vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Verdict {
    /// The outcome depends on the nodes that have not replied yet.
    Pending,
    /// A majority accepted.
    Won,
    /// No majority is possible, even if all pending nodes accept.
    Failed,
}
