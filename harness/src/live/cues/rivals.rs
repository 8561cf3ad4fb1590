//! Keeps other clients away from the first resource while a fault targets client 0's lock on it.
//!
//! A *rival* is a client that holds the lock of the first resource, or is acquiring it. Workers
//! register here, so that client 0 can wait until it has the resource to itself.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

/// Counts the current rivals, and tells workers when not to become one.
#[derive(Debug)]
pub(in crate::live) struct Rivals {
    count: watch::Sender<usize>,
    are_excluded: AtomicBool,
    /// How long client 0 waits for the rivals to leave.
    max_wait: Duration,
}

impl Rivals {
    pub(super) fn new(max_wait: Duration) -> Self {
        Self { count: watch::Sender::new(0), are_excluded: AtomicBool::new(false), max_wait }
    }

    /// Counts the caller as a rival while `work` runs.
    pub(in crate::live) async fn join_during<T>(&self, work: impl Future<Output = T>) -> T {
        self.count.send_modify(|count| *count += 1);
        let result = work.await;
        self.count.send_modify(|count| *count -= 1);
        result
    }

    /// Waits for the current rivals to leave, and keeps new ones away while `work` runs.
    pub(in crate::live) async fn exclude_during<T>(&self, work: impl Future<Output = T>) -> T {
        self.are_excluded.store(true, Ordering::Relaxed);
        self.wait_until_gone().await;

        let result = work.await;
        self.are_excluded.store(false, Ordering::Relaxed);
        result
    }

    /// Whether workers should choose another resource.
    pub(in crate::live) fn are_excluded(&self) -> bool {
        self.are_excluded.load(Ordering::Relaxed)
    }

    pub(super) async fn wait_until_gone(&self) {
        let mut count = self.count.subscribe();
        // Ignore a timeout: the judge reports a rival that hangs.
        drop(timeout(self.max_wait, count.wait_for(|count| *count == 0)).await);
    }
}
