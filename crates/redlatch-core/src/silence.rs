//! R9: on a connection that replies in order, a timeout measures silence.
//!
//! A command that queues behind the client's own commands is late, but its node is healthy. A
//! timeout would only cause a repetition, which makes the queue longer. So each reply to an earlier
//! command on the same connection is *progress*, and restarts the timeout, as an acknowledgement
//! restarts the retransmission timer of TCP (RFC 6298, 5.3).

use core::time::Duration;

use crate::time::{Instant, nanos};

/// Progress prolongs an attempt, a read or a mark to at most this long. With much more, a call that
/// does not wait would seem to hang. With much less, a full window would fail on a narrow link.
pub const MAX_PROLONGED: Duration = Duration::from_secs(5);

/// A command counts as lost once a later command has had its reply for this long. With less, the
/// reordering of batches, tasks and a cluster's redirections would look like a loss. With more than
/// half a node timeout, a lost command would be noticed later than on an unordered transport.
pub const MAX_REORDERING: Duration = Duration::from_millis(200);

/// Returns when a command that no [`Session`](crate::Session) has sent is overdue, such as a read
/// or a mark. Call it when the command's timer fires, which was set for `due`.
///
/// `replied_at` is when its connection has last replied to an earlier command. Progress prolongs
/// the command to at most `limit` after it was `sent`.
#[must_use]
pub fn overdue_at(
    now: Instant,
    due: Instant,
    sent: Instant,
    replied_at: Instant,
    timeout: Duration,
    limit: Duration,
) -> Instant {
    let silent_at = sent.max(replied_at).saturating_add(timeout);
    let until = silent_at.max(reads_until(now, due, silent_at, nanos(timeout)));
    until.min(sent.saturating_add(limit))
}

/// Returns until when a driver may read before it judges a connection that seems silent since
/// `silent_at`. `due` is when the driver should have woken.
///
/// A driver that wakes late was busy or stalled, so replies may have arrived that it has not read.
/// It gets as much time as it has lost, but only once: the next timer is set for after `silent_at`,
/// unless there is progress.
pub(crate) fn reads_until(
    now: Instant,
    due: Instant,
    silent_at: Instant,
    timeout_nanos: u64,
) -> Instant {
    let is_first_verdict = (due..=now).contains(&silent_at);
    if is_first_verdict {
        now.plus_nanos(now.nanos_since(due).min(timeout_nanos))
    } else {
        Instant::ZERO
    }
}
