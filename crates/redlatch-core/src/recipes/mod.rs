//! The decisions of `once`, `lead`, `revoke` and semaphores, for all clients.
//!
//! A `job` runs in its driver's loop for sessions. The loops of the others are in the drivers.

#[cfg(feature = "alloc")]
pub mod job;
pub mod lead;
pub mod mark;
pub mod once;
pub mod revoke;
pub mod semaphore;

use crate::settings::Refusal;
use crate::wire::diagnosis::Diagnosis;

/// The error message for making a permit or a job's lock shared, which would let every client in.
pub const NOT_SHARED: Refusal = "a permit, or a job that runs once, cannot be shared";

/// Phrases that identify a quota error. An HTTP transport checks for them, so that it does not
/// mistake that error for a server without the path `/pipeline`.
pub const QUOTA_WORDS: [&str; 3] = ["limit exceeded", "quota exceeded", "rate-limited"];

/// The reason why an acquire has failed, as far as it matters to a recipe.
#[repr(u32)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// Another client holds the lock.
    Contended,
    /// Too few nodes voted in time.
    Outage,
    /// The nodes deny access for now: a quota is used up, or their scripts were not loaded yet.
    Suspended,
    /// The nodes reject the client's password, or its user lacks an ACL permission.
    Denied,
    /// The settings can never work, the client was closed, or the system cannot provide something
    /// that the client needs, such as a thread.
    Invalid,
}

impl Failure {
    /// Returns `true` if a call should keep retrying for as long as its wait lasts.
    #[must_use]
    pub const fn is_worth_waiting(self) -> bool {
        matches!(self, Self::Contended | Self::Outage)
    }
}

/// Returns `true` if the error of a node that has denied access means [`Failure::Suspended`].
#[must_use]
pub fn is_suspension(error: &[u8]) -> bool {
    Diagnosis::of(error).is_some_and(Diagnosis::is_suspension)
}
