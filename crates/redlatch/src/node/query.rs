//! Runs a read or a mark on one node, with a timeout that measures silence (R9).

use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use redlatch_core::internal::silence::{self, MAX_PROLONGED};
use redlatch_core::{Instant, NodeSet, Quorum};

use super::{Connection, Node, NodeError};
use crate::clock;

/// One query, which several nodes get concurrently.
pub(crate) struct Query {
    /// A key of the query, which selects the shard of a cluster.
    key: Vec<u8>,
    /// How many more replies make a majority, with the nodes that do not get the query.
    missing: AtomicUsize,
    /// From then on, progress prolongs no timeout, so that a slow minority delays no call.
    majority_at: OnceLock<Instant>,
    is_urgent: bool,
}

impl Query {
    /// Creates a query that `nodes` get.
    pub(crate) fn new(key: &[u8], quorum: Quorum, nodes: NodeSet) -> Self {
        let missing = quorum.majority().saturating_sub(quorum.nodes().minus(nodes).len());
        let majority_at = if missing == 0 { Instant::ZERO.into() } else { OnceLock::new() };
        Self { key: key.into(), missing: missing.into(), majority_at, is_urgent: false }
    }

    /// Creates an operator's command, which progress does not prolong.
    pub(crate) fn administrative() -> Self {
        let majority_at = Instant::ZERO.into();
        Self { key: Vec::new(), missing: 0.into(), majority_at, is_urgent: true }
    }

    /// Sends the query even to a node that hangs, which then runs it when it resumes.
    pub(crate) fn urgent(self, is_urgent: bool) -> Self {
        Self { is_urgent, ..self }
    }

    /// Runs `query` on `node`, until it has been silent for `query_timeout`. If the query times out
    /// on an idle connection that is then replaced, runs it once more.
    pub(crate) async fn run<T, F: Future<Output = Result<T, NodeError>>>(
        &self,
        node: &Arc<Node>,
        query: impl Fn(Connection) -> F,
    ) -> Result<T, NodeError> {
        // Behind an earlier query that has timed out, this one would only pile up.
        if let Some(generation) = self.hung_connection(node).filter(|_| !self.is_urgent) {
            let replacement = clock::timeout(node.query_timeout(), node.replacement(generation));
            replacement.await.ok().and_then(Result::ok).ok_or_else(|| node.timed_out())?;
        }

        let result = node.retry_after_timeout(|| self.attempt(node, &query)).await;
        if result.is_ok() && self.missing.fetch_sub(1, Ordering::Relaxed) == 1 {
            self.majority_at.get_or_init(clock::now);
        }
        result
    }

    async fn attempt<T, F: Future<Output = Result<T, NodeError>>>(
        &self,
        node: &Arc<Node>,
        query: impl Fn(Connection) -> F,
    ) -> Result<T, NodeError> {
        let (sent, timeout) = (clock::now(), node.query_timeout());
        let mut due = sent.saturating_add(timeout);
        let mut reply = pin!(node.query(due, query));

        loop {
            if let Ok(reply) = clock::timeout(clock::until(due), reply.as_mut()).await {
                return reply;
            }
            let Some(replied_at) = node.replied_at(&self.key) else { return Err(node.timed_out()) };

            let now = clock::now();
            let progress_at = replied_at.min(self.majority_at.get().copied().unwrap_or(now));
            due = silence::overdue_at(now, due, sent, progress_at, timeout, MAX_PROLONGED);
            if due <= now {
                if replied_at.saturating_add(timeout) <= now {
                    node.query_timed_out_at.store(now.as_nanos(), Ordering::Relaxed);
                }
                return Err(node.timed_out());
            }
        }
    }

    /// Returns the connection's generation if it has not replied since a query timed out on it.
    fn hung_connection(&self, node: &Node) -> Option<u64> {
        let timed_out_at = node.query_timed_out_at.load(Ordering::Relaxed);
        let is_hung = timed_out_at > node.replaced_at.load(Ordering::Relaxed)
            && timed_out_at > node.replied_at(&self.key)?.as_nanos();
        node.generation().filter(|_| is_hung && node.is_unresponsive())
    }
}
