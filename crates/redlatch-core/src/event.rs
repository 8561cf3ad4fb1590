//! Events for the application.

use core::fmt;
use core::time::Duration;

use crate::lease::Lease;
use crate::quorum::Tally;
use crate::time::Instant;

/// Something that happened to the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[must_use = "an event is reported only once"]
pub enum Event {
    /// The lock is held.
    Granted(Lease),
    /// An attempt failed, and will be retried.
    Retrying {
        /// When the next attempt is scheduled. While the lock waits in the nodes' queues, the
        /// attempt can begin earlier or later.
        at: Instant,
        /// Why the attempt failed.
        cause: Cause,
        /// The votes of the nodes.
        tally: Tally,
    },
    /// The lock was not acquired, and there will be no further attempt.
    Failed {
        /// Why the last attempt failed.
        cause: Cause,
        /// The votes on the last attempt.
        tally: Tally,
    },
    /// The lease was extended.
    Extended(Lease),
    /// An extension missed its majority. The lock is still held until `lease.valid_until`, and the
    /// extension is retried (R10).
    ///
    /// Do not wait for `Extended` or `Lost` after this. Late replies extend the lease too, so if
    /// all replies are late, neither event comes, and the lock stays held until it is released.
    AtRisk {
        /// The lease, which is still held.
        lease: Lease,
        /// The votes on the extension.
        tally: Tally,
    },
    /// The lock is not held any more. Reported no later than `lease.valid_until`, once; the loss is
    /// final (R11).
    Lost {
        /// The lease that has ended.
        lease: Lease,
        /// Why it is lost.
        loss: Loss,
    },
    /// A release has ended.
    Released(Released),
}

/// Why a lock was not acquired.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Cause {
    /// Another client holds the lock, or several clients tried concurrently and none got a
    /// majority. A majority has accepted or rejected the attempt, so this is not an outage (R8).
    Contended {
        /// The time until a majority may be free, according to the nodes' replies.
        retry_after: Option<Duration>,
    },
    /// Too few nodes gave a usable reply, for example because of timeouts, errors or denied access.
    NoQuorum,
    /// Before enough nodes agreed, the validity ran out or fell to the configured minimum (R2).
    TooLate,
    /// Too few nodes vote, because some may have lost keys (R16).
    Quarantined {
        /// The time until the first quarantined node votes again.
        remaining: Duration,
    },
    /// A [hard deadline](crate::Retry::ending_in_time) passed during an attempt. If another wait
    /// ends during an attempt, the acquire usually fails with the cause of the previous attempt.
    DeadlineExceeded,
    /// The application called `release` while the lock was being acquired.
    Cancelled,
}

/// Why a lease ended without a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Loss {
    /// The lease was not extended in time.
    Expired,
    /// A node rejected an extension, and fewer than a majority may still have the token: the keys
    /// were deleted, or another client has taken them.
    Rejected,
    /// The lock was held for as long as its [`Renewal`](crate::Renewal) allows.
    MaxHold,
    /// The client was shut down while the lock was held.
    Shutdown,
}

impl Loss {
    /// Returns the reason, worded for a message that names the lock.
    #[must_use]
    pub const fn reason(self) -> &'static str {
        match self {
            Self::Expired => "it was not extended in time",
            Self::Rejected => "most nodes do not have it any more",
            Self::MaxHold => "it reached the maximum time that it may be held",
            Self::Shutdown => "its client was shut down",
        }
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the lock was lost: {}", self.reason())
    }
}

impl core::error::Error for Loss {}

/// How a release ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Released {
    /// A majority confirmed that the token is gone: the lock is free.
    Confirmed,
    /// Too few nodes replied. The release is retried on the other nodes; at worst the keys expire.
    Unconfirmed {
        /// When the last key will have expired.
        expires_at: Instant,
    },
}

/// The lock's state does not allow this call. Nothing has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum WrongPhase {
    /// `acquire`: the lock is being acquired, held, or released.
    NotIdle,
    /// `extend`: the lock is not held (or no longer).
    NotHeld,
    /// `release`: nothing is held or being acquired.
    Idle,
}

impl fmt::Display for WrongPhase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotIdle => "the lock is being acquired, held or released; wait until it is idle",
            Self::NotHeld => "the lock is not held",
            Self::Idle => "there is nothing to release",
        })
    }
}

impl core::error::Error for WrongPhase {}
