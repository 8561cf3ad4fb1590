//! The `scorecard` command: runs every lock client in every scenario, and writes a table.
//!
//! The table has a row for each scenario and a column for each client. `Schedule` lists the runs,
//! `Table` executes them and fills the cells, and `write_card` writes the files.

use std::collections::{BTreeMap, HashMap};
use std::ffi::OsStr;
use std::iter;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use redlatch_simulator::internal::{parse_seed, write_case};

use super::adapter::{self, AdapterFolder};
use super::artefacts::slug;
use super::nodes::Nodes;
use super::{CommandLine, Error, Verdict, commit, heading, read, write};
use crate::check::Invariant;
use crate::live::adapter::{AdapterCommand, Limits};
use crate::live::campaign::{Job, campaign};
use crate::live::command_line::Source;
use crate::live::node::Ability;
use crate::live::plan::Plan;
use crate::live::quotes;
use crate::live::run::{self, Rigor, Run, Setup};
use crate::live::scale::Scale;
use crate::live::scenario::{SCENARIOS, Scenario, Sizes};
use crate::live::scorecard::{
    Cell, Column, MIN_SEEN, Scorecard, WRITE_REJECTED, from_json, html, json, markdown,
};
use crate::plan::FaultKind;

/// Adapters that are examples rather than libraries.
const EXAMPLES: [&str; 2] = ["plain", "toy"];

/// The number of extra runs on each server for a cell in which a finding occurred only once.
const EXTRA_RUNS: u64 = 2;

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
    /// Leaves the restart guard of each client off, as `live --no-restart-guard` does
    #[arg(long, conflicts_with = "from")]
    no_restart_guard: bool,
    #[command(flatten)]
    nodes: Nodes,
    /// More programs or images to run as a server: the runs of a cell rotate through them. They get
    /// no clock faults
    #[arg(long, value_name = "PROGRAM|IMAGE", num_args = 1..)]
    more_servers: Vec<String>,
}

impl Args {
    fn sizes(&self) -> Sizes {
        Sizes { nodes: self.nodes.count(), clients: self.clients, pace: self.nodes.pace() }
    }

    fn plan(&self, scenario: &Scenario, seed: u64) -> Plan {
        if self.no_restart_guard {
            scenario.unguarded_plan(seed, self.sizes())
        } else {
            scenario.plan(seed, self.sizes())
        }
    }

