//! Turns the polls of a `live` run into intervals in which the content of a lock's key is known.
//!
//! A *sighting* is a poll that found a key changed. The key seems to keep that state until its next
//! sighting. But a key can change and change back between two polls. So each command for the key
//! opens a *gap*, in which its content is uncertain. The checks of a run rely only on the time
//! outside the gaps.
//!
//! ```text
//! polls       A     A     A     A     A     B     B
//! commands             x
//! certain     |--------|  |-----------|     |-----|
//! ```

use std::collections::HashMap;
use std::ops::Range;
use std::time::Duration;

use super::{Keys, Traffic};
use crate::live::observe::Sighting;
use crate::live::record::KeyState;

/// An interval in which all polls of a key showed the same state.
pub(super) struct KeyInterval<'a> {
    /// The node as the clients know it, whereas `sighting.node` is the server that was polled.
    /// They differ after a failover, when the former replica serves as node 0.
    pub(super) node: usize,
    pub(super) during: Range<Duration>,
    pub(super) sighting: &'a Sighting,
}

/// The node that a polled server acted as for the clients, and the time during which it did. After
/// a failover, the replica acts as node 0.
struct Role {
    node: usize,
    during: Range<Duration>,
}

impl<'a> Traffic<'a> {
    /// Returns the intervals in which the content of each key is certain.
    pub(in crate::live) fn certain_intervals(&self) -> Vec<KeyState> {
        // If no key was ever seen, nothing is certain: the client stores its locks under other
        // keys, so the polled keys only seem free.
        if self.key_kind == Keys::Absent {
            return Vec::new();
        }

        let all_gaps = self.gaps();
        let used_nodes = self.used_nodes();

        let mut certain = Vec::new();
        for KeyInterval { node, during, sighting } in self.key_intervals() {
            // A single-server library ignores the other nodes.
            if node >= used_nodes {
                continue;
            }
            let Some(content) = self.content(sighting) else { continue };
            let resource = sighting.key;

            // The state of the key after the last poll is unknown.
            let last_poll = self.poll_times.get(sighting.node).and_then(|times| times.last());
            let polled = during.start..during.end.min(last_poll.copied().unwrap_or_default());

            let gaps = all_gaps.get(&(node, resource)).map(Vec::as_slice).unwrap_or_default();
            for part in subtract(polled, gaps) {
                certain.push(KeyState { node, resource, during: part, content });
            }
        }
        certain
    }

    /// Returns the interval of each sighting, sorted by start. Unlike `certain_intervals`, this
    /// does not cut out the gaps in which a command may have changed the key.
    pub(super) fn key_intervals(&self) -> Vec<KeyInterval<'a>> {
        let mut intervals = Vec::new();
        for (index, sighting) in self.sightings.iter().enumerate() {
            let Some(role) = self.role_of(sighting.node) else { continue };
            let mut later = self.sightings[index + 1..].iter();
            let next = later.find(|next| next.node == sighting.node && next.key == sighting.key);
            // From the reply of this poll to the last poll before the next change.
            let unchanged = sighting.until..next.map_or(Duration::MAX, |next| next.since);

            let during = intersect(unchanged, role.during);
            if !during.is_empty() {
                intervals.push(KeyInterval { node: role.node, during, sighting });
            }
        }

        intervals.sort_by_key(|interval| interval.during.start);
        intervals
    }

    /// Returns which node the polled `server` acted as, and during which time. Returns `None` if
    /// `server` is the replica of node 0, and no failover has promoted it.
    fn role_of(&self, server: usize) -> Option<Role> {
        // The only server after the nodes is the replica of node 0.
        let is_replica = server >= usize::from(self.plan.shape.nodes);
        if is_replica {
            let took_over_at = self.failover_at?;
            return Some(Role { node: 0, during: took_over_at..Duration::MAX });
        }

        let replaced_at = if server == 0 { self.failover_at } else { None };
        Some(Role { node: server, during: Duration::ZERO..replaced_at.unwrap_or(Duration::MAX) })
    }

    /// Returns the *gaps* by node and resource, sorted by start. A gap is an interval in which a
    /// key's content is uncertain, because a command may have changed it.
    ///
    /// Each lasts from when a command for the key was forwarded to the first poll after its reply.
    fn gaps(&self) -> HashMap<(usize, usize), Vec<Range<Duration>>> {
        let mut all_gaps: HashMap<_, Vec<_>> = HashMap::new();
        for logged in self.log {
            let Some(forwarded_at) = logged.at else { continue };
            let Some(resource) = self.resource_of(&logged.command) else { continue };

            // A command without a reply was lost with its node or its connection, so use the time
            // at which it was forwarded.
            let finished_at = logged.replied_at.unwrap_or(forwarded_at);
            let next_poll = self.next_poll(logged.node, finished_at).unwrap_or(Duration::MAX);
            all_gaps.entry((logged.node, resource)).or_default().push(forwarded_at..next_poll);
        }

        for gaps in all_gaps.values_mut() {
            gaps.sort_by_key(|gap| gap.start);
        }
        all_gaps
    }

    /// Returns the time of the first poll of `node` from `start` on.
    pub(super) fn next_poll(&self, node: usize, start: Duration) -> Option<Duration> {
        let poll = self.poll_times.get(node).and_then(|times| first_from(times, start));

        // If node 0 died before its next poll, use the next poll of its replica.
        let was_replaced = node == 0 && self.failover_at.is_some();
        if poll.is_none() && was_replaced {
            let replica_poll_times = self.poll_times.last()?;
            return first_from(replica_poll_times, start);
        }
        poll
    }
}

fn first_from(sorted_times: &[Duration], start: Duration) -> Option<Duration> {
    let index = sorted_times.partition_point(|time| *time < start);
    sorted_times.get(index).copied()
}

fn intersect(a: Range<Duration>, b: Range<Duration>) -> Range<Duration> {
    a.start.max(b.start)..a.end.min(b.end)
}

/// Returns the parts of `interval` outside the `gaps`, which are sorted by start and may overlap.
fn subtract(interval: Range<Duration>, gaps: &[Range<Duration>]) -> Vec<Range<Duration>> {
    let mut parts = Vec::new();
    let mut start = interval.start;
    for gap in gaps {
        if gap.end > start && gap.start < interval.end {
            parts.push(start..gap.start);
            start = gap.end;
        }
    }
    parts.push(start..interval.end);

    parts.retain(|part| !part.is_empty());
    parts
}
