//! Nodes that you reach in your own way: with another Redis client, a pool, or a tunnel.
//!
//! Implement [`Transport`] for a handle to one node, and add each node with
//! [`Builder::transport`](crate::Builder::transport). Guards, renewal, queues and recipes work as
//! they do with URLs.
//!
//! ```
//! use redlatch::Redlatch;
//! use redlatch::transport::{Error, Reply, Transport};
//!
//! struct Tunnel(/* … */);
//!
//! impl Transport for Tunnel {
//!     async fn send(&self, command: &[&[u8]]) -> Result<Reply, Error> {
//!         // Pass the command to the server, and convert its answer.
//! #       Ok(Reply::Nil)
//!     }
//! }
//!
//! let redlatch = Redlatch::builder()
//!     .transport("a", Tunnel())
//!     .transport("b", Tunnel())
//!     .transport("c", Tunnel())
//!     .key_prefix("lock:")
//!     .build()?;
//! # Ok::<(), redlatch::Error>(())
//! ```

use std::fmt;
use std::pin::Pin;

use futures_util::Stream;

/// Sends commands to one node.
///
/// Implement this trait to reach a node with another Redis client, a pool or a tunnel.
///
/// Redlatch polls the futures that [`send`](Self::send) and [`subscribe`](Self::subscribe) return.
/// It does so in a tokio runtime on its own thread, or on the runtime given to
/// [`Builder::runtime`](crate::Builder::runtime). The futures must not block.
///
/// Redlatch enforces its own deadlines, and may drop a future at any point. The future's connection
/// may then still have a reply pending. Do not return such a connection to a pool, unless the
/// connection itself matches replies to commands.
///
/// Do not set a response timeout, because Redlatch needs even late replies. A delayed acquire can
/// reach the server after its release, and set the lock's key. Redlatch learns of that key only
/// from the acquire's reply, and then sends another release. If a timeout has discarded the reply,
/// the key blocks the lock until its ttl expires.
pub trait Transport: Send + Sync + 'static {
    /// Sends a command, given as its name and arguments, and returns the server's reply.
    ///
    /// Many calls run concurrently, and may reach the server in any order. All must reach the same
    /// primary. Reconnect when the connection breaks or becomes unresponsive; Redlatch only calls
    /// `send` again. Do not buffer the commands of dropped calls for a node that is down: that
    /// buffer would be unbounded.
    ///
    /// Send immediately, because any wait counts towards the node's timeout. Set `TCP_NODELAY`, and
    /// share one multiplexed connection instead of asking a pool for each command.
    ///
    /// # Errors
    /// If no reply was received. Redlatch then retries the command once. An error reply from the
    /// server, including an authentication error, is a [`Reply::Error`].
    fn send(&self, command: &[&[u8]]) -> impl Future<Output = Result<Reply, Error>> + Send;

    /// Subscribes to `channel` on the same server, and returns when the server has confirmed that.
    ///
    /// With a subscription, a waiter learns immediately that it is its turn. The default returns
    /// `None`, and waiters poll instead; they keep their queue positions either way. Redlatch
    /// subscribes to one channel when it first has to wait, and drops the stream when it no
    /// longer needs it.
    ///
    /// # Errors
    /// If subscribing fails. Waiters poll, and Redlatch tries again later.
    fn subscribe(
        &self,
        channel: &str,
    ) -> impl Future<Output = Result<Option<Messages>, Error>> + Send {
        let _ = channel;
        async { Ok(None) }
    }
}

/// A server's reply, as in RESP2.
///
/// You need it only to implement [`Transport`].
#[derive(Clone, PartialEq, Eq)]
pub enum Reply {
    /// No value.
    Nil,
    /// An integer.
    Int(i64),
    /// A bulk string, or a simple one such as `OK`.
    Bytes(Vec<u8>),
    /// An array.
    Array(Vec<Reply>),
    /// An error, beginning with its code: `NOSCRIPT No matching script`. The client acts on the
    /// code.
    Error(String),
}

/// Hides strings, which may be lock tokens.
impl fmt::Debug for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nil => f.write_str("Nil"),
            Self::Int(int) => f.debug_tuple("Int").field(int).finish(),
            Self::Bytes(bytes) => write!(f, "Bytes({} bytes)", bytes.len()),
            Self::Array(items) => f.debug_tuple("Array").field(items).finish(),
            Self::Error(text) => {
                f.debug_tuple("Error").field(&redlatch_types::redact(text)).finish()
            }
        }
    }
}

/// Why a command got no reply. Its text appears in errors and logs, so it must not contain a
/// password.
pub type Error = Box<dyn std::error::Error + Send + Sync>;

/// The payloads of the messages on a channel. The stream ends when the subscription is lost, and
/// dropping it unsubscribes.
pub type Messages = Pin<Box<dyn Stream<Item = Vec<u8>> + Send>>;
