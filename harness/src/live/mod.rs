//! Tests any lock client against real Redis servers, with faults in the servers and the network.
//!
//! Start with these modules:
//!
//! | module | purpose |
//! | --- | --- |
//! | [`rehearsal`] | servers that fail, for tests of your own code |
//! | [`adapter`] | runs a lock client, written in any language, as a child process |
//! | [`scenario`] | the named faults, and the guarantees that must hold under each |
//! | [`plan`] | one run of a scenario, drawn from a seed |
//! | `random` | tests a lock client in `cargo test`, with random plans (feature `proptest`) |
//! | [`run`] | runs one plan, on real servers or in the simulator |
//! | [`node`] | starts, kills and pauses servers: local processes, containers, or your own |
//! | [`network`] | a proxy between each client and each node |
//! | [`proxy`] | one such proxy: its faults, and its log of commands |
//!
//! The others mainly serve the modules above and the `redlatch-harness` command:
//!
//! | module | purpose |
//! | --- | --- |
//! | [`campaign`] | runs many plans |
//! | [`scorecard`] | the table of results by scenario and client |
//! | [`scripted`] | scenarios with fixed steps, such as HTTP proxies and children of commands |
//! | [`stress`] | runs and checks hundreds of Redlatch clients for minutes |
//! | [`observe`] | watches each node's keys over time |
//! | [`record`] | the record of a run |
//! | [`judge`] | finds violations in a record, by the rules of [`crate::judge`] |
//! | [`process`] | child processes that do not outlive this one |
//! | [`workspace`] | folders and containers that do not outlive this process |

pub mod adapter;
pub mod campaign;
mod cues;
mod host;
mod inject;
pub mod judge;
pub mod network;
pub mod node;
pub mod observe;
mod pace;
pub mod plan;
mod problem;
pub mod process;
pub mod proxy;
#[cfg(feature = "proptest")]
pub mod random;
pub mod record;
pub mod rehearsal;
pub mod run;
#[doc(hidden)]
pub mod scale;
pub mod scenario;
pub mod scorecard;
pub mod scripted;
pub mod stress;
mod traffic;
mod workload;
pub mod workspace;

use std::io::Write;
use std::time::Duration;

/// The timeout for any wait for a server or a thread.
///
/// A server starts in some 20 ms, a container in 400, and both answer in less than one; the rest is
/// room for a machine that does other things at the same time.
pub const PATIENCE: Duration = Duration::from_secs(10);

/// Returns a number with its noun: `1 lock`, `2 locks`.
pub fn count(number: usize, noun: &str) -> String {
    let plural = if number == 1 { "" } else { "s" };
    format!("{number} {noun}{plural}")
}

/// The polling interval for conditions that no call can wait for.
const LOOK_EVERY: Duration = Duration::from_millis(2);

/// Writes a line to standard error. `cargo test` would hide one of `eprintln!` until a failure.
fn show_progress(line: &str) {
    let _closed = writeln!(std::io::stderr(), "{line}");
}
