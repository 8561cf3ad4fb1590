//! Makes the real Rust client send a *batch*: one script call that carries several commands.
//!
//! The client forms batches only under load, and the simulated application uses one lock at a time.
//! So the load comes from releases of *bystanders*: locks that have nothing to do with the test.

use std::time::{Duration, SystemTime};

use redlatch::{LeaseParts, Options, Redlatch};
use redlatch_core::Token;

/// An unrelated resource, whose releases only serve to fill batches. Nodes accept them all.
pub(super) const BYSTANDER: &str = "bystander";

/// The number of unrelated releases that force a batch. The client sends the first three at once,
/// and the others with its next command.
const BYSTANDERS: u32 = 7;

/// Releases other locks, so that the client's next command travels in a batch.
pub(super) fn force_batch(redlatch: &Redlatch, wall: Duration, options: &Options) {
    for attempt in 1..=BYSTANDERS {
        let parts = LeaseParts {
            resources: BYSTANDER.into(),
            token: Token::new([0; 16], attempt),
            fence: None,
            ttl: options.ttl,
            valid_until: SystemTime::UNIX_EPOCH + wall + options.ttl,
        };
        // Adopting a lease returns a guard, and dropping the guard releases it.
        drop(redlatch.adopt(&parts, options));
    }
}
