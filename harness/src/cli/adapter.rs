//! The `adapter` command: lists, installs and checks adapters.
//!
//! Other commands use this module to find the bundled adapters.

use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;
use console::style;

use super::{CommandLine, Error, Verdict, quote};
use crate::live::adapter::check::{self, Mark, Point as RuleResult};
use crate::live::adapter::{AdapterCommand, adapters, folder as default_folder, native};
use crate::live::node::{Backend, Processes};

/// How many servers `adapter check` starts without `--servers`.
const DEFAULT_SERVERS: usize = 5;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Lists the adapters that come with the harness, and the versions of their libraries
    List(AdapterFolder),
    /// Installs the dependencies of adapters in target/adapters
    Install {
        /// Names of adapters [default: all]
        names: Vec<String>,
        #[command(flatten)]
        adapter_folder: AdapterFolder,
    },
    /// Checks whether an adapter follows the protocol in docs/adapters.md
    #[command(after_long_help = check::table())]
    Check(Check),
    /// Runs the adapter for Redlatch
    Native,
}

/// The location of the bundled adapters.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct AdapterFolder {
    /// The folder of the adapters [default: harness/adapters, here or above]
    #[arg(long, value_name = "FOLDER")]
    adapters: Option<PathBuf>,
}

impl AdapterFolder {
    /// Adds this flag to a command line, if it was given.
    pub(crate) fn add_to(&self, command: &mut CommandLine) {
        if let Some(folder) = &self.adapters {
            command.option("--adapters", quote(folder));
        }
    }
}

#[derive(Debug, clap::Args)]
struct Check {
    /// Name of an adapter that comes with the harness
    #[arg(required_unless_present = "command", conflicts_with = "command")]
    name: Option<String>,
    /// Command that starts your own adapter, after --
    #[arg(last = true, value_name = "CMD")]
    command: Vec<String>,
    /// URLs of three or more servers to use [default: five new redis-server processes]
    #[arg(long, num_args = 1.., value_delimiter = ',', value_name = "URL")]
    servers: Vec<String>,
    /// Longest time for a reply, in seconds. A start gets at least 30
    #[arg(long, default_value_t = 10, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=600))]
    patience: u64,
    /// Checks only this rule; may be repeated [default: all]
    #[arg(long = "rule", value_name = "NAME", value_parser = clap::builder::PossibleValuesParser::new(check::rules().map(|(name, _)| name)))]
    rules: Vec<String>,
    #[command(flatten)]
    adapter_folder: AdapterFolder,
}

pub(crate) fn run(args: &Args) -> Result<Verdict, Error> {
    match &args.action {
        Action::List(adapter_folder) => list(adapter_folder),
        Action::Install { names, adapter_folder } => install(names, adapter_folder),
        Action::Check(check) => check_adapter(check),
        Action::Native => {
            runtime()?.block_on(native::native());
            Ok(Verdict::Valid)
        }
    }
}

pub(crate) fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}

/// Returns all bundled adapters.
pub(crate) fn bundled(adapter_folder: &AdapterFolder) -> Result<Vec<AdapterCommand>, Error> {
    let folder = adapter_folder.adapters.clone().or_else(default_folder);
    let folder = folder.ok_or("cannot find harness/adapters; set the folder with --adapters")?;
    Ok(adapters(&folder)?)
}

/// Returns the adapter with this name.
pub(crate) fn find_bundled(
    name: &str,
    adapter_folder: &AdapterFolder,
) -> Result<AdapterCommand, Error> {
    let bundled = bundled(adapter_folder)?;
    let names = bundled.iter().map(|adapter| adapter.name.clone()).collect::<Vec<_>>().join(", ");
    let found = bundled.into_iter().find(|adapter| adapter.name == name);
    Ok(found.ok_or_else(|| format!("unknown adapter {name}; choose from {names}"))?)
}

fn list(adapter_folder: &AdapterFolder) -> Result<Verdict, Error> {
    for adapter in bundled(adapter_folder)? {
        let versions =
            adapter.versions.iter().map(|(package, version)| format!("{package} {version}"));
        let versions = versions.collect::<Vec<_>>().join(", ");
        let installed = if adapter.is_installed() { "" } else { "  (not installed)" };
        say!("{:<18}{}  [{versions}]{installed}", adapter.name, adapter.about);
    }
    Ok(Verdict::Valid)
}

fn install(names: &[String], adapter_folder: &AdapterFolder) -> Result<Verdict, Error> {
    let chosen = match names {
        [] => bundled(adapter_folder)?,
        names => {
            names.iter().map(|name| find_bundled(name, adapter_folder)).collect::<Result<_, _>>()?
        }
    };
    for adapter in chosen {
        install_if_missing(&adapter)?;
        say!("{} is installed", adapter.name);
    }
    Ok(Verdict::Valid)
}

pub(crate) fn install_if_missing(adapter: &AdapterCommand) -> Result<(), Error> {
    if !adapter.is_installed() {
        eprintln!("installing {}", adapter.name);
        adapter.install()?;
    }
    Ok(())
}

/// Tests an adapter against the rules of the protocol, and prints a line for each rule.
fn check_adapter(args: &Check) -> Result<Verdict, Error> {
    let command = match &args.name {
        Some(name) => find_bundled(name, &args.adapter_folder)?,
        None => AdapterCommand::new(args.command.clone()),
    };

    // An empty list is valid: the harness then starts the servers itself.
    if matches!(args.servers.len(), 1 | 2) {
        return Err("at least three servers are needed".into());
    }

    let mut servers = args.servers.clone();
    // Declare `started_servers` outside the `if`, because the servers stop when it is dropped.
    let started_servers;
    if servers.is_empty() {
        started_servers = Processes::new().without_clocks().start(DEFAULT_SERVERS)?;
        servers = started_servers.iter().map(|node| node.url()).collect();
    }
    say!("adapter check  {}  on {} servers", command.name, servers.len());

    let reply_timeout = Duration::from_secs(args.patience);
    let mut worst = Verdict::Valid;
    let mut on_rule_checked = |result: &RuleResult| {
        say!("{}", format_rule_result(result));
        worst = worst.max(match result.mark {
            Mark::Ok | Mark::Note | Mark::Skipped => Verdict::Valid,
            Mark::Wrong => Verdict::Violation,
        });
    };
    runtime()?.block_on(check::check(
        &command,
        &servers,
        reply_timeout,
        &args.rules,
        &mut on_rule_checked,
    ))?;

    if worst == Verdict::Valid {
        say!("the adapter follows the protocol");
    } else {
        say!("the library or its adapter does not follow the protocol in docs/adapters.md");
    }
    Ok(worst)
}

/// Formats the result of checking one rule of the protocol.
fn format_rule_result(result: &RuleResult) -> String {
    let label = match result.mark {
        Mark::Ok => style("ok").green(),
        Mark::Note => style("note").yellow(),
        Mark::Skipped => style("-").dim(),
        Mark::Wrong => style("FAILED").red(),
    };

    let headline = format!("{label:<6} {:<10} {}", result.name, result.rule);
    match result.details.as_str() {
        "" => headline,
        details => format!("{headline}\n       {}", details.replace('\n', "\n       ")),
    }
}
