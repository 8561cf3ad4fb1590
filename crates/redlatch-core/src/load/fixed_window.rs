//! A switch for tests, which compare the policy with a client that has none.

extern crate std;

use core::cell::Cell;

std::thread_local! {
    static IS_FIXED: Cell<bool> = const { Cell::new(false) };
}

/// Fixes the size of each window that this thread creates at its maximum, and its order at FIFO.
pub fn set(is_fixed: bool) {
    IS_FIXED.set(is_fixed);
}

pub(super) fn is_set() -> bool {
    IS_FIXED.get()
}
