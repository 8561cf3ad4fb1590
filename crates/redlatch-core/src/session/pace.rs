//! Schedules a poller's peeks, the commands that query its queue position (R18).
//!
//! # Model
//!
//! A poller gets no notifications, so it has to choose the *delay* between two peeks. If the delay
//! is too short, a command is wasted. If it is too long, the lock stays unused, and the poller may
//! miss the 500 ms for which the nodes reserve the key for it.
//!
//! The queue is modelled as moving at a steady rate of one holder per `turn`. Let `ahead` be the
//! number of waiters ahead, `rtt` the round-trip time, and `stalled_for` the time since the queue
//! last moved. If the current holder is half done, the expected wait is `(ahead + 1/2) * turn`. The
//! delay is half of the expected wait, so it shrinks as the poller nears the front:
//!
//! ```text
//! turn     = max(measured time per holder, stalled_for, 3 * rtt)
//! quickest = 2 * ahead * rtt                 (0 for a reader)
//! base     = min((ahead + 1/2) * turn / 2, 400 ms + quickest)
//! ```
//!
//! `base` is capped because turns may suddenly get shorter. `quickest` is the time that the waiters
//! ahead would need at their fastest. Without a command budget, the delay is `max(base, 1 ms)`.
//!
//! # With a command budget
//!
//! A budget allows only `peeks` more peeks. The poller has waited for the time `waited`, and the
//! time `rest` remains until its last attempt. `turn` is now at least 20 ms, and the delay gets one
//! more upper bound and five lower bounds. The lower bounds take precedence:
//!
//! ```text
//! even     = rest / (peeks + 1)
//! cautious = min(max(quickest, ahead * 20 ms) + 50 ms, max(2 * waited, 400 ms))
//! delay    = max(
//!     min(base, cautious),                               (1)
//!     min(even, stalled_for / 2),                        (2)
//!     rest / 3^peeks,                                    (3)
//!     400 ms / (peeks + 1),                              (4)
//!     min(even, ahead * measured time per holder),       (5)
//!     min(even / 12, 400 ms),                            (6)
//! )
//! ```
//!
//! 1. `cautious` applies only to a writer with *ample* peeks: more than `AMPLE_PEEKS` for each 10 s
//!    of `rest`. Such a poller can afford extra peeks, which correct a wrong estimate early.
//! 2. While the queue stands still, the delay grows until the peeks are spread evenly over `rest`.
//!    The term is capped at 400 ms for the first waiter of a moving queue.
//! 3. With this delay, the peeks still last for the whole wait if each later delay is three times
//!    the previous one. The term is capped at 400 ms at the front of a moving queue.
//! 4. This term applies only if `peeks <= SCARCE_PEEKS`. It keeps the poller from spending its last
//!    peeks within one turn.
//! 5. A writer without ample peeks sleeps through the turns of the waiters ahead. It would
//!    otherwise reach the front of a slow queue without peeks.
//! 6. This term applies only if `even > MAX_AMPLE_SPACING_NANOS`. It keeps a long wait from
//!    spending its peeks on the first holder.

use crate::settings::WAIT;
use crate::time::{Instant, nanos};

const MILLI: u64 = 1_000_000;
/// The longest delay for the first waiter in the queue, so that it peeks during its reservation of
/// 500 ms. Only a command budget can force a longer delay.
const MAX_DELAY_NANOS: u64 = 400 * MILLI;
/// How long a queue counts as moving after it has advanced. This is enough time for the waiter
/// ahead to use up its whole reservation, and then to do its work.
const MAX_MOVING_NANOS: u64 = 1_200 * MILLI;
/// If a writer's budget allows more peeks than this, it shortens its delays, so that it notices a
/// wrong estimate early.
const AMPLE_PEEKS: u32 = 15;
/// Peeks are not ample if they would be further apart than this, when spread over the wait.
const MAX_AMPLE_SPACING_NANOS: u64 = nanos(WAIT) / (AMPLE_PEEKS as u64 + 1);
/// Sparse peeks are apart by at least their even spacing divided by this. With a higher divisor, a
/// long wait on three nodes runs out of peeks. With a lower one, the poller is slow to take a lock
/// that is held only briefly.
const SPARSE_DIVISOR: u64 = 12;
/// With ample peeks, a writer's delay is capped. The cap is the time that the waiters ahead would
/// need at their fastest, plus this margin.
const MAX_AMPLE_DELAY_NANOS: u64 = 50 * MILLI;
/// If the budget allows this many peeks or fewer, each delay is at least
/// `MAX_DELAY_NANOS / (peeks + 1)`.
pub(super) const SCARCE_PEEKS: u32 = 13;
/// The shortest delay without a budget, which is the resolution of timers.
const MIN_DELAY_NANOS: u64 = MILLI;
/// The lower bound on the estimated time per holder, if the poller has a command budget. Following
/// a faster queue would take too many peeks.
const MIN_LIMITED_TURN_NANOS: u64 = 20 * MILLI;

