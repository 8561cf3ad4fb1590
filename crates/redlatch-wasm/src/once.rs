//! The times of `once`, for both languages.
//!
//! A replica takes the lock of a run with a short ttl, as a claim, and the winner extends it before
//! it works. So the keys of an attempt that failed expire soon, even if its function is frozen
//! before it can release them, and a key that lives longer than a claim shows a winner.

use core::time::Duration;

use crate::requests::{MAX_DELAY_SECS, MAX_REQUESTS, millis};

/// Enough for an acquire and an extension that each take the longest default node timeout.
const CLAIM: Duration = Duration::from_secs(5);
/// The longest pause between two looks, while requests are not scarce.
const QUICK_MILLIS: u64 = 250;
/// The last requests of the budget are spread over the rest of the wait.
const SPREAD_LOOKS: u32 = 4;

/// The ttl of the first attempt at a run that the nodes remember for `keep`. It is no claim if it
/// is `keep`: then a winner's key would at times look like one.
pub(crate) fn claim_ttl(keep: Duration) -> Duration {
    if keep > CLAIM.saturating_mul(4) { CLAIM } else { keep }
}

/// The pause before a replica asks the next node about the run, if it has spent or set aside so
/// many HTTP `requests` and waits for `left` more. Replicas whose votes were split differ by
/// `random`.
pub(crate) fn look_after(requests: u32, left: Duration, random: u8) -> Duration {
    let quick = QUICK_MILLIS - u64::from(random / 2);
    let spare = MAX_REQUESTS.saturating_sub(requests);
    let even = if spare > SPREAD_LOOKS { quick } else { millis(left) / u64::from(spare.max(1)) };
    Duration::from_millis(even.min(MAX_DELAY_SECS * 1_000).max(quick)).min(left)
}
