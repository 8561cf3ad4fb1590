//! An interner that the model checker's threads share: it stores each value once, under a small id.
//!
//! Keys are mapped to ids by several hash maps (*shards*), each with its own mutex. Values are
//! stored in an arena that grows by *segments*, so they never move, and can be read without a lock.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::hash::{BuildHasher, Hash};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use rustc_hash::FxBuildHasher;

/// Enough shards that a few dozen threads rarely contend.
const SHARDS: usize = 64;
/// Shard selection skips this many low bits of the hash, because the shard's own map uses them.
const SHARD_SHIFT: u32 = 7;
/// The number of slots in the first segment of the arena. Each further segment doubles in size.
const FIRST_SEGMENT_LEN: usize = 1 << 10;
/// Enough segments for nearly every 32-bit id.
const SEGMENTS: usize = 22;

/// Assigns an id to each distinct key. Looking up a value by its id takes no lock.
#[derive(Debug)]
pub(crate) struct Interner<K, V> {
    shards: Vec<Mutex<HashMap<K, u32, FxBuildHasher>>>,
    segments: [OnceLock<Box<[OnceLock<V>]>>; SEGMENTS],
    len: AtomicU32,
}

impl<K: Hash + Eq, V> Interner<K, V> {
    pub(crate) fn new() -> Self {
        Self {
            shards: (0..SHARDS).map(|_| Mutex::default()).collect(),
            segments: std::array::from_fn(|_| OnceLock::new()),
            len: AtomicU32::new(0),
        }
    }

    /// Returns the id of `key`, and creates its value if the key is new.
    pub(crate) fn intern(&self, key: K, value: impl FnOnce() -> V) -> u32 {
        let shard = (FxBuildHasher.hash_one(&key) >> SHARD_SHIFT) as usize % SHARDS;
        match lock(&self.shards[shard]).entry(key) {
            Entry::Occupied(entry) => *entry.get(),
            Entry::Vacant(entry) => {
                let id = self.len.fetch_add(1, Ordering::Relaxed);
                self.slot(id).get_or_init(value);
                *entry.insert(id)
            }
        }
    }

    /// Returns the value with this id.
    pub(crate) fn get(&self, id: u32) -> &V {
        let Some(value) = self.slot(id).get() else {
            unreachable!("a number is handed out when its value is in place")
        };
        value
    }

    pub(crate) fn len(&self) -> usize {
        self.len.load(Ordering::Relaxed) as usize
    }

    /// Returns the slot for this id, and allocates its segment of the arena if necessary.
    fn slot(&self, id: u32) -> &OnceLock<V> {
        // With this offset, the first index of each segment equals its length: segment 0 has the
        // indices 1024..2048, segment 1 has 2048..4096, and so on.
        let index = id as usize + FIRST_SEGMENT_LEN;
        let segment = (index / FIRST_SEGMENT_LEN).ilog2() as usize;
        let len = FIRST_SEGMENT_LEN << segment;

        let slots =
            self.segments[segment].get_or_init(|| (0..len).map(|_| OnceLock::new()).collect());
        &slots[index - len]
    }
}

/// Locks a mutex and ignores poisoning, because the thread that panicked ends the run anyway.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
