//! Short strings that clients store on the nodes for each other. No lock depends on them.

use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;

use super::Node;
use crate::clock;

/// Returns the reply of each node: empty if it has no such string, `None` if it did not reply.
pub(crate) async fn query_all(nodes: &[Arc<Node>], command: &redis::Cmd) -> Vec<Option<String>> {
    join_all(nodes.iter().map(|node| query(node, command.clone()))).await
}

/// Returns the first non-empty reply from any node.
pub(crate) async fn query_any(nodes: &[Arc<Node>], command: &redis::Cmd) -> Option<String> {
    let replies = nodes.iter().map(|node| query(node, command.clone()));
    let mut replies: FuturesUnordered<_> = replies.collect();
    while let Some(reply) = replies.next().await {
        if let Some(text) = reply.filter(|text| !text.is_empty()) {
            return Some(text);
        }
    }
    None
}

pub(crate) async fn query(node: &Arc<Node>, command: redis::Cmd) -> Option<String> {
    let reply = async {
        let connection = node.connection().await.ok()?;
        let value = node.send(&connection, command).await.ok()?;
        redis::from_redis_value::<Option<String>>(value).ok()
    };
    // Allow one timeout for connecting and one for the reply.
    let timeout = node.query_timeout().saturating_mul(2);
    clock::timeout(timeout, reply).await.ok()?.map(Option::unwrap_or_default)
}
