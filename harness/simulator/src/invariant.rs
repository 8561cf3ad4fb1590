//! The invariants that the harness checks, I1 to I13, and what each of them assumes.
//!
//! No lock is safe under all faults: mutual exclusion, for example, needs clocks that run at about
//! the right rate. A [`Plan`] lists the faults of one run, and an invariant is checked only if the
//! plan breaks none of its assumptions.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::plan::{Plan, Profile};

/// Defines `Invariant`. An entry has a variant, its name, its assumptions, and its rule in words.
macro_rules! invariants {
    ($(
        $(#[doc = $doc:literal])+
        $invariant:ident $name:literal needs [$($need:ident)*]
        $rule:literal
    )+) => {
        /// A property that must hold throughout every run that meets its assumptions.
        #[derive(
            Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize,
        )]
        #[serde(rename_all = "kebab-case")]
        #[non_exhaustive]
        pub enum Invariant {
            $($(#[doc = $doc])+ $invariant,)+
        }

        impl Invariant {
            /// Every invariant, I1 to I13.
            pub const ALL: [Self; [$(Self::$invariant),+].len()] = [$(Self::$invariant),+];

            /// Returns the invariant's name, as in JSON.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$invariant => $name,)+
                }
            }

            /// States the invariant for people who do not know the protocol.
            #[must_use]
            pub const fn rule(self) -> &'static str {
                match self {
                    $(Self::$invariant => $rule,)+
                }
            }

            /// Returns the invariant's assumptions. Unique tokens, atomic nodes and a single list
            /// of nodes are always assumed, and are not listed.
            const fn needs(self) -> &'static [Assumption] {
                match self {
                    $(Self::$invariant => &[$(Assumption::$need),*],)+
                }
            }
        }
    };
}

// The order gives the numbers I1, I2 and so on, so a new entry goes last.
invariants! {
    /// I1: each client that believes that it holds the lock is backed, now, by a majority of nodes
    /// that no other client can lock: they have its token in the key, or may not vote.
    Witness "witness" needs [Retain Rate]
    "While a client relies on a lock, a majority of nodes must keep its key, or give the lock to nobody."

    /// I2: at most one client believes that it holds the lock.
    Mutex "mutex" needs [Retain Rate]
    "At most one client may hold a lock at a time."

    /// I3: no fence is granted twice, except to readers.
    FenceUnique "fence-unique" needs [OrderedFences]
    "No fence may be granted twice."

    /// I4: an acquire that begins after another one was granted gets a larger fence.
    ///
    /// Two readers may have the same fence. Without the assumption `OrderedFences`, this holds only
    /// for grants that are far apart in time. I3 to I5 exempt readers once a node has gone back to
    /// older data, because they may learn an outdated fence from it.
    FenceOrder "fence-order" needs []
    "A client that asks for a lock after another one got it must get a larger fence."

    /// I5: each holder has the largest fence granted so far. So readers that overlap have the same
    /// fence, unless a reader had to seal its fence without a reply from some node, or has lost its
    /// key on a node.
    HoldOrder "hold-order" needs [Retain Rate OrderedFences]
    "The holder of a lock must have the largest fence granted so far."

    /// I6: for as long as a client relies on its lease, a majority of nodes has a fence number at
    /// least as large as the lease's fence.
    FenceWitness "fence-witness" needs [DurableFences]
    "A majority of nodes must have a number as large as the holder's fence."

    /// I7: the fences that the resource accepts never decrease, and no two writers use the same
    /// one. If reads and writes are both fenced, no update is lost.
    Resource "resource" needs [OrderedFences]
    "What a lock protects must never accept a fence that is lower than an earlier one, and no update may be lost."

    /// I8: a lease is not promised for longer than its majority of keys is going to live.
    LeaseSound "lease-sound" needs [Retain Rate]
    "A client may rely on a lock for no longer than a majority of nodes keeps its key."

    /// I9: finished attempts leave no keys behind.
    ///
    /// Once no message is pending, no node has a key of a finished attempt. Once no client has
    /// wanted the lock for more than a ttl, no node has any key for it. A client keeps cleaning up
    /// until each node has released its key, even a node that accepted too late.
    NoGhost "no-ghost" needs []
    "No key of an attempt that is over may be left behind."

    /// I10: after all faults have ended, clients get the lock in time, and get a free lock
    /// immediately.
    Progress "progress" needs []
    "While a majority of nodes works, a free lock must be granted."

    /// I11: every operation ends by its deadline.
    ///
    /// An acquire ends immediately if most nodes deny access. It stays within its budget of
    /// commands, not counting extensions, seals, repairs, and releases of late acceptances.
    Termination "termination" needs []
    "Every operation must end by its deadline."

    /// I12: a client does not report a loss while the acceptances of a majority are still valid.
    NoFalseLoss "no-false-loss" needs []
    "A client must not give up a lock while a majority of nodes still keeps its key."

    /// I13: a client's events and state follow the API's contract.
    ///
    /// A client holds no lease without a grant, nor after the deadline, a release or a loss, or
    /// once its application has seen the lease end. It does not rely on keys that it is releasing.
    /// Notifications never trigger two consecutive attempts. Errors and inspections match what the
    /// nodes replied.
    Api "api" needs []
    "A client must hold no lock before a grant or after a release, and an error must name its cause."
}

/// An assumption of an invariant.
enum Assumption {
    /// A node keeps the keys that it acknowledged, or does not vote until they expire.
    Retain,
    /// Clocks drift no more than the lock allows for, and never jump in a direction that endangers
    /// a lease.
    Rate,
    /// Each node keeps its fence number, which is based on a timestamp, until its clock has passed
    /// that number. A node that loses the number does not vote until the clocks of all nodes have
    /// passed it.
    OrderedFences,
    /// Nodes keep fence numbers for longer than any lease.
    DurableFences,
}

impl Invariant {
    /// Returns `true` if the invariant's assumptions hold under `plan`.
    #[must_use]
    pub fn holds_under(self, plan: &Plan) -> bool {
        self.needs().iter().all(|assumption| match assumption {
            Assumption::Retain => plan.profile == Profile::Synchronous,
            Assumption::Rate => plan.profile != Profile::Asynchronous,
            Assumption::OrderedFences => plan.keeps_fences(),
            Assumption::DurableFences => !plan.forgets_fences(),
        })
    }
}

impl fmt::Display for Invariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "I{} {}", *self as u8 + 1, self.name())
    }
}

/// A set of invariants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Invariants(u16);

impl Invariants {
    /// The set of all invariants.
    pub const ALL: Self = Self((1 << Invariant::ALL.len()) - 1);
    /// The empty set.
    pub const NONE: Self = Self(0);

    /// Returns the subset whose assumptions hold under `plan`.
    pub(crate) fn under(self, plan: &Plan) -> Self {
        let broken = Invariant::ALL.into_iter().filter(|invariant| !invariant.holds_under(plan));
        broken.fold(self, Self::without)
    }

    /// Returns `true` if the set contains `invariant`.
    #[must_use]
    pub const fn contains(self, invariant: Invariant) -> bool {
        self.0 & Self::bit(invariant) != 0
    }

    /// Returns the set with `invariant` added.
    #[must_use]
    pub const fn with(self, invariant: Invariant) -> Self {
        Self(self.0 | Self::bit(invariant))
    }

    /// Returns the set with `invariant` removed.
    #[must_use]
    pub const fn without(self, invariant: Invariant) -> Self {
        Self(self.0 & !Self::bit(invariant))
    }

    const fn bit(invariant: Invariant) -> u16 {
        1 << invariant as u8
    }
}
