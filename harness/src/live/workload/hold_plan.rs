//! Decides how long a worker holds a lock that was just granted, and whether it extends it.
//!
//! Holds are drawn at random, to exercise the whole client. Three needs of scenarios come first:
//!
//! - *Cued faults*, which have waited for this acquire, get the hold that the run's plan names.
//! - An *outage* of the nodes needs a holder that tries to extend during it.
//! - A *validity test* needs locks that expire while they are held, half of them extended.

use std::time::Duration;

use super::turn::Awaited;
use super::{Lease, Worker};
use crate::live::judge;
use crate::live::plan::First;

/// How long a client keeps an expired lock after the deadline for reporting its loss.
const LOSS_REPORT_MARGIN: Duration = Duration::from_millis(60);
/// The length of a `HoldKind::MostOfLease`, as a percentage of the lease.
const MOST_OF_LEASE_PERCENT: u32 = 85;
/// An early extension comes after the lease divided by this: after 25 ms of 500 ms.
const EARLY_EXTENSION_DIVISOR: u32 = 20;

/// How a lock is held. The times count from its grant.
pub(super) struct HoldPlan {
    pub(super) kind: HoldKind,
    pub(super) length: Duration,
    pub(super) extend_after: Option<Duration>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum HoldKind {
    /// The usual hold, for a small part of the lease.
    Short,
    /// Long enough for a fault to hit the holder, but released in time.
    MostOfLease,
    /// Held until the lock has expired, or an extension has failed.
    UntilExpiry,
    /// Held until the lock has expired, even if its extension fails because a fault cuts it off.
    Careless,
}

impl HoldKind {
    pub(super) const fn outlasts_lease(self) -> bool {
        matches!(self, Self::UntilExpiry | Self::Careless)
    }
}

/// The hold that chance has chosen.
struct RandomHold {
    kind: HoldKind,
    short_length: Duration,
    extends: bool,
}

impl Worker {
    /// Decides how to hold a lock, and starts an outage that has waited for this grant.
    pub(super) fn plan_hold(&mut self, lease: &Lease, awaited: Awaited) -> HoldPlan {
        let random = self.draw_hold();
        let cued_kind = if awaited.by_cued_faults { self.kind_for_cued_faults() } else { None };
        let starts_outage = awaited.by_outage && self.try_start_outage(cued_kind);
        let validity_test_left = self.shared.long_holds.min_length(lease.granted_at);
        let tests_validity = validity_test_left.is_some();

        // A validity test is inconclusive unless some client sets this flag.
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
            // Halfway through the hold or the lease, whichever is shorter.
            Some(length.min(self.validity(lease)) / 2)
        } else {
            None
        };

        HoldPlan { kind, length, extend_after: extend_after.filter(|_| self.shared.can_extend) }
    }

    /// Draws a short hold, a short hold with an extension, or a hold until the lock expires.
    fn draw_hold(&mut self) -> RandomHold {
        // Always draw all three, so that each hold uses up the same random numbers.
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

    /// Returns the hold that the run's plan prescribes for the first client, if any.
    fn kind_for_cued_faults(&self) -> Option<HoldKind> {
        match self.shared.plan.work.first {
            First::Alike => None,
            First::Slow => Some(HoldKind::MostOfLease),
            First::Careless => Some(HoldKind::Careless),
        }
    }

    /// Lets the waiting outage begin, and returns whether it begins with this hold.
    fn try_start_outage(&self, cued_kind: Option<HoldKind>) -> bool {
        // A careless holder is cut off by its own fault, so the outage waits for another hold.
        if cued_kind == Some(HoldKind::Careless) {
            return false;
        }
        // This fails if the outage has timed out during the acquire, and begun without a holder.
        self.shared.outage_start.announce_holder()
    }

    /// Extends every second lock, and early, so that the faults cover all of the extended lease.
    fn extension_for_validity_test(&self, lease: &Lease) -> Option<Duration> {
        let extends = self.shared.long_holds.take_turn_to_extend();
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

    /// Returns how long to hold a lock, so that its end and the report of its loss are seen.
    pub(super) fn length_past_expiry(&self, lease: &Lease) -> Duration {
        let time_to_report_loss = self.shared.scale.of(judge::LOSS_LATE + LOSS_REPORT_MARGIN);
        self.validity(lease) + time_to_report_loss
    }
}
