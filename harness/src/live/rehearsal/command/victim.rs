//! Chooses a lock that the user's program holds right now, so that a fault can destroy it.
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
pub(super) struct HeldLock {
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
    /// Whether keys that never expire are ignored, because a clock jump does nothing to them.
    needs_ttl: bool,
}

impl VictimSearch {
    pub(super) fn new(nodes: &[Arc<dyn Node>], plan: &Plan) -> Self {
        let spare_nodes = (0..nodes.len()).filter(|node| is_spare(*node, plan)).collect();
        let needs_ttl =
            plan.faults.iter().any(|fault| matches!(fault.kind, FaultKind::Jump { .. }));
        Self { nodes: nodes.to_vec(), spare_nodes, needs_ttl }
    }

    /// Finds a held lock that the first node has, and deletes it from the spare nodes if the holder
    /// can do without them. Blocks while it queries the nodes.
    pub(super) fn find_and_weaken(&self, activity: &Activity) -> Option<HeldLock> {
        let first_node = self.nodes.first()?;
        for key in &activity.latest_locks {
            // Locks are guessed from commands, and this key may have turned out to be a counter.
            if !activity.roles().locks.contains(&key.name) {
                continue;
            }

            let Some(StoredValue { ttl, digest }) = self.read_key(first_node, key) else {
                continue;
            };
            let values: Vec<_> = self.nodes.iter().map(|node| self.read_key(node, key)).collect();
            let is_held = values.iter().flatten().count() >= activity.majority();
            if !is_held {
                continue;
            }

            // A holder that lacks one of the other nodes needs the spare nodes for its majority.
            if self.is_on_all_but_spare_nodes(&values, &digest) {
                let is_deleted = self.delete_from_spare_nodes(key, &digest);
                if !is_deleted {
                    continue;
                }
            }
            return Some(HeldLock { key: key.clone(), ttl });
        }
        None
    }

    /// Returns `None` if the node does not answer, or the key is missing or lacks a needed ttl.
    fn read_key(&self, node: &Arc<dyn Node>, key: &Key) -> Option<StoredValue> {
        let (ttl_ms, digest): (i64, String) =
            node.query_in(key.database, &["EVAL", READ_TTL_AND_DIGEST, "1", &key.name]).ok()?;

        let ttl = match ttl_ms {
            0.. => Some(Duration::from_millis(ttl_ms.unsigned_abs())),
            NO_TTL if !self.needs_ttl => None,
            _ => return None,
        };
        Some(StoredValue { ttl, digest })
    }

    /// Whether each node, apart from the spare ones, has the value with this digest.
    fn is_on_all_but_spare_nodes(&self, values: &[Option<StoredValue>], digest: &str) -> bool {
        values.iter().enumerate().all(|(node, value)| {
            let has_value = value.as_ref().is_some_and(|value| value.digest == digest);
            has_value || self.spare_nodes.contains(&node)
        })
    }

    /// Deletes the value with this digest. Returns `false` if a node fails.
    fn delete_from_spare_nodes(&self, key: &Key, digest: &str) -> bool {
        let delete = ["EVAL", DELETE_IF_SAME, "1", &key.name, digest];
        self.spare_nodes
            .iter()
            .all(|node| self.nodes[*node].query_in::<()>(key.database, &delete).is_ok())
    }
}

/// Whether the plan denies the holder the vote of this node.
///
/// In other runs, `OccupyKey` does that by setting the key before the client does. The keys of the
/// user's program are not known in advance, so here they are deleted afterwards instead.
fn is_spare(node: usize, plan: &Plan) -> bool {
    plan.faults.iter().any(|fault| fault.kind == FaultKind::OccupyKey && fault.target.is_node(node))
}
