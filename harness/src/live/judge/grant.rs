//! The times of a successful acquire or extension, and what the judge can conclude from them.
//!
//! A client reports how long its lock is valid, but the harness reads that report with a delay. So
//! the lease seems to end later than it does for the client. If the proxies saw when a majority of
//! nodes replied, that time bounds the error. For a reported validity of 490 ms:
//!
//! ```text
//! requested_at  majority_at  reported_at             earliest_end()  valid_until
//! 0 ms          2 ms         10 ms                   2 + 490 ms      10 + 490 ms
//! |-------------|------------|=== certain_lease() ===|---------------|
//! ```

use std::ops::Range;
use std::time::Duration;

use super::ScaledRecord;
use crate::live::record::{Acquire, Extension, Hold};

/// A successful acquire or extension.
#[derive(Clone, Copy)]
pub(super) struct Grant {
    pub(super) requested_at: Duration,
    /// When a majority of nodes had replied, if the proxies saw that.
    pub(super) majority_at: Option<Duration>,
    /// When the harness read the client's report.
    pub(super) reported_at: Duration,
    /// The end of the reported validity, counted from `reported_at`.
    pub(super) valid_until: Duration,
}

impl Grant {
    pub(super) const fn of_acquire(acquire: &Acquire, hold: &Hold) -> Self {
        Self {
            requested_at: acquire.requested_at,
            majority_at: hold.majority_at,
            reported_at: hold.at,
            valid_until: hold.until,
        }
    }

    /// Returns the times of `extension`, or `None` if it failed.
    pub(super) fn of_extension(extension: &Extension) -> Option<Self> {
        Some(Self {
            requested_at: extension.requested_at,
            majority_at: extension.majority_at,
            reported_at: extension.at,
            valid_until: extension.until?,
        })
    }

    /// Returns the earliest end of the lease: `majority_at` plus the reported validity. The client
    /// cannot have measured the validity before a majority had replied. If `majority_at` is
    /// unknown, returns `valid_until`.
    pub(super) fn earliest_end(self) -> Duration {
        let Some(majority_at) = self.majority_at else { return self.valid_until };
        let validity = self.valid_until.saturating_sub(self.reported_at);
        self.valid_until.min(majority_at + validity)
    }

    /// Returns the interval in which the lease was certainly valid for the client, however late the
    /// harness read the report.
    pub(super) fn certain_lease(self, record: &ScaledRecord<'_>, client: usize) -> Range<Duration> {
        if self.majority_at.is_some() {
            return self.reported_at..self.earliest_end();
        }

        // `majority_at` is unknown, so assume the worst: cut the longest possible delay of the
        // report off the end of the lease.
        let max_delay = record.report_delay() + self.suspended_time(record, client);
        self.reported_at..self.valid_until.saturating_sub(max_delay)
    }

    /// Returns the earliest time at which the client may have decided that the call succeeded.
    pub(super) fn earliest_decision(self, record: &ScaledRecord<'_>, client: usize) -> Duration {
        match self.majority_at {
            Some(majority_at) => majority_at,
            None => self.reported_at.saturating_sub(self.suspended_time(record, client)),
        }
    }

    /// Returns how long the client or the harness could not run during the call.
    fn suspended_time(self, record: &ScaledRecord<'_>, client: usize) -> Duration {
        record.suspended_time(client, self.requested_at..self.reported_at)
    }
}
