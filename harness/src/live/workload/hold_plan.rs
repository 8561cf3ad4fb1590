//! Decides how long a worker holds a lock that was just granted, and whether it extends it.
//!
//! Each hold begins as a random choice, to exercise the whole client. Three kinds of scenario need
//! a certain hold, and override that choice: a fault that targets the holder, an outage of the
//! nodes, and a test of the lease's validity.

use std::time::Duration;

use super::{Lease, Worker};
use crate::live::judge::LOSS_LATE as MAX_LOSS_REPORT_DELAY;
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
    /// Held until the lock has expired, even if an extension fails.
    Careless,
}

/// When a lock is extended.
#[derive(Clone, Copy)]
enum ExtensionTime {
    Never,
    /// Soon after the grant, so that the faults cover all of the extended lease.
    Early,
    /// Halfway through the hold or the lease, whichever is shorter.
    Halfway,
}

/// A hold whose times have yet to be computed from the lease.
struct HoldChoice {
    kind: HoldKind,
    extension: ExtensionTime,
    /// The length, if the hold is `Short`.
    short_length: Duration,
    /// The minimum length, if the hold outlasts the lease.
    min_long_length: Duration,
}

impl HoldChoice {
    /// Prolongs a short hold. The other kinds are long already, or a fault depends on them.
    fn prolong_until_expiry(&mut self) {
        if self.kind == HoldKind::Short {
            self.kind = HoldKind::UntilExpiry;
        }
    }
}

impl Worker {
    /// Decides how to hold a lock, and starts an outage that has waited for this grant. `is_cued`
    /// says whether faults have waited for this acquire.
    pub(super) fn plan_hold(&mut self, lease: &Lease, is_cued: bool) -> HoldPlan {
        let mut choice = self.choose_random_hold();

        if is_cued {
            self.adapt_to_cued_faults(&mut choice);
        }
        if self.is_awaited_by_outage {
            self.trigger_outage(&mut choice);
        }
        // A minimum length is set only for the grants with which a scenario tests validity.
        if let Some(min_length) = self.shared.long_holds.min_length(lease.granted_at) {
            self.adapt_to_validity_test(&mut choice, min_length);
        }
        if !self.shared.can_extend {
            choice.extension = ExtensionTime::Never;
        }

        self.compute_times(&choice, lease)
    }

    /// Chooses a short hold, a short hold with an extension, or a hold until the lock expires.
    fn choose_random_hold(&mut self) -> HoldChoice {
        // Always draw all three, so that each hold uses up the same random numbers.
        let work = self.shared.plan.work;
        let short_length = self.random_duration(work.hold_ms);
        let extends = self.chance(work.extend_permille);
        let expires = self.chance(work.lapse_permille);

        // A test of validity is inconclusive unless some client sets this flag.
        self.output.has_held_until_expiry |= expires;
        HoldChoice {
            kind: if expires { HoldKind::UntilExpiry } else { HoldKind::Short },
            extension: if extends && !expires {
                ExtensionTime::Halfway
            } else {
                ExtensionTime::Never
            },
            short_length,
            min_long_length: Duration::ZERO,
        }
    }

    /// Chooses the hold that the run's plan prescribes for client 0, so that its faults can hit it.
    fn adapt_to_cued_faults(&self, choice: &mut HoldChoice) {
        let role_of_client_0 = self.shared.plan.work.first;
        match role_of_client_0 {
            First::Alike => {}
            First::Slow => choice.kind = HoldKind::MostOfLease,
            // The fault cuts this holder off from the nodes, to test an extension that fails.
            First::Careless => {
                choice.kind = HoldKind::Careless;
                choice.extension = ExtensionTime::Halfway;
            }
        }
    }

    /// Lets a waiting outage begin, and makes the holder attempt an extension during it.
    fn trigger_outage(&self, choice: &mut HoldChoice) {
        // A careless hold belongs to a fault that cuts this client off, so the outage keeps
        // waiting.
        if choice.kind == HoldKind::Careless {
            return;
        }

        // The outage may have timed out during the acquire, and begun without a holder.
        let was_outage_waiting = self.shared.outage_start.announce_holder();
        if was_outage_waiting {
            choice.prolong_until_expiry();
            choice.extension = ExtensionTime::Halfway;
        }
    }

    /// Holds the lock until it expires, and extends every second such lock. That tests the validity
    /// of both grants and extensions.
    fn adapt_to_validity_test(&mut self, choice: &mut HoldChoice, min_length: Duration) {
        choice.prolong_until_expiry();
        choice.min_long_length = min_length;
        self.output.has_held_until_expiry = true;

        let extends = self.shared.long_holds.take_turn_to_extend();
        choice.extension = if extends { ExtensionTime::Early } else { ExtensionTime::Never };
    }

    /// Turns a choice into times, most of which depend on the length of the lease.
    fn compute_times(&self, choice: &HoldChoice, lease: &Lease) -> HoldPlan {
        let validity = self.validity(lease);
        let length = match choice.kind {
            HoldKind::Short => choice.short_length,
            HoldKind::MostOfLease => validity * MOST_OF_LEASE_PERCENT / 100,
            HoldKind::UntilExpiry | HoldKind::Careless => {
                self.length_past_expiry(lease).max(choice.min_long_length)
            }
        };

        let extend_after = match choice.extension {
            ExtensionTime::Never => None,
            ExtensionTime::Early => Some(validity / EARLY_EXTENSION_DIVISOR),
            ExtensionTime::Halfway => Some(length.min(validity) / 2),
        };
        HoldPlan { kind: choice.kind, length, extend_after }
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
        self.validity(lease) + self.shared.scale.of(MAX_LOSS_REPORT_DELAY + LOSS_REPORT_MARGIN)
    }
}
