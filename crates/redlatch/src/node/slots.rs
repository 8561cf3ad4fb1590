//! Maps the keys of a Redis Cluster to its shards, so that each shard has its own backlog.
//!
//! The map is not used to route commands. If it is stale, a call merely waits in the queue of
//! another shard.

use std::sync::{Arc, Weak};
use std::time::Duration;

use redis::Value;
use redlatch_core::internal::wire::slot;
use tokio::sync::mpsc;

use super::Node;
use super::socket::Channel;
use crate::clock;
use crate::sync::lock;

/// How old the map may get while the client takes locks.
const MAX_AGE: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Slots {
    map: SlotMap,
    /// Tells the task of [`Node::follow_slots`] that the map is in use. Dropping it ends the task.
    on_use: Option<mpsc::Sender<()>>,
}

/// The slot ranges in ascending order, each as its first slot and the number of its shard.
#[derive(Default)]
struct SlotMap(Vec<(u16, usize)>);

impl SlotMap {
    /// Parses a reply to `CLUSTER SLOTS`. Shards are numbered from 1 in the order of their first
    /// slots, so a shard keeps its number after a failover.
    fn parse(reply: &Value) -> Option<Self> {
        let ranges = reply.as_sequence()?.iter().map(|range| {
            let [first, _last, primary, ..] = range.as_sequence()? else { return None };
            Some((redis::from_redis_value_ref::<u16>(first).ok()?, primary))
        });
        let mut ranges: Vec<_> = ranges.collect::<Option<_>>()?;
        ranges.sort_unstable_by_key(|(first, _)| *first);

        let mut primaries = Vec::new();
        let numbered = ranges.into_iter().map(|(first, primary)| {
            let index = primaries.iter().position(|known| *known == primary).unwrap_or_else(|| {
                primaries.push(primary);
                primaries.len() - 1
            });
            (first, index + 1)
        });
        Some(Self(numbered.collect()))
    }

    fn shard_of(&self, key: &[u8]) -> usize {
        if self.0.is_empty() {
            return 0;
        }

        let slot = slot(key);
        let end = self.0.partition_point(|(first, _)| *first <= slot);
        self.0[..end].last().map_or(0, |(_, shard)| *shard)
    }
}

impl Node {
    /// Returns the number of the shard that owns `key`, or 0 if the node has no known shards.
    pub(crate) fn shard_of(&self, key: &[u8]) -> usize {
        let slots = lock(&self.slots);
        if let Some(on_use) = &slots.on_use {
            let _is_pending = on_use.try_send(());
        }
        slots.map.shard_of(key)
    }

    /// Reads the map again whenever it is used and old. redis-rs follows a slot that has moved
    /// without telling us, so the calls for a new shard would fill the queue of their former shard.
    pub(super) fn follow_slots(self: &Arc<Self>, channel: Weak<dyn Channel>) {
        let (on_use, mut uses) = mpsc::channel(1);
        lock(&self.slots).on_use = Some(on_use);

        let node = Arc::downgrade(self);
        tokio::spawn(async move {
            let mut read_at = clock::now();
            while uses.recv().await.is_some() {
                if clock::now() < read_at.saturating_add(MAX_AGE) {
                    continue;
                }

                let (Some(node), Some(channel)) = (node.upgrade(), channel.upgrade()) else {
                    break;
                };
                let _is_late = clock::timeout(MAX_AGE, node.read_slots(&*channel)).await;
                read_at = clock::now();
            }
        });
    }

    /// Reads the slot map. After a failure, the previous map stays.
    pub(super) async fn read_slots(&self, channel: &dyn Channel) {
        let reply = channel.send(Arc::new(redis::cmd("CLUSTER").arg("SLOTS").clone())).await;
        if let Some(map) = reply.ok().as_ref().and_then(SlotMap::parse) {
            lock(&self.slots).map = map;
        }
    }
}

#[cfg(test)]
mod tests {
    use redis::Value;

    use super::SlotMap;

    #[test]
    fn the_ranges_of_one_primary_are_one_shard() {
        let range = |(first, last, port)| {
            let primary = Value::Array(vec![Value::BulkString("db".into()), Value::Int(port)]);
            Value::Array(vec![Value::Int(first), Value::Int(last), primary])
        };
        let ranges = [(15_495, 16_383, 7_002), (0, 3_300, 7_002), (3_301, 15_494, 7_001)];
        let map = SlotMap::parse(&Value::Array(ranges.map(range).into())).expect("a map");

        // The slots of the keys `b`, `{c}:1` and `a` are 3,300, 7,365 and 15,495.
        assert_eq!(["b", "{c}:1", "a"].map(|key| map.shard_of(key.as_bytes())), [1, 2, 1]);
    }
}
