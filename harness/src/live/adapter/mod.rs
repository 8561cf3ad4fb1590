//! Runs lock clients in any language as child processes that speak JSON lines on stdin and stdout.
//!
//! `docs/adapters.md` defines the protocol, and `protocol` implements it. [`Adapter`] manages a
//! process, [`check`] tests an adapter against the table in `rules`, and `manifest` loads the
//! bundled adapters. [`native`] is the adapter for Redlatch's Rust client, built into this binary.

#[doc(hidden)]
pub mod check;
mod manifest;
#[doc(hidden)]
pub mod native;
mod process;
mod protocol;
mod redact;
pub(super) mod rules;
pub mod serve;

use std::fmt::Display;
use std::str::FromStr;

use redlatch::transport::Transport;

pub(super) use self::rules::trial::MAX_START;
pub use manifest::{AdapterCommand, Install, ManifestError, adapters, folder};
pub use process::{Adapter, AdapterError, Answer, Loss};
pub use protocol::{
    Ability, Failure, FailureKind, Grant, Handle, Hello, Init, Limits, Options, VERSION,
};
pub use redact::redact;
pub(crate) use redact::unique_name;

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
