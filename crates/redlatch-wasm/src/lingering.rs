//! Counts the locks that have only their cleanup left. All clients share the count, because an
//! application may create a client for each request.

use core::sync::atomic::Ordering::Relaxed;
use core::sync::atomic::{AtomicU64, AtomicUsize};

use crate::clock::Clock;

/// How often a Worker resets the count of lingering locks. When Cloudflare cancels a request, its
/// locks are never dropped (see `invocation.rs`). Without a reset, they would count toward
/// `MAX_LINGERING` forever.
const WORKER_PERIOD_NANOS: u64 = 600 * 1_000_000_000;

/// A guard that adds one to the count of lingering locks, until it is dropped.
pub(crate) struct Lingering {
    period: u64,
}

impl Lingering {
    /// Starts counting a lock. Also returns how many other locks linger.
    pub(crate) fn begin(clock: &Clock) -> (Self, usize) {
        let now = clock.latest().as_nanos();
        let period = if clock.is_of_worker { now / WORKER_PERIOD_NANOS } else { 0 };

        let others = with_count(|count| {
            if count.period.swap(period, Relaxed) != period {
                count.locks.store(0, Relaxed);
            }
            count.locks.fetch_add(1, Relaxed)
        });
        (Self { period }, others)
    }
}

impl Drop for Lingering {
    fn drop(&mut self) {
        with_count(|Count { period, locks }| {
            if period.load(Relaxed) == self.period {
                // Saturate, because the count may have been reset although the period is the same.
                // A request whose clock lags can switch to the previous period, and the next
                // request switches back. Each switch resets the count to 0.
                locks.store(locks.load(Relaxed).saturating_sub(1), Relaxed);
            }
        });
    }
}

/// The number of lingering locks in the current period. Only one thread uses it; the fields are
/// atomics so that it can be a `static`.
struct Count {
    period: AtomicU64,
    locks: AtomicUsize,
}

impl Count {
    const fn new() -> Self {
        Self { period: AtomicU64::new(0), locks: AtomicUsize::new(0) }
    }
}

/// Calls `access` with the count. The count is thread-local, because on the host, tests run in
/// threads and must not affect each other.
#[cfg(feature = "client")]
fn with_count<T>(access: impl FnOnce(&Count) -> T) -> T {
    thread_local!(static COUNT: Count = const { Count::new() });
    COUNT.with(access)
}

#[cfg(not(feature = "client"))]
fn with_count<T>(access: impl FnOnce(&Count) -> T) -> T {
    static COUNT: Count = Count::new();
    access(&COUNT)
}