    /// Returns the nodes of `--server`, followed by the nodes for each of `--more-servers`.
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

/// Runs the command. A client that fails a scenario does not fail the command: that result is just
/// an entry in the table.
pub(crate) fn run(args: &Args) -> Result<Verdict, Error> {
    if let Some(path) = &args.from {
        write_card(args, &read(path, from_json)?)?;
        return Ok(Verdict::Valid);
    }

    check_formats(args)?;
    let clients = select_clients(args)?;
    let mut card = empty_card(args, &clients)?;
    let schedule = Schedule::new(args, &clients)?;

    let jobs = schedule.regular_jobs()?;
    // Describe the sizes and the ttl of the first run in the table's caption.
    if let Some(first) = jobs.first() {
        card.shape = first.job.plan.shape.to_string();
    }
    say!("{}", heading(&format!("seed {:#x}  {} runs", args.seed, jobs.len())));
    let mut table = Table::new(args, card);
    table.run_jobs(&jobs, &clients);

    // The table shows a finding only if two runs had it. Add runs for each cell in which a finding
    // has occurred only once.
    let extra_jobs = schedule.extra_jobs(&table.card)?;
    say!("{} more, where something was seen only once", extra_jobs.len());
    table.run_jobs(&extra_jobs, &clients);

    let card = table.finish()?;
    write_card(args, &card)?;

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

/// Creates a scorecard without results. Starts each kind of server once, to query its version.
fn empty_card(args: &Args, clients: &[Client]) -> Result<Scorecard, Error> {
    let versions: Vec<String> =
        args.servers().iter().map(Nodes::version).collect::<Result<_, _>>()?;

    Ok(Scorecard {
        nodes: format!("nodes are {}", versions.join(" or ")),
        harness: format!("harness {}", env!("CARGO_PKG_VERSION")),
        commit: commit(),
        runs: usize::try_from(args.runs).unwrap_or(usize::MAX),
        is_unguarded: args.no_restart_guard,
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
    let plan = args.plan(scenario, args.seed);
    Cell {
        scenario: scenario.name.to_owned(),
        unknown: Some("not possible with these nodes".to_owned()),
        replay: replay_command(args, &args.nodes, &plan, Scale::ONE, &adapter.name),
        ..Cell::default()
    }
}

struct ScheduledJob {
    job: Job,
    /// The flags that select the server program on which the job runs.
    nodes: Nodes,
}

/// Decides which runs a scorecard needs, and on which server.
///
/// A *job* is one run of a cell. Each round runs all cells once, with a new seed and on the next
/// server program, such as Redis or Valkey.
struct Schedule<'a> {
    args: &'a Args,
    /// The clients under test, in the order of the scorecard's columns.
    clients: &'a [Client],
    /// The main server (`--server`), followed by the servers in `--more-servers`. Never empty.
    servers: Vec<Server>,
    sizes: Sizes,
}

/// A server program or image. Successive runs of a cell rotate through these.
struct Server {
    nodes: Nodes,
    /// The faults that the harness can inject into this server.
    abilities: Vec<Ability>,
}

impl<'a> Schedule<'a> {
    fn new(args: &'a Args, clients: &'a [Client]) -> Result<Self, Error> {
        let mut servers = Vec::new();
        for nodes in args.servers() {
            servers.push(Server { abilities: nodes.abilities()?, nodes });
        }

        Ok(Self { args, clients, servers, sizes: args.sizes() })
    }

    /// Returns the runs that every cell gets.
    fn regular_jobs(&self) -> Result<Vec<ScheduledJob>, Error> {
        let mut jobs = Vec::new();
        for (round, preferred) in (0..self.args.runs).zip(self.servers.iter().cycle()) {
            for client in self.clients {
                for scenario in SCENARIOS {
                    let Some(server) = self.choose_server(preferred, scenario) else { continue };
                    jobs.push(self.job(server, client, scenario, round)?);
                }
            }
        }
        Ok(jobs)
    }

    /// Returns further runs for the cells in which a finding occurred only once.
    ///
    /// They run on every server, because the finding may be specific to one of them.
    fn extra_jobs(&self, card: &Scorecard) -> Result<Vec<ScheduledJob>, Error> {
        let cells = self.unconfirmed_cells(card);
        let extra_rounds = self.args.runs..self.args.runs + EXTRA_RUNS;

        let mut jobs = Vec::new();
        for server in &self.servers {
            for &(client, scenario) in &cells {
                if !self.can_run(server, scenario) {
                    continue;
                }
                for round in extra_rounds.clone() {
                    jobs.push(self.job(server, client, scenario, round)?);
                }
            }
        }
        Ok(jobs)
    }

    /// Returns the client and the scenario of each cell in which a finding occurred only once.
    fn unconfirmed_cells(&self, card: &Scorecard) -> Vec<(&Client, &Scenario)> {
        let mut cells = Vec::new();
        for (client, column) in self.clients.iter().zip(&card.clients) {
            for (cell, scenario) in column.cells.iter().zip(SCENARIOS) {
                if cell.is_in_doubt() {
                    cells.push((client, scenario));
                }
            }
        }
        cells
    }

    /// Returns `preferred` if it supports the scenario, and else falls back to the main server.
    /// Returns `None` if neither supports the scenario.
    fn choose_server<'s>(
        &'s self,
        preferred: &'s Server,
        scenario: &Scenario,
    ) -> Option<&'s Server> {
        let main_server = &self.servers[0];
        [preferred, main_server].into_iter().find(|server| self.can_run(server, scenario))
    }

    fn can_run(&self, server: &Server, scenario: &Scenario) -> bool {
        // If the main server can really shift its clock, run clock jumps only on servers that can
        // too; other servers only emulate a jump. If a cell mixed real and emulated jumps, a
        // finding that needs a real jump might occur just once. The table would then omit it,
        // because it shows a finding only if two runs had it.
        let plan = || scenario.plan(self.args.seed, self.sizes);
        let has_jump = || plan().faults.iter().any(|it| matches!(it.kind, FaultKind::Jump { .. }));
        let has_clock = |server: &Server| server.abilities.contains(&Ability::ClockShift);
        let lacks_clock = has_clock(&self.servers[0]) && !has_clock(server);

        scenario.is_possible(&server.abilities, self.sizes.nodes) && !(lacks_clock && has_jump())
    }

    /// Creates one run of a cell. Each job gets a separate `Arc<Setup>`, because `nodes_of` later
    /// identifies the job by that pointer.
    fn job(
        &self,
        server: &Server,
        client: &Client,
        scenario: &Scenario,
        round: u64,
    ) -> Result<ScheduledJob, Error> {
        let plan = self.args.plan(scenario, self.args.seed.wrapping_add(round));
        let setup = Setup {
            backend: server.nodes.backend()?,
            adapter: client.adapter.clone(),
            prefix: format!("card-{:x}-{}", plan.seed, client.adapter.name),
        };

        Ok(ScheduledJob { job: Job { setup: Arc::new(setup), plan }, nodes: server.nodes.clone() })
    }
}

/// A scorecard that is being filled with results.
struct Table<'a> {
    args: &'a Args,
    card: Scorecard,
    /// For each cell with a timeline, how many distinct findings that timeline shows.
    findings_in_timeline: HashMap<Position, usize>,
    /// The first error from writing a timeline. Such an error does not stop the runs.
    write_error: Option<Error>,
}

