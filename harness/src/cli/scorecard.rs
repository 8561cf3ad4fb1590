//! `scorecard`: every client in every scenario, as a table.

use std::collections::{BTreeMap, HashMap};
use std::ffi::OsStr;
use std::iter;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use redlatch_harness::check::Invariant;
use redlatch_harness::live::adapter::{AdapterCommand, Limits};
use redlatch_harness::live::campaign::{Job, campaign_at};
use redlatch_harness::live::node::Ability;
use redlatch_harness::live::plan::Plan;
use redlatch_harness::live::run::{Run, RunError, Setup};
use redlatch_harness::live::scale::Scale;
use redlatch_harness::live::scenario::{SCENARIOS, Scenario, Sizes};
use redlatch_harness::live::scorecard::{
    Cell, Column, MIN_SEEN, Scorecard, WRITE_REJECTED, from_json, html, json, markdown_with,
};
use redlatch_harness::plan::parse_seed;
use redlatch_harness::report::{self, Case};

use super::adapter::{self, Where};
use super::artefacts::folder as as_folder;
use super::nodes::Nodes;
use super::{Error, Verdict, commit, heading, read};

/// Adapters that are examples rather than libraries.
const EXAMPLES: [&str; 2] = ["plain", "toy"];
/// How many more runs a cell gets in which something was seen only once.
const MORE: u64 = 2;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    at: Where,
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

pub(crate) fn run(args: &Args) -> Result<Verdict, Error> {
    if let Some(path) = &args.from {
        write(args, &read(path, from_json)?)?;
        return Ok(Verdict::Valid);
    }
    let (mut chosen, mut limits) = (Vec::new(), Vec::new());
    for adapter in adapters(args)? {
        let its = args.nodes.limits_of(&adapter)?;
        if !its.is_one_server || args.nodes.count() == 1 || !args.adapter.is_empty() {
            chosen.push(adapter);
            limits.push(its);
        }
    }
    let sizes = Sizes { nodes: args.nodes.count(), clients: args.clients, pace: args.nodes.pace() };
    let more = args.more_servers.iter().map(|server| args.nodes.clone().with_server(server));
    let nodes: Vec<Nodes> = iter::once(args.nodes.clone()).chain(more).collect();
    let versions: Vec<String> = nodes.iter().map(Nodes::version).collect::<Result<_, _>>()?;
    let mut card = Scorecard {
        nodes: format!("nodes are {}", versions.join(" or ")),
        harness: format!("harness {}", env!("CARGO_PKG_VERSION")),
        commit: commit(),
        runs: usize::try_from(args.runs).unwrap_or(usize::MAX),
        ..Scorecard::default()
    };
    card.clients.extend(chosen.iter().map(|adapter| column(args, adapter)));
    let mut servers = Vec::new();
    for nodes in &nodes {
        servers.push(Server {
            nodes: nodes.clone(),
            abilities: nodes.abilities()?,
            clients: &chosen,
        });
    }
    let mut jobs = Vec::new();
    for (round, server) in (0..args.runs).zip(servers.iter().cycle()) {
        for client in 0..chosen.len() {
            for scenario in SCENARIOS {
                // The first server takes the turns of those that cannot fail in this way.
                let able = [server, &servers[0]]
                    .into_iter()
                    .find(|server| scenario.is_possible(&server.abilities, sizes.nodes));
                if let Some(server) = able {
                    let plan = scenario.plan(args.seed + round, sizes);
                    jobs.push(server.job(client, plan)?);
                }
            }
        }
    }
    card.shape = jobs.first().map_or_else(String::new, |job| job.plan.shape.to_string());
    say!("{}", heading(&format!("seed {:#x}  {} runs", args.seed, jobs.len())));
    let mut table = Table { args, card, pictures: HashMap::new(), trouble: None };
    table.play(&jobs, &limits);
    let more = servers.iter().flat_map(|server| table.in_doubt(server, sizes));
    let more: Vec<Job> = more.collect::<Result<_, _>>()?;
    say!("{} more, where something was seen only once", more.len());
    table.play(&more, &limits);
    if let Some(error) = table.trouble {
        return Err(error);
    }
    write(args, &table.card)?;
    let is_empty =
        table.card.clients.iter().all(|client| client.cells.iter().all(|cell| cell.runs == 0));
    Ok(if is_empty { Verdict::Unknown } else { Verdict::Valid })
}

