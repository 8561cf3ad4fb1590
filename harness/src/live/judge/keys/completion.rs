//! Works out when a client was done with an acquire, and so no longer needed its keys.
//!
//! An acquire is *complete* when it has failed, or when the lock that it got has been released.
//! The judge's deadlines for removing its keys do not begin to run before that.

use std::time::Duration;

use crate::live::judge::ScaledRecord;
use crate::live::record::{Acquire, End};

/// When and how a client was done with an acquire.
#[derive(Clone, Copy)]
pub(super) struct Completion {
    pub(super) at: Duration,
    /// Whether the client was in a position to delete its keys. If not, they only have to expire.
    pub(super) could_clean_up: bool,
}

impl Completion {
    /// Uses the client's report or its death, whichever came first, and else a timeout.
    pub(super) fn of(record: &ScaledRecord<'_>, acquire: &Acquire) -> Self {
        match (Self::reported(acquire), record.killed(acquire.client)) {
            (Some(reported), None) => reported,
            (Some(reported), Some(killed_at)) if reported.at < killed_at => reported,
            (_, Some(killed_at)) => Self { at: killed_at, could_clean_up: false },
            (None, None) => Self { at: timed_out_at(acquire), could_clean_up: false },
        }
    }

    /// Returns the client's own report: that the acquire has failed, or the release has returned.
    fn reported(acquire: &Acquire) -> Option<Self> {
        match &acquire.end {
            End::Rejected { at, .. } => Some(Self { at: *at, could_clean_up: true }),
            End::Granted(hold) => {
                let (released_at, is_confirmed) = hold.released?;
                // A client need not send a release for a lock that it knows to be lost.
                let was_lost = hold.lost.is_some_and(|lost_at| lost_at <= released_at);
                Some(Self { at: released_at, could_clean_up: is_confirmed && !was_lost })
            }
            End::Hung(_) | End::Killed(_) => None,
        }
    }
}

/// Returns when an acquire without a report counts as complete: its lock, if any, has expired, and
/// the harness has stopped waiting for any call that hangs.
fn timed_out_at(acquire: &Acquire) -> Duration {
    let End::Granted(hold) = &acquire.end else { return acquire.ended_at() };

    let lease_end = hold.max_until();
    match hold.hung {
        Some((_operation, call_deadline)) => lease_end.max(call_deadline),
        None => lease_end,
    }
}