/// The position of a cell.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Position {
    /// An index into the scorecard's clients.
    column: usize,
    /// An index into `SCENARIOS`.
    row: usize,
}

impl<'a> Table<'a> {
    fn new(args: &'a Args, card: Scorecard) -> Self {
        Self { args, card, findings_in_timeline: HashMap::new(), write_error: None }
    }

    /// Runs the jobs client by client, and enters their results.
    ///
    /// All runs of a batch share one `Scale`, the factor for their times. Each client gets its own
    /// batch and scale, because some libraries can set a ttl only in whole seconds.
    fn run_jobs(&mut self, jobs: &[ScheduledJob], clients: &[Client]) {
        let nodes = &self.args.nodes;
        let parallelism = nodes.jobs(self.args.jobs);
        let deadline = None;
        let custom_ttl = None;

        for client in clients {
            let mut client_jobs: Vec<Job> =
                jobs.iter().map(|scheduled| scheduled.job.clone()).collect();
            client_jobs.retain(|job| job.setup.adapter.name == client.adapter.name);

            let scale = Scale::new(nodes.pace(), custom_ttl).within(client.limits);
            campaign(
                client_jobs,
                parallelism,
                deadline,
                scale,
                None,
                |job, _, result| match result {
                    Ok(run) => self.record_run(job, &run, nodes_of(job, jobs).unwrap_or(nodes)),
                    Err(error) => self.record_untested(job, &error.to_string()),
                },
            );
        }
    }

    /// Returns the scorecard, unless a timeline could not be written.
    fn finish(self) -> Result<Scorecard, Error> {
        match self.write_error {
            Some(error) => Err(error),
            None => Ok(self.card),
        }
    }

    /// Records and prints why a job has tested nothing.
    fn record_untested(&mut self, job: &Job, why: &str) {
        let Some(Position { column, row }) = self.position(job) else { return };
        print_result(job, why);
        mark_inconclusive(&mut self.card.clients[column].cells[row], why);
    }

