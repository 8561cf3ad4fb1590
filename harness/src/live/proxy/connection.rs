//! One client's connection through the proxy.
//!
//! Two tasks, joined by two queues. The *client side* owns the client's socket: it reads commands,
//! asks the rules and writes replies. The *server side* owns the server's socket: it writes
//! requests when they are due and reads replies. When the client is gone the client side ends, and
//! the server side first delivers what is still on its way. Each socket has one owner, so that
//! ending the task closes it.
//!
//! ```text
//! client -> read_requests -- Request --> write_requests -> server
//!                                             | PendingReply
//! client <- write_replies <- Delivery -- read_replies   <- server
//! ```
//!
//! A *frame* is one complete message of the Redis protocol. A *rule* is a fault that a test has
//! injected for certain commands. A *push* is a frame from the server that answers no command.
//!
//! This file defines the messages in the diagram. Each side has its own module.

mod client_side;
mod routing;
mod server_side;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{self, Instant};

pub(super) use self::client_side::serve;
use super::log::Entry;
use super::rule::{RuleShared, Then};

/// A command on its way to the server.
struct Request {
    frame: Vec<u8>,
    due: Due,
    pending: PendingReply,
}

/// A reply that is still expected from the server. These are queued in request order.
struct PendingReply {
    log_entry: Entry,
    action: ReplyAction,
    /// The rule that has fired on the command, if a test may wait for this reply through that rule.
    rule: Option<Arc<RuleShared>>,
}

/// The treatment of a reply.
enum ReplyAction {
    Pass,
    Delay(Duration),
    /// Holds the reply back until this rule is released.
    Hold(Arc<RuleShared>),
    /// Discards the reply to a duplicate, which the client does not expect.
    Discard,
    /// Drops this reply and all later ones. `Then` says whether the connection hangs or is reset.
    Lose(Then),
}

/// An item in the ordered queue from the server side to the client.
enum Delivery {
    /// A reply with the log entry of its command, or a push, which has none.
    Frame { frame: Vec<u8>, due: Due, log_entry: Option<Entry> },
    /// The reply was that to a duplicate, so the client gets nothing.
    Nothing,
    /// No more frames reach the client, and its connection hangs or is reset.
    Lost(Then),
}

/// When a frame may be forwarded.
enum Due {
    Now,
    At(Instant),
    /// When the test releases this rule.
    Released(Arc<RuleShared>),
}

impl Due {
    /// Returns the due time for a delay. Zero skips the timer, which would round up to 1 ms.
    fn after(delay: Duration) -> Self {
        match delay {
            Duration::ZERO => Self::Now,
            delay => Self::At(Instant::now() + delay),
        }
    }

    async fn wait(self) {
        match self {
            Self::Now => {}
            Self::At(instant) => time::sleep_until(instant).await,
            Self::Released(rule) => rule.wait_released().await,
        }
    }
}
