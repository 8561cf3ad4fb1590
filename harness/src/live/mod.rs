//! Real Redis servers, faults between them and any lock client, and checks of what it then does.
//!
//! | module | what |
//! | --- | --- |
//! | [`node`] | servers as local processes, as containers, or somebody else's; started, killed, paused, with clocks of their own |
//! | [`network`] | a listener per client and node, with faults of single commands and of whole links |
//! | [`proxy`] | what the network is made of: links, rules, and the log of what each node was told |
//! | [`observe`] | what each node keeps for each resource, over time |
//! | [`adapter`] | lock clients in processes of their own, in any language |
//! | [`process`] | child processes that do not outlive this one |
//! | [`workspace`] | folders and containers that do not outlive this process |
//! | [`scenario`] | the faults, with names; [`plan`] is one of them, drawn from a seed |
//! | `random` | plans of several faults at once, as a strategy for proptest (feature `proptest`) |
//! | [`scripted`] | scenarios with fixed steps: HTTP proxies, children of commands |
//! | [`record`] | what is recorded of a run; [`judge`] says what is wrong in it, by the rules of [`crate::judge`] |
//! | [`rehearsal`] | servers that fail, for tests of one's own code |
//! | [`stress`] | hundreds of clients of this project's driver for minutes, judged as they go |
//! | [`run`] | one plan, carried out here or in the simulator; [`campaign`] is many of them, [`scorecard`] a table of their results |

pub mod adapter;
pub mod campaign;
mod cues;
mod host;
mod inject;
pub mod judge;
pub mod network;
pub mod node;
pub mod observe;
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
pub mod scenario;
pub mod scorecard;
pub mod scripted;
pub mod stress;
mod wire;
mod workload;
pub mod workspace;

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