    /// Enters a finished run into its cell, and prints its result.
    fn record_run(&mut self, job: &Job, run: &Run, nodes: &Nodes) {
        let Some(position) = self.position(job) else { return };
        let column = &mut self.card.clients[position.column];
        let cell = &mut column.cells[position.row];

        // Use `Rigor::Strict`, so that all clients are judged by the same standard, whatever
        // capabilities they declare.
        let mut failures = Vec::new();
        for found in run.failures(Rigor::Strict) {
            failures.push(found.problem.headline());
            cell.add(found.problem.headline(), &quotes::remove(&found.story()));
        }
        match run.verdict(Rigor::Strict) {
            run::Verdict::Untested(why) => return self.record_untested(job, &why.to_string()),
            run::Verdict::Unknown(why) => mark_inconclusive(cell, why),
            run::Verdict::Passed | run::Verdict::Warned | run::Verdict::Failed(_) => {
                cell.runs += 1;
                cell.unknown = None;
            }
        }

        let remarks = collect_remarks(run, &failures);
        for (headline, description) in &remarks {
            cell.add_remark(headline, &quotes::remove(description));
        }
        update_client_details(column, run);
        print_result(job, &summary(run, &failures));

        // Write this run's timeline if the run has more distinct findings than any earlier run of
        // the cell. The cell links to only one timeline.
        let finding_count = failures.len() + remarks.len();
        let previous_count = self.findings_in_timeline.get(&position);
        if previous_count.is_none_or(|previous| finding_count > *previous) {
            self.findings_in_timeline.insert(position, finding_count);
            self.write_timeline(run, position, nodes);
        }
    }

    /// Finds the cell of a job. Every scheduled job has one.
    fn position(&self, job: &Job) -> Option<Position> {
        let adapter = &job.setup.adapter.name;
        let column = self.card.clients.iter().position(|client| client.adapter == *adapter)?;
        let row = SCENARIOS.iter().position(|scenario| scenario.name == job.plan.scenario)?;
        Some(Position { column, row })
    }

    /// Writes the timeline of a run, and links its cell to it.
    fn write_timeline(&mut self, run: &Run, position: Position, nodes: &Nodes) {
        let column = &mut self.card.clients[position.column];
        let name = slug(&column.adapter);
        let folder = self.args.artefacts.join(format!("{name}-{}", run.plan.scenario));

        // Update the cell's replay command, so that it repeats the run in this timeline rather than
        // the cell's first run.
        let cell = &mut column.cells[position.row];
        cell.replay = replay_command(self.args, nodes, &run.plan, run.scale, &column.adapter);

        match write_case(&folder, &run.case(cell.replay.clone())) {
            Ok(files) => cell.timeline = Some(files.html.display().to_string()),
            Err(error) => {
                let message = format!("cannot write {}: {error}", folder.display());
                self.write_error.get_or_insert(message.into());
            }
        }
    }
}

/// Returns the server flags that `job` was scheduled with. `job` is a clone of an entry in `jobs`.
///
/// Each scheduled job has its own `Arc<Setup>`, so comparing the pointers finds the original entry.
fn nodes_of<'a>(job: &Job, jobs: &'a [ScheduledJob]) -> Option<&'a Nodes> {
    let scheduled = jobs.iter().find(|other| Arc::ptr_eq(&other.job.setup, &job.setup));
    scheduled.map(|scheduled| &scheduled.nodes)
}

/// Copies the client's name and capabilities into its column, and adds this run's lost locks to the
/// column's totals.
fn update_client_details(column: &mut Column, run: &Run) {
    column.title.clone_from(&run.hello.name);
    column.caps.clone_from(&run.hello.abilities);

    let (lost, reported_in_time) = &mut column.losses;
    *lost += run.counts.losses;
    *reported_in_time += run.counts.losses_in_time;
}

/// Records why a cell has no verdict, unless another run has given it one.
fn mark_inconclusive(cell: &mut Cell, why: &str) {
    if cell.runs == 0 {
        cell.unknown = Some(quotes::remove(why));
    }
}

