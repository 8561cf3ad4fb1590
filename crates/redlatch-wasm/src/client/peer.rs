//! A node as its client knows it.

use std::boxed::Box;
use std::cell::Cell;
use std::format;
use std::string::{String, ToString as _};
use std::sync::Arc;
use std::time::Duration;
use std::vec::Vec;

use redlatch_core::wire::{ScriptCall, ScriptFailure};

use crate::nodes::{AnyNode, Node, NodeError, Value};

pub(super) struct Peer {
    pub(super) name: Arc<str>,
    /// Empty if the node does not tell it.
    pub(super) address: String,
    node: Box<dyn AnyNode>,
    /// The way to call scripts that has worked last.
    script_call: Cell<ScriptCall>,
}

impl Peer {
    pub(super) fn new(index: usize, node: impl Node) -> Self {
        Self {
            name: node.name().unwrap_or_else(|| format!("node {}", index + 1)).into(),
            address: node.address().unwrap_or_default(),
            script_call: Cell::new(if node.prefers_hashes() {
                ScriptCall::HASH
            } else {
                ScriptCall::TEXT
            }),
            node: Box::new(node),
        }
    }

    /// Sends a command. Runs the `EVALSHA` of a script in whatever way the node allows.
    pub(super) async fn send(
        &self,
        command: Vec<Vec<u8>>,
        timeout: Duration,
    ) -> Result<Value, NodeError> {
        let sha1 = match &*command {
            [name, sha1, ..] if name == b"EVALSHA" => sha1,
            _ => return self.node.send(command, timeout).await,
        };
        let mut call = self.script_call.get();
        loop {
            let head = call.head(sha1).into_iter().flatten().map(Vec::from);
            let args = head.chain(command[2..].iter().cloned()).collect();
            let error = match self.node.send(args, timeout).await {
                Ok(value) => {
                    self.script_call.set(call.remembered());
                    return Ok(value);
                }
                Err(error) => error,
            };
            call = call.after(sha1, error.to_string().as_bytes()).map_err(
                |failure| match failure {
                    ScriptFailure::Missing => NodeError::new(format!(
                        "has no scripts (run `redlatch load-scripts`): {error}"
                    ))
                    .denied(),
                    ScriptFailure::Forbidden | ScriptFailure::Other => error,
                },
            )?;
        }
    }
}
