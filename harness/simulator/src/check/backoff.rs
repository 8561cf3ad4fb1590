//! Follows the pauses between a simulated client's attempts to acquire a lock.
//!
//! A client that finds the lock taken has to pause. It may cut the pause short when a node
//! *notifies* it that the lock is free. But it must not do so twice in a row, or waiters could keep
//! waking each other.
//!
//! Times are nanoseconds on the client's clock.

use redlatch_core::Cause;

use crate::check::limits::ROUNDING_SLACK;

/// The pauses of one acquire.
#[derive(Debug, Default)]
pub(super) struct Backoff {
    /// The current pause; `None` during an attempt.
    pause: Option<Pause>,
    /// How many consecutive pauses notifications have cut short.
    cut_short_in_a_row: u32,
}

#[derive(Debug)]
enum Pause {
    /// The lock was taken, so the client has to wait.
    Required { until: u64 },
    /// The attempt failed for another reason, so the next may follow at once.
    Optional,
}

impl Backoff {
    /// Begins the pause after an attempt that failed because of `cause`.
    pub(super) fn begin_pause(&mut self, client_time: u64, cause: &Cause, min_delay: u64) {
        let Cause::Contended { retry_after } = cause else {
            self.pause = Some(Pause::Optional);
            return;
        };

        let length = match retry_after {
            // There is no need to wait for longer than the holder's keys live.
            Some(retry_after) => min_delay.min(retry_after.as_nanos() as u64),
            None => min_delay,
        };
        self.pause = Some(Pause::Required { until: client_time + length });
    }

    /// Ends the pause, because an attempt begins.
    pub(super) fn end_pause(&mut self, client_time: u64, is_handling_notification: bool) {
        let is_early = match self.pause.take() {
            Some(Pause::Required { until }) => client_time + ROUNDING_SLACK < until,
            Some(Pause::Optional) | None => false,
        };

        // Other early attempts are fine: a client also retries once it has subscribed.
        if is_early && is_handling_notification {
            self.cut_short_in_a_row += 1;
        } else {
            self.cut_short_in_a_row = 0;
        }
    }

    pub(super) const fn is_pausing(&self) -> bool {
        self.pause.is_some()
    }

    pub(super) const fn was_cut_short_twice(&self) -> bool {
        self.cut_short_in_a_row >= 2
    }
}
