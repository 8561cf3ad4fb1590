//! Coverage: which of the situations worth testing occurred in a run.
//!
//! A simulated run in which nothing hard happens proves little. So a campaign also has to show that
//! it has reached each [`Situation`].

use std::fmt;

use crate::plan::Profile;

/// Defines `Situation` from a list of variants and names. Each doc comment is also printed.
macro_rules! situations {
    ($($(#[doc = $doc:literal])+ $situation:ident $name:literal,)+) => {
        /// A situation that some runs must reach for a campaign to be meaningful.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        #[non_exhaustive]
        pub enum Situation {
            $($(#[doc = $doc])+ $situation,)+
        }

        impl Situation {
            /// Every situation.
            pub const ALL: [Self; [$(Self::$situation),+].len()] = [$(Self::$situation),+];

            /// Returns the situation's name, as the CLI prints it.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$situation => $name,)+
                }
            }

            /// Describes the situation in a sentence.
            #[must_use]
            pub const fn about(self) -> &'static str {
                match self {
                    $(Self::$situation => concat!($($doc),+).trim_ascii(),)+
                }
            }
        }
    };
}

situations! {
    /// A lock was granted.
    Granted "granted",
    /// An attempt failed because another client had the lock or wanted it too.
    Contended "contended",
    /// An attempt failed, and another followed.
    Retried "retried",
    /// An acquire failed.
    Failed "failed",
    /// An acquire was cancelled.
    Cancelled "cancelled",
    /// Nodes answered different fence numbers, which took a second round.
    Sealed "sealed",
    /// A lease was extended.
    Extended "extended",
    /// An extension missed its majority.
    AtRisk "at-risk",
    /// A lease expired while its lock was held.
    Expired "expired",
    /// A fault began while an acquire was under way.
    AcquireHit "acquire-hit",
    /// A fault began while an extension was under way.
    ExtensionHit "extension-hit",
    /// A node accepted an attempt too late, and the lock released its key.
    LateAcceptance "late-acceptance",
    /// A release overtook the acquire that it was to undo.
    ReleaseOvertook "release-overtook",
    /// A message arrived twice.
    Duplicated "duplicated",
    /// A node found the token of an acquire in its key already, and accepted it.
    OwnToken "own-token",
    /// A node crashed.
    NodeCrashed "node-crashed",
    /// A node in quarantine did not vote.
    Quarantined "quarantined",
    /// A node forgot a key that a client relied on.
    NodeForgot "node-forgot",
    /// A script stopped half-way.
    HalfScript "half-script",
    /// The process of a holder died.
    HolderCrashed "holder-crashed",
    /// A holder was paused until after the end of its lease.
    HolderPaused "holder-paused",
    /// Two clients believed at once that they held the lock.
    TwoHolders "two-holders",
    /// A fence was granted that was lower than one granted before.
    FenceOvertaken "fence-overtaken",
    /// The resource rejected a fence lower than one that it had seen.
    OldFenceRejected "old-fence-rejected",
    /// A resource that checks too little lost an update.
    LostUpdate "lost-update",
    /// A free key was reserved for a waiter.
    Reserved "reserved",
    /// A reservation expired unused.
    ReservationExpired "reservation-expired",
    /// A notification began the attempt that was granted.
    NotifiedAndGranted "notified-and-granted",
    /// A notification began no attempt: its client did not wait, or only a minority of nodes had
    /// sent one.
    NotifiedInVain "notified-in-vain",
    /// A free lock was granted while a minority of nodes hung.
    MinorityHung "minority-hung",
    /// A call took longer, to outlast a transient failure.
    Overtime "overtime",
    /// An attempt was postponed, because a node had restarted.
    Postponed "postponed",
}

impl Situation {
    /// Returns `true` if a campaign of `profile` must reach this situation in at least one run.
    pub(crate) const fn is_required(self, profile: Profile) -> bool {
        match (self, profile) {
            // In this profile, a node votes as soon as it has restarted.
            (Self::Quarantined, Profile::Lossy) => false,
            // The lock prevents these situations as long as its assumptions hold.
            (Self::TwoHolders, Profile::Synchronous) => false,
            (Self::FenceOvertaken, Profile::Synchronous | Profile::Lossy) => false,
            // Only some of the locks under test ever wait in these ways.
            (Self::Overtime | Self::Postponed, _) => false,
            _ => true,
        }
    }
}

impl fmt::Display for Situation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The situations that a run has met.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Coverage(u32);

const _: () = assert!(Situation::ALL.len() <= u32::BITS as usize, "each situation needs a bit");

impl Coverage {
    /// Adds `situation`.
    pub(crate) const fn insert(&mut self, situation: Situation) {
        self.0 |= 1 << situation as u8;
    }

    /// Returns `true` if `situation` was reached.
    #[must_use]
    pub const fn contains(self, situation: Situation) -> bool {
        self.0 & (1 << situation as u8) != 0
    }

    /// Returns the situations that are in `self` or in `other`.
    #[must_use]
    pub const fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns the situations that were reached.
    pub fn iter(self) -> impl Iterator<Item = Situation> {
        Situation::ALL.into_iter().filter(move |situation| self.contains(*situation))
    }
}
