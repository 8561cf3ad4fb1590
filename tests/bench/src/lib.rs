//! Benchmarks the native driver, raw redis-rs as a floor, and other clients on real servers.
//!
//! Each subject runs in a separate process. For subjects in Rust, this program starts itself again.
//! The subjects are measured one after another, in rounds of changing order. Ratios are computed
//! within a round, so that other load on the machine affects both sides. `README.md` explains how
//! to read the result.

pub mod arena;
pub mod chart;
pub mod cli;
mod delay;
mod footprint;
pub mod measure;
pub mod record;
mod recovery;
pub mod report;
pub mod run;
pub mod scenario;
pub mod subject;
