//! The `scorecard` command: runs every lock client in every scenario, and writes a table.
//!
//! The table has a row for each scenario and a column for each client. The harness drives a client
//! through its *adapter*, a small program that wraps the client's library.
//!
//! This file selects the clients. `schedule` lists the runs, `table` executes them and fills the
//! cells, and `output` writes the files.

mod output;
mod schedule;
mod table;

use std::iter;
use std::path::PathBuf;

use redlatch_harness::live::adapter::{AdapterCommand, Limits};
use redlatch_harness::live::command_line::Source;
use redlatch_harness::live::plan::Plan;
use redlatch_harness::live::scale::Scale;
use redlatch_harness::live::scenario::{SCENARIOS, Scenario, Sizes};
use redlatch_harness::live::scorecard::{Cell, Column, Scorecard, from_json};
use redlatch_harness::plan::parse_seed;

use self::schedule::Schedule;
use self::table::Table;
use super::adapter::{self, AdapterFolder};
use super::nodes::Nodes;
use super::{CommandLine, Error, Verdict, commit, heading, read};

/// Adapters that are examples rather than libraries.
const EXAMPLES: [&str; 2] = ["plain", "toy"];

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    adapter_folder: AdapterFolder,
    /// Runs only these adapters [default: all but the examples `plain` and `toy`; those for one
    /// server only with --nodes 1]
    #[arg(long, value_name = "NAME", num_args = 1..)]
    adapter: Vec<String>,
    /// Number of runs for each cell; if something failed only once, there are two more
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(2..=20))]
    runs: u64,
    /// File for the table, which ends in .md, .json or .html; may be repeated
    #[arg(long, value_name = "FILE", default_value = "target/redlatch-harness/scorecard.html")]
    out: Vec<PathBuf>,
    /// Writes the table of an earlier run, from its JSON file
    #[arg(long, value_name = "FILE")]
    from: Option<PathBuf>,
    /// Adds the table of a run with --nodes 1 to the Markdown, from its JSON file
    #[arg(long, value_name = "FILE", requires = "from")]
    one_server: Option<PathBuf>,
    /// Folder for the timelines that cells link to
    #[arg(long, value_name = "FOLDER", default_value = "target/redlatch-harness/scorecard")]
    artefacts: PathBuf,
    /// Seed for workloads and faults
    #[arg(long, default_value = "1", value_parser = parse_seed)]
    seed: u64,
    /// Number of scenarios that run at the same time
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(1..=16))]
    jobs: u8,
    /// Number of client processes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(2..=8))]
    clients: u8,
    #[command(flatten)]
    nodes: Nodes,
    /// More programs or images to run as a server: the runs of a cell take turns. Their clocks
    /// cannot be wrong
    #[arg(long, value_name = "PROGRAM|IMAGE", num_args = 1..)]
    more_servers: Vec<String>,
}

impl Args {
    fn sizes(&self) -> Sizes {
        Sizes { nodes: self.nodes.count(), clients: self.clients, pace: self.nodes.pace() }
    }

    /// Returns the nodes of `--server`, and then those of each of `--more-servers`.
    fn servers(&self) -> Vec<Nodes> {
        let more = self.more_servers.iter().map(|server| self.nodes.clone().with_server(server));
        iter::once(self.nodes.clone()).chain(more).collect()
    }
}

/// A lock client that gets a column.
struct Client {
    adapter: AdapterCommand,
    /// The restrictions of its library, such as support for only one server.
    limits: Limits,
}

/// Runs the command. Clients that fail are the table's content, so they do not fail the command.
pub(crate) fn run(args: &Args) -> Result<Verdict, Error> {
    if let Some(path) = &args.from {
        output::write(args, &read(path, from_json)?)?;
        return Ok(Verdict::Valid);
    }

    output::check_formats(args)?;
    let clients = select_clients(args)?;
    let mut card = empty_card(args, &clients)?;
    let schedule = Schedule::new(args, &clients)?;

    let jobs = schedule.regular_jobs()?;
    // The caption takes its sizes and its ttl from the first run.
    if let Some(first) = jobs.first() {
        card.shape = first.job.plan.shape.to_string();
    }
    say!("{}", heading(&format!("seed {:#x}  {} runs", args.seed, jobs.len())));
    let mut table = Table::new(args, card);
    table.run_jobs(&jobs, &clients);

    // A finding counts only if it repeats, so cells with a single occurrence get more runs.
    let extra_jobs = schedule.extra_jobs(&table.card)?;
    say!("{} more, where something was seen only once", extra_jobs.len());
    table.run_jobs(&extra_jobs, &clients);

    let card = table.finish()?;
    output::write(args, &card)?;

    let mut cells = card.clients.iter().flat_map(|client| &client.cells);
    let has_conclusive_run = cells.any(|cell| cell.runs > 0);
    Ok(if has_conclusive_run { Verdict::Valid } else { Verdict::Unknown })
}

