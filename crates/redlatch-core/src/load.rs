//! The limits that keep a busy edge client from timing out on its own commands.
//!
//! A node's timeout runs from the moment at which the state machine hands a command out. If the
//! command then waits in the client, its attempt fails, and the releases and retries add to the
//! load. So a client has a *window* of attempts:
//!
//! - An attempt holds a slot until its verdict. Other calls wait in order, before their clock
//!   starts. Retries have a second window, so that waiters do not hold up calls for free locks.
//! - Each verdict moves the number of slots by one: towards the most if it is prompt and calls
//!   wait, towards the fewest if too few nodes have answered, and towards the usual if it is slow.
//! - An outage begins with an attempt that too few nodes answer. It counts once a later attempt has
//!   failed too, because a process that was busy misses all answers that were under way.
//! - Only the time of an outage uses up the `wait` of a call that has no slot yet.

use core::time::Duration;

/// The fewest, the usual and the most slots, for nodes on sockets.
pub const SOCKET_SLOTS: [usize; 3] = [8, 32, 256];
/// The same for HTTP nodes with pipelines: the attempts fit into one request.
pub const PIPELINE_SLOTS: [usize; 3] = [16, 64, 64];
/// The same if each command is a request. An invocation on Cloudflare has six connections.
pub const REQUEST_SLOTS: [usize; 3] = [2, 4, 64];
/// A verdict is prompt if it is slower than the fastest by less than this part of the node timeout.
pub const PROMPT_DIVISOR: u32 = 8;
/// How long a call waits for a slot at most.
pub const MAX_ADMISSION: Duration = Duration::from_secs(300);
/// How often a window looks for calls whose time is over.
pub const SWEEP_INTERVAL: Duration = Duration::from_millis(100);
/// The reason and the remedy for a call that got no slot in time.
pub const OVERLOADED: &str =
    "this client is overloaded, and could not begin the call in time; start fewer calls at once";

/// A node with so many unanswered acquires gets no further ones while a majority keeps up.
pub const MAX_BACKLOG: usize = 1_024;

/// The most commands in one request.
pub const MAX_PIPELINE: usize = 64;
/// The most open requests of a node with pipelines. With only one, a lost request would hold up all
/// commands, and a slow node would not get its release before the worker is frozen.
pub const MAX_OPEN_REQUESTS: usize = 2;
/// A command waits for an open request only if its timeout has room for so many round trips.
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
