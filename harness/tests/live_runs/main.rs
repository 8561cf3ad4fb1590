//! Runs of the live harness on real servers. They are a program of their own, and take turns,
//! because runs on a busy machine need longer times.

use std::fs::File;

mod canaries;
mod linearizable;
mod stress;

/// Waits until no other test of this program runs. It locks a file, because nextest gives each test
/// a process of its own.
fn alone() -> File {
    let turn = File::create(concat!(env!("CARGO_TARGET_TMPDIR"), "/live-runs.lock"));
    let turn = turn.expect("a file in cargo's folder");
    turn.lock().expect("a lock on it");
    turn
}
