//! Tests any lock client against real Redis servers, with faults in the servers and the network.
//!
//! Start with these modules:
//!
//! | module | purpose |
//! | --- | --- |
//! | [`rehearsal`] | servers that fail, for tests of your own code |
//! | [`adapter`] | connects a lock client, written in any language, to the harness |
//! | [`plan`] | one run of a scenario, drawn from a seed |
//! | `random` | tests a lock client in `cargo test`, with random plans (feature `proptest`) |
//! | [`run`] | the result of one plan |
//! | [`node`] | starts, kills and pauses servers: local processes, containers, or your own |
//! | [`proxy`] | a proxy in front of a node, which injects faults and logs commands |

pub mod adapter;
pub(crate) mod campaign;
pub(crate) mod command_line;
mod cues;
pub(crate) mod file;
pub(crate) mod finding;
mod host;
mod inject;
pub(crate) mod judge;
pub(crate) mod network;
pub mod node;
pub(crate) mod observe;
pub(crate) mod pace;
pub mod plan;
pub mod process;
pub mod proxy;
pub(crate) mod quotes;
#[cfg(feature = "proptest")]
pub mod random;
pub(crate) mod record;
pub mod rehearsal;
pub mod run;
pub(crate) mod scale;
pub(crate) mod scenario;
#[cfg(feature = "cli")]
pub(crate) mod scorecard;
#[cfg(feature = "cli")]
pub(crate) mod scripted;
mod secrets;
#[cfg(feature = "cli")]
pub(crate) mod stress;
pub(crate) mod text;
mod traffic;
mod workload;
pub(crate) mod workspace;

use std::io::Write;
use std::time::Duration;

use self::pace::PATIENCE;

/// Returns a number with its noun: `1 lock`, `2 locks`.
pub(crate) fn count(number: usize, noun: &str) -> String {
    let plural = if number == 1 { "" } else { "s" };
    format!("{number} {noun}{plural}")
}

/// The polling interval for conditions that have no blocking API.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Writes a line directly to stderr, because `cargo test` captures the output of `eprintln!`.
fn show_progress(line: &str) {
    let _closed = writeln!(std::io::stderr(), "{line}");
}