/// A poller's estimate of how fast its queue moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Pace {
    pub(crate) round_trip_nanos: u64,
    /// The lowest number of waiters ahead that a node has reported; `u32::MAX` before the first
    /// report. One node may lag a turn behind another, so a report that is higher by one is
    /// ignored.
    fewest_ahead: u32,
    /// When `fewest_ahead` last changed.
    moved_at: Instant,
    /// When a node last reported the number of waiters ahead.
    observed_at: Instant,
    /// The queue counts as moving until this time; `Instant::ZERO` if it has not been seen to move.
    moves_until: Instant,
    /// The estimated time per holder, measured over the latest turns; 0 until the queue has moved.
    turn_nanos: u64,
    /// Whether the poller is a reader. A reader is admitted together with the readers ahead of it,
    /// so its turn can be near however long the queue is.
    is_reader: bool,
}

impl Pace {
    pub(crate) const fn new(now: Instant, is_reader: bool) -> Self {
        Self {
            round_trip_nanos: 0,
            fewest_ahead: u32::MAX,
            moved_at: now,
            observed_at: now,
            moves_until: Instant::ZERO,
            turn_nanos: 0,
            is_reader,
        }
    }

    /// Resets the estimate when the poller joins the queue afresh.
    pub(crate) const fn restart(&mut self, now: Instant) {
        self.fewest_ahead = u32::MAX;
        self.moved_at = now;
        self.turn_nanos = 0;
    }

    /// Records a round-trip time. The first samples include the time to connect, so a lower sample
    /// replaces the estimate immediately.
    pub(crate) fn note_round_trip(&mut self, nanos: u64) {
        self.round_trip_nanos = self.round_trip_nanos.midpoint(nanos).min(nanos);
    }

    /// Records how many waiters are ahead, and whether the key `is_reserved` for a waiter. Returns
    /// `true` if the queue has moved.
    pub(crate) fn observe(&mut self, now: Instant, ahead: u32, is_reserved: bool) -> bool {
        let is_first_report = self.fewest_ahead == u32::MAX;
        let has_moved = ahead < self.fewest_ahead && !is_first_report;
        // A reserved key shows that the lock is changing hands. Use that sign only in the first
        // report, because a holder's key with a short ttl looks like a reservation in every report.
        let is_moving = has_moved || (is_reserved && is_first_report);
        if is_moving {
            self.moves_until = now.plus_nanos(MAX_MOVING_NANOS);
        }

        if has_moved {
            // Estimate the time per holder as the elapsed time divided by `turns`, the number of
            // places that the waiter has advanced. The first holder may be unusually slow, so the
            // first estimate divides by `turns + 1`. Erring low is cheaper: an underestimate costs
            // a peek, but an overestimate leaves the lock unused.
            let turns = u64::from(self.fewest_ahead - ahead);
            self.turn_nanos = match self.turn_nanos {
                0 => now.nanos_since(self.observed_at) / (turns + 1),
                before => (now.nanos_since(self.moved_at) / turns).min(before.saturating_mul(2)),
            };
        }

        // Store `ahead` if it has fallen, or if it has grown by more than one. It can grow because
        // waiters that start together reach a node in any order.
        if ahead < self.fewest_ahead || ahead - self.fewest_ahead > 1 {
            self.fewest_ahead = ahead;
            self.moved_at = now;
        }
        self.observed_at = now;
        has_moved
    }

