//! Messages from nodes to the engine.

use redlatch_core::{CommandId, NodeId};
use tokio::sync::mpsc;

use super::Connection;
use super::error::NodeError;

/// Identifies a lock in the engine. Ids are never used again.
pub(crate) type LockId = u64;

pub(crate) enum Message {
    /// A command of a lock has come a step further.
    Request(LockId, CommandId, Progress),
    /// A node keeps the key for a waiter (R18).
    Notified { lock: LockId, node: NodeId },
    /// The client has subscribed to the notifications of a node.
    Subscribed,
}

pub(crate) enum Progress {
    Connected(Connection),
    /// The node answered, or the connection broke.
    Answered(redis::RedisResult<redis::Value>),
    /// The node answered the batch that contained the command.
    Batched(i64),
    /// The node has refused that batch, or stopped it half-way.
    BatchFailed {
        may_have_run: bool,
    },
    /// The command could not be sent.
    Failed(NodeError),
}

/// The queue of the engine. It is bounded by what the messages are about: each command has one
/// answer, and each waiter one unread notification per node.
pub(crate) type Inbox = mpsc::UnboundedSender<Message>;
pub(crate) type Messages = mpsc::UnboundedReceiver<Message>;
