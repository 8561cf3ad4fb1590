//! Runs of the live harness on real servers. They have a separate binary and run one at a time,
//! because on a busy machine the harness has to stretch a run's times, such as its ttl.

use std::fs::File;

mod canaries;
mod linearizable;
mod stress;
mod unguarded;

/// Waits until no other test of this binary is running. Uses a file lock, because nextest runs each
/// test in a separate process.
fn alone() -> File {
    let turn = File::create(concat!(env!("CARGO_TARGET_TMPDIR"), "/live-runs.lock"));
    let turn = turn.expect("a file in cargo's folder");
    turn.lock().expect("a lock on it");
    turn
}
