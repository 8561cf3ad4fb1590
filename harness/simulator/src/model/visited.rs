//! The states that the model checker has visited. The table maps the fingerprint of each state to
//! its predecessor's fingerprint, so that the path to a violation can be traced back.
//!
//! A large model spends nearly all its time on lookups: the table is much larger than any cache,
//! and nine of ten lookups find a known state. So a lookup reads one cache line and needs no lock
//! or memory barrier, which lets the processor overlap it with the next lookup.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

/// The minimum number of slots.
const MIN_SLOTS: usize = 1 << 16;
/// An upper bound on the successors of one state, with five nodes and three clients.
const MAX_SUCCESSORS: usize = 1 << 8;
/// The factor by which a table grows. The number of slots must stay a power of two.
const GROWTH: usize = 4;
/// The fingerprint of an empty slot.
const EMPTY: u64 = 0;

/// A hash table with open addressing and linear probing. Threads share it except while it grows.
#[derive(Debug)]
pub(crate) struct Visited {
    slots: Box<[Slot]>,
    len: AtomicUsize,
}

#[derive(Debug, Default)]
struct Slot {
    state: AtomicU64,
    predecessor: AtomicU64,
}

impl Visited {
    /// Creates a table. When `needs_to_grow` first returns `true`, the table still has room for all
    /// successors of `states_in_progress` states.
    pub(crate) fn new(states_in_progress: usize) -> Self {
        // Double the size, because a table grows when it is half full.
        let needed = 2 * states_in_progress * MAX_SUCCESSORS;
        Self::with_slots(needed.max(MIN_SLOTS).next_power_of_two())
    }

    fn with_slots(count: usize) -> Self {
        Self { slots: (0..count).map(|_| Slot::default()).collect(), len: AtomicUsize::new(0) }
    }

    /// Inserts `state` with its `predecessor` unless it is known. Returns whether it was new.
    ///
    /// The table has to have room: see [`Visited::needs_to_grow`].
    pub(crate) fn insert(&self, state: u64, predecessor: u64) -> bool {
        let state = non_empty(state);
        for slot in self.probe(state) {
            // Relaxed ordering is enough: during the search, threads read only fingerprints.
            // Predecessors are read after all threads have joined.
            let mut found = slot.state.load(Ordering::Relaxed);
            if found == EMPTY {
                let order = Ordering::Relaxed;
                match slot.state.compare_exchange(EMPTY, state, order, order) {
                    Ok(_) => {
                        slot.predecessor.store(predecessor, Ordering::Relaxed);
                        self.len.fetch_add(1, Ordering::Relaxed);
                        return true;
                    }
                    Err(other) => found = other,
                }
            }

            if found == state {
                return false;
            }
        }

        unreachable!("a table that grows when it is crowded has a free slot")
    }

    /// Returns `true` if the table must grow before a thread takes more states.
    pub(crate) fn needs_to_grow(&self) -> bool {
        self.len.load(Ordering::Relaxed) > self.slots.len() / 2
    }

    /// Moves all states into a larger table.
    pub(crate) fn grow(&mut self) {
        let larger = Self::with_slots(self.slots.len() * GROWTH);
        for slot in &self.slots {
            let state = slot.state.load(Ordering::Relaxed);
            if state != EMPTY {
                larger.insert(state, slot.predecessor.load(Ordering::Relaxed));
            }
        }
        *self = larger;
    }

    /// Returns the fingerprints from the initial state, which is its own predecessor, to `state`.
    pub(crate) fn path(&self, mut state: u64) -> Vec<u64> {
        let mut path = vec![state];
        while let Some(predecessor) = self.predecessor(state)
            && predecessor != state
        {
            path.push(predecessor);
            state = predecessor;
        }

        path.reverse();
        path
    }

    fn predecessor(&self, state: u64) -> Option<u64> {
        let state = non_empty(state);
        for slot in self.probe(state) {
            let stored = slot.state.load(Ordering::Relaxed);
            if stored == state {
                return Some(slot.predecessor.load(Ordering::Relaxed));
            }
            if stored == EMPTY {
                break;
            }
        }
        None
    }

    /// Returns the probe sequence for `state`: all slots, beginning with its home slot.
    fn probe(&self, state: u64) -> impl Iterator<Item = &Slot> {
        // Use the low bits as the index: the number of slots is a power of two, and fingerprints
        // are already well mixed.
        let first = state as usize & (self.slots.len() - 1);
        let (before, after) = self.slots.split_at(first);
        after.iter().chain(before)
    }
}

/// Maps a fingerprint of `EMPTY` to 1, so that it is not mistaken for an empty slot. This affects
/// one state in 2^64.
const fn non_empty(state: u64) -> u64 {
    if state == EMPTY { 1 } else { state }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_is_new_once_however_often_the_table_grows() {
        let mut visited = Visited::with_slots(4);
        let states: Vec<u64> =
            (0..1_000).map(|number: u64| number.wrapping_mul(7 << 60 | 5)).collect();

        for pair in states.windows(2) {
            if visited.needs_to_grow() {
                visited.grow();
            }
            assert!(visited.insert(pair[1], pair[0]), "{} is new", pair[1]);
            assert!(!visited.insert(pair[1], pair[1]), "{} is known", pair[1]);
        }

        assert_eq!(visited.path(states[999])[1..], states[1..]);
    }

    #[test]
    fn of_threads_that_find_a_state_at_once_one_is_told_that_it_is_new() {
        let visited = Visited::with_slots(1 << 12);
        let found = AtomicUsize::new(0);

        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    let new = (1..=1_000).filter(|state| visited.insert(state << 20 | state, 1));
                    found.fetch_add(new.count(), Ordering::Relaxed);
                });
            }
        });

        assert_eq!(found.into_inner(), 1_000);
    }
}
