//! Lists the bugs that can be planted in a client's lock, to test that the harness finds them.
//!
//! `planted_lock` implements them. A *seal* is the second round of an acquire, which raises the
//! nodes to one fence if they answered with different ones.
//!
//! Many of these bugs break the invariant `Witness`: a majority of nodes must keep a holder's key.
//! `models` describes the small worlds in which the model checker looks for them.

use super::models::{
    ALL_REDUCTIONS, FENCES_AT_ONE, FENCES_AT_ZERO, KEEP_ALL_REQUESTS, NO_NODE_SYMMETRY,
    ONE_NODE_AHEAD, ONE_NODE_FAR_AHEAD, crashing, distinct_nodes, extending, fencing, one_client,
    one_client_acquiring_twice, retrying, reviving, two_clients,
};
use super::registry::{Entry, FaultySystem, Place, SYNCHRONOUS, bug, unique};
use super::{NodeBug, Planted};
use crate::check::Invariant;
use crate::model::{Bounds, FOR_GOOD};

/// A bug in a client's lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum LockBug {
    /// No bug in the lock.
    None,
    /// The client relies on its keys for the whole ttl, without a margin for drift.
    NoDriftMargin,
    /// The validity of a grant counts from the reply that completes the majority.
    ValidFromReply,
    /// A majority grants the lock however late it arrives, and the client uses it for 1 ms.
    LateMajority,
    /// Half of the nodes are a majority.
    HalfIsEnough,
    /// All attempts use the token of the first one, those of later calls as well.
    SameToken,
    /// A reply counts for the latest acquire that was sent to its node, whatever it answers.
    AnyReply,
    /// A node's acceptance that arrives twice counts as two votes.
    DuplicateYes,
    /// The client still reports its lease as held until the release is confirmed.
    HeldInRelease,
    /// The validity of an extension counts from its reply.
    ExtendedFromReply,
    /// When one node has extended the key, the client assumes that all nodes have.
    OneExtendsAll,
    /// The first extension asks each node for half of the ttl, and its replies are not used. That
    /// is harmless unless a node shortens keys.
    ShortFirstExtension,
    /// The reply to an earlier extension counts as the reply to the latest one.
    AnyExtension,
    /// The client takes the largest fence that a majority reports, and skips the seal round.
    LargestFence,
    /// The client takes the smallest fence that a majority reports, and skips the seal round.
    SmallestFence,
    /// A node that answers a seal counts as sealed, whatever number it answers.
    AnySeal,
    /// Like `AnySeal`, and a node that answers the acquire late is sealed too, although its number
    /// should raise the fence.
    AnySealOfLatecomers,
    /// An extension revives a lease that has expired.
    Revived,
    /// The client treats a rejected extension as unanswered.
    RejectionIsSilence,
    /// The client does not release the keys of a failed attempt.
    NoUndo,
    /// The client leaves the key of a failed attempt on the first of three or more nodes.
    NoUndoAtOneNode,
    /// An attempt ends only when a majority accepts it, never because of rejections.
    NoRefusals,
    /// All delays between attempts are equal.
    NoJitter,
    /// The client asks one node after the other, and waits for each reply without a deadline.
    OneByOne,
    /// A node's notification counts as its acceptance of the acquire.
    NotifiedIsYes,
    /// Each notification begins another attempt.
    EndlessNotifications,
    /// The reply of a quarantined node counts as an acceptance.
    QuarantineIsYes,
    /// For 1 µs after each grant, the client reports too long a validity. That is so brief that the
    /// lease is never seen without a majority.
    LongerLease,
    /// The client swaps neighbouring fences when it reports them. They are still unique, but in the
    /// wrong order.
    SwappedFences,
    /// The client reports the end of a release a whole ttl too late if a node does not answer.
    LateRelease,
    /// The client reserves half of the ttl for drift, so it loses the lock early.
    HalfValidity,
    /// The client never sends a release.
    NeverReleases,
    /// The client never sets a timer.
    NeverWakes,
}

