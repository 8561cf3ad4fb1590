//! Reads or writes the key of a lock on one node, outside of any session.

use std::sync::Arc;

use redlatch_core::Op;
use redlatch_core::internal::inspection::Sighting;

use super::context::{LockContext, command, unexpected};
use crate::node::{Connection, Node, NodeError, NodeErrorKind, Query, resp, run_script};

/// Reads the key of a lock from one node.
pub(crate) async fn inspect_node(
    context: &LockContext,
    query: &Query,
    node: &Arc<Node>,
) -> Result<Sighting, NodeError> {
    let read = |connection| async move { read_key(context, node, &connection, false).await };
    match query.run(node, read).await {
        Ok(reply) => sighting(&reply),
        Err(error) => Sighting::of_error(error.text.as_bytes()).ok_or(error),
    }
}

/// Returns the value of a lock's key, its time to live and its fence, as `inspect.lua` does.
pub(crate) async fn read_key(
    context: &LockContext,
    node: &Arc<Node>,
    connection: &Connection,
    wants_fence: bool,
) -> Result<redis::Value, NodeError> {
    let wire = context.wire(context.dialect.with(connection.compare)).map_err(NodeError::new)?;
    let mut buffer = vec![0; wire.buffer_len()];
    let query = command(&wire.encode_look(wants_fence, &mut buffer).map_err(NodeError::new)?);
    if context.dialect.has_scripts(connection.compare) {
        return run_script(node, connection, query).await;
    }
    let name = context.resources.names().next().unwrap_or_default();
    let held = node.send(connection, redis::cmd("GET").arg(name).clone()).await;
    let held = match held.map_err(NodeError::from) {
        // The minimal ACL for the plain dialect lacks `+get`, so read the value with `SET` instead.
        // `GET` makes it return the current value. It changes nothing, because `IFEQ` lets it write
        // the empty string only over an empty string.
        Err(error) if error.kind == NodeErrorKind::Forbidden => {
            let mut get = redis::cmd("SET");
            get.arg(name).arg(&["", "IFEQ", "", "GET", "KEEPTTL"]);
            node.send(connection, get).await.map_err(NodeError::from)
        }
        held => held,
    };
    let left = node.send(connection, query).await?;
    Ok(match held {
        // Return only the time to live if the key expired between the two commands, or the user may
        // not read its value.
        Ok(_) if left == redis::Value::Int(-2) => left,
        Err(error) if error.kind == NodeErrorKind::Forbidden => left,
        held => redis::Value::Array(vec![held?, left, redis::Value::Int(0)]),
    })
}

pub(crate) fn sighting(reply: &redis::Value) -> Result<Sighting, NodeError> {
    resp::with_value(reply, Sighting::of).ok_or_else(unexpected)
}

/// Runs a command that no session sends, and returns `true` if the node has accepted it.
pub(crate) async fn run(
    context: &LockContext,
    node: &Arc<Node>,
    connection: &Connection,
    op: Op,
) -> Result<bool, NodeError> {
    let dialect = context.dialect.with(connection.compare);
    let raw = run_script(node, connection, context.encode(dialect, &op)?).await?;
    resp::with_value(&raw, |value| dialect.decode(&op, value).is_accepted()).ok_or_else(unexpected)
}
