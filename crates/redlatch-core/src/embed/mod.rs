//! A complete sans-I/O lock client: bytes in, bytes out. Needs the feature `alloc`.
//!
//! An [`Endpoint`] has any number of locks. Your *driver* carries its messages in one of two ways:
//!
//! | transport | take | give back |
//! | --- | --- | --- |
//! | byte streams: TCP, TLS, a tunnel | [`Endpoint::poll_action`] | [`Endpoint::handle_bytes`], [`Endpoint::handle_closed`] |
//! | requests: HTTP, a Redis client | [`Endpoint::poll_request`] | [`Endpoint::handle_reply`], [`Endpoint::handle_error`] |
//!
//! After each call that takes `now`, poll until there is no more output, and set a timer for
//! [`Endpoint::poll_timeout`]. The [first page](crate#embed-it) shows the loop and your duties.

mod endpoint;
mod error;
mod ids;
mod local_queues;
#[expect(missing_docs, reason = "internal")]
pub(crate) mod node;
mod requests;
mod servers;
mod streams;

pub use self::endpoint::Endpoint;
pub use self::error::Error;
pub use self::ids::{ConnectionId, LockId, RequestId};
pub use self::requests::Request;
pub use self::streams::Action;