/// Each row has an id, a description, the faulty system, the invariant that must find the bug, and
/// where to look: in a small model, or in the simulator. No other invariant finds a `unique` bug.
#[rustfmt::skip]
pub(super) const BUGS: &[Entry] = {
    use Invariant::*;
    use LockBug as L;
    use Place::*;
    &[
        bug("M01", "no margin for drift", lock(L::NoDriftMargin), Witness, Model(two_clients)),
        bug("M02", "validity counts from the reply",
            lock(L::ValidFromReply), Witness, Model(two_clients)),
        bug("M03", "a late majority is a grant",
            lock(L::LateMajority), Witness, Model(two_clients)),
        bug("M04", "half of the nodes are enough",
            lock(L::HalfIsEnough), Witness, Model(distinct_nodes)),
        bug("M07", "a retry has the same token", lock(L::SameToken), Witness, Model(retrying)),
        bug("M08", "a reply is matched by its node only",
            lock(L::AnyReply), Witness,
            Model(|| Bounds { reductions: NO_NODE_SYMMETRY, ..retrying() })),
        bug("M09", "a yes that arrives twice counts twice",
            lock(L::DuplicateYes), Witness,
            Model(|| Bounds { replies_twice: 1, ..distinct_nodes() })),
        bug("M10", "believed until the release is confirmed",
            lock(L::HeldInRelease), Witness, Model(two_clients)),
        bug("M13", "an extension counts from its reply",
            lock(L::ExtendedFromReply), Witness, Model(|| extending(1))),
        bug("M14", "one node's extension counts for all",
            lock(L::OneExtendsAll), Witness, Model(|| extending(1))),
        bug("M16", "a shorter extension shortens the key",
            lock_and_node(L::ShortFirstExtension, NodeBug::ExtendShortens), Witness,
            Model(|| extending(1))),
        bug("M17", "the reply to one extension counts for the next",
            lock(L::AnyExtension), Witness, Model(|| extending(2))),
        bug("M18", "the largest number is the fence, unsealed",
            lock(L::LargestFence), FenceOrder,
            Model(|| fencing(NO_NODE_SYMMETRY, ONE_NODE_FAR_AHEAD))),
        bug("M19", "the smallest number is the fence",
            lock(L::SmallestFence), FenceUnique,
            Model(|| fencing(NO_NODE_SYMMETRY, ONE_NODE_AHEAD))),
        bug("M21", "a seal counts whatever number is answered",
            lock(L::AnySeal), FenceUnique,
            Model(|| Bounds { requests_twice: 1, ..fencing(NO_NODE_SYMMETRY, FENCES_AT_ZERO) })),
        bug("M21b", "the same, and latecomers are sealed too",
            lock(L::AnySealOfLatecomers), FenceUnique,
            Model(|| fencing(NO_NODE_SYMMETRY, FENCES_AT_ZERO))),
        bug("M24", "every call has the same token",
            lock(L::SameToken), FenceUnique,
            Model(one_client_acquiring_twice)),
        unique("M25", "extend re-creates keys and revives",
            lock_and_node(L::Revived, NodeBug::ExtendCreates), HoldOrder,
            Model(|| Bounds {
                nodes: 2, validity_ticks: 1, reductions: KEEP_ALL_REQUESTS, ..reviving()
            })),
        bug("M26", "a lapsed lease is revived", lock(L::Revived), HoldOrder, Model(reviving)),
        bug("L1", "a failed attempt is not undone",
            lock(L::NoUndo), NoGhost, Model(|| one_client(Invariant::NoGhost))),
        bug("L3", "an attempt ends only when a majority says yes",
            lock(L::NoRefusals), Termination, Model(|| one_client(Invariant::Termination))),
        bug("L4", "all retries wait equally long", lock(L::NoJitter), Progress, SYNCHRONOUS),
        bug("L5", "one node after the other, without a deadline",
            lock(L::OneByOne), Termination, Model(|| one_client(Invariant::Termination))),
        bug("Q1", "a notification counts as a yes", lock(L::NotifiedIsYes), Witness, SYNCHRONOUS),
        bug("Q6", "notifications begin one attempt after the other",
            lock(L::EndlessNotifications), Api, SYNCHRONOUS),
        unique("X1", "a node that does not vote counts as a yes",
            lock(L::QuarantineIsYes), Mutex,
            Model(|| Bounds { quarantine_ticks: FOR_GOOD, ..crashing() })),
        unique("X4", "the lock tells a longer validity than it relies on",
            lock(L::LongerLease), LeaseSound, SYNCHRONOUS),
        unique("X5", "a failed attempt is not undone at one node",
            lock(L::NoUndoAtOneNode), NoGhost, SYNCHRONOUS),
        unique("X6", "the end of a release is reported too late",
            lock(L::LateRelease), Termination, SYNCHRONOUS),
        unique("X7", "half of the validity is given away",
            lock(L::HalfValidity), NoFalseLoss, SYNCHRONOUS),
        unique("X8", "the lock says that it holds what it releases",
            lock(L::HeldInRelease), Api, SYNCHRONOUS),
        bug("X12", "a lock that its nodes reject still counts as held",
            lock(L::RejectionIsSilence), Api, SYNCHRONOUS),
        unique("X10", "neighbouring fences are swapped",
            lock(L::SwappedFences), FenceOrder, Model(|| fencing(ALL_REDUCTIONS, FENCES_AT_ONE))),
    ]
};

const fn lock(bug: LockBug) -> FaultySystem {
    FaultySystem::Exclusive(Planted::lock(bug))
}

/// Plants a bug in the lock together with one in the nodes.
const fn lock_and_node(lock: LockBug, node: NodeBug) -> FaultySystem {
    FaultySystem::Exclusive(Planted { node, ..Planted::lock(lock) })
}
