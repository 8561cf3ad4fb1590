//! Works out when each node had each value of a key, for `redlatch-harness rehearse`.
//!
//! The input is the *sightings*, the polls that found a key changed. Each has three times, and the
//! change has happened somewhere between the first and the last:
//!
//! ```text
//! since                  at                 until
//!   |--------------------|------------------|
//! previous poll sent     this poll sent     its reply arrived
//! ```
//!
//! So the old value was certainly there until `since`, and the new one had appeared by `until`.

use std::collections::HashMap;
use std::ops::Range;
use std::time::Duration;

use crate::live::observe::{Seen, Sighting};

/// One value of one key, on all nodes.
#[derive(Default)]
pub(super) struct StoredValue<'a> {
    pub(super) key_index: usize,
    /// The key's value. That of a hash is its fields and their values, separated by spaces.
    pub(super) value: &'a [u8],
    /// When nodes got the value, in order. It is never empty.
    pub(super) appearances: Vec<Appearance>,
    /// When the value expires, by node. Nodes on which the key has no ttl are left out.
    pub(super) expiries: HashMap<usize, Duration>,
    pub(super) removals: Vec<Removal>,
}

pub(super) struct Appearance {
    pub(super) node: usize,
    pub(super) at: Duration,
}

pub(super) struct Removal {
    pub(super) node: usize,
    /// From the last poll that found the value to the first that did not.
    pub(super) between: Range<Duration>,
}

/// Returns all values that were seen, in the order in which they appeared.
pub(super) fn from_sightings(sightings: &[Sighting]) -> Vec<StoredValue<'_>> {
    let mut replay = Replay::default();
    for sighting in sightings {
        match &sighting.seen {
            Seen::Value { value, remaining } => replay.record_value(sighting, value, *remaining),
            // The key does not exist.
            Seen::Nobody => replay.record_content(sighting, None),
            // The poll did not reveal the content.
            Seen::Withheld | Seen::Unreachable => {
                replay.key_state(sighting).unknown_since.get_or_insert(sighting.since);
            }
        }
    }
    replay.values
}

/// The knowledge from the sightings so far.
#[derive(Default)]
struct Replay<'a> {
    values: Vec<StoredValue<'a>>,
    /// Indexes into `values`.
    index_by_key_and_value: HashMap<(usize, &'a [u8]), usize>,
    state_by_node_and_key: HashMap<(usize, usize), KeyState>,
}

/// The state of one key on one node.
#[derive(Default)]
struct KeyState {
    /// The index of the value that the key has.
    content: Option<usize>,
    /// When the key was last read, if the polls since then have failed.
    unknown_since: Option<Duration>,
}

impl<'a> Replay<'a> {
    /// Records that a key has this value, and the earliest time at which it can expire.
    fn record_value(&mut self, sighting: &Sighting, value: &'a [u8], ttl: Option<Duration>) {
        let index = self.find_or_add(sighting.key, value);
        if let Some(ttl) = ttl {
            self.values[index].expiries.insert(sighting.node, sighting.at + ttl);
        }
        self.record_content(sighting, Some(index));
    }

    /// Records that a key has the value with the index `content`, or none.
    fn record_content(&mut self, sighting: &Sighting, content: Option<usize>) {
        let state = self.key_state(sighting);
        // After failed polls, the old value is certain only up to the last poll that succeeded.
        let last_read_at = state.unknown_since.take().unwrap_or(sighting.since);
        let previous = std::mem::replace(&mut state.content, content);
        // An extension is a sighting too, although it changes only the ttl.
        if previous == content {
            return;
        }

        let node = sighting.node;
        if let Some(old) = previous {
            self.values[old].removals.push(Removal { node, between: last_read_at..sighting.until });
        }
        if let Some(new) = content {
            self.values[new].appearances.push(Appearance { node, at: sighting.until });
        }
    }

    /// Returns the index of a value.
    fn find_or_add(&mut self, key_index: usize, value: &'a [u8]) -> usize {
        *self.index_by_key_and_value.entry((key_index, value)).or_insert_with(|| {
            self.values.push(StoredValue { key_index, value, ..StoredValue::default() });
            self.values.len() - 1
        })
    }

    fn key_state(&mut self, sighting: &Sighting) -> &mut KeyState {
        self.state_by_node_and_key.entry((sighting.node, sighting.key)).or_default()
    }
}
