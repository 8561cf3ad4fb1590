//! Sends the reads and the marks of a job. Each runs in a task, which has its own timeout.

use std::sync::Arc;

use redlatch_core::internal::recipes::job::{self, QueryKind};
use redlatch_core::{NodeId, Op};

use super::context::LockContext;
use super::keys::{inspect_node, run};
use super::request::Outbox;
use crate::node::{Connection, LockId, Message, NodeError, Query};

pub(super) fn start(lock: LockId, context: &Arc<LockContext>, query: job::Query, outbox: &Outbox) {
    match query.kind {
        QueryKind::Read(read) => {
            let shared = Arc::new(context.query(query.nodes));
            for node in query.nodes {
                let (context, shared) = (context.clone(), shared.clone());
                outbox.detach(async move {
                    let result =
                        inspect_node(&context, &shared, &context.nodes[node.index()]).await;
                    Message::Sighted { lock, read, node, result }
                });
            }
        }
        QueryKind::Mark { op, is_urgent } => {
            // A mark has one key, and the CLI's jobs may have several.
            let keys = context.resources.names().map(|name| {
                let key = LockContext { resources: name.into(), ..LockContext::clone(context) };
                (key.query(key.settings.quorum.nodes()).urgent(is_urgent), key)
            });
            let keys: Arc<[_]> = keys.collect();

            for node in query.nodes {
                let keys = keys.clone();
                outbox.detach(async move {
                    Message::Marked { lock, node, result: mark(&keys, node, op).await }
                });
            }
        }
    }
}

/// Returns `true` if the node has the mark in all `keys`.
async fn mark(keys: &[(Query, LockContext)], node: NodeId, op: Op) -> Result<bool, NodeError> {
    let mut is_stored = true;
    for (query, key) in keys {
        let node = &key.nodes[node.index()];
        let store = move |connection: Connection| async move {
            let is_stored = run(key, node, &connection, op).await?;
            let Op::Mark { token, ttl, is_fill: false } = op else { return Ok(is_stored) };
            if is_stored || key.dialect.has_scripts(connection.compare) {
                return Ok(is_stored);
            }

            // `SET … IFEQ` compares with one value. The key may hold the mark of an earlier round.
            run(key, node, &connection, Op::Mark { token: token.done(), ttl, is_fill: false }).await
        };
        is_stored &= query.run(node, store).await?;
    }
    Ok(is_stored)
}
