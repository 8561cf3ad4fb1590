//! Determines when each client certainly relied on a lock. Such an interval is a *claim*.
//!
//! The harness sees a client only through its reports, and reads the reports with a delay. Taken at
//! face value, the leases of two correct clients could seem to overlap. So each lease is cut down
//! to the part that no delay can explain (see `grant`), and `safety` judges only that part.
//!
//! An extension usually continues a claim. After a gap, it begins a new claim:
//!
//! ```text
//! lease of the acquire     |--------|
//! lease of extension 1          |--------|
//! lease of extension 2                         |--------|
//! release, loss or kill                             x
//! claims                   |=============|     |====|
//! ```
//!
//! A report takes up to `report_delay()` to arrive, and longer while the client or the harness is
//! *suspended*: paused by a fault, or not scheduled on a busy machine.

use std::ops::Range;
use std::time::Duration;

use super::grant::Grant;
use super::{SHORTEST, ScaledRecord};
use crate::live::record::{Acquire, Hold, KeyState};

/// An interval in which a client certainly relied on a lock.
#[derive(Clone, Debug)]
pub(super) struct Claim<'a> {
    pub(super) acquire: &'a Acquire,
    pub(super) fence: Option<u64>,
    pub(super) during: Range<Duration>,
    pub(super) origin: Origin,
}

/// The operation that began a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    Acquire,
    Extension,
    /// An extension that was granted after the lease had ended, although no majority is known to
    /// have kept the key in between.
    LateExtension,
}

/// Returns the claims of all clients.
pub(super) fn all_claims<'a>(record: &'a ScaledRecord<'_>) -> Vec<Claim<'a>> {
    let mut claims = Vec::new();
    for (acquire, hold) in record.holds() {
        let lock = HeldLock { record, acquire, hold };
        let abandoned_at = lock.abandoned_at();

        for mut claim in lock.join_leases() {
            if let Some(abandoned_at) = abandoned_at {
                claim.during.end = claim.during.end.min(abandoned_at);
            }
            if !claim.during.is_empty() {
                claims.push(claim);
            }
        }
    }
    claims
}

/// An acquire that was granted, and what its client then did with the lock.
struct HeldLock<'a> {
    record: &'a ScaledRecord<'a>,
    acquire: &'a Acquire,
    hold: &'a Hold,
}

impl<'a> HeldLock<'a> {
    /// Returns the grant of the acquire, followed by the grant of each successful extension.
    fn grants(&self) -> Vec<Grant> {
        let mut grants = vec![Grant::of_acquire(self.acquire, self.hold)];
        grants.extend(self.hold.extensions.iter().filter_map(Grant::of_extension));
        grants
    }

    /// Joins the leases into claims, as if the client had kept the lock until it expired.
    fn join_leases(&self) -> Vec<Claim<'a>> {
        let Self { record, acquire, hold } = *self;
        let grants = self.grants();
        // Bridge short gaps between leases: such a gap may be just the delay of an extension's
        // report.
        let max_gap = record.report_delay();

        let mut claims: Vec<Claim<'a>> = Vec::new();
        for (index, grant) in grants.iter().enumerate() {
            let lease = grant.certain_lease(record, acquire.client);
            if let Some(claim) = claims.last_mut()
                && lease.start <= claim.during.end + max_gap
            {
                claim.during.end = claim.during.end.max(lease.end);
            } else {
                let origin = self.classify(*grant, &grants[..index]);
                claims.push(Claim { acquire, fence: hold.fence, during: lease, origin });
            }
        }
        claims
    }

    /// Classifies a grant that begins a claim.
    fn classify(&self, grant: Grant, earlier_grants: &[Grant]) -> Origin {
        let previous_expiry = earlier_grants.iter().map(|earlier| earlier.valid_until).max();
        let decided_at = grant.earliest_decision(self.record, self.acquire.client);

        match previous_expiry {
            None => Origin::Acquire,
            // The extension may have succeeded before the previous lease ended, so it is not late.
            Some(expiry) if decided_at <= expiry + self.record.report_delay() => Origin::Extension,
            // The previous lease had ended, but a majority kept the key, so no other client can
            // have had the lock in between.
            Some(_) if self.has_majority_kept_key(grant.reported_at) => Origin::Extension,
            Some(_) => Origin::LateExtension,
        }
    }

    fn has_majority_kept_key(&self, until: Duration) -> bool {
        let keepers = (0..self.record.nodes).filter(|node| self.has_node_kept_key(*node, until));
        keepers.count() >= self.record.majority()
    }

    /// Returns `true` if `node` stored this acquire's key, and every observation between the first
    /// grant and `until` still showed that key.
    fn has_node_kept_key(&self, node: usize, until: Duration) -> bool {
        let Self { record, acquire, hold } = *self;
        let observed = || record.key_states(node).filter(|kept| kept.resource == acquire.resource);
        let is_own_key = |kept: &KeyState| kept.is_key_of(acquire);

        let mut observed_meanwhile =
            observed().filter(|kept| hold.at < kept.during.end && kept.during.start < until);
        observed().any(is_own_key) && observed_meanwhile.all(is_own_key)
    }

    /// Returns the earliest time at which the client may have stopped relying on the lock because
    /// of a release, a kill or a reported loss. Returns `None` if none of these happened, even if
    /// the lease has expired.
    fn abandoned_at(&self) -> Option<Duration> {
        let mut ends: Vec<Duration> = Vec::new();
        ends.extend(self.hold.release_requested_at);
        ends.extend(self.record.killed(self.acquire.client));

        if let Some(reported_at) = self.hold.lost {
            ends.push(self.loss_report_sent_at(reported_at));
            // The client may have learned of the loss from a failed extension, at any time during
            // that call. So stop counting the lock as held from the start of the extension.
            ends.extend(self.start_of_failed_extension(reported_at));
        }
        ends.into_iter().min()
    }

    /// Estimates when the client sent the report of a loss that the harness read at `reported_at`.
    fn loss_report_sent_at(&self, reported_at: Duration) -> Duration {
        let earliest = reported_at.saturating_sub(self.record.report_delay());
        let suspension = self.record.suspended_time(self.acquire.client, earliest..reported_at);

        // Don't backdate the report if the lease had simply expired and the client was not
        // suspended. Backdating would cut off the end of the lease, and that is the part which
        // shows whether a client still relies on the lock after its keys have expired.
        if suspension.is_zero() && self.has_expired_by(reported_at + SHORTEST) {
            return reported_at;
        }
        earliest
    }

    /// Returns `true` if `Grant::certain_lease` had ended by `time`, for the acquire and for each
    /// successful extension.
    fn has_expired_by(&self, time: Duration) -> bool {
        let Self { record, acquire, .. } = *self;
        self.grants().iter().all(|grant| grant.certain_lease(record, acquire.client).end <= time)
    }

    /// Returns the start of a failed extension that was running at `time`, or had only just ended.
    fn start_of_failed_extension(&self, time: Duration) -> Option<Duration> {
        let delay = self.record.report_delay();
        let mut failed = self.hold.extensions.iter().filter(|call| !call.has_succeeded());
        failed
            .find(|call| call.requested_at <= time && time <= call.at + delay)
            .map(|call| call.requested_at)
    }
}
