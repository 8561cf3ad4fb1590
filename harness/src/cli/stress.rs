//! `stress`: runs hundreds of Redlatch clients for minutes, with random faults.
//!
//! The test looks for two holders of a lock, and for leaks of memory, tasks and keys. The clients
//! run in a child process, which is this command again with `--as-clients`.

use std::time::{Duration, Instant};

use redlatch_simulator::internal::parse_seed;

use super::nodes::Nodes;
use super::{Error, Verdict, heading, progress, random_seed};
use crate::live::count;
use crate::live::stress::{Outcome, Stress, StressBug, clients as client_process, stress};

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Args {
    /// Duration, such as 1m
    #[arg(long = "for", value_name = "TIME", default_value = "10m", value_parser = super::parse_duration)]
    lasts: Duration,
    /// Number of clients
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u16).range(2..=1000))]
    clients: u16,
    /// Number of resources that they compete for
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..=1000))]
    resources: u16,
    #[command(flatten)]
    nodes: Nodes,
    /// Seed for workloads and faults, such as 17 or 0x11 [default: random]
    #[arg(long, value_parser = parse_seed)]
    seed: Option<u64>,
    /// A bug to plant, which the test has to detect: exclusion, memory, task, client, key
    #[arg(long, hide = true, value_parser = parse_bug)]
    plant: Option<StressBug>,
    /// Runs as the clients' child process, which the command spawns itself
    #[arg(long, hide = true)]
    as_clients: bool,
}

fn parse_bug(name: &str) -> Result<StressBug, String> {
    StressBug::ALL
        .into_iter()
        .find(|bug| bug.name() == name)
        .ok_or_else(|| "unknown bug".to_owned())
}

pub(crate) fn run(args: &Args) -> Result<Verdict, Error> {
    if args.as_clients {
        client_process::run()?;
        return Ok(Verdict::Valid);
    }

    let seed = args.seed.unwrap_or_else(random_seed);
    let Args { lasts, clients, resources, plant, .. } = *args;
    let nodes = args.nodes.count();
    let backend = args.nodes.clone().without_clock_faults().backend()?;
    let time = humantime::format_duration(lasts);
    say!(
        "{}  {clients} clients, {resources} resources, {nodes} nodes, {time} of faults",
        heading(&format!("seed {seed:#x}"))
    );

    let command = clients_command()?;
    let test = Stress { clients, resources, nodes, lasts, seed, command, plant };
    let began = Instant::now();
    let bar = progress(lasts.as_secs(), "s")?;
    let outcome = stress(&*backend, &test, |counts| {
        bar.set_position(began.elapsed().as_secs());
        bar.set_message(format!("{} locks granted", counts.grants));
    })?;
    bar.finish_and_clear();

    print_outcome(&outcome, began.elapsed());
    Ok(conclude(&outcome))
}

/// Returns the command that runs the clients in a process of their own.
pub(crate) fn clients_command() -> Result<Vec<String>, Error> {
    let program = std::env::current_exe()?.to_string_lossy().into_owned();
    Ok(vec![program, "stress".to_owned(), "--as-clients".to_owned()])
}

fn print_outcome(outcome: &Outcome, elapsed: Duration) {
    let counts = outcome.counts;
    say!(
        "{:.1} s  acquires: {}, of which {} granted, {} locked by another client, {} without a majority, {} dropped; extended: {}, lost: {}, handed \
         over: {}, clients replaced: {}",
        elapsed.as_secs_f64(),
        counts.acquires,
        counts.grants,
        counts.contended,
        counts.unavailable,
        counts.dropped,
        counts.extensions,
        counts.losses,
        counts.handovers,
        counts.replaced
    );
    say!(
        "        writes: {}, late writes rejected: {}, checks that a majority stores a lock: {}",
        counts.writes,
        counts.rejected_writes,
        counts.looks
    );

    let faults: Vec<String> =
        outcome.struck.iter().map(|(kind, times)| format!("{times} × {kind}")).collect();
    say!("faults  {}", faults.join(", "));
    say!("memory  {}", outcome.memory);
    for finding in &outcome.findings {
        say!("FAILED  {}: {}", finding.what, finding.story);
    }
}

/// Prints the verdict, and returns it.
fn conclude(outcome: &Outcome) -> Verdict {
    // `found` counts all failures, whereas `findings` keeps only the first ones.
    if outcome.found > 0 {
        let found = usize::try_from(outcome.found).unwrap_or(usize::MAX);
        say!("        {}", count(found, "failure"));
        Verdict::Violation
    } else if let Some(why) = outcome.unknown() {
        say!("unknown {why}");
        Verdict::Unknown
    } else {
        say!("passed  all locks were exclusive, and nothing was left behind");
        Verdict::Valid
    }
}
