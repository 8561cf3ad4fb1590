//! Lists the bugs that can be planted in a client's lock, to test that the harness finds them.
//!
//! `planted_lock` implements them.
//!
//! Many of these bugs break the invariant `Witness`: a majority of nodes must keep a holder's key.
//! `models` describes the small worlds in which the model checker looks for them.

use super::NodeBug;
use super::models::{
    ALL_REDUCTIONS, FENCES_AT_ONE, FENCES_AT_ZERO, KEEP_ALL_REQUESTS, NO_NODE_SYMMETRY,
    ONE_NODE_AHEAD, ONE_NODE_FAR_AHEAD, crashing, distinct_nodes, extending, fencing, one_client,
    one_client_acquiring_twice, retrying, reviving, two_clients,
};
use super::registry::Place::Model;
use super::registry::{Entry, SYNCHRONOUS_SIMULATION, bug};
use crate::check::Invariant;
use crate::model::{Bounds, FOREVER};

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
    /// Every attempt reuses the first attempt's token, even in later calls to acquire.
    SameToken,
    /// The client matches replies by node only: any reply from a node counts as the reply to the
    /// latest acquire sent to that node.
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
    /// Any node that accepts a seal counts as sealed, whatever fence it returns.
    AnySeal,
    /// Like `AnySeal`. In addition, if a node accepts the acquire after the seal has begun, the
    /// client sends it the same seal, even if that node's reply calls for a larger fence.
    AnySealOfLatecomers,
    /// An extension revives a lease that has expired.
    Revived,
    /// The client treats a rejected extension as a missing reply.
    RejectionIsSilence,
    /// The client does not release the keys of a failed attempt.
    NoUndo,
    /// The client leaves the key of a failed attempt on the first of three or more nodes.
    NoUndoAtOneNode,
    /// An attempt ends only when a majority accepts it, never because of rejections.
    NoRefusals,
    /// All delays between attempts are equal.
    NoJitter,
    /// The client queries the nodes sequentially, and waits for each reply without a deadline.
    OneByOne,
    /// A node's notification counts as its acceptance of the acquire.
    NotifiedIsYes,
    /// Each notification begins another attempt.
    EndlessNotifications,
    /// The reply of a quarantined node counts as an acceptance.
    QuarantineIsYes,
    /// For 1 µs after each grant, the client overstates the lease's validity. It reports the true
    /// lease again long before the keys expire.
    LongerLease,
    /// The client swaps neighbouring fences when it reports them. They are still unique, but in the
    /// wrong order.
    SwappedFences,
    /// The client reports the end of a release a whole ttl too late if a node does not reply.
    LateRelease,
    /// The client reserves half of the ttl for drift, so it loses the lock early.
    HalfValidity,
    /// The client never sends a release.
    NeverReleases,
    /// The client never sets a timer.
    NeverWakes,
}