/// Describes the result of a run in one line.
fn summary(run: &Run, failures: &[&str]) -> String {
    let mut text = match failures {
        [] if run.unknown().is_some() => "unknown".to_owned(),
        [] => "passed".to_owned(),
        _ => failures.join(", "),
    };
    if let Some(why) = run.unknown() {
        text = format!("{text} ({why})");
    }
    text.lines().next().unwrap_or_default().to_owned()
}

fn print_result(job: &Job, result: &str) {
    say!("{:<18}{:<22}{result}", job.setup.adapter.name, job.plan.scenario);
}

/// Returns the *remarks* on a run: notable events that are not among its `failures`. The result
/// maps each remark's headline to its description.
///
/// If fencing tokens make an overlap of two holders harmless, the overlap is neither a violation
/// nor a warning. The table must still show it.
fn collect_remarks<'a>(run: &'a Run, failures: &[&str]) -> BTreeMap<&'static str, &'a str> {
    let mut remarks = BTreeMap::new();
    for finding in &run.findings {
        // `Mutex` is broken by two holders, and `Witness` by a holder without a majority of nodes.
        let breaks_exclusion = matches!(finding.invariant, Invariant::Mutex | Invariant::Witness);
        if breaks_exclusion && !failures.contains(&finding.problem.headline()) {
            remarks.insert(finding.problem.headline(), finding.message.as_str());
        }
    }

    if run.counts.rejected_writes > 0 {
        remarks.insert(WRITE_REJECTED, "the resource rejected the fence of a former holder");
    }
    remarks
}

enum Format {
    Markdown,
    Json,
    Html,
}

impl Format {
    fn of(path: &Path) -> Result<Self, Error> {
        match path.extension().and_then(OsStr::to_str) {
            Some("md") => Ok(Self::Markdown),
            Some("json") => Ok(Self::Json),
            Some("html") => Ok(Self::Html),
            _ => Err(format!("{}: a table ends in .md, .json or .html", path.display()).into()),
        }
    }
}

/// Rejects an unknown file extension in `--out`. This is checked before the runs, because their
/// results would be lost otherwise.
fn check_formats(args: &Args) -> Result<(), Error> {
    for path in &args.out {
        Format::of(path)?;
    }
    Ok(())
}

/// Writes each file of `--out`, and prints the score of each client.
fn write_card(args: &Args, card: &Scorecard) -> Result<(), Error> {
    let one_server = match &args.one_server {
        Some(path) => Some(read(path, from_json)?),
        None => None,
    };

    for path in &args.out {
        let text = match Format::of(path)? {
            Format::Markdown => markdown(card, one_server.as_ref()),
            Format::Json => json(card),
            Format::Html => html(&with_relative_links(card, path)),
        };
        write(path, &text)?;
        say!("{}", path.display());
    }

    card.clients.iter().for_each(print_score);
    Ok(())
}

/// Prints how many scenarios a client has passed, out of the scenarios that had a conclusive run.
fn print_score(client: &Column) {
    let mut tested = 0;
    let mut passed = 0;
    for cell in client.cells.iter().filter(|cell| cell.runs > 0) {
        tested += 1;
        if cell.has_passed() {
            passed += 1;
        }
    }

    say!(
        "{:<18}passed {passed} of {tested} scenarios (failures count if they happened in {MIN_SEEN} runs)",
        client.adapter
    );
}

/// Makes the paths of timelines relative to `page`. A path that cannot be resolved stays as it is.
fn with_relative_links(card: &Scorecard, page: &Path) -> Scorecard {
    let mut card = card.clone();
    let Some(base) = page.parent().and_then(|folder| folder.canonicalize().ok()) else {
        return card;
    };

    for cell in card.clients.iter_mut().flat_map(|client| &mut client.cells) {
        let Some(timeline) = &cell.timeline else { continue };
        let Ok(path) = Path::new(timeline).canonicalize() else { continue };
        cell.timeline = pathdiff::diff_paths(path, &base).map(|link| link.display().to_string());
    }
    card
}
