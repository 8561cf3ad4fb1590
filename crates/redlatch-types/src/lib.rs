#![forbid(unsafe_code)]
//! Options, errors and other types that Redlatch's drivers share.
//!
//! Applications use them through their driver, for example as `redlatch::Options`. The crate does
//! no I/O, and works in JavaScript engines too (`wasm32-unknown-unknown`).
//!
//! Methods that only drivers call are public, but hidden from this documentation.

mod error;
mod holder;
mod human;
mod inspection;
mod keys;
mod options;
mod recipes;
mod redact;
mod resources;
mod revoke;
#[expect(missing_docs, reason = "internal")]
mod semaphore;
mod votes;

pub use error::{Error, Found, InvalidInput};
pub use holder::Holder;
pub use inspection::{Inspection, LockState, NodeInspection, NodeState};
pub use options::Options;
pub use recipes::Outcome;
pub use redact::redact;
pub use resources::Resources;
pub use votes::{Vote, Votes};

/// What Redlatch's drivers share. Any release may change it.
#[doc(hidden)]
pub mod internal {
    pub use crate::inspection::{lock_state, node_state};
    pub use crate::keys::{client_key, settings_key};
    pub use crate::revoke::revoke;
    pub use crate::semaphore::{Permits, find_permit};
}
