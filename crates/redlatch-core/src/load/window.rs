//! The slots of a client, and the calls that are queued for them.

use alloc::collections::btree_map::Entry;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::time::Duration;

use super::{FRESH, Lane, Link, Next, Overtaken, Policy, Sample, Wanted, max_overtaken};
use crate::Instant;

/// Applies a [`Policy`] to a queue of calls. `T` is the driver's handle for a call.
pub struct Window<T> {
    policy: Policy,
    /// The slots in use, for each lane. Each [`Slot`] counts until it is [freed](Self::free).
    used: [u32; 2],
    /// The queued calls of each lane, keyed by ticket number. The numbers increase, so the first
    /// entry is the oldest call.
    lanes: [BTreeMap<u64, Queued<T>>; 2],
    last_number: u64,
    /// The number of queued first attempts of each lock's writers and readers, if there are any.
    per_lock: BTreeMap<Wanted, u32>,
    /// The calls in `Lane::First` that may overtake the queue, oldest first, each with the time at
    /// which it was queued and its ticket number. Some may have left the queue since.
    fresh: VecDeque<(Instant, u64)>,
}

struct Queued<T> {
    call: T,
    wanted: Wanted,
    queued_at: Instant,
    /// From this time on, no other call may overtake this call.
    due_at: Instant,
}

/// Identifies a queued call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket {
    lane: Lane,
    number: u64,
}

/// The permit for one attempt.
#[derive(Debug)]
#[must_use]
pub struct Slot {
    lane: Lane,
    in_flight: u32,
    sent_at: Instant,
}

impl<T> Window<T> {
    #[must_use]
    pub fn new(link: Link) -> Self {
        Self::with_policy(Policy::new(link))
    }

    /// Creates an empty window that continues with the [`policy`](Self::policy) of an earlier one.
    #[must_use]
    pub const fn with_policy(policy: Policy) -> Self {
        Self {
            policy,
            used: [0; 2],
            lanes: [BTreeMap::new(), BTreeMap::new()],
            last_number: 0,
            per_lock: BTreeMap::new(),
            fresh: VecDeque::new(),
        }
    }

    #[must_use]
    pub const fn policy(&self) -> &Policy {
        &self.policy
    }

    /// See [`Policy::forget_order`].
    pub const fn forget_order(&mut self) {
        self.policy.forget_order();
    }

    /// Returns the number of slots in use.
    #[must_use]
    pub const fn in_flight(&self) -> u32 {
        self.used[0] + self.used[1]
    }

    /// Returns the number of queued calls.
    #[must_use]
    pub fn queue_len(&self) -> usize {
        self.lanes.iter().map(BTreeMap::len).sum()
    }

    #[must_use]
    pub fn has_queue(&self) -> bool {
        self.lanes.iter().any(|lane| !lane.is_empty())
    }

    /// Returns the tickets of the queued calls that match, oldest first in each lane.
    pub fn tickets_where(&self, matches: impl Fn(&T) -> bool) -> Vec<Ticket> {
        let tickets = [Lane::First, Lane::Retry].into_iter().flat_map(|lane| {
            let calls = self.lanes[lane as usize].iter().filter(|(_, it)| matches(&it.call));
            calls.map(move |(&number, _)| Ticket { lane, number })
        });
        tickets.collect()
    }

    /// Takes a slot if one is free and no call is queued.
    pub fn try_take(&mut self, now: Instant, lane: Lane) -> Option<Slot> {
        if self.has_queue() {
            return None;
        }

        if self.in_flight() == 0 {
            self.policy.on_idle(now);
        }
        self.policy.has_room(lane, self.used).then(|| self.take(now, lane))
    }

    /// Takes a slot even if none is free, for a call that cannot wait any longer.
    pub const fn take(&mut self, now: Instant, lane: Lane) -> Slot {
        self.used[lane as usize] += 1;
        Slot { lane, in_flight: self.in_flight(), sent_at: now }
    }

    /// Queues a call. `wait` is its remaining wait time.
    pub fn push(
        &mut self,
        now: Instant,
        lane: Lane,
        wanted: Wanted,
        wait: Duration,
        call: T,
    ) -> Ticket {
        self.last_number += 1;
        let number = self.last_number;
        let due_at = now.saturating_add(max_overtaken(wait));
        self.lanes[lane as usize].insert(number, Queued { call, wanted, queued_at: now, due_at });

        if lane == Lane::First {
            if self.policy.is_lifo() && !self.has_conflict(wanted) {
                self.fresh.push_back((now, number));
            }
            *self.per_lock.entry(wanted).or_default() += 1;
            self.forget_stale(now);
        }
        Ticket { lane, number }
    }

    /// Returns a queued call for which a slot is free.
    pub fn pop(&mut self, now: Instant) -> Option<(T, Slot)> {
        if !self.has_queue() {
            return None;
        }

        self.forget_stale(now);
        let oldest = self.lanes.each_ref().map(BTreeMap::first_key_value);
        let overtaken = oldest.iter().flatten().filter(|_| !self.fresh.is_empty());
        let overtaken = overtaken.map(|(_, queued)| Overtaken {
            age: now.saturating_duration_since(queued.queued_at),
            slack: queued.due_at.saturating_duration_since(now),
        });
        let overtaken = overtaken.min_by_key(|it| it.slack);
        let queued = self.lanes.each_ref().map(|lane| lane.len() as u32);

        let ticket = match self.policy.next(self.used, queued, overtaken)? {
            Next::Oldest(lane) => Ticket { lane, number: *oldest[lane as usize]?.0 },
            Next::Newest => Ticket { lane: Lane::First, number: self.fresh.pop_back()?.1 },
        };
        Some((self.dequeue(ticket)?, self.take(now, ticket.lane)))
    }

