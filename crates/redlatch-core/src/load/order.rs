//! Which queued call goes next.

use core::time::Duration;

use crate::time::nanos;

/// Only a call that has been queued for less than this may overtake others.
///
/// With a higher limit, overtaking would start calls whose callers are about to time out. With a
/// limit below one round trip, even a new call could be too old to overtake by the time a slot is
/// free.
pub const FRESH: Duration = Duration::from_millis(1000);

/// Each time a caller cancels a queued call, this many newer calls may overtake the queue.
///
/// With a lower value, at 90 % load, the queue would return to FIFO before the backlog from a hang
/// has drained, and callers would time out again. With a much higher value, a single cancellation
/// would delay a whole burst.
const OVERTAKES_PER_ABANDONED: u32 = 64;

/// Switches the queue between FIFO and LIFO.
///
/// If callers have deadlines, a FIFO queue is metastable: after a hang, it starts only calls that
/// are about to be cancelled, and never drains (Bronson et al., "Metastable Failures in Distributed
/// Systems"). Adaptive LIFO prevents that (Maurer, "Fail at Scale").
#[derive(Clone, Copy, Debug)]
pub(super) struct Order {
    /// How many more calls may overtake. Zero if the queue is empty.
    overtakes: u32,
    /// The longest time after which a call has left the queue without a slot, since the queue was
    /// last empty.
    patience: Option<Duration>,
}

/// The timing of the calls that an overtaking call would delay.
#[derive(Clone, Copy, Debug)]
pub struct Overtaken {
    /// How long the oldest call has been queued.
    pub age: Duration,
    /// The time until the first call [is due](max_overtaken).
    pub slack: Duration,
}

impl Order {
    pub(super) const FIFO: Self = Self { overtakes: 0, patience: None };

    pub(super) const fn is_lifo(self) -> bool {
        self.overtakes > 0
    }

    pub(super) const fn on_abandoned(&mut self) {
        self.overtakes = self.overtakes.saturating_add(OVERTAKES_PER_ABANDONED);
    }

    pub(super) fn on_left(&mut self, age: Duration) {
        self.patience = self.patience.max(Some(age));
    }

    /// Returns `true` if the newest call may go first, and counts it. `drain_time` is how long the
    /// link needs for all queued calls.
    pub(super) fn try_overtake(&mut self, overtaken: Overtaken, drain_time: Duration) -> bool {
        let Overtaken { age, slack } = overtaken;

        // Leave patient calls the time that the whole queue needs. Otherwise all calls of a batch
        // become due together, too late for most of them. For that, they may use most of the last
        // quarter of their wait. Reserve no time for calls that may yet be cancelled, or the queue
        // could stay FIFO while all of them are.
        let is_patient = self.patience.is_some_and(|it| age > it.saturating_add(it / 2));
        let time_left = slack.saturating_add(age.saturating_add(slack) / 4);
        let has_time = !slack.is_zero() && (!is_patient || time_left > drain_time);

        let may_overtake = self.is_lifo() && has_time;
        self.overtakes -= u32::from(may_overtake);
        may_overtake
    }
}

/// Returns by when a queued call with this `wait` is due: after three quarters of the wait, so that
/// the rest remains for the call's attempts.
///
/// `wait` is first clamped to between 10 s and 40 s. The lower bound is needed because all
/// overtaking stops once one queued call has reached its limit. Calls with a short wait would soon
/// reach theirs, and the queue would stay FIFO although callers have deadlines. The upper bound is
/// needed because only the oldest call of each lane is checked: if that call had a long limit, it
/// would hide the shorter limits of the calls behind it.
#[must_use]
pub fn max_overtaken(wait: Duration) -> Duration {
    const SECOND: u64 = 1_000_000_000;
    Duration::from_nanos(nanos(wait).clamp(10 * SECOND, 40 * SECOND) / 4 * 3)
}
