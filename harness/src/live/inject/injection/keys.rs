//! Faults that remove or occupy lock keys on servers that keep running.
//!
//! They aim at the *first key*, the key of the run's first resource. Each returns *evidence*:
//! phrases for the report, which show that the fault had an effect.

use std::thread;
use std::time::{Duration, Instant};

use super::{Evidence, Injection, RETRY_PAUSE, TARGET_TIMEOUT};
use crate::live::inject::FOREIGN_VALUE;
use crate::live::node::{Node, NodeError};

/// The ttl of the key that `OccupyKey` sets.
const FOREIGN_KEY_TTL: Duration = Duration::from_secs(10);
/// A script that deletes a key only if it still has the given value.
const DELETE_IF_SAME: &str = "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) \
                     else return 0 end";
/// The reply of `PTTL` for a key that never expires.
const NO_EXPIRY: i64 = -1;

impl Injection<'_> {
    /// Shifts the expiry of all keys, as a jump of the wall clock does.
    pub(super) async fn jump_clocks(&self, by_us: i64) -> Result<Evidence, NodeError> {
        let database = self.context.database;
        let by_ms = by_us / 1_000;

        self.remove_keys("dropped a key", move |node, key| {
            let keys_before = node.query_in(database, &["EXISTS", key])?;
            node.jump(by_ms)?;
            Ok(keys_before)
        })
        .await
    }

    pub(super) async fn flush(&self) -> Result<Evidence, NodeError> {
        let database = self.context.database;

        self.remove_keys("lost its keys", move |node, _key| {
            let keys_before = node.query_in(database, &["DBSIZE"])?;
            node.flush()?;
            Ok(keys_before)
        })
        .await
    }

    /// Lowers the nodes' memory limits until they evict the first key.
    pub(super) async fn evict(&self) -> Result<Evidence, NodeError> {
        let database = self.context.database;
        // A single server is often a cache too, whose policy evicts any key. Do not imitate that
        // under a user's application, which may have other keys there.
        let is_single_server = self.context.nodes_in_use == 1;
        let is_user_application = !self.context.controls_clients();
        let is_cache = is_single_server && !is_user_application;

        self.remove_keys("evicted keys", move |node, key| {
            // `volatile-ttl` never evicts a key without an expiry.
            let expires = node.query_in::<i64>(database, &["PTTL", key])? != NO_EXPIRY;
            let policy = if expires && !is_cache { "volatile-ttl" } else { "allkeys-lru" };
            node.evict_by(policy, database, &[key])
        })
        .await
    }

    /// Calls `remove` with each node and the first key. `remove` returns how many keys it has
    /// affected. Unless that is 0, the evidence gets a phrase such as "n1 `effect`".
    async fn remove_keys<F>(&self, effect: &str, remove: F) -> Result<Evidence, NodeError>
    where
        F: Fn(&dyn Node, &str) -> Result<u64, NodeError> + Copy + Send + 'static,
    {
        let mut evidence = Evidence::new();
        for &node in &self.nodes {
            let key = self.context.first_key();
            let affected_keys = self.on_node(node, move |node| remove(node, &key)).await?;
            if affected_keys > 0 {
                evidence.push(format!("n{node} {effect}"));
            }
        }
        Ok(evidence)
    }

    /// Sets the lock's key as another program would, and deletes it once client 0 has the lock.
    pub(super) async fn occupy_key(&self) -> Result<Evidence, NodeError> {
        let cues = &self.context.cues;
        // On a slow machine, the run stretches all its times by this scale.
        let ttl = cues.scale.of(FOREIGN_KEY_TTL);
        let deadline = Instant::now() + cues.scale.of(TARGET_TIMEOUT);

        let mut occupied_nodes = Vec::new();
        for &node in &self.nodes {
            let key = self.context.first_key();
            if self.on_node(node, move |node| set_foreign_key(node, &key, ttl, deadline)).await? {
                occupied_nodes.push(node);
            }
        }

        // Client 0 has put off its acquire until this signal.
        cues.announce_fault_begun();
        let is_granted = cues.wait_for_grant().await;

        for &node in &occupied_nodes {
            let key = self.context.first_key();
            self.on_node(node, move |node| delete_foreign_key(node, &key)).await?;
        }

        if !is_granted || occupied_nodes.is_empty() {
            return Ok(Evidence::new());
        }
        Ok(vec!["another program had the key".to_owned()])
    }
}

/// Sets `key` as soon as no client holds it. Returns whether that was before the deadline.
fn set_foreign_key(
    node: &dyn Node,
    key: &str,
    ttl: Duration,
    deadline: Instant,
) -> Result<bool, NodeError> {
    let ttl_ms = ttl.as_millis().to_string();
    while Instant::now() < deadline {
        let reply = node.command(&["SET", key, FOREIGN_VALUE, "NX", "PX", &ttl_ms])?;
        if matches!(reply, redis::Value::Okay) {
            return Ok(true);
        }
        thread::sleep(RETRY_PAUSE);
    }
    Ok(false)
}

fn delete_foreign_key(node: &dyn Node, key: &str) -> Result<(), NodeError> {
    node.command(&["EVAL", DELETE_IF_SAME, "1", key, FOREIGN_VALUE])?;
    Ok(())
}
