//! Faults of a whole server: crashes, pauses, failovers, lost scripts and rejected writes.
//!
//! Each returns *evidence*: phrases for the report, which show that the fault had an effect. To
//! detect lost data, they watch the *first key*, the lock key of the run's first resource.
//!
//! `sustain` announces that a fault is in effect, and waits for its planned duration.

use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::{Evidence, Injection};
use crate::live::node::NodeError;
use crate::plan::Keep;

/// The interval between flushes of the script cache.
const SCRIPT_FLUSH_INTERVAL: Duration = Duration::from_millis(10);

impl Injection<'_> {
    /// Kills one node after the other, and restarts each with the data that `keep` leaves it.
    pub(super) async fn crash_nodes(&self, keep: Keep) -> Result<Evidence, NodeError> {
        let mut evidence = Evidence::new();
        for &node in &self.nodes {
            evidence.extend(self.crash_node(node, keep).await?);
        }
        Ok(evidence)
    }

    /// Kills and restarts one node. Returns no evidence if a power loss has spared the first key.
    async fn crash_node(&self, node: usize, keep: Keep) -> Result<Option<String>, NodeError> {
        // Only a power loss (`Keep::Synced`) leaves it open whether the key survives.
        let value_before = match keep {
            // Ignore errors, because another fault may have stopped the node already.
            Keep::Synced => self.dump_first_key(node).await.unwrap_or_default(),
            Keep::All | Keep::Nothing => None,
        };

        let began = Instant::now();
        self.on_node(node, |server| server.kill()).await?;
        self.sustain().await;
        self.on_node(node, move |server| server.start(keep)).await?;

        // Compare the values, because the next client may have set its own key by now.
        let value_after = self.dump_first_key(node).await?;
        let key_survived = value_after.is_some() && value_after == value_before;

        let downtime = format!("n{node} was down for {} ms", began.elapsed().as_millis());
        Ok(match keep {
            Keep::All => Some(downtime),
            Keep::Synced if key_survived => None,
            Keep::Synced | Keep::Nothing => {
                Some(format!("{downtime} and came back without the key"))
            }
        })
    }

    /// Pauses the nodes. Only the command log shows whether that has delayed a command.
    pub(super) async fn pause_nodes(&self) -> Result<Evidence, NodeError> {
        for &node in &self.nodes {
            self.on_node(node, |server| server.pause()).await?;
        }

        self.sustain().await;

        for &node in &self.nodes {
            self.on_node(node, |server| server.resume()).await?;
        }
        Ok(Evidence::new())
    }

    /// Fails over to a replica that has missed a lock. The replica is an extra node, the last one.
    ///
    /// 1. Replication stops, while client 0 waits to acquire.
    /// 2. Client 0 gets the lock, so its key is on the primary but not on the replica.
    /// 3. The primary is killed, and the proxies route new connections to the replica.
    pub(super) async fn fail_over(&self) -> Result<Evidence, NodeError> {
        let replica = self.context.nodes.len() - 1;
        self.stop_replication(replica).await?;
        if self.context.controls_clients() {
            // The replica may still have the previous holder's key. That would keep a second
            // client out, and so hide the lost lock. A user's application does not wait for this
            // fault, so its key may belong to a current holder, and has to stay.
            let key = self.context.first_key();
            self.on_node(replica, move |server| server.command(&["DEL", &key])).await?;
        }

        // Client 0 has put off its acquire until this signal.
        self.context.cues.announce_fault_begun();
        let is_granted = self.context.cues.wait_for_grant().await;
        if !is_granted {
            return Ok(Evidence::new());
        }

        let mut evidence = Evidence::new();
        for &node in &self.nodes {
            let value_on_primary = self.dump_first_key(node).await?;
            self.on_node(node, |server| server.kill()).await?;
            self.redirect_clients(node, replica);

            let value_on_replica = self.dump_first_key(replica).await?;
            let is_lock_lost = value_on_primary.is_some() && value_on_primary != value_on_replica;
            if is_lock_lost {
                evidence.push(format!("the replica of n{node} had not the key that n{node} had"));
            }
        }
        Ok(evidence)
    }

    /// Empties the script caches repeatedly, because clients load their scripts again at once.
    pub(super) async fn forget_scripts(&self) -> Result<Evidence, NodeError> {
        let end = Instant::now() + self.duration;
        let mut flushes = 0;
        while Instant::now() < end {
            for &node in &self.nodes {
                self.on_node(node, |server| server.flush_scripts()).await?;
                flushes += 1;
            }
            // This loop takes the place of `sustain`. Only the first announcement matters.
            self.announce_in_effect();
            sleep(SCRIPT_FLUSH_INTERVAL).await;
        }

        if flushes == 0 {
            return Ok(Evidence::new());
        }
        // This counts the flushes of all nodes together.
        Ok(vec![format!("{flushes} times")])
    }

    /// Makes the nodes replicas of a nonexistent server, so they reject writes but keep their data.
    pub(super) async fn make_read_only(&self) -> Result<Evidence, NodeError> {
        for &node in &self.nodes {
            self.on_node(node, |server| server.command(&["REPLICAOF", "127.0.0.1", "1"])).await?;
        }

        self.sustain().await;

        let mut evidence = Evidence::new();
        for &node in &self.nodes {
            self.stop_replication(node).await?;

            let error_counters: String =
                self.on_node(node, |server| server.query(&["INFO", "errorstats"])).await?;
            if error_counters.contains("READONLY") {
                evidence.push(format!("n{node} rejected writes"));
            }
        }
        Ok(evidence)
    }

    /// Turns a replica into a primary, which keeps its data and accepts writes.
    async fn stop_replication(&self, node: usize) -> Result<(), NodeError> {
        self.on_node(node, |server| server.command(&["REPLICAOF", "NO", "ONE"])).await?;
        Ok(())
    }

    /// Routes all new connections for `primary` to `replica`.
    fn redirect_clients(&self, primary: usize, replica: usize) {
        let address = self.context.nodes[replica].addr();
        for client in 0..self.context.clients {
            self.context.network.link(client, primary).lead_to(address);
        }
    }

    /// Returns the serialized value of the first key, or `None` if the key does not exist.
    ///
    /// Unlike `GET`, `DUMP` also works for clients that store a lock in a hash.
    async fn dump_first_key(&self, node: usize) -> Result<Option<Vec<u8>>, NodeError> {
        let database = self.context.database;
        let key = self.context.first_key();
        self.on_node(node, move |server| server.query_in(database, &["DUMP", &key])).await
    }
}
