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
mod semaphore;
mod votes;

pub use error::{Error, Found, InvalidInput};
pub use holder::Holder;
pub use inspection::{Inspection, LockState, NodeInspection, NodeState};
pub use keys::{client_key, settings_key};
pub use options::Options;
pub use recipes::Outcome;
pub use redact::redact;
pub use resources::Resources;
pub use revoke::Revoker;
pub use semaphore::{Permits, find_permit};
pub use votes::{Vote, Votes};
