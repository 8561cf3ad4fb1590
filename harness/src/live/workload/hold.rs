//! The part of a worker that runs between a grant and the release.
//!
//! The worker imitates an application that updates a resource under the lock: it reads a value,
//! waits, and writes. If another client has written in between, the resource detects a lost update.
//! A `HoldPlan` says how long the worker waits, and whether it extends the lock meanwhile.
//!
//! Holds are drawn at random, to exercise the whole client. In three cases, the scenario overrides
//! the draw:
//!
//! - If faults are waiting for client 0's acquire or grant (their *cue*), `work.first` in the run's
//!   plan can make that client hold the lock for most of its lease, or beyond it.
//! - An outage of the nodes has to test an extension. So it begins when client 0 has got a lock,
//!   which that client then tries to extend.
//! - A *validity test* checks that a client does not rely on a lock for longer than its keys exist.
//!   For that, locks are held until they expire, and half of them are extended first.

use std::sync::PoisonError;
use std::time::Duration;

use redlatch_simulator::internal::judge::Access;

use super::cycle::Awaited;
use super::orders::Wakeup;
use super::{Lease, Stopped, Worker};
use crate::history::{Process, What};
use crate::live::judge;
use crate::live::plan::First;
use crate::live::record::history_index;

/// Extra time for which a worker keeps an expired lock, beyond the `judge::LOSS_LATE` within which
/// its client has to report the loss.
const LOSS_REPORT_MARGIN: Duration = Duration::from_millis(60);
/// The length of a `HoldKind::MostOfLease`, as a percentage of the lease.
const MOST_OF_LEASE_PERCENT: u32 = 85;
/// Determines when `extension_for_validity_test` extends a lock: after the lease's length divided
/// by this number, such as 25 ms into a 500 ms lease.
const EARLY_EXTENSION_DIVISOR: u32 = 20;

/// How a lock is held. The times count from its grant.
struct HoldPlan {
    kind: HoldKind,
    length: Duration,
    extend_after: Option<Duration>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum HoldKind {
    /// The usual hold, for a small part of the lease.
    Short,
    /// Long enough for a fault to hit the holder, but released in time.
    MostOfLease,
    /// Held until the lock has expired, or an extension has failed.
    UntilExpiry,
    /// Held until the lock has expired, even if an extension has failed because a fault has cut the
    /// client off from the nodes.
    Careless,
}

impl HoldKind {
    const fn outlasts_lease(self) -> bool {
        matches!(self, Self::UntilExpiry | Self::Careless)
    }
}

/// A randomly chosen hold.
struct RandomHold {
    kind: HoldKind,
    short_length: Duration,
    extends: bool,
}

impl Worker {
    /// Works under the lock: reads the resource, waits, writes it, and releases the lock.
    pub(super) async fn hold(
        &mut self,
        resource: usize,
        mut lease: Lease,
        awaited: Awaited,
    ) -> Result<(), Stopped> {
        let value = self.read(resource, lease.fence);
        let plan = self.plan_hold(&lease, awaited);
        let wakeup = self.wait_and_extend(&mut lease, &plan).await?;

        // Emulate a careful program, which checks its lease before it writes. But a client that was
        // paused writes regardless: this emulates a pause between the check and the write.
        let is_valid = !lease.is_lost && self.now() < lease.valid_until;
        if let Some(value) = value
            && (wakeup == Wakeup::Paused || is_valid)
        {
            self.write(resource, lease.fence, value);
        }
        self.release(lease).await
    }

    /// Keeps the lock as planned, unless the client is paused or reports a loss first.
    async fn wait_and_extend(
        &mut self,
        lease: &mut Lease,
        plan: &HoldPlan,
    ) -> Result<Wakeup, Stopped> {
        let start = self.shared.recorder.instant(lease.granted_at);
        let mut end = start + plan.length;

        if let Some(extend_after) = plan.extend_after {
            let extend_at = start + extend_after;
            let wakeup = self.idle_until(extend_at, Some(lease)).await?;
            if wakeup != Wakeup::Elapsed {
                return Ok(wakeup);
            }

            let is_extended = self.extend(lease).await?;
            if is_extended && plan.kind.outlasts_lease() {
                // The expiry has moved, so the end of the hold moves with it.
                end = end.max(start + self.length_past_expiry(lease));
            } else if !is_extended && plan.kind == HoldKind::UntilExpiry {
                // The extension has failed, so end the hold now instead of waiting for the expiry.
                // The client may keep retrying the extension, so the worker cannot know when the
                // lock will expire.
                end = extend_at;
            }
        }

        self.idle_until(end, Some(lease)).await
    }

    /// Reads the resource. Returns `None` if it rejects the fence.
    fn read(&self, resource: usize, fence: Option<u64>) -> Option<u64> {
        let mutex = &self.shared.resources[resource].state;
        let value = mutex.lock().unwrap_or_else(PoisonError::into_inner).read(fence);

        // Events use 0 for a missing fence or value.
        let what = What::Read {
            client: history_index(self.client),
            fence: fence.unwrap_or(0),
            accepted: value.is_some(),
            value: value.unwrap_or(0),
        };
        self.shared.recorder.note(self.now(), Process::Resource(history_index(resource)), what);
        value
    }

