//! Connects the client to a node in memory.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use redlatch_node::internal::fake::Nodes;
use redlatch_node::{Value as Reply, no_listener};

use super::executor::VirtualRuntime;
use crate::nodes::{Node, NodeError, Value};

pub(super) struct FakeNode {
    pub(super) nodes: Rc<RefCell<Nodes>>,
    pub(super) index: usize,
    pub(super) runtime: VirtualRuntime,
}

impl Node for FakeNode {
    fn send(
        &self,
        command: Vec<Vec<u8>>,
        _timeout: Duration,
    ) -> impl Future<Output = Result<Value, NodeError>> + 'static {
        let args: Vec<_> = command.iter().map(Vec::as_slice).collect();
        let now = self.runtime.wall_millis();
        let reply = self.nodes.borrow_mut().execute(now, self.index, &args, &mut no_listener);
        std::future::ready(reply.map_err(NodeError::new).and_then(convert))
    }

    fn name(&self) -> Option<String> {
        Some(format!("fake node {}", self.index + 1))
    }

    fn prefers_hashes(&self) -> bool {
        true
    }
}

fn convert(reply: Reply) -> Result<Value, NodeError> {
    Ok(match reply {
        Reply::Nil => Value::Nil,
        Reply::Int(int) => Value::Int(int),
        Reply::Status(text) => Value::Text(text.into()),
        Reply::Bytes(text) => Value::Text(text),
        Reply::Array(items) => {
            Value::Array(items.into_iter().map(convert).collect::<Result<_, _>>()?)
        }
        Reply::Error(text) => return Err(NodeError::new(text)),
    })
}
