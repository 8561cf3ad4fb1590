//! The slots for attempts, and the clock of outages. [`crate::load`] has the rules.

use alloc::collections::BTreeMap;
use core::time::Duration;

use super::ids::LockId;
use crate::Instant;
use crate::load::{Link, SWEEP_INTERVAL, WindowSize};

/// Half of the usual size, because the first attempts also connect and send the scripts.
const FIRST_SLOTS: u32 = 16;

pub(super) struct Window {
    size: WindowSize,
    /// How long the latest answers have taken on average. Single ones scatter too much.
    average: Option<Duration>,
    /// The lowest average since the window was last at its smallest.
    fastest: Duration,
    /// The locks that have a slot, and when each has last asked the nodes.
    slots: BTreeMap<LockId, Instant>,
    /// The locks that wait for a slot, by their tickets, and the ticket of each.
    queue: BTreeMap<u64, LockId>,
    tickets: BTreeMap<LockId, u64>,
}

impl Window {
    pub(super) const fn new() -> Self {
        Self {
            size: WindowSize { slots: FIRST_SLOTS, ..WindowSize::new(Link::Sockets) },
            average: None,
            fastest: Duration::MAX,
            slots: BTreeMap::new(),
            queue: BTreeMap::new(),
            tickets: BTreeMap::new(),
        }
    }

    /// Puts a lock at the end of the queue, and takes its slot away if it has one.
    pub(super) fn enqueue(&mut self, lock: LockId) {
        self.free_slot(lock);
        self.dequeue(lock);

        let ticket = self.queue.last_key_value().map_or(0, |(ticket, _)| ticket + 1);
        self.queue.insert(ticket, lock);
        self.tickets.insert(lock, ticket);
    }

    pub(super) fn dequeue(&mut self, lock: LockId) {
        if let Some(ticket) = self.tickets.remove(&lock) {
            self.queue.remove(&ticket);
        }
    }

    /// Gives a free slot to the first lock in the queue.
    pub(super) fn admit(&mut self, now: Instant, is_swamped: impl Fn() -> bool) -> Option<LockId> {
        if self.queue.is_empty() || self.slots.len() >= self.size.slots as usize {
            return None;
        }
        // An attempt that has timed out frees its slot, but its commands still fill the transport.
        // Until they are through, a single attempt at a time looks for the end of that.
        if !self.slots.is_empty() && is_swamped() {
            return None;
        }
        self.admit_beyond_size(now)
    }

    /// Gives the first lock in the queue a slot, even if none is free.
    pub(super) fn admit_beyond_size(&mut self, now: Instant) -> Option<LockId> {
        let (_, lock) = self.queue.pop_first()?;
        self.tickets.remove(&lock);
        self.slots.insert(lock, now);
        Some(lock)
    }

    pub(super) fn free_slot(&mut self, lock: LockId) {
        self.slots.remove(&lock);
    }

    /// Notes that the nodes have answered a lock, if it has a slot here.
    pub(super) fn note_answer(&mut self, now: Instant, lock: LockId, timeout: Duration) {
        let Some(asked_at) = self.slots.get_mut(&lock) else { return };
        let took = now.saturating_duration_since(*asked_at);
        *asked_at = now;

        let average = self.average.map_or(took, |before| before - before / 8 + took / 8);
        self.average = Some(average);
        self.fastest = self.fastest.min(average);

        // A transport may be too slow even for the usual size. So shrink before commands time out,
        // when they spend a quarter of their spare time behind each other.
        let limit = self.fastest + timeout.saturating_sub(self.fastest) / 4;
        // The average lags behind, so it counts only if the latest answer agrees with it.
        if average.max(took) <= limit {
            let calls_wait = !self.queue.is_empty();
            self.size = self.size.after(Link::Sockets, Some(average), timeout, calls_wait);
        } else if average.min(took) > limit && !self.shrink(timeout) {
            // The smallest window has not helped, so it is the network that has become slower.
            self.fastest = average;
        }
    }

    /// Notes that too few nodes have answered a lock. Returns when it had asked them.
    pub(super) fn note_outage(&mut self, lock: LockId, timeout: Duration) -> Option<Instant> {
        let asked_at = *self.slots.get(&lock)?;
        self.shrink(timeout);
        Some(asked_at)
    }

    pub(super) fn queued(&self) -> impl Iterator<Item = LockId> {
        self.queue.values().copied()
    }

    pub(super) fn is_queued(&self, lock: LockId) -> bool {
        self.tickets.contains_key(&lock)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.slots.is_empty() && self.queue.is_empty()
    }

    /// Returns `false` if the window has the fewest slots that any transport needs.
    fn shrink(&mut self, timeout: Duration) -> bool {
        let before = self.size.slots;
        self.size = self.size.after(Link::Requests, None, timeout, false);
        self.size.slots < before
    }
}

/// Adds up the time for which the nodes were out.
#[derive(Default)]
pub(super) struct Outages {
    past: Duration,
    current: Option<Outage>,
}

struct Outage {
    begun_at: Instant,
    noticed_at: Instant,
    /// `None` until a later attempt has confirmed the outage.
    swept_at: Option<Instant>,
}

impl Outages {
    /// Notes an attempt that too few nodes have answered. Returns whether it is time to look for
    /// calls whose wait the outage has used up. An outage counts once it has lasted `min_length`.
    pub(super) fn note(&mut self, now: Instant, asked_at: Instant, min_length: Duration) -> bool {
        let Some(outage) = &mut self.current else {
            self.current = Some(Outage { begun_at: asked_at, noticed_at: now, swept_at: None });
            return false;
        };

        let is_due = match outage.swept_at {
            // One stall or one broken connection fails all attempts that are under way.
            None => {
                asked_at >= outage.noticed_at && now >= outage.begun_at.saturating_add(min_length)
            }
            Some(at) => now.saturating_duration_since(at) >= SWEEP_INTERVAL,
        };
        if is_due {
            outage.swept_at = Some(now);
        }
        is_due
    }

    /// Whether the latest attempt that has ended got too few answers.
    pub(super) const fn is_suspected(&self) -> bool {
        self.current.is_some()
    }

    pub(super) fn end(&mut self, now: Instant) {
        self.past = self.total(now);
        self.current = None;
    }

    pub(super) fn total(&self, now: Instant) -> Duration {
        let confirmed = self.current.as_ref().filter(|it| it.swept_at.is_some());
        let current = confirmed.map(|it| now.saturating_duration_since(it.begun_at));
        self.past.saturating_add(current.unwrap_or_default())
    }
}
