//! Synchronizes faults with the workers, so that a fault hits a client at the intended step.
//!
//! Timing varies on real machines, so a fault cannot hit "just after the grant" by the clock. Such
//! faults wait for a signal (*cue*) from client 0, which locks the first resource. Other clients
//! that use that resource are its *rivals*. The *cued acquire* goes like this:
//!
//! 1. The fault phase begins, which reserves the first resource for client 0.
//! 2. Client 0 waits until its rivals have left, and announces its acquire.
//! 3. The faults with `Cue::Asking` begin, and client 0 waits until all have.
//! 4. Client 0 acquires. Its grant triggers the faults with `Cue::Granted`, and ends the
//!    reservation.
//!
//! Each wait has a timeout, so that a broken client cannot block the run.

use std::ops::Range;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use super::plan::{Cue, Fault, Plan};
use super::scale::Scale;
use crate::plan::FaultKind;

/// How long client 0 and the faults wait for each other's signals.
const SIGNAL_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a fault waits for the grant, before which client 0 has to wait for signals itself.
const GRANT_TIMEOUT: Duration = SIGNAL_TIMEOUT.saturating_mul(2);

/// Signals between the workers and the faults that wait for them.
#[derive(Debug)]
pub(super) struct Cues {
    /// The factor by which the timeouts for signals are stretched.
    pub(super) scale: Scale,

    // The phases of the run.
    /// How many clients have had a lock.
    warmed_up_clients: AtomicUsize,
    has_fault_phase_begun: AtomicBool,
    is_stopped: AtomicBool,

    // The cued acquire.
    /// How many rivals still use the first resource, or wait for it.
    rivals: watch::Sender<usize>,
    is_acquire_announced: watch::Sender<bool>,
    /// How many faults wait for that announcement.
    faults_before_acquire: usize,
    /// How many of those have begun.
    faults_begun: watch::Sender<usize>,
    /// Whether any fault waits for client 0 to get the lock.
    waits_for_grant: bool,
    is_granted: watch::Sender<bool>,
    /// Whether rivals may use the first resource again.
    has_reservation_ended: AtomicBool,

    // Scenarios that test the validity of leases.
    /// Locks that are granted in this time are *long holds*: they are held until they expire.
    long_hold_window: OnceLock<Range<Duration>>,
    /// Whether the next long hold is extended before it expires.
    extends_next_long_hold: AtomicBool,

    // Outages, which begin while client 0 holds a lock that it will try to extend.
    /// Whether an outage is waiting for client 0 to get that lock.
    is_holder_awaited: watch::Sender<bool>,
    /// Whether other clients must avoid the first resource until that hold has ended.
    are_rivals_excluded: AtomicBool,
}

impl Cues {
    pub(super) fn new(plan: &Plan, scale: Scale) -> Self {
        let count_faults = |cue| plan.faults.iter().filter(move |fault| fault.when == cue).count();
        // These faults begin before the acquire, and end after the grant.
        let spans_grant =
            |fault: &Fault| matches!(fault.kind, FaultKind::OccupyKey | FaultKind::Failover);

        Self {
            scale,
            faults_before_acquire: count_faults(Cue::Asking),
            waits_for_grant: count_faults(Cue::Granted) > 0 || plan.faults.iter().any(spans_grant),
            has_fault_phase_begun: AtomicBool::new(false),
            is_acquire_announced: watch::Sender::new(false),
            is_granted: watch::Sender::new(false),
            has_reservation_ended: AtomicBool::new(false),
            ..Self::already_signalled()
        }
    }

    /// Creates cues that have all been signalled, so nothing waits for them.
    pub(super) fn already_signalled() -> Self {
        Self {
            scale: Scale::ONE,
            has_fault_phase_begun: AtomicBool::new(true),
            faults_before_acquire: 0,
            waits_for_grant: false,
            rivals: watch::Sender::new(0),
            faults_begun: watch::Sender::new(0),
            is_acquire_announced: watch::Sender::new(true),
            is_granted: watch::Sender::new(true),
            has_reservation_ended: AtomicBool::new(true),
            is_stopped: AtomicBool::new(false),
            warmed_up_clients: AtomicUsize::new(0),
            long_hold_window: OnceLock::new(),
            extends_next_long_hold: AtomicBool::new(false),
            is_holder_awaited: watch::Sender::new(false),
            are_rivals_excluded: AtomicBool::new(false),
        }
    }

    pub(super) fn begin_fault_phase(&self) {
        self.has_fault_phase_begun.store(true, Ordering::Relaxed);
    }

    /// Makes the workers hold each lock that is granted in `window` until it expires.
    pub(super) fn set_long_hold_window(&self, window: Range<Duration>) {
        self.long_hold_window.get_or_init(|| window);
    }

