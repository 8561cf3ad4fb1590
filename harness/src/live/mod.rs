//! Tests any lock client against real Redis servers, with faults in the servers and the network.
//!
//! Start with these modules:
//!
//! | module | purpose |
//! | --- | --- |
//! | [`rehearsal`] | servers that fail, for tests of your own code |
//! | [`adapter`] | runs a lock client, written in any language, as a child process |
//! | [`plan`] | one run of a scenario, drawn from a seed |
//! | `random` | tests a lock client in `cargo test`, with random plans (feature `proptest`) |
//! | [`run`] | the result of one plan |
//! | [`node`] | starts, kills and pauses servers: local processes, containers, or your own |
//! | [`proxy`] | a proxy in front of a node, which injects faults and logs commands |

pub mod adapter;
#[doc(hidden)]
pub mod campaign;
#[doc(hidden)]
pub mod command_line;
mod cues;
#[doc(hidden)]
pub mod file;
mod finding;
mod host;
mod inject;
pub mod judge;
#[doc(hidden)]
pub mod network;
pub mod node;
#[doc(hidden)]
pub mod observe;
mod pace;
pub mod plan;
pub mod process;
pub mod proxy;
#[cfg(feature = "proptest")]
pub mod random;
pub mod record;
pub mod rehearsal;
pub mod run;
#[doc(hidden)]
pub mod scale;
#[doc(hidden)]
pub mod scenario;
#[doc(hidden)]
pub mod scorecard;
#[doc(hidden)]
pub mod scripted;
mod secrets;
#[doc(hidden)]
pub mod stress;
#[doc(hidden)]
pub mod text;
mod traffic;
mod workload;
#[doc(hidden)]
pub mod workspace;

use std::io::Write;
use std::time::Duration;

/// The timeout when waiting for a server or a thread. Requests to Docker have longer timeouts.
///
/// A server starts in about 20 ms and a container in 400 ms, and both reply within 1 ms. The rest
/// is a margin for busy machines.
#[doc(hidden)]
pub const PATIENCE: Duration = Duration::from_secs(10);

/// Returns a number with its noun: `1 lock`, `2 locks`.
#[doc(hidden)]
pub fn count(number: usize, noun: &str) -> String {
    let plural = if number == 1 { "" } else { "s" };
    format!("{number} {noun}{plural}")
}

/// The polling interval for conditions that have no blocking API.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Writes a line directly to stderr, because `cargo test` captures the output of `eprintln!`.
fn show_progress(line: &str) {
    let _closed = writeln!(std::io::stderr(), "{line}");
}