    /// Returns `true` if it is plausible that the poller's turn has come since the latest report.
    /// It is plausible if the poller is a reader, if at most one waiter is ahead, or if there has
    /// been no report yet.
    pub(crate) const fn is_near(&self) -> bool {
        self.is_reader || self.fewest_ahead <= 1 || self.fewest_ahead == u32::MAX
    }

    /// Returns `true` if the poller is at the front of a moving queue, so its reservation is
    /// imminent.
    pub(crate) fn is_imminent(&self, now: Instant) -> bool {
        self.fewest_ahead <= 1 && now < self.moves_until
    }

    /// Returns the delay until the next peek. The module documentation has the formulas.
    ///
    /// `peeks` is how many more peeks the command budget allows, or `None` without a budget.
    pub(crate) fn delay_nanos(
        &self,
        now: Instant,
        ahead: u32,
        peeks: Option<u32>,
        waited_nanos: u64,
        rest_nanos: u64,
    ) -> u64 {
        let round_trip = self.round_trip_nanos;
        let ahead = u64::from(ahead);
        let stalled_for = now.nanos_since(self.moved_at);

        // A turn takes at least three round trips: a release, a peek and an acquire.
        let turn = self.turn_nanos.max(stalled_for).max(3 * round_trip);
        let turn = if peeks.is_some() { turn.max(MIN_LIMITED_TURN_NANOS) } else { turn };

        // Compute `base`: half of the expected wait. Cap it, because the next holders may be much
        // quicker than the previous ones.
        let quickest = if self.is_reader { 0 } else { 2 * ahead * round_trip };
        let delay = (turn / 4).saturating_mul(2 * ahead + 1).min(MAX_DELAY_NANOS + quickest);
        let Some(peeks) = peeks else { return delay.max(MIN_DELAY_NANOS) };

        // `even` spreads the peeks and the last attempt evenly over the rest of the wait.
        let even = rest_nanos / (u64::from(peeks) + 1);
        let is_sparse = even > MAX_AMPLE_SPACING_NANOS;

        // If the budget has peeks to spare, cap the delay at `cautious`. That cap is at most twice
        // the time waited so far, or 400 ms if that is more. The cap is needed because turns and
        // round trips are unusually slow while many waiters arrive, which inflates the estimate. A
        // waiter that peeks too late holds up all others.
        let soonest = quickest.max(ahead * MIN_LIMITED_TURN_NANOS) + MAX_AMPLE_DELAY_NANOS;
        let cautious = soonest.min(waited_nanos.saturating_mul(2).max(MAX_DELAY_NANOS));
        let is_ample = peeks > AMPLE_PEEKS && !is_sparse && !self.is_reader;
        let delay = if is_ample { delay.min(cautious) } else { delay };

        // While the queue stands still, the delay grows towards `even`: the longer a holder has
        // kept the lock, the more likely it keeps it for the whole wait.
        let is_next = ahead == 0 && self.is_imminent(now);
        let patient = if is_next { MAX_DELAY_NANOS.min(stalled_for / 2) } else { stalled_for / 2 };

        // Without peeks to spare, save them for the front of the queue and for later holders.
        let until_front =
            if is_ample || self.is_reader { 0 } else { self.turn_nanos.saturating_mul(ahead) };
        let sparse = if is_sparse { MAX_DELAY_NANOS.min(even / SPARSE_DIVISOR) } else { 0 };

        // `least` is a lower bound on the delay. If the delays start at `least` and triple each
        // time, the remaining peeks can still cover the rest of the wait.
        let least = rest_nanos / 3_u64.saturating_pow(peeks);
        let least = if self.is_imminent(now) { least.min(MAX_DELAY_NANOS) } else { least };
        // Raise `least` if few peeks are left. With short round trips, the poller could otherwise
        // spend them all within one turn.
        let least = if peeks > SCARCE_PEEKS {
            least
        } else {
            least.max(MAX_DELAY_NANOS / u64::from(peeks + 1))
        };

        delay.max(even.min(patient.max(until_front))).max(least).max(sparse)
    }
}
