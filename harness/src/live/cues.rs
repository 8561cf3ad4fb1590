//! Synchronizes faults with the workers, so that a fault hits a client at the intended step.
//!
//! Timing varies on real machines, so a fault cannot hit "just after the grant" with a timer. Such
//! faults wait for a cue from client 0, which locks the first resource. Other clients that use that
//! resource are its *rivals*. The *cued acquire* has these steps:
//!
//! 1. The fault phase begins, which reserves the first resource for client 0.
//! 2. Client 0 waits until its rivals have left, and announces its acquire.
//! 3. The faults with `Cue::Asking` begin, and client 0 waits until all have begun.
//! 4. Client 0 acquires. Its grant triggers the faults with `Cue::Granted`, and ends the
//!    reservation.
//!
//! Each wait has a timeout, so that a broken client cannot block the run.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use super::plan::{Cue, Fault, Plan};
use super::scale::Scale;
use crate::plan::FaultKind;

/// How long client 0 and the faults wait for each other's signals.
pub(super) const SIGNAL_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a fault waits for the grant. This is longer than `SIGNAL_TIMEOUT`, because client 0
/// first has to wait for signals itself.
const GRANT_TIMEOUT: Duration = SIGNAL_TIMEOUT.saturating_mul(2);

/// The state of the cued acquire, which the workers and the faults share.
#[derive(Debug)]
pub(super) struct Cues {
    /// The factor by which the run multiplies its timeouts, for example on a slow machine.
    pub(super) scale: Scale,
    pub(super) rivals: Rivals,

    /// How many faults have to begin before client 0 acquires.
    faults_before_acquire: usize,
    /// Whether some fault waits for client 0's grant. If so, client 0 has to retry a failed
    /// acquire.
    is_grant_needed: bool,

    // The signals, in the order of the steps in the module documentation.
    has_fault_phase_begun: AtomicBool,
    is_acquire_announced: watch::Sender<bool>,
    faults_begun: watch::Sender<usize>,
    is_granted: watch::Sender<bool>,
    has_reservation_ended: AtomicBool,
}

impl Cues {
    pub(super) fn new(plan: &Plan, scale: Scale) -> Self {
        let before_acquire = plan.faults.iter().filter(|fault| fault.when == Cue::Asking);

        Self {
            scale,
            rivals: Rivals::new(scale.of(SIGNAL_TIMEOUT)),
            faults_before_acquire: before_acquire.count(),
            is_grant_needed: plan.faults.iter().any(waits_for_grant),
            has_fault_phase_begun: AtomicBool::new(false),
            is_acquire_announced: watch::Sender::new(false),
            faults_begun: watch::Sender::new(0),
            is_granted: watch::Sender::new(false),
            has_reservation_ended: AtomicBool::new(false),
        }
    }

    /// Creates cues for faults that run without workers, and so must not wait for signals.
    pub(super) fn already_signalled() -> Self {
        Self {
            scale: Scale::ONE,
            rivals: Rivals::new(SIGNAL_TIMEOUT),
            faults_before_acquire: 0,
            is_grant_needed: false,
            has_fault_phase_begun: AtomicBool::new(true),
            is_acquire_announced: watch::Sender::new(true),
            faults_begun: watch::Sender::new(0),
            is_granted: watch::Sender::new(true),
            has_reservation_ended: AtomicBool::new(true),
        }
    }

    /// Reserves the first resource for client 0. Workers ignore the reservation unless the plan
    /// targets client 0.
    pub(super) fn begin_fault_phase(&self) {
        self.has_fault_phase_begun.store(true, Ordering::Relaxed);
    }
}

// The workers' side.
impl Cues {
    /// Returns `true` if the first resource is reserved for client 0's cued acquire.
    pub(super) fn is_reserved(&self) -> bool {
        self.has_fault_phase_begun.load(Ordering::Relaxed)
            && !self.has_reservation_ended.load(Ordering::Relaxed)
    }

