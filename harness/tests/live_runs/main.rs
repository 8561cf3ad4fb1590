//! Runs of the live harness on real servers, which mostly wait for faults and ttls.

mod canaries;
#[path = "../live/conclusive.rs"]
mod conclusive;
mod fixture;
mod linearizable;
#[path = "../live/sample.rs"]
mod sample;
mod scripted;
#[path = "../../../tests/simulation/seed.rs"]
#[expect(dead_code, reason = "real servers do not repeat a seed, so only the sample is used")]
mod seed;
mod stress;
mod unguarded;
