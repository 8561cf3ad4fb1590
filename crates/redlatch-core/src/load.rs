//! Admission control: the limits that keep a busy client from timing out on its own commands.
//!
//! A node timeout runs from the moment at which the state machine hands a command out. If the
//! command then queues in the transport, its attempt fails, and the releases and retries add to the
//! load. So the client applies backpressure: an attempt needs a slot in the client's window, and
//! other calls queue in the client. All clients follow one [`Policy`]:
//!
//! 1. An attempt keeps its slot until a majority has replied or timed out. A cancelled attempt
//!    keeps it for its release too: see [`SlotUse`].
//! 2. The queue is FIFO. While callers cancel queued calls, the newest call goes first, for a
//!    bounded time. Calls for one lock keep their order.
//! 3. The number of slots follows the link's queueing delay.
//! 4. Renewals and releases need no slot. In an outage, only a few attempts probe the nodes, and a
//!    queued call fails when the outage has used up its wait.
//! 5. A cluster has a window for each primary.
//!
//! The Rust clients keep their queued calls in a `Window`. The npm package has its equivalent in
//! `quorum/window.ts`.

mod policy;
#[cfg(feature = "alloc")]
mod window;

use core::time::Duration;

pub use self::policy::{
    FRESH, Lane, Link, MAX_ATTEMPTS_IN_FLIGHT, Next, Policy, Sample, max_overtaken,
};
#[cfg(feature = "alloc")]
pub use self::window::{Slot, Ticket, Window};
use crate::inspection::WRONG_TYPE;
use crate::wire::{contains, fingerprint, is_denied};
use crate::{Response, Session};

/// Whether an attempt still needs its slot.
#[repr(u32)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SlotUse {
    /// A majority still owes a reply to the attempt, or to the release that undoes it.
    InFlight,
    /// A majority has replied, so the slot can be freed. The attempt is still undecided: it is
    /// sealing its fence, or the votes are split and it waits for a node that may hang.
    Replied,
    /// No attempt is in flight. The slot can be freed, without recording a latency sample.
    Idle,
}

/// Returns the hash that identifies the lock on these resources in a queue. A collision is
/// harmless: it only keeps two calls in FIFO order.
pub fn hash<'a>(names: impl IntoIterator<Item = &'a [u8]>) -> u64 {
    names.into_iter().fold(0, |hash: u64, name| hash.rotate_left(1) ^ fingerprint(name))
}

/// Returns `true` if an attempt met an outage: at least half of the nodes have an error that
/// affects all locks. `errors` has a message for each node, which is empty unless the node has
/// failed or timed out.
pub fn is_outage(errors: &[impl AsRef<[u8]>]) -> bool {
    2 * errors.iter().filter(|error| concerns_all_locks(error.as_ref())).count() >= errors.len()
}

/// Like [`is_outage`], for the latest attempt of a session. `text_of` returns a failure's message.
pub fn has_met_outage<E>(session: &Session<E>, text_of: impl Fn(&E) -> &str) -> bool {
    let is_unavailable = |response: &Response<&E>| match response {
        Response::Failed(failure) => concerns_all_locks(text_of(failure).as_bytes()),
        Response::Overdue => true,
        Response::Accepted
        | Response::Rejected { .. }
        | Response::Quarantined { .. }
        | Response::Pending => false,
    };
    2 * session.responses().filter(is_unavailable).count() >= session.responses().len()
}

/// Returns `true` for an error that affects all locks. An access denial or a key of the wrong type
/// may affect only one lock.
fn concerns_all_locks(error: &[u8]) -> bool {
    !error.is_empty() && !is_denied(error) && !contains(error, WRONG_TYPE.as_bytes())
}

/// The maximum time that a call waits for a slot.
pub const MAX_ADMISSION: Duration = Duration::from_secs(300);
/// How often a window checks for queued calls that have timed out.
pub const SWEEP_INTERVAL: Duration = Duration::from_millis(100);
/// The error message and hint for a call that got no slot in time.
pub const OVERLOADED: &str =
    "this client is overloaded, and could not begin the call in time; start fewer calls at once";

/// How many locks may still be cleaning up after their callers are done with them. During cleanup,
/// a lock waits for late replies, and retries releases on unresponsive nodes.
/// `Session::limit_lingering` allows more locks if their keys may block a majority.
#[doc(hidden)]
pub const MAX_LINGERING: usize = 4_096;

/// The maximum number of acquires in flight to one node. A node at this limit is sent no more
/// acquires, as long as a majority of the nodes keeps up.
pub const MAX_BACKLOG: usize = 1_024;

/// The size limits for a proxy's response to a command and to a pipeline. Valid responses are tiny,
/// and larger ones would only fill the memory.
pub const MAX_BODY_KIB: usize = 256;
pub const MAX_PIPELINE_KIB: usize = 1_024;

/// The maximum number of commands in one request.
pub const MAX_PIPELINE: usize = 64;
/// The maximum number of pipeline requests in flight to one node, unless a full pipeline is
/// waiting: see `MAX_FULL_REQUESTS`.
///
/// With a limit of one, a lost request would block all commands. A release would also have to wait
/// for the response to the previous request. If the node is slow, an edge runtime could freeze the
/// client before the release is sent.
pub const MAX_OPEN_REQUESTS: usize = 2;
/// A command may wait for an in-flight request to finish before it is sent. It does so only if its
/// timeout leaves room for this many round trips, at the node's latest round-trip time.
pub const WAITING_TRIPS: u32 = 3;
/// The assumed round-trip time of a node that has not responded yet.
pub const ASSUMED_TRIP: Duration = Duration::from_millis(200);
/// The upper bound on the requests in flight to one node while a full pipeline is waiting.
///
/// A pipeline is full with [`MAX_PIPELINE`] commands. While one is waiting, the limit on requests
/// in flight starts at [`MAX_OPEN_REQUESTS`]. Each response to a full pipeline raises the limit by
/// one, up to this bound. Without these extra requests, thousands of locks could not be renewed in
/// time. In Cloudflare Workers, the limit is never raised.
pub const MAX_FULL_REQUESTS: usize = 32;
/// The HTTP statuses with which a proxy responds to an unknown path. In response to a pipeline,
/// they suggest that the proxy has no pipeline support.
pub const NO_PIPELINE_STATUSES: [u16; 5] = [400, 403, 404, 405, 501];
/// How long a proxy without pipeline support is sent single commands.
pub const PIPELINE_PAUSE: Duration = Duration::from_secs(60);
/// In a Cloudflare Worker, a client keeps a separate queue for each busy invocation, because an
/// invocation that ends with work in flight would block a shared queue. This is the maximum number
/// of such queues. Beyond that, the client forgets the least recently used queue.
pub const MAX_INVOCATIONS: usize = 8;