/// Returns the clients in the order of their columns.
///
/// With several nodes, single-server clients are left out, unless `--adapter` names them.
fn select_clients(args: &Args) -> Result<Vec<Client>, Error> {
    let mut adapters = select_adapters(args)?;
    for adapter in &adapters {
        adapter::install_if_missing(adapter)?;
    }
    adapters.sort_by_key(column_order);

    let is_explicit_choice = !args.adapter.is_empty();
    let mut clients = Vec::new();
    for adapter in adapters {
        let limits = args.nodes.limits_of(&adapter)?;
        let supports_node_count = !limits.is_one_server || args.nodes.count() == 1;
        if supports_node_count || is_explicit_choice {
            clients.push(Client { adapter, limits });
        }
    }
    Ok(clients)
}

/// Returns the adapters that `--adapter` names, or by default all but the examples.
fn select_adapters(args: &Args) -> Result<Vec<AdapterCommand>, Error> {
    let mut adapters = adapter::bundled(&args.adapter_folder)?;
    for name in &args.adapter {
        if !adapters.iter().any(|adapter| adapter.name == *name) {
            return Err(format!("unknown adapter {name}").into());
        }
    }

    if args.adapter.is_empty() {
        adapters.retain(|adapter| !EXAMPLES.contains(&adapter.name.as_str()));
    } else {
        adapters.retain(|adapter| args.adapter.contains(&adapter.name));
    }
    Ok(adapters)
}

/// Returns a sort key that puts Redlatch's clients first, and the deliberately broken `toy` last.
fn column_order(adapter: &AdapterCommand) -> u8 {
    match adapter.name.as_str() {
        "native" => 0,
        "connect" | "wasm" => 1,
        "toy" => 3,
        _ => 2,
    }
}

/// Returns the command that repeats one run.
fn replay_command(args: &Args, nodes: &Nodes, plan: &Plan, scale: Scale, adapter: &str) -> String {
    let mut command = CommandLine::replay(Source::Scenario(plan), scale);
    nodes.add_to(&mut command);
    command.option("--clients", args.clients);
    command.option("--adapter", adapter);
    command.build()
}

/// Creates a scorecard without results. Starts each kind of server once, to ask for its version.
fn empty_card(args: &Args, clients: &[Client]) -> Result<Scorecard, Error> {
    let versions: Vec<String> =
        args.servers().iter().map(Nodes::version).collect::<Result<_, _>>()?;

    Ok(Scorecard {
        nodes: format!("nodes are {}", versions.join(" or ")),
        harness: format!("harness {}", env!("CARGO_PKG_VERSION")),
        commit: commit(),
        runs: usize::try_from(args.runs).unwrap_or(usize::MAX),
        clients: clients.iter().map(|client| empty_column(args, &client.adapter)).collect(),
        ..Scorecard::default()
    })
}

fn empty_column(args: &Args, adapter: &AdapterCommand) -> Column {
    let versions = adapter.versions.iter().map(|(package, version)| format!("{package} {version}"));
    Column {
        adapter: adapter.name.clone(),
        library: adapter.library.clone(),
        versions: versions.collect(),
        about: adapter.about.clone(),
        cells: SCENARIOS.iter().map(|scenario| empty_cell(args, adapter, scenario)).collect(),
        ..Column::default()
    }
}

/// Creates a cell without runs. It stays that way if the nodes do not support its scenario.
fn empty_cell(args: &Args, adapter: &AdapterCommand, scenario: &Scenario) -> Cell {
    let plan = scenario.plan(args.seed, args.sizes());
    Cell {
        scenario: scenario.name.to_owned(),
        unknown: Some("not possible with these nodes".to_owned()),
        replay: replay_command(args, &args.nodes, &plan, Scale::ONE, &adapter.name),
        ..Cell::default()
    }
}