    /// Removes a call from the queue, if it is still there.
    pub fn remove(&mut self, now: Instant, ticket: Ticket) -> Option<T> {
        if let Some(queued) = self.lanes[Lane::First as usize].get(&ticket.number) {
            self.policy.on_left(now.saturating_duration_since(queued.queued_at));
        }
        self.dequeue(ticket)
    }

    fn dequeue(&mut self, Ticket { lane, number }: Ticket) -> Option<T> {
        let Queued { call, wanted, .. } = self.lanes[lane as usize].remove(&number)?;
        if lane == Lane::First
            && let Entry::Occupied(mut count) = self.per_lock.entry(wanted)
        {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }

        if !self.has_queue() {
            self.policy.on_drained();
        }
        Some(call)
    }

    /// Records that a caller has cancelled its acquire, or that its wait has cut an attempt short.
    pub fn on_abandoned(&mut self) {
        self.policy.on_abandoned();
        if !self.has_queue() {
            self.policy.on_drained();
        }
    }

    /// Frees the slot of an attempt to which a majority has replied.
    pub fn on_reply(&mut self, now: Instant, slot: Slot, node_timeout: Duration) {
        self.policy.on_reply(now, slot.sample(node_timeout), self.has_queue());
        self.free(slot);
    }

    /// Frees the slot of an attempt that failed because of [an outage](super::has_met_outage).
    pub fn on_failure(&mut self, now: Instant, slot: Slot, node_timeout: Duration) {
        self.policy.on_failure(now, slot.sample(node_timeout));
        self.free(slot);
    }

    /// See [`Policy::on_late_reply`].
    pub fn on_late_reply(&mut self, now: Instant, node_timeout: Duration) {
        self.policy.on_late_reply(now, node_timeout);
    }

    /// Frees a slot without recording a latency sample.
    pub const fn free(&mut self, slot: Slot) {
        self.used[slot.lane as usize] -= 1;
    }

    /// Returns `true` if a queued first attempt has to stay ahead of a call for `wanted`.
    fn has_conflict(&self, wanted: Wanted) -> bool {
        let is_queued = |is_shared| self.per_lock.contains_key(&Wanted { is_shared, ..wanted });
        is_queued(false) || (!wanted.is_shared && is_queued(true))
    }

    /// Drops the entries of `fresh` that are older than `FRESH`, and trailing entries whose calls
    /// have left the queue. The last entry, if any, is then a call that may overtake.
    fn forget_stale(&mut self, now: Instant) {
        while self.fresh.front().is_some_and(|(at, _)| now >= at.saturating_add(FRESH)) {
            self.fresh.pop_front();
        }

        let queued = &self.lanes[Lane::First as usize];
        while self.fresh.back().is_some_and(|(_, number)| !queued.contains_key(number)) {
            self.fresh.pop_back();
        }
    }
}

impl Slot {
    /// Restarts the measurement, for an attempt that is sent some time after it got its slot.
    pub const fn restart(&mut self, now: Instant) {
        self.sent_at = now;
    }

    const fn sample(&self, node_timeout: Duration) -> Sample {
        Sample { sent_at: self.sent_at, in_flight: self.in_flight, node_timeout }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WAIT: Duration = Duration::from_secs(20);

    /// A window without a free slot. Its calls are the numbers of their locks.
    struct Full {
        window: Window<u64>,
        slots: Vec<Slot>,
    }

    impl Full {
        fn new() -> Self {
            let mut window = Window::new(Link::Requests);
            let slots = core::iter::from_fn(|| window.try_take(at(0), Lane::First)).collect();
            Self { window, slots }
        }

        fn push(&mut self, millis: u64, locks: &[u64]) {
            for lock in locks {
                let wanted = Wanted { lock: *lock, is_shared: false };
                self.window.push(at(millis), Lane::First, wanted, WAIT, *lock);
            }
        }

        /// Frees a slot, and returns the call that gets it.
        fn next(&mut self, millis: u64) -> u64 {
            self.window.free(self.slots.pop().expect("the window is full"));
            let (call, slot) = self.window.pop(at(millis)).expect("a call is queued");
            self.slots.push(slot);
            call
        }
    }

    fn at(millis: u64) -> Instant {
        Instant::from_nanos(millis * 1_000_000)
    }

    #[test]
    fn the_newest_call_goes_first_only_after_a_cancellation_and_never_before_one_for_its_lock() {
        let mut full = Full::new();
        full.push(0, &[1, 2, 3, 4]);
        assert_eq!(full.next(0), 1);

        full.window.on_abandoned();
        full.push(0, &[5, 6, 4]);
        assert_eq!([(); 6].map(|()| full.next(0)), [6, 5, 2, 3, 4, 4]);
    }

    #[test]
    fn a_reader_overtakes_other_readers_of_its_lock_but_no_writer() {
        let mut full = Full::new();
        full.push(0, &[9]);
        full.window.on_abandoned();

        for (call, is_shared) in [(1, true), (2, true), (3, false), (4, true)] {
            full.window.push(at(0), Lane::First, Wanted { lock: 0, is_shared }, WAIT, call);
        }
        assert_eq!([(); 5].map(|()| full.next(0)), [2, 1, 9, 3, 4]);
    }

    #[test]
    fn steady_cancellations_delay_a_patient_call_for_three_quarters_of_its_wait() {
        let mut full = Full::new();
        full.push(0, &[0]);

        let started = (1..20_000).find(|&millis| {
            full.window.on_abandoned();
            full.push(millis, &[millis]);
            full.next(millis) == 0
        });
        assert_eq!(started, Some(15_000));
    }
}
