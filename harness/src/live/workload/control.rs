//! The shared state through which a run controls its workers.
//!
//! The three types are independent. Every run uses `Lifecycle`. The other two make the workers hold
//! a lock in the way that a certain scenario needs.

use std::ops::Range;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

/// Tells the run when the workers have warmed up, and the workers when to stop.
#[derive(Debug, Default)]
pub(in crate::live) struct Lifecycle {
    warmed_up_clients: AtomicUsize,
    is_stopped: AtomicBool,
}

impl Lifecycle {
    /// Records that a client has acquired its first lock.
    pub(super) fn count_first_grant(&self) {
        self.warmed_up_clients.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns how many clients have had a lock.
    pub(in crate::live) fn warmed_up_clients(&self) -> usize {
        self.warmed_up_clients.load(Ordering::Relaxed)
    }

    /// Makes each worker stop before its next acquire.
    pub(in crate::live) fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }
}

/// Makes the workers hold locks until they expire. Only such a *long hold* shows whether a client
/// relies on its lock for longer than the keys exist.
#[derive(Debug, Default)]
pub(in crate::live) struct LongHolds {
    window: OnceLock<Range<Duration>>,
    extends_next: AtomicBool,
}

impl LongHolds {
    /// Requests a long hold of each lock that is granted in `window`.
    pub(in crate::live) fn request(&self, window: Range<Duration>) {
        self.window.get_or_init(|| window);
    }

    /// Returns the minimum length of a long hold, or `None` for a grant outside the window.
    ///
    /// The hold lasts at least until the window ends, so that the release comes after the faults.
    /// Some libraries retry the release of an expired lock, and over links that are still slow,
    /// those retries would look like a hang.
    pub(super) fn min_length(&self, granted_at: Duration) -> Option<Duration> {
        let window = self.window.get()?;
        if window.contains(&granted_at) { Some(window.end - granted_at) } else { None }
    }

    /// Returns whether the next long hold extends its lock. The result alternates, so that both
    /// original and extended leases are tested.
    pub(super) fn next_hold_extends(&self) -> bool {
        self.extends_next.fetch_not(Ordering::Relaxed)
    }
}

/// Delays an outage of the nodes until client 0 holds a lock, which it will then try to extend.
#[derive(Debug, Default)]
pub(in crate::live) struct OutageStart {
    is_waiting: watch::Sender<bool>,
}

impl OutageStart {
    /// Waits until client 0 calls `announce_holder`, or `max_wait` has elapsed.
    pub(in crate::live) async fn wait_for_holder(&self, max_wait: Duration) {
        self.is_waiting.send_replace(true);

        let mut receiver = self.is_waiting.subscribe();
        // Ignore a timeout: another check reports clients that get no lock.
        drop(timeout(max_wait, receiver.wait_for(|is_waiting| !is_waiting)).await);
        self.is_waiting.send_replace(false);
    }

    pub(super) fn is_waiting(&self) -> bool {
        *self.is_waiting.borrow()
    }

    /// Lets the outage begin. Returns `false` if `wait_for_holder` is no longer waiting.
    pub(super) fn announce_holder(&self) -> bool {
        self.is_waiting.send_replace(false)
    }
}
