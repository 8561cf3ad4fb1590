//! Prepares nodes for their first use.

use std::sync::Arc;

use futures_util::future::join_all;
use redlatch_core::internal::wire::encode_declare_fresh;
use redlatch_core::wire::{Form, Value, all_scripts};

use crate::engine::command;
use crate::node::{Connection, Node, NodeError, Query, resp, run_script};

/// Declares the nodes as new, so that the restart guard does not quarantine them. Returns the names
/// of the nodes that had not been used before.
pub(crate) async fn declare_fresh(nodes: Arc<[Arc<Node>]>, key_prefix: Arc<[u8]>) -> Vec<Arc<str>> {
    let query = Query::administrative();
    let declare = |node| query.run(node, |it| declare_node_fresh(node, it, &key_prefix));
    let results = join_all(nodes.iter().map(declare)).await;
    let fresh = nodes.iter().zip(results).filter(|(_, result)| matches!(result, Ok(true)));
    fresh.map(|(node, _)| node.name().clone()).collect()
}

/// Returns `false` if the node has been used before.
async fn declare_node_fresh(
    node: &Arc<Node>,
    connection: Connection,
    key_prefix: &[u8],
) -> Result<bool, NodeError> {
    let mut buffer = vec![0; 16 + key_prefix.len()];
    let args = encode_declare_fresh(key_prefix, Form::Sha1, &mut buffer).map_err(NodeError::new)?;
    let reply = run_script(node, &connection, command(&args)).await?;
    Ok(resp::with_value(&reply, |value| matches!(value, Value::Array([Value::Int(1)]))))
}

/// Loads our scripts into the nodes. Returns, for each node, the replicas that were not loaded.
pub(crate) async fn load_scripts(nodes: Arc<[Arc<Node>]>) -> Vec<Result<Vec<String>, String>> {
    let load = |text| Arc::new(redis::cmd("SCRIPT").arg("LOAD").arg(text).clone());
    let commands: Vec<_> = all_scripts().map(|script| load(script.text)).collect();

    let results = join_all(nodes.iter().map(|node| load_node_scripts(node, &commands))).await;
    results.into_iter().map(|result| result.map_err(|error| error.to_string())).collect()
}

async fn load_node_scripts(
    node: &Arc<Node>,
    commands: &[Arc<redis::Cmd>],
) -> Result<Vec<String>, NodeError> {
    let connection = Query::administrative().run(node, |it| send_all(node, it, commands)).await?;
    Ok(node.send_to_replicas(&connection, commands).await)
}

/// Sends all commands concurrently. Sequential round trips to a distant node would exceed the
/// timeout.
async fn send_all(
    node: &Arc<Node>,
    connection: Connection,
    commands: &[Arc<redis::Cmd>],
) -> Result<Connection, NodeError> {
    let sent = commands.iter().map(|command| node.send(&connection, redis::Cmd::clone(command)));
    for result in join_all(sent).await {
        result?;
    }
    connection.check_primaries().await?;
    Ok(connection)
}