    /// Returns the minimum hold time of a lock that must be held until it expires, or else `None`.
    ///
    /// The hold lasts until the window ends, because some libraries retry the release of an expired
    /// lock, which on slow links would look like a hang.
    pub(super) fn min_long_hold(&self, granted_at: Duration) -> Option<Duration> {
        let window = self.long_hold_window.get()?;
        if window.contains(&granted_at) { Some(window.end - granted_at) } else { None }
    }

    /// Returns whether this long hold includes an extension. Calls alternate between no and yes.
    pub(super) fn extends_long_hold(&self) -> bool {
        self.extends_next_long_hold.fetch_not(Ordering::Relaxed)
    }

    /// Waits for the next grant to client 0.
    pub(super) async fn wait_for_holder(&self) {
        self.is_holder_awaited.send_replace(true);
        let mut wanted = self.is_holder_awaited.subscribe();
        // Another check reports clients that get no lock.
        drop(timeout(self.scale.of(SIGNAL_TIMEOUT), wanted.wait_for(|is_wanted| !is_wanted)).await);
        self.is_holder_awaited.send_replace(false);
    }

    pub(super) fn is_holder_awaited(&self) -> bool {
        *self.is_holder_awaited.borrow()
    }

    /// Signals a grant to client 0. Returns whether an outage has waited for it.
    pub(super) fn announce_holder(&self) -> bool {
        self.is_holder_awaited.send_replace(false)
    }

    pub(super) fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }

    /// Records that a client has acquired its first lock.
    pub(super) fn count_first_grant(&self) {
        self.warmed_up_clients.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn warmed_up_clients(&self) -> usize {
        self.warmed_up_clients.load(Ordering::Relaxed)
    }

    /// Waits until client 0 is about to acquire. Returns `false` on a timeout.
    pub(super) async fn wait_for_acquire(&self) -> bool {
        let mut announced = self.is_acquire_announced.subscribe();
        timeout(self.scale.of(SIGNAL_TIMEOUT), announced.wait_for(|announced| *announced))
            .await
            .is_ok()
    }

    /// Records the start of a fault that waited for client 0's acquire.
    pub(super) fn announce_fault_begun(&self) {
        self.faults_begun.send_modify(|begun| *begun += 1);
    }

    /// Waits until client 0's cued acquire is granted. Returns `false` on a timeout.
    pub(super) async fn wait_for_grant(&self) -> bool {
        let mut granted = self.is_granted.subscribe();
        timeout(self.scale.of(GRANT_TIMEOUT), granted.wait_for(|granted| *granted)).await.is_ok()
    }

    /// Whether the first resource is reserved for client 0, until its cued acquire has ended.
    pub(super) fn is_reserved(&self) -> bool {
        self.has_fault_phase_begun.load(Ordering::Relaxed)
            && !self.has_reservation_ended.load(Ordering::Relaxed)
    }

    /// Signals that client 0 is about to acquire, and lets the waiting faults begin first. Returns
    /// whether they affect this acquire.
    pub(super) async fn announce_acquire(&self) -> bool {
        if !self.is_reserved() {
            return false;
        }

        self.wait_for_rivals().await;
        self.is_acquire_announced.send_replace(true);

        let mut begun = self.faults_begun.subscribe();
        let all_begun = begun.wait_for(|begun| *begun >= self.faults_before_acquire);
        // If a fault does not begin, its record shows that.
        drop(timeout(self.scale.of(SIGNAL_TIMEOUT), all_begun).await);
        true
    }

    /// Signals the result of client 0's cued acquire.
    pub(super) fn finish_cued_acquire(&self, is_granted: bool) {
        if is_granted {
            self.is_granted.send_replace(true);
        }

        let must_try_again = !is_granted && self.waits_for_grant;
        if !must_try_again {
            self.end_reservation();
        }
    }

    pub(super) fn end_reservation(&self) {
        self.has_reservation_ended.store(true, Ordering::Relaxed);
    }

    /// Runs work of client 0 while no other client uses the first resource.
    pub(super) async fn without_rivals<T>(&self, work: impl Future<Output = T>) -> T {
        self.are_rivals_excluded.store(true, Ordering::Relaxed);
        self.wait_for_rivals().await;
        let result = work.await;
        self.are_rivals_excluded.store(false, Ordering::Relaxed);
        result
    }

    pub(super) fn are_rivals_excluded(&self) -> bool {
        self.are_rivals_excluded.load(Ordering::Relaxed)
    }

    async fn wait_for_rivals(&self) {
        let mut rivals = self.rivals.subscribe();
        // Another check reports a client that hangs.
        drop(timeout(self.scale.of(SIGNAL_TIMEOUT), rivals.wait_for(|rivals| *rivals == 0)).await);
    }

    /// Runs the work of another client on the first resource. Client 0 waits for its end.
    pub(super) async fn as_rival<T>(&self, work: impl Future<Output = T>) -> T {
        self.rivals.send_modify(|rivals| *rivals += 1);
        let result = work.await;
        self.rivals.send_modify(|rivals| *rivals -= 1);
        result
    }
}
