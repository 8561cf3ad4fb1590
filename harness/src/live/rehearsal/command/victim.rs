//! Chooses the *victim*: a lock that the user's program holds right now, for a fault to destroy.
//!
//! Such faults of `redlatch-harness rehearse` hit the first node. A holder that has its key on all
//! five nodes would survive that. So the key is first deleted from two *spare nodes*, which leaves
//! the holder a bare majority that depends on the first node.

use std::sync::Arc;
use std::time::Duration;

use crate::live::node::Node;
use crate::live::plan::Plan;
use crate::live::rehearsal::activity::{Activity, Key};
use crate::plan::FaultKind;

/// The reply of `PTTL` for a key that never expires.
const NO_TTL: i64 = -1;

/// Returns the time that a key has left, and a digest of its value, whatever its type.
const READ_TTL_AND_DIGEST: &str =
    "return {redis.call('PTTL', KEYS[1]), redis.sha1hex(redis.call('DUMP', KEYS[1]) or '')}";
/// Deletes a key if its value still has the given digest.
const DELETE_IF_SAME: &str = "if redis.sha1hex(redis.call('DUMP', KEYS[1]) or '') == ARGV[1] then \
                              redis.call('DEL', KEYS[1]) end";

/// A lock whose key is on a majority of the nodes.
pub(super) struct Victim {
    pub(super) key: Key,
    /// The time that the key has left on the first node. `None` if it never expires.
    pub(super) ttl: Option<Duration>,
}

/// The content of a key on one node.
struct StoredValue {
    ttl: Option<Duration>,
    digest: String,
}

/// Searches the nodes for a held lock that the faults of a plan can destroy.
#[derive(Clone)]
pub(super) struct VictimSearch {
    nodes: Vec<Arc<dyn Node>>,
    spare_nodes: Vec<usize>,
    has_clock_jump: bool,
}

impl VictimSearch {
    pub(super) fn new(nodes: &[Arc<dyn Node>], plan: &Plan) -> Self {
        let spare_nodes = (0..nodes.len()).filter(|node| is_spare(*node, plan)).collect();
        let has_clock_jump =
            plan.faults.iter().any(|fault| matches!(fault.kind, FaultKind::Jump { .. }));
        Self { nodes: nodes.to_vec(), spare_nodes, has_clock_jump }
    }

    /// Finds the latest held lock that the first node has, and deletes it from the spare nodes if
    /// the holder can do without them. Blocks while it queries the nodes.
    pub(super) fn find_and_weaken(&self, activity: &Activity) -> Option<Victim> {
        activity
            .latest_locks
            .iter()
            // Locks are guessed from commands, and a key may have turned out to be a counter.
            .filter(|key| activity.roles().is_lock(&key.name))
            .find_map(|key| self.weaken_if_held(key, activity.majority()))
    }

    /// Makes a victim of `key`, if both the first node and a majority have it.
    fn weaken_if_held(&self, key: &Key, majority: usize) -> Option<Victim> {
        let StoredValue { ttl, digest } = self.read_destructible(self.nodes.first()?, key)?;

        let values: Vec<_> =
            self.nodes.iter().map(|node| self.read_destructible(node, key)).collect();
        let nodes_with_key = values.iter().flatten().count();
        if nodes_with_key < majority {
            return None;
        }

        // It is the fault that has to take the majority away, and not this preparation.
        if self.can_do_without_spare_nodes(&values, &digest) {
            self.delete_from_spare_nodes(key, &digest)?;
        }
        Some(Victim { key: key.clone(), ttl })
    }

    /// Returns the value of `key` on a node, if it has one that the faults can destroy.
    fn read_destructible(&self, node: &Arc<dyn Node>, key: &Key) -> Option<StoredValue> {
        let value = read_key(node, key)?;
        // A clock jump does nothing to a key that never expires.
        let is_immune = self.has_clock_jump && value.ttl.is_none();
        if is_immune { None } else { Some(value) }
    }

    /// Whether each node, apart from the spare ones, has the value with this digest.
    fn can_do_without_spare_nodes(&self, values: &[Option<StoredValue>], digest: &str) -> bool {
        values.iter().enumerate().all(|(node, value)| {
            let has_value = value.as_ref().is_some_and(|value| value.digest == digest);
            has_value || self.spare_nodes.contains(&node)
        })
    }

    /// Deletes the value with this digest. Returns `None` if a node fails.
    fn delete_from_spare_nodes(&self, key: &Key, digest: &str) -> Option<()> {
        let delete = ["EVAL", DELETE_IF_SAME, "1", &key.name, digest];
        for node in &self.spare_nodes {
            self.nodes[*node].query_in::<()>(key.database, &delete).ok()?;
        }
        Some(())
    }
}

/// Returns `None` if the key is missing, or the node does not answer.
fn read_key(node: &Arc<dyn Node>, key: &Key) -> Option<StoredValue> {
    let (ttl_ms, digest): (i64, String) =
        node.query_in(key.database, &["EVAL", READ_TTL_AND_DIGEST, "1", &key.name]).ok()?;
    if ttl_ms == NO_TTL {
        return Some(StoredValue { ttl: None, digest });
    }

    // Any other negative reply means that the key is missing.
    let ttl = Duration::from_millis(u64::try_from(ttl_ms).ok()?);
    Some(StoredValue { ttl: Some(ttl), digest })
}

/// Whether the plan denies the holder the vote of this node.
///
/// In other runs, `OccupyKey` does that by setting the key before the client does. The keys of the
/// user's program are not known in advance, so here they are deleted afterwards instead.
fn is_spare(node: usize, plan: &Plan) -> bool {
    plan.faults.iter().any(|fault| fault.kind == FaultKind::OccupyKey && fault.target.is_node(node))
}
