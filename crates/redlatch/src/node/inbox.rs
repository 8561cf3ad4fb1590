//! Messages from nodes to the engine.

use redlatch_core::{CommandId, NodeId, Reply};
use tokio::sync::mpsc;

use super::error::NodeError;

/// Identifies a lock in the engine. Ids are never used again.
pub(crate) type LockId = u64;

pub(crate) enum Message {
    /// A node answered a command on its socket, or the socket broke.
    Answered { lock: LockId, id: CommandId, result: redis::RedisResult<redis::Value> },
    /// The task that delivered a command has ended.
    Delivered { lock: LockId, id: CommandId, result: Result<Reply, NodeError> },
    /// A node keeps the key for a waiter (R18).
    Notified { lock: LockId, node: NodeId },
    /// The client has subscribed to the notifications of a node.
    Subscribed,
}

/// The queue of the engine. It is bounded by what the messages are about: each command has one
/// answer, and each waiter one unread notification per node.
pub(crate) type Inbox = mpsc::UnboundedSender<Message>;
