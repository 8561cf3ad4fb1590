//! The `serve` command: starts in-memory nodes, so that Redlatch can be tried without Redis.

use std::io::Write;

use super::{Error, Verdict};
use crate::embedded::Cluster;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// How many nodes, 1 to 16
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u8).range(1..=16))]
    nodes: u8,
    /// The first node's port; the others follow [default: any free ones]
    #[arg(long, value_name = "BASE")]
    port: Option<u16>,
}

pub(crate) fn run(args: &Args) -> Result<Verdict, Error> {
    let mut builder = Cluster::builder(args.nodes.into());
    if let Some(port) = args.port {
        builder = builder.port(port);
    }
    let cluster = builder.start()?;

    let urls = cluster.urls();
    let mut out = std::io::stdout().lock();
    for (index, url) in urls.iter().enumerate() {
        writeln!(out, "node {index}  {url}")?;
    }
    // Users can paste this line after `export`. `just start-nodes` uses the same format.
    writeln!(out, "REDLATCH_NODES={}", urls.join(","))?;
    out.flush()?;

    eprintln!("in memory only; Ctrl-C ends them");
    loop {
        // The thread parks until a signal ends the process.
        std::thread::park();
    }
}