pub(super) const BUGS: &[Entry] = &[
    bug("M01", "no margin for drift")
        .in_lock(LockBug::NoDriftMargin)
        .found_by(Invariant::Witness, Model(two_clients)),
    bug("M02", "validity counts from the reply")
        .in_lock(LockBug::ValidFromReply)
        .found_by(Invariant::Witness, Model(two_clients)),
    bug("M03", "a late majority is a grant")
        .in_lock(LockBug::LateMajority)
        .found_by(Invariant::Witness, Model(two_clients)),
    bug("M04", "half of the nodes are enough")
        .in_lock(LockBug::HalfIsEnough)
        .found_by(Invariant::Witness, Model(distinct_nodes)),
    bug("M07", "a retry has the same token")
        .in_lock(LockBug::SameToken)
        .found_by(Invariant::Witness, Model(retrying)),
    bug("M08", "a reply is matched by its node only")
        .in_lock(LockBug::AnyReply)
        .found_by(Invariant::Witness, Model(retrying_on_distinct_nodes)),
    bug("M09", "a yes that arrives twice counts twice")
        .in_lock(LockBug::DuplicateYes)
        .found_by(Invariant::Witness, Model(duplicating_a_reply)),
    bug("M10", "believed until the release is confirmed")
        .in_lock(LockBug::HeldInRelease)
        .found_by(Invariant::Witness, Model(two_clients)),
    bug("M13", "an extension counts from its reply")
        .in_lock(LockBug::ExtendedFromReply)
        .found_by(Invariant::Witness, Model(|| extending(1))),
    bug("M14", "one node's extension counts for all")
        .in_lock(LockBug::OneExtendsAll)
        .found_by(Invariant::Witness, Model(|| extending(1))),
    bug("M16", "a shorter extension shortens the key")
        .in_lock_and_nodes(LockBug::ShortFirstExtension, NodeBug::ExtendShortens)
        .found_by(Invariant::Witness, Model(|| extending(1))),
    bug("M17", "the reply to one extension counts for the next")
        .in_lock(LockBug::AnyExtension)
        .found_by(Invariant::Witness, Model(|| extending(2))),
    bug("M18", "the largest number is the fence, unsealed")
        .in_lock(LockBug::LargestFence)
        .found_by(Invariant::FenceOrder, Model(|| fencing(NO_NODE_SYMMETRY, ONE_NODE_FAR_AHEAD))),
    bug("M19", "the smallest number is the fence")
        .in_lock(LockBug::SmallestFence)
        .found_by(Invariant::FenceUnique, Model(|| fencing(NO_NODE_SYMMETRY, ONE_NODE_AHEAD))),
    bug("M21", "a seal counts whatever number is answered")
        .in_lock(LockBug::AnySeal)
        .found_by(Invariant::FenceUnique, Model(fencing_with_duplicate_request)),
    bug("M21b", "the same, and latecomers are sealed too")
        .in_lock(LockBug::AnySealOfLatecomers)
        .found_by(Invariant::FenceUnique, Model(|| fencing(NO_NODE_SYMMETRY, FENCES_AT_ZERO))),
    bug("M24", "every call has the same token")
        .in_lock(LockBug::SameToken)
        .found_by(Invariant::FenceUnique, Model(one_client_acquiring_twice)),
    bug("M25", "extend re-creates keys and revives")
        .in_lock_and_nodes(LockBug::Revived, NodeBug::ExtendCreates)
        .found_only_by(Invariant::HoldOrder, Model(reviving_on_faulty_nodes)),
    bug("M26", "a lapsed lease is revived")
        .in_lock(LockBug::Revived)
        .found_by(Invariant::HoldOrder, Model(reviving)),
    bug("L1", "a failed attempt is not undone")
        .in_lock(LockBug::NoUndo)
        .found_by(Invariant::NoGhost, Model(|| one_client(Invariant::NoGhost))),
    bug("L3", "an attempt ends only when a majority says yes")
        .in_lock(LockBug::NoRefusals)
        .found_by(Invariant::Termination, Model(|| one_client(Invariant::Termination))),
    bug("L4", "all retries wait equally long")
        .in_lock(LockBug::NoJitter)
        .found_by(Invariant::Progress, SYNCHRONOUS_SIMULATION),
    bug("L5", "one node after the other, without a deadline")
        .in_lock(LockBug::OneByOne)
        .found_by(Invariant::Termination, Model(|| one_client(Invariant::Termination))),
    bug("Q1", "a notification counts as a yes")
        .in_lock(LockBug::NotifiedIsYes)
        .found_by(Invariant::Witness, SYNCHRONOUS_SIMULATION),
    bug("Q6", "notifications begin one attempt after the other")
        .in_lock(LockBug::EndlessNotifications)
        .found_by(Invariant::Api, SYNCHRONOUS_SIMULATION),
    bug("X1", "a node that does not vote counts as a yes")
        .in_lock(LockBug::QuarantineIsYes)
        .found_only_by(Invariant::Mutex, Model(quarantined_for_good)),
    bug("X4", "the lock tells a longer validity than it relies on")
        .in_lock(LockBug::LongerLease)
        .found_only_by(Invariant::LeaseSound, SYNCHRONOUS_SIMULATION),
    bug("X5", "a failed attempt is not undone at one node")
        .in_lock(LockBug::NoUndoAtOneNode)
        .found_only_by(Invariant::NoGhost, SYNCHRONOUS_SIMULATION),
    bug("X6", "the end of a release is reported too late")
        .in_lock(LockBug::LateRelease)
        .found_only_by(Invariant::Termination, SYNCHRONOUS_SIMULATION),
    bug("X7", "half of the validity is given away")
        .in_lock(LockBug::HalfValidity)
        .found_only_by(Invariant::NoFalseLoss, SYNCHRONOUS_SIMULATION),
    bug("X8", "the lock says that it holds what it releases")
        .in_lock(LockBug::HeldInRelease)
        .found_only_by(Invariant::Api, SYNCHRONOUS_SIMULATION),
    bug("X12", "a lock that its nodes reject still counts as held")
        .in_lock(LockBug::RejectionIsSilence)
        .found_by(Invariant::Api, SYNCHRONOUS_SIMULATION),
    bug("X10", "neighbouring fences are swapped")
        .in_lock(LockBug::SwappedFences)
        .found_only_by(Invariant::FenceOrder, Model(|| fencing(ALL_REDUCTIONS, FENCES_AT_ONE))),
];

fn retrying_on_distinct_nodes() -> Bounds {
    Bounds { reductions: NO_NODE_SYMMETRY, ..retrying() }
}

fn duplicating_a_reply() -> Bounds {
    Bounds { replies_twice: 1, ..distinct_nodes() }
}

fn fencing_with_duplicate_request() -> Bounds {
    Bounds { requests_twice: 1, ..fencing(NO_NODE_SYMMETRY, FENCES_AT_ZERO) }
}

fn reviving_on_faulty_nodes() -> Bounds {
    Bounds { nodes: 2, validity_ticks: 1, reductions: KEEP_ALL_REQUESTS, ..reviving() }
}

fn quarantined_for_good() -> Bounds {
    Bounds { quarantine_ticks: FOREVER, ..crashing() }
}
