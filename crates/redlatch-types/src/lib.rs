#![forbid(unsafe_code)]
//! Options, errors and other types that Redlatch's drivers share.
//!
//! Applications use them through their driver, for example as `redlatch::Options`. The crate does
//! no I/O, and works in JavaScript engines too (`wasm32-unknown-unknown`).
//!
//! Methods that only drivers call are public, but hidden from this documentation.

mod dialect;
mod error;
mod holder;
mod human;
mod inspection;
mod options;
mod redact;
mod resources;

pub use dialect::{dialect, settings_key};
pub use error::{Error, Found, InvalidInput, Place, Vote, Votes};
pub use holder::Holder;
pub use inspection::{Inspection, LockState, NodeInspection, NodeState};
pub use options::Options;
pub use redact::redact;
pub use resources::Resources;
