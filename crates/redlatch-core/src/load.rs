//! Admission control: the limits that keep a busy client's queue in the client.
//!
//! A command that queues in the transport cannot be taken back when its caller leaves, and delays
//! the renewals behind it. So the client applies backpressure: an attempt needs a slot in the
//! client's window, and other calls queue in the client. All clients follow one [`Policy`]:
//!
//! 1. An attempt keeps its slot until a majority has replied or timed out, even if it is cancelled:
//!    see [`SlotUse`].
//! 2. The queue is FIFO. While callers cancel queued calls, the newest call goes first, for a
//!    bounded time. Calls for one lock keep their order, unless both are readers (`order.rs`).
//! 3. The number of slots shrinks only if commands queue on the link, or while the client catches
//!    up (`size.rs`).
//! 4. Renewals and releases need no slot. In an outage, only a few attempts probe the nodes, and a
//!    queued call fails when the outage has used up its wait (`outages.rs`).
//! 5. A cluster has a window for each primary.
//!
//! The Rust clients keep their queued calls in a `Window`. The npm package has its equivalent in
//! `quorum/window.ts`.

#[cfg(feature = "fixed-window")]
pub mod fixed_window;
mod order;
mod outages;
mod policy;
mod sample;
mod size;
#[cfg(feature = "alloc")]
mod window;

use core::time::Duration;

pub use self::order::{FRESH, Overtaken, max_overtaken};
pub use self::policy::{Lane, Link, MAX_ATTEMPTS_IN_FLIGHT, Next, Policy};
pub use self::sample::Sample;
#[cfg(feature = "alloc")]
pub use self::window::{Slot, Ticket, Window};
use crate::wire::diagnosis::Diagnosis;
use crate::wire::fingerprint;
use crate::{Response, Session};

/// Whether an attempt still needs its slot.
#[repr(u32)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SlotUse {
    /// A majority still owes a reply to the attempt, which may have been cancelled.
    InFlight,
    /// A majority has replied, so the slot can be freed. The attempt is sealing its fence, or the
    /// votes are split and it waits for a node that may hang, or it was cancelled.
    Replied,
    /// No attempt is in flight. The slot can be freed, without recording a latency sample.
    Idle,
}

/// The lock that a queued call wants. Calls for one lock keep their order, unless both are readers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Wanted {
    /// The [`hash`] of the resources.
    pub lock: u64,
    pub is_shared: bool,
}

/// Returns the hash that identifies the lock on these resources in a queue. A collision is
/// harmless: it only keeps two calls in FIFO order.
pub fn hash<'a>(names: impl IntoIterator<Item = &'a [u8]>) -> u64 {
    names.into_iter().fold(0, |hash: u64, name| hash.rotate_left(1) ^ fingerprint(name))
}

/// The locks that a node's error affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The node is unavailable, or rejects all commands for now.
    AllLocks,
    /// The node may still serve other locks.
    OneLock,
}

impl Scope {
    /// Returns the scope of an error with this diagnosis. A failure of the transport has none.
    #[must_use]
    pub const fn of(diagnosis: Option<Diagnosis>) -> Self {
        match diagnosis {
            Some(Diagnosis::WrongType | Diagnosis::Cluster | Diagnosis::Moving) => Self::OneLock,
            // A user may be denied only some keys.
            Some(diagnosis) if diagnosis.is_lasting() => Self::OneLock,
            Some(_) | None => Self::AllLocks,
        }
    }
}

/// Returns `true` if the session's latest attempt met an outage: at least half of the nodes have
/// timed out, or have an error that affects all locks.
pub fn has_met_outage<E>(session: &Session<E>, scope_of: impl Fn(&E) -> Scope) -> bool {
    let is_unavailable = |response: &Response<&E>| match response {
        Response::Failed(error) => scope_of(error) == Scope::AllLocks,
        Response::Overdue => true,
        Response::Accepted
        | Response::Rejected { .. }
        | Response::Quarantined { .. }
        | Response::OnProbation
        | Response::Pending => false,
    };
    2 * session.responses().filter(is_unavailable).count() >= session.responses().len()
}

/// The maximum time that a call waits for a slot.
pub const MAX_ADMISSION: Duration = Duration::from_mins(5);
/// How often a window checks for queued calls that have timed out.
pub const SWEEP_INTERVAL: Duration = Duration::from_millis(100);
/// The error message and hint for a call that got no slot in time.
pub const OVERLOADED: &str =
    "this client is overloaded, and could not begin the call in time; start fewer calls at once";

/// How many locks may still be cleaning up after their callers are done with them. During cleanup,
/// a lock waits for late replies, and retries releases on unresponsive nodes.
/// `Session::limit_lingering` allows more locks if their keys may block a majority.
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
pub const PIPELINE_PAUSE: Duration = Duration::from_mins(1);
/// In a Cloudflare Worker, a client keeps a separate queue for each busy invocation, because an
/// invocation that ends with work in flight would block a shared queue. This is the maximum number
/// of such queues. Beyond that, the client forgets the least recently used queue.
pub const MAX_INVOCATIONS: usize = 8;
