//! The adapter protocol, shared by the adapters in Rust.

// Includes the harness's file, because a dependency would build the whole harness.
#[path = "../../src/live/adapter/serve.rs"]
mod serve;

pub use serve::{Client, Events, Failure, Granted, Options, serve};
