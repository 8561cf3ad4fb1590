//! Runs of the live harness on real servers. They are a program of their own, and take turns,
//! because runs on a busy machine need longer times.

use std::sync::{Mutex, MutexGuard, PoisonError};

mod canaries;
mod linearizable;
mod stress;

static TURN: Mutex<()> = Mutex::new(());

/// Waits until no other test of this program runs.
fn alone() -> MutexGuard<'static, ()> {
    TURN.lock().unwrap_or_else(PoisonError::into_inner)
}
