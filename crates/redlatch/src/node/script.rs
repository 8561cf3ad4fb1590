//! Runs a script on a node that may not have it.

use redlatch_core::wire::{Form, RELEASE, RELEASE_45A02A2, WireError};

use super::{Connection, Node, NodeError, NodeErrorKind};

pub(crate) const MISSING: &str = "has no scripts (run `redlatch load-scripts`)";

/// Runs a script by its hash, or by its text if the node does not have it.
pub(crate) async fn run_script(
    node: &Node,
    connection: &Connection,
    mut encode: impl FnMut(Form) -> Result<redis::Cmd, WireError>,
) -> Result<redis::Value, NodeError> {
    match node.send(connection, encode(Form::Sha1).map_err(NodeError::new)?).await {
        Err(error) if error.code() == Some("NOSCRIPT") => {
            send_script(node, connection, encode(Form::Text).map_err(NodeError::new)?).await
        }
        answer => Ok(answer?),
    }
}

/// Sends an `EVAL`. If the user may not, calls what an earlier release has loaded in its place.
async fn send_script(
    node: &Node,
    connection: &Connection,
    command: redis::Cmd,
) -> Result<redis::Value, NodeError> {
    let earlier = of_earlier_release(&command);
    match node.send(connection, command).await.map_err(NodeError::from) {
        Err(error) if error.kind == NodeErrorKind::Forbidden => {
            let error = error.explained(MISSING);
            let Some(earlier) = earlier else { return Err(error) };
            node.send(connection, earlier).await.map_err(|_| error)
        }
        answer => answer,
    }
}

/// The `EVALSHA` of an earlier release that does the same as this `EVAL`.
pub(crate) fn of_earlier_release(command: &redis::Cmd) -> Option<redis::Cmd> {
    let bytes = |arg| if let redis::Arg::Simple(bytes) = arg { Some(bytes) } else { None };
    let args: Vec<&[u8]> = command.args_iter().filter_map(bytes).collect();
    let rest = args.strip_prefix(&[b"EVAL", RELEASE.text.as_bytes()])?;
    Some(redis::cmd("EVALSHA").arg(RELEASE_45A02A2.sha1).arg(rest).clone())
}
