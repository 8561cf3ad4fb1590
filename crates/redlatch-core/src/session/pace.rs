//! Schedules a poller's peeks, the commands that query its queue position (R18).
//!
//! # Model
//!
//! A poller gets no notifications. Peeking early wastes a command. Peeking late leaves the lock
//! unused, and risks missing the poller's reservation of 500 ms.
//!
//! The queue is modelled as moving at a steady rate of one holder per *turn*. The estimated turn is
//! the largest of the measured time per holder, the time since the queue last moved, and three
//! round trips. With the current holder half done, the expected wait is `(ahead + 1/2) * turn`. The
//! poller sleeps for half of that and peeks again, so its pauses shrink as it nears the front.
//! Turns may suddenly get shorter, so a delay is capped at `MAX_DELAY_NANOS` plus two round trips
//! for each waiter ahead. A reader's cap ignores the waiters ahead.
//!
//! A command budget limits the number of peeks, which adjusts the pause:
//!
//! - With ample peeks, a writer caps its pauses further, to correct a wrong estimate early.
//! - While the queue stands still, pauses grow until the peeks are spread evenly over the wait.
//! - A lower bound makes the peeks last for the whole wait if each pause is three times the
//!   previous one. With scarce peeks, a second lower bound spaces them out.

use crate::time::Instant;

const MILLI: u64 = 1_000_000;
/// The first waiter peeks at least this often, so that it finds its reservation of 500 ms.
const MAX_DELAY_NANOS: u64 = 400 * MILLI;
/// How long a queue counts as moving after it has advanced. It allows for the waiter ahead to use
/// its whole reservation, and then to do its work.
const MAX_MOVING_NANOS: u64 = 1_200 * MILLI;
/// With more peeks than this in its budget, a poller spends some to correct its estimates.
const AMPLE_PEEKS: u32 = 15;
/// A cap on pauses if peeks are ample: how much longer a pause may be than the time that the
/// waiters ahead would need at their fastest.
const MAX_AMPLE_DELAY_NANOS: u64 = 50 * MILLI;
/// With this many peeks or fewer, a poller spaces them out.
const SCARCE_PEEKS: u32 = 13;
/// The resolution of timers.
const MIN_DELAY_NANOS: u64 = MILLI;
/// The shortest turn that a poller with a budget assumes. It cannot afford to track faster turns.
const MIN_LIMITED_TURN_NANOS: u64 = 20 * MILLI;

/// A poller's estimate of how fast its queue moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Pace {
    pub(crate) round_trip_nanos: u64,
    /// The lowest number of waiters ahead seen so far. The minimum is kept because one node may lag
    /// a turn behind another.
    fewest_ahead: u32,
    /// When `fewest_ahead` last changed.
    moved_at: Instant,
    /// When a node last reported the number of waiters ahead.
    observed_at: Instant,
    /// Until when the queue counts as moving.
    moves_until: Instant,
    /// The estimated time per holder, from the latest turns.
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
        // Take a reservation as a sign of movement only in the first report: a holder with a short
        // ttl always looks like a reservation.
        let is_moving = has_moved || (is_reserved && is_first_report);
        if is_moving {
            self.moves_until = now.plus_nanos(MAX_MOVING_NANOS);
        }

        if has_moved {
            // For the first estimate, divide by one extra turn, because the first holder may be
            // unusually slow. Erring low is cheaper: an underestimate costs a peek, but an
            // overestimate leaves the lock unused.
            let turns = u64::from(self.fewest_ahead - ahead);
            self.turn_nanos = match self.turn_nanos {
                0 => now.nanos_since(self.observed_at) / (turns + 1),
                before => (now.nanos_since(self.moved_at) / turns).min(before.saturating_mul(2)),
            };
        }

        // Also accept a count that has grown by more than one: waiters that start together reach a
        // node in any order.
        if ahead < self.fewest_ahead || ahead - self.fewest_ahead > 1 {
            self.fewest_ahead = ahead;
            self.moved_at = now;
        }
        self.observed_at = now;
        has_moved
    }

    /// Returns `true` if so few waiters were ahead that the poller's turn may have come since.
    pub(crate) const fn is_near(&self) -> bool {
        self.is_reader || self.fewest_ahead <= 1 || self.fewest_ahead == u32::MAX
    }

    /// Returns `true` if the poller is at the front of a moving queue, so its reservation is
    /// imminent.
    pub(crate) fn is_imminent(&self, now: Instant) -> bool {
        self.fewest_ahead <= 1 && now < self.moves_until
    }

    /// Returns the time until the next peek. `peeks` is the budget for the rest of the wait, or
    /// `None` without a limit.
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

        // Sleep half of the expected wait, with a cap, because the next holders may be quick.
        let quickest = if self.is_reader { 0 } else { 2 * ahead * round_trip };
        let delay = (turn / 4).saturating_mul(2 * ahead + 1).min(MAX_DELAY_NANOS + quickest);
        let Some(peeks) = peeks else { return delay.max(MIN_DELAY_NANOS) };

        // Cap the pause further if peeks are ample, so that the time waited at most triples between
        // two peeks. While many waiters arrive, turns and round trips are unusually slow, and a
        // waiter that sleeps too long delays all others.
        let soonest = quickest.max(ahead * MIN_LIMITED_TURN_NANOS) + MAX_AMPLE_DELAY_NANOS;
        let cautious = soonest.min(waited_nanos.saturating_mul(2).max(MAX_DELAY_NANOS));
        let is_ample = peeks > AMPLE_PEEKS && !self.is_reader;
        let delay = if is_ample { delay.min(cautious) } else { delay };

        // The pause that spreads the peeks and the last attempt evenly over the rest of the wait.
        // Pauses grow towards it while the queue stands still: the longer a holder has kept the
        // lock, the more likely it keeps it for the whole wait.
        let even = rest_nanos / (u64::from(peeks) + 1);

        // The minimum pause for which the peeks last the whole wait, if each pause triples.
        let least = rest_nanos / 3_u64.saturating_pow(peeks);
        let least = if self.is_imminent(now) { least.min(MAX_DELAY_NANOS) } else { least };
        // Space out scarce peeks. With short round trips, the poller could otherwise spend them all
        // within one turn.
        let least = if peeks > SCARCE_PEEKS {
            least
        } else {
            least.max(MAX_DELAY_NANOS / u64::from(peeks + 1))
        };

        delay.max(even.min(stalled_for / 2)).max(least)
    }
}
