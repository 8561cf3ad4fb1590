//! Tests of the harness on real servers, and of its CLI. One binary, because linking is slow.
#![expect(clippy::unwrap_used, reason = "a test that cannot go on fails")]

mod adapters;
mod client_clock;
mod command;
mod commands;
mod conclusive;
mod embedded;
mod files;
mod judge;
mod library;
mod rehearse;
mod sample;
#[path = "../../../tests/simulation/seed.rs"]
mod seed;
mod serve;
mod simulated;
mod subject;