    /// Waits for the rivals to leave, and signals that client 0 is about to acquire. Then waits
    /// until the faults with `Cue::Asking` have begun.
    pub(super) async fn announce_acquire(&self) {
        self.rivals.wait_until_gone().await;
        self.is_acquire_announced.send_replace(true);

        let mut begun = self.faults_begun.subscribe();
        let all_begun = begun.wait_for(|begun| *begun >= self.faults_before_acquire);
        // Ignore a timeout: if a fault does not begin, its `FaultRecord` shows that.
        drop(timeout(self.scale.of(SIGNAL_TIMEOUT), all_begun).await);
    }

    /// Signals that the cued acquire was granted.
    pub(super) fn announce_grant(&self) {
        self.is_granted.send_replace(true);
        self.end_reservation();
    }

    /// Signals that the cued acquire has failed, which normally ends the reservation. If a fault is
    /// waiting for a grant, the resource stays reserved, and client 0's next acquire becomes the
    /// cued one.
    pub(super) fn announce_failure(&self) {
        if !self.is_grant_needed {
            self.end_reservation();
        }
    }

    /// Lets the rivals use the first resource again.
    pub(super) fn end_reservation(&self) {
        self.has_reservation_ended.store(true, Ordering::Relaxed);
    }
}

// The faults' side.
impl Cues {
    /// Waits until client 0 is about to acquire. Returns `false` if the wait times out.
    pub(super) async fn wait_for_acquire(&self) -> bool {
        wait_until_set(&self.is_acquire_announced, self.scale.of(SIGNAL_TIMEOUT)).await
    }

    /// Signals the start of a fault that waited for client 0's acquire.
    pub(super) fn announce_fault_begun(&self) {
        self.faults_begun.send_modify(|begun| *begun += 1);
    }

    /// Waits until the cued acquire is granted. Returns `false` if the wait times out.
    pub(super) async fn wait_for_grant(&self) -> bool {
        wait_until_set(&self.is_granted, self.scale.of(GRANT_TIMEOUT)).await
    }
}

/// Tracks client 0's *rivals*: the other clients that are currently using the first resource.
///
/// Workers register here, so that client 0 can wait until it has the resource to itself. They also
/// check here whether they must avoid that resource.
#[derive(Debug)]
pub(super) struct Rivals {
    count: watch::Sender<usize>,
    are_excluded: AtomicBool,
    /// How long client 0 waits for the rivals to leave.
    max_wait: Duration,
}

impl Rivals {
    fn new(max_wait: Duration) -> Self {
        Self { count: watch::Sender::new(0), are_excluded: AtomicBool::new(false), max_wait }
    }

    /// Counts the caller as a rival while `work` runs.
    pub(super) async fn join_during<T>(&self, work: impl Future<Output = T>) -> T {
        self.count.send_modify(|count| *count += 1);
        let result = work.await;
        self.count.send_modify(|count| *count -= 1);
        result
    }

    /// Waits for the current rivals to leave, and keeps new ones away while `work` runs.
    pub(super) async fn exclude_during<T>(&self, work: impl Future<Output = T>) -> T {
        self.are_excluded.store(true, Ordering::Relaxed);
        self.wait_until_gone().await;

        let result = work.await;
        self.are_excluded.store(false, Ordering::Relaxed);
        result
    }

    /// Returns `true` if workers should choose another resource.
    pub(super) fn are_excluded(&self) -> bool {
        self.are_excluded.load(Ordering::Relaxed)
    }

    async fn wait_until_gone(&self) {
        let mut count = self.count.subscribe();
        // Ignore a timeout: the judge reports a rival that hangs.
        drop(timeout(self.max_wait, count.wait_for(|count| *count == 0)).await);
    }
}

/// Returns `true` if `fault` cannot begin, or cannot end, until client 0 has got its lock.
fn waits_for_grant(fault: &Fault) -> bool {
    let begins_after_grant = fault.when == Cue::Granted;
    let ends_after_grant = matches!(fault.kind, FaultKind::OccupyKey | FaultKind::Failover);
    begins_after_grant || ends_after_grant
}

/// Waits until `signal` is true. Returns `false` if `max_wait` elapses first.
async fn wait_until_set(signal: &watch::Sender<bool>, max_wait: Duration) -> bool {
    let mut receiver = signal.subscribe();
    timeout(max_wait, receiver.wait_for(|is_set| *is_set)).await.is_ok()
}
