//! Virtual time and its queue of events.

use crate::clock::TrueTime;

/// The event loop of everything that runs in virtual time.
///
/// Time jumps from one event to the next. Events that are due at the same time happen in the order
/// in which they were added, so equal inputs give equal runs. The schedule never reads a clock and
/// never blocks: the caller drives it, for example in a loop, or with one event for each frame of
/// an animation.
#[derive(Clone, Debug)]
pub struct Schedule<E> {
    now: TrueTime,
    /// The pending events, latest first. Most events are due soon after they are added, and few are
    /// pending, so a sorted list is twice as fast as a heap.
    pending: Vec<Pending>,
    events: Vec<Option<E>>,
    /// The indexes of the empty slots in `events`.
    free: Vec<u32>,
}

#[derive(Clone, Copy, Debug)]
struct Pending {
    at: TrueTime,
    /// The index in `events`, which stays the same while other events are added and removed.
    slot: u32,
}

impl<E> Default for Schedule<E> {
    fn default() -> Self {
        Self { now: 0, pending: Vec::new(), events: Vec::new(), free: Vec::new() }
    }
}

impl<E> Schedule<E> {
    /// Returns the current virtual time, which is the time of the latest event.
    #[must_use]
    pub const fn now(&self) -> TrueTime {
        self.now
    }

    /// Adds an event. If its time has passed, it is due now.
    #[inline]
    pub fn add(&mut self, at: TrueTime, event: E) {
        let at = at.max(self.now);
        let slot = match self.free.pop() {
            Some(slot) => {
                self.events[slot as usize] = Some(event);
                slot
            }
            None => {
                self.events.push(Some(event));
                (self.events.len() - 1) as u32
            }
        };

        let index = self.pending.partition_point(|other| other.at > at);
        self.pending.insert(index, Pending { at, slot });
    }

    /// Advances time to the next event and returns that event; `None` if no event is pending.
    pub fn advance(&mut self) -> Option<E> {
        let Pending { at, slot } = self.pending.pop()?;
        self.now = at;
        self.free.push(slot);
        self.events[slot as usize].take()
    }

    /// Returns when the next event is due.
    pub(super) fn next_at(&self) -> Option<TrueTime> {
        self.pending.last().map(|next| next.at)
    }

    /// Returns the pending events, in no particular order.
    pub(super) fn pending(&self) -> impl Iterator<Item = &E> {
        self.events.iter().flatten()
    }
}
