//! Runs with time limits on real servers. They are a program of their own, and take turns, because
//! a busy machine would make healthy nodes miss these limits.

use std::sync::{Mutex, MutexGuard, PoisonError};

mod canaries;
mod linearizable;
mod stress;

static TURN: Mutex<()> = Mutex::new(());

/// Waits until no other test of this program runs.
fn alone() -> MutexGuard<'static, ()> {
    TURN.lock().unwrap_or_else(PoisonError::into_inner)
}