    /// Writes to the resource, based on `value_read`, and records the result.
    fn write(&self, resource: usize, fence: Option<u64>, value_read: u64) {
        let mutex = &self.shared.resources[resource].state;
        let mut state = mutex.lock().unwrap_or_else(PoisonError::into_inner);
        let access = state.write(fence, value_read);

        let what = What::Written {
            client: history_index(self.client),
            fence: fence.unwrap_or(0),
            accepted: access != Access::Rejected,
            value: state.value(),
            lost_update: access == Access::LostUpdate,
        };
        self.shared.recorder.note(self.now(), Process::Resource(history_index(resource)), what);
    }

    /// Decides how to hold a lock, and starts an outage that has waited for this grant.
    fn plan_hold(&mut self, lease: &Lease, awaited: Awaited) -> HoldPlan {
        let random = self.draw_hold();
        let cued_kind = if awaited.by_cued_faults { self.kind_for_cued_faults() } else { None };
        let starts_outage = awaited.by_outage && self.try_start_outage(cued_kind);
        let validity_test_left = self.shared.long_holds.min_length(lease.granted_at);
        let tests_validity = validity_test_left.is_some();

        // Record whether this lock is to be held until it expires. A scenario that tests validity
        // is inconclusive unless some client has done that.
        self.output.has_held_until_expiry |= tests_validity || random.kind == HoldKind::UntilExpiry;

        let kind = match cued_kind {
            Some(kind) => kind,
            None if starts_outage || tests_validity => HoldKind::UntilExpiry,
            None => random.kind,
        };

        let length = match kind {
            HoldKind::Short => random.short_length,
            HoldKind::MostOfLease => self.validity(lease) * MOST_OF_LEASE_PERCENT / 100,
            HoldKind::UntilExpiry | HoldKind::Careless => {
                self.length_past_expiry(lease).max(validity_test_left.unwrap_or_default())
            }
        };

        let tests_failing_extension = starts_outage || kind == HoldKind::Careless;
        let extend_after = if tests_validity {
            self.extension_for_validity_test(lease)
        } else if tests_failing_extension || random.extends {
            // Extend halfway through the hold or the lease, whichever is shorter.
            Some(length.min(self.validity(lease)) / 2)
        } else {
            None
        };

        HoldPlan { kind, length, extend_after: extend_after.filter(|_| self.shared.can_extend) }
    }

    /// Draws a short hold, a short hold with an extension, or a hold until the lock expires.
    fn draw_hold(&mut self) -> RandomHold {
        // Always draw all three values, so that each hold consumes the same amount of randomness.
        let work = self.shared.plan.work;
        let short_length = self.random_duration(work.hold_ms);
        let extends = self.chance(work.extend_permille);
        let expires = self.chance(work.lapse_permille);

        if expires {
            RandomHold { kind: HoldKind::UntilExpiry, short_length, extends: false }
        } else {
            RandomHold { kind: HoldKind::Short, short_length, extends }
        }
    }

    /// Returns how client 0 holds the lock for which faults have been waiting, according to the
    /// run's plan. `None` if client 0 behaves like the other clients.
    fn kind_for_cued_faults(&self) -> Option<HoldKind> {
        match self.shared.plan.work.first {
            First::Alike => None,
            First::Slow => Some(HoldKind::MostOfLease),
            First::Careless => Some(HoldKind::Careless),
        }
    }

    /// Lets the waiting outage begin, and returns whether it begins with this hold.
    fn try_start_outage(&self, cued_kind: Option<HoldKind>) -> bool {
        // Don't start the outage during a `Careless` hold, because another fault already cuts that
        // holder off from the nodes. The outage keeps waiting for a later hold.
        if cued_kind == Some(HoldKind::Careless) {
            return false;
        }
        // This returns `false` if the outage stopped waiting during the acquire, and has begun
        // without a holder.
        self.shared.outage_start.announce_holder()
    }

    /// Returns when to extend a lock in a validity test, counted from its grant. Returns `None` for
    /// every second lock, which is not extended.
    ///
    /// The extension comes early, so that the whole extended lease falls within the faults.
    fn extension_for_validity_test(&self, lease: &Lease) -> Option<Duration> {
        let extends = self.shared.long_holds.next_hold_extends();
        if extends { Some(self.validity(lease) / EARLY_EXTENSION_DIVISOR) } else { None }
    }

    /// Returns `true` in `permille` of 1,000 calls.
    fn chance(&mut self, permille: u16) -> bool {
        self.rng.u16(..1_000) < permille
    }

    /// Returns the length of a lease, capped at two ttls because some libraries report years.
    fn validity(&self, lease: &Lease) -> Duration {
        (lease.valid_until - lease.granted_at).min(self.ttl() * 2)
    }

    /// Returns how long to hold a lock so that it expires, and the client has time to report the
    /// loss.
    fn length_past_expiry(&self, lease: &Lease) -> Duration {
        let time_to_report_loss = self.shared.scale.of(judge::LOSS_LATE + LOSS_REPORT_MARGIN);
        self.validity(lease) + time_to_report_loss
    }
}
