//! Scenarios with fixed steps, for faults around a lock that a plan cannot express.
//!
//! Each function is a subcommand of `redlatch-harness scripted`. It starts its own servers, and
//! returns a description of the violation, or `None` if the client under test has passed.

mod different_lists;
mod idle_connection;
mod mixed_answers;
mod orphans;
mod readers;
mod renewal;
mod wrapper;

use std::time::Duration;

pub use different_lists::different_lists;
pub use idle_connection::idle_connection_dropped;
pub use mixed_answers::mixed_answers;
pub use orphans::orphans;
pub use readers::readers;
pub use renewal::{renewal_gone, renewal_silent, renewal_taken};

/// How many servers these scenarios start.
const NODES: usize = 3;

/// The resource that the clients lock.
const RESOURCE: &str = "report";

/// The wait of an acquire that fails at once if another client has the lock.
const NO_WAIT: Duration = Duration::ZERO;

/// Returns a node timeout that suits a busy machine, but ends before the harness gives up on a
/// call.
fn generous_node_timeout() -> Duration {
    super::PATIENCE / 2
}
