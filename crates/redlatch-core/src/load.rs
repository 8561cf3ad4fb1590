//! The limits that keep a busy edge client or endpoint from timing out on its own commands.
//!
//! A node's timeout runs from the moment at which the state machine hands a command out. If the
//! command then waits in the client, its attempt fails, and the releases and retries add to the
//! load. So a client has a *window* of attempts:
//!
//! - An attempt holds a slot until its verdict. Other calls wait in order, before their clock
//!   starts. Retries have a second window, so that waiters do not hold up calls for free locks.
//! - Each verdict [moves](WindowSize::after) the number of slots by one.
//! - An outage begins with an attempt that too few nodes answer. It counts once a later attempt has
//!   failed too, because a process that was busy misses all answers that were under way.
//! - Only the time of an outage uses up the `wait` of a call that has no slot yet.

use core::time::Duration;

use crate::inspection::WRONG_TYPE;
use crate::time::nanos;
use crate::wire::{contains, is_denied};

/// How a client reaches its nodes.
#[repr(u32)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Link {
    Sockets,
    /// HTTP, where commands that are ready together share a request.
    Pipelines,
    /// HTTP, with a request for each command.
    Requests,
}

/// The size of a window.
///
/// A slow network needs a large window, and a process that is slowed by its own attempts a small
/// one. Only a comparison tells them apart: in the second case, attempts take longer as the window
/// grows. A window of the usual size keeps measuring, so an earlier, faster network is forgotten.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WindowSize {
    pub slots: u32,
    /// How long an attempt took before the window grew.
    pub base_micros: u32,
}

impl WindowSize {
    #[must_use]
    pub const fn new(link: Link) -> Self {
        Self { slots: Self::bounds(link)[1], base_micros: u32::MAX }
    }

    /// Returns the size after an attempt that `took` so long, or that has met an outage. It grows
    /// beyond the usual only while `calls_wait`.
    #[must_use]
    pub fn after(
        self,
        link: Link,
        took: Option<Duration>,
        timeout: Duration,
        calls_wait: bool,
    ) -> Self {
        let micros = |time| u32::try_from(nanos(time) / 1_000).unwrap_or(u32::MAX);
        let [fewest, usual, most] = Self::bounds(link);
        let Some(took) = took.map(micros) else {
            return Self { slots: fewest.max(self.slots - 1), ..self };
        };
        // Raise the base slowly: the first attempts of a burst are slow even without overload.
        let rise = if self.slots <= usual { took.saturating_sub(self.base_micros) / 32 } else { 0 };
        let base_micros = took.min(self.base_micros + rise);
        // The base is the quickest attempt, and those to a distant node scatter far above it.
        let scatter = (micros(timeout) / 8).max(base_micros / 2);
        let allowance = scatter.min(micros(timeout).saturating_sub(base_micros) / 2);
        let goal = match (took - base_micros < allowance, calls_wait) {
            (true, true) => most,
            (true, false) => self.slots.max(usual),
            (false, _) => usual,
        };
        Self { slots: goal.max(self.slots - 1).min(self.slots + 1), base_micros }
    }

    /// The fewest, the usual and the most slots.
    const fn bounds(link: Link) -> [u32; 3] {
        match link {
            Link::Sockets => [8, 32, 256],
            // The commands of 64 attempts fit into one request.
            Link::Pipelines => [16, 64, 64],
            // An invocation of a Cloudflare Worker has at most six connections at a time, so
            // further requests would spend their node timeout waiting. See "Simultaneous outgoing
            // connections" in <https://developers.cloudflare.com/workers/platform/limits/>.
            Link::Requests => [2, 4, 64],
        }
    }
}

/// Whether an attempt has met an outage. `errors` has a text for each node, which is empty unless
/// the node has failed or timed out.
pub fn is_outage(errors: &[impl AsRef<[u8]>]) -> bool {
    // A denial, or a key of another type, may concern only this lock.
    let is_out = |error: &&[u8]| {
        !error.is_empty() && !is_denied(error) && !contains(error, WRONG_TYPE.as_bytes())
    };
    2 * errors.iter().map(AsRef::as_ref).filter(is_out).count() >= errors.len()
}

/// How long a call waits for a slot at most.
pub const MAX_ADMISSION: Duration = Duration::from_secs(300);
/// How often a window looks for calls whose time is over.
pub const SWEEP_INTERVAL: Duration = Duration::from_millis(100);
/// The reason and the remedy for a call that got no slot in time.
pub const OVERLOADED: &str =
    "this client is overloaded, and could not begin the call in time; start fewer calls at once";

/// How many locks without an owner may wait for late replies and ask silent nodes again.
#[doc(hidden)]
pub const MAX_LINGERING: usize = 4_096;

/// A node with so many unanswered acquires gets no further ones while a majority keeps up.
pub const MAX_BACKLOG: usize = 1_024;

/// The longest answers of a proxy, to a command and to a pipeline. Ours are tiny, and longer ones
/// would only fill the memory.
pub const MAX_BODY_KIB: usize = 256;
pub const MAX_PIPELINE_KIB: usize = 1_024;

/// The most commands in one request.
pub const MAX_PIPELINE: usize = 64;
/// The most open requests of a node with pipelines. With only one, a lost request would hold up all
/// commands, and a slow node would not get its release before the worker is frozen.
pub const MAX_OPEN_REQUESTS: usize = 2;
/// A command waits for an open request only if its timeout has room for so many round trips like
/// the node's latest.
pub const WAITING_TRIPS: u32 = 3;
/// The round trip of a node that has not answered yet.
pub const ASSUMED_TRIP: Duration = Duration::from_millis(200);
/// Outside of Workers, each full pipeline that a node answers allows one more full one, up to this
/// many open requests. Thousands of locks could not be renewed in time otherwise.
pub const MAX_FULL_REQUESTS: usize = 32;
/// The statuses with which a proxy answers a path that it does not have.
pub const NO_PIPELINE_STATUSES: [u16; 5] = [400, 403, 404, 405, 501];
/// How long such a proxy gets single commands.
pub const PIPELINE_PAUSE: Duration = Duration::from_secs(60);
/// How many busy invocations of a Worker one client tells apart.
pub const MAX_INVOCATIONS: usize = 8;
