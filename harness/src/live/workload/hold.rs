//! The part of a worker that runs between a grant and the release.
//!
//! The worker imitates an application that updates a resource under the lock: it reads a value,
//! waits, and writes. If another client has written in between, the resource detects a lost update.
//! Holds differ in their length, and in whether they extend the lock, to exercise the whole client.

use std::sync::{Arc, PoisonError};
use std::time::Duration;

use super::orders::Wakeup;
use super::{Lease, Stopped, Worker};
use crate::history::{Process, What};
use crate::judge::Access;
use crate::live::judge::LOSS_LATE;
use crate::live::plan::First;
use crate::live::record::history_index;

/// How long a client keeps an expired lock after the deadline for reporting its loss.
const LOSS_REPORT_MARGIN: Duration = Duration::from_millis(60);
/// The length of a `HoldKind::MostOfLease`, as a percentage of the lease.
const MOST_OF_LEASE_PERCENT: u32 = 85;

/// How a lock is held. The times count from its grant.
struct HoldPlan {
    kind: HoldKind,
    length: Duration,
    extend_after: Option<Duration>,
}

#[derive(Clone, Copy)]
enum HoldKind {
    /// The usual hold, for a small part of the lease.
    Short,
    /// Long enough for a fault to hit the holder, but released in time.
    MostOfLease,
    /// Held until the lock has expired, or an extension has failed.
    UntilExpiry,
    /// Held until the lock has expired, even if an extension fails.
    Careless,
}

impl Worker {
    /// Works under the lock: reads the resource, waits, writes it, and releases the lock.
    /// `is_cued` says whether faults have waited for this acquire.
    pub(super) async fn hold(
        &mut self,
        resource: usize,
        mut lease: Lease,
        is_cued: bool,
    ) -> Result<(), Stopped> {
        let value = self.read(resource, lease.fence);
        let plan = self.plan_hold(&lease, is_cued);
        let wakeup = self.wait_and_extend(&mut lease, &plan).await?;

        // Imitate a careful program, which checks its lease before it writes. A pause counts as
        // falling between the check and the write, so a paused client writes regardless.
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
        let Some(extend_after) = plan.extend_after else {
            return self.idle_until(start + plan.length, Some(lease)).await;
        };

        let wakeup = self.idle_until(start + extend_after, Some(lease)).await?;
        if wakeup != Wakeup::Elapsed {
            return Ok(wakeup);
        }

        let is_extended = self.extend(lease).await?;
        let length = match plan.kind {
            HoldKind::UntilExpiry | HoldKind::Careless if is_extended => {
                plan.length.max(self.length_past_expiry(lease))
            }
            // The client may go on trying, so the end of its lease is unknown. Release at once.
            HoldKind::UntilExpiry => extend_after,
            HoldKind::Short | HoldKind::MostOfLease | HoldKind::Careless => plan.length,
        };
        self.idle_until(start + length, Some(lease)).await
    }

    /// Decides how to hold a lock: at random, unless the scenario needs a certain kind of hold.
    fn plan_hold(&mut self, lease: &Lease, is_cued: bool) -> HoldPlan {
        let work = self.shared.plan.work;
        let cues = Arc::clone(&self.shared.cues);
        let validity = self.validity(lease);

        // Always draw all three, so that timing does not change the sequence of random numbers.
        let short_length = self.random_duration(work.hold_ms);
        let extends_by_chance = self.chance(work.extend_permille);
        let expires_by_chance = self.chance(work.lapse_permille);

        // A scenario that measures validity needs locks that expire during its faults.
        let min_length = cues.min_long_hold(lease.granted_at);
        let measures_validity = min_length.is_some();
        let lets_lock_expire = expires_by_chance || measures_validity;
        self.output.has_held_until_expiry |= lets_lock_expire;

        // A scenario that cuts a holder off from the nodes needs it to attempt an extension.
        let role = if self.is_targeted_client() && is_cued { work.first } else { First::Alike };
        let will_be_cut_off =
            role == First::Careless || (self.is_awaited_by_outage && cues.announce_holder());

        let kind = match role {
            First::Slow => HoldKind::MostOfLease,
            First::Careless => HoldKind::Careless,
            First::Alike if will_be_cut_off || lets_lock_expire => HoldKind::UntilExpiry,
            First::Alike => HoldKind::Short,
        };
        let length = match kind {
            HoldKind::Short => short_length,
            HoldKind::MostOfLease => validity * MOST_OF_LEASE_PERCENT / 100,
            HoldKind::UntilExpiry | HoldKind::Careless => {
                self.length_past_expiry(lease).max(min_length.unwrap_or_default())
            }
        };

        let wants_extension = if measures_validity {
            cues.extends_long_hold()
        } else {
            will_be_cut_off || (extends_by_chance && !lets_lock_expire)
        };
        if !wants_extension || !self.shared.can_extend {
            return HoldPlan { kind, length, extend_after: None };
        }

        // To measure an extended lease, extend so early that the faults cover all of it.
        let early = validity / 20;
        let halfway = length.min(validity) / 2;
        let extend_after = if measures_validity { early } else { halfway };
        HoldPlan { kind, length, extend_after: Some(extend_after) }
    }

    /// Returns `true` in `permille` of 1,000 calls.
    fn chance(&mut self, permille: u16) -> bool {
        self.rng.u16(..1_000) < permille
    }

    /// Returns the length of a lease, capped at two ttls because some libraries report years.
    fn validity(&self, lease: &Lease) -> Duration {
        (lease.valid_until - lease.granted_at).min(self.ttl() * 2)
    }

    /// Returns how long to hold a lock, so that its end and the report of its loss are seen.
    fn length_past_expiry(&self, lease: &Lease) -> Duration {
        self.validity(lease) + self.shared.scale.of(LOSS_LATE + LOSS_REPORT_MARGIN)
    }

    /// Reads the resource. Returns `None` if it rejects the fence.
    fn read(&self, resource: usize, fence: Option<u64>) -> Option<u64> {
        let cell = &self.shared.resources[resource].state;
        let read = cell.lock().unwrap_or_else(PoisonError::into_inner).read(fence);

        let what = What::Read {
            client: history_index(self.client),
            fence: fence.unwrap_or(0),
            accepted: read.is_some(),
            value: read.unwrap_or(0),
        };
        self.shared.recorder.note(self.now(), Process::Resource(history_index(resource)), what);
        read
    }

    /// Writes to the resource, based on the value `read`, and records the result.
    fn write(&self, resource: usize, fence: Option<u64>, read: u64) {
        let cell = &self.shared.resources[resource].state;
        let mut cell = cell.lock().unwrap_or_else(PoisonError::into_inner);
        let access = cell.write(fence, read);

        let what = What::Written {
            client: history_index(self.client),
            fence: fence.unwrap_or(0),
            accepted: access != Access::Rejected,
            value: cell.value(),
            lost_update: access == Access::LostUpdate,
        };
        self.shared.recorder.note(self.now(), Process::Resource(history_index(resource)), what);
    }
}
