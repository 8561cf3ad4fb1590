//! The kinds of harm that the judge and the rules for adapters find.

use std::fmt;

/// The consequence of a finding for users of the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Problem {
    /// A safety rule was violated, for example by two holders or by fencing tokens out of order.
    Violated,
    /// Without a fence the resource accepted a late write.
    LateWrite,
    /// An operation did not end.
    Hung,
    /// A free lock was not granted, or no lock was granted while most nodes were healthy.
    Stuck,
    /// A key outlived the requested ttl, or had no expiry.
    KeyBeyondTtl,
    /// A key remained on a node after a failed acquire or a release.
    KeyLeft,
    /// The loss of a lock was reported late, or never.
    LossLate,
    /// The client's error does not distinguish an outage from a lock that another client holds.
    ErrorUnclear,
}

impl Problem {
    /// Every problem, the gravest first.
    #[cfg_attr(not(all_promised), doc(hidden))]
    pub const ALL: [Self; 8] = [
        Self::Violated,
        Self::LateWrite,
        Self::Hung,
        Self::Stuck,
        Self::KeyBeyondTtl,
        Self::KeyLeft,
        Self::LossLate,
        Self::ErrorUnclear,
    ];

    /// Returns its name, and what it means.
    #[must_use]
    #[cfg_attr(not(all_promised), doc(hidden))]
    pub const fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::Violated => ("two holders", "two clients held the lock at once"),
            Self::LateWrite => (
                "late write accepted",
                "the client has no fencing tokens, so a client that had lost its lock could overwrite newer data",
            ),
            Self::Hung => (
                "hangs",
                "an operation took 2 s longer than the ttl and its wait, or lasted a whole outage",
            ),
            Self::Stuck => {
                ("no lock", "no client could acquire the lock, although a majority of nodes worked")
            }
            Self::KeyBeyondTtl => {
                ("key outlives ttl", "a node stored a key for longer than its ttl")
            }
            Self::KeyLeft => (
                "key left behind",
                "after a failed attempt or a release, a key stayed on a node until its ttl had passed, although the \
                 client could have removed it",
            ),
            Self::LossLate => (
                "late loss report",
                "the client reports lost locks, but reported one late or not at all",
            ),
            Self::ErrorUnclear => (
                "unclear error",
                "no client could reach a majority of nodes, but the error did not say so",
            ),
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, _meaning) = self.words();
        f.write_str(name)
    }
}
