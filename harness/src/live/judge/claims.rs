//! Works out when each client certainly relied on a lock. Such an interval is a *claim*.
//!
//! The harness sees a client only through its reports, and reads those with a delay. Taken at face
//! value, the leases of two correct clients could seem to overlap. So each lease is cut down to the
//! part that no delay can explain, and `safety` judges only that part.

use std::ops::Range;
use std::time::Duration;

use super::{SHORTEST, Scaled};
use crate::live::record::{Acquire, Extension, Hold, Kept};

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

/// A successful acquire or extension.
#[derive(Clone, Copy)]
pub(super) struct Grant {
    pub(super) requested_at: Duration,
    /// When a majority of nodes had answered, if the proxies saw that.
    pub(super) majority_at: Option<Duration>,
    /// When the harness read the client's report.
    pub(super) reported_at: Duration,
    /// The end of the reported validity, counted from `reported_at`.
    pub(super) valid_until: Duration,
}

impl Grant {
    pub(super) const fn of_acquire(acquire: &Acquire, hold: &Hold) -> Self {
        Self {
            requested_at: acquire.asked,
            majority_at: hold.knew,
            reported_at: hold.at,
            valid_until: hold.until,
        }
    }

    /// Returns `None` if the extension failed.
    pub(super) fn of_extension(extension: &Extension) -> Option<Self> {
        Some(Self {
            requested_at: extension.asked,
            majority_at: extension.knew,
            reported_at: extension.at,
            valid_until: extension.until?,
        })
    }

    /// Returns the end of the lease, with its validity counted from the majority's answer if that
    /// is known. The client cannot have measured the validity any sooner.
    pub(super) fn earliest_end(self) -> Duration {
        let Some(majority_at) = self.majority_at else { return self.valid_until };
        let validity = self.valid_until.saturating_sub(self.reported_at);
        self.valid_until.min(majority_at + validity)
    }

    /// Returns the part of the lease that remains, however late the harness read the report.
    fn certain_lease(self, record: &Scaled<'_>, client: usize) -> Range<Duration> {
        if self.majority_at.is_some() {
            return self.reported_at..self.earliest_end();
        }

        let max_delay = record.report_delay() + self.suspended_time(record, client);
        self.reported_at..self.valid_until.saturating_sub(max_delay)
    }

    /// Returns the earliest time at which the client may have decided that the call succeeded.
    fn earliest_decision(self, record: &Scaled<'_>, client: usize) -> Duration {
        match self.majority_at {
            Some(majority_at) => majority_at,
            None => self.reported_at.saturating_sub(self.suspended_time(record, client)),
        }
    }

    /// Returns for how long the client or the harness could not run during the call.
    fn suspended_time(self, record: &Scaled<'_>, client: usize) -> Duration {
        record.suspended_time(client, self.requested_at..self.reported_at)
    }
}

/// Returns the claims of all clients.
pub(super) fn all_claims<'a>(record: &'a Scaled<'_>) -> Vec<Claim<'a>> {
    let mut claims = Vec::new();
    for (acquire, hold) in record.holds() {
        let leases = claims_until_expiry(record, acquire, hold);

        // A client stops relying on a lock when it releases it, notices its loss, or dies.
        let lost_at = loss_noticed_at(record, acquire.client, hold, &leases);
        let early_ends = [hold.given_up, lost_at, record.killed(acquire.client)];
        let relied_until = early_ends.into_iter().flatten().min().unwrap_or(Duration::MAX);

        for mut claim in leases {
            claim.during.end = claim.during.end.min(relied_until);
            if !claim.during.is_empty() {
                claims.push(claim);
            }
        }
    }
    claims
}

/// Returns the claims of one hold, as if the client had kept the lock until it expired.
fn claims_until_expiry<'a>(
    record: &Scaled<'_>,
    acquire: &'a Acquire,
    hold: &Hold,
) -> Vec<Claim<'a>> {
    let client = acquire.client;
    let fence = hold.fence;
    let during = Grant::of_acquire(acquire, hold).certain_lease(record, client);
    let mut claims = vec![Claim { acquire, fence, during, origin: Origin::Acquire }];
    let mut expiry = hold.until;

    for extension in hold.extensions.iter().filter_map(Grant::of_extension) {
        let during = extension.certain_lease(record, client);

        if let Some(previous) = claims.last_mut()
            && during.start <= previous.during.end + record.report_delay()
        {
            // There is no gap, so the previous claim continues.
            previous.during.end = previous.during.end.max(during.end);
        } else {
            // Despite the gap, the lease may still have been valid, or its keys have outlasted it.
            let decided_at = extension.earliest_decision(record, client);
            let is_legitimate = decided_at <= expiry + record.report_delay()
                || has_majority_kept_key(record, acquire, hold.at..extension.reported_at);
            let origin = if is_legitimate { Origin::Extension } else { Origin::LateExtension };
            claims.push(Claim { acquire, fence, during, origin });
        }

        expiry = expiry.max(extension.valid_until);
    }
    claims
}

/// Returns the earliest time at which the client may have noticed the loss that it reported.
fn loss_noticed_at(
    record: &Scaled<'_>,
    client: usize,
    hold: &Hold,
    leases: &[Claim<'_>],
) -> Option<Duration> {
    let read_at = hold.lost?;
    let written_at = read_at.saturating_sub(record.report_delay());

    // The prompt report of a normal expiry does not shorten the claim.
    let has_expired = leases.iter().all(|lease| lease.during.end <= read_at + SHORTEST);
    let is_prompt = record.suspended_time(client, written_at..read_at).is_zero();
    let noticed_at = if has_expired && is_prompt { read_at } else { written_at };

    // The client may have noticed the loss at any point of an extension that failed.
    for extension in &hold.extensions {
        let call = extension.asked..=extension.at + record.report_delay();
        if !extension.has_succeeded() && call.contains(&read_at) {
            return Some(noticed_at.min(extension.asked));
        }
    }
    Some(noticed_at)
}

/// Whether a majority was seen with the key of `acquire`, and with nothing else during `span`.
fn has_majority_kept_key(record: &Scaled<'_>, acquire: &Acquire, span: Range<Duration>) -> bool {
    let is_in_span = |key: &&Kept| span.start < key.during.end && key.during.start < span.end;

    let mut nodes_with_key = 0;
    for node in 0..record.nodes {
        let states = record.key_states(node).filter(|key| key.resource == acquire.resource);
        let had_key = states.clone().any(|key| key.is_key_of(acquire));
        let had_nothing_else = states.filter(is_in_span).all(|key| key.is_key_of(acquire));
        if had_key && had_nothing_else {
            nodes_with_key += 1;
        }
    }
    nodes_with_key >= record.majority()
}
