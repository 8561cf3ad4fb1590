//! Works out when each client certainly relied on a lock. Such an interval is a *claim*.
//!
//! The harness sees a client only through its reports, and reads those with a delay. Taken at face
//! value, the leases of two correct clients could seem to overlap. So each lease is cut down to the
//! part that no delay can explain (see `grant`), and `safety` judges only that part.
//!
//! An extension usually continues a claim. After a gap, it begins a new one:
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
use super::{SHORTEST as TIME_RESOLUTION, ScaledRecord};
use crate::live::record::{Acquire, Hold};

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
    /// An extension that was granted after the lease had ended.
    LateExtension,
}

/// Returns the claims of all clients.
pub(super) fn all_claims<'a>(record: &'a ScaledRecord<'_>) -> Vec<Claim<'a>> {
    let mut claims = Vec::new();
    for (acquire, hold) in record.holds() {
        let lock = HeldLock { record, acquire, hold };
        let full_claims = lock.claims_until_expiry();
        let relied_until = lock.early_end(&full_claims).unwrap_or(Duration::MAX);

        for mut claim in full_claims {
            claim.during.end = claim.during.end.min(relied_until);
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
    /// Returns the claims as if the client had kept the lock until it expired.
    fn claims_until_expiry(&self) -> Vec<Claim<'a>> {
        let Self { record, acquire, hold } = *self;
        let grant = Grant::of_acquire(acquire, hold);

        let mut claims = Vec::new();
        let mut current = self.claim(grant.certain_lease(record, acquire.client), Origin::Acquire);
        // The end of the lease as reported. `current` ends sooner, at the last certain moment.
        let mut reported_expiry = grant.valid_until;

        for extension in hold.extensions.iter().filter_map(Grant::of_extension) {
            let lease = extension.certain_lease(record, acquire.client);
            // A shorter gap may be nothing but the delay of the extension's report.
            let has_gap = lease.start > current.during.end + record.report_delay();
            if has_gap {
                claims.push(current);
                current = self.claim(lease, self.classify_extension(extension, reported_expiry));
            } else {
                current.during.end = current.during.end.max(lease.end);
            }

            reported_expiry = reported_expiry.max(extension.valid_until);
        }

        claims.push(current);
        claims
    }

    const fn claim(&self, during: Range<Duration>, origin: Origin) -> Claim<'a> {
        Claim { acquire: self.acquire, fence: self.hold.fence, during, origin }
    }

    /// Decides whether an extension came too late for a lease that ended at `expiry` at the latest.
    fn classify_extension(&self, extension: Grant, expiry: Duration) -> Origin {
        let decided_at = extension.earliest_decision(self.record, self.acquire.client);
        let may_be_in_time = decided_at <= expiry + self.record.report_delay();

        // If the keys outlasted the lease, no other client can have had the lock in between.
        let since_grant = self.hold.at..extension.reported_at;
        if may_be_in_time || self.has_majority_kept_key(&since_grant) {
            Origin::Extension
        } else {
            Origin::LateExtension
        }
    }

    fn has_majority_kept_key(&self, span: &Range<Duration>) -> bool {
        let keepers = (0..self.record.nodes).filter(|node| self.has_node_kept_key(*node, span));
        keepers.count() >= self.record.majority()
    }

    /// Whether `node` was seen with this lock's key, and in no other state during `span`. The
    /// observations have holes, which count in the client's favour.
    fn has_node_kept_key(&self, node: usize, span: &Range<Duration>) -> bool {
        let Self { record, acquire, .. } = *self;

        let mut had_key = false;
        for state in record.key_states(node).filter(|state| state.resource == acquire.resource) {
            let is_in_span = span.start < state.during.end && state.during.start < span.end;
            if state.is_key_of(acquire) {
                had_key = true;
            } else if is_in_span {
                return false;
            }
        }
        had_key
    }

    /// Returns when the client stopped relying on the lock, if it released it, lost it or died.
    fn early_end(&self, claims: &[Claim<'_>]) -> Option<Duration> {
        let release_started_at = self.hold.given_up;
        let lost_at = self.loss_noticed_at(claims);
        let killed_at = self.record.killed(self.acquire.client);

        [release_started_at, lost_at, killed_at].into_iter().flatten().min()
    }

    /// Returns the earliest time at which the client may have noticed the loss that it reported.
    fn loss_noticed_at(&self, claims: &[Claim<'_>]) -> Option<Duration> {
        let reported_at = self.hold.lost?;
        let noticed_at = self.backdate_loss_report(reported_at, claims);

        // The client may have noticed the loss at any point of an extension that failed.
        for extension in &self.hold.extensions {
            let call = extension.asked..=extension.at + self.record.report_delay();
            if !extension.has_succeeded() && call.contains(&reported_at) {
                return Some(noticed_at.min(extension.asked));
            }
        }
        Some(noticed_at)
    }

    /// Returns when the client may have sent the report that the harness read at `reported_at`.
    fn backdate_loss_report(&self, reported_at: Duration, claims: &[Claim<'_>]) -> Duration {
        let earliest_sent_at = reported_at.saturating_sub(self.record.report_delay());
        let in_transit = earliest_sent_at..reported_at;
        let is_prompt = self.record.suspended_time(self.acquire.client, in_transit).is_zero();
        let is_normal_expiry =
            claims.iter().all(|claim| claim.during.end <= reported_at + TIME_RESOLUTION);

        // Backdating such a report would cut off the last milliseconds of the claim. Only those
        // reveal a client that relies on its lock for longer than the keys exist.
        if is_normal_expiry && is_prompt {
            return reported_at;
        }
        earliest_sent_at
    }
}
