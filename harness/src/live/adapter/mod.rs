//! Runs lock clients in any language as child processes that speak JSON lines on stdin and stdout.
//!
//! `docs/adapters.md` defines the protocol. An adapter in Rust can leave it to [`serve`]. An
//! [`AdapterCommand`] says how the harness starts an adapter.

pub(crate) mod check;
pub(crate) mod manifest;
pub(crate) mod native;
pub(crate) mod process;
pub(crate) mod protocol;
mod redact;
pub(super) mod rules;
pub mod serve;

use std::fmt::Display;
use std::str::FromStr;

use redlatch::transport::Transport;

pub(super) use self::rules::trial::MAX_START;
pub use manifest::{AdapterCommand, Install, ManifestError};
pub(crate) use manifest::{adapters, folder};
pub use process::AdapterError;
pub(crate) use process::{Adapter, Reply};
pub use protocol::{Ability, Failure, FailureKind};
pub(crate) use protocol::{Grant, Handle, Hello, Init, Limits, Options};
pub(crate) use redact::{redact, unique_name};

/// Runs Redlatch's client as an adapter, with the custom transport `T`.
///
/// Each node's URL is parsed into a `T`. Call this from `main`, and pass that program to
/// `redlatch-harness live`.
pub async fn with_transport<T: Transport + FromStr<Err: Display>>() {
    native::serve_with::<T>().await;
}

/// The environment variable that tells a client how much its clock should drift, in ppm.
pub(super) const CLIENT_RATE_VARIABLE: &str = "REDLATCH_HARNESS_CLOCK_PPM";

/// Applies the drift in `CLIENT_RATE_VARIABLE` to the clock of Redlatch's client in this process.
fn apply_client_rate() {
    if let Some(ppm) = std::env::var(CLIENT_RATE_VARIABLE).ok().and_then(|ppm| ppm.parse().ok()) {
        redlatch::clock_faults::run_at(ppm);
    }
}
