//! The subcommands that prepare nodes for use: `declare-fresh` and `load-scripts`.
//!
//! The restart guard ignores the vote of a node that has just started, because the node may have
//! forgotten locks. A *fresh* node has never stored a lock, so it may vote immediately.

use std::sync::Arc;

use serde::Serialize;

use crate::args::{DeclareFreshArgs, LoadScriptsArgs};
use crate::config::Settings;
use crate::document::VERSION;
use crate::exit::{Exit, Failure};
use crate::output::{self, Log};

/// The JSON output of `declare-fresh`.
#[derive(Serialize)]
struct Fresh<'a> {
    version: u32,
    /// The names of the nodes that vote now.
    fresh: Vec<&'a str>,
}

/// Lets new nodes vote immediately.
pub(crate) async fn declare_fresh(args: DeclareFreshArgs) -> Result<Exit, Failure> {
    let settings = Settings::load(&args.common)?;
    let fresh: Vec<Arc<str>> = settings.connect().await?.declare_fresh().await;

    let report = if args.json {
        let fresh = fresh.iter().map(|name| &**name).collect();
        output::json(&Fresh { version: VERSION, fresh })?
    } else {
        fresh.iter().map(|name| format!("{name}\n")).collect()
    };
    output::print(&report)?;

    let fresh_count = fresh.len();
    let node_count = settings.nodes_count();
    if fresh_count == node_count {
        Ok(Exit::Done)
    } else {
        // The library's `declare_fresh` does not say why it left a node out, so name both possible
        // reasons.
        let why = "the others were used before, or have failed (see `redlatch doctor`)";
        let message = format!("{fresh_count} of {node_count} nodes are fresh now; {why}");
        Err(Failure::new(Exit::NoQuorum, message))
    }
}

/// Loads Redlatch's scripts into the nodes, and warns about replicas that lack the scripts.
pub(crate) async fn load_scripts(args: LoadScriptsArgs, log: Log) -> Result<Exit, Failure> {
    let redlatch = Settings::load(&args.common)?.connect().await?;

    let mut failed = Vec::new();
    for (node, result) in redlatch.load_scripts_and_list_replicas().await {
        match result {
            Ok(skipped_replicas) => {
                for replica in skipped_replicas {
                    log.warn(format_args!(
                        "{node}: not loaded into {replica}; before a failover, run this with the \
                     address of each replica"
                    ));
                }
            }
            Err(error) => failed.push(format!("{node}: {error}")),
        }
    }

    if failed.is_empty() {
        Ok(Exit::Done)
    } else {
        Err(Failure::new(Exit::NoQuorum, format!("not loaded into {}", failed.join(", "))))
    }
}