fn adapters(args: &Args) -> Result<Vec<AdapterCommand>, Error> {
    let mut chosen = adapter::known(&args.at)?;
    if let Some(name) = args.adapter.iter().find(|name| chosen.iter().all(|it| it.name != **name)) {
        return Err(format!("unknown adapter {name}").into());
    }
    chosen.retain(|adapter| match args.adapter.as_slice() {
        [] => !EXAMPLES.contains(&adapter.name.as_str()),
        names => names.contains(&adapter.name),
    });
    chosen.iter().try_for_each(adapter::install_if_missing)?;
    // Ours first, the one that is broken on purpose last.
    chosen.sort_by_key(|adapter| match adapter.name.as_str() {
        "native" => 0,
        "wasm" => 1,
        "toy" => 3,
        _ => 2,
    });
    Ok(chosen)
}

fn replay(args: &Args, scenario: &str, seed: u64, adapter: &str) -> String {
    let (nodes, clients) = (args.nodes.words(), args.clients);
    format!(
        "redlatch-harness live --scenario {scenario} --seed {seed:#x}{nodes} --clients {clients} \
         --adapter {adapter}"
    )
}

fn column(args: &Args, adapter: &AdapterCommand) -> Column {
    let cell = |scenario: &Scenario| Cell {
        scenario: scenario.name.to_owned(),
        unknown: Some("not possible with these nodes".to_owned()),
        replay: replay(args, scenario.name, args.seed, &adapter.name),
        ..Cell::default()
    };
    Column {
        adapter: adapter.name.clone(),
        library: adapter.library.clone(),
        versions: adapter
            .versions
            .iter()
            .map(|(what, version)| format!("{what} {version}"))
            .collect(),
        about: adapter.about.clone(),
        cells: SCENARIOS.iter().map(cell).collect(),
        ..Column::default()
    }
}

/// One of the servers that take turns.
struct Server<'a> {
    nodes: Nodes,
    abilities: Vec<Ability>,
    clients: &'a [AdapterCommand],
}

impl Server<'_> {
    fn job(&self, client: usize, plan: Plan) -> Result<Job, Error> {
        let (backend, adapter) = (self.nodes.backend()?, self.clients[client].clone());
        let prefix = format!("card-{:x}-{}", plan.seed, adapter.name);
        Ok(Job { setup: Arc::new(Setup { backend, adapter, prefix }), plan })
    }
}

/// The table as it fills.
struct Table<'a> {
    args: &'a Args,
    card: Scorecard,
    /// How informative each cell's current timeline is.
    pictures: HashMap<(usize, usize), usize>,
    trouble: Option<Error>,
}

impl Table<'_> {
    /// Makes the runs of each client at the times that its limits allow.
    fn play(&mut self, jobs: &[Job], limits: &[Limits]) {
        let Args { nodes, jobs: at_once, .. } = self.args;
        for (column, limits) in limits.iter().enumerate() {
            let name = &self.card.clients[column].adapter;
            let its = jobs.iter().filter(|job| job.setup.adapter.name == *name).cloned().collect();
            let scale = Scale::new(nodes.pace(), None).within(*limits);
            campaign_at(its, nodes.jobs(*at_once), None, scale, |job, _, came| {
                self.take(job, came)
            });
        }
    }

    fn take(&mut self, job: &Job, came: Result<Run, RunError>) {
        let name = &job.setup.adapter.name;
        let Some(column) = self.card.clients.iter().position(|client| client.adapter == *name)
        else {
            return;
        };
        let Some(row) = SCENARIOS.iter().position(|it| it.name == job.plan.scenario) else {
            return;
        };
        let client = &mut self.card.clients[column];
        let run = match came {
            Ok(run) => run,
            Err(error) => {
                say!("{:<18}{:<22}{error}", name, job.plan.scenario);
                let cell = &mut client.cells[row];
                if cell.runs == 0 {
                    cell.unknown = Some(error.to_string());
                }
                return;
            }
        };
        client.title.clone_from(&run.hello.name);
        client.caps.clone_from(&run.hello.abilities);
        client.losses.0 += run.judgement.counts.losses;
        client.losses.1 += run.judgement.counts.losses_in_time;
        let cell = &mut client.cells[row];
        let mut words = Vec::new();
        for finding in run.violations.iter().chain(&run.warnings) {
            if !words.contains(&finding.headline()) {
                words.push(finding.headline());
                cell.add_named(finding.headline(), &finding.story);
            }
        }
        let remarks = remarks(&run, &words);
        for (headline, story) in &remarks {
            cell.add_remark(headline, story);
        }
        match (&run.unknown, words.is_empty()) {
            // Findings count even if the rest of the run was inconclusive.
            (None, _) | (_, false) => {
                cell.runs += 1;
                cell.unknown = None;
            }
            (Some(why), true) if cell.runs == 0 => cell.unknown = Some(why.clone()),
            (Some(_), true) => {}
        }
        let text = if words.is_empty() { "passed".to_owned() } else { words.join(", ") };
        let text = run.unknown.as_ref().map_or(text.clone(), |why| format!("{text} ({why})"));
        say!("{:<18}{:<22}{}", name, job.plan.scenario, text.lines().next().unwrap_or_default());
        let telling = words.len() + remarks.len() + 1;
        if self.pictures.get(&(column, row)).is_none_or(|before| *before < telling) {
            self.pictures.insert((column, row), telling);
            self.picture(&run, column, row);
        }
    }

    /// Writes the artefacts of the most telling run of a cell.
    fn picture(&mut self, run: &Run, column: usize, row: usize) {
        let client = &mut self.card.clients[column];
        let name = as_folder(&client.adapter);
        let folder = self.args.artefacts.join(format!("{name}-{}", run.plan.scenario));
        let cell = &mut client.cells[row];
        // The command has to repeat this run, not the first of the cell.
        cell.replay = replay(self.args, &run.plan.scenario, run.plan.seed, &client.adapter);
        let case = Case { replay: cell.replay.clone(), ..run.case.clone() };
        match report::write(&folder, &case) {
            Ok(files) => cell.timeline = Some(files.html.display().to_string()),
            Err(error) => {
                let what = format!("cannot write {}: {error}", folder.display());
                self.trouble.get_or_insert(what.into());
            }
        }
    }

    /// Runs for cells in which something was seen only once.
    fn in_doubt(&self, server: &Server<'_>, sizes: Sizes) -> Vec<Result<Job, Error>> {
        let mut jobs = Vec::new();
        for (column, client) in self.card.clients.iter().enumerate() {
            for (cell, scenario) in client.cells.iter().zip(SCENARIOS) {
                if cell.is_in_doubt() && scenario.is_possible(&server.abilities, sizes.nodes) {
                    for more in 0..MORE {
                        let plan = scenario.plan(self.args.seed + self.args.runs + more, sizes);
                        jobs.push(server.job(column, plan));
                    }
                }
            }
        }
        jobs
    }
}

/// Returns what a run has shown besides its `failures`, each headline with a story. The verdict
/// excuses two holders of a client with fences, but the table must not hide them.
fn remarks<'a>(run: &'a Run, failures: &[&str]) -> BTreeMap<&'static str, &'a str> {
    let findings = run.judgement.findings.iter();
    let overlaps =
        findings.filter(|it| matches!(it.invariant, Invariant::Mutex | Invariant::Witness));
    let mut remarks: BTreeMap<_, _> = overlaps.map(|it| (it.headline(), &*it.story)).collect();
    remarks.retain(|headline, _| !failures.contains(headline));

    if run.judgement.counts.rejected_writes > 0 {
        remarks.insert(WRITE_REJECTED, "the resource rejected the fence of a former holder");
    }
    remarks
}

fn write(args: &Args, card: &Scorecard) -> Result<(), Error> {
    let one_server = args.one_server.as_ref().map(|path| read(path, from_json)).transpose()?;
    for path in &args.out {
        let text = match path.extension().and_then(OsStr::to_str) {
            Some("md") => markdown_with(card, one_server.as_ref()),
            Some("json") => json(card),
            Some("html") => html(&linked_from(card, path)),
            Some(_) | None => {
                return Err(
                    format!("{}: a table ends in .md, .json or .html", path.display()).into()
                );
            }
        };
        super::write(path, &text)?;
        say!("{}", path.display());
    }
    let told = |client: &Column| {
        let cells = client.cells.iter().filter(|cell| cell.runs > 0);
        let passed = cells.clone().filter(|cell| cell.told().next().is_none()).count();
        (passed, cells.count())
    };
    for client in &card.clients {
        let (passed, all) = told(client);
        say!(
            "{:<18}passed {passed} of {all} scenarios (failures count if they happened in {MIN_SEEN} runs)",
            client.adapter
        );
    }
    Ok(())
}

/// Returns the scorecard with links relative to the page.
fn linked_from(card: &Scorecard, page: &Path) -> Scorecard {
    let mut card = card.clone();
    let base = page.parent().and_then(|folder| folder.canonicalize().ok());
    for cell in card.clients.iter_mut().flat_map(|client| &mut client.cells) {
        let Some(timeline) = &cell.timeline else { continue };
        let (Ok(path), Some(base)) = (Path::new(timeline).canonicalize(), &base) else { continue };
        let shared = path.components().zip(base.components()).take_while(|(a, b)| a == b).count();
        let up = base.components().skip(shared).map(|_| "..");
        let down = path
            .components()
            .skip(shared)
            .map(|part| part.as_os_str().to_string_lossy().into_owned());
        let parts: Vec<String> = up.map(str::to_owned).chain(down).collect();
        cell.timeline = Some(parts.join("/"));
    }
    card
}
